x-member: &member
  image: ${IMAGE}
  command:
    - sh
    - -c
    - exec etcd --initial-advertise-peer-urls http://$$ETCD_NAME:2380 --advertise-client-urls http://$$ETCD_NAME:2379
  healthcheck: {test: etcdctl endpoint health, interval: 3s, start_period: 5m, start_interval: 1s} # needs a quorum

x-environment: &environment
  RELEASE: ${RELEASE}
  ETCD_DATA_DIR: /data/etcd
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_INITIAL_CLUSTER: one=http://one:2380,two=http://two:2380,three=http://three:2380

services:
  one: {<<: *member, environment: {<<: *environment, ETCD_NAME: one}, volumes: ["one:/data"]}
  two: {<<: *member, environment: {<<: *environment, ETCD_NAME: two}, volumes: ["two:/data"]}
  three: {<<: *member, environment: {<<: *environment, ETCD_NAME: three}, volumes: ["three:/data"]}

volumes: {one: {}, two: {}, three: {}}
