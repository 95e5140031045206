"""What the suites `packages` and `kubernetes` share: namespaces of their own, and the files of config/dist."""

import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from suite import ROOT, Missing, need, run, say, varve_binary

CONFIG = ROOT / "config"


def add_options(parser):
    parser.add_argument("--dist", metavar="DIR", type=lambda text: pathlib.Path(text).resolve(),
                        help="test these files of `just dist`, instead of packaging VARVE_BIN")


def output(*command, **options):
    """The standard output of a command that must succeed."""
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, **{"timeout": 300, **options})
    assert done.returncode == 0, f"{' '.join(map(str, command))}: exit {done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout


def wait_for(what, condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        assert time.monotonic() < deadline, f"waited {seconds} s for {what}"
        time.sleep(0.2)
    return value


def outcome(test, *arguments):
    try:
        test(*arguments)
    except AssertionError as error:
        return ("fail", str(error))
    return ("pass", "")


def sandbox(arguments):
    """Restarts the suite in new namespaces, so that its mounts, networks and processes end with it. Returns a folder."""
    if os.getpid() != 1:
        for program, package in (("ip", "iproute2"), ("buildah", "buildah"), ("umoci", "umoci"), ("jq", "jq")):
            need(program, f"Debian's {package}")
        if os.geteuid() != 0:
            raise Missing("namespaces need root")
        unshare = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        run([*unshare, "true"])
        if not arguments.dist:
            os.environ["VARVE_BIN"] = str(varve_binary().resolve())
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        folder = tempfile.mkdtemp(prefix="varve-suite-")
        try:
            sys.exit(subprocess.call(["setpriv", "--pdeathsig", "KILL", *unshare, sys.executable, *sys.argv],
                                     env=dict(os.environ, TMPDIR=folder)))
        finally:
            if arguments.keep:
                say(f"the files of the run are in {folder}")
            else:
                shutil.rmtree(folder, ignore_errors=True)
    output("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
    output("ip", "link", "set", "lo", "up")
    return pathlib.Path(tempfile.gettempdir())


class Dist:
    """The files of config/dist. The image is unpacked into `rootfs`, and `image` is its configuration."""

    def __init__(self, folder, arguments):
        self.folder = arguments.dist or folder / "dist"
        if not arguments.dist:
            output(CONFIG / "dist", self.folder)
        self.binary, self.package, self.archive, self.kafka_archive, _licenses = (
            self.folder / line.split()[1] for line in (self.folder / "SHA256SUMS").read_text().splitlines())
        layout, self.rootfs = folder / "layout", folder / "rootfs"
        layout.mkdir()
        output("tar", "--extract", "--file", self.archive, "--directory", layout)
        manifest, = json.loads((layout / "manifest.json").read_text())
        self.name, self.image = manifest["RepoTags"][0], json.loads((layout / manifest["Config"]).read_text())["config"]
        output("umoci", "raw", "unpack", "--image", f"{layout}:{self.name}", self.rootfs)
