x-member: &member
  image: ${IMAGE}
  command: mongod --replSet set --dbpath /data --bind_ip_all --wiredTigerCacheSizeGB 0.25 --oplogSize 64 --quiet
  environment: {RELEASE: "${RELEASE}"}
  stop_grace_period: 30s
  healthcheck: {test: nc localhost 27017 -e true, interval: 3s, start_period: 5m, start_interval: 1s}

services:
  one: {<<: *member, volumes: ["one:/data"]}
  two: {<<: *member, volumes: ["two:/data"]}
  three: {<<: *member, volumes: ["three:/data"]}

volumes: {one: {}, two: {}, three: {}}
