"""Machines for the playbook test: a control machine, and hosts that run systemd and sshd.

`isolate` starts this program again in its own network, mount and process namespaces, so that all
processes, mounts and interfaces end with it. Each machine gets further namespaces from `boot.sh`.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[2]
CONTROL_ADDRESS = "10.0.0.1"
WAIT_SECONDS_MAX = 90


def run(*argv: object, **options) -> str:
    done = subprocess.run(
        list(map(str, argv)), capture_output=True, text=True, check=False, **options
    )
    assert done.returncode == 0, f"{argv}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)


def own_cgroup() -> Path:
    mount = run("findmnt", "--noheadings", "--first-only", "--types=cgroup2", "--output=TARGET")
    return Path(
        mount + re.search("^0::(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)[1]
    )


def isolate() -> None:
    """Returns only in the isolated copy of this program."""
    if "FLOTILLA_TEST_WORK" in os.environ:
        return
    if os.geteuid() != 0:
        sys.exit("the playbook test needs root, for its namespaces")
    tools = {
        "FLOTILLA_TEST_ANSIBLE": run(REPOSITORY / ".ci/setup-ansible"),
        "FLOTILLA_TEST_SSHD": run(REPOSITORY / ".ci/setup-sshd"),
    }
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    # Each systemd manages a cgroup below this one.
    cgroup = own_cgroup() / f"flotilla-test-{os.getpid()}"
    with tempfile.TemporaryDirectory(prefix="flotilla-playbooks-") as work:
        places = {"FLOTILLA_TEST_WORK": work, "FLOTILLA_TEST_CGROUP": str(cgroup)}
        unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        cgroup.mkdir()
        try:
            program = [*unshare, sys.executable, "-Bu", *sys.argv]
            sys.exit(subprocess.call(program, env={**tools, **os.environ, **places}))
        finally:
            events = cgroup / "cgroup.events"
            wait_for("the hosts have stopped", lambda: "populated 0" in events.read_text())
            for folder, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(folder)


class Machine:
    def __init__(self, work: Path, name: str, launcher: list, arguments: list) -> None:
        self.name = name
        self.log = work / f"{name}.log"
        argv = [*launcher, HERE / "boot.sh", work, name, *arguments]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.root = Path(f"/proc/{self.process.pid}/root")
        spaces = {"mount": "mnt", "net": "net", "uts": "uts", "pid": "pid_for_children"}
        self.enter = ["nsenter"]
        self.enter += [f"--{key}=/proc/{self.process.pid}/ns/{it}" for key, it in spaces.items()]

    def wait_until_booted(self) -> None:
        def is_booted() -> bool:
            assert self.process.poll() is None, f"{self.name}: {self.log.read_text()}"
            return self.path("/run/booted").exists()

        wait_for(f"{self.name} has booted", is_booted)

    def path(self, inside: str) -> Path:
        return self.root / inside.lstrip("/")

    def run(self, *argv: object) -> str:
        """Runs a command as root."""
        return run(*self.enter, *argv)


class Network:
    """One bridge, on which the control machine and this program have CONTROL_ADDRESS."""

    def __init__(self) -> None:
        self.work = Path(os.environ["FLOTILLA_TEST_WORK"])
        self.hosts: dict[str, Machine] = {}
        self.addresses: dict[str, str] = {}
        for folder in (self.work, "/run"):
            run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", folder)
        (self.work / "keys").mkdir()
        for key in ("host", "user"):
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.work / "keys" / key)
        bridge = f"link add bridge0 up type bridge\naddr add {CONTROL_ADDRESS}/16 dev bridge0"
        run("ip", "-batch", "-", input=f"link set lo up\n{bridge}\n")
        self.ansible = Path(os.environ["FLOTILLA_TEST_ANSIBLE"])
        python = (self.ansible / "python").resolve().parents[1]
        shared = [self.ansible.parent, *([] if python == Path("/usr") else [python])]
        launcher = ["unshare", "--mount", "--uts"]
        self.control = Machine(self.work, "control", launcher, ["control", *shared])
        self.control.wait_until_booted()

    def add_hosts(self, addresses: dict[str, str]) -> None:
        for name, address in addresses.items():
            link = f"host{len(self.hosts)}"
            pair = f"link add {link} up master bridge0 type veth peer name eth0 netns {link}"
            run("ip", "-batch", "-", input=f"netns add {link}\n{pair}\n")
            inside = f"link set lo up\nlink set eth0 up\naddr add {address}/16 dev eth0\n"
            run("ip", "-netns", link, "-batch", "-", input=inside)
            cgroup = Path(os.environ["FLOTILLA_TEST_CGROUP"]) / link
            cgroup.mkdir()
            launcher = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', cgroup / "cgroup.procs"]
            launcher += ["nsenter", f"--net=/run/netns/{link}", "unshare", "--kill-child"]
            launcher += ["--mount", "--pid", "--uts", "--ipc", "--cgroup"]
            arguments = ["host", os.environ["FLOTILLA_TEST_SSHD"]]
            self.hosts[name] = Machine(self.work, name, launcher, arguments)
            self.addresses[name] = address
        for name in addresses:
            self.hosts[name].wait_until_booted()

    def shell(self, line: str, *arguments: str) -> subprocess.CompletedProcess:
        """Runs a shell command on the control machine, as the user `ops` in its home."""
        user = ["setpriv", "--reuid=ops", "--regid=ops", "--init-groups"]
        environment = ["env", "-i", "-C", "/home/ops", "HOME=/home/ops", "LANG=C.UTF-8"]
        environment += [f"PATH={self.ansible}:/usr/bin:/bin"]
        argv = [*self.control.enter, *user, *environment, "sh", "-c", line, "sh", *arguments]
        return subprocess.run(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
