# A cluster for trying things out: docker compose -f deploy/compose.yml up
# It requires no tokens, so its ports are published on loopback only. See docs/guides/deploy.md.
name: ciro

x-image: &image
  image: ciro-coordinator
  pull_policy: never

x-node: &node
  <<: *image
  restart: unless-stopped
  stop_grace_period: 30s
  networks: [mesh, services]
  depends_on:
    secret: {condition: service_completed_successfully}

x-node-environment: &node-environment
  CIRO__CLUSTER__PEERS: node-1,node-2,node-3
  CIRO__CLUSTER__EXPECT: "3"
  CIRO__CLUSTER__SECRET_FILE: /secret/cluster.secret
  CIRO__CLUSTER__TOKENS: optional
  # Only these services reach the mesh, and without tokens each of them could admit itself.
  CIRO__CLUSTER__CLOSED: "false"
  CIRO__KAFKA__ENABLED: "true"
  CIRO__KAFKA__BOOTSTRAP_SERVERS: kafka:9092
  CIRO__KAFKA__CREATE_TOPICS: "true"
  CIRO__DATABASE_URL: postgresql://ciro@postgres/ciro?sslmode=disable

services:
  # Builds the image, and makes the cluster's secret once.
  secret:
    image: ciro-coordinator
    pull_policy: build
    build: ..
    network_mode: none
    working_dir: /var/lib/ciro-coordinator
    command: [sh, -c, "umask 077; test -s cluster.secret || head -c 32 /dev/urandom | base64 >cluster.secret"]
    healthcheck: {disable: true}
    volumes: ["secret:/var/lib/ciro-coordinator"]

  node-1:
    <<: *node
    environment: {<<: *node-environment, CIRO__NETWORK__EXTERNAL_ADDRESSES: /dns4/node-1/tcp/4001}
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["node-1:/var/lib/ciro-coordinator", "secret:/secret:ro"]
  node-2:
    <<: *node
    environment: {<<: *node-environment, CIRO__NETWORK__EXTERNAL_ADDRESSES: /dns4/node-2/tcp/4001}
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["node-2:/var/lib/ciro-coordinator", "secret:/secret:ro"]
  node-3:
    <<: *node
    environment: {<<: *node-environment, CIRO__NETWORK__EXTERNAL_ADDRESSES: /dns4/node-3/tcp/4001}
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["node-3:/var/lib/ciro-coordinator", "secret:/secret:ro"]

  worker:
    <<: *image
    command: [ciro-worker, --leave]
    environment: {CIRO_WORKER__NETWORK__COORDINATORS: "node-1,node-2,node-3"}
    deploy: {replicas: 2}
    restart: unless-stopped
    stop_grace_period: 30s
    networks: [mesh]
    depends_on: [node-1, node-2, node-3]

  first-job:
    <<: *image
    command: [ciro-coordinator, --patience, "120", job, submit, --type, sha256, --payload, hello, --wait]
    environment: {CIRO_NODE: "http://node-1:8080,http://node-2:8080,http://node-3:8080"}
    healthcheck: {disable: true}
    networks: [mesh]
    depends_on: [worker]

  kafka:
    image: apache/kafka:4.4.0
    restart: unless-stopped
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
    networks: [services]
    volumes: ["kafka:/var/lib/kafka/data"]

  # Without a password: workers and their jobs are not in this network.
  postgres:
    image: postgres:15
    restart: unless-stopped
    environment: {POSTGRES_USER: ciro, POSTGRES_HOST_AUTH_METHOD: trust}
    networks: [services]
    volumes: ["postgres:/var/lib/postgresql/data"]

  prometheus:
    image: prom/prometheus:v2.53.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    networks: [services]
    volumes:
      - ./prometheus/compose.yml:/etc/prometheus/prometheus.yml:ro
      - ./prometheus/ciro.yml:/etc/prometheus/ciro.yml:ro

networks: {mesh: {}, services: {}}
volumes: {secret: {}, node-1: {}, node-2: {}, node-3: {}, kafka: {}, postgres: {}}
