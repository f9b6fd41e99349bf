"""The life of a release under a real kubelet."""

import json
import re
import signal

import pytest
import test_connect
import test_hooks

from harness import chart, tools
from harness.cluster import DOMAIN, Load
from harness.node import VERSION
from harness.ports import wait_for
from harness.release import FITS, WAIT_S, merged

pytestmark = [pytest.mark.kubernetes, pytest.mark.xdist_group("life")]

# What restarts every pod.
CHANGED = {"config": {"log.retention.hours": 24}}


def until(what, condition):
    return wait_for(what, condition, WAIT_S, pause_s=3)


def refusal(release, pod, text):
    def log():
        return release.node.kubectl("logs", pod, "--all-containers", "--ignore-errors", check=False).stdout

    until(f"the refusal of {pod}", lambda: text in log())
    assert pod not in release.ready()
    return log()


def assert_nothing_shown_or_lost(seen):
    assert seen["errors"] == [] and seen["left"] == 0 and seen["acknowledged"] == seen["sent"]
    assert seen["missing"] == [] and seen["stored_as_acknowledged"]


def test_the_life_of_a_release(release):
    """No value, an upgrade, two brokers more, two evictions, one broker less, uninstalled and installed again; under load."""
    notes = release.install()
    assert "WARNING: Replicas are not placed by zone. Kubernetes v1.34" in notes
    release.follow("\n".join(re.findall(r"^  ((?:ottla\(\)|echo) .*)$", notes, re.M)))
    assert release.records("greetings") == ["hello"]
    load = Load(release.node, release.bootstrap, "payments")
    try:
        before = release.pods()
        release.upgrade(CHANGED)
        assert release.pods().keys() == before.keys() and not set(release.pods().values()) & set(before.values())

        before = release.pods()
        release.upgrade(CHANGED | {"replicas": 5})
        assert before.items() <= release.pods().items(), "nobody was restarted for the new ones"
        release.node.kcat(release.bootstrap, "-L", "-t", "refunds")
        until("replicas on all brokers", lambda: release.holders() == {0, 1, 2, 3, 4})
        until("all in sync", release.is_whole)

        evicted_one_by_one(release)
        until("all in sync", release.is_whole)

        release.upgrade(CHANGED | {"replicas": 4})
        assert release.holders() == {0, 1, 2, 3}
        assert release.pods().keys() == {f"ottla-{i}" for i in range(4)}
        assert_nothing_shown_or_lost(load.finish())
    finally:
        load.close()
    written = sorted(release.records("payments"))
    release.uninstall()
    claims = release.node.kubectl("get", "pvc", "-o", "name").stdout.split()
    assert len(claims) == 5, "data outlives the release"
    release.install({"replicas": 4})
    assert sorted(release.records("payments")) == written


def evicted_one_by_one(release):
    """The disruption budget keeps the second broker until the first is back."""
    before = release.pods()

    def evict(name):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        path = f"/api/v1/namespaces/{chart.NAMESPACE}/pods/{name}/eviction"
        return release.node.run("kubectl", "create", f"--raw={path}", "--filename=-", data=json.dumps(eviction), check=False)

    assert evict("ottla-3").returncode == 0
    assert "disruption budget" in evict("ottla-2").stderr
    until("the second eviction", lambda: evict("ottla-2").returncode == 0)
    until("a new pod", lambda: release.pods().get("ottla-2", before["ottla-2"]) != before["ottla-2"])
    release.wait()
    assert {name for name, uid in release.pods().items() if uid != before[name]} == {"ottla-2", "ottla-3"}
    assert release.holders() == {0, 1, 2, 3, 4}, "an eviction drains nothing"


