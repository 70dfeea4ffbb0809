# Three nodes that each run all three services, on ports 8001-8003.
#
#     cd docker
#     docker compose -f docker-compose.combined.yml up --build
#
# Client ports are published only on localhost. MUFAKAT_PUBLISH=0.0.0.0 exposes them to the network, and needs
# MUFAKAT_AUTH_TOKENS (docs/operate/security.md). Peer ports are not published.

x-container: &container
  image: ${MUFAKAT_IMAGE:-mufakat:local}
  restart: "no"
  stop_grace_period: 20s
  # A node writes only to its volume and needs no kernel capabilities.
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # The engine keeps at most 32 MiB of logs per node.
  logging:
    driver: json-file
    options:
      max-size: 16m
      max-file: "2"

# Only node1 builds the default image, and the other nodes must not try to pull it first. .env sets the policy.
x-node: &node
  <<: *container
  extends:
    file: pull-policies.yml
    service: ${_MUFAKAT_PULL_POLICY:-given}

x-environment: &environment
  MUFAKAT_CLUSTER_SECRET: ${MUFAKAT_CLUSTER_SECRET:-}
  MUFAKAT_LOG_LEVEL: ${MUFAKAT_LOG_LEVEL:-info}
  MUFAKAT_AUTH_TOKENS: ${MUFAKAT_AUTH_TOKENS:-}
  MUFAKAT_ALLOWED_HOSTS: ${MUFAKAT_ALLOWED_HOSTS:-}
  MUFAKAT_CLUSTER_ID: ${MUFAKAT_CLUSTER_ID:-}
  # Without MUFAKAT_CLUSTER_ID, the first node creates a random id in this file.
  _MUFAKAT_CLUSTER_ID_FILE: /var/lib/mufakat-shared/cluster-id
  # Without MUFAKAT_CLUSTER_SECRET, the first node creates a random secret in this file.
  _MUFAKAT_SHARED_SECRET_FILE: /var/lib/mufakat-shared/cluster-secret
  _MUFAKAT_CLUSTER_SECRET_ACCEPTED: ${MUFAKAT_CLUSTER_SECRET_ACCEPTED:-}
  # Without these two settings, a node allows anonymous clients and partitions only if _MUFAKAT_SINGLE_HOST is a
  # loopback address.
  _MUFAKAT_ALLOW_ANONYMOUS: ${MUFAKAT_ALLOW_ANONYMOUS:-}
  _MUFAKAT_ALLOW_PARTITIONS: ${MUFAKAT_ALLOW_PARTITIONS:-}
  _MUFAKAT_SINGLE_HOST: ${MUFAKAT_PUBLISH:-127.0.0.1}
  # The client addresses of each group, outside and inside the Compose network. Clients receive them to find the other
  # nodes. A node replaces 0.0.0.0 by the host that the client has used.
  MUFAKAT_SITE: "lock=${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE1:-8001},\
    ${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE2:-8002},\
    ${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE3:-8003};\
    queue=${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE1:-8001},\
    ${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE2:-8002},\
    ${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE3:-8003};\
    cache=${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE1:-8001},\
    ${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE2:-8002},\
    ${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE3:-8003}"
  _MUFAKAT_SITE_INTERNAL: "lock=node1:8001,node2:8002,node3:8003;\
    queue=node1:8001,node2:8002,node3:8003;\
    cache=node1:8001,node2:8002,node3:8003"
  # The Redis port inside each container that hosts the cache (0 disables it), and the external addresses of these
  # ports.
  MUFAKAT_REDIS_PORT: ${MUFAKAT_CONTAINER_REDIS_PORT:-6380}
  MUFAKAT_REDIS_SITE: "node1=${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_REDIS_PORT_NODE1:-6380},\
    node2=${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_REDIS_PORT_NODE2:-6381},\
    node3=${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_REDIS_PORT_NODE3:-6382}"
  # For `mufakat` commands in a container: this sets the syntax of their advice, and MUFAKAT_NODES their node.
  _MUFAKAT_CALLER: ${_MUFAKAT_CALLER:-docker compose -f docker-compose.combined.yml}
  # These settings are passed through from the environment. If one is not set, the node uses its default.
  MUFAKAT_BOOTSTRAP:
  MUFAKAT_REPLACE_EMPTY:
  MUFAKAT_HEARTBEAT_MS:
  MUFAKAT_ELECTION_TIMEOUT_MIN_MS:
  MUFAKAT_ELECTION_TIMEOUT_MAX_MS:
  MUFAKAT_ELECTION_TIMEOUT_LIMIT_MS:
  MUFAKAT_SICK_DELAY_MS:
  MUFAKAT_SICK_LEADER_TRANSFER:
  MUFAKAT_REQUEST_TIMEOUT_MS:
  MUFAKAT_LEADER_WAIT_MS:
  MUFAKAT_REQUEST_TIMEOUT_LIMIT_MS:
  MUFAKAT_BODY_BYTES_MAX:
  MUFAKAT_VALUE_BYTES_MAX:
  MUFAKAT_CONNECTIONS_MAX:
  MUFAKAT_CONNECTIONS_PER_ADDRESS_MAX:
  MUFAKAT_HEADER_TIMEOUT_MS:
  MUFAKAT_IDLE_TIMEOUT_MS:
  MUFAKAT_BODY_TIMEOUT_MS:
  MUFAKAT_BODY_BYTES_PER_SECOND_MIN:
  MUFAKAT_NAME_BYTES_MAX:
  MUFAKAT_PROPOSALS_MAX:
  MUFAKAT_PROPOSALS_BYTES_MAX:
  MUFAKAT_WATCHERS_MAX:
  MUFAKAT_WATCH_BYTES_MAX:
  MUFAKAT_WAITER_GONE_MS:
  MUFAKAT_LOG_FORMAT:
  MUFAKAT_LOG_FILE_BYTES_MAX:
  MUFAKAT_CACHE_LEASE_MS:
  MUFAKAT_CACHE_LEASE_DRIFT_PERCENT:
  MUFAKAT_CACHE_POLICY:
  MUFAKAT_CACHE_INITIAL_EVICTION:
  MUFAKAT_CACHE_LINES_MAX:
  MUFAKAT_CACHE_LINES_BYTES_MAX:
  MUFAKAT_CACHE_SHARING_READS_MIN:
  MUFAKAT_CACHE_KEY_BYTES_MAX:
  MUFAKAT_CACHE_VALUE_BYTES_MAX:
  MUFAKAT_CACHE_COMMAND_BYTES_MAX:
  MUFAKAT_CACHE_ITEMS_MAX:
  MUFAKAT_CACHE_SCRIPT_MS_MAX:
  MUFAKAT_CACHE_SCRIPT_ROLES:
  MUFAKAT_CACHE_PATTERNS_MAX:
  MUFAKAT_SNAPSHOT_ENTRIES:
  MUFAKAT_SNAPSHOT_BYTES:
  MUFAKAT_LOG_RETAINED_BYTES_MAX:
  MUFAKAT_CATCH_UP_BYTES_MAX:
  MUFAKAT_WAL_SEGMENT_BYTES:
  MUFAKAT_MEMORY_LIMIT_BYTES:
  MUFAKAT_BACKUP_AGE_HOURS_MAX:
  MUFAKAT_AUTH_TOKENS_FILE:
  MUFAKAT_TLS_CERT:
  MUFAKAT_TLS_KEY:
  MUFAKAT_TLS_CA:
  MUFAKAT_PEER_TLS_CERT:
  MUFAKAT_PEER_TLS_KEY:
  MUFAKAT_PEER_TLS_CA:
  MUFAKAT_TLS_OPTIONAL:

