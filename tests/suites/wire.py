"""The Kafka protocol, for suites that need requests that no client sends, or more clients than fit on a machine.

A function with the name of a request returns its frame. A frame can be sent any number of times.
"""

import enum
import gzip
import socket
import struct
import time

RESPONSE_TIMEOUT_SECONDS = 120
NULL_ARRAY = b"\xff\xff\xff\xff"
COMPACT_NULL = b"\0"
NO_TAGS = b"\0"
NO_PRODUCER = b"\xff" * 10
GROUP = 0
TRANSACTION = 1


class Error(enum.IntEnum):
    UNKNOWN_TOPIC_OR_PARTITION = 3
    NOT_LEADER_OR_FOLLOWER = 6
    COORDINATOR_LOAD_IN_PROGRESS = 14
    COORDINATOR_NOT_AVAILABLE = 15
    NOT_COORDINATOR = 16
    TOPIC_AUTHORIZATION_FAILED = 29
    GROUP_AUTHORIZATION_FAILED = 30
    CONCURRENT_TRANSACTIONS = 51
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED = 53
    MEMBER_ID_REQUIRED = 79


class Client:
    """One user's connections to a cluster, at most one to each broker. Only one thread may use it."""

    def __init__(self, cluster, user):
        self.cluster = cluster
        self.user = user
        self.connections = {}

    def broker(self, id):
        if id not in self.connections:
            connection = Connection(self.cluster.ports[id], self.cluster.tls)
            if error := connection.log_in(self.user, self.cluster.passwords[self.user]):
                connection.close()
                raise ConnectionError(f"the login of {self.user} failed with error {error}")
            self.connections[id] = connection
        return self.connections[id]

    def any_broker(self):
        return self.broker(next(iter(self.connections or self.cluster.ports)))

    def coordinator(self, key, kind=GROUP):
        for _ in range(60):
            response = self.any_broker().call(frame(10, 1, string(key) + int8(kind)))
            error = response.skip(4).int16()
            if not error:
                response.string()
                return self.broker(response.int32())
            time.sleep(0.5)
        raise ConnectionError(f"FindCoordinator failed with error {error}")

    def leaders(self, topic):
        """The ID of the leader of each partition that has one."""
        response = self.any_broker().call(frame(3, 1, array([string(topic)])))
        for _ in range(response.int32()):
            response.skip(4).string()
            response.skip(4).string()
        response.skip(10).string()
        leaders = {}
        for _ in range(response.skip(1).int32()):
            partition = response.skip(2).int32()
            if (leader := response.int32()) >= 0:
                leaders[partition] = leader
            for _ in ("replicas", "in-sync replicas"):
                response.skip(4 * response.int32())
        return leaders

    def topic_id(self, topic):
        name = compact_string(topic)
        body = compact_array([bytes(16) + name + NO_TAGS]) + bytes(3)
        data = self.any_broker().call(flexible_frame(3, 10, body)).data
        return Response(data).skip(data.index(name) + len(name)).take(16)

    def close(self):
        while self.connections:
            self.connections.popitem()[1].close()