def test_a_broken_image_is_taken_back(release):
    """An upgrade stands still at its first pod, and `helm rollback` mends that one and touches no other."""
    release.install()
    release.produce("greetings", "hello")
    before = release.pods()
    release.begin({"image": {"tag": "broken"}})
    until("a pod without an image", release.without_image)
    assert release.without_image() == {"ottla-2"} and release.ready() == {"ottla-0", "ottla-1"}
    release.produce("greetings", "the others serve")
    release.node.helm("rollback", "ottla")
    release.wait()
    assert release.ready() == before.keys()
    assert {name for name, uid in release.pods().items() if uid != before[name]} == {"ottla-2"}
    until("all in sync", release.is_whole)
    assert sorted(release.records("greetings")) == ["hello", "the others serve"]


def test_three_controllers_become_five(release):
    five = {"replicas": 5, "controllers": {"replicas": 5}}
    release.install({"replicas": 5})
    load = Load(release.node, release.bootstrap, "payments")
    try:
        release.upgrade(five)
        until("five voters", lambda: len(release.report("cluster", "health")["quorum"]["voters"]) == 5)
        assert_nothing_shown_or_lost(load.finish())
    finally:
        load.close()
    with pytest.raises(chart.Refused, match="controllers.replicas: cannot reduce the cluster's 5 controllers"):
        release.upgrade({"replicas": 5})


def test_what_the_data_needs_stays(release):
    """Scaling in below the copies of a topic is refused before anything happens; so is what would take controllers away."""
    release.install({"replicas": 5, "controllers": {"replicas": 3}})
    release.ottla("topic", "create", "ledger", "--partitions=1", "--replication-factor=5")
    before = release.pods()
    with pytest.raises(chart.Refused, match="pre-upgrade"):
        release.upgrade({"replicas": 3})
    assert "1 partition cannot move" in release.log("job/ottla-drain")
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
    release.produce("greetings", "hello")
    before = release.pods()
    release.node.signal("ottla-2", signal.SIGSTOP)
    until("a pod that is not ready", lambda: not release.is_rolled_out())
    assert release.restarts() == {"ottla-0": 0, "ottla-1": 0, "ottla-2": 0}
    until("a restart", lambda: release.restarts() == {"ottla-0": 0, "ottla-1": 0, "ottla-2": 1})
    release.wait()
    until("all in sync", release.is_whole)
    assert release.pods() == before and release.records("greetings") == ["hello"]


def test_one_broker_becomes_three(release):
    release.install({"replicas": 1})
    release.produce("greetings", "hello")
    release.upgrade({"replicas": 3})
    assert release.records("greetings") == ["hello"]
    release.node.kcat(release.bootstrap, "-L", "-t", "payments")
    until("a topic on all three", lambda: release.holders("payments") == {0, 1, 2})


def test_controllers_of_their_own(release):
    separate = {"controllers": {"separate": True}}
    release.install(separate)
    assert release.pods().keys() == {f"ottla-{i}" for i in range(3)} | {f"ottla-controller-{i}" for i in range(3)}
    load = Load(release.node, release.bootstrap, "payments")
    try:
        release.upgrade(separate | CHANGED)
        release.upgrade(separate | CHANGED | {"replicas": 4})
        until("replicas on all brokers", lambda: release.holders() == {0, 1, 2, 3})
        release.upgrade(separate | CHANGED)
        assert release.holders() == {0, 1, 2}
        # It comes back with the volume that it had.
        release.upgrade(separate | CHANGED | {"replicas": 4})
        until("replicas on all brokers", lambda: release.holders() == {0, 1, 2, 3})
        until("all in sync", release.is_whole)
        assert_nothing_shown_or_lost(load.finish())
    finally:
        load.close()
    before = release.pods()
    for command in commands("A larger volume"):
        release.follow(re.sub(r"(name=|statefulset )ottla\b", r"\1ottla-controller", command).replace("persistence.size", "controllers.size"))
    until("larger volumes of controllers", lambda: release.capacities() == {"20Gi", "200Gi"})
    release.wait()
    assert release.pods() == before