x-all-groups: &all-groups
  <<: *environment
  MUFAKAT_GROUPS: lock,queue,cache
  MUFAKAT_CLUSTER: node1=node1:8001,node2=node2:8002,node3=node3:8003

services:
  node1:
    <<: *container
    # Only this service builds the shared image, because parallel builds of the same image name conflict.
    build:
      context: ..
      dockerfile: docker/Dockerfile
      args:
        MUFAKAT_BASE_IMAGE: ${MUFAKAT_BASE_IMAGE:-python:3.14-slim}
        MUFAKAT_VERSION: ${MUFAKAT_VERSION:-}
        MUFAKAT_REVISION: ${MUFAKAT_REVISION:-unknown}
        MUFAKAT_SOURCE: ${MUFAKAT_SOURCE:-unknown}
    environment:
      <<: *all-groups
      MUFAKAT_NODE_ID: node1
      MUFAKAT_CLIENT_PORT: 8001
      MUFAKAT_NODES: 127.0.0.1:8001
    ports:
      - "${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE1:-8001}:8001"
      - "${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_REDIS_PORT_NODE1:-6380}:6380"
    volumes:
      - combined-node1:/var/lib/mufakat
      - combined-cluster-id:/var/lib/mufakat-shared
      - "${MUFAKAT_CERTS:-certs}:/certs:ro"
      - "${MUFAKAT_TOKEN_MOUNT:-certs}:/tokens:ro"

  node2:
    <<: *node
    environment:
      <<: *all-groups
      MUFAKAT_NODE_ID: node2
      MUFAKAT_CLIENT_PORT: 8002
      MUFAKAT_NODES: 127.0.0.1:8002
    ports:
      - "${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE2:-8002}:8002"
      - "${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_REDIS_PORT_NODE2:-6381}:6380"
    volumes:
      - combined-node2:/var/lib/mufakat
      - combined-cluster-id:/var/lib/mufakat-shared
      - "${MUFAKAT_CERTS:-certs}:/certs:ro"
      - "${MUFAKAT_TOKEN_MOUNT:-certs}:/tokens:ro"

  node3:
    <<: *node
    environment:
      <<: *all-groups
      MUFAKAT_NODE_ID: node3
      MUFAKAT_CLIENT_PORT: 8003
      MUFAKAT_NODES: 127.0.0.1:8003
    ports:
      - "${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_PORT_NODE3:-8003}:8003"
      - "${MUFAKAT_PUBLISH:-127.0.0.1}:${MUFAKAT_REDIS_PORT_NODE3:-6382}:6380"
    volumes:
      - combined-node3:/var/lib/mufakat
      - combined-cluster-id:/var/lib/mufakat-shared
      - "${MUFAKAT_CERTS:-certs}:/certs:ro"
      - "${MUFAKAT_TOKEN_MOUNT:-certs}:/tokens:ro"

  # Only with `--profile monitoring`.
  prometheus:
    extends:
      file: monitoring/compose.yml
      service: prometheus
    profiles: [monitoring]
    volumes:
      - ./monitoring/targets/combined.yml:/etc/prometheus/targets.yml:ro
      - "${MUFAKAT_CERTS:-certs}:/certs:ro"
      - "${MUFAKAT_TOKEN_MOUNT:-certs}:/tokens:ro"

  grafana:
    extends:
      file: monitoring/compose.yml
      service: grafana
    profiles: [monitoring]

volumes:
  # This empty volume is mounted unless MUFAKAT_CERTS names a folder with certificates (docs/operate/tls.md), and unless
  # MUFAKAT_TOKEN_MOUNT names the folder of the token file (docs/operate/security.md).
  certs:
  combined-cluster-id:
  combined-node1:
  combined-node2:
  combined-node3:
  prometheus:
