"""What the chart's tests share. Each is a script that takes the path of the binary."""

import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import yaml

DEPLOY = Path(__file__).resolve().parents[2]
CHART = DEPLOY / "helm/flotilla"
MANUAL = DEPLOY.parent / "docs/operate/kubernetes.md"
# This Python is that of .ci/setup-kubernetes.
PROGRAMS = Path(sys.prefix) / "bin"
HELM = Path(sys.prefix).parent / "helm/bin/helm"
# Linux gives 32768 and above to outgoing connections, which could take a port before its server.
UNUSED_PORTS = iter(random.sample(range(10_000, 32_000), 1000))
BINARY = Path(sys.argv[1]).resolve()
PATIENCE_SECONDS = 240
POLL_SECONDS = 0.5


class Failed(Exception):
    """A program has failed, with this output."""


def run(*words, stdin=""):
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failed(done.stdout + done.stderr)
    return done.stdout


def refused(action, *parts):
    """Asserts that the action fails with all these parts in its output."""
    try:
        action()
    except Failed as error:
        assert all(part in str(error) for part in parts), (parts, str(error))
    else:
        raise AssertionError(f"not refused: {parts}")


def render(values, namespace="default"):
    """The objects of the release `db`, by kind and name."""
    text = run(HELM, "template", "db", CHART, "-n", namespace, "-f-", stdin=json.dumps(values))
    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(text) if it}


def eventually(what, condition):
    deadline, cause = time.monotonic() + PATIENCE_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if condition():
                print(time.strftime("%X"), what, flush=True)
                return
        except (OSError, Failed) as error:
            cause = error
        time.sleep(POLL_SECONDS)
    raise AssertionError(f"never true: {what}") from cause


def is_free(port):
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def free_ports(*names):
    return dict(zip(names, filter(is_free, UNUSED_PORTS), strict=False))


class Machine(ExitStack):
    """A directory with a certificate authority, and processes that end with it."""

    def __init__(self):
        super().__init__()
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.push(self.show_logs)
        run(BINARY, "cert", "authority", "--out", self.dir / "authority")

    def show_logs(self, failure, *_):
        for log in self.dir.glob("*.log") if failure else []:
            print(log.name, log.read_text()[-1000:], sep="\n")

    def write(self, name, text):
        (self.dir / name).write_text(text)
        return self.dir / name

    def start(self, name, *words, env=None):
        with open(self.dir / f"{name}.log", "w") as log:
            process = subprocess.Popen(words, stdout=log, stderr=log, env=os.environ | (env or {}))
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def serve(self, pod, config):
        role = pod.split("-")[1]
        if not (self.dir / f"tls/{role}-{pod}.pem").exists():
            run(BINARY, "cert", "issue", "--authority", self.dir / "authority", "--cluster=1",
                "--role", role, "--name", pod, "--out", self.dir / "tls")
        config = config.replace("/etc/flotilla", str(self.dir))
        config = config.replace("/var/lib/flotilla", str(self.dir / pod))
        return self.start(pod, BINARY, role, "--config", self.write(f"{pod}.toml", config))
