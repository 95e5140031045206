# A voter on loopback, three listeners, large records and an authorizer that allows everything, as Sentry, Karafka and
# Conduktor have them.
services:
  kafka:
    image: ${IMAGE}
    volumes: ["data:/var/lib/kafka/data", "secrets:/etc/kafka/secrets"]
    healthcheck: {test: nc -z localhost 9092, interval: 1s}
    environment:
      KAFKA_NODE_ID: 1001
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1001@127.0.0.1:29093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
      KAFKA_LISTENERS: PLAINTEXT://0.0.0.0:29092,INTERNAL://0.0.0.0:9093,EXTERNAL://0.0.0.0:9092,CONTROLLER://0.0.0.0:29093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://127.0.0.1:29092,INTERNAL://kafka:9093,EXTERNAL://kafka:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,EXTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_AUTHORIZER_CLASS_NAME: org.apache.kafka.metadata.authorizer.StandardAuthorizer
      KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND: "true"
      KAFKA_MESSAGE_MAX_BYTES: 50000000
      KAFKA_LOG_RETENTION_HOURS: 3
      KAFKA_LOG4J_ROOT_LOGLEVEL: WARN
volumes: {data: {}, secrets: {}}
