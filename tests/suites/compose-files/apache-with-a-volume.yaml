# One listener for the host, an ID that is no UUID, and Kafka's tool as the health check, as Jaeger has them.
services:
  kafka:
    image: ${IMAGE}
    hostname: kafka
    ports: ["9092:9092"]
    volumes: ["data:/var/lib/kafka/data"]
    healthcheck: {test: /opt/kafka/bin/kafka-topics.sh --list --bootstrap-server localhost:9092, interval: 1s}
    environment:
      KAFKA_NODE_ID: 1
      CLUSTER_ID: cluster_for_tests
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9094
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9094
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9092
volumes:
  data:
