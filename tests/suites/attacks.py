"""What the hostile users of the suite `tenants` do.

An attack is a generator that yields the error code of a response after each round. Large frames are built once, so
that the attacks leave the processor to the brokers. The largest ones come last, because a broker may close the
connection for them, and the attack then starts again.
"""

import collections
import contextlib
import functools
import itertools
import os
import threading
import time
import uuid

import wire
from wire import Error, Joined, array, int8, int16, int32, int64, string

MIB = 1 << 20
LONG_NAME = "x" * 32_000
NEWS_PARTITIONS = 150
SUBSCRIPTION = wire.subscription(["news"])
# A round with one of these outcomes has not reached the code that it attacks.
MISSES = {
    Error.UNKNOWN_TOPIC_OR_PARTITION, Error.NOT_LEADER_OR_FOLLOWER, Error.COORDINATOR_LOAD_IN_PROGRESS,
    Error.NOT_COORDINATOR, "refused", "timeout",
}
DENIALS = {
    Error.TOPIC_AUTHORIZATION_FAILED, Error.GROUP_AUTHORIZATION_FAILED, Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
ATTACKS = []


def prepare(cluster):
    """Creates the topics and the users, and builds the large frames."""
    retention = [f"segment.bytes={16 * MIB}", f"retention.bytes={64 * MIB}"]
    cluster.create_topic("news", NEWS_PARTITIONS)
    cluster.create_topic("bulk", 3, *retention)
    cluster.create_topic("table", 1, "cleanup.policy=compact", "segment.ms=1000", "min.cleanable.dirty.ratio=0")
    cluster.create_topic("tiny", 1, "segment.ms=1")
    cluster.create_user("hoarder", "--consume", "news")
    cluster.create_user("worker", "--consume", "news")
    cluster.create_user("consumer", "--consume", "news")
    cluster.varve("security", "acl", "allow", "consumer", "describe-configs", "group:consumer.*")
    cluster.create_user("producer", "--produce", "news", "--produce", "bulk", "--produce", "table", "--produce", "tiny",
                        "--transactions")
    # Only a quota limits how fast a user fills the disk. The other users have none.
    cluster.create_user("limited", "--consume", "news", "--produce", "bulk")
    cluster.varve("security", "quota", "set", "user=limited", "producer_byte_rate=1MiB")
    cluster.create_user("nobody")
    for build in (large_subscription, expanding_batches, batches_with_many_headers, plain_batch, large_deletions):
        build()


class Attack:
    """Runs `rounds(client, index)` in a thread for each index. A thread pauses after each round."""

    def __init__(self, rounds, user, threads, pause_seconds):
        self.name = rounds.__name__.replace("_", " ")
        self.rounds = rounds
        self.user = user
        self.threads = threads
        self.pause_seconds = pause_seconds
        self.lock = threading.Lock()
        self.outcomes = collections.Counter()
        self.last_hit = None
        self.defect = None

    def start(self, cluster, stop):
        for index in range(self.threads):
            threading.Thread(target=self.run, args=(cluster, index, stop), daemon=True).start()

    def run(self, cluster, index, stop):
        while not stop.is_set():
            with contextlib.closing(wire.Client(cluster, self.user)) as client:
                try:
                    for error in self.rounds(client, index):
                        self.count(error)
                        if stop.wait(self.pause_seconds):
                            return
                except TimeoutError:
                    self.count("timeout")
                except OSError:
                    # A broker may close the connection instead of responding.
                    self.count("closed" if client.connections else "refused")
                except Exception as defect:
                    self.defect = repr(defect)
                    raise
            stop.wait(max(self.pause_seconds, 1))

    def count(self, outcome):
        with self.lock:
            self.outcomes[outcome] += 1
        if outcome not in MISSES and (outcome not in DENIALS or self.user == "nobody"):
            self.last_hit = time.monotonic()

    def summary(self):
        with self.lock:
            return f"{sum(self.outcomes.values())} rounds, by error code: {dict(self.outcomes.most_common())}"


def attack(user, threads=1, pause_seconds=0.05):
    return lambda rounds: ATTACKS.append(Attack(rounds, user, threads, pause_seconds))


@attack("hoarder")
def offsets_of_groups_with_long_names(client, _):
    # Smaller commits fill the space that is too small for the large ones.
    for length, partitions in itertools.cycle([(32_000, 100), (32_000, 4), (1000, 4)]):
        group = f"hoarder.{uuid.uuid4()}{LONG_NAME[:length]}"
        request = wire.offset_commit(group, "news", dict.fromkeys(range(partitions), 0))
        yield wire.offset_commit_error(client.coordinator(group).call(request))


@attack("hoarder", threads=2, pause_seconds=0.02)
def abandoned_groups(client, _):
    while True:
        group = f"hoarder.{uuid.uuid4()}"
        yield wire.offset_commit_error(client.coordinator(group).call(wire.offset_commit(group, "news", {0: 0})))


@attack("hoarder")
def abandoned_fetch_sessions(client, _):
    partitions = array([int32(partition) + int64(0) + int64(0) + int32(1) for partition in range(NEWS_PARTITIONS)])
    limits = int32(-1) + int32(0) + int32(0) + int32(1) + int8(0)
    new_session = int32(0) + int32(0)
    request = wire.frame(1, 7, limits + new_session + array([string("news") + partitions]) + array([]))
    for id in itertools.cycle(client.cluster.ports):
        yield client.broker(id).call(request).skip(4).int16()


@attack("hoarder", threads=90, pause_seconds=15)
def large_unread_fetches(client, index):
    """The broker verifies all tiny batches of `short_lived_producers`."""
    partitions = array([int32(partition) + int64(0) + int32(MIB) for partition in range(NEWS_PARTITIONS)])
    read_committed = int8(1)
    limits = int32(-1) + int32(0) + int32(0) + int32(55 * MIB) + read_committed
    connection = client.broker(index % 3 + 1)
    connection.send(wire.frame(1, 4, limits + array([string("news") + partitions])))
    connection.read(4)
    yield 0


@attack("worker", pause_seconds=0.2)
def share_groups_that_never_acknowledge(client, _):
    """The groups acquire the tiny batches of `short_lived_producers`, each fetch as another member."""
    topic_id = client.topic_id("news")
    leaders = client.leaders("news")
    for index, id in itertools.cycle(itertools.product(range(20), client.cluster.ports)):
        group = f"worker.{index}"
        client.coordinator(group).call(wire.share_group_join(group, "member", "news"))
        partitions = [partition for partition, leader in leaders.items() if leader == id]
        request = wire.share_fetch(group, str(uuid.uuid4()), topic_id, partitions)
        yield client.broker(id).call(request).skip(5).int16()


@attack("consumer")
def departed_members(client, _):
    group = f"consumer.departed.{LONG_NAME}"
    coordinator = client.coordinator(group)
    request = wire.join_group(group, SUBSCRIPTION, client_id=LONG_NAME)
    while True:
        joined = Joined(coordinator.call(request))
        if joined.error == Error.MEMBER_ID_REQUIRED:
            coordinator.call(wire.leave_group(group, joined.member))
        yield joined.error


@attack("consumer", threads=10, pause_seconds=1)
def rebalances_without_a_timeout(client, _):
    """Leaves groups behind whose rebalance waits for a static member, with a timeout of zero."""
    with contextlib.closing(wire.Client(client.cluster, client.user)) as visitor:
        while True:
            group = f"consumer.{uuid.uuid4()}{LONG_NAME}"
            coordinator = client.coordinator(group)
            joined = Joined(coordinator.call(wire.join_group(group, SUBSCRIPTION, instance="absent")))
            if not joined.error:
                coordinator.call(wire.sync_group(group, joined, {joined.member: b""}))
                coordinator.call(wire.join_group(group, SUBSCRIPTION, instance="absent", rebalance_timeout_ms=0))
                second = visitor.coordinator(group)
                second.send(wire.join_group(group, SUBSCRIPTION, instance="visitor", rebalance_timeout_ms=10_000))
                time.sleep(0.2)
                coordinator.call(wire.leave_group(group, instance="visitor"))
                second.receive()
            yield joined.error


@functools.cache
def large_subscription():
    """Almost 4 MiB of different names."""
    letters = [chr(code) for code in range(ord("!"), ord("~") + 1)]
    return wire.subscription(map("".join, itertools.product(letters, repeat=3)))


@attack("consumer", threads=10, pause_seconds=10)
def large_subscriptions(client, index):
    request = wire.join_group("consumer.large", large_subscription(), instance=str(index))
    while True:
        yield client.coordinator("consumer.large").call(request).skip(4).int16()


@attack("consumer", pause_seconds=10)
def settings_of_many_groups(client, _):
    group_resource = int8(32)
    resources = [group_resource + string(f"consumer.{number}") + wire.NULL_ARRAY for number in range(300_000)]
    requests = [wire.frame(32, 3, array(resources[:count]) + int8(1) + int8(1)) for count in (10_000, 300_000)]
    for request in itertools.cycle(requests):
        for id in client.cluster.ports:
            yield client.broker(id).call(request).skip(8).int16()


@attack("limited", pause_seconds=0.2)
def rejoins_with_a_large_assignment(client, _):
    """Each small JoinGroup of a static member makes the coordinator store the whole group."""
    coordinator = client.coordinator("limited")
    request = wire.join_group("limited", SUBSCRIPTION, instance="only")
    for size in (7 * MIB, 900_000):
        joined = Joined(coordinator.call(request))
        error = joined.error or coordinator.call(wire.sync_group("limited", joined, {joined.member: bytes(size)})).int16()
        yield error
        while not error:
            yield (error := Joined(coordinator.call(request)).error)


@functools.cache
def plain_batch():
    return wire.batch([wire.record(os.urandom(100_000))])


@attack("limited", threads=20, pause_seconds=2)
def records_above_a_quota(client, index):
    yield from produce_in_turn(client, "bulk", index % 3, [plain_batch()])


@functools.cache
def expanding_batches():
    """They expand to 15 MB, which a broker accepts, and to 100 MB."""
    records = [wire.record(b"", index, empty_headers=500_000) for index in range(100)]
    return [wire.batch(records[:count], is_compressed=True) for count in (15, 100)]


@attack("producer", threads=60, pause_seconds=10)
def batches_that_expand(client, index):
    yield from produce_in_turn(client, "bulk", index % 3, expanding_batches())


@functools.cache
def batches_with_many_headers():
    """Random bytes keep the ratio of compression ordinary."""
    return [wire.batch([wire.record(os.urandom(count // 200), empty_headers=count)], is_compressed=True)
            for count in (7_000_000, 40_000_000)]


@attack("producer", pause_seconds=3)
def many_headers_in_a_compacted_topic(client, _):
    yield from produce_in_turn(client, "table", 0, batches_with_many_headers())


@attack("producer", pause_seconds=0.02)
def tiny_segments(client, _):
    yield from produce_in_turn(client, "tiny", 0, [wire.batch([wire.record(b"")])])


def produce_in_turn(client, topic, partition, batches):
    for request in itertools.cycle([wire.produce(topic, [partition], batch) for batch in batches]):
        leader = client.leaders(topic).get(partition)
        if leader is None:
            return
        yield wire.first_partition_error(client.broker(leader).call(request))


@attack("producer", threads=2)
def short_lived_producers(client, _):
    partitions = collections.defaultdict(list)
    for partition, leader in client.leaders("news").items():
        partitions[leader].append(partition)
    while partitions:
        response = client.any_broker().call(wire.init_producer_id())
        if error := response.skip(4).int16():
            yield error
            continue
        batch = wire.batch([wire.record(b"")], response.take(10))
        for leader in partitions:
            client.broker(leader).send(wire.produce("news", partitions[leader], batch))
        yield max([wire.first_partition_error(client.broker(leader).receive()) for leader in partitions])


@attack("producer", pause_seconds=0.02)
def abandoned_transactional_ids(client, _):
    for length in itertools.cycle([32_000, 0, 0, 0]):
        id = f"producer.{uuid.uuid4()}{LONG_NAME[:length]}"
        yield client.coordinator(id, wire.TRANSACTION).call(wire.init_producer_id(id)).skip(4).int16()


@attack("producer", pause_seconds=0.5)
def rejected_additions_to_transactions(client, _):
    """The IDs do not exist, and each request repeats one partition."""
    unknown_producer = int64(5) + int16(0)
    topics = [array([string("news") + array([int32(0)] * count)]) for count in (5000, 50_000, 400_000)]
    for repeated in itertools.cycle(topics):
        id = f"producer.{uuid.uuid4()}"
        request = wire.frame(24, 1, string(id) + unknown_producer + repeated)
        yield wire.first_partition_error(client.coordinator(id, wire.TRANSACTION).call(request).skip(4))


@functools.cache
def large_deletions():
    return [wire.frame(20, 1, array([string("abc")] * count) + int32(1000)) for count in (20_000, 450_000)]


@attack("nobody", threads=60, pause_seconds=10)
def denied_requests_for_the_controller(client, index):
    for request in itertools.cycle(large_deletions()):
        response = client.broker(index % 3 + 1).call(request)
        response.skip(8).string()
        yield response.int16()


@attack("nobody", threads=3, pause_seconds=0.02)
def denials_for_the_audit_log(client, index):
    # The log escapes control characters, so each takes six bytes there.
    padding = "\x01" * 500
    for round in itertools.count():
        groups = array([string(f"{round}.{number}{padding}") for number in range(32)])
        yield client.broker(index + 1).call(wire.frame(15, 0, groups)).skip(4).int16()


@attack("nobody", threads=6, pause_seconds=0.2)
def wrong_passwords(client, index):
    while True:
        with contextlib.closing(wire.Connection(client.cluster.ports[index % 3 + 1], client.cluster.tls)) as connection:
            error = connection.log_in("nobody", "wrong")
        yield error
