"""What nodes do in Kubernetes, for pods of this chart: runs each with the real `ottla`, on a host of its own.

It gives pods a node and volumes, tells the API server how they are, and ends them as a kubelet does. Names resolve for what may be there:
the cluster's DNS is a file here.
"""

import collections
import contextlib
import datetime
import threading
import time
import urllib.error

import yaml

from harness import chart
from harness.cluster import ADDRESS, DOMAIN, Hosts
from harness.pod import Pod, PodError

NODES = 5
BROKERS, CONTROLLERS = 5, 3
LOOK_S = 0.3
# What the registry has.
IMAGE = f"ottla:{yaml.safe_load((chart.CHART / 'Chart.yaml').read_text())['appVersion']}"
# Before what ended by itself is started for a second time, or more often.
BACK_OFF_S = 10
PODS = f"/api/v1/namespaces/{chart.NAMESPACE}/pods"
SERVICES = f"/api/v1/namespaces/{chart.NAMESPACE}/services"
CLAIMS = f"/api/v1/namespaces/{chart.NAMESPACE}/persistentvolumeclaims"


def now():
    return datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")


def addresses():
    """Of all pods that there may be; the Service in front of the brokers is the first of them."""
    brokers = {f"ottla-{i}.ottla-headless.{DOMAIN}": ADDRESS.format(1 + i) for i in range(BROKERS)}
    controllers = {f"ottla-controller-{i}.ottla-controller-headless.{DOMAIN}": ADDRESS.format(101 + i) for i in range(CONTROLLERS)}
    return brokers | controllers | {f"ottla.{DOMAIN}": ADDRESS.format(1)}


