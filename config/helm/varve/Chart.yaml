apiVersion: v2
name: varve
description: A message broker that is compatible with Apache Kafka
version: 0.1.0
