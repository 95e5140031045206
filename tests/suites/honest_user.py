"""The honest user of the suite `tenants`. It reads its properties as a line of JSON, and works until its input ends.

It prints a line of JSON for each operation and for each error that the client reports.
"""

import json
import sys
import threading
import time
import uuid

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

TOPIC = "orders"
TIMEOUT_SECONDS = 30
output = threading.Lock()
stop = threading.Event()


def report(operation, began, error=None):
    line = {"operation": operation, "began": began, "seconds": time.time() - began, "error": error and str(error)}
    with output:
        print(json.dumps(line), flush=True)


def repeat(operation, pause_seconds):
    """Measures each step of a generator, which starts again after an error."""
    name = operation.__name__.replace("_", " ")
    config = {**properties, "error_cb": lambda error: report(name, time.time(), error)}
    steps = operation(config)
    while not stop.wait(pause_seconds):
        began = time.time()
        try:
            next(steps)
            report(name, began)
        except Exception as error:
            report(name, began, repr(error))
            steps = operation(config)
    steps.close()


def send(producer):
    errors = []
    producer.produce(TOPIC, bytes(1000), on_delivery=lambda error, _: errors.append(error))
    if producer.flush(TIMEOUT_SECONDS):
        raise TimeoutError("the record was not acknowledged")
    if errors[0]:
        raise KafkaException(errors[0])


def log_in(config):
    while True:
        Producer(config).list_topics(TOPIC, TIMEOUT_SECONDS)
        yield


def produce(config):
    producer = Producer({**config, "enable.idempotence": True, "compression.type": "gzip", "linger.ms": 0})
    while True:
        send(producer)
        yield


def join_a_group(config):
    """Each consumer starts a new group, and commits an offset."""
    while True:
        consumer = Consumer({**config, "group.id": f"honest.{uuid.uuid4()}"})
        try:
            consumer.subscribe([TOPIC])
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while not consumer.assignment():
                if time.monotonic() > deadline:
                    raise TimeoutError("the consumer got no partitions")
                if (message := consumer.poll(0.05)) is not None and message.error():
                    raise KafkaException(message.error())
            for partition in consumer.commit(offsets=[TopicPartition(TOPIC, 0, 0)], asynchronous=False):
                if partition.error:
                    raise KafkaException(partition.error)
            yield
        finally:
            consumer.close()


def commit_a_transaction(config):
    """A new transactional ID follows after 100 transactions."""
    while True:
        producer = Producer({**config, "transactional.id": f"honest.{uuid.uuid4()}", "linger.ms": 0})
        producer.init_transactions(TIMEOUT_SECONDS)
        producer.list_topics(TOPIC, TIMEOUT_SECONDS)
        for _ in range(100):
            producer.begin_transaction()
            send(producer)
            producer.commit_transaction(TIMEOUT_SECONDS)
            yield


properties = json.loads(sys.stdin.readline())
for operation, pause_seconds in {log_in: 0.5, produce: 0.05, join_a_group: 0.5, commit_a_transaction: 0.2}.items():
    threading.Thread(target=repeat, args=(operation, pause_seconds)).start()
sys.stdin.read()
stop.set()