class Connection:
    def __init__(self, port, tls):
        plain = socket.create_connection(("127.0.0.1", port), RESPONSE_TIMEOUT_SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = tls.wrap_socket(plain, server_hostname="127.0.0.1")
        self.input = self.socket.makefile("rb")

    def log_in(self, user, password):
        """Returns the error code."""
        return (self.call(frame(17, 1, string("PLAIN"))).int16()
                or self.call(frame(36, 0, sized(f"\0{user}\0{password}".encode()))).int16())

    def call(self, request):
        self.send(request)
        return self.receive()

    def send(self, request):
        self.socket.sendall(request)

    def receive(self):
        """The next response after its correlation ID. In a flexible version, the tags of the header come first."""
        return Response(self.read(int.from_bytes(self.read(4), "big"))).skip(4)

    def read(self, size):
        data = self.input.read(size)
        if len(data) < size:
            raise ConnectionResetError("the broker closed the connection")
        return data

    def close(self):
        self.input.close()
        self.socket.close()


class Response:
    """Reads the fields of a response in order."""

    def __init__(self, data):
        self.data = data
        self.position = 0

    def skip(self, size):
        self.position += size
        return self

    def take(self, size):
        return self.data[self.position:self.skip(size).position]

    def int8(self):
        return struct.unpack(">b", self.take(1))[0]

    def int16(self):
        return struct.unpack(">h", self.take(2))[0]

    def int32(self):
        return struct.unpack(">i", self.take(4))[0]

    def int64(self):
        return struct.unpack(">q", self.take(8))[0]

    def string(self):
        return self.take(max(self.int16(), 0)).decode()

    def sized(self):
        return self.take(max(self.int32(), 0))

    def compact_length(self):
        value = 0
        for shift in range(0, 35, 7):
            byte = self.take(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
        return max(value - 1, 0)

    def compact_string(self):
        return self.take(self.compact_length()).decode()


int8 = struct.Struct(">b").pack
int16 = struct.Struct(">h").pack
int32 = struct.Struct(">i").pack
int64 = struct.Struct(">q").pack


def unsigned_varint(value):
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + unsigned_varint(value >> 7)


def varint(value):
    return unsigned_varint(value << 1 ^ value >> 63)


def string(text):
    return int16(-1) if text is None else int16(len(text.encode())) + text.encode()


def sized(data):
    return int32(len(data)) + data


def array(items):
    return int32(len(items)) + b"".join(items)


def compact_string(text):
    return unsigned_varint(len(text.encode()) + 1) + text.encode()


def compact_array(items):
    return unsigned_varint(len(items) + 1) + b"".join(items)


def frame(key, version, body, client_id="suite"):
    return sized(int16(key) + int16(version) + int32(0) + string(client_id) + body)


def flexible_frame(key, version, body):
    return frame(key, version, NO_TAGS + body + NO_TAGS)


def crc_of_byte(value):
    for _ in range(8):
        value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
    return value


CRC_TABLE = [crc_of_byte(value) for value in range(256)]


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[crc & 0xFF ^ byte] ^ crc >> 8
    return struct.pack(">I", crc ^ 0xFFFFFFFF)


def record(value, index=0, empty_headers=0):
    """A record with the key `k`."""
    body = b"\0\0" + varint(index) + varint(1) + b"k" + varint(len(value)) + value
    body += varint(empty_headers) + (varint(0) + varint(-1)) * empty_headers
    return varint(len(body)) + body


def batch(records, producer=NO_PRODUCER, is_compressed=False, is_transactional=False):
    """The first batch of `producer`, which is an ID and an epoch as InitProducerId returns them."""
    attributes = int16(is_compressed | is_transactional << 4)
    timestamps = int64(int(time.time() * 1000)) * 2
    sequence = int32(-1 if producer == NO_PRODUCER else 0)
    content = gzip.compress(b"".join(records), 6) if is_compressed else b"".join(records)
    checked = attributes + int32(len(records) - 1) + timestamps + producer + sequence + int32(len(records)) + content
    return int64(0) + sized(int32(-1) + int8(2) + crc32c(checked) + checked)


def produce(topic, partitions, records, transactional_id=None):
    batches = array([int32(partition) + sized(records) for partition in partitions])
    return frame(0, 7, string(transactional_id) + int16(-1) + int32(30_000) + array([string(topic) + batches]))


def first_partition_error(response):
    """Reads a list of topics up to the error code of the first partition."""
    response.skip(4).string()
    return response.skip(8).int16()


def init_producer_id(transactional_id=None):
    return frame(22, 1, string(transactional_id) + int32(900_000))


def add_partitions_to_txn(transactional_id, producer, topic, partitions):
    topics = array([string(topic) + array([int32(partition) for partition in partitions])])
    return frame(24, 1, string(transactional_id) + producer + topics)


def subscription(topics):
    return int16(0) + array([string(topic) for topic in topics]) + int32(-1)


def join_group(group, metadata, member="", instance=None, rebalance_timeout_ms=60_000, client_id="suite"):
    body = string(group) + int32(45_000) + int32(rebalance_timeout_ms) + string(member) + string(instance)
    return frame(11, 5, body + string("consumer") + array([string("range") + sized(metadata)]), client_id)


class Joined:
    """A JoinGroup response. Only that of the leader has `members`."""

    def __init__(self, response):
        self.error = response.skip(4).int16()
        self.generation = response.int32()
        self.protocol = response.string()
        self.leader = response.string()
        self.member = response.string()
        self.members = []
        for _ in range(response.int32()):
            self.members.append(response.string())
            response.string()
            response.sized()


def sync_group(group, joined, assignments):
    entries = array([string(member) + sized(assignment) for member, assignment in assignments.items()])
    return frame(14, 0, string(group) + int32(joined.generation) + string(joined.member) + entries)


def leave_group(group, member="", instance=None):
    return frame(13, 3, string(group) + array([string(member) + string(instance)]))


def share_group_join(group, member, topic):
    body = compact_string(group) + compact_string(member) + int32(0) + COMPACT_NULL
    return flexible_frame(76, 1, body + compact_array([compact_string(topic)]))


def share_fetch(group, member, topic_id, partitions):
    """Opens a session, and waits up to 100 ms for up to 100,000 records."""
    limits = int32(100) + int32(1) + int32(1 << 20) + int32(100_000) * 2
    entries = compact_array([int32(partition) + compact_array([]) + NO_TAGS for partition in partitions])
    topics = compact_array([topic_id + entries + NO_TAGS])
    body = compact_string(group) + compact_string(member) + int32(0) + limits + topics + compact_array([])
    return flexible_frame(78, 1, body)


def offset_commit(group, topic, offsets, member="", epoch=-1):
    partitions = [int32(partition) + int64(offset) + int32(-1) + COMPACT_NULL + NO_TAGS
                  for partition, offset in offsets.items()]
    topics = compact_array([compact_string(topic) + compact_array(partitions) + NO_TAGS])
    return flexible_frame(8, 9, compact_string(group) + int32(epoch) + compact_string(member) + COMPACT_NULL + topics)


def offset_commit_error(response):
    """The highest error code of the first topic."""
    response.skip(6).compact_string()
    errors = []
    for _ in range(response.compact_length()):
        errors.append(response.skip(4).int16())
        response.skip(1)
    return max(errors)
