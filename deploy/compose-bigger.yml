# Twice the size of docker-compose.yml: six masters and six replicas.
#
#   docker-compose -f docker-compose.yml -f deploy/compose-bigger.yml up -d
#
# An existing smaller cluster grows and keeps its data: the new nodes join it, and three of them
# become masters and get their share of the slots.

x-image: &image
  image: ${IMAGE:-sentrio:latest}
  pull_policy: never

x-server: &server
  <<: *image
  restart: unless-stopped
  stop_grace_period: 1m
  networks: [cluster]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  cpus: ${CPU_LIMIT:-1.0}
  logging:
    options:
      max-size: 10m
      max-file: "3"
  healthcheck:
    test: [CMD, sentrio-container, ready]
    interval: 10s
    timeout: 10s
    retries: 3
    start_period: 24h  # ends with the first success, however long the data take to load

x-node: &node
  <<: *server
  # Only the final snapshot of APPENDONLY=no takes long.
  stop_grace_period: 10m
  mem_limit: ${MEMORY_LIMIT:-768m}

x-nodes: &nodes >-
  node-1:7001 node-2:7002 node-3:7003 node-4:7004 node-5:7005 node-6:7006
  node-7:7007 node-8:7008 node-9:7009 node-10:7010 node-11:7011 node-12:7012

x-old: &old
  environment:
    NODES: *nodes

x-access: &access
  PASSWORD: ${PASSWORD:-}
  PUBLISH_ADDRESS: "${PUBLISH_ADDRESS:-127.0.0.1}"
  CLUSTER_SECRET: ${CLUSTER_SECRET:-}
  PREVIOUS_CLUSTER_SECRET: ${PREVIOUS_CLUSTER_SECRET:-}
  PROTECTED_CONTROL: ${PROTECTED_CONTROL:-yes}
  SECRET_FILE: /secrets/cluster-secret

x-environment: &environment
  <<: *access
  OUTSIDE_ADDRESS: ${OUTSIDE_ADDRESS:-127.0.0.1}
  NODES: *nodes
  OPTIONS: >-
    --protected-mode no
    --cluster-enabled yes
    --cluster-databases 16
    --cluster-node-timeout ${NODE_TIMEOUT:-5000}
    --cluster-require-full-coverage no
    --sync-sentinels sentinel-1:26379 sentinel-2:26380 sentinel-3:26381
    --appendonly ${APPENDONLY:-yes}
    --appendfsync ${APPENDFSYNC:-always}
    --latency-monitor-threshold 50
    --maxmemory ${MAXMEMORY:-256mb}
    --maxmemory-policy ${MAXMEMORY_POLICY:-noeviction}

services:
  node-1: *old
  node-2: *old
  node-3: *old
  node-4: *old
  node-5: *old
  node-6: *old
  router: *old
  console: *old
  archiver: *old

  form:
    environment:
      NODES: *nodes
    depends_on:
      node-7: {condition: service_started}
      node-8: {condition: service_started}
      node-9: {condition: service_started}
      node-10: {condition: service_started}
      node-11: {condition: service_started}
      node-12: {condition: service_started}

  node-7:
    <<: *node
    hostname: node-7
    command: node --port 7007
    environment:
      <<: *environment
      NODE_NAME: node-7
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:7007:7007"]
    volumes: ["node-7:/data", "secrets:/secrets"]

  node-8:
    <<: *node
    hostname: node-8
    command: node --port 7008
    environment:
      <<: *environment
      NODE_NAME: node-8
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:7008:7008"]
    volumes: ["node-8:/data", "secrets:/secrets"]

  node-9:
    <<: *node
    hostname: node-9
    command: node --port 7009
    environment:
      <<: *environment
      NODE_NAME: node-9
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:7009:7009"]
    volumes: ["node-9:/data", "secrets:/secrets"]

  node-10:
    <<: *node
    hostname: node-10
    command: node --port 7010
    environment:
      <<: *environment
      NODE_NAME: node-10
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:7010:7010"]
    volumes: ["node-10:/data", "secrets:/secrets"]

  node-11:
    <<: *node
    hostname: node-11
    command: node --port 7011
    environment:
      <<: *environment
      NODE_NAME: node-11
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:7011:7011"]
    volumes: ["node-11:/data", "secrets:/secrets"]

  node-12:
    <<: *node
    hostname: node-12
    command: node --port 7012
    environment:
      <<: *environment
      NODE_NAME: node-12
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:7012:7012"]
    volumes: ["node-12:/data", "secrets:/secrets"]

volumes:
  node-7: {}
  node-8: {}
  node-9: {}
  node-10: {}
  node-11: {}
  node-12: {}
