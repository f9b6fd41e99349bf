"""`ottla partition`, `broker unregister` and `feature upgrade`."""

import struct
from typing import Any

import pytest
from confluent_kafka.admin import AdminClient
from conftest import BROKERS, LIBRDKAFKA, wait_for

from harness import wire
from harness.cluster import Cluster

from .support import CONFLICT, INVALID, NOT_FOUND, Ottla, rows


def replicas(admin: AdminClient, topic: str) -> list[list[int]]:
    partitions = admin.list_topics(topic, timeout=30).topics[topic].partitions
    return [partitions[number].replicas for number in sorted(partitions)]


def listed(ottla: Ottla, *words: object) -> list[tuple[str, int]]:
    partitions = ottla.json("partition", "list", *words)["partitions"]
    return [(each["topic"], each["partition"]) for each in partitions if not each["topic"].startswith("_")]


def test_a_move_is_checked_before_it_starts(ottla: Ottla, admin: AdminClient, topic: str) -> None:
    before = replicas(admin, topic)
    assert [each["replicas"] for each in ottla.json("partition", "list", topic)["partitions"]] == before
    assert listed(ottla, f"{topic}:2,0") == [(topic, 0), (topic, 2)]
    assert listed(ottla, topic, "--offline") == listed(ottla, topic, "--broker", 99) == []
    move, broker = ("partition", "move", topic, "--yes"), before[0][0]
    assert "already" in ottla(*move, "--replication-factor", len(BROKERS))
    assert "brokers" in ottla.fails(INVALID, *move, "--replication-factor", len(BROKERS) + 1)
    assert "twice" in ottla.fails(INVALID, *move, "--to", f"{broker},{broker}")
    ottla.fails(NOT_FOUND, *move, "--to", 99)
    ottla.fails(NOT_FOUND, "partition", "move", f"{topic}-missing", "--to", broker)
    ottla.fails(INVALID, "partition", "move", "--to", broker, "--yes")
    assert ottla.json("partition", "cancel", topic) == {"moves": []}
    assert ottla.json("partition", "moves")["moves"] == []
    assert "running" in ottla.fails(CONFLICT, "broker", "unregister", broker, "--yes")
    assert replicas(admin, topic) == before


def test_a_partition_is_pinned_in_place_and_unpinned(ottla: Ottla, admin: AdminClient, topic: str) -> None:
    before = replicas(admin, topic)
    pin = ("partition", "move", f"{topic}:1", "--to", ",".join(map(str, before[1])), "--yes")
    assert "Pinned 1 partition" in ottla(*pin)
    assert "already" in ottla(*pin)
    assert listed(ottla, topic, "--pinned") == [(topic, 1)]
    assert [row[-1] for row in rows(ottla("partition", "list", topic))] == ["PINNED", "no", "yes", "no"]
    assert ["Pinned", "1"] in rows(ottla("topic", "describe", topic))
    ottla.fails(INVALID, "partition", "unpin", topic)
    ottla("partition", "unpin", topic, "--dry-run")
    assert ottla.json("topic", "describe", topic)["pinned"] == [1]
    assert "Unpinned 1 partition" in ottla("partition", "unpin", topic, "--yes")
    assert "None" in ottla("partition", "unpin", topic, "--yes")
    assert listed(ottla, topic, "--pinned") == [] and replicas(admin, topic) == before


def test_a_broker_that_never_registered_is_empty(ottla: Ottla) -> None:
    drained = ottla.run("broker", "drain", 98, 99, "--all-or-nothing")
    assert "brokers 98, 99 are empty" in drained.stdout and "broker 99 is not registered" in drained.stderr
    ottla("broker", "undrain", 98, 99)
    assert "broker 99 is forgotten" in ottla("broker", "forget", 98, 99)


def test_a_drain_says_why_it_cannot_finish(three_brokers: tuple[Cluster, Ottla]) -> None:
    _, ottla = three_brokers
    # No other broker can take over the leaderships either.
    assert "replicated:" in ottla.fails(1, "broker", "drain", 1, 2, 3)


def test_replicas_move_and_keep_their_records(three_brokers: tuple[Cluster, Ottla]) -> None:
    cluster, ottla = three_brokers
    admin = AdminClient(LIBRDKAFKA | {"bootstrap.servers": cluster.bootstrap})
    ottla("topic", "alter", "single", "--config", "min.insync.replicas=1")
    records = [str(number) for number in range(30)]
    ottla("topic", "produce", "single", input="\n".join(records))
    before = replicas(admin, "single")
    words = ("partition", "move", "single", "--replication-factor", 3)
    assert len(ottla.json(*words, "--dry-run")["moves"]) == 3
    ottla.fails(INVALID, *words)
    assert replicas(admin, "single") == before
    assert "Moved 3 partitions" in ottla(*words, "--yes", "--wait")
    wait_for(lambda: [sorted(each) for each in replicas(admin, "single")] == [[1, 2, 3]] * 3, "three replicas")
    assert [each[:1] for each in replicas(admin, "single")] == before
    assert listed(ottla, "--pinned") == []
    one = ("partition", "move", "single:1", "--yes", "--wait")
    assert "--replication-factor" in ottla.fails(INVALID, *one, "--to", 2)
    ottla(*one, "--replication-factor", 1)
    wait_for(lambda: len(replicas(admin, "single")[1]) == 1, "the lower replication factor")
    ottla(*one, "--to", 2)
    wait_for(lambda: replicas(admin, "single")[1] == [2], "one replica")
    assert sorted(ottla("topic", "consume", "single").split(), key=int) == records


