"""Starts the image with the module of Testcontainers for Python, prints its address, and stops it at the end of the input."""

import sys

from testcontainers.community.kafka import KafkaContainer

with KafkaContainer(sys.argv[1]) as kafka:
    print(kafka.get_bootstrap_server(), flush=True)
    sys.stdin.read()
