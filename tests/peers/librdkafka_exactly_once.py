"""librdkafka through the confluent-kafka wheel, as an application that copies records exactly once: it reads a topic as a member of
a group, and writes the copies and its offsets in transactions. It aborts some of them on purpose.

    librdkafka_exactly_once.py JOB

JOB is JSON; `tests/harness/src/exactly_once/job.rs` describes it. The end of the standard input ends the process.
"""

import json
import os
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

RECORDS_MAX = 1000
is_over = threading.Event()


def wait_for_end():
    sys.stdin.read()
    is_over.set()


def until_final(operation, *arguments):
    """Repeats an operation while its errors are retriable."""
    while True:
        try:
            return operation(*arguments)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
            time.sleep(0.01)


def start_at_committed(consumer, partitions):
    """Assigns the partitions with their committed offsets.

    librdkafka can also request these offsets itself. But if a rebalance happens while it waits for an open transaction, it starts at
    `auto.offset.reset`, although offsets are committed.
    """
    positions = None
    while positions is None or any(position.error for position in positions):
        try:
            positions = consumer.committed(partitions, 5)
        except KafkaException:
            # The transaction is still open, or the group has a new coordinator.
            time.sleep(0.01)
    for position in positions:
        position.offset = max(position.offset, 0)
    consumer.assign(positions)


class Copier:
    def __init__(self, job):
        self.job = job
        self.attempts = 0

    def run(self):
        """Copies until the end of the input, or until the producer or the consumer cannot continue."""
        # librdkafka doubles the wait before it connects again, up to this limit.
        common = {"bootstrap.servers": self.job["bootstrap"], "reconnect.backoff.max.ms": 1000}
        producer = Producer({
            **common,
            "transactional.id": f"copier-{os.getpid()}",
            "transaction.timeout.ms": self.job["transaction_timeout_ms"],
        })
        until_final(producer.init_transactions, 60)
        consumer = Consumer({
            **common,
            "group.id": self.job["group"],
            "session.timeout.ms": self.job["session_timeout_ms"],
            "heartbeat.interval.ms": self.job["session_timeout_ms"] // 3,
            "isolation.level": "read_committed",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        })
        records = []

        def forget(*_):
            # The next owners of the partitions receive the records again.
            records.clear()

        consumer.subscribe([self.job["input"]], on_assign=start_at_committed, on_revoke=forget, on_lost=forget)
        try:
            while not is_over.is_set():
                self.poll(consumer, records)
                if records:
                    self.copy(producer, consumer, records)
                    records.clear()
        finally:
            consumer.close()

    @staticmethod
    def poll(consumer, records):
        wait = 0.1
        while len(records) < RECORDS_MAX and (record := consumer.poll(wait)):
            wait = 0
            if record.error():
                print(record.error(), file=sys.stderr)
            else:
                records.append(record)

    def copy(self, producer, consumer, records):
        """Copies the records in one transaction, or aborts it and makes the consumer return them again."""
        self.attempts += 1
        is_aborted = self.attempts % self.job["abort_every"] == 0
        try:
            producer.begin_transaction()
            for record in records:
                number = int(record.value())
                copy = f"{number} {os.getpid()}.{self.attempts} {'abort' if is_aborted else 'commit'}"
                producer.produce(self.job["output"], copy, partition=number % self.job["output_partitions"])
            time.sleep(self.job["open_ms"] / 1000)
            if not is_aborted:
                ends = {record.partition(): record.offset() + 1 for record in records}
                offsets = [TopicPartition(self.job["input"], partition, end) for partition, end in ends.items()]
                until_final(producer.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata())
                until_final(producer.commit_transaction)
                return
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            print(f"attempt {self.attempts} is aborted: {error}", file=sys.stderr)
        until_final(producer.abort_transaction)
        starts = {record.partition(): record.offset() for record in reversed(records)}
        for partition, start in starts.items():
            consumer.seek(TopicPartition(self.job["input"], partition, start))


threading.Thread(target=wait_for_end, daemon=True).start()
copier = Copier(json.loads(sys.argv[1]))
while not is_over.is_set():
    try:
        copier.run()
    except KafkaException as error:
        print(f"the copier starts again after an error: {error}", file=sys.stderr)
        time.sleep(0.2)
