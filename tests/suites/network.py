"""Hosts in network namespaces, and a router between them that delays and drops their IP packets.

    isolate(seconds_max=60)
    router = Router()
    host = router.add_host(Link(round_trip_ms=100))
    subprocess.run([*host.prefix, "curl", HOME])

The router reads TUN devices, because some kernels have no netem. TCP itself sees the delay and the loss.
"""

import contextlib
import dataclasses
import fcntl
import heapq
import itertools
import os
import random
import select
import signal
import socket
import struct
import sys
import threading
import time

from suite import Missing, need, run, say

SUBNET = "198.18.0"
# The address of the suite's own namespace.
HOME = f"{SUBNET}.1"
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
TCP_SYN = 0x02


def isolate(seconds_max):
    """Runs the suite again in its own namespaces, which have no access to the machine's network.

    The kernel kills all their processes when the suite ends, after `seconds_max` at the latest.
    """
    if os.getpid() != 1 or "VARVE_TEST_ISOLATED" not in os.environ:
        need("ip", "Debian has it in iproute2")
        if os.geteuid() != 0 or not os.path.exists("/dev/net/tun"):
            raise Missing("the suite needs root and /dev/net/tun")
        unshare = [need("unshare", "Debian has it in util-linux"), "--net", "--pid", "--mount-proc", "--kill-child"]
        run([*unshare, "true"])
        os.execve(unshare[0], [*unshare, sys.executable, *sys.argv], dict(os.environ, VARVE_TEST_ISOLATED="1"))

    def end(number, _):
        say(f"NEW FAILURE: the suite ended with {signal.Signals(number).name}")
        os._exit(1)

    for number in (signal.SIGALRM, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, end)
    signal.alarm(seconds_max)
    # `ip netns` stores its names there.
    run(["mount", "-t", "tmpfs", "tmpfs", "/run"])


@dataclasses.dataclass
class Link:
    """The network between two hosts."""

    round_trip_ms: int
    # The fraction of packets that is dropped, in each direction.
    loss: float = 0
    # A NAT forgets a connection that is idle for this time, and silently drops its later packets.
    idle_seconds_max: float = float("inf")
    dropped_count: int = 0
    last_packet_times: dict = dataclasses.field(default_factory=dict)

    def forwards(self, packet, now):
        tcp = packet[(packet[0] & 15) * 4:]
        ports = frozenset((tcp[0:2], tcp[2:4]))
        is_forgotten = now - self.last_packet_times.get(ports, now) > self.idle_seconds_max
        if (is_forgotten and not tcp[13] & TCP_SYN) or random.random() < self.loss:
            self.dropped_count += 1
            return False
        self.last_packet_times[ports] = now
        return True


@dataclasses.dataclass
class Host:
    address: str
    # A command with this prefix runs on the host.
    prefix: list


class Router:
    """Forwards TCP between hosts that have a link."""

    def __init__(self):
        self.devices = {}
        self.links = {}
        self.numbers = itertools.count(2)
        # The longest delay that a busy machine has added to a packet.
        self.late_seconds_max = 0
        self.poll = select.epoll()
        self.attach(Host(HOME, []), "1")
        threading.Thread(target=self.forward, daemon=True).start()

    def add_host(self, link):
        """A new host, with this link to `HOME`."""
        number = next(self.numbers)
        host = Host(f"{SUBNET}.{number}", ["ip", "netns", "exec", f"host{number}"])
        run(["ip", "netns", "add", f"host{number}"])
        self.attach(host, f"host{number}")
        self.connect(HOME, host.address, link)
        return host

    def connect(self, first, second, link):
        self.links[frozenset((first, second))] = link

    def attach(self, host, namespace):
        name = f"tun{host.address.rpartition('.')[2]}"
        device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN_NO_PI))
        run(["ip", "link", "set", name, "netns", namespace])
        run([*host.prefix, "ip", "-batch", "-"],
            input=f"link set lo up\naddress add {host.address}/24 dev {name}\nlink set {name} txqueuelen 10000 up\n")
        self.devices[host.address] = device
        self.poll.register(device, select.EPOLLIN)

    def forward(self):
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), -20)
        queue = []
        while True:
            for device, _ in self.poll.poll(max(queue[0][0] - time.monotonic(), 0) if queue else None):
                packet = os.read(device, 65536)
                now = time.monotonic()
                source = socket.inet_ntoa(packet[12:16])
                target = socket.inet_ntoa(packet[16:20])
                link = self.links.get(frozenset((source, target)))
                if link and packet[9] == socket.IPPROTO_TCP and link.forwards(packet, now):
                    heapq.heappush(queue, (now + link.round_trip_ms / 2000, target, packet))
            while queue and queue[0][0] <= time.monotonic():
                due, target, packet = heapq.heappop(queue)
                self.late_seconds_max = max(self.late_seconds_max, time.monotonic() - due)
                os.write(self.devices[target], packet)
