"""Pods that run but are not ready, with real controllers."""

import re
import time

from chart import CHART, MANUAL, Machine, eventually, refused, render
from cluster import CORE, UPDATER, IdleKubelet, Kubernetes

# The default of Kubernetes 1.35.0 to 1.35.3.
EARLY_1_35 = "--feature-gates=MaxUnavailableStatefulSet=true"


def deploy(release, *options):
    kubernetes.helm("upgrade", "--install", release, CHART, *options)


def evict(pod):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    return kubernetes.call("POST", f"{CORE}/pods/{pod}/eviction", eviction)


def ails(*pods):
    eventually(f"{pods} are ready", lambda: kubelet.ready >= set(pods))
    kubelet.ailing.update(pods)
    kubernetes.kubectl("wait", "--for=condition=Ready=False", "--timeout=120s", "pod", *pods)
    # A budget that still counted these pods as healthy would allow their eviction.
    eventually("no budget is out of date", lambda: all(
        it["status"]["currentHealthy"] == sum(
            pod.startswith(it["metadata"]["name"]) for pod in kubelet.ready)
        for it in kubernetes.call("GET", "/apis/policy/v1/poddisruptionbudgets")["items"]))


def an_only_pod_is_evicted_while_it_is_not_ready():
    deploy("db", "--set=syncer.replicas=1,updater.enabled=true")
    deploy("one", "--set=node.replicas=1,pd.bootstrap.nodes=1,pd.bootstrap.replicas=1")
    deploy("vote", "--set=witness.enabled=true,witness.id=100")
    pods = ["db-pd-0", "db-syncer-0", "one-node-0", "vote-witness-0"]
    ails(*pods)
    for pod in pods:
        evict(pod)


def roles_of_several_pods_keep_their_budget():
    several = render({"syncer": {"replicas": 2}, "pd": {"replicas": 2, "etcdEndpoints": ["e"]}})
    budgets = {name for kind, name in several if kind == "PodDisruptionBudget"}
    assert budgets == {"db-node", "db-pd", "db-syncer"}, budgets
    ails("db-node-0")
    refused(lambda: evict("db-node-1"), "disruption budget")
    kubelet.ailing.clear()


def the_manuals_command_replaces_pods_that_a_rollback_leaves_broken():
    def tags():
        pods = kubernetes.pods()
        return {pods[it]["spec"]["containers"][0]["image"].split(":")[1] if it in pods else None
                for it in ["db-pd-0", UPDATER]}

    remedy = re.search(r"1\.35\.0 to 1\.35\.3[^`]*`(kubectl delete pod [^`]+)`", MANUAL.read_text())
    assert remedy, "the manual names the versions and the command"
    deploy("db", "--reuse-values", "--set=image.tag=wrong")
    eventually("the pods have the wrong tag", lambda: tags() == {"wrong"})
    kubernetes.helm("rollback", "db")
    time.sleep(5)
    assert tags() == {"wrong"}, "Kubernetes has replaced them"
    kubernetes.shell(remedy[1] + " --wait=false")
    eventually("the pods have the old tag", lambda: not tags() & {"wrong", None})
    eventually("they are ready", lambda: kubelet.ready >= {"db-pd-0", UPDATER})


with Machine() as machine:
    kubernetes = Kubernetes(machine, EARLY_1_35)
    with IdleKubelet(machine, kubernetes) as kubelet:
        an_only_pod_is_evicted_while_it_is_not_ready()
        roles_of_several_pods_keep_their_budget()
        the_manuals_command_replaces_pods_that_a_rollback_leaves_broken()
