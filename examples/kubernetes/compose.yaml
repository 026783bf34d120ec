# Three members and Prometheus on one host. In this folder: docker compose up --build --wait
name: quorate

x-member: &member
  build:
    context: ../..
    dockerfile: examples/kubernetes/Dockerfile
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, curl, --silent, --fail-with-body, "http://127.0.0.1:8080/readyz"]
    interval: 2s
    timeout: 2s
    retries: 2
    start_period: 60s

x-environment: &environment
  QUORATE_DATA_DIR: /data/member
  QUORATE_LISTEN: 0.0.0.0:7401
  QUORATE_FORM: &members quorate-0:7401,quorate-1:7401,quorate-2:7401
  QUORATE_PLAINTEXT: "true" # the members' port is not published
  QUORATE_ENDPOINTS: *members # for `docker compose exec quorate-0 quorate status`

services:
  quorate-0:
    <<: *member
    environment:
      <<: *environment
      QUORATE_ADVERTISE: quorate-0:7401
    volumes: ["data-0:/data"]
  quorate-1:
    <<: *member
    environment:
      <<: *environment
      QUORATE_ADVERTISE: quorate-1:7401
    volumes: ["data-1:/data"]
  quorate-2:
    <<: *member
    environment:
      <<: *environment
      QUORATE_ADVERTISE: quorate-2:7401
    volumes: ["data-2:/data"]
  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9190:9090"]
    volumes:
      - ./prometheus.compose.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro

volumes:
  data-0:
  data-1:
  data-2:
