"""The same values give the same cluster, whichever tool applies them and whatever came before. Under a real kubelet."""

import os
import random
import re
import signal

import pytest
from test_kubernetes import assert_nothing_shown_or_lost, refusal, until
from test_secured_release import OWN_SECRETS

from harness import chart, tools
from harness.cluster import Load
from harness.release import merged

pytestmark = [pytest.mark.kubernetes, pytest.mark.xdist_group("values")]

SEED = int(os.environ.get("OTTLA_SEED", "1"))
STEPS = int(os.environ.get("OTTLA_CHART_STEPS", "8"))
PARTITIONS = 10
HEALTH = ["exec", "ottla-0", "--", "ottla", "cluster", "health"]


def fill(release, topic):
    """A topic without replication on every broker, which loses records if a broker leaves without a drain."""
    release.ottla("topic", "create", topic, f"--partitions={PARTITIONS}", "--replication-factor=1")
    for partition in range(PARTITIONS):
        release.ottla("topic", "produce", topic, f"--partition={partition}", data=f"{partition}\n")


def assert_complete(release, topic):
    assert release.records(topic) == [str(partition) for partition in range(PARTITIONS)]


def create_secrets(release):
    """Those of OWN_SECRETS, as `helm template` needs them."""
    for found in chart.render({"security": {"enabled": True}}).values():
        if found["kind"] == "Secret":
            found["metadata"] = {"name": found["metadata"]["name"]}
            release.node.create(found)


@pytest.mark.parametrize("tool", ["rollback", "kubectl"])
def test_lowering_replicas_drains_the_brokers(release, tool):
    def values(replicas):
        return {"replicas": replicas, "persistence": {"whenScaled": "Delete"}}

    change = release.apply if tool == "kubectl" else release.begin
    for replicas in (3, 5):
        change(values(replicas))
        release.wait()
    fill(release, "single")
    assert release.holders("single") == {0, 1, 2, 3, 4}
    load = Load(release.node, release.bootstrap, "payments")
    try:
        if tool == "kubectl":
            release.apply(values(3))
        else:
            release.node.helm("rollback", "ottla")
        release.wait()
        until("three volumes", lambda: len(release.volumes()) == 3)
        assert release.holders() == release.registered() == {0, 1, 2}
        assert_complete(release, "single")

        change(values(4))
        release.wait()
        until("a broker that is no longer marked as drained", lambda: 3 in release.holders())
        assert_nothing_shown_or_lost(load.finish())
    finally:
        load.close()


def test_a_broker_that_cannot_be_drained_keeps_running_until_replicas_is_raised(release):
    values = {"replicas": 4, "persistence": {"whenScaled": "Delete"}}
    release.install(values)
    release.ottla("topic", "create", "wide", "--partitions=1", "--replication-factor=4")
    volumes = release.volumes()
    release.begin(values | {"replicas": 3}, "--no-hooks")
    until("the reason in the broker's log", lambda: "1 partition cannot move" in release.log("ottla-3"))
    release.produce("wide", "hello")
    assert [len(p["isrs"]) for p in release.node.partitions(release.bootstrap, "wide")] == [4]

    stopping = release.pods()["ottla-3"]
    release.begin(values)
    until("a new pod", lambda: release.pods().get("ottla-3", stopping) != stopping)
    release.wait()
    assert release.volumes() == volumes and release.records("wide") == ["hello"]
    fill(release, "single")
    assert 3 in release.holders("single")

    release.begin({"replicas": 3}, "--no-hooks")
    until("a drain", lambda: "is being removed" in release.log("ottla-3"))
    (command,) = re.findall(r"`(kubectl exec NAME .*)`", (tools.ROOT / "docs/operate/kubernetes.md").read_text())
    release.follow(command.replace("NAME", "ottla-3"))
    until("a pod that has given up", lambda: "ottla-3" not in release.pods())


def test_a_reinstall_with_kubectl_and_fewer_brokers_is_refused(release):
    release.apply({"replicas": 5})
    release.wait()
    fill(release, "single")
    assert release.holders("single") == {0, 1, 2, 3, 4}
    # The other old pods are still running when the first new one starts.
    release.node.kubectl("delete", "--ignore-not-found", "--filename=-", data=release.manifests({"replicas": 5}))
    release.node.kubectl("wait", "--for=delete", "pod/ottla-0", "--timeout=5m")
    release.apply({"replicas": 3})
    for index in range(3):
        refusal(release, f"ottla-{index}", "The volumes hold the data of 5 brokers, but replicas is 3")

    release.apply({"replicas": 5})
    release.wait()
    # The remaining brokers restart while the others drain.
    release.apply({"replicas": 3, "config": {"log.retention.hours": 48}})
    release.wait()
    # The kept volumes of drained brokers do not count.
    release.delete({"replicas": 3})
    release.apply({"replicas": 3})
    release.wait()
    assert len(release.volumes()) == 5 and release.registered() == {0, 1, 2}
    assert_complete(release, "single")


def test_a_stopped_cluster_starts_without_a_lost_broker_only_as_a_repair(release):
    security = {"security": {"enabled": True}, "shutdown": {"sleepSeconds": 0, "waitSeconds": 5}}
    release.install(security | {"replicas": 4})
    release.ottla("topic", "create", "greetings", f"--partitions={PARTITIONS}", "--replication-factor=3")
    release.produce("greetings", "hello")
    release.node.kubectl("scale", "statefulset", "ottla", "--replicas=0")
    until("no pod", lambda: not release.pods())
    release.node.kubectl("delete", "pvc", "data-ottla-3")
    # One broker has no record, as after a crash.
    release.begin(security | {"replicas": 3, "maintenance": True}, "--no-hooks")
    release.node.kubectl("wait", "--for=condition=Ready", "pod/ottla-maintenance-1", "--timeout=5m")
    release.node.kubectl("exec", "ottla-maintenance-1", "--", "rm", "/var/lib/ottla/needed-replicas")
    release.begin(security | {"replicas": 3})
    pods = ["ottla-0", "ottla-2"]
    for pod in pods:
        refusal(release, pod, "The volumes hold the data of 4 brokers, but replicas is 3")

    release.begin(security | {"replicas": 3, "repair": True})
    release.delete_pods(*pods)
    release.wait()
    assert release.records("greetings") == ["hello"]


def test_a_restarted_container_keeps_the_configuration_of_its_pod(release):
    release.install()
    release.ottla("topic", "create", "greetings")
    before = release.pods()
    # The first new pod does not start, so the others stay at the old revision.
    release.begin({"config": {"ottla.metrics.tls.enable": True}})
    until("a pod that fails", lambda: release.restarts().get("ottla-2", 0) > 0)
    release.node.kubectl("annotate", "pod", "ottla-0", "refresh=files")
    release.node.signal("ottla-0", signal.SIGKILL)
    until("a restart", lambda: release.restarts()["ottla-0"] == 1 and "ottla-0" in release.ready())
    file = release.node.kubectl("exec", "ottla-0", "--", "cat", "/etc/ottla/ottla-0.properties").stdout
    assert "node.id=0\n" in file and "tls.enable" not in file
    release.produce("greetings", "hello")
    release.node.helm("rollback", "ottla")
    release.wait()
    assert {name for name, uid in release.pods().items() if uid != before[name]} == {"ottla-2"}


# The last of three brokers is a controller, and the last of four is not.
@pytest.mark.parametrize(
    ("replicas", "change", "symptom"),
    [
        (4, {"controllers": {"separate": True}}, "waiting for"),
        (3, {"ports": {"controller": 9193}}, "waiting for"),
        (3, {"security": {"enabled": True, "migration": "done"} | OWN_SECRETS}, "failed to authenticate to a peer"),
    ],
    ids=["dedicated-controllers", "controller-port", "skipped-steps"],
)
def test_a_change_that_helm_refuses_stops_at_the_first_pod_with_kubectl(release, replicas, change, symptom):
    values, first = {"replicas": replicas}, f"ottla-{replicas - 1}"
    create_secrets(release)
    release.apply(values)
    release.wait()
    fill(release, "single")
    others = {name: uid for name, uid in release.pods().items() if name != first}
    before = release.pods()[first]
    load = Load(release.node, release.bootstrap, "payments")
    try:
        release.apply(values | change)
        until("a new pod", lambda: release.pods().get(first, before) != before)
        refusal(release, first, symptom)
        until("a broker that is down", lambda: "broker_down" in release.node.kubectl(*HEALTH, check=False).stdout)
        assert first not in release.ready()
        release.ottla("topic", "create", "greetings", "--replication-factor=2")
        release.produce("greetings", "hello")

        release.apply(values)
        if "security" in change:
            (command,) = re.findall("kubectl exec .*", refusal(release, first, "belongs to a secured release"))
            release.follow(command)
            release.node.kubectl("delete", "jobs", "--all")
        until("the first pod", lambda: first in release.ready())
        release.wait()
        assert others.items() <= release.pods().items()
        assert_complete(release, "single")
        seen = load.finish()
    finally:
        load.close()
    assert seen["acknowledged"] == seen["sent"] and seen["missing"] == [] and seen["stored_as_acknowledged"], seen


class Story:
    """Draws values and operations."""

    def __init__(self, release, tool):
        self.release, self.tool, self.chance = release, tool, random.Random(f"{SEED} {tool}")
        self.history = []
        create_secrets(release)

    def draw(self):
        pick, before = self.chance.choice, self.history[-1] if self.history else {}
        password = {"name": "ottla-passwords", "key": "connect-password"}
        rights = [["Read"], ["Read", "Write"]]
        users = {
            name: {"passwordSecret": password, "acls": [{"topic": pick(["hr", "shop"]), "operations": pick(rights)}]}
            for name in ("alice", "bob", "carol")
            if self.chance.random() < 0.6
        }
        # Helm refuses to drop a user silently. Other tools cannot know, and a rollback does not ask.
        if self.tool == "helm":
            users = {name: {"deleted": True} for name in before.get("security", {}).get("users", {})} | users
        security = {"enabled": True} | OWN_SECRETS
        return {
            "replicas": pick([3, 4, 5]),
            "config": {"log.retention.hours": pick([24, 24, 24, 48])},
            "persistence": {"whenScaled": "Delete"},
            "registry": {"enabled": True},
            "security": security | {"users": users, "httpUsers": "scram", "serviceAcls": True},
            "quotas": [{"user": name, "config": {"producer_byte_rate": pick([1000, 2000])}} for name in users],
            "topics": {"payments": {"partitions": 6, "config": pick([{}, {"max.message.bytes": 2000000}])}},
        }

    def change(self, values):
        self.history.append(values)
        (self.release.begin if self.tool == "helm" else self.release.apply)(values)

    def upgrade(self):
        self.change(self.draw())

    def rollback(self):
        revision = self.chance.randrange(max(len(self.history) - 1, 1))
        if self.tool == "kubectl":
            return self.change(self.history[revision])
        self.history.append(self.history[revision])
        self.release.node.helm("rollback", "ottla", revision + 1)

    def reinstall(self):
        values, self.history = self.history[-1], []
        if self.tool == "helm":
            self.release.uninstall()
        else:
            self.release.delete(values)
        self.change(values)

    def crash(self):
        pod = f"ottla-{self.chance.randrange(3)}"
        restarts = self.release.restarts()[pod]
        self.release.node.signal(pod, signal.SIGKILL)
        until("a restart", lambda: self.release.restarts()[pod] > restarts and pod in self.release.ready())

    def assert_cluster_matches(self):
        values, release = self.history[-1], self.release
        users = {name: user for name, user in values["security"]["users"].items() if "acls" in user}
        assert release.registered() == set(range(values["replicas"]))
        assert {user["name"] for user in release.report("user", "list")["users"]} == {"admin", *users}
        acls = [acl for acl in release.report("acl", "list")["acls"] if acl["permission"].lower() == "allow"]
        assert {(acl["principal"], acl["name"], acl["operation"].title()) for acl in acls} == {
            (f"User:{name}", acl["topic"], operation)
            for name, user in users.items()
            for acl in user["acls"]
            for operation in acl["operations"]
        }
        quotas = release.report("quota", "list")["quotas"]
        assert {q["entity"]["user"]: q["values"] for q in quotas} == {q["user"]: q["config"] for q in values["quotas"]}
        configs = release.report("topic", "describe", "payments")["configs"]
        own = {config["name"]: int(config["value"]) for config in configs if config["source"] == "topic"}
        assert own == values["topics"]["payments"]["config"]
        for index in range(values["replicas"]):
            files = [f"/etc/ottla/{name}.properties" for name in (f"ottla-{index}", "registry")]
            lines = release.node.kubectl("exec", f"ottla-{index}", "--", "cat", *files).stdout.splitlines()
            hours = values["config"]["log.retention.hours"]
            assert {f"log.retention.hours={hours}", "ottla.rest.acls.enable=true"} <= set(lines)


@pytest.mark.parametrize("tool", ["helm", "kubectl"])
def test_a_sequence_of_operations_loses_nothing_and_widens_no_right(release, tool):
    story = Story(release, tool)
    story.change(merged(story.draw(), {"replicas": 5}))
    release.wait()
    fill(release, "single")
    kinds = [story.upgrade, story.upgrade, story.rollback, story.upgrade, story.rollback, story.reinstall, story.crash]
    operations = [kinds[step % len(kinds)] for step in range(STEPS)]
    story.chance.shuffle(operations)
    # A reinstall stops all brokers together. librdkafka can deadlock if it then bootstraps again:
    # https://github.com/confluentinc/librdkafka/issues/5476
    load = Load(release.node, release.bootstrap, "payments", release.login() | {"metadata.recovery.strategy": "none"})
    try:
        for operation in operations:
            operation()
            print(f"seed {SEED}: {operation.__name__}: {story.history[-1]}")
            release.wait()
            story.assert_cluster_matches()
            assert_complete(release, "single")
        seen = load.finish()
    finally:
        load.close()
    assert seen["acknowledged"] == seen["sent"] and seen["missing"] == [] and seen["stored_as_acknowledged"], seen
