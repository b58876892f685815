"""Ansible filters: the automatic home that the topology file selects, and a new region's votes.

All take the output of `flotilla status --json`. The voters keep the record of a namespace after
`--manual`, so a database without one has never had a policy. Only such a database gets one.
"""

from __future__ import annotations

from itertools import groupby
from typing import Any

DATABASES = ["default", *map(str, range(1, 16))]


def maps_of(status: Any) -> list[Any]:
    return [cluster["map"] for cluster in status["clusters"]]


def knows_policies(status: Any) -> bool:
    """Whether every PD has answered. One without homes is not asked for its policies."""
    return not status["silent"] and all(
        it["namespaces"] and (not it.get("homes") or status["failover"][it["name"]] is not None)
        for it in maps_of(status)
    )


def records_of(status: Any) -> dict[str, Any]:
    """The latest policy of each namespace that has ever had one."""
    records = [it for view in status["failover"].values() if view for it in view["namespaces"]]
    records.sort(key=lambda it: it["version"])
    return {it["namespace"]: it for it in records}


def policies_of(status: Any) -> dict[str, bool]:
    """For each namespace that has ever had a policy, whether its latest one meets an RPO of 0."""
    records = records_of(status)
    return {name: it["automatic"] and it["wait_regions"] > 0 for name, it in records.items()}


def homes_of(status: Any) -> dict[str, str]:
    """The latest home of each namespace that has one."""
    assignments = sorted(
        (it["home"]["epoch"], it["home"]["cluster"], namespace["name"], it["name"])
        for map_ in maps_of(status)
        for it in map_.get("homes", [])
        for namespace in map_["namespaces"]
        if namespace["id"] == it["namespace"]
    )
    return {namespace: home for _, _, namespace, home in assignments}


def lacking_voters(status: Any) -> dict[str, str]:
    """The home of each automatic namespace of which some cluster is not a voter."""
    clusters, homes = {it["cluster"] for it in maps_of(status)}, homes_of(status)
    return {
        name: homes[name]
        for name, it in records_of(status).items()
        # A witness may remember a namespace that this deployment does not have.
        if it["automatic"] and name in homes and clusters - {voter["id"] for voter in it["voters"]}
    }


def is_protected(status: Any) -> bool:
    """Whether every cluster is a voter, and each automatic home says that it could fail over."""
    if not knows_policies(status) or lacking_voters(status):
        return False
    homes = homes_of(status)
    return all(
        it["adopted"] and it["leased"] and not it["obstacle"]
        for cluster, view in status["failover"].items()
        for it in (view["namespaces"] if view else [])
        if it["automatic"] and homes.get(it["namespace"]) == cluster
    )


def home_plan(status: Any, first_home: str) -> dict[str, Any]:
    """The arguments of each command to run, and the namespaces that then still miss the RPO."""
    policies, homes = policies_of(status), homes_of(status)
    namespaces = [it for map_ in maps_of(status) for it in map_["namespaces"]]
    # The staging namespace of a split serves no client.
    namespaces = [it for it in namespaces if "split" not in it]
    names = dict.fromkeys(it["name"] for it in namespaces)
    # An unsynced `default` is not skipped: the command then fails the run, with its reason.
    local = {it["name"] for it in namespaces if not it["synced"]} - {"default"}
    shared_home = next((homes[name] for name in DATABASES if name in homes), first_home)

    def target(name: str) -> str | None:
        is_eligible = name not in local and policies.get(name, True)
        return homes.get(name, shared_home) if is_eligible else None

    commands = []
    covered = {name for name, is_met in policies.items() if is_met}
    # Databases that one command names fail over together. After an interruption, the command
    # therefore also names those that have the policy already.
    for home, group in groupby((name for name in DATABASES if name in names), target):
        run = list(group)
        if home is not None and not covered.issuperset(run):
            numbers = f"{DATABASES.index(run[0])}-{DATABASES.index(run[-1])}"
            commands.append(["namespace", "home", numbers, home, "--auto", "--wait-regions=1"])
            covered.update(run)
    return {"commands": commands, "uncovered": [name for name in names if name not in covered]}


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {
            "flotilla_knows_policies": knows_policies,
            "flotilla_lacking_voters": lacking_voters,
            "flotilla_is_protected": is_protected,
            "flotilla_home_plan": home_plan,
        }
