"""Kubernetes on loopback: its real API server and controllers, and a stand-in for the kubelet."""

import json
import os
import re
import secrets
import shutil
import ssl
import subprocess
import threading
import time
from http.client import HTTPConnection, HTTPSConnection

from chart import BINARY, DEPLOY, HELM, POLL_SECONDS, PROGRAMS, Failed, eventually, free_ports, run

CORE = "/api/v1/namespaces/default"
UPDATER = "db-updater-0"


class Kubernetes:
    def __init__(self, machine, *controller_options):
        ports = free_ports("etcd", "peer", "api")
        self.port, self.token = ports["api"], secrets.token_hex()
        self.ca, key = machine.dir / "ca.crt", machine.dir / "api.key"
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=api",
            "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", self.ca)
        etcd, peer = (f"http://127.0.0.1:{ports[it]}" for it in ["etcd", "peer"])
        machine.start(
            "etcd", "etcd", f"--data-dir={machine.dir}/etcd", f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}", f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}")
        tokens = machine.write("tokens", f"{self.token},admin,admin,system:masters")
        machine.start(
            "api", PROGRAMS / "kube-apiserver", f"--etcd-servers={etcd}",
            "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            f"--secure-port={self.port}", "--endpoint-reconciler-type=none",
            f"--tls-cert-file={self.ca}", f"--tls-private-key-file={key}",
            f"--token-auth-file={tokens}", "--authorization-mode=RBAC",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            "--service-account-issuer=test")
        server = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.ca)}
        self.config = "--kubeconfig=" + str(machine.write("kubeconfig", json.dumps({
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        })))
        os.environ["KUBECACHEDIR"] = str(machine.dir / "cache")
        eventually("the API server is up", lambda: self.call("GET", CORE))
        machine.start(
            "controllers", PROGRAMS / "kube-controller-manager", self.config, "--secure-port=0",
            "--leader-elect=false", *controller_options,
            "--controllers=statefulset,disruption,serviceaccount,garbagecollector")

    def call(self, method, path, body=None):
        context = ssl.create_default_context(cafile=self.ca)
        connection = HTTPSConnection("127.0.0.1", self.port, context=context, timeout=30)
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        connection.request(method, path, body and json.dumps(body), headers)
        reply = connection.getresponse()
        if reply.status >= 300:
            raise Failed(reply.read().decode())
        return json.load(reply)

    def pods(self):
        return {it["metadata"]["name"]: it for it in self.call("GET", f"{CORE}/pods")["items"]}

    def kubectl(self, *words):
        return run(PROGRAMS / "kubectl", self.config, *words)

    def helm(self, *words, values=None):
        return run(HELM, self.config, *words, stdin=json.dumps(values))

    def shell(self, commands):
        """Runs commands of the manual, at the root of the checkout."""
        return run("env", "-C", DEPLOY.parent, self.config.replace("--kubeconfig", "KUBECONFIG"),
                   f"PATH={PROGRAMS}:{HELM.parent}:{os.defpath}", "bash", "-c", commands)

    def uids(self):
        """The pods that are not terminating."""
        pods = {name: it["metadata"] for name, it in self.pods().items()}
        return {name: it["uid"] for name, it in pods.items() if "deletionTimestamp" not in it}


def address(pod):
    _, role, ordinal = pod.split("-")
    return f"127.0.{int(role == 'node')}.{int(ordinal) + 1}"


def resolved(text):
    return re.sub(r"([-\w]+)\.[-.\w]+\.cluster\.local", lambda it: address(it[1]), text)


