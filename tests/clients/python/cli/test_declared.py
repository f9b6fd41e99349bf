"""`ottla access apply` with topics, quotas and an owner."""

import json
import os

import pytest
from confluent_kafka.admin import ConfigResource, ConfigSource
from conftest import wait_for

from .test_access import await_acls, await_mechanisms


@pytest.fixture
def apply(ottla, tmp_path):
    def run(document, *options, code=0):
        (tmp_path / "file.json").write_text(json.dumps(document))
        return ottla.run(
            "access", "apply", tmp_path / "file.json", *options, code=code, env=os.environ | {"SECRET": "a"}
        )

    return run


def await_topic(admin, name, partitions, configs):
    def stored():
        (found,) = admin.describe_configs([ConfigResource("topic", name)]).values()
        entries = found.result().values()
        own = {entry.name: entry.value for entry in entries if entry.source == ConfigSource.DYNAMIC_TOPIC_CONFIG.value}
        return len(admin.list_topics(name, timeout=30).topics[name].partitions), own

    wait_for(lambda: stored() == (partitions, configs), f"{partitions} partitions and {configs}")


def test_a_topic_follows_the_file_and_loses_no_record_by_omission(apply, admin, name):
    config = {"retention.ms": -1, "max.message.bytes": "2000000"}
    assert apply({"topics": {name: {"partitions": 2, "config": config}}}).stdout == "Topics: 1 created, 0 changed.\n"
    await_topic(admin, name, 2, {"retention.ms": "-1", "max.message.bytes": "2000000"})
    assert apply({"topics": {name: {"partitions": 2, "config": config}}}).stdout == "Topics: 0 created, 0 changed.\n"

    done = apply({"topics": {name: {"partitions": 3, "replicationFactor": 5}}})
    assert "keeps retention.ms=-1" in done.stderr and "ottla partition move" in done.stderr
    assert "reset max.message.bytes" in done.stdout
    await_topic(admin, name, 3, {"retention.ms": "-1"})
    assert "keeps 3 partitions" in apply({"topics": {name: {"partitions": 1, "config": {"retention.ms": 5000}}}}).stderr
    await_topic(admin, name, 3, {"retention.ms": "5000"})


def test_an_invalid_topic_stops_no_other(apply, admin, name):
    topics = {f"{name}-a": {"config": {"retention.mss": 1}}, f"{name}-b": {"partitions": 1}}
    assert "retention.mss" in apply({"topics": topics}, "--timeout-seconds", 3600, code=1).stderr
    await_topic(admin, f"{name}-b", 1, {})


def test_the_state_of_a_rule_cannot_be_lost_by_declaring_its_topic(apply, admin, name):
    topic, compacted = f"connect-{name}-changelog", {"partitions": 1, "config": {"cleanup.policy": "compact"}}
    apply({"topics": {topic: compacted}})
    await_topic(admin, topic, 1, compacted["config"])
    for change in ({"partitions": 2}, {"config": {"cleanup.policy": "delete"}}):
        assert "it holds the state of a SQL rule" in apply({"topics": {topic: compacted | change}}, code=1).stderr
    assert apply({"topics": {topic: compacted}}).stdout == "Topics: 0 created, 0 changed.\n"


def test_the_quotas_of_the_file_replace_all_others(three_brokers, tmp_path):
    _, ottla = three_brokers

    def apply(document, code=0):
        (tmp_path / "file.json").write_text(json.dumps(document))
        ottla.run("access", "apply", tmp_path / "file.json", code=code)

    def await_quotas(*expected):
        wait_for(lambda: [(q["entity"], q["values"]) for q in ottla.json("quota", "list")["quotas"]] == [*expected], "")

    ottla("quota", "alter", "--client-id", "by-hand", "--config", "producer_byte_rate=1000000")
    by_hand = ({"client-id": "by-hand"}, {"producer_byte_rate": 1_000_000})
    apply({"topics": {}})
    apply({"quotas": [{"ip": "not an address", "config": {"connection_creation_rate": 5}}]}, code=1)
    await_quotas(by_hand)

    rates = {"producer_byte_rate": 2_000_000, "consumer_byte_rate": 3_000_000}
    apply({"quotas": [{"defaultUser": True, "clientId": "import", "config": rates}]})
    await_quotas(({"user": None, "client-id": "import"}, rates))
    del rates["consumer_byte_rate"]
    apply({"quotas": [{"defaultUser": True, "clientId": "import", "config": rates}]})
    await_quotas(({"user": None, "client-id": "import"}, rates))
    apply({"quotas": []})
    await_quotas()


@pytest.mark.secure
def test_an_owner_deletes_only_its_own_users_that_the_file_no_longer_lists(apply, admin, name):
    user = {"passwordVariable": "SECRET", "acls": [{"topic": name, "operations": ["Read"]}]}
    kept, dropped, foreign, unowned = (f"{name}-{word}" for word in ("kept", "dropped", "foreign", "unowned"))
    apply({"users": {kept: user, dropped: user}}, "--owner", name)
    apply({"users": {foreign: user}}, "--owner", f"{name}-other")
    apply({"users": {unowned: user}})
    assert "1 deleted. ACLs: 0 created, 1 deleted" in apply({"users": {kept: user}}, "--owner", name).stdout
    await_mechanisms(admin, dropped)
    await_acls(admin, dropped, [])

    # The name is free for somebody else.
    apply({"users": {dropped: user}})
    apply({"users": {kept: user}}, "--owner", name)
    for remaining in (kept, dropped, foreign, unowned):
        await_mechanisms(admin, remaining, 512)
        await_acls(admin, remaining, [f"ALLOW READ TOPIC {name} LITERAL *"])
