"""A cgroup that limits memory, in version 1 or 2."""

import contextlib
import os
import pathlib

from suite import Missing

MOUNT = pathlib.Path("/sys/fs/cgroup")


class Cgroup:
    """`prefix` precedes a command that runs in it. Its processes must end before `remove`."""

    def __init__(self, name, bytes_max):
        self.path = create(f"varve-suite-{os.getpid()}-{name}")
        self.prefix = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', self.path / "cgroup.procs"]
        # The limits for swap exist only if the kernel counts it.
        limits = {"memory.max": bytes_max, "memory.swap.max": 0,
                  "memory.limit_in_bytes": bytes_max, "memory.memsw.limit_in_bytes": bytes_max}
        for file, value in limits.items():
            if (self.path / file).exists():
                (self.path / file).write_text(str(value))

    def has_process(self):
        return bool((self.path / "cgroup.procs").read_text())

    def anonymous_bytes(self):
        """The memory in use without the page cache, which the kernel can take back."""
        counters = dict(line.split() for line in (self.path / "memory.stat").read_text().splitlines())
        return int(counters.get("anon") or counters["rss"])

    def remove(self):
        self.path.rmdir()


def create(name):
    """Creates a cgroup with the memory controller, as close to that of this process as possible."""
    for parent in parents():
        path = parent / name
        with contextlib.suppress(OSError):
            path.mkdir()
            has_controller = (path / "memory.max").exists() or (path / "memory.limit_in_bytes").exists()
            if has_controller and os.access(parent / "cgroup.procs", os.W_OK):
                return path
            path.rmdir()
    raise Missing("no writable cgroup has the memory controller (run the suite as root)")


def parents():
    memberships = pathlib.Path("/proc/self/cgroup")
    for line in memberships.read_text().splitlines() if memberships.exists() else []:
        _, controllers, path = line.split(":", 2)
        own = pathlib.Path(path.lstrip("/"))
        if controllers in ("memory", "") and (MOUNT / controllers / "cgroup.procs").exists():
            yield from (MOUNT / controllers / group for group in (own, *own.parents))
