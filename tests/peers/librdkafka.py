"""librdkafka at its defaults, through the confluent-kafka wheel: a producer at a steady rate, or a
consumer of a group, which print each acknowledgement and each record in the format of Kafka's
VerifiableProducer and VerifiableConsumer. SIGTERM shuts them down.

    produce BOOTSTRAP TOPIC PREFIX RATE
    consume BOOTSTRAP TOPIC GROUP [PROTOCOL]    with a protocol, it also prints when it subscribes
    share BOOTSTRAP TOPIC GROUP [count]         with `count`, it prints only the number of records in each poll

LIBRDKAFKA_DEBUG names contexts of its log (broker,metadata,msg,eos); it goes to standard error.
"""

import json
import os
import signal
import sys
import time

from confluent_kafka import Consumer, Producer, ShareConsumer

is_over = False


def on_signal(*_):
    global is_over
    is_over = True


def emit(**event):
    sys.stdout.write(json.dumps(event) + "\n")
    sys.stdout.flush()


def configuration(bootstrap, **settings):
    debug = os.environ.get("LIBRDKAFKA_DEBUG")
    return {"bootstrap.servers": bootstrap, **settings, **({"debug": debug} if debug else {})}


def produce(bootstrap, topic, prefix, rate):
    def on_delivery(error, message):
        value = message.value().decode()
        if error is None:
            emit(name="producer_send_success", value=value, offset=message.offset())
        else:
            emit(name="producer_send_error", value=value, message=str(error))

    # Idempotence means acks=all; all other settings have their defaults.
    settings = configuration(bootstrap, **{"enable.idempotence": True})
    producer = Producer(settings)
    began = time.monotonic()
    number = 0
    while not is_over:
        due = began + number / int(rate)
        while (left := due - time.monotonic()) > 0:
            producer.poll(max(left, 0.001))
        producer.produce(topic, f"{prefix}.{number}", on_delivery=on_delivery)
        number += 1
        producer.poll(0)
    sys.exit(1 if producer.flush(60) else 0)


def consume(bootstrap, topic, group, protocol=None):
    settings = {"group.id": group, "auto.offset.reset": "earliest", "group.protocol": protocol or "classic"}
    consumer = Consumer(configuration(bootstrap, **settings))
    if protocol:
        emit(name="subscribed")
    consumer.subscribe([topic])
    while not is_over:
        emit_records(consumer.consume(500, 0.02 if protocol else 0.1))
    consumer.close()


def share(bootstrap, topic, group, output="records"):
    consumer = ShareConsumer(configuration(bootstrap, **{"group.id": group}))
    consumer.subscribe([topic])
    while not is_over:
        messages = consumer.poll(0.1)
        if output != "count":
            emit_records(messages)
        elif len(messages):
            emit(name="records_consumed", count=len(messages))
    consumer.close()


def emit_records(messages):
    for message in messages:
        if message.error():
            print(message.error(), file=sys.stderr)
        else:
            emit(name="record_data", value=message.value().decode(), partition=message.partition(),
                 offset=message.offset())


signal.signal(signal.SIGTERM, on_signal)
{"produce": produce, "consume": consume, "share": share}[sys.argv[1]](*sys.argv[2:])