class Kubelet:
    def __init__(self, kubernetes, folder):
        self.api, self.folder = kubernetes, folder
        self.hosts = Hosts(folder, addresses())
        self.running = {}
        self.services = {}
        self.others = iter(range(201, 250))
        self.ended = threading.Event()
        self.failure = None
        self.thread = threading.Thread(target=self._run)

    def start(self):
        for name, is_default in (("disk", True), ("fixed", False)):
            self.api.create("/apis/storage.k8s.io/v1/storageclasses", {
                "metadata": {"name": name, "annotations": {"storageclass.kubernetes.io/is-default-class": str(is_default).lower()}},
                "provisioner": "tests/disk",
                "allowVolumeExpansion": is_default,
            })
        for index in range(NODES):
            name = f"node-{index}"
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{index % 3}"}
            self.api.create("/api/v1/nodes", {"metadata": {"name": name, "labels": labels}})
            room = {"cpu": "16", "memory": "64Gi", "pods": "50"}
            ready = {"type": "Ready", "status": "True", "reason": "Tests", "message": "", "lastTransitionTime": now()}
            self.api.patch(f"/api/v1/nodes/{name}/status", {"status": {"capacity": room, "allocatable": room, "conditions": [ready]}})
            # Nobody else takes away what a new node begins with.
            self.api.call("PATCH", f"/api/v1/nodes/{name}", {"spec": {"taints": None}}, kind="application/merge-patch+json")
        self.thread.start()

    def _run(self):
        try:
            while not self.ended.wait(LOOK_S):
                self._provide_volumes()
                pods = {pod["metadata"]["uid"]: pod for pod in self.api.call("GET", PODS)["items"]}
                self.services = self._worker_services(pods.values())
                for uid, pod in pods.items():
                    if not pod["spec"].get("nodeName"):
                        self._schedule(pod, pods.values())
                    elif uid not in self.running:
                        self.running[uid] = Life(self, pod)
                    elif "deletionTimestamp" in pod["metadata"]:
                        self.running[uid].is_deleted.set()
        except Exception as error:  # whoever waits for a pod must hear of it
            self.failure = error
            raise

    def _worker_services(self, pods):
        """{DNS name: address} of the workers' Services. Each leads to its oldest ready pod, the worst choice during a rollout."""
        ready = [pod for pod in pods if any(status["ready"] for status in pod["status"].get("containerStatuses", []))]
        ready = [pod for pod in ready if "deletionTimestamp" not in pod["metadata"]]
        ready.sort(key=lambda pod: pod["metadata"]["creationTimestamp"], reverse=True)
        return {
            f"{service['metadata']['name']}.{DOMAIN}": pod["status"]["podIP"]
            for service in self.api.call("GET", SERVICES)["items"]
            for pod in ready
            if "-connect" in service["metadata"]["name"] and service["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
        }

    def _schedule(self, pod, others):
        """To the node with the fewest pods, of those that are not drained."""
        taken = [other["spec"].get("nodeName") for other in others]
        nodes = [node for node in self.api.call("GET", "/api/v1/nodes")["items"] if not node["spec"].get("unschedulable")]
        name = min((node["metadata"]["name"] for node in nodes), key=taken.count)
        binding = {"metadata": {"name": pod["metadata"]["name"]}, "target": {"kind": "Node", "name": name}}
        self.api.create(f"{PODS}/{pod['metadata']['name']}/binding", binding)
        pod["spec"]["nodeName"] = name  # for the next one of this look

    def _provide_volumes(self):
        """A volume for each claim, as large as it asks for."""
        for claim in self.api.call("GET", CLAIMS)["items"]:
            path, wanted = f"{CLAIMS}/{claim['metadata']['name']}", claim["spec"]["resources"]["requests"]
            if not claim["spec"].get("volumeName"):
                self.api.patch(path, {"spec": {"volumeName": claim["metadata"]["uid"]}})
            if claim["status"].get("capacity") != wanted:
                self.api.patch(f"{path}/status", {"status": {"phase": "Bound", "capacity": wanted}})

    def volume(self, claim):
        return self.folder / f"volume-{claim['metadata']['uid']}"

    def address(self, name):
        """What DNS says of a pod that has a name there; any other one for a job."""
        known = [address for host, address in self.hosts.names.items() if host.startswith(f"{name}.") and "-headless." in host]
        return known[0] if known else ADDRESS.format(next(self.others))

    def config_maps(self):
        found = self.api.call("GET", f"/api/v1/namespaces/{chart.NAMESPACE}/configmaps")["items"]
        return {config_map["metadata"]["name"]: config_map.get("data", {}) for config_map in found}

    def log(self, job):
        """What the last pod of a job has said."""
        return max(self.folder.glob(f"{job}-*/log"), key=lambda file: file.stat().st_mtime).read_text()

    def stop(self):
        self.ended.set()
        self.thread.join()
        for life in self.running.values():
            life.end()
        self.hosts.close()


class Life:
    """Of one pod, in a thread of its own."""

    def __init__(self, kubelet, found):
        self.kubelet, self.api = kubelet, kubelet.api
        self.name, self.uid, self.spec = found["metadata"]["name"], found["metadata"]["uid"], found["spec"]
        self.path = f"{PODS}/{self.name}"
        self.zone = found["metadata"]["labels"].get("topology.kubernetes.io/zone", "")
        self.began, self.restarts = now(), 0
        self.is_deleted, self.is_over = threading.Event(), threading.Event()
        self.thread = threading.Thread(target=self._run)
        self.thread.start()

    def _run(self):
        try:
            self._live()
        except Exception as error:
            self.kubelet.failure = error
            raise

    def _live(self):
        kubelet = self.kubelet
        address = kubelet.address(self.name)
        host = f"{self.name}-{self.uid}"
        network = kubelet.hosts.add(host, address)
        claims = [volume["persistentVolumeClaim"]["claimName"] for volume in self.spec.get("volumes", []) if "persistentVolumeClaim" in volume]
        volumes = [kubelet.volume(self.api.call("GET", f"{CLAIMS}/{claim}")) for claim in claims]
        self.pod = pod = Pod(
            self.name, self.spec, kubelet.folder / host, config_maps=kubelet.config_maps(), zone=self.zone, network=network,
            address=address, data=volumes[0] if volumes else None,
        )
        try:
            if pod.container["image"] != IMAGE:
                self._tell(pod, "Pending", waits="ImagePullBackOff")
                self.is_deleted.wait()
            else:
                pod.start()
                self._tell(pod, "Running")
                self._watch(pod)
                if not self.is_over.is_set() and pod.process.poll() is None:
                    pod.terminate()
        finally:
            pod.kill()
            kubelet.hosts.remove(network)
        if not self.is_over.is_set():
            try:
                self.api.call("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})
            except urllib.error.HTTPError as error:
                # The API server deletes a finished pod itself, and its name can then be reused.
                if error.code not in (404, 409):
                    raise

    def _watch(self, pod):
        """Until it is to end. A container that ends or hangs is started again, unless it is a job's."""
        health, services = Health(pod), {}
        while not self.is_deleted.wait(LOOK_S):
            config_maps = self.kubelet.config_maps()
            if config_maps != pod.config_maps:
                pod.update(config_maps)
            if self.spec["restartPolicy"] == "Never" and services != self.kubelet.services:
                services = self.kubelet.services
                pod.resolve(services)
            code, was_ready = pod.process.poll(), health.is_ready
            if code is not None and self.spec["restartPolicy"] == "Never":
                self._tell(pod, "Failed" if code else "Succeeded", code=code)
                self.is_deleted.wait()
            elif code is not None or not health.look():
                self._restart(pod)
                health = Health(pod)
            elif health.is_ready != was_ready:
                self._tell(pod, "Running", ready=health.is_ready)

    def _restart(self, pod):
        if pod.process.poll() is None:
            with contextlib.suppress(PodError):  # it is killed, as what hangs must be
                pod.terminate(pod.container["livenessProbe"]["terminationGracePeriodSeconds"])
        elif self.restarts:
            self._tell(pod, "Running")  # not ready meanwhile
            self.is_deleted.wait(BACK_OFF_S)
        self.restarts += 1
        pod.start()
        self._tell(pod, "Running")

    def _tell(self, pod, phase, *, ready=False, code=None, waits=None):
        state = {"waiting": {"reason": waits}} if waits else {"running": {"startedAt": self.began}}
        if code is not None:
            state = {"terminated": {"exitCode": code, "startedAt": self.began, "finishedAt": now()}}
        is_ready = str(ready)
        status = {
            "name": pod.container["name"], "ready": ready, "started": code is None and not waits, "restartCount": self.restarts, "state": state,
            "image": pod.container["image"], "imageID": "",
        }
        conditions = [{"type": kind, "status": is_ready, "lastTransitionTime": now()} for kind in ("Ready", "ContainersReady")]
        self.api.patch(f"{self.path}/status", {"status": {
            "phase": phase, "podIP": pod.address, "podIPs": [{"ip": pod.address}], "startTime": self.began,
            "conditions": conditions, "containerStatuses": [status],
        }})

    def end(self):
        """With the whole cluster: nobody is told."""
        self.is_over.set()
        self.is_deleted.set()
        self.thread.join()


class Health:
    """Of one process: its container's probes, asked as often and believed as soon as the manifest says."""

    def __init__(self, pod):
        self.pod = pod
        self.has_started, self.is_ready = "startupProbe" not in pod.container, False
        self.due, self.failures = collections.Counter(), collections.Counter()

    def look(self):
        """False once the process is to be ended."""
        for which in ("livenessProbe", "readinessProbe") if self.has_started else ("startupProbe",):
            probe = self.pod.container.get(which)
            if not probe or time.monotonic() < self.due[which]:
                continue
            self.due[which] = time.monotonic() + probe["periodSeconds"]
            answers = self.pod.probe(which)
            self.failures[which] = 0 if answers else self.failures[which] + 1
            has_failed = self.failures[which] >= probe["failureThreshold"]
            if which == "readinessProbe":
                self.is_ready = answers or (self.is_ready and not has_failed)
            elif has_failed:
                return False
            self.has_started = self.has_started or answers
        return True
