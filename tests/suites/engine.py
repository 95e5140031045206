"""What the suites of stream processors share: a cluster of three brokers, Maven artefacts, Java programs.

    libraries = artefacts("streams", "org.apache.kafka:kafka-streams:4.4.0")
    with cluster(arguments) as brokers:
        classes = brokers.compile(HERE / "engines" / "Job.java", libraries)
        brokers.create("input")
        feed = brokers.feed("input", records, per_second=500)
        job = brokers.java(libraries + ":" + classes, "Job", brokers.address, log="job")
        brokers.kill(2)
        brokers.revive(2)
        wait(feed)
        results["output"] = compare(expected, Counter(brokers.read("output")))

Leaving the `with` block kills all programs, stops the brokers and removes their files. Start programs only
from the main thread: the kernel kills them when the thread that started them ends.
"""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from suite import CACHE, HERE, ROOT, Missing, free_ports, need, run, say, varve_binary

KAFKA = ROOT / "tests" / "peers" / "kafka"
BROKERS = (1, 2, 3)
LOGGING = ("org.apache.logging.log4j:log4j-slf4j-impl:2.24.3", "org.apache.logging.log4j:log4j-core:2.24.3")


def artefacts(name, *coordinates):
    """The class path of these Maven artefacts (group:artifact:version) and their dependencies."""
    place = CACHE / f"artefacts-{name}"
    stamp = place / "installed.txt"
    wanted = "\n".join(coordinates)
    if not stamp.exists() or stamp.read_text() != wanted:
        need("mvn", "Maven fetches the artefacts")
        say(f"fetching {', '.join(coordinates)} into {place}")
        shutil.rmtree(place, ignore_errors=True)
        place.mkdir(parents=True)
        dependencies = "".join(
            "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
            .format(*coordinate.split(":")) for coordinate in coordinates)
        (place / "pom.xml").write_text(
            '<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>'
            "<groupId>varve</groupId><artifactId>suite</artifactId><version>1</version>"
            f"<dependencies>{dependencies}</dependencies></project>")
        run(["mvn", "-q", "-B", "-f", place / "pom.xml", "dependency:copy-dependencies",
             f"-DoutputDirectory={place / 'jars'}", "-DincludeScope=runtime"])
        stamp.write_text(wanted)
    return str(place / "jars" / "*")


def properties(chapter):
    """The first `properties` block of a chapter in `docs`, as a dictionary."""
    block = (ROOT / "docs" / chapter).read_text().split("```properties\n")[1].split("```")[0]
    return dict(line.split("=", 1) for line in block.splitlines() if line and not line.startswith("#"))


def compare(expected, found):
    """The outcome of a check: two dictionaries must be equal."""
    wrong = [key for key in expected.keys() | found.keys() if expected.get(key) != found.get(key)]
    if not wrong:
        return ("pass", "")
    examples = "; ".join(f"{key}: expected {expected.get(key)}, found {found.get(key)}"
                         for key in sorted(wrong, key=str)[:5])
    return ("fail", f"{len(wrong)} of {len(expected)} differ: {examples}")


def wait(program, seconds=300):
    """Waits until a program ends, and fails if it does not succeed."""
    try:
        code = program.wait(seconds)
    except subprocess.TimeoutExpired:
        code = f"none within {seconds} s"
    if code != 0:
        raise AssertionError(f"{program.log.stem}: exit {code}: {tail(program.log)}")


def tail(log, count=1500):
    return log.read_text(errors="replace")[-count:]


