"""Ansible action: copies small files to a host in one call.

Ansible's `copy` takes several SSH commands for each file, and stages it in the SSH user's home.

  files  the `source`, `path`, `owner` and `mode` of each file
  check  a `binary` and `roles`: only check temporary copies of the files with these; the host is
         checked for the roles in `starting`, with a warning for each finding
"""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

from ansible.plugins.action import ActionBase


class ActionModule(ActionBase):
    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        spec = {"files": {"type": "list", "elements": "dict", "required": True}}
        args = self.validate_argument_spec({**spec, "check": {"type": "dict", "default": {}}})[1]
        files, check = args["files"], args["check"]
        result = {"changed": bool(files), "paths": [file["path"] for file in files]}
        if self._task.check_mode or not files:
            return result
        contents = [base64.b64encode(Path(file["source"]).read_bytes()).decode() for file in files]
        arguments = {"files": files, "contents": contents, **check}
        if check:
            checked = dict(self._execute_module("flotilla_check", arguments, task_vars=task_vars))
            for text in checked.get("host_warnings", []):
                self._display.warning(f"host check on {task_vars['inventory_hostname']}: {text}")
            return checked
        return {**result, **self._execute_module("flotilla_write", arguments, task_vars=task_vars)}
