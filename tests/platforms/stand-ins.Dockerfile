# Stand-ins for the public images that the compose files name, made from Debian's packages.

FROM debian:bookworm-slim AS rust
# This cargo compiles nothing: it supplies the programs that the host has built.
COPY quorate quorate-example-service /built/
RUN printf '#!/bin/sh\nmkdir -p target/release && cp /built/* target/release\n' > /usr/bin/cargo \
    && chmod +x /usr/bin/cargo

FROM debian:bookworm-slim AS prometheus
RUN apt-get update && apt-get install --yes --no-install-recommends prometheus
USER prometheus
CMD ["prometheus", "--config.file=/etc/prometheus/prometheus.yml"]

FROM debian:bookworm-slim AS postgres
RUN apt-get update && apt-get install --yes --no-install-recommends postgresql-15 \
    && echo 'host all all samenet trust' >> /etc/postgresql/15/main/pg_hba.conf
USER postgres
CMD ["pg_ctlcluster", "--foreground", "15", "main", "start", "-o", "-h 0.0.0.0 -p 5432"]
