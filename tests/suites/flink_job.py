"""A cluster of Apache Flink that runs `engines/FlinkJob.java`, and the output that the job must write."""

import collections
import json
import time
import urllib.request

from engine import HERE, LOGGING, artefacts, tail, wait
from suite import free_ports

FLINK = "2.2.1"
LIBRARIES = (
    f"org.apache.flink:flink-clients:{FLINK}",
    f"org.apache.flink:flink-streaming-java:{FLINK}",
    f"org.apache.flink:flink-connector-base:{FLINK}",
    "org.apache.flink:flink-connector-kafka:5.0.0-2.2",
    *LOGGING,
)
RIGHTS = [("read", "topic:input"), ("read,write", "topic:output"), ("read", "group:flink"),
          ("write", "transactional-id:flink*")]
# Flink's start scripts derive these sizes. The suite starts the Java processes without these scripts.
MEMORY = ("framework.heap.size", "framework.off-heap.size", "task.heap.size", "task.off-heap.size", "managed.size",
          "network.min", "network.max", "jvm-metaspace.size", "jvm-overhead.min", "jvm-overhead.max")
HOSTS = ("jobmanager.rpc.address", "jobmanager.bind-host", "rest.address", "rest.bind-address", "taskmanager.host",
         "taskmanager.bind-host")
OPTIONS = ("--add-opens=java.base/java.lang=ALL-UNNAMED", "--add-opens=java.base/java.util=ALL-UNNAMED",
           "-Dpekko.remote.classic.startup-timeout=300s")


class Flink:
    """A job manager and a task manager, each in its own process."""

    def __init__(self, brokers):
        self.brokers = brokers
        self.folder = brokers.folder / "flink"
        self.folder.mkdir()
        self.kill_switch = self.folder / "kill"
        libraries = artefacts("flink", *LIBRARIES)
        self.class_path = libraries + ":" + brokers.compile(HERE / "engines" / "FlinkJob.java", libraries)
        rpc = free_ports()
        self.port = rpc + 1
        settings = {
            **dict.fromkeys(HOSTS, "127.0.0.1"),
            "jobmanager.rpc.port": rpc,
            "rest.port": self.port,
            "web.refresh-interval": "100 ms",
            "taskmanager.numberOfTaskSlots": 2,
            "taskmanager.cpu.cores": 2,
            **{f"taskmanager.memory.{part}": "64m" for part in MEMORY},
            "parallelism.default": 2,
            "io.tmp.dirs": self.folder / "tmp",
            "execution.checkpointing.interval": "2 s",
            "execution.checkpointing.dir": f"file://{self.folder}/checkpoints",
            "execution.checkpointing.externalized-checkpoint-retention": "RETAIN_ON_CANCELLATION",
            "restart-strategy.type": "fixed-delay",
            "restart-strategy.fixed-delay.attempts": 1000,
            "restart-strategy.fixed-delay.delay": "500 ms",
            # A job waits for a new task manager, also on a slow machine.
            "resourcemanager.standalone.start-up-time": "10 min",
            "pekko.ask.timeout": "5 min",
            "heartbeat.interval": "1 s",
            "heartbeat.timeout": "5 min",
        }
        (self.folder / "config.yaml").write_text(
            "".join(f"{name}: {json.dumps(str(value))}\n" for name, value in settings.items()))

    def process(self, name, main_class):
        return self.brokers.java(self.class_path, f"org.apache.flink.runtime.{main_class}", "--configDir",
                                 self.folder, log=name, options=OPTIONS)

    def start(self):
        self.job_manager = self.process("job-manager", "entrypoint.StandaloneSessionClusterEntrypoint")
        self.start_task_manager()
        self.until("a task manager", lambda: self.get("/taskmanagers")["taskmanagers"])

    def start_task_manager(self):
        self.task_manager = self.process("task-manager", "taskexecutor.TaskManagerRunner")

    def kill(self):
        for process in (self.task_manager, self.job_manager):
            process.kill()
            process.wait()

    def submit(self, naming, *restore):
        """Submits the job, which restores its state from a savepoint or a checkpoint if one is named."""
        client = self.brokers.java(self.class_path, "FlinkJob", self.brokers.address, self.folder, naming,
                                   self.brokers.login("flink", *RIGHTS), *restore, log="submit", options=OPTIONS)
        wait(client)
        self.job = client.log.read_text().rpartition("job ")[2].split()[0]

    def kill_before_commit(self):
        """Kills the task manager after a checkpoint, and returns how many transactions the next one commits."""
        self.kill_switch.touch()
        self.task_manager.wait(600)
        before = self.brokers.transactions()
        self.start_task_manager()
        self.wait_for_checkpoint()
        after = self.brokers.transactions()
        return sum(state == "Ongoing" and after.get(transaction) == "CompleteCommit"
                   for transaction, state in before.items())

    def checkpoint(self):
        """The latest complete checkpoint, or None."""
        return self.get(f"/jobs/{self.job}/checkpoints")["latest"]["completed"]

    def wait_for_checkpoint(self):
        """Waits until the job has completed another checkpoint."""
        former = self.checkpoint()
        self.until("a checkpoint", lambda: self.checkpoint() != former)

    def stop(self):
        """Stops the job with a savepoint, and returns where that is."""
        body = {"targetDirectory": f"file://{self.folder}/savepoints", "drain": False}
        trigger = self.get(f"/jobs/{self.job}/stop", body)["request-id"]
        path = f"/jobs/{self.job}/savepoints/{trigger}"
        self.until("a savepoint", lambda: self.get(path)["status"]["id"] == "COMPLETED")
        return self.get(path)["operation"]["location"]

    def until(self, what, holds, seconds=600):
        deadline = time.monotonic() + seconds
        while True:
            try:
                if holds():
                    return
                assert self.task_manager.poll() is None, tail(self.task_manager.log)
            except OSError:
                pass
            assert time.monotonic() < deadline, f"no {what} after {seconds} s: {tail(self.job_manager.log)}"
            time.sleep(0.2)

    def get(self, path, body=None):
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}{path}", body and json.dumps(body).encode(),
                                         {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.load(response)


def sums(records):
    """The expected output: the running count and sum of each key."""
    counts, totals = collections.Counter(), collections.Counter()
    for key, value in records:
        counts[key] += 1
        totals[key] += value
        yield (key, f"{counts[key]}:{totals[key]}")
