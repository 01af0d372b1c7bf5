global:
  scrape_interval: 1s
  external_labels: {settings: release-1}
scrape_configs:
  - job_name: prometheus
    static_configs: [{targets: ["127.0.0.1:9090"]}]
