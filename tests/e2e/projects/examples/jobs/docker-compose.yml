version: "3.8"

services:
  redis:
    image: registry:5000/redis:stable
    command: redis-server --appendonly yes --appendfsync always
    restart: always
    networks: [backend]

  api:
    build: .
    image: registry:5000/example/jobs:latest
    command: python3 api.py
    restart: always
    ports:
      - 8020:8000
    environment:
      - REDIS_URL=redis://redis:6379/0
    networks: [frontend, backend]
    depends_on: [redis]

  worker:
    image: registry:5000/example/jobs:latest
    command: python3 worker.py
    restart: on-failure
    environment:
      - REDIS_URL=redis://redis:6379/0
    volumes:
      - ./worker.ini:/etc/jobs/worker.ini
      - /var/spool/jobs
    networks: [backend]
    depends_on: [redis, api]
    deploy:
      replicas: 2
      resources:
        limits:
          memory: 128M

networks:
  frontend:
  backend:
    driver: bridge
    internal: true
