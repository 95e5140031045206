# The image's own defaults, on a tmpfs of 128 MiB.
services:
  kafka:
    image: ${IMAGE}
    ports: ["9092:9092"]
    tmpfs: ["/var/lib/kafka/data:size=128m,mode=1777"]
    healthcheck: {test: varve broker --ready, interval: 1s}
