"""Three brokers: leaderships and replicas moved on request, under clients that must not notice."""

import json
import re
import subprocess

import pytest
from conftest import wait_for
from confluent_kafka import Producer
from java_tools import SERVER, kafka
from kafka import KafkaAdminClient
from kafka import TopicPartition as Place

from .history import read_all
from .test_brokers import OTTLA, client, started
from .test_cluster import LONG_S, admin, cluster, finish, leader, loaded, make, placed, wait_until_whole

FIXTURES = (admin, cluster, kafka, started)


@pytest.fixture
def mover(cluster):
    client = KafkaAdminClient(bootstrap_servers=cluster.bootstrap.split(","))
    yield client
    client.close()


def moves(mover, topic, plan):
    """Gives every partition the replicas that its present ones stand for in the plan."""

    def named(partition):
        return Place(topic, partition)

    return {named(p): plan[tuple(replicas)] for p, replicas in replicas_of(mover, topic).items()}


def replicas_of(mover, topic):
    found = mover.describe_topics([topic])[0]["partitions"]
    return {p["partition_index"]: p["replica_nodes"] for p in found}


def move(mover, topic, plan):
    wanted = moves(mover, topic, plan)
    refused = {place: error for place, error in mover.alter_partition_reassignments(wanted).items() if error}
    assert not refused
    wait_for(lambda: not mover.list_partition_reassignments(), "the end of the move", LONG_S)
    wait_for_replicas(mover, topic, {place.partition: replicas for place, replicas in wanted.items()})


def wait_for_replicas(mover, topic, wanted):
    """The controller knows first where a move has led; any broker is asked here."""
    wait_for(lambda: replicas_of(mover, topic) == wanted, f"replicas {wanted}", LONG_S)


@pytest.mark.timeout(360)
def test_the_preferred_leader_is_elected(started, kafka, name):
    # Only the tool gives a leadership back here.
    cluster = started(settings={"auto.leader.rebalance.enable": "false"})
    admin = client(cluster)
    make(admin, name, partitions=1)
    wait_until_whole(admin, name)
    preferred = placed(admin, name)[0].replicas[0]
    cluster.nodes[preferred].stop()
    wait_for(lambda: leader(admin, name) != preferred, "another leader", LONG_S)
    cluster.nodes[preferred].start()
    wait_until_whole(admin, name)
    assert leader(admin, name) != preferred

    def elected():
        which = ("--election-type", "preferred", "--topic", name, "--partition", 0)
        try:
            return kafka("leader-election", "--bootstrap-server", cluster.bootstrap, *which)
        except AssertionError as error:
            # Who has just come back follows closely a moment later.
            assert "PreferredLeaderNotAvailableException" in str(error)

    printed = wait_for(elected, "the election", LONG_S)
    assert f"Successfully completed leader election (PREFERRED) for partitions {name}-0" in printed
    wait_for(lambda: leader(admin, name) == preferred, "the preferred leader", LONG_S)


@pytest.mark.timeout(600)
def test_replicas_move_under_load(cluster, admin, mover, name):
    make(admin, name, replicas=1)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        more = {(1,): [1, 2, 3], (2,): [2, 3, 1], (3,): [3, 1, 2]}
        away = {(1, 2, 3): [2], (2, 3, 1): [3], (3, 1, 2): [1]}
        further = {(1,): [2], (2,): [3], (3,): [1]}
        for plan in (more, away, further):
            move(mover, name, plan)
            load.wait_for_progress()
    finish(load, cluster)


@pytest.fixture
def reassign(kafka, tmp_path):
    """Kafka's own tool, with {(topic, partition): replicas}."""
    plan = tmp_path / "plan.json"

    def run(action, wanted, server=SERVER):
        partitions = [{"topic": topic, "partition": index, "replicas": ids} for (topic, index), ids in wanted.items()]
        plan.write_text(json.dumps({"version": 1, "partitions": partitions}))
        return kafka("reassign-partitions", *server, action, "--reassignment-json-file", plan)

    return run


def completed(reassign, wanted):
    printed = reassign("--verify", wanted)
    return all(f"Reassignment of partition {topic}-{index} is completed" in printed for topic, index in wanted)


