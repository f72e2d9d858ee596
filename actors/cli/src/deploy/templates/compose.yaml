# Secured nodes on one machine, with backups and Prometheus. They form their cluster by themselves.
#
#   docker compose -f @OUT@/compose.yaml up --build --wait
#   docker compose -f @OUT@/compose.yaml exec n1 @PROGRAM@ doctor --production
#
# The dashboard is at https://localhost:8098/admin/ui, and Prometheus at http://localhost:9090.
# Apply later changes with @OUT@/release.sh, because `up` would restart all nodes at once.
name: @NAME@

x-program: &program
  build:
    context: @ROOT@
    dockerfile: @OUT@/Dockerfile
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
@NODES@

  # Copy this volume to another machine: it does not survive the loss of this one. #?!s3
  # Another path for the backups needs a volume, too. Files outside of one are lost with the container. #?!s3
  backup:
    <<: *program
    command: [backup, /var/lib/@NAME@/archive, --follow] #?!s3
    command: [backup, "@BUCKET@", --follow] #?s3
    env_file: ./secret-s3.env #?s3
    init: true
    depends_on:
      n1: {condition: service_healthy}
    healthcheck:
      test: [CMD, @PROGRAM@, wait, archived, --timeout, 8s]
      interval: 10s
      timeout: 10s
      # The first full backup.
      start_period: 30m
    environment:
      RINGWORK_NODE: https://n1:8098,https://n2:8098,https://n3:8098
      RINGWORK_CERTIFICATES: /run/secrets
      RINGWORK_LOGIN_FILE: /run/secrets/backup-token
    secrets: [authority.pem, backup-token]
    volumes: ["backup:/var/lib/@NAME@"] #?!s3

  # docker compose -f @OUT@/compose.yaml run --build --rm restore; see docs/disaster-recovery.md.
  restore:
    <<: *program
    profiles: [restore]
    restart: "no"
    entrypoint: [@PROGRAM@, restore, /var/lib/@NAME@/archive] #?!s3
    entrypoint: [@PROGRAM@, restore, "@BUCKET@"] #?s3
    env_file: ./secret-s3.env #?s3
    healthcheck:
      disable: true
    environment:
      RINGWORK_NODE: https://n1:8098
      RINGWORK_CERTIFICATES: /run/secrets
    secrets: [authority.pem, authority-key.pem]
    volumes: ["backup:/var/lib/@NAME@:ro"] #?!s3

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    secrets: [authority.pem, monitor-token]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus

# `@PROGRAM@ deploy compose --out @OUT@` creates these files if they are missing.
secrets:
  authority.pem: {file: ./secret/authority.pem}
  authority-key.pem: {file: ./secret/authority-key.pem}
  monitor-token: {file: ./secret/monitor-token}
  backup-token: {file: ./secret/backup-token}

volumes:
@VOLUMES@
  backup: #?!s3
  prometheus:
