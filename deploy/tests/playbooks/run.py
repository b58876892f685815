"""Runs the playbooks over SSH against hosts with systemd in namespaces of its own. Needs root.

    run.py BINARY PHASE...

The first phase is `deploy`, `stretched`, `zero_rpo` or `namespaces`, which `namespace_edits` may
follow. The others continue from `deploy`, in the order given. Each runs its playbooks twice, and the
second run must change nothing.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
import tomllib
from pathlib import Path

from load import Client, Refused, Writer, missing
from machines import CONTROL_ADDRESS, REPOSITORY, Network, isolate, run, wait_for

PLAYBOOKS = "/usr/share/flotilla/ansible"
ROLES = ("witness", "pd", "node", "syncer")
BINARY = "/usr/local/bin/flotilla"
ARCHIVE = "/srv/archives/paris"
FOLLOWERS = ("flotilla-archiver@main", "flotilla-exporter@all")
WRITES_PER_HOME = 100
TOKYO = """
[[datacenter]]
name = "tokyo"
[[rtt]]
between = ["tokyo", "paris"]
rtt = "220ms"
[[rtt]]
between = ["tokyo", "virginia"]
rtt = "150ms"
[[cluster]]
id = 3
name = "tokyo"
datacenters = ["tokyo"]
replicas = 1
[[host]]
name = "tokyo-1"
address = "10.0.3.11"
datacenter = "tokyo"
roles = ["node", "pd", "syncer"]
"""
SMALL_PAIR = """
deploy.ssh_user = "admin"
settings.node.protected_mode = false
[[rtt]]
between = ["paris", "virginia"]
rtt = "80ms"
""" + "".join(
    f"""
