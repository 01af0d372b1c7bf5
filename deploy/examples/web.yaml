# A small web site: six replicas spread over the cluster, answering on port 8080.
#
#   pyswarm stack deploy -c deploy/examples/web.yaml web
version: "3.8"

services:
  web:
    image: ${REGISTRY:-registry:5000}/web:1
    ports:
      - "${WEB_PORT:-8080}:80"
    stop_grace_period: 5s
    deploy:
      replicas: 6
      resources:
        limits:
          cpus: "0.25"
          memory: 64M
          pids: 64
        reservations:
          memory: 16M
      restart_policy:
        condition: any
        delay: 1s
      update_config:
        parallelism: 2
        delay: 1s
        monitor: 1s
        order: stop-first
