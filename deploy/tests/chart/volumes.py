"""Growing volumes by the manual's commands, with real controllers, nodes and updater.

No storage driver runs: the test binds the claims, and checks the sizes that they request.
Further arguments go to `helm install`: `--server-side=false` makes it patch as Helm 3 does.
"""

import json
import os
import re
import signal
import sys
from functools import partial

from chart import CHART, HELM, MANUAL, PATIENCE_SECONDS, Machine, eventually, free_ports, refused
from cluster import CORE, UPDATER, IdleKubelet, Kubernetes

SETS = "/apis/apps/v1/namespaces/default/statefulsets"
CLAIMS = f"{CORE}/persistentvolumeclaims"
CLASSES = "/apis/storage.k8s.io/v1/storageclasses"
WAIT = ["--wait", f"--timeout={PATIENCE_SECONDS}s"]
COMMANDS = re.search(r"(?s)## Grow volumes\n.*?```sh\n(.*?)```", MANUAL.read_text())[1]
PATCH, DELETE, UPGRADE = COMMANDS.split("&&\n")
# The release, role and values of each StatefulSet with volumes, besides that of the nodes.
OTHERS = [("db", "pd", "pd"), ("db", "syncer", "syncer"), ("db", "tools", "tools"),
          ("db", "archiver-main", "archivers.main"), ("db", "exporter-main", "exporters.main"),
          ("vote", "witness", "witness")]
REAL = ["db-node", "db-pd", "db-updater", "db-prepare"]
VALUES = {
    "node": {"ports": free_ports("resp", "clusterResp", "rpc", "http")},
    "pd": {"ports": free_ports("rpc", "http"), "bootstrap": {"databases": 1}},
    "syncer": {"replicas": 1},
    "archivers": {"main": {}, "remote": {"out": "s3://b"}},
    "exporters": {"main": {}, "shared": {"storage": {"existingClaim": "shared"}}},
    "tools": {"enabled": True},
}


def upgrade(*options, release="db", values=None):
    kubernetes.helm("upgrade", release, CHART, "--reuse-values", "-f-", *options,
                    values=values or {})


def items(path):
    return {it["metadata"]["name"]: it for it in kubernetes.call("GET", path)["items"]}


def sizes(name):
    """What the template and the claims of a StatefulSet request."""
    claims = [it for claim, it in items(CLAIMS).items() if claim.startswith(f"data-{name}-")]
    claims = items(SETS)[name]["spec"]["volumeClaimTemplates"] + claims
    return [it["spec"]["resources"]["requests"]["storage"] for it in claims]


def settles():
    def is_settled(it):
        status, replicas = it["status"], it["spec"]["replicas"]
        return (status.get("observedGeneration") == it["metadata"]["generation"]
                and status.get("updatedReplicas") == status.get("availableReplicas") == replicas)

    eventually("all pods are up to date", lambda: all(map(is_settled, items(SETS).values())))


def keeps_pods(action):
    before = kubernetes.uids()
    action()
    settles()
    changed = before.items() ^ kubernetes.uids().items()
    assert not changed, changed


def install():
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    kubernetes.call("POST", CLASSES, {
        "metadata": {"name": "disk", "annotations": default}, "provisioner": "example.com/disk"})
    kubernetes.helm("install", "db", CHART, "-f-", *sys.argv[2:], values=VALUES)
    kubernetes.helm("install", "vote", CHART, "--set=witness.enabled=true,witness.id=100",
                    *sys.argv[2:])
    # This revision has the updater's hook, which a rollback to it runs again.
    upgrade("--set=updater.enabled=true", *WAIT)
    settles()
    for claim in items(CLAIMS):
        kubernetes.call("PATCH", f"{CLAIMS}/{claim}/status", {"status": {"phase": "Bound"}})


def another_size_is_refused_before_anything_changes():
    def state():
        maps = {name: it["data"] for name, it in items(f"{CORE}/configmaps").items()}
        return maps, kubernetes.helm("history", "db")

    before = state()
    for size, message in [
        ("40Gi", "grow the volumes of db-node from 20Gi to 40Gi"), ("1Ti", "grow"),
        ("21474836481", "grow"), ("22G", "grow"), ("21G", "cannot shrink"),
        ("900Mi", "cannot shrink from 20Gi to 900Mi"), ("40GB", "not a size"),
    ]:
        option = f"--set=cluster.datacenter=other,node.storage.size={size}"
        refused(partial(upgrade, option), message, "docs/operate/kubernetes.md#grow-volumes")
    refused(lambda: upgrade("--set=client.storage.size=1Ti,pd.storage.size=1Ti"),
            "db-pd", "db-archiver-main", "db-exporter-main", "db-tools")
    assert state() == before


def the_same_size_in_other_units_is_accepted():
    for size in ["20480Mi", "21.47483648G", "0.01953125Ti", "21474836480000m", 20 << 30, "20Gi"]:
        upgrade(values={"node": {"storage": {"size": size}}})


def a_class_without_expansion_stops_the_commands():
    refused(lambda: kubernetes.shell(COMMANDS), "must support resize")
    assert sizes("db-node") == ["20Gi"] * 4
    kubernetes.call("PATCH", f"{CLASSES}/disk", {"allowVolumeExpansion": True})


