"""Brokers with the files of `varve security init`: TLS, passwords and ACLs."""

import concurrent.futures
import json
import os
import pathlib
import resource
import secrets
import shutil
import ssl
import subprocess
import tempfile
import time

from suite import free_ports, run, say, start_varve, varve_binary


class SecureCluster:
    """Starts a broker for each of up to three `prefixes`, which precede their commands. `stack` stops them.

    Apart from the addresses, the brokers have the default settings.
    """

    def __init__(self, stack, arguments, prefixes):
        if arguments.against != "varve":
            raise SystemExit("the suite runs only against varve")
        files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="varve-suite-"))
        if arguments.keep:
            say(f"the brokers' folder is {self.folder}")
        else:
            stack.callback(shutil.rmtree, self.folder)

        self.ports = dict(enumerate(range(first := free_ports(), first + len(prefixes)), 1))
        self.addresses = [f"127.0.0.1:{port}" for port in self.ports.values()]
        files = self.folder / "files"
        run([varve_binary(), "security", "init", files, "--host", "127.0.0.1", "--nodes", len(prefixes),
             "--port", first, "--no-profile"])
        self.ca = files / "ca.pem"
        self.tls = ssl.create_default_context(cafile=self.ca)
        self.passwords = {"admin": (files / "admin-password").read_text().strip()}

        configs = sorted(files.glob("*.toml"))
        internal = dict(enumerate(range(first := free_ports(), first + len(prefixes)), 1))

        def start(id):
            settings = dict(line.split(" = ", 1) for line in configs[id - 1].read_text().splitlines() if " = " in line)
            # Other tests may use the ports that `security init` derives from the first one.
            settings["http.bind"] = '"127.0.0.1:0"'
            if len(internal) > 1:
                settings["cluster.voters"] = json.dumps([f"{id}@127.0.0.1:{port}" for id, port in internal.items()])
                for key in ("bind", "advertised"):
                    settings[f"listeners.internal.{key}"] = f'"127.0.0.1:{internal[id]}"'
            settings["groups.initial_rebalance_delay_ms"] = "3000"
            (self.folder / str(id)).mkdir()
            stack.callback(start_varve(self.folder / str(id), settings, self.ports[id], prefixes[id - 1]).stop)

        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(start, self.ports))
        self.wait_until_healthy()

    def wait_until_healthy(self):
        deadline = time.monotonic() + 180
        while (health := self.try_varve("cluster", "health")).returncode != 0:
            if time.monotonic() > deadline:
                raise SystemExit(f"the cluster did not become healthy:\n{health.stdout}")
            time.sleep(1)

    def create_topic(self, name, partitions, *settings):
        self.varve("topic", "create", name, "--partitions", partitions, "--replicas", len(self.ports),
                   *(f"--topic-config={setting}" for setting in settings))

    def create_user(self, name, *rights):
        self.passwords[name] = secrets.token_hex(16)
        self.varve("security", "user", "create", name, "--password-stdin", *rights, input=self.passwords[name])

    def log_lines(self):
        return [line for id in self.ports for line in (self.folder / str(id) / "varve.log").read_text().splitlines()]

    def varve(self, *arguments, input=""):
        """Runs a command as the administrator. The suite ends if it fails."""
        done = self.try_varve(*arguments, input=input)
        if done.returncode != 0:
            raise SystemExit(f"varve {' '.join(map(str, arguments))} failed:\n{done.stdout}")

    def try_varve(self, *arguments, input=""):
        brokers = ",".join(f"tls://{address}" for address in self.addresses)
        return subprocess.run(
            [varve_binary(), *map(str, arguments), "--brokers", brokers, "--ca", self.ca, "--user", "admin"],
            env=dict(os.environ, VARVE_PASSWORD=self.passwords["admin"]),
            input=input, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        )
