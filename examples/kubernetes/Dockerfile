# The example service and the command `quorate`. Build it in the root of the repository:
#
#     docker build -f examples/kubernetes/Dockerfile -t quorate-example:1 .

FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --release -p quorate-example-service -p quorate-cli

FROM debian:bookworm-slim
# curl shows why a probe fails, and is the health check of compose.yaml.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends curl \
    && rm -rf /var/lib/apt/lists/* \
    && install --directory --owner 10001 --group 10001 /data
COPY --from=build /source/target/release/quorate-example-service /source/target/release/quorate /usr/local/bin/
USER 10001:10001
ENV HTTP_LISTEN=0.0.0.0:8080
EXPOSE 7401 8080
# Without a shell, so that the service itself gets SIGTERM.
CMD ["quorate-example-service"]
