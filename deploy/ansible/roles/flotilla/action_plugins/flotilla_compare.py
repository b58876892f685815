"""Ansible action: compares a host with its rendered files, and returns what is to be done.

A process needs a restart if a file that it reads only at start is newer than the process. Unlike a
handler, that survives an interrupted run. The action changes nothing, and fails if installing the
files would harm a running cluster.

  rendered   the host's directory in the output of `flotilla topology render`
  units      the directory with the systemd units
  binary     the binary to install: a path, or a name on PATH
  roles      the processes that the host shall run
  upgrading  whether an installed binary may be replaced
  removing   whether the host may have processes beyond `roles`
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
from pathlib import Path
from typing import Any

from ansible.errors import AnsibleActionFail
from ansible.plugins.action import ActionBase

ROLES = ("witness", "pd", "node", "syncer")
ETC = "/etc/flotilla"
BINARY = "/usr/local/bin/flotilla"
BUNDLE = f"{ETC}/ca.pem"
# systemd creates the data directories below this one.
STATE = "/var/lib/flotilla"


def config_of(role: str) -> str:
    return f"{ETC}/{role}.toml"


def unit_of(role: str) -> str:
    return f"/etc/systemd/system/flotilla-{role}.service"


def drop_in_of(role: str) -> str:
    return f"{unit_of(role)}.d/dir.conf"


def identity(config: str) -> dict[str, str]:
    """The settings of a rendered file that tie a process to its stored data."""
    top = re.split(r"^\[", config, maxsplit=1, flags=re.MULTILINE)[0]
    found = dict(re.findall(r'^(name|cluster|id|dir) = "?([^"\n]*)"?$', top, re.MULTILINE))
    return {
        **found,
        "store": "etcd" if re.search(r"^\[store\.etcd", config, re.MULTILINE) else "embedded",
    }


def read_at_start(role: str, config: str) -> set[str]:
    """The files that a process reads only once. It reloads the certificates of its ports."""
    rest = re.sub(r"^\[(client_)?tls\]\n(.+\n)*", "", config, flags=re.MULTILINE)
    named = re.findall(f'"({ETC}/[^"]+)"', rest)
    return {BINARY, unit_of(role), drop_in_of(role), config_of(role), *named}


def authorities(bundle: str) -> set[str]:
    return set(re.findall("BEGIN CERTIFICATE-+([^-]+)", bundle))


def entry(path: str, owner: str, mode: str, **more: str) -> dict[str, str]:
    return {"path": path, "owner": owner, "mode": mode, **more}


def sha256(path: str) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while chunk := file.read(1 << 20):
            digest.update(chunk)
    return digest.hexdigest()


class Wanted:
    """What a host shall have, in the order of installation."""

    def __init__(self, args: dict[str, Any]) -> None:
        self.roles = [role for role in ROLES if role in args["roles"]]
        self.directories: list[dict[str, str]] = []
        self.files: list[dict[str, str]] = []
        self.configs: dict[str, str] = {}
        self.bundle = ""
        if not self.roles:
            return
        binary, rendered = shutil.which(args["binary"]), Path(args["rendered"])
        if binary is None:
            raise AnsibleActionFail(f"{args['binary']} is not a program: set flotilla_binary")
        self.bundle = (rendered / "ca.pem").read_text()
        self.directories.append(entry(ETC, "root", "0755"))
        self.files.append(entry(BINARY, "root", "0755", source=os.path.abspath(binary)))
        drop_ins = {f"{role}.conf": role for role in ROLES}
        # The bundle precedes the certificates that need it, and each file its configuration.
        for file in sorted(rendered.glob("[!.]*"), key=lambda it: (it.suffix == ".toml", it.name)):
            if file.name in drop_ins:
                path = drop_in_of(drop_ins[file.name])
                self.directories.append(entry(os.path.dirname(path), "root", "0755"))
                self.files.append(entry(path, "root", "0644", source=str(file)))
            else:
                self.files.append(entry(f"{ETC}/{file.name}", "flotilla", "0600", source=str(file)))
        for role in self.roles:
            self.configs[role] = (rendered / f"{role}.toml").read_text(encoding="utf-8")
            source = os.path.join(args["units"], os.path.basename(unit_of(role)))
            self.files.append(entry(unit_of(role), "root", "0644", source=source))
            data = identity(self.configs[role])["dir"]
            if os.path.dirname(data) != STATE:
                self.directories.append(entry(os.path.dirname(data), "root", "0755"))
                self.directories.append(entry(data, "flotilla", "0700"))


def conflicts(wanted: Wanted, texts: dict[str, str], removing: bool) -> list[str]:
    found = []
    new, old = authorities(wanted.bundle), authorities(texts.get(BUNDLE, ""))
    if new and old and new.isdisjoint(old):
        found.append("the host trusts another CA: use the directory that it was deployed from")
    for role in (role for role in ROLES if config_of(role) in texts):
        installed = identity(texts[config_of(role)])
        if role in wanted.roles:
            found += [
                f"the {role} has {key} {installed[key]}, and would lose its data with {value}: "
                f"undo the change, or stop it, move its data and delete {config_of(role)}"
                for key, value in identity(wanted.configs[role]).items()
                if installed.get(key, value) != value
            ]
        elif role == "pd" and installed["store"] == "embedded":
            found.append(
                "its PD holds the cluster's only store: keep the role, or stop it, move its data "
                f"and delete {config_of(role)}"
            )
        elif role == "witness":
            found.append(f"it has a witness: stop and disable that, and delete {config_of(role)}")
        elif not removing:
            found.append(f"the topology file no longer lists its {role}: run remove-node.yml")
    return found


def surplus(role: str, config: str, unit: dict[str, Any]) -> dict[str, Any]:
    own = {"node": [f"{ETC}/password"], "pd": [f"{ETC}/topology.toml"]}.get(role, [])
    own.append(f"{config_of(role)}.previous")
    files = [drop_in_of(role), unit_of(role), f"{ETC}/{role}.pem", *own, config_of(role)]
    return {"role": role, "dir": identity(config)["dir"], "files": files, **unit}


class ActionModule(ActionBase):
    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        text, flag = {"type": "str", "required": True}, {"type": "bool", "required": True}
        args = self.validate_argument_spec(
            {
                **dict.fromkeys(("rendered", "units", "binary"), text),
                **dict.fromkeys(("upgrading", "removing"), flag),
                "roles": {"type": "list", "elements": "str", "required": True},
            }
        )[1]
        wanted = Wanted(args)
        questions = {
            "paths": [it["path"] for it in wanted.directories + wanted.files],
            "texts": [BUNDLE, *map(config_of, ROLES)],
            "units": [f"flotilla-{role}.service" for role in ROLES],
        }
        facts = self._execute_module("flotilla_facts", questions, task_vars=task_vars)
        if facts.get("failed"):
            return dict(facts)
        paths, texts = facts["paths"], facts["texts"]
        units = {role: facts["units"][f"flotilla-{role}.service"] for role in ROLES}

        def is_outdated(file: dict[str, str]) -> bool:
            there = {**file, "sha256": sha256(file["source"])}
            keys = ("sha256", "owner", "mode")
            return any(paths.get(file["path"], {}).get(key) != there[key] for key in keys)

        copies = list(filter(is_outdated, wanted.files))
        copied = {file["path"] for file in copies}
        refusals = conflicts(wanted, texts, args["removing"])
        is_running = any(unit["active"] for unit in units.values())
        if BINARY in copied and is_running and not args["upgrading"]:
            refusals.append("it runs another binary: run upgrade.yml, or set flotilla_binary")
        if refusals:
            return {"failed": True, "msg": "; ".join(refusals)}

        def needs_start(role: str) -> bool:
            return not (units[role]["active"] and units[role]["enabled"])

        def needs_restart(role: str) -> bool:
            started_at = units[role]["started_at"]
            newer = {path for path in paths if paths[path]["changed_at"] > started_at}
            inputs = read_at_start(role, wanted.configs[role])
            return units[role]["active"] and not inputs.isdisjoint(newer | copied)

        # A running process keeps its configuration file until it is its turn to restart.
        running = {config_of(role): role for role in wanted.roles if units[role]["active"]}
        return {
            "changed": False,
            # This keeps the path of Python that Ansible has discovered.
            "ansible_facts": facts.get("ansible_facts", {}),
            "create_user": bool(wanted.roles) and not facts["has_user"],
            "directories": [it for it in wanted.directories if it["path"] not in paths],
            "binary": next((it["source"] for it in copies if it["path"] == BINARY), None),
            "copies": [it for it in copies if it["path"] not in (BINARY, *running)],
            "at_restart": {running[it["path"]]: it for it in copies if it["path"] in running},
            "rendered": [it for it in wanted.files if os.path.dirname(it["path"]) == ETC],
            "followers": facts["followers"],
            "start": list(filter(needs_start, wanted.roles)),
            "restart": list(filter(needs_restart, wanted.roles)),
            "surplus": [
                surplus(role, texts[config_of(role)], units[role])
                for role in reversed(ROLES)
                if config_of(role) in texts and role not in wanted.roles
            ],
        }
