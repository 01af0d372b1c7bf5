include:
  - store/compose.yaml

services:
  gateway:
    extends: {file: common/services.yaml, service: base}
    image: registry:5000/nginx:stable
    configs:
      - source: gateway
        target: /etc/nginx/conf.d/default.conf
    volumes:
      - type: bind
        source: ./public
        target: /srv/public
        read_only: true
    depends_on:
      web:
        condition: service_healthy
        restart: true

  web:
    extends: {file: common/services.yaml, service: python}
    build:
      context: web
      target: production
      secrets: [license]
    secrets: [store_password]
    depends_on: [store]

  console:
    extends: {file: common/services.yaml, service: base}
    image: registry:5000/redis:stable
    command: sleep infinity
    profiles: [debug]

configs:
  gateway:
    file: gateway.conf

secrets:
  license:
    environment: PORTAL_LICENSE
