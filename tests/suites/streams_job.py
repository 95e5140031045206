"""The instances of `engines/StreamsJob.java`, their input, and the output that they must write."""

import collections
import random
import re
import signal
import time

from engine import HERE, LOGGING, artefacts, compare, tail

VERSION = "4.4.0"
USERS = [(f"user-{number}", f"region-{number % 7}") for number in range(100)]
WINDOW_MS = 10_000
# What the guide "Streams Security" requires for the application `regions`.
RIGHTS = [("read", "topic:users"), ("read", "topic:clicks"), ("write", "topic:joined"), ("write", "topic:counts"),
          ("all", "topic:regions*"), ("all", "group:regions"), ("write", "transactional-id:regions*")]


def clicks(count):
    """Clicks of random users. Their timestamps are 10 ms apart, and recent enough for the topic's retention."""
    choice = random.Random(1)
    begun = int(time.time()) * 1000 - 10 * count
    # Every tenth click is of a user that the table does not have.
    users = [user for user, _ in USERS] + [f"stranger-{number}" for number in range(10)]
    return [(choice.choice(users), f"click-{number}", begun + 10 * number) for number in range(count)]


def expected(sent):
    """The joined records, and the last count of each region and window."""
    region_of = dict(USERS)
    joined, counts = collections.Counter(), collections.Counter()
    for user, click, timestamp in sent:
        if user in region_of:
            joined[user, f"{region_of[user]}/{click}"] += 1
            counts[f"{region_of[user]}@{timestamp - timestamp % WINDOW_MS}"] += 1
    return joined, counts


class Instances:
    """The two instances of the application."""

    def __init__(self, brokers):
        libraries = artefacts("kafka-streams", f"org.apache.kafka:kafka-streams:{VERSION}",
                              *LOGGING)
        self.class_path = f"{libraries}:{brokers.compile(HERE / 'engines' / 'StreamsJob.java', libraries)}"
        self.brokers = brokers
        self.running = [self.start(number) for number in range(2)]

    def start(self, number):
        instance = self.brokers.java(self.class_path, "StreamsJob", self.brokers.address,
                                     self.brokers.folder / f"state-{number}", self.brokers.login("streams", *RIGHTS),
                                     log=f"instance-{number}")
        instance.begun = instance.log.stat().st_size
        return instance

    def wait_until_running(self):
        """Waits until both instances process records, but at most half a minute."""
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            logs = [instance.log.read_bytes()[instance.begun:] for instance in self.running]
            states = [re.findall(rb"stream-client .* State transition from \w+ to (\w+)", log)[-1:] for log in logs]
            if states == [[b"RUNNING"], [b"RUNNING"]]:
                return
            time.sleep(0.5)

    def kill(self, number):
        self.check()
        self.running[number].kill()
        self.running[number].wait()

    def revive(self, number):
        self.running[number] = self.start(number)

    def check(self):
        for instance in self.running:
            assert instance.poll() is None, f"an instance ended by itself: {tail(instance.log, 3000)}"

    def stop(self):
        self.check()
        for instance in self.running:
            instance.send_signal(signal.SIGTERM)
        for instance in self.running:
            instance.wait(60)

    def check_output(self, sent):
        """Waits for the output of these clicks, stops the instances, and returns the results."""
        joined, counts = expected(sent)
        self.brokers.read("counts", count=joined.total(), seconds=180)
        self.stop()
        updates = [(window, int(count)) for window, count in self.brokers.read("counts")]
        return {
            "joined records": compare(joined, collections.Counter(self.brokers.read("joined"))),
            "last count of each window": compare(counts, dict(updates)),
            "each count of each window once": compare(
                {(window, count): 1 for window, last in counts.items() for count in range(1, last + 1)},
                collections.Counter(updates)),
        }
