"""The values `listenHost` and `node.external`."""

import re
import tomllib

from chart import Failed, Machine, eventually, free_ports, render, run


def external(*addresses):
    return {"external": {"type": "LoadBalancer", "addresses": addresses}}


HOSTS = ["a.example", "192.0.2.1", "[2001:db8::1]"]
node = external(*(f"{host}:6379" for host in HOSTS)) | {"ports": {"sentinel": 26379}}
objects = render({"listenHost": "::", "node": node, "syncer": {"replicas": 1}})
assert "0.0.0.0" not in str(objects)
for ordinal, host in enumerate(HOSTS):
    pod = f"db-node-{ordinal}"
    config = tomllib.loads(objects["ConfigMap", "db-node"]["data"][f"{pod}.toml"])
    assert config["listen"]["http"] == "[::]:7501"
    assert config["advertise"]["resp"] == f"{host}:6379"
    assert config["advertise"]["cluster_resp"] == f"{host}:6380"
    assert config["advertise"]["rpc"].startswith(pod)
    service = objects["Service", f"{pod}-external"]["spec"]
    assert list(service["selector"].values()) == [pod]
    assert [it["port"] for it in service["ports"]] == [6379, 6380, 26379, 26380]

# After `helm upgrade --reuse-values`, the defaults of newer keys are missing.
objects = render({"listenHost": None, "updater": None, "node": {"external": None}})
assert objects["StatefulSet", "db-node"] == render({})["StatefulSet", "db-node"]

for values, reason in [
    ({"listenHost": "0.0.0.0:80"}, "without a port"),
    ({"node": external("a:1")}, "one address for each node"),
    ({"node": external("a:1", "b", "c:1")}, "b is not host:port"),
    ({"node": external("a:1", "a:1", "c:1")}, "twice"),
    ({"node": node | {"config": 'advertise.resp = "lb:1"'}}, "would replace"),
]:
    try:
        render(values)
    except Failed as error:
        assert reason in str(error), error
    else:
        raise AssertionError(f"accepted: {values}")

with Machine() as machine:
    ports = free_ports("resp", "clusterResp", "rpc", "http", "sentinel")
    objects = render({
        "listenHost": "::1",
        "node": external(f"localhost:{ports['resp']}") | {"replicas": 1, "ports": ports},
        "pd": {"ports": free_ports("rpc", "http"), "bootstrap": {"nodes": 1, "replicas": 1}},
    })
    assert "updateStrategy" not in objects["StatefulSet", "db-node"]["spec"], "it never gets a yes"
    for name in ["db-pd", "db-node"]:
        config = objects["ConfigMap", name]["data"][f"{name}-0.toml"]
        machine.serve(f"{name}-0", re.sub(r"[-.\w]+\.cluster\.local", "[::1]", config))

    def call(port, line):
        return run("redis-cli", "-h", "::1", "-p", str(ports[port]), *line.split()).split()

    eventually("the node serves", lambda: call("resp", "SET a 1") == ["OK"])
    master = call("sentinel", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    assert master == ["localhost", str(ports["resp"])], master
