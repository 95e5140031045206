"""What the suites of Kafka Connect share: two distributed workers with exactly-once sources, and their kills.

The source connector must have the name `source`.
"""

import json
import signal
import time
import urllib.error
import urllib.request

from engine import LOGGING, artefacts, tail
from suite import free_ports, say

VERSION = "4.3.1"
SECONDS_PER_KILL = 10
# What "ACL requirements" in the guide of Kafka Connect names for the workers and the source's transactions.
RIGHTS = [*(("read,write,create", f"topic:connect-{name}") for name in ("configs", "offsets", "status")),
          ("read", "group:connect"), ("write", "transactional-id:connect-cluster-connect"),
          ("write", "transactional-id:connect-source-0")]
SETTINGS = {
    "group.id": "connect",
    "config.storage.topic": "connect-configs",
    "offset.storage.topic": "connect-offsets",
    "status.storage.topic": "connect-status",
    "key.converter": "org.apache.kafka.connect.storage.StringConverter",
    "value.converter": "org.apache.kafka.connect.storage.StringConverter",
    "exactly.once.source.support": "enabled",
    "consumer.isolation.level": "read_committed",
    "plugin.discovery": "service_load",
    # A starting task fails if a broker's failover takes longer than this. The default is three seconds.
    "worker.sync.timeout.ms": 30_000,
    # The other worker takes over sooner after a kill.
    "session.timeout.ms": 6000,
    "heartbeat.interval.ms": 1000,
    "scheduled.rebalance.max.delay.ms": 0,
    "offset.flush.interval.ms": 1000,
}


class Workers:
    """The two workers, with the ports of their REST interfaces.

    `rights` are those that the connectors need for their topics and groups. `settings` extend `SETTINGS`.
    """

    def __init__(self, brokers, rights, settings=None):
        self.class_path = artefacts("kafka-connect", f"org.apache.kafka:connect-runtime:{VERSION}",
                                    f"org.apache.kafka:connect-file:{VERSION}", *LOGGING)
        self.brokers = brokers
        self.rights = [*RIGHTS, *rights]
        self.settings = SETTINGS | (settings or {})
        first = free_ports()
        self.ports = [first, first + 1]
        self.running = [self.start(port) for port in self.ports]

    def start(self, port):
        config = self.brokers.folder / f"worker-{port}.properties"
        settings = {"bootstrap.servers": self.brokers.address, "listeners": f"http://127.0.0.1:{port}", **self.settings}
        login = self.brokers.login("connect", *self.rights).read_text().splitlines()
        lines = [prefix + line for prefix in ("", "producer.", "consumer.", "admin.") for line in login]
        config.write_text("\n".join([*lines, *(f"{key}={value}" for key, value in settings.items())]))
        return self.brokers.java(self.class_path, "org.apache.kafka.connect.cli.ConnectDistributed", config,
                                 log=f"worker-{port}")

    def request(self, path, body=None, seconds=120):
        """The response of the first worker that responds. Workers reject requests while they start or rebalance."""
        deadline = time.monotonic() + seconds
        data = json.dumps(body).encode() if body else None
        while True:
            for port in self.ports:
                request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", data, method="PUT" if body else "GET",
                                                 headers={"Content-Type": "application/json"})
                try:
                    with urllib.request.urlopen(request, timeout=30) as response:
                        return json.load(response)
                except (urllib.error.URLError, OSError) as error:
                    if time.monotonic() > deadline:
                        raise AssertionError(f"{path}: {error}: {self.tails()}") from error
            time.sleep(0.5)

    def tasks(self, connector):
        return self.request(f"connectors/{connector}/status")["tasks"]

    def states(self, *connectors):
        """The states of the tasks of each connector. A failed task has its stack trace instead."""
        return {connector: [task.get("trace", task["state"]) for task in self.tasks(connector)]
                for connector in connectors}

    def worker_of_source(self):
        """The worker that runs the source task."""
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            for task in self.tasks("source"):
                number = self.ports.index(int(task["worker_id"].rpartition(":")[2]))
                if task["state"] == "RUNNING" and self.running[number].poll() is None:
                    return number
            time.sleep(0.5)
        raise AssertionError(f"no worker runs the source: {self.tasks('source')}")

    def kill(self, number):
        self.running[number].kill()
        self.running[number].wait()

    def revive(self, number):
        self.running[number] = self.start(self.ports[number])

    def stop(self):
        for worker in self.running:
            worker.send_signal(signal.SIGTERM)
        for worker in self.running:
            worker.wait(60)

    def tails(self):
        return "\n".join(tail(worker.log) for worker in self.running)


def kill_all_in_turn(workers, brokers):
    """Kills the worker of the source or a broker every ten seconds, and starts it again."""
    for broker in (None, 1, None, 2):
        time.sleep(SECONDS_PER_KILL)
        target, which = (workers, workers.worker_of_source()) if broker is None else (brokers, broker)
        target.kill(which)
        time.sleep(2)
        target.revive(which)
        say(f"killed {'worker' if broker is None else 'broker'} {which}")