[[datacenter]]
name = "{name}"
[[cluster]]
id = {number}
name = "{name}"
datacenters = ["{name}"]
replicas = 1
[[host]]
name = "{name}-1"
address = "10.0.{number}.11"
datacenter = "{name}"
roles = ["node", "pd", "syncer"]
"""
    for number, name in enumerate(("paris", "virginia"), 1)
)
# YAML would read this name as a boolean.
SPARE = '\n[[host]]\nname = "no"\naddress = "10.0.1.14"\ndatacenter = "paris"\n'
# Jinja, a shell, systemd and TOML would each change this text if they interpreted it.
TRICKY = "{{ 7 * 7 }} $HOME `id` %n \"a\" 'b' \\ é"


class Scenario:
    def __init__(self, binary: str) -> None:
        self.network = Network()
        self.hosts = self.network.hosts
        self.site = "site"
        self.writers: list[Writer] = []
        self.home = self.network.control.path("/home/ops")
        dist = self.network.work / "dist"
        uncompressed = {**os.environ, "DPKG_DEB_COMPRESSOR_TYPE": "none", "GZIP": "-1"}
        run(REPOSITORY / ".ci/package", binary, dist, env=uncompressed)
        shutil.copy(next(dist.glob("*.deb")), self.home)
        shutil.rmtree(dist)

    def shell(self, line: str, *arguments: str, fails: bool = False) -> str:
        began = time.monotonic()
        done = self.network.shell(line, *arguments)
        print(f"{time.monotonic() - began:6.1f} s  {shlex.join(arguments) or line}")
        assert (done.returncode != 0) == fails, f"exit code {done.returncode}\n{done.stdout}"
        return done.stdout

    def flotilla(self, *words: str) -> str:
        return self.shell('"$@"', "flotilla", *words, f"--state={self.site}/clusters.json")

    def play(self, playbook: str, *flags: str, fails: bool = False, **variables: object) -> str:
        variables.setdefault("flotilla_timeout", 90)
        argv = ["ansible-playbook", "-i", f"{self.site}/inventory.json", f"{PLAYBOOKS}/{playbook}"]
        return self.shell('"$@"', *argv, *flags, "-e", json.dumps(variables), fails=fails)

    def play_again(self, playbook: str, **variables: object) -> None:
        before = self.processes(), self.certificates()
        output = self.play(playbook, **variables)
        assert changes(output) == 0, output
        assert (self.processes(), self.certificates()) == before

    def play_twice(self, playbook: str, **variables: object) -> str:
        output = self.play(playbook, **variables)
        assert changes(output) > 0, output
        self.play_again(playbook, **variables)
        return output

    def edit(self, change) -> None:
        file = self.home / "topology.toml"
        file.write_text(change(file.read_text()))

    def boot_hosts(self, topology: str) -> None:
        hosts = tomllib.loads(topology)["host"]
        self.network.add_hosts({host["name"]: host["address"] for host in hosts})

    def client(self, host: str, port: int = 6379) -> Client:
        return Client(self.network.addresses[host], port)

    def processes(self) -> dict[tuple[str, str], int]:
        """The process id of each running server, by host and role."""
        units = [f"flotilla-{role}" for role in ROLES]
        return {
            (name, role): int(pid)
            for name, host in self.hosts.items()
            for role, pid in zip(ROLES, host.run("systemctl", "show", "-PMainPID", *units).split())
            if pid != "0"
        }

    def restarted_since(self, before: dict[tuple[str, str], int]) -> set[tuple[str, str]]:
        return {process for process, pid in self.processes().items() if before.get(process) != pid}

    def certificates(self) -> dict[tuple[str, str], str]:
        return {
            (name, file.stem): file.read_text()
            for name, host in self.hosts.items()
            for file in host.path("/etc/flotilla").glob("*.pem")
        }

    def addresses(self, cluster: str) -> list[str]:
        return [it for name, it in self.network.addresses.items() if name.startswith(cluster)]

    def set_network(self, cluster: str, state: str) -> None:
        for name, host in self.hosts.items():
            if name.startswith(cluster):
                host.run("ip", "link", "set", "eth0", state)

    def start_writing(self, cluster: str) -> None:
        self.writers.append(Writer(cluster, self.addresses(cluster)))

    def check_writes(self) -> None:
        """Stops the load. Every cluster must have every write that any of them acknowledged."""
        if not self.writers:
            return
        wait_for("every writer has written", lambda: all(it.acknowledged for it in self.writers))
        for writer in self.writers:
            writer.stop()
        self.flotilla("verify", "--timeout=60s")
        for writer in self.writers:
            count, errors = len(writer.acknowledged), len(writer.errors)
            assert count > errors, writer.errors[:10]
            for reader in self.writers:
                lost = missing(Client(reader.addresses[0]), writer.acknowledged)
                assert not lost, f"{reader.name} lacks {len(lost)} keys, first {lost[0]}"
            print(
                f"{writer.name}: {count} writes acknowledged, 0 lost, {errors} failed attempts, "
                f"longest pause {writer.longest_gap:.1f} s"
            )
        self.writers = []

    def deploy(self) -> None:
        """The commands of the manual, as they are written there."""
        page = (REPOSITORY / "docs/operate/deployment.md").read_text()
        commands = re.search(r"```sh\n(.*?)\n```", page, re.DOTALL)[1].splitlines()
        assert len(commands) <= 5, commands
        self.boot_hosts((REPOSITORY / "deploy/examples/two-regions.toml").read_text())
        outputs = [self.shell(command) for command in commands[:2]]
        # The manual's choice for a trusted network. The stretched cluster has a password instead.
        self.shell("sed -i 's/^protected_mode = true/protected_mode = false/' topology.toml")
        outputs += [self.shell(command) for command in commands[2:]]
        assert len(re.findall(r"link to \w+: live", outputs[-1])) == 2, outputs[-1]
        assert len(self.processes()) == 10
        # The hosts' directories are overlays, of which `flotilla host check` warns.
        assert "host check on paris-1: " in outputs[-2], outputs[-2]
        for (name, _), pid in self.processes().items():
            status = self.hosts[name].path(f"/proc/{pid}/status").read_text()
            assert "Seccomp:\t2" in status and "NoNewPrivs:\t1" in status, status
            assert "Uid:\t0" not in status, status
        key = (self.home / "site/authority/ca.key").read_text()
        for file in (
            it for host in self.hosts.values() for it in host.path("/etc/flotilla").iterdir()
        ):
            assert key not in file.read_text() and file.stat().st_mode & 0o77 == 0, file
        assert self.network.control.path("/usr/share/flotilla/monitoring/alerts.yml").exists()
        self.start_writing("paris")
        self.start_writing("virginia")
        self.play_again("deploy.yml")

    def region(self) -> None:
        for cluster in ("paris", "virginia"):
            self.flotilla(
                "namespace", "create", "jobs", "--synced", "--colocated", "--cluster", cluster
            )
        client = self.client("paris-1")
        wait_for("the namespace exists", lambda: succeeds(client, "SELECT", "jobs"))
        client.call("SET", "job", "queued")
        self.boot_hosts(TOKYO)
        self.edit(lambda text: text + TOKYO)
        before = self.processes()
        self.play_twice("add-region.yml")
        restarted = self.restarted_since(before) & before.keys()
        assert restarted == {("paris-1", "pd"), ("virginia-1", "pd")}, restarted
        client = self.client("tokyo-1")
        assert (client.call("SELECT", "jobs"), client.call("GET", "job")) == ("OK", "queued")
        self.start_writing("tokyo")

    def witness(self) -> None:
        """A witness joins, and lets the home move by itself. Must be the last phase."""
        site = (REPOSITORY / "deploy/examples/witness-site.toml").read_text()
        self.boot_hosts(site)
        self.edit(lambda text: text + site)
        before = self.processes()
        self.play_twice("deploy.yml")
        restarted = self.restarted_since(before)
        assert restarted == {("paris-1", "pd"), ("virginia-1", "pd"), ("london-1", "witness")}
        self.check_writes()
        self.flotilla("namespace", "home", "default", "paris", "--auto")
        self.rotate()
        self.edit(lambda text: text + "ports.witness_http = 7702\n")
        before = self.processes()
        self.play("deploy.yml")
        assert self.restarted_since(before) == {("london-1", "witness")}
        assert succeeds(self.client("paris-3"), "INCR", "writes")
        self.lose_home()

    def lose_home(self) -> None:
        """Paris is lost under load, and returns as a standby. No acknowledged write is lost."""
        self.flotilla("namespace", "home", "default", "paris", "--auto", "--wait-regions=1")
        # The keys of earlier writers would hide a loss, so these have other names.
        old, new = (Writer(f"home-{it}", self.addresses(it)) for it in ("paris", "virginia"))
        wait_for("paris accepts writes", lambda: len(old.acknowledged) >= WRITES_PER_HOME)
        self.flotilla("status", "--wait", "--timeout=90s")
        assert not new.acknowledged
        self.set_network("paris", "down")
        wait_for("virginia is the home", lambda: len(new.acknowledged) >= WRITES_PER_HOME)
        assert not missing(self.client("virginia-3"), old.acknowledged)
        self.set_network("paris", "up")
        self.flotilla("status", "--wait", "--timeout=180s")
        assert not succeeds(self.client("paris-3"), "INCR", "writes")
        old.stop()
        new.stop()
        self.flotilla("verify", "--timeout=60s")
        for host in ("paris-3", "virginia-3"):
            lost = missing(self.client(host), old.acknowledged + new.acknowledged)
            assert not lost, f"{host} lacks {len(lost)} keys, first {lost[0]}"

    def upgrade(self) -> None:
        """The new release is the same program with some bytes appended."""
        before = self.processes()
        self.shell("head -c 4096 /usr/bin/flotilla >broken && chmod +x broken")
        output = self.play("upgrade.yml", fails=True, flotilla_host_binary="./broken")
        assert "the binary cannot run here" in output, output
        for host in self.hosts.values():
            host.run(BINARY, "--version")
        self.shell("echo next release | sudo tee -a /usr/bin/flotilla")
        assert "run upgrade.yml" in self.play("deploy.yml", fails=True)
        assert self.processes() == before
        output = self.play_twice("upgrade.yml", flotilla_allow_downtime="tokyo")
        order = re.findall(r"TASK \[flotilla : Restart the (\w+)\]", output)
        assert order == sorted((role for _, role in before), key=ROLES.index), order
        asked = re.findall(r"Wait for ok-to-stop\].*\nok: ", output)
        assert len(asked) == sum(name != "tokyo-1" for name, _ in before), output
        for (name, _), pid in self.processes().items():
            assert self.hosts[name].run("tail", "-c13", f"/proc/{pid}/exe") == "next release"
            old, new = (self.hosts[name].path(BINARY + it).stat() for it in (".previous", ""))
            assert new.st_size - old.st_size == len("next release\n")
        installs = [it.start() for it in re.finditer(r"checked binary.*\nchanged: ", output)]
        assert len(installs) == len(self.hosts) and installs[1] > output.index("Restart the pd")

    def followers(self) -> None:
        archiver = {"out": ARCHIVE, "options": ["--keep", "7d 1h"], "environment": {"NOTE": "TEXT"}}
        self.set_followers({"main": archiver}, {"all": {"options": ["--format=xml"]}})
        output = self.play("deploy.yml", "--limit=paris-3", fails=True)
        assert "invalid value 'xml'" in output, output
        self.set_followers({"main": archiver}, {"all": {"options": ["--format=jsonl"]}})
        self.play_twice("deploy.yml")
        assert f"NOTE={TRICKY}\0" in (self.follower(FOLLOWERS[0]) / "environ").read_text()
        self.check_followers("deployed")
        # They must be kept up to date even if their variables are forgotten.
        self.set_followers({}, {})

    def unfollow(self) -> None:
        host = self.hosts["paris-3"]
        assert all((self.follower(it) / "exe").samefile(host.path(BINARY)) for it in FOLLOWERS)
        host.run("systemctl", "restart", *FOLLOWERS)
        self.check_followers("renewed")
        self.set_followers({"main": {"state": "absent"}}, {"all": {"state": "absent"}})
        self.play_twice("deploy.yml", flotilla_wait_healthy=False)
        assert not any(self.follower(it).exists() for it in FOLLOWERS)
        assert not host.path("/etc/flotilla/followers.pem").exists()
        host.run(BINARY, "backup", "--verify", ARCHIVE)

    def set_followers(self, archivers: dict, exporters: dict) -> None:
        self.shell("mkdir -p site/host_vars")
        text = f"flotilla_archivers: {archivers}\nflotilla_exporters: {exporters}\n"
        text = text.replace("'TEXT'", f"!unsafe {json.dumps(TRICKY)}")
        (self.home / "site/host_vars/paris-3.yml").write_text(text)

    def follower(self, unit: str) -> Path:
        host = self.hosts["paris-3"]
        return host.path(f"/proc/{host.run('systemctl', 'show', '-PMainPID', unit)}")

    def check_followers(self, key: str) -> None:
        host = self.hosts["paris-3"]
        archived = set(host.path(ARCHIVE).rglob("*"))
        self.client("paris-1").call("SET", key, "value")
        grep = ["grep", "-rqs", f'"{key}"', host.path("/var/lib/flotilla/exporter-all")]
        wait_for("the key is exported", lambda: subprocess.call(grep) == 0)
        wait_for("the archive grows", lambda: set(host.path(ARCHIVE).rglob("*")) - archived)

    def rotate(self, playbook: str = "rotate-certificates.yml") -> None:
        processes, before = self.processes(), self.certificates()
        self.play_twice(playbook, flotilla_rotation="first")
        assert self.processes() == processes, "no process is restarted"
        after = self.certificates()
        for file, text in before.items():
            # A host whose processes were all removed is left alone, with the public CA file only.
            is_free = all(name != file[0] for name, _ in processes)
            is_kept = file[1] == "ca" and (is_free or playbook != "replace-ca.yml")
            assert (text in after[file]) == is_kept, file

    def authority(self) -> None:
        self.rotate("replace-ca.yml")
        # Open connections outlive their certificates, so only new ones show the new trust.
        for host, role in (("paris-2", "syncer"), ("virginia-3", "node")):
            self.hosts[host].run("systemctl", "restart", f"flotilla-{role}")
        self.flotilla("status", "--wait", "--timeout=90s")

    def nodes(self) -> None:
        def replicas() -> int:
            status = json.loads(self.flotilla("status", "--json"))["clusters"][0]
            groups = status["map"]["groups"]
            return sum(it["node"] == "no" for group in groups for it in group["replicas"])

        self.boot_hosts(SPARE)
        self.edit(lambda text: text + SPARE)
        self.play_twice("add-node.yml")
        assert replicas() > 0
        self.edit(lambda text: text + "roles = []\n")
        assert "run remove-node.yml" in self.play("deploy.yml", fails=True)
        self.play_twice("remove-node.yml", flotilla_delete_data=True)
        assert replicas() == 0 and ("no", "node") not in self.processes()
        assert " no " not in self.flotilla("member", "list")
        assert not self.hosts["no"].path("/var/lib/flotilla/node").exists()

    def guards(self) -> None:
        """Changes that would harm a running cluster are refused before a host is touched."""
        before = self.processes(), self.certificates()
        original = (self.home / "topology.toml").read_text()
        self.edit(lambda text: text.replace("[deploy]", '[deploy]\ndir = "/srv/flotilla"'))
        self.shell("flotilla topology render topology.toml --out other")
        self.site = "other"
        output = self.play("deploy.yml", fails=True)
        assert "trusts another CA" in output and "would lose its data" in output, output
        self.site = "site"
        address = 'address = "10.0.2.13"'
        self.edit(lambda _: original.replace(address, f"{address}\nsettings.node.threads = 1"))
        self.shell("flotilla topology render topology.toml --out site")
        assert changes(self.play("deploy.yml", "--check")) == 2, "one file and one restart"
        assert (self.processes(), self.certificates()) == before

        # A node that is needed for a majority is not restarted. The next run makes up for it.
        self.check_writes()
        self.hosts["virginia-2"].run("systemctl", "stop", "flotilla-node")
        output = self.play("deploy.yml", "--limit=virginia-3", fails=True, flotilla_timeout=5)
        assert "would stop serving" in output and not self.restarted_since(before[0]), output
        self.play("deploy.yml")
        assert self.restarted_since(before[0]) == {("virginia-2", "node"), ("virginia-3", "node")}

    def backup(self) -> None:
        keys = list(self.writers[0].acknowledged)
        self.check_writes()
        location = "back up $HOME"
        self.play_twice("backup.yml", cluster="paris", location=location)
        assert (self.home / location).is_dir()
        options = ["--namespace=default", "--into=restored"]
        self.play_twice(
            "restore.yml", cluster="virginia", location=location, flotilla_options=options
        )
        client = self.client("virginia-1")
        client.call("SELECT", "restored")
        assert keys and not missing(client, keys)

    def homes(self) -> None:
        def writers() -> list[str]:
            clusters = ("paris", "virginia")
            return [it for it in clusters if succeeds(self.client(f"{it}-3"), "INCR", "writes")]

        self.check_writes()
        self.flotilla("namespace", "home", "default", "paris")
        wait_for("paris is the home", lambda: writers() == ["paris"])
        forwarding = self.client("paris-3", 6390)
        forwarding.call("SET", "forwarded", "at home")
        self.play_twice("switchover.yml", to="virginia")
        assert writers() == ["virginia"]
        forwarding.call("SET", "forwarded", "from the standby")
        for client in (forwarding, self.client("virginia-3")):
            assert client.call("GET", "forwarded") == "from the standby"
        find = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
        sentinel = self.client("paris-3", 26379)
        homes = [[at, "6379"] for name, at in self.network.addresses.items() if "virginia" in name]
        wait_for("the Sentinel port names virginia", lambda: sentinel.call(*find) in homes)
        self.set_network("virginia", "down")
        lag = "flotilla lag --pd 10.0.1.11:7401"
        wait_for("the link has stopped", lambda: "disconnected" in self.network.shell(lag).stdout)
        output = self.play_twice("failover.yml", to="paris")
        assert output.index("safe time of") < output.rindex("Run flotilla failover"), output
        assert succeeds(self.client("paris-3"), "INCR", "writes")
        self.set_network("virginia", "up")
        # Database 1 has no home, so a key in it makes the failback the operator's choice.
        fenced = self.client("virginia-3")
        fenced.call("SELECT", "1")
        wait_for("virginia accepts a write", lambda: succeeds(fenced, "SET", "exposed", "v"))
        output = self.play("recover.yml", fails=True)
        assert "the choice is yours" in output and "failback --to virginia" in output, output
        fenced.call("DEL", "exposed")
        self.play_twice("recover.yml")
        assert writers() == ["paris"]
        self.play_twice("failback.yml")
        assert writers() == ["virginia"]
        self.flotilla("verify", "--timeout=60s")

    def stretched(self) -> None:
        """One command, from nothing: several PDs on etcd, a password and another data directory."""
        text = (REPOSITORY / "deploy/examples/stretched.toml").read_text()
        etcd = f"http://{CONTROL_ADDRESS}:2379"
        text = re.sub("(?m)^endpoints = .*", f'endpoints = ["{etcd}"]', text)
        text = text.replace("# password_file", "password_file").replace('"root"', '"admin"')
        self.boot_hosts(text)
        argv = ["etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}"]
        subprocess.Popen(argv, cwd=self.network.work, stderr=subprocess.DEVNULL)
        self.shell("sudo dpkg -i flotilla_*.deb && touch topology.toml")
        self.edit(lambda _: text)
        (self.home / "password.txt").write_text(TRICKY)
        self.site = "my {{ site }}"
        assert TRICKY not in self.play("deploy.yml", "--diff", flotilla_topology="topology.toml")
        self.play_again("deploy.yml")
        writer, reader = self.client("paris-1"), self.client("amsterdam-1", 6390)
        assert not succeeds(writer, "SET", "key", "value")
        assert [it.call("AUTH", TRICKY) for it in (writer, reader)] == ["OK", "OK"]
        assert (writer.call("SET", "key", "value"), reader.call("GET", "key")) == ("OK", "value")
        assert self.hosts["paris-1"].path("/srv/flotilla/node/identity.json").exists()
        assert self.flotilla("status").count("  pd ") == 2
        self.edit(lambda text: text.replace('["node", "pd"]', '["node"]', 1))
        self.play("remove-node.yml")
        assert self.flotilla("status").count("  pd ") == 1

    def zero_rpo(self) -> None:
        """From nothing to an automatic home. Later runs keep a moved home and a changed policy."""

        def policies() -> list[tuple[str, bool, int]]:
            view = json.loads(self.flotilla("status", "--json"))["failover"]["virginia"]
            return [(it["home"], it["automatic"], it["wait_regions"]) for it in view["namespaces"]]

        parts = ("two-regions", "witness-site", "zero-rpo")
        text = "".join((REPOSITORY / f"deploy/examples/{it}.toml").read_text() for it in parts)
        self.boot_hosts(text)
        self.shell("sudo dpkg -i flotilla_*.deb && touch topology.toml")
        self.edit(lambda _: text.replace("protected_mode = true", "protected_mode = false"))
        assert "does not hold" not in self.play("deploy.yml", flotilla_topology="topology.toml")
        assert policies() == [("paris", True, 1)] * 16
        assert not succeeds(self.client("virginia-3"), "INCR", "a")
        self.client("paris-3").call("SET", "last", "confirmed")
        self.set_network("paris", "down")
        wait_for("virginia is the home", lambda: succeeds(self.client("virginia-3"), "INCR", "a"))
        assert self.client("virginia-3").call("GET", "last") == "confirmed"
        self.set_network("paris", "up")
        self.play_again("deploy.yml", flotilla_timeout=180)
        assert policies() == [("virginia", True, 1)] * 16

        assert changes(self.play("split.yml", "--check", split=0, partitions=2)) > 0
        self.play_twice("split.yml", split=0, partitions=2)
        assert self.flotilla("status").count("namespace default: 2 groups") == 2
        assert policies() == [("virginia", True, 1)] * 16
        assert self.client("paris-3").call("GET", "last") == "confirmed"

        self.flotilla("namespace", "home", "0-15", "virginia", "--manual")
        output = self.play("deploy.yml")
        assert changes(output) == 0 and "does not hold for default, 1, " in output, output
        assert not any(automatic for _, automatic, _ in policies())

    def await_home(self, namespace: str, home: str) -> None:
        def accepts(cluster: str) -> bool:
            client = self.client(f"{cluster}-1")
            return succeeds(client, "SELECT", namespace) and succeeds(client, "SET", "by", cluster)

        wait_for(f"{home} is the home of {namespace}", lambda: accepts(home))
        assert list(filter(accepts, ("paris", "virginia"))) == [home]

    def policies(self, cluster: str, voters: set[str]) -> dict[str, list]:
        """The home and options of each automatic namespace, which must have these voters."""
        status = json.loads(self.flotilla("status", "--json", "--wait", "--timeout=90s"))
        records = [it for it in status["failover"][cluster]["namespaces"] if it["automatic"]]
        assert all({voter["name"] for voter in it["voters"]} == voters for it in records), records
        keys = ("home", "max_loss_ms", "wait_regions", "strict", "alone_after_ms", "set")
        return {it["namespace"]: [it.get(key) for key in keys] for it in records}

    def namespaces(self) -> None:
        """From nothing to two declared namespaces with different homes, on one host per region."""
        parts = (REPOSITORY / f"deploy/examples/{it}.toml" for it in ("witness-site", "namespaces"))
        text = SMALL_PAIR + "".join(it.read_text() for it in parts)
        self.boot_hosts(text)
        self.shell("sudo dpkg -i flotilla_*.deb && touch topology.toml")
        self.edit(lambda _: text)
        self.play_twice("deploy.yml", flotilla_topology="topology.toml")
        self.await_home("orders", "paris")
        self.await_home("queues", "virginia")
        assert "automatic failover of orders: writes wait" in self.flotilla("status")

    def namespace_edits(self) -> None:
        """A new entry restarts nothing, a moved home stays, and a new region gets copies and votes."""
        before = self.processes()
        self.flotilla("switchover", "--to=paris", "--namespace=queues")
        self.edit(lambda text: text + '[[namespace]]\nname = "carts"\npartitions = 1\n')
        for flag, copies in (("--check", 0), ("--limit=virginia-1", 2)):
            output = self.play("deploy.yml", flag)
            assert "flotilla namespace home queues virginia" in output, output
            assert self.flotilla("namespace", "list").count("carts") == copies
        assert self.processes() == before
        self.await_home("queues", "paris")

        # A set with two homes and a manual member, which a command for its range would not keep.
        self.flotilla("namespace", "home", "0-3", "paris", "--auto", "--wait-regions=1", "--strict")
        self.flotilla("namespace", "home", "2", "virginia", "--auto", "--alone-after=5s")
        self.flotilla("namespace", "home", "3", "paris", "--manual")
        policies = self.policies("paris", voters={"paris", "virginia", "london"})
        assert policies.keys() == {"default", "1", "2", "orders"}, policies
        self.boot_hosts(TOKYO)
        self.edit(lambda text: text + TOKYO + '[[rtt]]\nbetween = "tokyo, london"\nrtt = "220ms"\n')
        self.play_twice("add-region.yml", flotilla_allow_downtime="paris,virginia,london")
        for cluster in ("paris", "virginia", "tokyo"):
            after = self.policies(cluster, voters={"paris", "virginia", "london", "tokyo"})
            assert after == policies, (after, policies)
        assert self.flotilla("namespace", "list").count("50.0 GiB") == 3
        client = self.client("tokyo-1")
        assert (client.call("SELECT", "queues"), client.call("GET", "by")) == ("OK", "paris")

    def show_logs(self) -> None:
        for name, host in self.hosts.items():
            log = host.run("journalctl", "--unit=flotilla-*", "--lines=12", "--output=cat")
            print(f"--- {name}", *(line[:240] for line in log.splitlines()), sep="\n")


def changes(output: str) -> int:
    counts = re.findall(r" : ok=\d+ +changed=(\d+)", output)
    assert counts, output
    return sum(map(int, counts))


def succeeds(client: Client, *words: str) -> bool:
    try:
        client.call(*words)
    except (Refused, ConnectionResetError):  # A node closes its clients when the home leaves.
        return False
    return True


def main() -> None:
    binary, *phases = sys.argv[1:]
    isolate()
    scenario = Scenario(str(Path(binary).resolve()))
    try:
        for phase in phases:
            began = time.monotonic()
            getattr(scenario, phase)()
            print(f"phase {phase} passed in {time.monotonic() - began:.0f} s")
        scenario.check_writes()
    except Exception:
        scenario.show_logs()
        raise


if __name__ == "__main__":
    main()
