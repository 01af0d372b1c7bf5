name: monitoring

services:
  prometheus:
    image: registry:5000/prometheus:stable
    container_name: prometheus
    restart: unless-stopped
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=7d
    ports:
      - 8040:9090
    volumes:
      - ./prometheus:/etc/prometheus
      - prom_data:/prometheus

  cache:
    image: registry:5000/redis:stable
    command: ["redis-server", "--bind", "127.0.0.1", "--save", ""]
    restart: unless-stopped

  cache-exporter:
    image: registry:5000/redis-exporter:stable
    restart: unless-stopped
    network_mode: service:cache
    environment:
      REDIS_ADDR: redis://127.0.0.1:6379

  annotations:
    build: annotations
    restart: unless-stopped
    stop_signal: SIGINT
    ports:
      - 8041:8000

volumes:
  prom_data:
