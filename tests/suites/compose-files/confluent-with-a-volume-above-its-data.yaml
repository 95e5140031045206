# A volume at the parent of the image's own volume.
services:
  kafka:
    image: ${IMAGE}
    ports: ["9092:9092"]
    volumes: ["records:/var/lib/kafka"]

volumes:
  records:
