"""Three pods as the chart renders them, on hosts of their own: founded, rolled, lost, under the load of real clients."""

import json
import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import FULL, chart, tools
from harness.cluster import Cluster, Load, run
from harness.pod import isolated
from harness.ports import wait_for

pytestmark = pytest.mark.skipif(not isolated(), reason="hosts of their own need root")
FULL_PROFILE = pytest.mark.skipif(not FULL, reason="runs many pods, or takes long")

BEFORE = {"config": {"num.partitions": 6}}
AFTER = {"config": {"num.partitions": 5, "log.retention.hours": 24}}
COPIED_KB = 16_000


@pytest.fixture
def cluster(request, tmp_path):
    """With the values of the test's parameter."""
    tmp_path.chmod(0o755)
    cluster = Cluster(chart.render(BEFORE | getattr(request, "param", {})), tmp_path)
    try:
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def load(cluster):
    loads = []

    def go(topic):
        # Consumers are shown an error while the topic is not there.
        cluster.kcat("-L", "-t", topic)
        wait_for("three replicas in sync", lambda: is_whole(cluster))
        loads.append(Load(cluster.hosts, cluster.bootstrap, topic))
        return loads[-1]

    yield go
    for load in loads:
        load.close()


def is_whole(cluster, asked=0):
    partitions = cluster.partitions(asked=asked)
    return bool(partitions) and all(len(p["isrs"]) == len(p["replicas"]) == 3 for p in partitions)


def holders(cluster):
    return {replica["id"] for partition in cluster.partitions() for replica in partition["replicas"]}


def assert_nothing_shown_or_lost(seen):
    assert seen["errors"] == []
    assert seen["left"] == 0 and seen["acknowledged"] == seen["sent"]
    assert seen["missing"] == [], "acknowledged, and not read by the group"
    assert seen["stored_as_acknowledged"], f"once each, where its producer was told: {seen['differences']}"


def test_an_upgrade_shows_no_error_and_loses_nothing(cluster, load):
    """helm upgrade: each pod in turn by its preStop, SIGTERM and probes; it hands over what it leads first."""
    cluster.start()
    clients = load("payments")
    cluster.roll(cluster.pods, chart.render(AFTER), when_ready=lambda pod: is_whole(cluster, asked=cluster.pods.index(pod)))
    assert_nothing_shown_or_lost(clients.finish())
    cluster.kcat("-L", "-t", "refunds")
    assert len(cluster.partitions("refunds")) == 5, "the pods run with their new files"
    for pod in cluster.pods:
        assert "failed to transfer leadership" not in pod.log.read_text(errors="replace")


SEPARATE = {"controllers": {"separate": True}}


@pytest.mark.parametrize("cluster", [SEPARATE], ids=["separate"], indirect=True)
@FULL_PROFILE
def test_controllers_of_their_own_are_upgraded(cluster, load):
    cluster.start()
    assert len(cluster.controllers) == 3
    clients = load("payments")
    cluster.roll(cluster.controllers, chart.render(AFTER | SEPARATE))
    # Only controllers make topics: they still agree.
    cluster.kcat("-L", "-t", "refunds")
    wait_for("three replicas in sync", lambda: is_whole(cluster))
    assert_nothing_shown_or_lost(clients.finish())


def waits_for(leaving, missing):
    """`leaving` is asked to stop while `missing` is gone, and stops once that is back."""
    with ThreadPoolExecutor() as threads:
        stopped = threads.submit(leaving.terminate)
        wait_for("a pod that waits", lambda: "waiting for them" in leaving.log.read_text())
        assert not stopped.done()
        missing.start()
        assert stopped.result() == 0
    assert "stopping although" not in leaving.log.read_text()


@pytest.mark.parametrize("cluster", [SEPARATE], ids=["separate"], indirect=True)
@FULL_PROFILE
def test_controllers_that_are_ready_are_counted_on(cluster):
    """One has an empty volume, and the next goes as soon as it is ready, which is what disruption budgets allow."""
    cluster.start()
    first, gone, lost = cluster.controllers
    lost.kill()
    shutil.rmtree(lost.data)
    lost.data.mkdir()
    lost.start()
    lost.wait("startupProbe")
    lost.wait()
    gone.kill()
    cluster.kcat("-L", "-t", "payments")
    wait_for("a topic, which takes a majority", lambda: len(cluster.partitions("payments")) == 6)
    waits_for(first, gone)
    first.start()
    for pod in (first, gone):
        pod.wait()
    with ThreadPoolExecutor() as threads:
        assert [*threads.map(lambda pod: pod.terminate(), cluster.controllers)] == [0, 0, 0]
    for pod in cluster.controllers:
        assert "stopping although" not in pod.log.read_text(), "nobody waits for those that leave, too"


