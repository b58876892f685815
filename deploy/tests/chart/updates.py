"""The life of a release, with real controllers and real nodes.

Further arguments go to `helm install`: `--server-side=false` makes it patch as Helm 3 does.
"""

import sys

from chart import CHART, PATIENCE_SECONDS, Machine, eventually, free_ports, run
from cluster import UPDATER, Kubelet, Kubernetes, address

NODES = FIRST, SECOND, THIRD = ["db-node-0", "db-node-1", "db-node-2"]
WAIT = ["--wait", f"--timeout={PATIENCE_SECONDS}s"]
ports = free_ports("resp", "clusterResp", "rpc", "http")
values = {
    "node": {"ports": ports},
    "updater": {"enabled": True},
    "pd": {"ports": free_ports("rpc", "http"), "bootstrap": {"databases": 1}},
}


def deploy(*options):
    kubelet.stops.clear()
    kubernetes.helm("upgrade", "--install", "db", CHART, "-f-", *options, values=values)


def restart():
    kubelet.stops.clear()
    kubernetes.kubectl("rollout", "restart", "statefulset", "db-node")


def logs(text):
    eventually(text, lambda: text in (machine.dir / "db-updater-0.log").read_text())


def settles():
    eventually("all nodes are up to date", lambda: kubelet.exec(["/opt/flotilla/updater", "check"]))


def serves():
    command = ["redis-cli", "-h", address(SECOND), "-p", str(ports["resp"]), "SET", "a", "1"]
    eventually("a write succeeds", lambda: run(*command).strip() == "OK")


def lose_first(how):
    how.add(FIRST)
    eventually("the first node is down", lambda: FIRST not in kubelet.ready)


def alone(*nodes):
    return [(node, set()) for node in nodes]


def kubernetes_alone_stops_a_second_node():
    deploy("--set=updater.enabled=false", *WAIT, *sys.argv[2:])
    lose_first(kubelet.crashing)
    restart()
    eventually("a second node stops", lambda: (THIRD, {FIRST}) in kubelet.stops)
    kubernetes.kubectl("wait", "statefulset/db-node", "--for=jsonpath={.status.updatedReplicas}=3",
                       WAIT[1])


def an_upgrade_of_that_release_replaces_only_the_broken_node():
    kubelet.ailing.add(SECOND)
    deploy("--set=image.tag=next")
    logs(f"replacing {FIRST}, which does not run")
    logs(f"NOT ok to stop node `{SECOND}`")
    serves()
    assert [node for node, _ in kubelet.stops] == [FIRST], kubelet.stops
    kubelet.crashing.clear()
    settles()
    logs(f"replacing {SECOND}, which is not ready")
    assert kubelet.stops[2:] == alone(THIRD), kubelet.stops


def a_restart_waits_for_a_node_that_kubernetes_takes_for_ready():
    lose_first(kubelet.silent)
    restart()
    logs(f"NOT ok to stop node `{THIRD}`")
    serves()
    assert not kubelet.stops, kubelet.stops
    # Even two updaters that ask at the same time stop one node at a time.
    twin = machine.start("twin", "bash", machine.dir / UPDATER / "updater", "run",
                         env=kubelet.environments[UPDATER])
    kubelet.silent.clear()
    settles()
    twin.terminate()
    assert [node for node, _ in kubelet.stops] == NODES[::-1], kubelet.stops
    assert kubelet.stops[1:] == alone(SECOND, FIRST), kubelet.stops


def a_bad_configuration_costs_one_node_until_the_rollback():
    deploy("--set=node.config=no_such_key = 1")
    eventually("it is refused", lambda: "no_such_key" in (machine.dir / f"{THIRD}.log").read_text())
    serves()
    kubernetes.helm("rollback", "db", *WAIT)
    assert kubelet.stops == alone(THIRD, THIRD), kubelet.stops
    assert kubelet.ready >= set(NODES), "Helm has not waited"


def a_cold_start_scaling_and_an_uninstall_end():
    def uids():
        return {pod["metadata"]["uid"] for pod in kubernetes.pods().values()}

    # kubectl's own wait can take the new pod of the same name for the old one.
    old = uids()
    kubernetes.kubectl("delete", "pods", "--all", "--wait=false")
    eventually("all pods are new", lambda: not old & uids())
    serves()
    deploy("--set=image.tag=next,node.replicas=4", *WAIT)
    deploy("--set=image.tag=next")
    eventually("the fourth node is gone", lambda: "db-node-3" not in kubernetes.pods())
    assert [node for node, _ in kubelet.stops] == ["db-node-3"], kubelet.stops
    deploy("--set=image.tag=next,updater.enabled=false")
    assert "type: RollingUpdate" in kubernetes.kubectl("get", "statefulset/db-node", "-oyaml")
    eventually("the updater is gone", lambda: "db-updater-0" not in kubernetes.pods())
    deploy("--set=image.tag=next")
    lose_first(kubelet.crashing)
    kubernetes.helm("uninstall", "db")
    eventually("all pods are gone", lambda: not kubernetes.pods())


with Machine() as machine:
    kubernetes = Kubernetes(machine)
    with Kubelet(machine, kubernetes) as kubelet:
        kubernetes_alone_stops_a_second_node()
        an_upgrade_of_that_release_replaces_only_the_broken_node()
        a_restart_waits_for_a_node_that_kubernetes_takes_for_ready()
        a_bad_configuration_costs_one_node_until_the_rollback()
        a_cold_start_scaling_and_an_uninstall_end()
