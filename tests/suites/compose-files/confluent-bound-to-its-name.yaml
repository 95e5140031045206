# Listeners that bind to the host name, as in the files of Confluent, Kafbat and OpenMeter. A second container creates a topic.
services:
  broker:
    image: ${IMAGE}
    hostname: broker
    ports: ["9092:9092"]
    healthcheck: {test: kafka-broker-api-versions --bootstrap-server broker:29092, interval: 1s}
    environment:
      KAFKA_BROKER_ID: 0
      CLUSTER_ID: 0f8fad5b-d9cb-469f-a165-70867728950e
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 0@broker:29093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      KAFKA_LISTENERS: INTERNAL://broker:29092,CONTROLLER://broker:29093,EXTERNAL://0.0.0.0:9092
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://broker:29092,EXTERNAL://localhost:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT,EXTERNAL:PLAINTEXT
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_LOG_MESSAGE_TIMESTAMP_AFTER_MAX_MS: 9223372036854775807
      KAFKA_JMX_PORT: 9101
  topics:
    image: ${IMAGE}
    depends_on: {broker: {condition: service_healthy}}
    command: bash -c 'kafka-topics --create --if-not-exists --topic users --partitions 3 --replication-factor 1
      --config retention.ms=3600000 --bootstrap-server broker:29092 && exec sleep inf'
    stop_grace_period: 0s
    healthcheck: {test: "kafka-topics --list --bootstrap-server broker:29092 | grep -x users", interval: 1s, retries: 30}
