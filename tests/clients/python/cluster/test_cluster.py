"""Three brokers: killed, paused, restarted, robbed of their disks, under clients that must not notice."""

import os
import shutil
import signal
import time

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from conftest import BOOTSTRAP, wait_for
from harness import FULL
from harness.cluster import Cluster

from . import history

PARTITIONS = 6
ROUNDS = int(os.environ.get("OTTLA_CLUSTER_ROUNDS", 3 if FULL else 1))
# What has not come about by then does not, on a busy machine either.
LONG_S = 90


@pytest.fixture
def cluster():
    """Whole before and after each test."""
    cluster = Cluster(os.environ["OTTLA_BROKER_STATE"])
    cluster.start()
    yield cluster
    for broker in cluster.nodes.values():
        if broker.running():
            os.kill(broker.pid, signal.SIGCONT)
    cluster.start()


@pytest.fixture
def admin():
    return AdminClient({"bootstrap.servers": BOOTSTRAP})


def make(admin, topic, partitions=PARTITIONS, replicas=3, wait_s=LONG_S, **config):
    topics = [NewTopic(topic, partitions, replicas, config=config)]
    [making] = admin.create_topics(topics, request_timeout=wait_s).values()
    making.result()  # fails when the request has taken that long


def made(admin, topic):
    """Whether it is: while controllers change, the client is told so and asks again."""
    admin.list_topics(timeout=30)  # librdkafka asks who is the controller when one is gone, and not again
    try:
        make(admin, topic, wait_s=5)
    except KafkaException as error:
        return error.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS
    return True


def placed(admin, topic):
    return admin.list_topics(topic, timeout=30).topics[topic].partitions


def leader(admin, topic, partition=0):
    """The broker that leads a partition, once the cluster tells one: a group that elects has none for a moment."""

    def led():
        found = placed(admin, topic).get(partition)
        return found and found.leader > 0 and found.leader

    return wait_for(led, f"a leader of {topic}-{partition}", LONG_S)


def wait_for_leaders(admin, topic, brokers):
    """Until these and no others lead. Who was late for an election gets its part back only after ten seconds."""
    wait_for(lambda: {p.leader for p in placed(admin, topic).values()} == set(brokers), f"leaders {brokers}", LONG_S)


def wait_until_whole(admin, *topics, timeout_s=LONG_S):
    """Every partition has a leader, and all of its replicas are in sync."""

    def whole():
        found = [list(placed(admin, topic).values()) for topic in topics]
        return all(found) and all(p.leader > 0 and len(p.isrs) == len(p.replicas) == 3 for all_of in found for p in all_of)

    wait_for(whole, f"full in-sync replicas of {topics}", timeout_s)


def finish(load, cluster):
    logs = history.read_all(cluster.bootstrap, load.topic, load.partitions)
    history.check(load, logs)
    now = history.committed(load)
    for partition, offsets in load.commits.items():
        assert now[partition] >= offsets[-1], f"partition {partition}: {offsets[-1]} was committed, {now[partition]} is"
    records = sum(map(len, load.acked.values()))
    print(f"{records} records acknowledged, the longest silence of a partition {load.longest_silence_s():.2f} s")


def loaded(cluster, name):
    return history.Load(cluster.bootstrap, name, PARTITIONS, f"group-{name}")


def with_controller(admin):
    """What the cluster tells of itself, if it names a controller."""
    seen = admin.list_topics(timeout=30)
    return seen.controller_id > 0 and seen


def test_what_it_tells(cluster, admin, name):
    make(admin, name)
    wait_until_whole(admin, name)
    wait_for_leaders(admin, name, [1, 2, 3])
    seen = wait_for(lambda: with_controller(admin), "a controller that all know", LONG_S)
    assert sorted(seen.brokers) == [1, 2, 3]
    assert seen.controller_id in seen.brokers
    for broker in cluster.nodes.values():
        one = AdminClient({"bootstrap.servers": broker.bootstrap}).list_topics(name, timeout=30)
        assert one.cluster_id == seen.cluster_id
        assert sorted(one.brokers) == [1, 2, 3]
    make(admin, f"{name}-two", replicas=2)
    wait_until_whole(admin, f"{name}-two")
    with pytest.raises(KafkaException) as refused:
        make(admin, f"{name}-five", replicas=5)
    assert refused.value.args[0].code() == KafkaError.INVALID_REPLICATION_FACTOR