@pytest.mark.parametrize("cluster", [{"controllers": {"separate": True, "replicas": 5}}], ids=["five"], indirect=True)
@FULL_PROFILE
def test_three_controllers_become_five(cluster, load):
    """New ones first, then each of the old ones with its new file, as the StatefulSet does it."""
    old, new = cluster.controllers[:3], cluster.controllers[3:]
    before = chart.render(BEFORE | SEPARATE)
    for pod in (*old, *cluster.pods):
        pod.adopt(before)
        pod.start()
    for pod in (*old, *cluster.pods):
        pod.wait()
    clients = load("payments")
    for pod in new:
        pod.start()
    for pod in new:
        pod.wait()
    assert told(old, *QUORUM) == [3, 3, 1], "nobody adds them before a majority knows of them"
    cluster.roll(old, chart.render(BEFORE | {"controllers": {"separate": True, "replicas": 5}}))
    wait_for("five voters", lambda: told(cluster.controllers, *QUORUM) == [5, 5, 1])
    assert_nothing_shown_or_lost(clients.finish())
    logs = "".join(pod.log.read_text() for pod in cluster.controllers)
    assert logs.count('"step":"Promote') == 1, "nobody takes back what another leader did"


@pytest.mark.parametrize("cluster", [{"replicas": 4}], ids=["four"], indirect=True)
def test_a_broker_is_emptied_and_goes(cluster, load):
    """What the chart's jobs do around an upgrade to three brokers."""
    cluster.start()
    cluster.kcat("-L", "-t", "payments")
    wait_for("replicas on all brokers", lambda: holders(cluster) == {0, 1, 2, 3})
    clients = load("payments")
    assert "broker 3 is empty: it may stop" in cluster.ottla("drain", "--all-or-nothing", "3")
    assert cluster.pods[3].terminate() == 0
    assert "broker 3 is forgotten" in cluster.ottla("forget", "3")
    assert holders(cluster) == {0, 1, 2}
    assert_nothing_shown_or_lost(clients.finish())


@FULL_PROFILE
def test_a_broker_that_stops_waits_for_one_that_is_gone(cluster, load):
    """As when a node fails in the middle of an upgrade. Without both, nobody could write."""
    cluster.start()
    clients = load("payments")
    _, leaving, lost = cluster.pods
    lost.kill()
    wait_for("a broker that is missed", lambda: not is_whole(cluster))
    waits_for(leaving, lost)
    leaving.start()
    leaving.wait()
    assert_nothing_shown_or_lost(clients.finish())


@FULL_PROFILE
def test_a_lost_volume_comes_back_before_its_pod_is_ready(cluster, load):
    """A node dies with its disk: the pod gets an empty volume, and is ready once it has all of it again."""
    cluster.start()
    for topic in ("payments", "refunds"):
        cluster.kcat("-L", "-t", topic)
    wait_for("three replicas in sync", lambda: is_whole(cluster))
    # So much, and so slow a copy, that a broker which does not wait for it is ready long before.
    cluster.kcat("-P", "-t", "payments", "-X", "compression.type=none", data=f"{'x' * 999}\n" * COPIED_KB)
    cluster.set_on_brokers("leader.replication.throttled.rate", COPIED_KB * 1000 // 8)
    clients = load("refunds")
    lost = cluster.pods[2]
    lost.kill()
    shutil.rmtree(lost.data)
    lost.data.mkdir()
    lost.start()
    lost.wait("startupProbe")
    lost.wait()
    assert is_whole(cluster, asked=2), "ready, so in sync in every group"
    (installed,), (sent,) = told([lost], f"{RAFT}snapshots_installed_total"), told(cluster.pods, f"{RAFT}snapshots_sent_total")
    assert sent >= installed > 0
    assert_nothing_shown_or_lost(clients.finish())


@FULL_PROFILE
def test_one_broker_becomes_three_and_its_topics_get_copies(cluster):
    """By the page's own commands."""
    first, *others = cluster.pods
    first.adopt(chart.render({"replicas": 1, "config": {"num.partitions": 6}}))
    first.start()
    first.wait()
    for topic in ("payments", "refunds"):
        cluster.hosts.kcat(cluster.address(first), "-P", "-t", topic, data="a payment\n" * 100)
    cluster.hosts.kcat(cluster.address(first), "-G", "fraud", "-X", "auto.offset.reset=earliest", "-c", "10", "payments")
    process = first.process
    for pod in others:
        pod.start()
    # The first refusal makes the broker restart in cluster mode, so the other pod may never be refused.
    wait_for("a refusal", lambda: any("the controller runs alone" in pod.log.read_text() for pod in others))
    for pod in (*others, first):
        pod.wait()
    assert first.process is process and process.poll() is None, "nobody had to restart it"
    assert holders(cluster) == {0}, "what was there stays where it was"

    page = (tools.ROOT / "docs" / "operate" / "cluster.md").read_text().split("Topics of a broker that was alone")[1]
    script = page.split("```")[1].removeprefix("sh\nottla").replace("HOST:9092", cluster.address(first))
    command = cluster.hosts.clients.within(str(tools.ottla()), *script.split())
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    wait_for("three replicas in sync", lambda: is_whole(cluster))
    assert {"payments", "refunds", "__consumer_offsets"} <= {found["topic"] for found in json.loads(cluster.kcat("-L", "-J"))["topics"]}


ONE_COPY = """
import sys
from confluent_kafka.admin import AdminClient, NewTopic
admin = AdminClient({"bootstrap.servers": sys.argv[1]})
admin.create_topics([NewTopic(sys.argv[2], 6, 1)])[sys.argv[2]].result(60)
"""
UNDER_REPLICATED = "kafka_server_replicamanager_underreplicatedpartitions"
OFFLINE = "kafka_controller_kafkacontroller_offlinepartitionscount"
RAFT = "ottla_raft_"
QUORUM = ("ottla_quorum_voters_present", "ottla_quorum_voters", "kafka_controller_kafkacontroller_activecontrollercount")


def told(pods, *names):
    """Sums over what these pods say at /metrics."""
    lines = [line for pod in pods for line in pod.get("/metrics")[1].splitlines()]
    found = [[int(float(line.split()[1])) for line in lines if line.startswith(f"{name} ")] for name in names]
    assert {len(values) for values in found} == {len(pods)}
    return [sum(values) for values in found]


def test_metrics_tell_of_a_killed_broker(cluster):
    """What alerts go by moves on real pods, and goes back."""
    cluster.start()
    cluster.kcat("-L", "-t", "payments")
    *others, lost = cluster.pods
    wait_for("a healthy cluster's metrics", lambda: told(cluster.pods, UNDER_REPLICATED, *QUORUM) == [0, 3, 3, 1])
    lags = [f'{RAFT}follower_lag_{unit}{{follower="2"}}' for unit in ("entries", "ms")]
    elections = [f"{RAFT}{what}_total" for what in ("elections", "leader_changes", "term_changes")]
    before = told(others, *elections)
    lost.kill()
    wait_for("all partitions and a voter", lambda: told(others, UNDER_REPLICATED, *QUORUM) == [6, 2, 3, 1])
    wait_for("a follower that is behind", lambda: min(told(others, *lags)) > 0)
    assert all(now > then for now, then in zip(told(others, *elections), before)), "it has led something"
    lost.start()
    lost.wait("startupProbe")
    lost.wait()
    wait_for("a healthy cluster's metrics", lambda: told(cluster.pods, UNDER_REPLICATED, *QUORUM) == [0, 3, 3, 1])
    wait_for("a follower that keeps up", lambda: told(others, *lags, f"{RAFT}groups_without_leader") == [0, 0, 0])

    # A broker that stops hands over: the others have new leaders, and no election that somebody had to ask for.
    first, *others = cluster.pods
    before = told(others, *elections)
    assert first.terminate() == 0
    wait_for("a broker that is missed", lambda: told(others, UNDER_REPLICATED) == [6])
    asked, *changes = [now - then for now, then in zip(told(others, *elections), before)]
    assert asked == 0 and min(changes) > 0


def test_metrics_tell_of_partitions_without_a_leader(cluster):
    cluster.start()
    run(*cluster.hosts.clients.within(sys.executable, "-c", ONE_COPY, cluster.bootstrap, "scratch"))
    *others, lost = cluster.pods
    lost.kill()
    wait_for("clients that are told", lambda: [p["leader"] for p in cluster.partitions("scratch")].count(-1) == 2)
    wait_for("metrics that say so", lambda: told(others, OFFLINE) == [2 * len(others)])


@FULL_PROFILE
@pytest.mark.parametrize("cluster", [{"controllers": {"separate": True}}], indirect=True)
def test_brokers_move_to_a_port_of_their_own_under_load(cluster, load):
    cluster.start()
    clients = load("payments")
    for listener in ("add", "switch", "dedicated"):
        values = BEFORE | {"controllers": {"separate": True}, "interBroker": {"listener": listener}}
        cluster.roll(cluster.controllers + cluster.pods, chart.render(values))
    assert_nothing_shown_or_lost(clients.finish())
    wait_for("three replicas in sync", lambda: is_whole(cluster))
