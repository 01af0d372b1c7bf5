global:
  scrape_interval: 2s

scrape_configs:
  - job_name: cache
    static_configs:
      - targets: ["cache:9121"]
        labels: {environment: staging}
  - job_name: annotations
    static_configs:
      - targets: ["annotations:8000"]
