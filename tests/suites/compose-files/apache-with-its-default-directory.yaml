# A volume at the default directory of Apache's image, and a variable that Compose leaves empty.
services:
  kafka:
    image: ${IMAGE}
    ports: ["9092:9092"]
    environment:
      KAFKA_LISTENERS: ""
    volumes: ["records:/tmp/kraft-combined-logs"]
    healthcheck:
      test: cub kafka-ready -b localhost:9092 1 5 && kafka-topics.sh --bootstrap-server localhost:9092 --describe && ls /tmp/kraft-combined-logs/metadata

volumes:
  records:
