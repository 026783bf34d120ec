# Identical replicas and Prometheus on one host. In this directory: docker compose up --build --wait --scale replica=5
name: quorate

services:
  replica:
    build:
      context: ../..
      dockerfile: examples/kubernetes/Dockerfile
    restart: unless-stopped
    stop_grace_period: 40s # a run of a job gets 15 s, and a replica 20 s to leave
    healthcheck:
      test: [CMD, curl, --silent, --fail-with-body, "http://127.0.0.1:8080/readyz"]
      interval: 2s
      timeout: 2s
      retries: 2
      start_period: 60s
    deploy:
      replicas: 3
    environment:
      QUORATE_PEERS: replica:7401 # Docker resolves the name of a service to all its containers
      QUORATE_EXPECT: "3"
      QUORATE_GROUP_NAME: counter
      QUORATE_DATA_DIR: /data/replica # in the container, because the replicas would share a named volume
      QUORATE_LISTEN: 0.0.0.0:7401
      QUORATE_SECRET: ${QUORATE_SECRET:?put one from openssl rand -hex 32 into the file .env}
      QUORATE_ENDPOINTS: replica:7401 # for `docker compose exec replica quorate status`
  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9190:9090"]
    volumes:
      - ./prometheus.compose.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
