# Three controllers without node.id, whose names are no valid host names, as Mimir has them.
x-node: &node
  KAFKA_PROCESS_ROLES: broker,controller
  CLUSTER_ID: q1Sh-9_ISia_zwGINzRvyQ
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@k_1:9093,2@k_2:9093,3@k_3:9093
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093,HOST://:29092
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,HOST:PLAINTEXT
  KAFKA_NUM_PARTITIONS: 100
  KAFKA_DEFAULT_REPLICATION_FACTOR: 2
x-service: &service
  image: ${IMAGE}
  healthcheck: {test: nc -vz -w 1 localhost 9092 || exit -1, interval: 1s, retries: 30}
services:
  k_1:
    <<: *service
    ports: ["29092:29092"]
    environment: {<<: *node, KAFKA_BROKER_ID: 1, KAFKA_ADVERTISED_LISTENERS: "PLAINTEXT://k_1:9092,HOST://localhost:29092"}
  k_2:
    <<: *service
    ports: ["29093:29092"]
    environment: {<<: *node, KAFKA_BROKER_ID: 2, KAFKA_ADVERTISED_LISTENERS: "PLAINTEXT://k_2:9092,HOST://localhost:29093"}
  k_3:
    <<: *service
    ports: ["29094:29092"]
    environment: {<<: *node, KAFKA_BROKER_ID: 3, KAFKA_ADVERTISED_LISTENERS: "PLAINTEXT://k_3:9092,HOST://localhost:29094"}
