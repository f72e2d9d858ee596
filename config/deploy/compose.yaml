# Secured nodes on one machine, with backups and Prometheus. They form their cluster by themselves.
#
#   docker compose -f config/deploy/compose.yaml up --build --wait
#   docker compose -f config/deploy/compose.yaml exec n1 ringwork doctor --production
#
# The dashboard is at https://localhost:8098/admin/ui, and Prometheus at http://localhost:9090.
# Apply later changes with config/deploy/release.sh, because `up` would restart all nodes at once.
name: ringwork

x-program: &program
  build:
    context: ../..
    dockerfile: config/deploy/Dockerfile
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]

x-node: &node
  <<: *program
  stop_grace_period: 2m
  mem_limit: 1g
  secrets: [authority.pem, authority-key.pem, monitor-token, backup-token]

x-environment: &environment
  RINGWORK__CLUSTER__ADDRESS: 0.0.0.0:8099
  RINGWORK__CLUSTER__SEEDS: n1:8099,n2:8099,n3:8099
  RINGWORK__CLUSTER__AUTOMATIC: "true"
  # Set this variable for `up` to replace a lost cluster; see docs/disaster-recovery.md.
  RINGWORK__CLUSTER__AWAIT_RESTORE:
  RINGWORK__HTTP__DRAIN_DELAY: 5s
  RINGWORK__SECURITY__REQUIRED: "true"
  RINGWORK__SECURITY__SECRET: /run/secrets
  # For commands in the container.
  RINGWORK_NODE: https://localhost:8098
  RINGWORK_CERTIFICATES: /run/secrets

services:
  n1:
    <<: *node
    environment:
      <<: *environment
      RINGWORK__NODE__NAME: n1
      RINGWORK__CLUSTER__ADVERTISE: n1:8099
    ports:
      - 127.0.0.1:8098:8098
      - 127.0.0.1:8087:8087
    volumes: ["n1:/var/lib/ringwork"]
  n2:
    <<: *node
    environment:
      <<: *environment
      RINGWORK__NODE__NAME: n2
      RINGWORK__CLUSTER__ADVERTISE: n2:8099
    ports:
      - 127.0.0.1:8108:8098
      - 127.0.0.1:8097:8087
    volumes: ["n2:/var/lib/ringwork"]
  n3:
    <<: *node
    environment:
      <<: *environment
      RINGWORK__NODE__NAME: n3
      RINGWORK__CLUSTER__ADVERTISE: n3:8099
    ports:
      - 127.0.0.1:8118:8098
      - 127.0.0.1:8107:8087
    volumes: ["n3:/var/lib/ringwork"]

  # Copy this volume to another machine: it does not survive the loss of this one.
  # Another path for the backups needs a volume, too. Files outside of one are lost with the container.
  backup:
    <<: *program
    command: [backup, /var/lib/ringwork/archive, --follow]
    init: true
    depends_on:
      n1: {condition: service_healthy}
    healthcheck:
      test: [CMD, ringwork, wait, archived, --timeout, 8s]
      interval: 10s
      timeout: 10s
      # The first full backup.
      start_period: 30m
    environment:
      RINGWORK_NODE: https://n1:8098,https://n2:8098,https://n3:8098
      RINGWORK_CERTIFICATES: /run/secrets
      RINGWORK_LOGIN_FILE: /run/secrets/backup-token
    secrets: [authority.pem, backup-token]
    volumes: ["backup:/var/lib/ringwork"]

  # docker compose -f config/deploy/compose.yaml run --build --rm restore; see docs/disaster-recovery.md.
  restore:
    <<: *program
    profiles: [restore]
    restart: "no"
    entrypoint: [ringwork, restore, /var/lib/ringwork/archive]
    healthcheck:
      disable: true
    environment:
      RINGWORK_NODE: https://n1:8098
      RINGWORK_CERTIFICATES: /run/secrets
    secrets: [authority.pem, authority-key.pem]
    volumes: ["backup:/var/lib/ringwork:ro"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    secrets: [authority.pem, monitor-token]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus

# `ringwork deploy compose --out config/deploy` creates these files if they are missing.
secrets:
  authority.pem: {file: ./secret/authority.pem}
  authority-key.pem: {file: ./secret/authority-key.pem}
  monitor-token: {file: ./secret/monitor-token}
  backup-token: {file: ./secret/backup-token}

volumes:
  n1:
  n2:
  n3:
  backup:
  prometheus:
