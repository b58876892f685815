"""Ansible module: writes small files in the given order, each of them atomically."""

from __future__ import annotations

import base64
import os
import shutil
import tempfile

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: flotilla_write
short_description: Write Flotilla's files
description: Used by flotilla_copy.
options:
  files: {description: The path and owner and mode of each file., type: list, elements: dict}
  contents: {description: The content of each in Base64., type: list, elements: str}
"""


def keep_previous(path: str) -> None:
    previous = f"{path}.previous"
    if os.path.exists(previous):
        os.remove(previous)
    os.link(path, previous)


def write(file: dict[str, str], content: bytes) -> None:
    descriptor, partial = tempfile.mkstemp(prefix=".", dir=os.path.dirname(file["path"]))
    try:
        with open(descriptor, "wb") as stream:
            stream.write(content)
            stream.flush()
            shutil.chown(partial, file["owner"], file["owner"])
            os.chmod(partial, int(file["mode"], 8))
            os.fsync(descriptor)
        if file["path"].endswith(".toml") and os.path.exists(file["path"]):
            keep_previous(file["path"])
        os.replace(partial, file["path"])
    finally:
        if os.path.exists(partial):
            os.remove(partial)


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "files": {"type": "list", "elements": "dict"},
            "contents": {"type": "list", "elements": "str", "no_log": True},
        }
    )
    for file, content in zip(module.params["files"], module.params["contents"]):
        try:
            write(file, base64.b64decode(content))
        except (OSError, LookupError) as error:
            module.fail_json(msg=f"cannot write {file['path']}: {error}")
        module.set_default_selinux_context(file["path"], False)
    module.exit_json(changed=True)


if __name__ == "__main__":
    main()
