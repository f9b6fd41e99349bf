"""The topics in which registries, workers and rules keep their state are marked and guarded, whatever their names."""

import json
import pathlib

import pytest
import requests
from confluent_kafka import Producer
from conftest import LIBRDKAFKA, wait_for

from harness.cluster import Cluster

from .support import INVALID, Ottla, rows
from .test_connectors import running_worker

RULE = {"connector.class": "io.ottla.connect.SqlConnector"}


def assert_guarded(ottla: Ottla, topic: str, holds: str) -> None:
    described = wait_for(lambda: (found := ottla.json("topic", "describe", topic))["internal"] and found, topic, 60)
    assert holds in described["purposes"][topic]
    assert topic not in [row[0] for row in rows(ottla("topic", "list"))]
    assert holds in ottla.json("topic", "list", "--internal")["purposes"][topic]
    for words in [
        ("delete", topic),
        ("delete-records", topic, "--before", "end"),
        ("alter", topic, "--config", "cleanup.policy=delete"),
        ("alter", topic, "--config", "retention.ms=1"),
        ("alter", topic, "--partitions", 50),
    ]:
        error = ottla.fails(INVALID, "topic", *words, "--yes")
        assert holds in error and "--force" in error


@pytest.mark.parametrize("three_brokers", [{"ottla.protected.topics": "positions,single"}], indirect=True)
def test_an_empty_compacted_topic_can_be_declared(three_brokers: tuple[Cluster, Ottla]) -> None:
    _, ottla = three_brokers
    ottla("topic", "create", "positions", "--config", "cleanup.policy=compact")
    assert_guarded(ottla, "positions", "a registry or a worker")
    assert "single" in ottla("topic", "list")


@pytest.mark.full
def test_the_topics_of_a_worker_and_its_rule(ottla: Ottla, topic: str, tmp_path: pathlib.Path) -> None:
    stores = {"config": f"{topic}-a", "status": f"{topic}-b", "offset": f"{topic}-connect-offsets"}
    keys: dict[str, object] = {"group.id": topic}
    for store, name in stores.items():
        keys |= {f"{store}.storage.topic": name, f"{store}.storage.replication.factor": -1}
    window = "OVER (PARTITION BY card ORDER BY ts RANGE INTERVAL '1' MINUTE PRECEDING)"
    rule = RULE | {"topics": topic, "sql": f"INSERT INTO `{topic}-out` SELECT COUNT(*) {window} AS n FROM `{topic}`"}
    with running_worker(tmp_path, "distributed", **keys) as worker:
        url = f"{worker.url}/connectors/{topic}/config"
        wait_for(lambda: requests.put(url, json=rule, auth=("admin", "admin-password"), timeout=60).ok, "the rule", 60)
        wait_for(lambda: f"connect-{topic}-repartition" in ottla("topic", "list", "--internal"), "its topics", 60)
        assert_guarded(ottla, stores["status"], "task states")
    assert_guarded(ottla, stores["config"], "connectors")
    assert_guarded(ottla, stores["offset"], "source offsets")
    assert_guarded(ottla, f"connect-{topic}-changelog", "state of a SQL rule")
    assert_guarded(ottla, f"connect-{topic}-repartition", "events of a SQL rule")
    ottla.fails(INVALID, "topic", "delete", topic, stores["config"], "--yes")
    ottla("topic", "alter", stores["config"], "--config", "cleanup.policy=compact", "--yes")
    ottla("topic", "delete", topic, *stores.values(), "--force", "--yes")


@pytest.mark.parametrize(
    "suffix, key, value, holds",
    [
        ("a", '{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}', {"id": 1}, "schemas"),
        ("a", '["files",{"filename":"a"}]', {"position": 1}, "source offsets"),
        ("a", "connector-files", {"properties": {"connector.class": "FileStreamSource"}}, "connectors"),
        ("a", "task-17", {"properties": {"done": True}}, None),
        ("connect-status", "device-1", {"state": "online"}, None),
    ],
)
def test_a_compacted_topic_is_judged_by_its_records(
    ottla: Ottla, name: str, suffix: str, key: str, value: object, holds: str | None
) -> None:
    topic = f"{name}-{suffix}"
    ottla("topic", "create", topic, "--partitions", 3, "--config", "cleanup.policy=compact")
    producer = Producer(LIBRDKAFKA | {"compression.type": "gzip"})
    producer.produce(topic, json.dumps(value), key, partition=2)
    assert producer.flush(60) == 0
    if holds:
        assert_guarded(ottla, topic, holds)
    else:
        assert topic in ottla("topic", "list")
        ottla("topic", "delete", topic, "--yes")