class Kubelet:
    """Runs each pod as a process, probes it, and stops it when the pod is deleted."""

    def __init__(self, machine, kubernetes):
        self.machine, self.kubernetes = machine, kubernetes
        self.processes = {}
        # Pods that crash, and pods whose status is no longer reported, as on a lost machine.
        self.crashing, self.silent = set(), set()
        # Pods that fail their probe until they are replaced.
        self.ailing = set()
        # The nodes that were deleted, each with the other nodes that were not ready then.
        self.stops = []
        self.ready, self.terminating = set(), set()
        self.environments = {}
        self.done = threading.Event()
        self.thread = threading.Thread(target=self.loop)

    def __enter__(self):
        (self.machine.dir / "flotilla").symlink_to(BINARY)
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.done.set()
        self.thread.join()

    def loop(self):
        while not self.done.wait(POLL_SECONDS):
            pods = self.kubernetes.pods()
            for name, pod in pods.items():
                try:
                    self.sync(name, pod, {it for it in pods if "node" in it})
                except Failed as error:
                    print(f"{name} will be tried again: {error}")

    def sync(self, name, pod, nodes):
        call, path, uid = self.kubernetes.call, f"{CORE}/pods/{name}", pod["metadata"]["uid"]
        process, container = self.processes.get(name), pod["spec"]["containers"][0]
        if "deletionTimestamp" in pod["metadata"]:
            if uid not in self.terminating:
                self.terminating.add(uid)
                self.ready.discard(name)
                self.ailing.discard(name)
                if name in nodes:
                    self.stops.append((name, nodes - self.ready - {name}))
                if process:
                    process.terminate()
            if not process or process.poll() is not None:
                self.processes.pop(name, None)
                call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
            return
        if pod["status"]["phase"] in ["Succeeded", "Failed"]:
            return
        if "nodeName" not in pod["spec"]:
            call("POST", f"{path}/binding", {"metadata": {"name": name}, "target": {"name": name}})
        if name in self.crashing or name in self.silent:
            if process:
                self.processes.pop(name).kill()
                process.wait()
            process = None
        elif not process:
            process = self.processes[name] = self.start(name, pod)
        if "helm.sh/hook" in pod["metadata"]["annotations"]:
            phase = "Failed" if self.processes.pop(name).wait() else "Succeeded"
            call("PATCH", f"{path}/status", {"status": {"phase": phase}})
            return
        runs = bool(process) and process.poll() is None
        ready = runs and name not in self.ailing and self.probe(name, container)
        (self.ready.add if ready else self.ready.discard)(name)
        old = pod["status"].get("containerStatuses", [{}])[0]
        if name not in self.silent and (old.get("ready"), old.get("started")) != (ready, runs):
            now = time.strftime("%FT%TZ", time.gmtime())
            state = {"running": {}} if runs else {"waiting": {"reason": "CrashLoopBackOff"}}
            call("PATCH", f"{path}/status", {"status": {
                "phase": "Running",
                "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": now},
                               {"type": "PodScheduled", "status": "True"}],
                "containerStatuses": [
                    {"name": container["name"], "ready": ready, "started": runs, "state": state}],
            }})

    def start(self, name, pod):
        machine, container = self.machine, pod["spec"]["containers"][0]
        source = next(it["configMap"]["name"] for it in pod["spec"]["volumes"] if "configMap" in it)
        files = self.kubernetes.call("GET", f"{CORE}/configmaps/{source}")["data"]
        if container["name"] != "updater":
            config = resolved(files[f"{name}.toml"]).replace("0.0.0.0", address(name))
            return machine.serve(name, config)
        assert pod["spec"]["automountServiceAccountToken"]
        account = pod["spec"]["serviceAccountName"]
        (machine.dir / name).mkdir(exist_ok=True)
        shutil.copy(self.kubernetes.ca, machine.dir / name)
        machine.write(f"{name}/token", self.kubernetes.kubectl("create", "token", account))
        machine.write(f"{name}/namespace", "default")
        script = re.sub(r"(?m)^ACCOUNT=.*", f"ACCOUNT={machine.dir / name}", files["updater"])
        machine.write(f"{name}/updater", script)
        own = {it["name"]: resolved(it["value"]) for it in container["env"]}
        env = self.environments[name] = own | {
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": str(self.kubernetes.port),
            "PATH": f"{machine.dir}:{os.defpath}",
        }
        return machine.start(name, *self.mounted(name, container["command"]), env=env)

    def mounted(self, pod, command):
        words = [it.replace("/opt/flotilla", str(self.machine.dir / pod)) for it in command]
        return [shutil.which("bash"), *words]

    def exec(self, command):
        """Whether a command succeeds in the updater's pod."""
        words = self.mounted(UPDATER, command)
        done = subprocess.run(words, env=self.environments[UPDATER], check=False)
        return done.returncode == 0

    def probe(self, name, container):
        probe = container["readinessProbe"]
        if "exec" in probe:
            return self.exec(probe["exec"]["command"])
        port = next(it["containerPort"] for it in container["ports"] if it["name"] == "http")
        connection = HTTPConnection(address(name), port, timeout=probe["timeoutSeconds"])
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status == 200
        except OSError:
            return False


class IdleKubelet(Kubelet):
    """Runs only the pods whose names start with one of `real`. The others idle, and are ready."""

    def __init__(self, machine, kubernetes, *real):
        super().__init__(machine, kubernetes)
        self.real = real

    def start(self, name, pod):
        if name.startswith(self.real):
            return super().start(name, pod)
        return self.machine.start(name, "sleep", "infinity")

    def probe(self, name, container):
        if container["image"].endswith(":wrong"):
            return False
        return not name.startswith(self.real) or super().probe(name, container)
