global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

# Name your Alertmanager here. Without one, alerts only show on the page of Prometheus.
alerting:
  alertmanagers: []

scrape_configs:
  - job_name: ringwork
    scheme: https
    tls_config:
      ca_file: /run/secrets/authority.pem
    authorization:
      credentials_file: /run/secrets/monitor-token
    static_configs:
      - targets: ["n1:8098", "n2:8098", "n3:8098"]
