"""Ansible module: tries a binary on temporary copies of configuration files. Installs nothing."""

from __future__ import annotations

import base64
import json
import subprocess
import tempfile
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: flotilla_check
short_description: Check Flotilla's files before they are installed
description: Used by flotilla_copy.
options:
  binary: {description: The program to try., type: str}
  roles: {description: The processes whose configuration it must accept., type: list, elements: str}
  starting: {description: The processes to check the host for., type: list, elements: str}
  files: {description: The path that each file will have., type: list, elements: dict}
  contents: {description: The content of each in Base64., type: list, elements: str}
"""

RUN_SECONDS_MAX = 120


def output(*argv: str) -> str:
    done = subprocess.run(argv, capture_output=True, timeout=RUN_SECONDS_MAX, check=False)
    text = (done.stdout + done.stderr).decode(errors="replace").strip()
    if done.returncode != 0:
        raise OSError(f"exit code {done.returncode}: {text}")
    return text


def stage(folder: str, files: dict[str, bytes]) -> None:
    """Writes copies whose configuration files name each other."""
    copies = {path: Path(folder, Path(path).name) for path in files}
    for path, content in files.items():
        if path.endswith(".toml"):
            for original, copy in copies.items():
                content = content.replace(f'"{original}"'.encode(), f'"{copy}"'.encode())
        copies[path].touch(mode=0o600)
        copies[path].write_bytes(content)


def host_warnings(binary: str, files: list[str]) -> list[str]:
    """What `flotilla host check` finds or cannot check. None of it stops a deployment."""
    argv = [binary, "host", "check", "--json", *files]
    try:
        done = subprocess.run(argv, capture_output=True, timeout=RUN_SECONDS_MAX, check=False)
        checks = json.loads(done.stdout)["checks"]
    except (OSError, subprocess.TimeoutExpired, ValueError):
        return ["it gave no result, as with a binary before 0.6.0"]
    # The units set their own limit on open files.
    faults = (it for it in checks if it["result"] != "ok" and it["check"] != "open-files")
    return [it["text"] for it in faults]


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "binary": {"type": "str"},
            "roles": {"type": "list", "elements": "str"},
            "starting": {"type": "list", "elements": "str", "default": []},
            "files": {"type": "list", "elements": "dict"},
            "contents": {"type": "list", "elements": "str", "no_log": True},
        }
    )
    binary, paths = module.params["binary"], [file["path"] for file in module.params["files"]]
    try:
        if not output(binary, "--version").startswith("flotilla "):
            raise OSError("it is another program")
    except (OSError, subprocess.TimeoutExpired) as error:
        module.fail_json(msg=f"the binary cannot run here ({error}): set flotilla_host_binary")
    with tempfile.TemporaryDirectory(prefix="flotilla-check-", dir="/run") as folder:
        stage(folder, dict(zip(paths, map(base64.b64decode, module.params["contents"]))))
        for role in module.params["roles"]:
            try:
                output(binary, "config", "check", f"{folder}/{role}.toml")
            except (OSError, subprocess.TimeoutExpired) as error:
                module.fail_json(msg=f"the new configuration of the {role} is refused: {error}")
        starting = [f"{folder}/{role}.toml" for role in module.params["starting"]]
        found = host_warnings(binary, starting) if starting else []
    module.exit_json(changed=False, host_warnings=found)


if __name__ == "__main__":
    main()
