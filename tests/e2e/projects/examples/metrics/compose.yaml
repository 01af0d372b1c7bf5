services:
  prometheus:
    image: registry:5000/prometheus:stable
    restart: always
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/etc/prometheus/data]
    ports: ["8062:9090"]
    volumes: ["./prometheus:/etc/prometheus"]
