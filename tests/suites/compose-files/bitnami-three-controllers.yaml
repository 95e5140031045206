# Bitnami's variables. IDs start at 0, and each broker advertises the name of its container. One has its own start script.
x-node: &node
  KAFKA_CFG_PROCESS_ROLES: controller,broker
  KAFKA_KRAFT_CLUSTER_ID: aaaaaaaaaabbbbbbbbbbcc
  KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 0@zero:9093,1@one:9093,2@two:9093
  KAFKA_CFG_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_CFG_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
  KAFKA_CFG_ADVERTISED_LISTENERS: PLAINTEXT://:9092
x-service: &service
  image: ${IMAGE}
  healthcheck: {test: kafka-topics.sh --bootstrap-server=localhost:9092 --list, interval: 1s, retries: 30}
services:
  zero: {<<: *service, environment: {<<: *node, KAFKA_CFG_NODE_ID: 0}, volumes: ["zero:/bitnami/kafka"]}
  one: {<<: *service, environment: {<<: *node, KAFKA_CFG_NODE_ID: 1}, volumes: ["one:/bitnami/kafka"]}
  two:
    <<: *service
    environment: {<<: *node, KAFKA_CFG_NODE_ID: 2}
    volumes: ["two:/bitnami/kafka"]
    entrypoint: /entrypoint.sh sh -c "/opt/bitnami/scripts/kafka/setup.sh && kafka-storage.sh format && /opt/bitnami/scripts/kafka/run.sh"
    healthcheck: {test: "kafka-topics.sh --bootstrap-server :9092 --list --exclude-internal", interval: 1s, retries: 30}
volumes: {zero: {}, one: {}, two: {}}