def test_a_wrong_connector_leaves_the_worker_before_it(release):
    def values(**more):
        sink = test_connect.SINK | {"aws.access.key.id": "x", "aws.secret.access.key": "x"} | more
        return {"replicas": 1, "connect": {"enabled": True, "connectors": {"archive": sink}}}

    def wait():
        release.node.kubectl("rollout", "status", "deployment/ottla-connect", f"--timeout={WAIT_S - 10}s")
        until("one worker", lambda: len(release.pods()) == 2)
        (worker,) = release.pods().keys() - {"ottla-0"}
        return worker

    release.install(values())
    first = wait()
    release.upgrade(values(**{"flush.size": "many"}))
    until("a worker that ends", lambda: max(release.restarts().values()) > 1)
    assert release.ready() == {"ottla-0", first} and len(release.pods()) == 3
    release.node.signal(first, signal.SIGKILL)
    until("the old worker with its own files", lambda: release.restarts()[first] == 1 and first in release.ready())
    release.upgrade(values(**{"flush.size": 3}))
    assert wait() != first


def test_a_released_chart_upgrades_and_its_workers_become_distributed(release):
    def values(**connect):
        workers = {"enabled": True, "connectors": {"archive": test_hooks.SINK}} | connect
        return {"replicas": 1, "image": {"tag": VERSION}, "connect": workers}

    def rest(method, path, body=None):
        release.node.kubectl("rollout", "status", "deployment/ottla-connect", f"--timeout={WAIT_S}s")
        until("one worker", lambda: len(release.pods()) == 2)
        command = ["curl", "--silent", "--fail", "--retry-all-errors", "--retry", 6, f"-X{method}"]
        command += ["--json", json.dumps(body)] if body else []
        return json.loads(release.node.run(*command, f"http://ottla-connect.{DOMAIN}:8083{path}").stdout)

    def connectors():
        return sorted(rest("GET", "/connectors"))

    release.node.helm("install", "ottla", chart.RELEASED, values=merged(FITS, values()))
    release.wait()
    release.produce("payments", "hello")
    release.upgrade(values())
    assert release.records("payments") == ["hello"]
    assert "Produced and consumed" in release.node.helm("test", "ottla", "--logs")
    assert connectors() == ["archive"]

    # Without --wait, so the job starts while the standalone worker still serves.
    release.upgrade(values(mode="distributed"))
    rest("PUT", "/connectors/audit/config", test_hooks.SINK)
    release.node.kubectl("rollout", "restart", "deployment/ottla-connect")
    assert connectors() == ["archive", "audit"]
    release.upgrade(values(mode="distributed", connectors={}))
    assert connectors() == ["audit"]
    release.node.helm("rollback", "ottla")
    assert connectors() == ["archive", "audit"]


def test_without_volumes(release):
    """Replicated topics survive a rolling upgrade, and a topic with one replica restarts empty."""
    values = {"persistence": {"enabled": False}}
    release.install(values)
    assert release.volumes() == {}
    release.produce("greetings", "hello")
    release.ottla("topic", "create", "ledger", "--partitions=1", "--replication-factor=1")
    release.produce("ledger", "lost")
    release.upgrade(values | CHANGED)
    assert release.records("greetings") == ["hello"]
    release.produce("ledger", "new")
    assert release.records("ledger") == ["new"]
    release.node.helm("test", "ottla")

    release.follow(" && ".join(commands("Run without volumes")[1:]))
    release.wait()
    assert "greetings" not in release.node.kcat(release.bootstrap, "-L")
    release.node.helm("test", "ottla")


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
    until("larger volumes", lambda: release.capacities() == {"200Gi"})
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
    release.produce("greetings", "hello")
    before = release.volumes()
    (command,) = re.findall(r"`(kubectl delete pvc .*)`", (tools.ROOT / "docs" / "operate" / "cluster.md").read_text())
    release.follow(command)
    until("another volume", lambda: release.volumes().keys() == before.keys() and release.volumes() != before)
    release.wait()
    assert {name for name, volume in release.volumes().items() if volume != before[name]} == {"data-ottla-2"}
    until("all in sync", release.is_whole)
    assert release.records("greetings") == ["hello"]
