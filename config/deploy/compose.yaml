# Three nodes on one machine, without security. The dashboard is at http://127.0.0.1:8098/admin/ui.
#
#   docker compose -f config/deploy/compose.yaml up --build --wait
#   docker compose -f config/deploy/compose.yaml exec n1 sh -c 'ringwork cluster plan && ringwork cluster commit'
#   docker compose -f config/deploy/compose.yaml exec n1 ringwork wait safe     # also between two restarts
name: ringwork

x-node: &node
  build:
    context: ../..
    dockerfile: config/deploy/Dockerfile
  restart: on-failure
  stop_grace_period: 2m
  mem_limit: 1g
  ulimits:
    nofile: 65536

x-environment: &environment
  RINGWORK__CLUSTER__ADDRESS: 0.0.0.0:8099
  RINGWORK__CLUSTER__SEEDS: n1:8099,n2:8099,n3:8099

services:
  n1:
    <<: *node
    environment:
      <<: *environment
      RINGWORK__NODE__NAME: n1
      RINGWORK__CLUSTER__ADVERTISE: n1:8099
    ports: ["127.0.0.1:8098:8098", "127.0.0.1:8087:8087"]
    volumes: ["n1:/var/lib/ringwork"]
  n2:
    <<: *node
    environment:
      <<: *environment
      RINGWORK__NODE__NAME: n2
      RINGWORK__CLUSTER__ADVERTISE: n2:8099
    ports: ["127.0.0.1:8108:8098"]
    volumes: ["n2:/var/lib/ringwork"]
  n3:
    <<: *node
    environment:
      <<: *environment
      RINGWORK__NODE__NAME: n3
      RINGWORK__CLUSTER__ADVERTISE: n3:8099
    ports: ["127.0.0.1:8118:8098"]
    volumes: ["n3:/var/lib/ringwork"]

volumes:
  n1:
  n2:
  n3:
