# Gives the replicas of examples/kubernetes/compose.yaml an anchor in place of their peers.
services:
  replica:
    depends_on: [postgres]
    environment:
      QUORATE_ANCHOR: postgres://postgres@postgres/postgres?sslmode=disable
      QUORATE_EXPECT: !reset null
      QUORATE_PEERS: !reset null
  postgres:
    image: postgres:15-bookworm
    environment:
      POSTGRES_HOST_AUTH_METHOD: trust
