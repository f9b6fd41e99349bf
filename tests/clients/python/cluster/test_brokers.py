"""Brokers that come, are emptied, and are gone for good; controllers that are no brokers."""

import json
import os
import shutil
import subprocess
import time

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from conftest import wait_for
from harness import cache
from harness.cluster import Cluster
from kafka import KafkaAdminClient, errors

from .history import watermarks
from .test_cluster import LONG_S, finish, loaded, made, make, placed, wait_for_leaders, wait_until_whole

OTTLA = os.environ.get("OTTLA_BIN", "ottla")


@pytest.fixture
def started(tmp_path):
    """Makes clusters of a test's own, and ends what is left of them."""
    made = []

    def start(**settings):
        cluster = Cluster.create(tmp_path / f"cluster-{len(made)}", OTTLA, **settings)
        made.append(cluster)
        cluster.start()
        return cluster

    yield start
    for cluster in made:
        cluster.kill9()


def client(cluster):
    return AdminClient({"bootstrap.servers": cluster.bootstrap})


def holders(admin, topic):
    return {replica for p in placed(admin, topic).values() for replica in p.replicas}


def leading(admin):
    return {p.leader for topic in admin.list_topics(timeout=30).topics.values() for p in topic.partitions.values()}


def ottla(cluster, *arguments):
    command = [OTTLA, "broker", *arguments, "--bootstrap-server", cluster.bootstrap]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


