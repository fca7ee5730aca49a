# Scrapes a local framegate. See docs/operations/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: framegate
    # In a cluster, list every node.
    static_configs:
      - targets: ["127.0.0.1:8080"]
    # If the server requires a login, the series of queues, topics and groups need a token:
    # authorization: { credentials_file: /etc/prometheus/framegate-token }
