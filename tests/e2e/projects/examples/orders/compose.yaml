x-deploy: &deploy
  placement: {constraints: [node.role == worker]}
  update_config: {monitor: 2s}
  rollback_config: {monitor: 2s}

x-app: &app
  build: .
  init: true
  deploy: *deploy

services:
  db:
    image: registry:5000/postgres:stable
    restart: always
    environment: {POSTGRES_USER: orders, POSTGRES_PASSWORD: only-for-tests, POSTGRES_DB: orders}
    volumes: ["data:/var/lib/postgresql/data", "./initdb:/docker-entrypoint-initdb.d:ro"]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1, -U, orders], interval: 2s, timeout: 10s, retries: 30}
    deploy: *deploy

  migrate:
    <<: *app
    command: python3 manage.py migrate
    depends_on: {db: {condition: service_healthy}}

  web:
    <<: *app
    restart: always
    command: python3 manage.py runserver --noreload 0.0.0.0:8000
    environment: {POOL: "5"}
    secrets: [key]
    ports: ["${PORT:-8063}:8000"]
    depends_on: {migrate: {condition: service_completed_successfully}}

  worker:
    <<: *app
    restart: always
    command: python3 manage.py work
    stop_grace_period: 30m
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy:
      <<: *deploy
      update_config: {monitor: 2s, progress_deadline: 20s}

volumes:
  data:

secrets:
  key: {file: key.txt}
