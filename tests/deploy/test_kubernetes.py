"""The chart in a real Kubernetes: API server and controllers; what nodes do is done by harness/kubelet.py with the real `ottla`."""

import json
import os
import re
import signal
import subprocess
import sys
import urllib.error

import pytest
import test_chart
import test_connect
import test_conventions
import test_hooks
import yaml

from harness import chart, tools
from harness.cluster import DOMAIN, Load, run
from harness.kubelet import IMAGE, Kubelet
from harness.kubernetes import Kubernetes
from harness.pod import isolated
from harness.ports import running, wait_for

pytestmark = [
    pytest.mark.kubernetes,
    pytest.mark.xdist_group("kubernetes"),
    pytest.mark.skipif(not isolated(), reason="hosts of their own need root"),
]

SETS = f"/apis/apps/v1/namespaces/{chart.NAMESPACE}/statefulsets"
WAIT_S = 300
# What restarts every pod.
CHANGED = {"config": {"log.retention.hours": 24}}
# A topic with the given number of replicas.
CREATE = """
import sys
from confluent_kafka.admin import AdminClient, NewTopic
admin = AdminClient({"bootstrap.servers": sys.argv[1]})
admin.create_topics([NewTopic("ledger", 1, int(sys.argv[2]))])["ledger"].result(60)
"""


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    with running(Kubernetes(tmp_path_factory.mktemp("kubernetes"))) as kubernetes:
        yield kubernetes


@pytest.fixture(scope="module")
def kubelet(kubernetes, tmp_path_factory):
    folder = tmp_path_factory.mktemp("nodes")
    for parent in (folder, folder.parent):
        parent.chmod(0o755)
    with running(Kubelet(kubernetes, folder)) as kubelet:
        yield kubelet


@pytest.mark.parametrize("parts", test_chart.ALONE, ids=lambda parts: "+".join(parts) or "default")
def test_the_api_server_takes_every_object(kubernetes, parts):
    objects = chart.render(test_chart.merged(parts), "--skip-tests").values()
    known = [found for found in objects if found["kind"] not in test_chart.OPERATOR_KINDS]
    kubernetes.kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", data=yaml.safe_dump_all(known))


@pytest.mark.parametrize("name", ["ottla", "no", "v1.2"])
def test_the_api_server_takes_all_pod_settings(kubernetes, name):
    objects = chart.render(test_conventions.EVERYTHING, "--skip-tests", release=name).values()
    kubernetes.kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", data=yaml.safe_dump_all(objects))


def test_the_api_server_refuses_what_schemas_do_not(kubernetes):
    (service,) = [found for (kind, name), found in chart.render().items() if (kind, name) == ("Service", "ottla")]
    service["spec"]["ports"][0]["targetPort"] = "-"
    done = kubernetes.kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", data=yaml.safe_dump(service), check=False)
    assert done.returncode != 0 and "targetPort" in done.stderr


