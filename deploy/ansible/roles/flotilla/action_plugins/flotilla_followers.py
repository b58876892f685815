"""Ansible action: installs the files of a host's archivers and exporters, its followers.

It returns the units to `restart` and to `stop`, and the files to `delete`. A follower that is
installed but not listed keeps its settings, and still gets new certificates and binaries, so that a
forgotten variable never ends an archive.

  archivers, exporters  by name: `out`, `options`, `environment` and `state`
  installed             the paths of the followers' settings on the host
  site                  the output directory of `flotilla topology render`
  cluster               the name of the host's cluster
  units                 the directory with the systemd units
  has_servers           whether the host runs a node, PD or syncer
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
from pathlib import Path
from typing import Any

from ansible.errors import AnsibleActionFail
from ansible.module_utils.common.arg_spec import ArgumentSpecValidator
from ansible.plugins.action import ActionBase

ETC = "/etc/flotilla"
UNITS = "/etc/systemd/system"
BINARY = "/usr/local/bin/flotilla"
STATE_FILE = f"{ETC}/followers.json"
CERTIFICATE = f"{ETC}/followers.pem"
SETTINGS = {
    "out": {"type": "str", "default": ""},
    "options": {"type": "list", "elements": "str", "default": []},
    "environment": {"type": "dict", "default": {}},
    "state": {"choices": ["present", "absent"], "default": "present"},
}


def quoted(text: object) -> str:
    """One word for systemd, both in an environment file and where it splits a variable."""
    return '"' + re.sub(r'(["\\])', r"\\\1", str(text)) + '"'


class Follower:
    def __init__(self, kind: str, name: str, settings: dict[str, Any] | None) -> None:
        self.unit = f"flotilla-{kind}@{name}.service"
        self.template = f"{UNITS}/flotilla-{kind}@.service"
        self.drop_in = f"{UNITS}/{self.unit}.d/dir.conf"
        self.env_file = f"{ETC}/{kind}-{name}.env"
        self.is_listed = settings is not None
        self.require(isinstance(settings or {}, dict), "its settings must be a mapping")
        checked = ArgumentSpecValidator(SETTINGS).validate(settings or {})
        self.require(not checked.error_messages, "; ".join(checked.error_messages))
        self.settings = checked.validated_parameters
        self.is_absent = self.settings["state"] == "absent"
        out = self.settings["out"] or ""
        self.directory = "" if out.startswith("s3://") else out
        self.require(re.fullmatch(r"[\w.-]+", name, re.ASCII), "use letters, digits and _.-")
        self.require(
            re.fullmatch(r"(/[\w./-]+)?", self.directory),
            "`out` must be an S3 URL, or an absolute path of letters, digits and _./-",
        )
        self.require(
            not re.match(r"(/var)?/tmp(/|$)", self.directory),
            "systemd deletes a unit's temporary files when it stops: choose another `out`",
        )
        for key in self.settings["environment"]:
            self.require(re.fullmatch(r"[A-Za-z_]\w*", key), f"{key!r} is not a variable's name")

    def require(self, condition: object, remedy: str) -> None:
        if not condition:
            raise AnsibleActionFail(f"{self.unit}: {remedy}")

    def files(self, units: str) -> dict[str, str]:
        files = {self.template: Path(units, os.path.basename(self.template)).read_text()}
        if self.is_listed:
            variables = dict(self.settings["environment"])
            variables["OPTIONS"] = " ".join(map(quoted, self.settings["options"]))
            if self.settings["out"]:
                variables["OUT"] = self.settings["out"]
            files[self.drop_in] = (
                f"[Unit]\nRequiresMountsFor={self.directory}\n"
                f"[Service]\nReadWritePaths={self.directory}\n"
            )
            files[self.env_file] = "".join(f"{key}={quoted(it)}\n" for key, it in variables.items())
        return files

    def needs_restart(self, facts: dict[str, Any], written: list[str]) -> bool:
        unit, paths = facts["units"][self.unit], facts["paths"]
        if self.is_listed and not (unit["active"] and unit["enabled"]):
            return True
        newer = {path for path in paths if paths[path]["changed_at"] > unit["started_at"]}
        inputs = {BINARY, STATE_FILE, self.template, self.drop_in, self.env_file}
        return unit["active"] and not inputs.isdisjoint({*newer, *written})


def followers(args: dict[str, Any]) -> list[Follower]:
    found: dict[tuple[str, str], Any] = {}
    for path in args["installed"]:
        kind, name = Path(path).stem.split("-", 1)
        found[kind, name] = None
    for kind in ("archiver", "exporter"):
        found.update({(kind, str(name)): it or {} for name, it in args[f"{kind}s"].items()})
    return [Follower(kind, name, settings) for (kind, name), settings in found.items()]


def access_files(site: Path, name: str) -> dict[str, str]:
    """The client certificate of one cluster, and a state file that lists only that cluster."""
    clusters = json.loads((site / "clusters.json").read_text())["clusters"]
    cluster = next(it for it in clusters if it["name"] == name)
    client = {"ca": f"{ETC}/ca.pem", "cert": CERTIFICATE, "key": CERTIFICATE}
    return {
        CERTIFICATE: (site / cluster["client"]["cert"]).read_text(),
        STATE_FILE: json.dumps({"clusters": [{**cluster, "client": client}]}),
    }


def entry(path: str) -> dict[str, str]:
    owner = "flotilla" if path in (CERTIFICATE, STATE_FILE) else "root"
    return {"path": path, "owner": owner, "mode": "0644" if path.startswith(UNITS) else "0600"}


class ActionModule(ActionBase):
    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        self.task_vars = task_vars
        args = self.validate_argument_spec(
            {
                **{key: {"type": "dict"} for key in ("archivers", "exporters")},
                **{key: {"type": "str"} for key in ("site", "cluster", "units")},
                "installed": {"type": "list", "elements": "str"},
                "has_servers": {"type": "bool"},
            }
        )[1]
        every = followers(args)
        present = [it for it in every if not it.is_absent]
        surplus = [it for it in every if it.is_absent and it.env_file in args["installed"]]
        files = access_files(Path(args["site"]), args["cluster"]) if present else {}
        for it in present:
            it.require(args["has_servers"], "its host has no role: set `state: absent` here")
            files.update(it.files(args["units"]))
        paths = [BINARY, *files, *(it.directory for it in present)]
        facts = self.call("flotilla_facts", paths=paths, texts=[], units=[it.unit for it in every])
        written = self.install(present, files, facts["paths"])
        shared = [] if present else [CERTIFICATE, STATE_FILE]
        return {
            "changed": bool(written),
            "paths": written,
            "restart": [it.unit for it in present if it.needs_restart(facts, written)],
            "stop": [it.unit for it in surplus],
            "delete": shared + [path for it in surplus for path in (it.drop_in, it.env_file)],
        }

    def install(self, present: list[Follower], files: dict[str, str], paths: Any) -> list[str]:
        """Writes the files that differ from the host's `paths`, and returns their names."""
        outdated = [
            path
            for path, text in files.items()
            if paths.get(path, {}).get("sha256") != hashlib.sha256(text.encode()).hexdigest()
        ]
        if self._task.check_mode or not outdated:
            return outdated
        for it in (it for it in present if it.drop_in in outdated):
            self.make_directory(os.path.dirname(it.drop_in), "root", "0755")
            if it.directory and it.directory not in paths:
                self.make_directory(it.directory, "flotilla", "0750")
        contents = [base64.b64encode(files[path].encode()).decode() for path in outdated]
        self.call("flotilla_write", files=list(map(entry, outdated)), contents=contents)
        return outdated

    def make_directory(self, path: str, owner: str, mode: str) -> None:
        rights = {"owner": owner, "group": owner, "mode": mode}
        self.call("ansible.legacy.file", path=path, state="directory", **rights)

    def call(self, module: str, **arguments: Any) -> dict[str, Any]:
        result = self._execute_module(module, arguments, task_vars=self.task_vars)
        if result.get("failed"):
            raise AnsibleActionFail(result["msg"])
        return dict(result)