@pytest.mark.timeout(600)
@pytest.mark.full
def test_a_broker_comes_and_another_is_drained(started, name):
    cluster = started()
    admin = client(cluster)
    make(admin, name)
    wait_until_whole(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        refused = ottla(cluster, "drain", "1", "--all-or-nothing")
        assert refused.returncode == 1 and "Nothing was changed" in refused.stderr, refused
        wait_for_leaders(admin, name, [1, 2, 3])
        first = ottla(cluster, "drain", "1")
        assert first.returncode == 1 and "too few other brokers" in first.stderr, first
        # A group that is handed over has no leader for a few ms.
        wait_for_leaders(admin, name, [2, 3])
        load.wait_for_progress()
        cluster.add(4)
        wait_for(lambda: holders(admin, name) == {2, 3, 4}, "broker 4 in the place of broker 1", 120)
        drained = ottla(cluster, "drain", "1")
        assert drained.returncode == 0 and "may stop" in drained.stdout, drained
        # A drained broker takes nothing: there is none for what another one has.
        second = ottla(cluster, "drain", "2")
        assert second.returncode == 1 and "too few other brokers" in second.stderr, second
        assert ottla(cluster, "undrain", "2").returncode == 0
        load.wait_for_progress()
        assert ottla(cluster, "undrain", "1").returncode == 0
        wait_for(lambda: 1 in holders(admin, name), "replicas on broker 1 again", 120)
        assert ottla(cluster, "drain", "1").returncode == 0
        # Nobody needs it any more. Another one with its number is as new, and gets its part by itself.
        cluster.nodes[1].stop()
        forgotten = ottla(cluster, "forget", "1")
        assert forgotten.returncode == 0 and "broker 1 is forgotten" in forgotten.stdout, forgotten
        load.wait_for_progress()
        cluster.nodes[1].start()
        wait_for(lambda: holders(admin, name) == {1, 2, 3, 4}, "replicas on broker 1", 120)
        # Each leads its part of what was there before them.
        wait_for(lambda: leading(admin) == {1, 2, 3, 4}, "four brokers that lead", 120)
        # What Kafka's own key cordons keeps what it has, and gets nothing new.
        cordon = ConfigEntry("cordoned.log.dirs", "*", incremental_operation=AlterConfigOpType.SET)
        [altered] = admin.incremental_alter_configs([ConfigResource(ConfigResource.Type.BROKER, "4", incremental_configs=[cordon])]).values()
        altered.result(30)
        make(admin, f"{name}-beside")
        assert holders(admin, f"{name}-beside") == {1, 2, 3}
        assert 4 in holders(admin, name)
        load.wait_for_progress()
    finish(load, cluster)
    lines = ottla(cluster, "list").stdout.splitlines()
    assert [line.split()[0] for line in lines] == ["broker", "1", "2", "3", "4"]


@pytest.mark.timeout(600)
def test_a_broker_that_is_gone_is_replaced(started, name):
    settings = {"ottla.broker.replace.after.ms": "2000", "broker.session.timeout.ms": "3000"}
    cluster = started(settings=settings | {"broker.heartbeat.interval.ms": "500"})
    cluster.add(4)
    admin = client(cluster)
    make(admin, name)
    wait_until_whole(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        cluster.nodes[2].kill9()
        wait_for(lambda: holders(admin, name) == {1, 3, 4}, "replicas elsewhere", 120)
        wait_until_whole(admin, name)
        load.wait_for_progress()
        cluster.nodes[2].start()
        wait_for(lambda: 2 in holders(admin, name), "replicas on the broker that came back", 120)
    finish(load, cluster)


@pytest.mark.timeout(900)
@pytest.mark.full
def test_controllers_that_are_no_brokers(started, name):
    cluster = started(controllers=(101, 102, 103))
    admin = client(cluster)
    make(admin, name)
    wait_until_whole(admin, name)
    seen = admin.list_topics(timeout=30)
    assert sorted(seen.brokers) == [1, 2, 3]
    quorum = java_quorum("--bootstrap-controller", cluster.controllers[101].bootstrap)
    voters = {line.split()[0] for line in quorum.splitlines() if "Leader" in line or "Follower" in line}
    assert {"101", "102", "103"} <= voters, quorum
    with loaded(cluster, name) as load:
        for node in cluster.controllers.values():
            load.wait_for_progress()
            node.kill9()
            wait_for(lambda: made(admin, f"{name}-without-{node.state.name}"), "a topic made by another controller", LONG_S)
            load.wait_for_progress()
            node.start()
        print(f"each controller was killed; the longest silence of a partition was {load.longest_silence_s():.2f} s")
        cluster.nodes[1].kill9()
        load.wait_for_progress()
        cluster.nodes[1].start()
        wait_until_whole(admin, name)
        # New disks for two of the three, one after the other: the quorum has to know each before the next one goes.
        *replaced, last = cluster.controllers.items()
        for node, controller in replaced:
            controller.kill9()
            shutil.rmtree(controller.state / "data")
            controller.start()
            back_ms = time.time() * 1000
            wait_for(lambda: answered_ms(cluster, node) > back_ms, f"controller {node} with its new disk as a voter", LONG_S)
        last[1].kill9()
        wait_for(lambda: made(admin, f"{name}-with-new-disks"), "a topic made by controllers with new disks", LONG_S)
        load.wait_for_progress()
        last[1].start()
    finish(load, cluster)


def answered_ms(cluster, controller):
    """When this voter last answered the active controller; 0 while nobody can tell."""
    client = KafkaAdminClient(bootstrap_servers=cluster.bootstrap.split(","))
    try:
        ((quorum,),) = (topic["partitions"] for topic in client.describe_metadata_quorum()["topics"])
        voters = {voter["replica_id"]: voter["last_fetch_timestamp"] for voter in quorum["current_voters"]}
        return time.time() * 1000 if quorum["leader_id"] == controller else voters[controller]
    except errors.KafkaError:
        return 0
    finally:
        client.close()


def java_quorum(*where):
    command = ["java", "-cp", f"{cache.jars()}/*", "org.apache.kafka.tools.MetadataQuorumCommand", *where]
    return subprocess.run([*command, "describe", "--replication"], capture_output=True, text=True, timeout=120, check=True).stdout


@pytest.mark.timeout(480)
def test_consumers_read_in_their_rack(started, name):
    selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
    racks = {1: "a", 2: "b", 3: "c"}
    cluster = started(settings={"replica.selector.class": selector}, racks=racks)
    admin = client(cluster)
    make(admin, name)
    wait_until_whole(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        for node, rack in racks.items():
            read_from(cluster, name, rack, load, {node})
        # A rack without a broker, and one whose broker is gone: the leaders serve.
        read_from(cluster, name, "d", load, set(racks))
        cluster.nodes[2].stop()
        wait_for(lambda: all(2 not in p.isrs for p in placed(admin, name).values()), "smaller in-sync replicas", LONG_S)
        read_from(cluster, name, "b", load, {1, 3})
        cluster.nodes[2].start()
    finish(load, cluster)


def read_from(cluster, topic, rack, load, brokers):
    """A consumer in the rack reads everything of all partitions, and then from these brokers for a while."""
    seen = {}

    def note(text):
        partitions = json.loads(text)["topics"].get(topic, {}).get("partitions", {})
        seen["now"] = {p["broker"] for p in partitions.values() if p["fetch_state"] == "active"}

    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": f"{topic}-{rack}", "client.rack": rack}
    consumer = Consumer(settings | {"stats_cb": note, "statistics.interval.ms": 200, "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, p, OFFSET_BEGINNING) for p in range(load.partitions)])
    ends = {p: watermarks(consumer, TopicPartition(topic, p))[1] for p in range(load.partitions)}
    read = {p: -1 for p in ends}
    deadline = time.monotonic() + LONG_S
    steady_since = time.monotonic()
    while any(read[p] + 1 < ends[p] for p in ends) or time.monotonic() - steady_since < 2:
        assert time.monotonic() < deadline, (brokers, seen, read, ends)
        for message in consumer.consume(500, 0.2):
            if message.error():
                assert message.error().retriable(), str(message.error())
                continue
            assert message.offset() == read[message.partition()] + 1
            read[message.partition()] = message.offset()
        if seen.get("now") != brokers:
            steady_since = time.monotonic()
    consumer.close()
