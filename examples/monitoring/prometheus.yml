# prometheus --config.file=examples/monitoring/prometheus.yml
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: kvferry
    static_configs:
      # List every node. A node on another host needs --http HOST:PORT, because the default is loopback.
      - targets: ["127.0.0.1:7950"]
