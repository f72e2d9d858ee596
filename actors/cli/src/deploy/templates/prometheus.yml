global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

# Name your Alertmanager here. Without one, alerts only show on the page of Prometheus.
alerting:
  alertmanagers: []

scrape_configs:
  - job_name: @NAME@
    scheme: https
    tls_config:
      ca_file: @CREDENTIALS@/authority.pem
    authorization:
      credentials_file: @CREDENTIALS@/monitor-token
    static_configs:
      - targets: [@TARGETS@]