class Release:
    """What somebody does with helm and kubectl."""

    def __init__(self, kubernetes, kubelet):
        self.api, self.kubelet, self.hosts = kubernetes, kubelet, kubelet.hosts
        self.bootstrap = f"ottla.{DOMAIN}:9092"

    def install(self, values=None):
        text = self.api.helm("install", "ottla", str(chart.CHART), values=values)
        self.wait()
        return text

    def upgrade(self, values):
        self.api.helm("upgrade", "ottla", str(chart.CHART), f"--timeout={WAIT_S}s", values=values)
        self.wait()

    def uninstall(self):
        self.api.helm("uninstall", "ottla")
        wait_for("no pod", lambda: not self.pods(), WAIT_S)

    def is_rolled_out(self):
        if self.kubelet.failure:
            raise self.kubelet.failure
        for found in self.api.call("GET", SETS)["items"]:
            wanted, status = found["spec"]["replicas"], found["status"]
            counts = {status.get(key, 0) for key in ("replicas", "readyReplicas", "availableReplicas", "updatedReplicas")}
            if counts != {wanted} or status.get("observedGeneration") != found["metadata"]["generation"]:
                return False
        return True

    def wait(self):
        wait_for("a rollout", self.is_rolled_out, WAIT_S)

    def _pods(self):
        """Of brokers and controllers; those of failed jobs and of `helm test` are left for their logs."""
        found = json.loads(self.api.kubectl("get", "pods", "-o", "json").stdout)["items"]
        return [pod for pod in found if pod["metadata"]["labels"]["app.kubernetes.io/name"] != "ottla-admin"]

    def pods(self):
        """{name: uid}"""
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self._pods()}

    def _containers(self):
        """{name of the pod: status of its container}, of pods that have begun."""
        return {pod["metadata"]["name"]: pod["status"]["containerStatuses"][0] for pod in self._pods() if "containerStatuses" in pod["status"]}

    def ready(self):
        return {name for name, container in self._containers().items() if container["ready"]}

    def waiting(self):
        """{name: reason}"""
        states = {name: container["state"] for name, container in self._containers().items()}
        return {name: state["waiting"]["reason"] for name, state in states.items() if "waiting" in state}

    def told(self, metric):
        """The sum of what all pods say."""
        texts = [self.kubelet.running[uid].pod.get("/metrics")[1] for uid in self.pods().values()]
        return sum(int(found) for text in texts for found in re.findall(rf"^{metric} (\d+)$", text, re.M))

    def restarts(self):
        return {name: container["restartCount"] for name, container in self._containers().items()}

    def _claims(self):
        return json.loads(self.api.kubectl("get", "pvc", "-o", "json").stdout)["items"]

    def volumes(self):
        """{name of the claim: volume}"""
        return {claim["metadata"]["name"]: claim["spec"].get("volumeName") for claim in self._claims()}

    def capacities(self):
        return {claim["status"]["capacity"]["storage"] for claim in self._claims()}

    def follow(self, command):
        """Runs what a page says, to the letter."""
        programs = f"{tools.kubectl().parent}:{tools.helm().parent}:{os.environ['PATH']}"
        env = ["env", f"--chdir={tools.ROOT}", f"PATH={programs}", f"KUBECONFIG={self.api.config}"]
        run(*env, "bash", "-o", "pipefail", "-c", command, limit_s=WAIT_S)

    def holders(self, topic=None):
        partitions = self.hosts.partitions(self.bootstrap, topic)
        return {replica["id"] for partition in partitions for replica in partition["replicas"]}

    def is_whole(self):
        partitions = self.hosts.partitions(self.bootstrap)
        return bool(partitions) and all(len(p["isrs"]) == len(p["replicas"]) for p in partitions)

    def records(self, topic):
        return self.hosts.kcat(self.bootstrap, "-C", "-t", topic, "-o", "beginning", "-e", "-q").splitlines()


@pytest.fixture
def release(kubernetes, kubelet):
    release = Release(kubernetes, kubelet)
    yield release
    if kubernetes.helm("list", "--short").strip():
        release.uninstall()
    kubernetes.kubectl("delete", "pvc,jobs,pods", "--all")


def assert_nothing_shown_or_lost(seen):
    assert seen["errors"] == [] and seen["left"] == 0 and seen["acknowledged"] == seen["sent"]
    assert seen["missing"] == [] and seen["stored_as_acknowledged"]


def test_the_life_of_a_release(release):
    """No value, an upgrade, two brokers more, a node drained, one broker less, uninstalled and installed again; under load."""
    notes = release.install()
    ((pod, address),) = re.findall(r"exec -i (\S+) -- ottla .* --bootstrap-server (\S+);", notes)
    assert pod in release.pods()
    produce = [tools.ottla(), "topic", "produce", "greetings", "--bootstrap-server", address]
    subprocess.run(release.hosts.clients.within(*produce), input=b"hello\n", check=True)
    assert release.records("greetings") == ["hello"]
    load = Load(release.hosts, release.bootstrap, "payments")
    try:
        before = release.pods()
        release.upgrade(CHANGED)
        assert release.pods().keys() == before.keys() and not set(release.pods().values()) & set(before.values())

        before = release.pods()
        release.upgrade(CHANGED | {"replicas": 5})
        assert before.items() <= release.pods().items(), "nobody was restarted for the new ones"
        release.hosts.kcat(release.bootstrap, "-L", "-t", "refunds")
        wait_for("replicas on all brokers", lambda: release.holders() == {0, 1, 2, 3, 4}, WAIT_S)
        wait_for("all in sync", release.is_whole, WAIT_S)

        evicted_one_by_one(release)
        wait_for("all in sync", release.is_whole, WAIT_S)

        release.upgrade(CHANGED | {"replicas": 4})
        assert release.holders() == {0, 1, 2, 3}
        assert release.pods().keys() == {f"ottla-{i}" for i in range(4)}
        assert_nothing_shown_or_lost(load.finish())
    finally:
        load.close()
    written = sorted(release.records("payments"))
    release.uninstall()
    claims = release.api.kubectl("get", "pvc", "-o", "name").stdout.split()
    assert len(claims) == 5, "data outlives the release"
    release.install({"replicas": 4})
    assert sorted(release.records("payments")) == written


