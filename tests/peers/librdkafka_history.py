"""librdkafka through the confluent-kafka wheel, as a client of the harness: it prints everything that it does and receives as lines of
a history, each with the time of the machine's monotonic clock.

    produce|copy|member PROCESS JOB

PROCESS is its number in the history. JOB is JSON; `tests/harness/src/clients` writes it.
`copy` processes the records of a topic exactly once: each transaction commits their offsets, and writes records to the other topic.
On standard input `hold` stops sending (`{"held": true}` is printed when every record has its result), `go` goes on, and the end of
the input ends it. LIBRDKAFKA_DEBUG enables librdkafka's debug log on standard error, for example `eos,broker`.
"""

import itertools
import json
import os
import queue
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

# The least number of records that a transaction writes, and the most that it reads.
COPIES_MIN = 2
RECORDS_MAX = 1000
# The timeout of each call of a transactional producer, and how long to wait for the call to return, in seconds.
CALL_TIMEOUT = 5
RETURN_TIMEOUT = 15

output_lock = threading.Lock()
state = {"is_open": True, "is_over": False, "holds": 0, "confirmed": 0}


def emit(event, ns=None):
    with output_lock:
        sys.stdout.write(json.dumps({"ns": ns or time.monotonic_ns(), "event": event}) + "\n")
        sys.stdout.flush()


def listen():
    for line in sys.stdin:
        # Each is confirmed, also one that follows a `go` at once.
        state["holds"] += line.strip() == "hold"
        state["is_open"] = line.strip() != "hold"
    state["is_over"] = True


def confirm_holds():
    holds = state["holds"]
    if state["confirmed"] < holds:
        state["confirmed"] = holds
        with output_lock:
            sys.stdout.write('{"held": true}\n')
            sys.stdout.flush()


def fnv1a(data):
    total = 0xCBF29CE484222325
    for byte in data:
        total = ((total ^ byte) * 0x100000001B3) & 0xFFFFFFFFFFFFFFFF
    return total


def write(value, at, padding):
    pad = "".join(chr(97 + (value + index) % 26) for index in range(padding))
    text = f"{value:016x} {at} {pad} ".encode()
    return text + f"{fnv1a(text):016x}".encode()


def read(payload, at):
    try:
        body, total = payload[:-16], payload[-16:]
        if int(total, 16) != fnv1a(body):
            return None
        value, where = body.decode().split(" ")[:2]
        return int(value, 16) if where == at else None
    except ValueError:
        return None


def configuration(bootstrap, **settings):
    if debug := os.environ.get("LIBRDKAFKA_DEBUG"):
        settings["debug"] = debug
    # By default, librdkafka waits up to ten seconds before it connects again. A round of the bed is shorter.
    return {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 1000, "topic.metadata.refresh.interval.ms": 5000, **settings}


def produce(process, bootstrap, topic, rate):
    topic, partitions = topic["name"], topic["partition_count"]
    waiting = set()

    def on_delivery(error, message, value):
        waiting.discard(value)
        if error is None:
            emit({"acked": {"value": value, "offset": message.offset()}})
        else:
            # It does not say whether the record may have been written.
            emit({"unknown": {"value": value, "error": str(error)}})

    settings = {"enable.idempotence": True, "linger.ms": 0, "message.timeout.ms": 45000}
    producer = Producer(configuration(bootstrap, **settings))
    count = 0
    while not state["is_over"]:
        if not state["is_open"]:
            producer.poll(0.02)
            if not waiting:
                confirm_holds()
            continue
        until = time.monotonic() + 1 / rate
        partition, value = count % partitions, (process << 40) + count
        at = f"{topic}-{partition}"
        count += 1
        waiting.add(value)
        emit({"send": {"at": at, "value": value}})
        try:
            producer.produce(topic, write(value, at, 20 + count % 200), partition=partition,
                             on_delivery=lambda error, message, value=value: on_delivery(error, message, value))
        except (BufferError, KafkaException) as error:
            waiting.discard(value)
            emit({"failed": {"value": value, "error": str(error)}})
        while (left := until - time.monotonic()) > 0:
            producer.poll(left)
    producer.flush(10)


