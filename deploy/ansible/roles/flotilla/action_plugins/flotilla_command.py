"""Ansible action: runs the `flotilla` command line on the control machine.

The arguments pass through no shell and no expansion of `$` or `~`, unlike those of Ansible's
`command`. The clusters' keys stay on the control machine.

  argv           the arguments
  changes        the command changes something: it gets --json, and --dry-run in check mode, and
                 its output says whether the task has changed anything
  exit_codes     the exit codes that are not failures
  retry_seconds  how long to repeat a command that fails
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from typing import Any

from ansible.errors import AnsibleActionFail
from ansible.plugins.action import ActionBase

RETRY_PAUSE_SECONDS = 1
EXIT_USAGE = 2


class ActionModule(ActionBase):
    _requires_connection = False

    def run(self, tmp: None = None, task_vars: Any = None) -> dict[str, Any]:
        super().run(tmp, task_vars)
        args = self.validate_argument_spec(
            {
                "argv": {"type": "list", "elements": "str", "required": True},
                "changes": {"type": "bool", "default": False},
                "exit_codes": {"type": "list", "elements": "int", "default": [0]},
                "retry_seconds": {"type": "int", "default": 0},
            }
        )[1]
        binary, site = (
            str(self._templar.template(task_vars[name]))
            for name in ("flotilla_binary", "flotilla_site")
        )
        argv = [binary, *args["argv"]]
        if args["changes"]:
            argv += ["--json", "--dry-run"] if self._task.check_mode else ["--json"]
        environment = {**os.environ, "FLOTILLA_STATE": os.path.join(site, "clusters.json")}
        deadline = time.monotonic() + args["retry_seconds"]
        while True:
            done = execute(argv, environment)
            succeeded = done.returncode in args["exit_codes"]
            if succeeded or done.returncode == EXIT_USAGE or time.monotonic() >= deadline:
                break
            time.sleep(RETRY_PAUSE_SECONDS)
        result: dict[str, Any] = {"cmd": argv, "rc": done.returncode, "changed": False}
        result["stderr_lines"] = done.stderr.splitlines()
        try:
            result["json"] = json.loads(done.stdout)
        except ValueError:
            result["stdout_lines"] = done.stdout.splitlines()
        if not succeeded:
            last = "".join(result["stderr_lines"][-1:]) or f"exit code {done.returncode}"
            return {**result, "failed": True, "msg": last}
        if args["changes"]:
            result["changed"] = result["json"]["changed"]
        # Without the key, Ansible takes any exit code but 0 for a failure.
        return {**result, "failed": False}


def execute(argv: list[str], environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            argv,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
    except OSError as error:
        raise AnsibleActionFail(f"cannot run {argv[0]}: set flotilla_binary") from error
