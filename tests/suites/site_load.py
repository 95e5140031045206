"""The applications of `lost-site`. Each runs until SIGTERM, and exits at its first error.

    site_load.py write BROKERS RUN          writes numbered records, and prints each acknowledgement as JSON
    site_load.py at-least-once BROKERS RUN  a group with this name that copies the input to the topic with this name
    site_load.py exactly-once BROKERS RUN   the same in transactions, of which it aborts some

An input is `RUN/NUMBER`, and its output `RUN:INPUT`.
"""

import itertools
import json
import random
import signal
import sys
import threading
import time

lazy import confluent_kafka as kafka

import confluent

RECORDS_PER_SECOND = 200
TIMEOUT_SECONDS = 60


def write(settings, run):
    def print_acknowledgement(error, message):
        if not error:
            print(json.dumps([message.partition(), message.offset(), message.value().decode(), time.time()]), flush=True)

    producer = kafka.Producer(settings | {"acks": "all", "enable.idempotence": True, "on_delivery": print_acknowledgement})
    begun = time.monotonic()
    for number in itertools.count():
        producer.produce("input", f"{run}/{number}", key=str(number))
        producer.poll(0)
        if stopped.wait(begun + number / RECORDS_PER_SECOND - time.monotonic()):
            # A fenced topic never acknowledges the rest.
            producer.flush(1)
            return


def copy(settings, run, group):
    is_transactional = group == "exactly-once"
    consumer = kafka.Consumer(settings | {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest",
                                          "session.timeout.ms": 20_000})
    consumer.subscribe(["input"])
    transactions = {"transactional.id": group, "transaction.timeout.ms": 20_000} if is_transactional else {}
    producer = kafka.Producer(settings | {"enable.idempotence": True} | transactions)
    if is_transactional:
        producer.init_transactions(TIMEOUT_SECONDS)

    def send(values):
        errors = []
        for value in values:
            producer.produce(group, value, key=value, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(TIMEOUT_SECONDS) == 0 and not any(errors), errors

    while not stopped.is_set():
        inputs = [message for message in consumer.consume(1000, 0.05) if not message.error()]
        if not inputs:
            continue
        outputs = [f"{run}:{message.value().decode()}" for message in inputs]
        ends = {message.partition(): message.offset() + 1 for message in inputs}
        offsets = [kafka.TopicPartition("input", *end) for end in ends.items()]
        if not is_transactional:
            send(outputs)
            consumer.commit(offsets=offsets, asynchronous=False)
            continue
        if random.random() < 0.1:
            producer.begin_transaction()
            send([f"{run}:aborted"])
            producer.abort_transaction(TIMEOUT_SECONDS)
        producer.begin_transaction()
        send(outputs)
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_SECONDS)
        # Most losses must find an open transaction.
        time.sleep(0.3)
        producer.commit_transaction(TIMEOUT_SECONDS)
    consumer.close()


stopped = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=stopped.set).start())
confluent.install()
application, brokers, run = sys.argv[1:]
if application == "write":
    write({"bootstrap.servers": brokers}, run)
else:
    copy({"bootstrap.servers": brokers}, run, application)