def make_consumer(bootstrap, group, session_timeout_ms=10000):
    settings = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False,
                "session.timeout.ms": session_timeout_ms, "heartbeat.interval.ms": session_timeout_ms // 3,
                "check.crcs": True, "isolation.level": "read_committed"}
    return Consumer(configuration(bootstrap, **settings))


def collect(messages):
    """The records of a poll by partition. Corruption is printed, and other errors are logged."""
    found = {}
    for message in messages:
        at = f"{message.topic()}-{message.partition()}"
        if message.error():
            if message.error().code() in (KafkaError._BAD_MSG, KafkaError.INVALID_MSG):
                emit({"corrupt": {"at": at, "error": str(message.error())}})
            else:
                print(message.error(), file=sys.stderr)
            continue
        found.setdefault(at, []).append((message.offset(), read(message.value() or b"", at)))
    return found


def emit_poll(since, found):
    emit({"poll": {"since_ns": since, "found": [{"at": at, "records": records} for at, records in found.items()]}})


def topic_partition(at, offset):
    topic, partition = at.rsplit("-", 1)
    return TopicPartition(topic, int(partition), offset)


def member(_process, bootstrap, topics, group):
    consumer = make_consumer(bootstrap, group)

    def name(partitions):
        return [f"{found.topic}-{found.partition}" for found in partitions]

    emit({"subscribe": {"group": group}})
    consumer.subscribe(topics, on_assign=lambda _, found: emit({"assigned": {"partitions": name(found)}}),
                       on_revoke=lambda _, found: emit({"revoked": {"partitions": name(found)}}),
                       on_lost=lambda _, found: emit({"revoked": {"partitions": name(found)}}))
    while not state["is_over"]:
        since = time.monotonic_ns()
        found = collect(consumer.consume(500, 0.1))
        if not found:
            continue
        emit_poll(since, found)
        commit(consumer, group, {at: records[-1][0] + 1 for at, records in found.items()})
    consumer.close()


def commit(consumer, group, ends):
    for at, end in ends.items():
        emit({"commit_sent": {"group": group, "at": at, "offset": end}})
    try:
        for found in consumer.commit(offsets=[topic_partition(at, end) for at, end in ends.items()], asynchronous=False):
            if found.error is None:
                emit({"commit_acked": {"group": group, "at": f"{found.topic}-{found.partition}", "offset": found.offset}})
    except KafkaException as error:
        print(f"commit: {error}", file=sys.stderr)


def copy(process, **job):
    # Every value and every transaction has its own number.
    values, numbers = itertools.count(process << 40), itertools.count(1)
    while not state["is_over"]:
        settings = {"transactional.id": f"{job['group']}-{process}", "transaction.timeout.ms": 10000, "linger.ms": 0}
        producer = Producer(configuration(job["bootstrap"], **settings))
        consumer = make_consumer(job["bootstrap"], job["group"], job["session_timeout_ms"])
        copier = Copier(producer, consumer, job, values)
        try:
            # Aborts the transaction that the previous producer left open.
            repeat(producer.init_transactions)
            consumer.subscribe([job["input"]], on_assign=start_at_committed, on_revoke=copier.forget, on_lost=copier.forget)
            while not state["is_over"]:
                if state["is_open"]:
                    copier.copy(is_commit=not job["abort_interval"] or next(numbers) % job["abort_interval"] != 0)
                else:
                    confirm_holds()
                    time.sleep(0.01)
        except (KafkaException, TimeoutError) as error:
            # The next producer has the same transactional ID and therefore fences this one.
            print(f"copy: {error}", file=sys.stderr)
        consumer.close()


def start_at_committed(consumer, partitions):
    """Assigns the partitions with their committed offsets.

    librdkafka can also request these offsets itself. But if a rebalance happens while it waits for an open transaction, it starts at
    `auto.offset.reset`, although offsets are committed.
    """
    positions = None
    while positions is None or any(position.error for position in positions):
        try:
            positions = consumer.committed(partitions, CALL_TIMEOUT)
        except KafkaException:
            # The transaction is still open, or the group has a new coordinator.
            if state["is_over"]:
                raise
            time.sleep(0.01)
    for position in positions:
        position.offset = max(position.offset, 0)
    consumer.assign(positions)


