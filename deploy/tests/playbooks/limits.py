"""Checks that under --limit a playbook runs its command exactly once, or fails.

    limits.py [PLAYBOOK_DIRECTORY]

Needs neither root nor an SSH server. A script that records its arguments stands in for `flotilla`.
Dead hosts are a closed loopback port. The live host is this machine, with a stub for /ready.
"""

import json
import os
import shlex
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[3]
PARALLEL_RUNS = 2
RUN_SECONDS_MAX = 300
STAND_IN = """#!/bin/sh
echo "$*" >>events
case "$*" in
    *--to=nowhere*) echo "unknown cluster" >&2; exit 1 ;;
    "topology render"*) cp rendered-inventory.json inventory.json ;;
esac
echo '{"changed": true}'
"""
HOSTS = ["paris-1", "paris-2", "virginia-1", "virginia-2"]
LIVE_HOST = "virginia-2"
# Rendering drops this host from the inventory.
DELETED_HOST = "paris-2"
READY = "GET /ready"
NO_HOST = "--limit selects no host of the group flotilla"
NO_NODE = "--limit leaves out every node"


@dataclass
class Case:
    arguments: str
    events: list[str]
    # Part of the output of a run that must fail.
    error: str | None = None
    inventory: str = "inventory.json"
    strategy: str = "linear"


def failover(options: str = "") -> list[str]:
    return [f"failover --to=virginia{options} --json{dry_run}" for dry_run in (" --dry-run", "")]


CASES = [
    Case(
        "failover.yml -l '!virginia-1' -e 'to=virginia max_loss=5s fence=paris,tokyo'",
        [*failover(" --max-loss=5s --fence=paris --fence=tokyo"), READY],
    ),
    Case(
        "failover.yml -l cluster_virginia -e to=virginia",
        [*failover(), READY],
        "fatal: [virginia-1]",
    ),
    Case(
        "failover.yml -e '{to: virginia, max_loss: 0, fence: [paris], flotilla_wait_healthy: no}'",
        failover(" --max-loss=0 --fence=paris"),
        strategy="free",
    ),
    Case("failover.yml -l cluster_paris -e to=virginia", [], NO_NODE),
    Case(
        "failover.yml -l '!paris-1' -e to=nowhere",
        ["failover --to=nowhere --json --dry-run"],
        "unknown cluster",
    ),
    Case("failback.yml -l virginia-2", ["failback --json", READY]),
    Case("recover.yml -l virginia-2", ["recover --yes --json", READY]),
    Case(
        "switchover.yml -l paris-1 -e 'to=virginia flotilla_wait_healthy=false'",
        ["switchover --to=virginia --json"],
    ),
    Case(
        "backup.yml -l '!virginia-1' -e 'cluster=virginia location=saved'",
        [READY, "backup --cluster=virginia --out=saved --if-missing --json"],
    ),
    Case(
        "restore.yml -l virginia-2 -e 'cluster=virginia location=saved'",
        [READY, "restore --cluster=virginia --from=saved --json"],
    ),
    Case("restore.yml -l '!paris-2' -e 'cluster=paris location=saved'", [], "fatal: [paris-1]"),
    Case("backup.yml -l unrelated -e 'cluster=paris location=saved'", [], NO_HOST),
    Case("replace-ca.yml -l unrelated", [], NO_HOST),
    Case("deploy.yml -l '!paris-1'", [], NO_HOST, inventory="missing.json"),
    Case(
        f"deploy.yml -l {DELETED_HOST} -e 'flotilla_topology=topology.toml flotilla_site=.'",
        ["topology render topology.toml --out=. --json"],
        NO_HOST,
    ),
]


def inventory(hosts: list[str], closed_port: int, ready_port: int) -> str:
    """An inventory as `flotilla topology render` writes it, plus one unrelated host."""
    groups: dict[str, Any] = {"flotilla": {"hosts": {}}, "others": {"hosts": {"unrelated": {}}}}
    for name in hosts:
        cluster = name.split("-")[0]
        groups.setdefault(f"cluster_{cluster}", {"hosts": {}})["hosts"][name] = {}
        groups["flotilla"]["hosts"][name] = {
            "ansible_connection": "local" if name == LIVE_HOST else "ssh",
            "flotilla_cluster": cluster,
            "flotilla_processes": {"node": {"address": "127.0.0.1", "http": ready_port}},
        }
    shared = {
        "ansible_host": "127.0.0.1",
        "ansible_port": closed_port,
        "ansible_ssh_args": "-F /dev/null",
        "ansible_pipelining": True,
        "ansible_python_interpreter": sys.executable,
        "flotilla_clusters": ["paris", "virginia"],
    }
    return json.dumps({"all": {"vars": shared, "children": groups}})


def ready_server(events: Path) -> HTTPServer:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            with events.open("a") as file:
                print("GET", self.path, file=file)
            self.send_response_only(200)
            self.end_headers()

    server = HTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    return server


def play(case: Case, ansible: str, playbooks: Path, site: Path) -> subprocess.CompletedProcess[str]:
    (site / "flotilla").write_text(STAND_IN)
    (site / "flotilla").chmod(0o755)
    # An empty file here hides the user's configuration.
    (site / "ansible.cfg").touch()
    environment = {key: it for key, it in os.environ.items() if not key.startswith("ANSIBLE_")}
    playbook, *flags = shlex.split(f"{case.arguments} -e flotilla_binary=./flotilla")
    return subprocess.run(
        [f"{ansible}/ansible-playbook", "-i", case.inventory, playbooks / playbook, *flags],
        cwd=site,
        env={
            **environment,
            "ANSIBLE_HOME": str(site),
            "ANSIBLE_STRATEGY": case.strategy,
            "PYTHONDONTWRITEBYTECODE": "1",
        },
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=RUN_SECONDS_MAX,
        check=False,
    )


def passes(case: Case, ansible: str, playbooks: Path) -> bool:
    with tempfile.TemporaryDirectory() as directory, socket.socket() as closed:
        # A bound socket that does not listen refuses connections, and reserves its port.
        closed.bind(("127.0.0.1", 0))
        site = Path(directory)
        (site / "events").touch()
        with ready_server(site / "events") as server:
            ports = closed.getsockname()[1], server.server_port
            remaining = [name for name in HOSTS if name != DELETED_HOST]
            (site / "inventory.json").write_text(inventory(HOSTS, *ports))
            (site / "rendered-inventory.json").write_text(inventory(remaining, *ports))
            try:
                done = play(case, ansible, playbooks, site)
            finally:
                server.shutdown()
        events = (site / "events").read_text().splitlines()
    # Ansible quotes the playbook's source in errors, on lines that begin with their number.
    output = "\n".join(it for it in done.stdout.splitlines() if not it.strip()[:1].isdigit())
    failed = done.returncode != 0
    ended_right = (failed and case.error in output) if case.error else not failed
    if ended_right and events == case.events:
        return True
    print(f"{done.stdout}\nFAILED: exit code {done.returncode} and {events}, for {case}")
    return False


def main() -> None:
    playbooks = Path(sys.argv[1]).resolve() if sys.argv[1:] else REPOSITORY / "deploy/ansible"
    ansible = subprocess.check_output([REPOSITORY / ".ci/setup-ansible"], text=True).strip()
    with ThreadPoolExecutor(PARALLEL_RUNS) as pool:
        results = list(pool.map(lambda case: passes(case, ansible, playbooks), CASES))
    print(f"playbooks under --limit: {sum(results)} of {len(results)} cases passed")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
