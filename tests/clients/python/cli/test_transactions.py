"""`ottla transaction`, with librdkafka's transactions."""

import pytest
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient
from conftest import LIBRDKAFKA, wait_for

from harness.cluster import Cluster

from .support import CONFLICT, INVALID, NOT_FOUND, Ottla, rows


def begin(topic: str, transactional_id: str, **settings: str) -> Producer:
    """Leaves a transaction open at offset 1 of partition 1, and a plain record after it."""
    plain = Producer(LIBRDKAFKA | settings)
    producer = Producer(
        LIBRDKAFKA | settings | {"transactional.id": transactional_id, "transaction.timeout.ms": 600_000}
    )
    producer.init_transactions(60)
    producer.begin_transaction()
    for sender, value in [(plain, "before"), (producer, "open"), (plain, "after")]:
        sender.produce(topic, value, partition=1)
        assert sender.flush(60) == 0
    return producer


def test_an_open_transaction_is_found_and_terminated(ottla: Ottla, topic: str) -> None:
    producer = begin(topic, topic)

    def ids(*words: str) -> list[str]:
        return [each["transactional_id"] for each in ottla.json("transaction", "list", *words)["transactions"]]

    assert topic in ids() and topic in ids("--state", "Ongoing", "--older-than", "0s")
    assert topic not in ids("--state", "PrepareCommit,PrepareAbort") + ids("--older-than", "1h")
    assert "not a state" in ottla.fails(INVALID, "transaction", "list", "--state", "open")
    described = ottla.json("transaction", "describe", topic)
    assert (described["state"], described["partitions"], described["timeout_ms"]) == ("Ongoing", [[topic, 1]], 600_000)
    assert ["Partitions", f"{topic}:1"] in rows(ottla("transaction", "describe", topic))
    (found,) = ottla.json("transaction", "producers", topic)["producers"]
    assert (found["partition"], found["producer_id"], found["transaction_start_offset"]) == (
        1,
        described["producer_id"],
        1,
    )

    assert ottla.json("transaction", "find-hanging", topic) == {"hanging": []}
    abort = ("transaction", "abort", f"{topic}:1", "--yes", "--start-offset")
    assert f"transactional id {topic}" in ottla.fails(CONFLICT, *abort, 1)
    ottla.fails(NOT_FOUND, *abort, 0)
    ottla.fails(NOT_FOUND, "transaction", "terminate", f"{topic}-missing", "--yes")
    ottla.fails(INVALID, "transaction", "terminate", topic)
    ottla("transaction", "terminate", topic, "--dry-run")
    assert ottla("topic", "consume", topic).split() == ["before"]

    ottla("transaction", "terminate", topic, "--yes")
    wait_for(lambda: ottla("topic", "consume", topic).split() == ["before", "after"], "the abort marker")
    ottla.fails(CONFLICT, "transaction", "terminate", topic, "--yes")
    with pytest.raises(KafkaException, match=r"(?i)fenced"):
        producer.commit_transaction(60)


def test_a_hanging_transaction_is_found_and_aborted(three_brokers: tuple[Cluster, Ottla]) -> None:
    cluster, ottla = three_brokers
    servers = {"bootstrap.servers": cluster.bootstrap}
    producer = begin("replicated", "lost", **servers)
    admin = AdminClient(LIBRDKAFKA | servers)
    admin.delete_topics(["__transaction_state"])["__transaction_state"].result(60)

    def hanging() -> list[list[str]]:
        return rows(ottla.run("transaction", "find-hanging", code=None).stdout)[1:]

    (row,) = wait_for(hanging, "the coordinators to forget it", 60)
    assert (row[:2], row[-1]) == (["replicated", "1"], "1")
    words = ("transaction", "abort", "replicated:1", "--start-offset", 1)
    assert "one partition" in ottla.fails(INVALID, "transaction", "abort", "replicated", "--start-offset", 1, "--yes")
    ottla.fails(INVALID, *words)
    assert ottla("topic", "consume", "replicated").split() == ["before"]
    ottla(*words, "--yes")
    wait_for(lambda: ottla("topic", "consume", "replicated").split() == ["before", "after"], "the abort marker")
    assert "No transaction is hanging" in ottla("transaction", "find-hanging")
    del producer
