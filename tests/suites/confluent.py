"""librdkafka in the process of a suite, through `confluent-kafka`. Call `install` first."""

import site

lazy import confluent_kafka as kafka

from suite import venv


def install():
    site.addsitedir(next(venv("librdkafka", ["confluent-kafka==2.16.2"]).parents[1].glob("lib/*/site-packages")))
    import confluent_kafka.admin


def last_offsets(messages):
    return {message.partition(): message.offset() for message in messages}


class Client:
    """A consumer and an administrator of one cluster. `login` has further properties."""

    def __init__(self, address, reset="earliest", login=()):
        self.reset = reset
        self.settings = {"bootstrap.servers": address, "log_level": 2, **dict(login)}
        self.admin = kafka.admin.AdminClient(self.settings)

    def read(self, topic, group=None):
        """The committed records up to the end. A group starts at its offsets, and commits the last record."""
        partitions = self.admin.list_topics(timeout=60).topics.get(topic)
        remaining = set(partitions.partitions if partitions else ())
        consumer = kafka.Consumer(self.settings | {
            "group.id": group or "reader", "auto.offset.reset": self.reset, "enable.auto.commit": False,
            "enable.partition.eof": True, "isolation.level": "read_committed"})
        if group:
            consumer.subscribe([topic])
        else:
            consumer.assign([kafka.TopicPartition(topic, it, kafka.OFFSET_BEGINNING) for it in remaining])
        messages = []
        while remaining:
            message = consumer.poll(60)
            assert message is not None, f"failed to read {topic} to its end"
            if not message.error():
                messages.append(message)
            elif message.error().code() == kafka.KafkaError._PARTITION_EOF:
                remaining.discard(message.partition())
            else:
                raise kafka.KafkaException(message.error())
        if group and messages:
            consumer.commit(offsets=[kafka.TopicPartition(topic, partition, offset + 1)
                                     for partition, offset in last_offsets(messages).items()], asynchronous=False)
        consumer.close()
        return messages