def test_a_failed_broker_is_worked_around(three_brokers: tuple[Cluster, Ottla]) -> None:
    cluster, ottla = three_brokers
    alone = {each["replicas"][0]: each["partition"] for each in ottla.json("partition", "list", "single")["partitions"]}
    failed = ottla.json("partition", "list", "replicated:0")["partitions"][0]["replicas"][0]
    cluster.nodes[failed].kill9()
    offline = [("single", alone[failed])] if failed in alone else []
    wait_for(lambda: listed(ottla, "--offline") == offline, "the elections", 60)
    wait_for(lambda: len(listed(ottla, "--under-replicated")) == 3, "the broker to leave the in-sync replicas", 60)
    wait_for(
        lambda: ottla.run("broker", "unregister", failed, "--dry-run", code=None).returncode == 0, "its fencing", 60
    )
    assert ottla.json("partition", "elect-leaders", "replicated:0", code=None)["errors"]
    assert f"Unregistered broker {failed}" in ottla("broker", "unregister", failed, "--yes")
    ottla.fails(NOT_FOUND, "broker", "unregister", failed, "--yes")


@pytest.mark.full
def test_a_move_that_cannot_end_is_cancelled(three_brokers: tuple[Cluster, Ottla]) -> None:
    cluster, ottla = three_brokers
    (source,) = ottla.json("partition", "list", "single:0")["partitions"][0]["replicas"]
    target = min({1, 2, 3} - {source})
    cluster.nodes[source].kill9()
    wait_for(lambda: ("single", 0) in listed(ottla, "--offline"), "the partition to go offline", 60)
    assert "Started to move 1 partition" in ottla("partition", "move", "single:0", "--to", target, "--yes")
    (move,) = ottla.json("partition", "moves")["moves"]
    assert (move["topic"], move["adding"], move["removing"]) == ("single", [target], [source])
    assert "being moved" in ottla.fails(CONFLICT, "partition", "move", "single", "--to", target, "--yes")
    ottla.fails(INVALID, "partition", "cancel", "--all")
    assert "Cancelled 1 move" in ottla("partition", "cancel", "--all", "--yes")
    cluster.nodes[source].start()
    wait_for(
        lambda: ["single", "0", *[str(source)] * 3] in rows(ottla("partition", "list")), "the original replica", 60
    )


@pytest.mark.parametrize("three_brokers", [{"auto.leader.rebalance.enable": "false"}], indirect=True)
def test_leadership_returns_and_features_are_raised(three_brokers: tuple[Cluster, Ottla]) -> None:
    cluster, ottla = three_brokers

    def first() -> dict[str, Any]:
        return dict(ottla.json("partition", "list", "replicated:0")["partitions"][0])

    preferred = first()["replicas"][0]
    cluster.nodes[preferred].stop()
    cluster.nodes[preferred].start()
    wait_for(lambda: len(first()["in_sync_replicas"]) == 3, "the broker to catch up", 60)
    assert first()["leader"] != preferred
    wait_for(lambda: ottla.run("partition", "elect-leaders", "replicated", code=None).returncode == 0, "the election")
    assert first()["leader"] == preferred
    assert ottla.json("partition", "elect-leaders", "replicated:0") == {"changed": [], "errors": []}

    # UpdateFeatures v1 with a safe downgrade to 0, after the header's tagged fields.
    feature = b"share.version"
    body = b"\0" + struct.pack(">iBB", 30_000, 2, len(feature) + 1) + feature + struct.pack(">hbB?B", 0, 2, 0, False, 0)
    wire.call(cluster.nodes[preferred].bootstrap, 57, 1, body)
    wait_for(lambda: ["share.version", "0", "0", "2"] in rows(ottla("feature", "list")), "the downgrade")
    upgrade = {"feature": "share.version", "current_level": 0, "new_level": 2}
    wait_for(lambda: ottla.json("feature", "upgrade", "--dry-run") == {"upgrades": [upgrade]}, "the plan")
    assert "rollback" in ottla.fails(INVALID, "feature", "upgrade")
    assert ["share.version", "0", "0", "2"] in rows(ottla("feature", "list"))
    assert "Upgraded 1 feature" in ottla("feature", "upgrade", "--yes")
    assert ["share.version", "2", "0", "2"] in rows(ottla("feature", "list"))
