"""Ansible filters: what a new cluster needs so that all clusters have the same synced namespaces.

Both take the output of `flotilla status --json`.
"""

from __future__ import annotations

from typing import Any

from ansible.errors import AnsibleFilterError


def is_bootstrapped(status: Any) -> bool:
    return not status["silent"] and all(it["map"]["namespaces"] for it in status["clusters"])


def namespace_commands(status: Any, may_enable_sync: bool, declared: list[str]) -> list[list[str]]:
    """The arguments of each `flotilla` command to run."""
    maps = [cluster["map"] for cluster in status["clusters"]]
    # The staging namespace of a split belongs to its cluster alone.
    copies = [it for map_ in maps for it in map_["namespaces"] if "split" not in it]
    synced = dict.fromkeys(it["name"] for it in copies if it["synced"])
    # A database that only the new cluster has is created empty elsewhere, which ends its loading.
    served = {it["name"] for it in copies if not it.get("from_peers")}
    # `namespace apply` copies these, with their declared size limits.
    applied = served.intersection(declared)
    commands, creations = [], []
    for target in maps:
        there = {it["name"]: it["synced"] for it in target["namespaces"]}
        missing = [name for name in synced if name not in there and name not in applied]
        create = ["namespace", "create", f"--cluster={target['name']}", "--like-peers", "--"]
        creations += [[*create, name] for name in missing]
        unsynced = [name for name in synced if name in there and not there[name]]
        if unsynced and not may_enable_sync:
            raise AnsibleFilterError(
                f"cluster {target['name']} does not sync {', '.join(unsynced)}, and turning that "
                "on cannot be undone: run again with -e flotilla_enable_sync=true"
            )
        if unsynced:
            commands.append(["namespace", "sync", f"--cluster={target['name']}", "--", *unsynced])
        # In an entirely new deployment, no cluster has data that the others could wait for.
        if there and not served:
            cluster = f"--cluster={target['name']}"
            commands.append(["namespace", "end-loading", cluster, "--yes", "--", *there])
    # A new copy needs a peer that syncs the namespace already.
    return commands + creations


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {
            "flotilla_is_bootstrapped": is_bootstrapped,
            "flotilla_namespace_commands": namespace_commands,
        }