def evicted_one_by_one(release):
    """Two nodes are drained at once: the disruption budget keeps the second broker until the first is back."""
    before = release.pods()

    def evict(name):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        release.api.create(f"/api/v1/namespaces/{chart.NAMESPACE}/pods/{name}/eviction", eviction)

    evict("ottla-1")
    with pytest.raises(urllib.error.HTTPError) as refused:
        evict("ottla-2")
    assert refused.value.code == 429
    node = release.api.kubectl("get", "pod", "ottla-2", "-o", "jsonpath={.spec.nodeName}").stdout
    # It asks again until it may.
    release.api.kubectl("drain", node, "--ignore-daemonsets", f"--timeout={WAIT_S}s")
    release.wait()
    after = release.pods()
    assert {name for name in before if before[name] != after[name]} >= {"ottla-1", "ottla-2"}
    assert release.api.kubectl("get", "pod", "ottla-2", "-o", "jsonpath={.spec.nodeName}").stdout != node
    release.api.kubectl("uncordon", node)


def test_a_broken_image_is_taken_back(release):
    """An upgrade stands still at its first pod, and `helm rollback` mends that one and touches no other."""
    release.install()
    release.hosts.kcat(release.bootstrap, "-t", "greetings", "-P", data="hello\n")
    before = release.pods()
    release.api.helm("upgrade", "ottla", str(chart.CHART), values={"image": {"tag": "broken"}})
    wait_for("a pod without an image", lambda: "ImagePullBackOff" in release.waiting().values(), WAIT_S)
    assert release.waiting() == {"ottla-2": "ImagePullBackOff"} and release.ready() == {"ottla-0", "ottla-1"}
    release.hosts.kcat(release.bootstrap, "-t", "greetings", "-P", data="the others serve\n")
    release.api.helm("rollback", "ottla")
    release.wait()
    assert release.waiting() == {} and release.ready() == before.keys()
    assert {name for name, uid in release.pods().items() if uid != before[name]} == {"ottla-2"}
    wait_for("all in sync", release.is_whole, WAIT_S)
    assert sorted(release.records("greetings")) == ["hello", "the others serve"]


def test_three_controllers_become_five(release):
    five = {"replicas": 5, "controllers": {"replicas": 5}}
    release.install({"replicas": 5})
    load = Load(release.hosts, release.bootstrap, "payments")
    try:
        release.upgrade(five)
        wait_for("five voters", lambda: release.told("ottla_quorum_voters_present") == 5, WAIT_S)
        assert_nothing_shown_or_lost(load.finish())
    finally:
        load.close()
    with pytest.raises(chart.Refused, match="controllers.replicas: cannot reduce the cluster's 5 controllers"):
        release.upgrade({"replicas": 5})


def test_what_the_data_needs_stays(release):
    """Scaling in below the copies of a topic is refused before anything happens; so is what would take controllers away."""
    release.install({"replicas": 5, "controllers": {"replicas": 3}})
    run(*release.hosts.clients.within(sys.executable, "-c", CREATE, release.bootstrap, 5))
    before = release.pods()
    with pytest.raises(chart.Refused, match="pre-upgrade"):
        release.upgrade({"replicas": 3})
    assert "1 partitions have 5 replicas" in release.kubelet.log("ottla-drain")
    assert release.pods() == before and release.holders("ledger") == {0, 1, 2, 3, 4}
    for values, message in [
        ({"replicas": 1}, "replicas: cannot reduce the cluster's 3 controllers"),
        ({"replicas": 5, "controllers": {"separate": True}}, "controllers.separate: cannot be changed after the first install"),
    ]:
        with pytest.raises(chart.Refused, match=message):
            release.upgrade(values)


