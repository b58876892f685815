"""Ansible module: reports what Flotilla has installed and running on a host. Changes nothing."""

from __future__ import annotations

import glob
import os
import pwd
import stat
import time
from typing import Any

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: flotilla_facts
short_description: Report Flotilla's files and services
description: Used by flotilla_compare and flotilla_followers.
options:
  paths: {description: Files and directories to describe., type: list, elements: str}
  texts: {description: Files whose content to return., type: list, elements: str}
  units: {description: Services to describe., type: list, elements: str}
"""

FOLLOWERS = ("/etc/flotilla/archiver-*.env", "/etc/flotilla/exporter-*.env")


def describe(module: AnsibleModule, path: str) -> dict[str, Any]:
    status = os.stat(path)
    try:
        owner = pwd.getpwuid(status.st_uid).pw_name
    except KeyError:
        owner = str(status.st_uid)
    return {
        "sha256": module.sha256(path) if stat.S_ISREG(status.st_mode) else None,
        "mode": f"{stat.S_IMODE(status.st_mode):04o}",
        "owner": owner,
        "changed_at": status.st_ctime,
    }


def services(module: AnsibleModule, units: list[str]) -> dict[str, Any]:
    wanted = "--property=ActiveState,UnitFileState,ExecMainStartTimestampMonotonic"
    output = module.run_command(["systemctl", "show", wanted, *units], check_rc=True)[1]
    booted_at = time.time() - time.monotonic()
    found = {}
    for unit, block in zip(units, output.strip().split("\n\n")):
        values = dict(line.split("=", 1) for line in block.splitlines())
        found[unit] = {
            "active": values["ActiveState"] == "active",
            "enabled": values.get("UnitFileState") == "enabled",
            "started_at": booted_at + int(values["ExecMainStartTimestampMonotonic"]) / 1e6,
        }
    return found


def read(path: str) -> str:
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read()


def has_user() -> bool:
    try:
        return bool(pwd.getpwnam("flotilla"))
    except KeyError:
        return False


def main() -> None:
    names = {"type": "list", "elements": "str"}
    arguments = {"paths": names, "texts": names, "units": names}
    module = AnsibleModule(argument_spec=arguments, supports_check_mode=True)
    paths, texts = (filter(os.path.exists, module.params[key]) for key in ("paths", "texts"))
    module.exit_json(
        changed=False,
        has_user=has_user(),
        followers=sorted(path for pattern in FOLLOWERS for path in glob.glob(pattern)),
        paths={path: describe(module, path) for path in paths},
        texts={path: read(path) for path in texts},
        units=services(module, module.params["units"]),
    )


if __name__ == "__main__":
    main()
