# Only the first node has a `hostname`. The others are named after their containers, and keep their data under that name.
x-member: &member
  image: ${IMAGE}
  environment: {RELEASE: "${RELEASE}", RABBITMQ_ERLANG_COOKIE: secret, RABBITMQ_MNESIA_BASE: /data}
  configs: [{source: settings, target: /etc/rabbitmq/rabbitmq.conf}]
  stop_grace_period: 30s
  healthcheck: {test: nc localhost 5672 -e true, interval: 3s, start_period: 10m, start_interval: 1s}

services:
  one: {<<: *member, hostname: one, volumes: ["one:/data"]}
  two: {<<: *member, volumes: ["two:/data"], depends_on: {one: {condition: service_healthy}}}
  three: {<<: *member, volumes: ["three:/data"], depends_on: {two: {condition: service_healthy}}}

configs:
  settings:
    content: |
      loopback_users = none
      cluster_formation.peer_discovery_backend = classic_config
      cluster_formation.discovery_retry_limit = 1
      cluster_formation.classic_config.nodes.1 = rabbit@one

volumes: {one: {}, two: {}, three: {}}