def test_a_broker_that_hangs(release):
    """It is taken out of Services, then ended and started again on its volume; the others go on."""
    release.install()
    release.hosts.kcat(release.bootstrap, "-t", "greetings", "-P", data="hello\n")
    before = release.pods()
    release.kubelet.running[before["ottla-2"]].pod.process.send_signal(signal.SIGSTOP)
    wait_for("a pod that is not ready", lambda: not release.is_rolled_out(), WAIT_S)
    assert release.restarts() == {"ottla-0": 0, "ottla-1": 0, "ottla-2": 0}
    wait_for("a restart", lambda: release.restarts() == {"ottla-0": 0, "ottla-1": 0, "ottla-2": 1}, WAIT_S)
    release.wait()
    wait_for("all in sync", release.is_whole, WAIT_S)
    assert release.pods() == before and release.records("greetings") == ["hello"]


def test_one_broker_becomes_three(release):
    release.install({"replicas": 1})
    release.hosts.kcat(release.bootstrap, "-t", "greetings", "-P", data="hello\n")
    release.upgrade({"replicas": 3})
    assert release.records("greetings") == ["hello"]
    release.hosts.kcat(release.bootstrap, "-L", "-t", "payments")
    wait_for("a topic on all three", lambda: release.holders("payments") == {0, 1, 2}, WAIT_S)


def test_controllers_of_their_own(release):
    separate = {"controllers": {"separate": True}}
    release.install(separate)
    assert release.pods().keys() == {f"ottla-{i}" for i in range(3)} | {f"ottla-controller-{i}" for i in range(3)}
    load = Load(release.hosts, release.bootstrap, "payments")
    try:
        release.upgrade(separate | CHANGED)
        release.upgrade(separate | CHANGED | {"replicas": 4})
        wait_for("replicas on all brokers", lambda: release.holders() == {0, 1, 2, 3}, WAIT_S)
        release.upgrade(separate | CHANGED)
        assert release.holders() == {0, 1, 2}
        # It comes back with the volume that it had.
        release.upgrade(separate | CHANGED | {"replicas": 4})
        wait_for("replicas on all brokers", lambda: release.holders() == {0, 1, 2, 3}, WAIT_S)
        wait_for("all in sync", release.is_whole, WAIT_S)
        assert_nothing_shown_or_lost(load.finish())
    finally:
        load.close()
    before = release.pods()
    for command in commands("A larger volume"):
        release.follow(re.sub(r"(name=|statefulset )ottla\b", r"\1ottla-controller", command).replace("persistence.size", "controllers.size"))
    wait_for("larger volumes of controllers", lambda: release.capacities() == {"20Gi", "200Gi"}, WAIT_S)
    release.wait()
    assert release.pods() == before


def test_a_wrong_connector_leaves_the_worker_before_it(release):
    def values(**more):
        sink = test_connect.SINK | {"aws.access.key.id": "x", "aws.secret.access.key": "x"} | more
        return {"replicas": 1, "connect": {"enabled": True, "connectors": {"archive": sink}}}

    def wait():
        release.api.kubectl("rollout", "status", "deployment/ottla-connect", f"--timeout={WAIT_S - 10}s")
        wait_for("one worker", lambda: len(release.pods()) == 2, WAIT_S)
        (worker,) = release.pods().keys() - {"ottla-0"}
        return worker

    release.install(values())
    first = wait()
    release.upgrade(values(**{"flush.size": "many"}))
    wait_for("a worker that ends", lambda: max(release.restarts().values()) > 1, WAIT_S)
    assert release.ready() == {"ottla-0", first} and len(release.pods()) == 3
    release.upgrade(values(**{"flush.size": 3}))
    assert wait() != first


