"""Ansible module: waits until a host's processes are ready and use their installed certificates."""

from __future__ import annotations

import http.client
import re
import socket
import ssl
import time
from typing import Any

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = """
module: flotilla_wait
short_description: Wait for Flotilla's processes
description: Polls /ready, and compares the certificate on the RPC port with the installed one.
options:
  processes: {description: The address and ports of each role., type: dict, required: true}
  links: {description: Whether a syncer's links must move., type: bool, default: true}
  certificates: {description: Whether to compare them; needs root., type: bool, default: true}
  timeout: {description: Seconds until the module fails., type: int, required: true}
"""

POLL_SECONDS = 0.3
CALL_SECONDS_MAX = 5
LOG_LINES = 10


def get(process: dict[str, Any], route: str) -> str | None:
    """The body of the response, unless its status is 200."""
    connection = http.client.HTTPConnection(process["address"], process["http"], CALL_SECONDS_MAX)
    try:
        connection.request("GET", route)
        response = connection.getresponse()
        return None if response.status == 200 else response.read().decode(errors="replace")
    finally:
        connection.close()


def presents(process: dict[str, Any], path: str) -> bool:
    """Whether the RPC port presents the first certificate of this file."""
    with open(path, encoding="ascii") as file:
        installed = re.findall("-+BEGIN CERTIFICATE-+[^-]+-+END CERTIFICATE-+", file.read())[0]
    # Comparing the whole certificate takes the place of verifying it.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(path)
    plain = socket.create_connection((process["address"], process["rpc"]), CALL_SECONDS_MAX)
    with plain, context.wrap_socket(plain) as connection:
        return connection.getpeercert(binary_form=True) == ssl.PEM_cert_to_DER_cert(installed)


def obstacle(role: str, process: dict[str, Any], params: dict[str, Any]) -> str | None:
    try:
        refusal = get(process, "/ready" if params["links"] or role != "syncer" else "/health")
        if refusal is not None:
            return f"it is not ready: {refusal}"
        if params["certificates"] and not presents(process, f"/etc/flotilla/{role}.pem"):
            return "it still presents an earlier certificate"
    except (OSError, http.client.HTTPException) as error:
        return f"it does not answer: {error}"
    return None


def main() -> None:
    module = AnsibleModule(
        argument_spec={
            "processes": {"type": "dict", "required": True},
            "links": {"type": "bool", "default": True},
            "certificates": {"type": "bool", "default": True},
            "timeout": {"type": "int", "required": True},
        }
    )
    timeout = module.params["timeout"]
    deadline = time.monotonic() + timeout
    for role, process in module.params["processes"].items():
        while cause := obstacle(role, process, module.params):
            if time.monotonic() > deadline:
                command = ["journalctl", f"--unit=flotilla-{role}", f"--lines={LOG_LINES}"]
                log = module.run_command([*command, "--output=cat"])[1]
                module.fail_json(msg=f"{role}: after {timeout} s, {cause}", log=log.splitlines())
            time.sleep(POLL_SECONDS)
    module.exit_json(changed=False)


if __name__ == "__main__":
    main()
