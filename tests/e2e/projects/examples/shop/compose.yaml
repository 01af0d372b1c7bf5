x-app: &app
  build: ./app
  environment:
    DATABASE_URL: postgresql://${POSTGRES_USER}:${POSTGRES_PASSWORD}@db/${POSTGRES_DB}

services:
  nginx:
    image: registry:5000/nginx:stable
    restart: unless-stopped
    ports:
      - "${HTTP_PORT:-80}:80"
    volumes:
      - ./nginx/default.conf:/etc/nginx/conf.d/default.conf:ro
      - ./static:/usr/share/nginx/html/static
    depends_on:
      - app

  app:
    <<: *app
    restart: unless-stopped
    expose:
      - "8000"
    depends_on:
      migrate:
        condition: service_completed_successfully

  migrate:
    <<: *app
    command: python3 migrate.py
    depends_on:
      db:
        condition: service_healthy

  db:
    image: registry:5000/postgres:stable
    container_name: shop-db
    restart: unless-stopped
    env_file: .env
    shm_size: 128mb
    ports:
      - "127.0.0.1:${DB_PORT:-5432}:5432"
    volumes:
      - ./data:/var/lib/postgresql/data
      - ./initdb:/docker-entrypoint-initdb.d
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -h 127.0.0.1 -U $$POSTGRES_USER"]
      interval: 2s
      timeout: 5s
      retries: 30