@pytest.mark.timeout(600)
@pytest.mark.full
def test_one_partition_of_many_moves_under_load(cluster, admin, mover, reassign, name):
    make(admin, name)
    wait_until_whole(admin, name)
    before = replicas_of(mover, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        for replicas in (before[0][::-1], [before[0][1]], [before[0][2]], before[0]):
            wanted = {(name, 0): replicas}
            assert "Successfully started" in reassign("--execute", wanted)
            wait_for(lambda: completed(reassign, wanted), f"the move to {replicas}", LONG_S)
            wait_for_replicas(mover, name, {**before, 0: replicas})
            load.wait_for_progress()
    finish(load, cluster)


def fill(cluster, topic, numbers):
    """20 kB for each number, in both partitions."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    for number in numbers:
        for partition in (0, 1):
            producer.produce(topic, str(number).ljust(20_000), partition=partition)
    assert producer.flush(LONG_S) == 0


def records_on_disk(broker):
    """Of all topics and of copies, which have no name before they are done. The broker is stopped for it."""
    broker.stop()
    command = [OTTLA, "doctor", "--all", "--json", broker.state / "data"]
    found = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    broker.start()
    return sum(p["records"] for p in found["partitions"] if p["partition"] != "__cluster_metadata-0")


@pytest.mark.timeout(360)
@pytest.mark.parametrize("moved", [[0], [0, 1]], ids=["one-partition", "its-whole-group"])
def test_a_move_is_cancelled(moved, started, kafka, reassign, name):
    # At this rate the 8 MB of a partition take minutes.
    rate = "leader.replication.throttled.rate"
    cluster = started(settings={rate: "20000"})
    server = ("--bootstrap-server", cluster.bootstrap)
    kafka("topics", *server, "--create", "--topic", name, "--replica-assignment", "1,1")
    fill(cluster, name, range(400))

    def told():
        topic = kafka("topics", *server, "--describe", "--topic", name)
        on_target = kafka("log-dirs", *server, "--describe", "--broker-list", 2, "--topic-list", name)
        return topic, on_target, kafka("reassign-partitions", *server, "--list")

    before = told()
    assert "No partition reassignments found" in before[-1]
    away = {(name, partition): [2] for partition in moved}
    assert "Successfully started" in reassign("--execute", away, server)
    moves = told()[-1]
    assert all(f"{name}-{partition}: replicas: 2,1. adding: 2. removing: 1." in moves for partition in moved), moves
    printed = reassign("--cancel", away, server)
    cancelled = ",".join(f"{name}-{partition}" for partition in moved)
    assert re.search(rf"Successfully cancelled partition reassignments? for: {cancelled}\n", printed), printed
    wait_for(lambda: told() == before, "the former replicas, and no move", LONG_S)
    # What a broker lacks when it starts would wait for its turn, too.
    kafka("configs", *server, "--entity-type", "brokers", "--entity-name", 1, "--alter", "--add-config", f"{rate}=1000000000")
    fill(cluster, name, range(400, 410))
    assert read_all(cluster.bootstrap, name, 2) == dict.fromkeys((0, 1), [(number, number) for number in range(410)])
    wait_for(lambda: records_on_disk(cluster.nodes[2]) == 0, "an empty broker 2", LONG_S)


@pytest.mark.timeout(360)
def test_a_throttled_move_holds_up_nobody_who_starts(started, kafka, reassign, name):
    # At this rate one piece of a partition takes minutes.
    rate = "leader.replication.throttled.rate"
    cluster = started(settings={rate: "2000"})
    server = ("--bootstrap-server", cluster.bootstrap)
    kafka("topics", *server, "--create", "--topic", name, "--replica-assignment", "1,1")
    fill(cluster, name, range(200))
    reassign("--execute", {(name, partition): [2] for partition in (0, 1)}, server)
    for _ in range(2):
        cluster.nodes[3].stop()
        wait_for(lambda: 3 not in client(cluster).list_topics().brokers, "a broker less", LONG_S)
        cluster.nodes[3].start()
        wait_for(lambda: 3 in client(cluster).list_topics().brokers, "the broker again", LONG_S)
    assert f"{name}-0" in kafka("reassign-partitions", *server, "--list")
    # Another rate counts for what waits already.
    kafka("configs", *server, "--entity-type", "brokers", "--entity-name", 1, "--alter", "--add-config", f"{rate}=1000000000")
    moved = "No partition reassignments found"
    wait_for(lambda: moved in kafka("reassign-partitions", *server, "--list"), "the end of the move", LONG_S)


@pytest.mark.timeout(600)
def test_groups_go_on_while_their_offsets_move(cluster, admin, mover, reassign, name):
    make(admin, name)
    with loaded(cluster, name) as load:
        load.wait_for_progress()
        offsets = "__consumer_offsets"
        wait_until_whole(admin, offsets)
        wanted = {(offsets, index): ids[1:] + ids[:1] for index, ids in replicas_of(mover, offsets).items() if index % 2}
        reassign("--execute", wanted)
        wait_for(lambda: completed(reassign, wanted), "the moves", LONG_S)
        load.wait_for_progress()
    finish(load, cluster)
