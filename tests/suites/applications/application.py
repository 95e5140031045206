"""The application of the suite `networks` with librdkafka. The suite describes its arguments and its output."""

import os
import select
import sys

import confluent_kafka

role, topic, *pairs = sys.argv[1:]
properties = dict(pair.split("=", 1) for pair in pairs)


def report(error, *_):
    if error:
        print("error", error)


def produce():
    producer = confluent_kafka.Producer(properties)
    is_transactional = "transactional.id" in properties
    if is_transactional:
        producer.init_transactions()
    while True:
        producer.poll(0)
        if not select.select([0], [], [], 0.1)[0]:
            continue
        if is_transactional:
            producer.begin_transaction()
        # The suite writes whole lines, and a pipe holds no more than this.
        for line in os.read(0, 65536).split() or sys.exit():
            producer.produce(topic, line, line, on_delivery=report)
        if is_transactional:
            producer.commit_transaction()


def consume():
    def printer(event):
        return lambda _, partitions: print(event, len(partitions))

    consumer = confluent_kafka.Consumer(properties)
    consumer.subscribe([topic], on_assign=printer("assigned"), on_revoke=printer("revoked"), on_lost=printer("lost"))
    print_records(lambda: consumer.consume(1, 1))


def share():
    consumer = confluent_kafka.ShareConsumer(properties)
    consumer.subscribe([topic])
    print_records(lambda: consumer.poll(1))


def print_records(poll):
    while True:
        try:
            for message in poll():
                report(message.error()) if message.error() else print("record", message.key().decode())
        except confluent_kafka.KafkaException as error:
            report(error)


{"produce": produce, "consume": consume, "share": share}[role]()