def test_a_released_chart_upgrades_and_its_workers_become_distributed(release):
    def values(**connect):
        workers = {"enabled": True, "connectors": {"archive": test_hooks.SINK}} | connect
        return {"replicas": 1, "image": {"tag": IMAGE.split(":")[1]}, "connect": workers}

    def worker():
        release.api.kubectl("rollout", "status", "deployment/ottla-connect", f"--timeout={WAIT_S - 10}s")
        wait_for("one worker", lambda: len(release.pods()) == 2, WAIT_S)
        (uid,) = [uid for name, uid in release.pods().items() if name != "ottla-0"]
        return release.kubelet.running[uid].pod

    release.api.helm("install", "ottla", str(chart.RELEASED), values=values())
    release.wait()
    release.hosts.kcat(release.bootstrap, "-t", "payments", "-P", data="hello\n")
    release.upgrade(values())
    assert release.records("payments") == ["hello"]
    release.api.helm("test", "ottla")
    assert "Produced and consumed" in release.kubelet.log("ottla-test")
    assert test_hooks.rest(worker(), "GET", "/connectors") == ["archive"]

    # Without --wait, so the job starts while the standalone worker still serves.
    release.upgrade(values(mode="distributed"))
    test_hooks.create(worker(), "audit", test_hooks.SINK)
    release.api.kubectl("rollout", "restart", "deployment/ottla-connect")
    assert sorted(test_hooks.rest(worker(), "GET", "/connectors")) == ["archive", "audit"]
    release.upgrade(values(mode="distributed", connectors={}))
    assert test_hooks.rest(worker(), "GET", "/connectors") == ["audit"]
    release.api.helm("rollback", "ottla")
    assert sorted(test_hooks.rest(worker(), "GET", "/connectors")) == ["archive", "audit"]


def test_without_volumes(release):
    """Replicated topics survive a rolling upgrade, and a topic with one replica restarts empty."""
    values = {"persistence": {"enabled": False}}
    release.install(values)
    assert release.volumes() == {}
    release.hosts.kcat(release.bootstrap, "-t", "greetings", "-P", data="hello\n")
    run(*release.hosts.clients.within(sys.executable, "-c", CREATE, release.bootstrap, 1))
    release.hosts.kcat(release.bootstrap, "-t", "ledger", "-P", data="lost\n")
    release.upgrade(values | CHANGED)
    assert release.records("greetings") == ["hello"]
    release.hosts.kcat(release.bootstrap, "-t", "ledger", "-P", data="new\n")
    assert release.records("ledger") == ["new"]
    release.api.helm("test", "ottla")

    release.follow(" && ".join(commands("Run without volumes")[1:]))
    release.wait()
    assert "greetings" not in release.hosts.kcat(release.bootstrap, "-L")
    release.api.helm("test", "ottla")


def commands(section):
    """Of a section of the operator's page, with what they read."""
    page = (tools.ROOT / "docs" / "operate" / "kubernetes.md").read_text()
    found = re.split(r"^##", page.split(f"## {section}\n")[1], maxsplit=1, flags=re.M)[0]
    return re.findall(r"^(?:kubectl|helm) .*$", found, re.M)


def test_a_larger_volume(release):
    """By the page's own commands, and nobody is restarted."""
    release.install()
    before = release.pods()
    with pytest.raises(chart.Refused, match="persistence.size: the volumes of a StatefulSet cannot be changed by an upgrade .20Gi."):
        release.upgrade({"persistence": {"size": "200Gi"}})
    for command in commands("A larger volume"):
        release.follow(command)
    wait_for("larger volumes", lambda: release.capacities() == {"200Gi"}, WAIT_S)
    release.wait()
    assert release.pods() == before
    # It is a StatefulSet as any other: of its new pods, too.
    release.upgrade(CHANGED | {"replicas": 4, "persistence": {"size": "200Gi"}})
    assert release.capacities() == {"200Gi"} and not set(before.values()) & set(release.pods().values())


def test_volumes_that_can_not_grow(release):
    """The first command fails, before the StatefulSet is deleted."""
    release.install({"replicas": 1, "persistence": {"storageClass": "fixed"}})
    with pytest.raises(AssertionError, match="the storageclass that provisions the pvc must support resize"):
        release.follow(commands("A larger volume")[0])
    assert release.capacities() == {"20Gi"}


def test_a_lost_volume(release):
    release.install()
    release.hosts.kcat(release.bootstrap, "-t", "greetings", "-P", data="hello\n")
    before = release.volumes()
    (command,) = re.findall(r"`(kubectl delete pvc .*)`", (tools.ROOT / "docs" / "operate" / "cluster.md").read_text())
    release.follow(command)
    wait_for("another volume", lambda: release.volumes().keys() == before.keys() and release.volumes() != before, WAIT_S)
    release.wait()
    assert {name for name, volume in release.volumes().items() if volume != before[name]} == {"data-ottla-2"}
    wait_for("all in sync", release.is_whole, WAIT_S)
    assert release.records("greetings") == ["hello"]