class Cluster:
    """Three brokers, and the Java programs that use them."""

    def __init__(self, folder, is_secure):
        self.folder = folder
        self.is_secure = is_secure
        self.programs = []
        # `read` keeps a whole topic in memory.
        self.records_heap = "512m"
        self.port = free_ports()
        self.address = ",".join(f"127.0.0.1:{self.port + id - 1}" for id in BROKERS)
        fetched = subprocess.run([KAFKA, "jars"], stdout=subprocess.PIPE, text=True)
        if fetched.returncode == 77:
            raise Missing("Java, and Maven the first time")
        fetched.check_returncode()
        self.client = fetched.stdout.strip() + "/*"

    def start(self):
        """Starts the brokers, and waits until they serve clients."""
        raise NotImplementedError

    def login(self, user, *rights):
        """A file with the Java properties of a new user. Each right is the operations and a resource, such as
        ("read,write", "topic:a"). The file is empty unless the cluster is secure."""
        (self.folder / f"{user}.properties").touch()
        return self.folder / f"{user}.properties"

    def kill(self, id):
        """Kills broker `id` (1 to 3) with SIGKILL."""
        raise NotImplementedError

    def revive(self, id):
        """Starts a killed broker again, and waits until it serves clients."""
        raise NotImplementedError

    def stop(self):
        """Stops the brokers."""
        raise NotImplementedError

    def program(self, command, log, **options):
        """Starts a program that ends with this cluster. Its output is appended to a file."""
        path = self.folder / f"{log}.log"
        with open(path, "ab") as output:
            program = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *map(str, command)],
                                       stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, **options)
        program.log = path
        self.programs.append(program)
        return program

    def java(self, class_path, *arguments, log, heap="512m", options=(), env=None):
        """Starts a Java program: `arguments` are its main class and its arguments."""
        logging = f"-Dlog4j2.configurationFile={HERE / 'engines' / 'log4j2.xml'}"
        return self.program(["java", f"-Xmx{heap}", "-XX:TieredStopAtLevel=1", logging, *options, "-cp", class_path,
                             *arguments], log, env=env)

    def compile(self, source, class_path):
        """Compiles one Java source file, and returns the directory of its classes."""
        classes = self.folder / "classes"
        done = subprocess.run([need("javac", "it comes with a JDK"), "-nowarn", "-cp", class_path, "-d", classes,
                               source], capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return str(classes)

    def create(self, *topics, partitions=3):
        """Creates topics with three replicas and `min.insync.replicas=2`."""
        wait(self.records("create", ",".join(topics), partitions))

    def feed(self, topic, records, per_second=0):
        """Starts a program that writes (key, value) or (key, value, timestamp in ms). An empty key is null."""
        lines = tempfile.NamedTemporaryFile("w", dir=self.folder, delete=False)
        with lines:
            lines.writelines("\t".join(map(str, record)) + "\n" for record in records)
        return self.records("write", topic, lines.name, per_second)

    def write(self, topic, records):
        """Writes records, and waits until they are acknowledged."""
        wait(self.feed(topic, records))

    def read(self, topic, count=0, seconds=90, group=""):
        """The committed records of a topic, as a list of (key, value).

        Waits up to `seconds` until there are `count` different records, and then as long for open transactions.
        A group starts at its offsets, and commits the end.
        """
        file = self.folder / f"{topic}.txt"
        wait(self.records("read", topic, seconds, file, count, group), 2 * seconds + 60)
        return [tuple(line.split("\t")) for line in file.read_text().split("\n")[:-1]]

    def transactions(self):
        """The last transaction of each transactional ID: (id, start in ms or -1) → state."""
        file = self.folder / "transactions.txt"
        wait(self.records("transactions", file))
        rows = [line.split("\t") for line in file.read_text().splitlines()]
        return {(id, int(start)): state for id, start, state in rows}

    def records(self, *arguments):
        if not (self.folder / "classes" / "Records.class").exists():
            self.compile(HERE / "engines" / "Records.java", self.client)
        return self.java(f"{self.client}:{self.folder / 'classes'}", "Records", self.address, *arguments, log="records",
                         heap=self.records_heap, options=[f"-Dlogin={self.login('admin')}"])

    def end(self):
        """Kills all programs, and stops the brokers."""
        for program in self.programs:
            program.kill()
        for program in self.programs:
            program.wait()
        self.stop()


class Varve(Cluster):
    def __init__(self, folder, is_secure):
        super().__init__(folder, is_secure)
        self.binary = varve_binary()
        self.data = self.folder / "varve"
        self.killed = set()

    def start(self, *options, env=None, nodes=len(BROKERS)):
        self.process = self.program([self.binary, "dev", "--nodes", nodes, "--no-profile", "--port", self.port,
                                     "--persist", self.data, *["--secure"] * self.is_secure, *options], "varve-dev", env=env)
        self.programs.remove(self.process)
        deadline = time.monotonic() + 60
        while "ready on" not in self.process.log.read_text():
            if self.process.poll() is not None or time.monotonic() > deadline:
                self.process.kill()
                raise SystemExit(f"varve did not start:\n{tail(self.process.log)}")
            time.sleep(0.1)

    def login(self, user, *rights):
        file, certs = super().login(user), self.data / "certs"
        if self.is_secure and not file.read_text():
            def security(*arguments):
                return subprocess.run([self.binary, "security", *arguments, "--ca", certs / "ca.pem", "--user", "admin",
                                       "--brokers", "tls://" + self.address.replace(",", ",tls://"),
                                       "--password-file", certs / "admin-password"], check=True, stdout=subprocess.PIPE).stdout
            file.write_bytes(security("user", "config" if user == "admin" else "create", user, "--for", "java"))
            for operations, resource in rights:
                security("acl", "allow", user, operations, resource)
        return file

    def kill(self, id):
        self.killed.add(id)
        self.command("kill", id)

    def revive(self, id):
        self.command("revive", id)
        self.killed.discard(id)

    def command(self, action, id):
        done = subprocess.run([self.binary, "dev", action, str(id), "--persist", self.data], capture_output=True,
                              text=True)
        assert done.returncode == 0, f"varve dev {action} {id}: {done.stderr}{tail(self.process.log)}"

    def stop(self):
        brokers = self.data / "brokers.json"
        running = json.loads(brokers.read_text()) if brokers.exists() else []
        for broker in running:
            if broker["pid"] == 0 and broker["id"] not in self.killed:
                say(f"BROKER {broker['id']} ENDED BY ITSELF; the end of its log:")
                say(tail(self.data / f"broker-{broker['id']}.log", 3000))
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(60)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            say("varve did not end within 60 s of SIGTERM")


class Kafka(Cluster):
    def start(self):
        started = [self.launch(id) for id in BROKERS]
        for process in started:
            if process.wait() != 0:
                raise SystemExit("Apache Kafka did not start")

    def launch(self, id, *more, **environment):
        voters = ",".join(f"{other}@127.0.0.1:{self.port + other - 1 + 5000}" for other in BROKERS)
        settings = [f"controller.quorum.voters={voters}", "default.replication.factor=3",
                    "offsets.topic.replication.factor=3", "transaction.state.log.replication.factor=3",
                    "transaction.max.timeout.ms=3600000", *more]
        return subprocess.Popen([KAFKA, "start", self.folder / f"kafka-{id}", str(self.port + id - 1), *settings],
                                env=dict(os.environ, KAFKA_NODE_ID=str(id), **environment), stdout=subprocess.DEVNULL)

    def kill(self, id):
        os.kill(int((self.folder / f"kafka-{id}" / "pid").read_text()), signal.SIGKILL)

    def revive(self, id):
        assert self.launch(id).wait() == 0, f"Apache Kafka {id} did not start again"

    def stop(self):
        for id in BROKERS:
            if (self.folder / f"kafka-{id}" / "pid").exists():
                subprocess.run([KAFKA, "stop", self.folder / f"kafka-{id}"], check=True)


@contextlib.contextmanager
def cluster(arguments, is_secure=False, kind=None):
    """A running cluster of this kind, or of the one in the arguments. `is_secure` gives varve TLS, passwords and ACLs."""
    kind = kind or {"varve": Varve, "kafka": Kafka}.get(arguments.against)
    if kind is None:
        raise SystemExit("--against must be varve or kafka, because the suite kills brokers")
    # SIGTERM ends the suite as an exception does, so that all processes are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    folder = pathlib.Path(tempfile.mkdtemp(prefix="varve-suite-"))
    try:
        brokers = kind(folder, is_secure)
        try:
            brokers.start()
            yield brokers
        finally:
            brokers.end()
    finally:
        if arguments.keep:
            say(f"the files of the run are in {folder}")
        else:
            shutil.rmtree(folder, ignore_errors=True)