def the_commands_can_be_interrupted_and_repeated():
    eventually("the claims are patched", lambda: kubernetes.shell(PATCH))
    refused(lambda: kubernetes.shell(UPGRADE), "--cascade=orphan")
    kubernetes.shell(f"{PATCH} && {DELETE}")
    log = machine.dir / f"{UPDATER}.log"
    eventually("the updater misses the StatefulSet", lambda: "NotFound" in log.read_text())
    for _ in range(2):
        kubernetes.shell(COMMANDS)
        assert sizes("db-node") == ["40Gi"] * 4
    refused(lambda: upgrade("--set=node.storage.size=20Gi"), "set its storage.size to 40Gi")


def helm_can_be_interrupted():
    for interruption in [signal.SIGINT, signal.SIGKILL]:
        kubernetes.shell(DELETE)
        # So that Helm is still waiting when the signal arrives.
        kubelet.ailing.add("db-tools-0")
        kubernetes.kubectl("wait", "--for=condition=Ready=False", "pod/db-tools-0", WAIT[1])
        helm = machine.start("helm", HELM, kubernetes.config, "upgrade", "db", CHART,
                             "--reuse-values", *WAIT)
        eventually("the StatefulSet is back", lambda: "db-node" in items(SETS))
        helm.send_signal(interruption)
        assert helm.wait()
        kubelet.ailing.clear()
        if interruption == signal.SIGKILL:
            refused(lambda: kubernetes.shell(COMMANDS), "in progress")
            kubernetes.helm("rollback", "db")
        kubernetes.shell(COMMANDS)


def only_a_missing_statefulset_needs_the_permission_to_read_pods():
    kubernetes.kubectl("create", "role", "deployer", "--verb=*", "--resource",
                       "statefulsets,services,configmaps,secrets,poddisruptionbudgets")
    kubernetes.kubectl("create", "rolebinding", "deployer", "--role=deployer", "--user=deployer")
    limited = partial(upgrade, "--kube-as-user=deployer", release="vote")
    eventually("the role suffices", lambda: limited() is None)
    kubernetes.shell(DELETE.replace("db-node", "vote-witness"))
    refused(limited, 'cannot get resource "pods"')
    upgrade(release="vote")


def an_upgrade_is_refused_until_the_deletion_ends():
    def hold(*finalizers):
        kubernetes.call("PATCH", f"{SETS}/db-node", {"metadata": {"finalizers": finalizers}})

    hold("example.com/slow")
    kubernetes.shell(f"{DELETE} --wait=false")
    refused(lambda: kubernetes.shell(UPGRADE), "db-node is still being deleted")
    eventually("the pods are orphans",
               lambda: "orphan" not in items(SETS)["db-node"]["metadata"]["finalizers"])
    hold()
    kubernetes.shell(COMMANDS)


def every_other_role_grows():
    for release, role, key in OTHERS:
        def adapted(text, release=release, role=role, key=key):
            text = text.replace("node.storage", f"{key}.storage")
            return re.sub(r"\bdb\b", release, text).replace("node", role)

        refused(partial(kubernetes.shell, adapted(UPGRADE)), f"volumes of {release}-{role} from")
        kubernetes.shell(adapted(COMMANDS))
        assert sizes(f"{release}-{role}") == ["40Gi"] * 2


def a_rollback_to_the_old_size_needs_the_deletion():
    refused(lambda: kubernetes.helm("rollback", "db", "2"), "Forbidden")
    kubernetes.shell(DELETE)
    kubernetes.helm("rollback", "db", "2", *WAIT)
    assert sizes("db-node") == ["20Gi"] + ["40Gi"] * 3
    kubernetes.shell(COMMANDS)


def restart(*names):
    kubernetes.kubectl("rollout", "restart", "statefulset", *names)
    settles()


def growing_after_a_rollout_restart_does_not_undo_it():
    kubernetes.shell(COMMANDS.replace("40Gi", "50Gi"))
    every_other_role_grows()
    upgrade()


def later_changes_still_work():
    restart("db-tools")
    upgrade()
    if not sys.argv[2:]:
        refused(lambda: kubernetes.helm("rollback", "db"), "conflict", "restartedAt")
        kubernetes.helm("rollback", "db", "--force-conflicts")
    upgrade("--set=node.replicas=4", *WAIT)
    assert sizes("db-node") == ["50Gi"] * 5
    upgrade("--set=image.tag=next")
    assert "flotilla:next" in json.dumps(items(SETS)["db-node"]["spec"])


os.environ["HELM_MAX_HISTORY"] = "0"
with Machine() as machine:
    kubernetes = Kubernetes(machine)
    with IdleKubelet(machine, kubernetes, *REAL) as kubelet:
        install()
        another_size_is_refused_before_anything_changes()
        keeps_pods(the_same_size_in_other_units_is_accepted)
        a_class_without_expansion_stops_the_commands()
        keeps_pods(the_commands_can_be_interrupted_and_repeated)
        keeps_pods(helm_can_be_interrupted)
        keeps_pods(only_a_missing_statefulset_needs_the_permission_to_read_pods)
        keeps_pods(an_upgrade_is_refused_until_the_deletion_ends)
        keeps_pods(a_rollback_to_the_old_size_needs_the_deletion)
        restart("db-node", "db-tools")
        keeps_pods(growing_after_a_rollout_restart_does_not_undo_it)
        later_changes_still_work()
