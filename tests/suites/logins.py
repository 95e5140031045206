"""Produces the lines of the input, for the suite `logins`: logins.py librdkafka|kafka-python PROPERTIES TOPIC"""

import os
import sys

client, file, topic = sys.argv[1:]
config = dict(line.rstrip("\n").split("=", 1) for line in open(file))

if client == "librdkafka":
    from confluent_kafka import Producer

    errors = []
    producer = Producer({**config, "enable.idempotence": True, "error_cb": errors.append})
    for line in sys.stdin:
        producer.produce(topic, line, on_delivery=lambda error, _: error and errors.append(error))
        producer.poll(0)
    assert producer.flush(60) == 0 and not errors, errors
else:
    from kafka import KafkaProducer
    from kafka.net.sasl.oauth import AbstractTokenProvider

    class Tokens(AbstractTokenProvider):
        def token(self):
            return os.environ["TOKEN"]

    producer = KafkaProducer(
        bootstrap_servers=config["bootstrap.servers"], security_protocol="SASL_SSL", ssl_cafile=config["ssl.ca.location"],
        sasl_mechanism=config["sasl.mechanism"], sasl_plain_username=config["sasl.username"],
        sasl_plain_password=config["sasl.password"], sasl_oauth_token_provider=Tokens())
    for sent in [producer.send(topic, line.encode()) for line in sys.stdin]:
        sent.get(60)
    producer.close()
