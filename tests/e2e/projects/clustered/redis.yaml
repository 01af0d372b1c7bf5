# Three masters without replicas. They remember each other's addresses.
x-member: &member
  image: ${IMAGE}
  command: >-
    redis-server --dir /data --protected-mode no --appendonly yes --appendfsync always
    --cluster-enabled yes --cluster-require-full-coverage no --cluster-node-timeout 5000
  environment: {RELEASE: "${RELEASE}"}
  healthcheck: {test: redis-cli ping, interval: 3s, start_period: 5m, start_interval: 1s}

services:
  one: {<<: *member, volumes: ["one:/data"]}
  two: {<<: *member, volumes: ["two:/data"]}
  three: {<<: *member, volumes: ["three:/data"]}

volumes: {one: {}, two: {}, three: {}}