@pytest.mark.timeout(120 + 120 * ROUNDS)
def test_leaders_are_killed(cluster, admin, name):
    make(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        for _ in range(ROUNDS):
            killed = cluster.nodes[leader(admin, name)]
            killed.kill9()
            load.wait_for_progress()
            killed.start()
            wait_until_whole(admin, name)
    finish(load, cluster)


@pytest.mark.timeout(120 + 120 * ROUNDS)
@pytest.mark.full
def test_a_paused_leader_wakes_up(cluster, admin, name):
    make(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        for _ in range(ROUNDS):
            paused = cluster.nodes[leader(admin, name)].pid
            os.kill(paused, signal.SIGSTOP)
            time.sleep(5)
            os.kill(paused, signal.SIGCONT)
            load.wait_for_progress()
            wait_until_whole(admin, name)
    finish(load, cluster)


@pytest.mark.timeout(360)
@pytest.mark.full
def test_all_are_killed_at_once(cluster, admin, name):
    make(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        cluster.kill9()
        cluster.start()
        load.wait_for_progress()
    finish(load, cluster)


@pytest.mark.timeout(360)
@pytest.mark.full
def test_a_rolling_restart(cluster, admin, name):
    make(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        for broker in cluster.nodes.values():
            broker.stop()
            broker.start()
            wait_until_whole(admin, name)
        load.wait_for_progress()
    finish(load, cluster)


@pytest.mark.timeout(480)
@pytest.mark.full
def test_a_disk_is_lost(cluster, admin, name):
    make(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        cluster.nodes[2].kill9()
        shutil.rmtree(cluster.nodes[2].state / "data")
        load.wait_for_progress()
        cluster.nodes[2].start()
        wait_until_whole(admin, name, "__consumer_offsets", timeout_s=150)
        # What the new replica has counts now.
        cluster.nodes[3].kill9()
        load.wait_for_progress()
        cluster.nodes[3].start()
        wait_until_whole(admin, name)
    finish(load, cluster)


@pytest.mark.timeout(360)
@pytest.mark.full
def test_the_controller_is_killed(cluster, admin, name):
    make(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        wait_for_leaders(admin, name, [1, 2, 3])
        seen = wait_for(lambda: with_controller(admin), "a controller", LONG_S)
        controller = seen.controller_id
        elsewhere = [p.id for p in seen.topics[name].partitions.values() if p.leader not in (controller, -1)]
        cluster.nodes[controller].kill9()
        load.wait_for_progress(partitions=elsewhere)
        wait_for(lambda: made(admin, f"{name}-after"), "a topic made by the next controller", LONG_S)
        cluster.nodes[controller].start()
        wait_until_whole(admin, name)
        load.wait_for_progress()
    finish(load, cluster)


@pytest.mark.timeout(360)
@pytest.mark.full
def test_a_minority_acknowledges_nothing(cluster, admin, name):
    make(admin, name, partitions=1)
    left = leader(admin, name)
    others = [broker for node, broker in cluster.nodes.items() if node != left]
    for broker in others:
        broker.kill9()
    outcomes = []
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "delivery.timeout.ms": 6000})
    producer.produce(name, "lost?", on_delivery=lambda error, _: outcomes.append(error))
    producer.flush(30)
    assert len(outcomes) == 1 and outcomes[0] is not None, outcomes
    for broker in others:
        broker.start()
    wait_until_whole(admin, name)
    later = []
    patient = Producer({"bootstrap.servers": cluster.bootstrap})
    patient.produce(name, "kept", on_delivery=lambda error, _: later.append(error))
    patient.flush(LONG_S)
    assert later == [None]