def repeat(call, *arguments):
    """Repeats a call of a transactional producer until it succeeds, or cannot succeed."""
    while True:
        try:
            return call_in_thread(call, *arguments, CALL_TIMEOUT)
        except KafkaException as error:
            if state["is_over"] or not error.args[0].retriable():
                raise
            time.sleep(0.05)


def call_in_thread(call, *arguments):
    """Raises TimeoutError if the call does not return. `send_offsets_to_transaction` can ignore its timeout and block forever
    when the coordinator of the group is not available (https://github.com/confluentinc/librdkafka/issues/5456)."""
    results = queue.SimpleQueue()

    def run():
        try:
            results.put((call(*arguments), None))
        except Exception as error:
            results.put((None, error))

    threading.Thread(target=run, daemon=True).start()
    try:
        result, error = results.get(timeout=RETURN_TIMEOUT)
    except queue.Empty:
        raise TimeoutError(f"{call.__name__} did not return within {RETURN_TIMEOUT} s") from None
    if error:
        raise error
    return result


class Copier:
    def __init__(self, producer, consumer, job, values):
        self.producer, self.consumer, self.job, self.values = producer, consumer, job, values
        self.messages = []

    def forget(self, *_):
        # The next owners of the partitions receive the records again.
        self.messages.clear()

    def copy(self, is_commit):
        """Processes the next records in one transaction. Raises an error if the producer cannot continue."""
        since = time.monotonic_ns()
        found = collect(self.receive())
        if not found:
            return
        emit({"begin_transaction": {"group": self.job["group"]}})
        emit_poll(since, found)
        requested, outcome = None, "aborted"
        try:
            self.producer.begin_transaction()
            self.write(max(COPIES_MIN, min(len(self.messages), self.job["copies_max"])))
            time.sleep(self.job["open_ms"] / 1000)
            ends = [topic_partition(at, records[-1][0] + 1) for at, records in found.items()]
            repeat(self.producer.send_offsets_to_transaction, ends, self.consumer.consumer_group_metadata())
            if is_commit:
                requested, outcome = time.monotonic_ns(), "unknown"
                repeat(self.producer.commit_transaction)
                outcome = "committed"
            else:
                repeat(self.producer.abort_transaction)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            repeat(self.producer.abort_transaction)
            outcome = "aborted"
        finally:
            emit({"end_transaction": {"since_ns": requested or time.monotonic_ns(), "outcome": outcome}})
        if outcome == "aborted":
            for at, records in found.items():
                self.consumer.seek(topic_partition(at, records[0][0]))

    def receive(self):
        self.messages.clear()
        wait = 0.1
        while len(self.messages) < RECORDS_MAX and (message := self.consumer.poll(wait)) is not None:
            self.messages.append(message)
            wait = 0
        return self.messages

    def write(self, count):
        topic, partitions = self.job["output"]["name"], self.job["output"]["partition_count"]
        for value in itertools.islice(self.values, count):
            partition = value % partitions
            at = f"{topic}-{partition}"
            emit({"send": {"at": at, "value": value}})
            self.producer.produce(topic, write(value, at, 20), partition=partition,
                                  on_delivery=lambda error, message, value=value: self.acknowledged(error, message, value))

    @staticmethod
    def acknowledged(error, message, value):
        # After an error, the transaction can only be aborted.
        if error is None:
            emit({"acked": {"value": value, "offset": message.offset()}})


if __name__ == "__main__":
    what, *rest = sys.argv[1:]
    if what == "payload":
        print(write(int(rest[0], 16), rest[1], int(rest[2])).decode())
        sys.exit()
    threading.Thread(target=listen, daemon=True).start()
    {"produce": produce, "copy": copy, "member": member}[what](int(rest[0]), **json.loads(rest[1]))
