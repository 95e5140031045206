"""Karapace, a schema registry that stores its schemas in the topic `_schemas`, and some Avro schemas."""

import json
import os
import time
import urllib.error
import urllib.request

from engine import tail
from suite import free_ports


def schema(*fields):
    return json.dumps({"type": "record", "name": "Order", "fields": [{"name": "id", "type": "int"}, *fields]})


FIRST, SECOND = schema(), schema({"name": "state", "type": "string", "default": "new"})
INCOMPATIBLE = schema({"name": "price", "type": "int"})


class Registry:
    """Starts Karapace with a command and its environment variables, and waits until it accepts schemas."""

    def __init__(self, brokers, command, environment):
        port = free_ports()
        self.url = f"http://127.0.0.1:{port}"
        self.process = brokers.program(command, "karapace", cwd=brokers.folder, env=os.environ | environment | {
            "KARAPACE_BOOTSTRAP_URI": brokers.address, "KARAPACE_ADVERTISED_HOSTNAME": "127.0.0.1",
            "KARAPACE_HOST": "127.0.0.1", "KARAPACE_PORT": str(port), "KARAPACE_LOG_LEVEL": "INFO"})
        deadline = time.monotonic() + 300
        while True:
            assert self.process.poll() is None and time.monotonic() < deadline, tail(self.process.log, 3000)
            try:
                if self.request("master_available") == (200, {"master_available": True}):
                    return
            except OSError:
                pass
            time.sleep(0.5)

    def request(self, path, body=None):
        call = urllib.request.Request(f"{self.url}/{path}", json.dumps(body).encode() if body else None,
                                      {"Content-Type": "application/vnd.schemaregistry.v1+json"})
        try:
            with urllib.request.urlopen(call, timeout=60) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    def kill(self):
        self.process.kill()
        self.process.wait()
