"""`ottla group`, checked with librdkafka."""

import contextlib

import pytest
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, ShareConsumer, TopicPartition
from conftest import LIBRDKAFKA, wait_for

from .support import CONFLICT, DENIED, INVALID, NOT_FOUND, rows

EPOCH_MS = 1_735_689_600_000  # 2025-01-01T00:00:00Z


@pytest.fixture
def topic(ottla, name):
    """Three partitions with ten records each, one second apart."""
    ottla("topic", "create", name, "--partitions", 3, "--config", "retention.ms=-1")
    producer = Producer(LIBRDKAFKA)
    producer.list_topics(name, timeout=60)
    for index in range(30):
        producer.produce(name, b"x", partition=index % 3, timestamp=EPOCH_MS + index // 3 * 1000)
    assert producer.flush(60) == 0
    return name


@pytest.fixture
def group(admin, topic):
    """Has the offsets 2 and 7, and none in the last partition."""
    commit(admin, f"readers-{topic}", topic, 2, 7)
    return f"readers-{topic}"


def commit(admin, group, topic, *offsets):
    partitions = [TopicPartition(topic, *entry) for entry in enumerate(offsets)]

    def attempt():
        done = admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, partitions)])[group]
        return not done.exception() and not any(p.error for p in done.result().topic_partitions)

    wait_for(attempt, "the coordinator", 60)


def committed(admin, group):
    found = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result()
    return {p.partition: p.offset for p in found.topic_partitions}


def listed(ottla, group):
    return next((row for row in ottla.json("group", "list")["groups"] if row["name"] == group), None)


def test_list_and_describe_show_the_lag(ottla, topic, group):
    assert [group, "classic", "Empty", "0", "11", topic] in [row[:6] for row in rows(ottla("group", "list"))]
    text = rows(ottla("group", "describe", group))
    assert ["Lag", "11"] in text
    assert [row for row in text if row[:1] == [topic]] == [
        [topic, "0", "2", "10", "8", "-"],
        [topic, "1", "7", "10", "3", "-"],
    ]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_an_active_group_is_shown_and_protected(ottla, admin, topic, group, protocol):
    settings = {"group.id": group, "group.protocol": protocol, "client.id": "reader", "enable.auto.commit": False}
    with contextlib.closing(Consumer(LIBRDKAFKA | settings)) as consumer:
        consumer.subscribe([topic])
        wait_for(lambda: consumer.poll(0.05), "a record", 60)
        found = ottla.json("group", "describe", group)
        [member] = found["members"]
        assert (member["id"], member["client_id"], member["assignment"]) == (
            consumer.memberid(),
            "reader",
            {topic: [0, 1, 2]},
        )
        assert (found["type"], [p["lag"] for p in found["partitions"]]) == (protocol, [8, 3, 10])
        assert listed(ottla, group).items() >= {"type": protocol, "members": 1, "lag": 21}.items()
        assert "active members" in ottla.run("group", "seek", group, "--to", "end", "--dry-run").stderr
        assert "Stop its consumers" in ottla.fails(CONFLICT, "group", "seek", group, "--to", "end", "--yes")
        assert "Stop its consumers" in ottla.fails(CONFLICT, "group", "delete", group, "--yes")
    wait_for(lambda: listed(ottla, group)["state"] == "Empty", "the member to leave", 60)
    ottla("group", "seek", group, "--shift-by", 1, "--yes")
    assert committed(admin, group) == {0: 3, 1: 8}


def test_a_share_group_delivers_from_the_new_offsets(ottla, topic):
    group = f"workers-{topic}"

    @contextlib.contextmanager
    def member():
        with contextlib.closing(ShareConsumer(LIBRDKAFKA | {"group.id": group, "fetch.wait.max.ms": 50})) as consumer:
            consumer.subscribe([topic])
            yield consumer
        wait_for(lambda: listed(ottla, group)["state"] == "Empty", "the member to leave", 60)

    def is_assigned(consumer):
        consumer.poll(0.1)
        members = ottla.json("group", "describe", group)["members"] if listed(ottla, group) else []
        return [member["assignment"] for member in members] == [{topic: [0, 1, 2]}]

    with member() as consumer:
        wait_for(lambda: is_assigned(consumer), "the assignment", 60)
        assert listed(ottla, group).items() >= {"type": "share", "members": 1}.items()
        ottla.fails(CONFLICT, "group", "seek", group, "--to", "start", "--yes")
    ottla("group", "seek", group, "--topic", f"{topic}:1", "--to", 6, "--yes")
    wait_for(lambda: listed(ottla, group)["lag"] == 4, "the new start offset")
    with member() as consumer:
        first = wait_for(lambda: list(consumer.poll(0.1)), "a record", 60)[0]
        assert (first.partition(), first.offset()) == (1, 6)
    ottla("group", "delete", group, "--yes")
    assert listed(ottla, group) is None


def test_a_seek_sets_what_its_dry_run_shows(ottla, admin, topic, group):
    [deletion] = admin.delete_records([TopicPartition(topic, 0, 1)]).values()
    deletion.result()
    offsets = committed(admin, group)
    for words, expected in [
        (["--shift-by", -3], {0: 1, 1: 4}),
        (["--to", "end"], {0: 10, 1: 10}),
        (["--to", "start"], {0: 1, 1: 0}),
        (["--shift-by", 2**63 - 1], {0: 10, 1: 10}),
        (["--to-time", "2025-01-01T01:00:03.5+01:00"], {0: 4, 1: 4}),
        (["--to", 5, "--topic", f"{topic}:1,2"], {1: 5, 2: 5}),
        (["--to-time", "2025-02-01T00:00:00Z", "--topic", topic], {0: 10, 1: 10, 2: 10}),
    ]:
        plan = ottla.json("group", "seek", group, *words, "--dry-run")
        assert {change["partition"]: change["new_offset"] for change in plan["changes"]} == expected
        assert committed(admin, group) == offsets
        assert ottla.json("group", "seek", group, *words, "--yes") == plan
        offsets |= expected
        assert committed(admin, group) == offsets


def test_a_mistaken_or_unconfirmed_seek_changes_nothing(ottla, admin, topic, group):
    for code, words, expected in [
        (INVALID, ["--to", -5], "--shift-by"),
        (INVALID, ["--to-time", 20250131], "Write a date as"),
        (INVALID, ["--to-time", EPOCH_MS * 1000], "milliseconds"),
        (INVALID, ["--to", 1, "--topic", f"{topic}:"], "not a partition number"),
        (INVALID, ["--shift-by", 1, "--topic", topic], "no offset to shift in partition 2"),
        (NOT_FOUND, ["--to", 1, "--topic", f"{topic}:0,3"], "no partition 3"),
        (NOT_FOUND, ["--to", 1, "--topic", f"{topic}-typo"], "does not exist"),
    ]:
        assert expected in ottla.fails(code, "group", "seek", group, *words, "--yes")
    assert "--yes" in ottla.fails(INVALID, "group", "seek", group, "--to", 1)
    assert "limited to the end" in ottla.answering("n", "group", "seek", group, "--to", 99, code=INVALID).stdout
    assert committed(admin, group) == {0: 2, 1: 7}


def test_a_group_with_any_name_is_created_and_deleted(ottla, admin, topic):
    group = f"a/b \x1b[31m\n注文 {topic}"
    ottla.fails(NOT_FOUND, "group", "seek", group, "--to", 3, "--yes")
    assert "creates it" in ottla.answering("y", "group", "seek", group, "--to", 3, "--topic", topic).stderr
    assert "\x1b" not in ottla("group", "list") + ottla("group", "describe", group)
    ottla.fails(INVALID, "group", "delete", group)
    ottla.fails(NOT_FOUND, "group", "delete", group, f"typo-{topic}", "--yes")
    assert committed(admin, group) == {0: 3, 1: 3, 2: 3}
    assert ottla.json("group", "delete", group, "--yes") == {"deleted": [group]}
    assert committed(admin, group) == {}
    ottla.fails(NOT_FOUND, "group", "describe", group)
    assert "at most" in ottla.fails(INVALID, "group", "describe", "x" * 40_000)


@pytest.mark.secure
def test_rights_decide_what_is_shown_and_changed(ottla, topic, group):
    ottla("acl", "create", "--principal", "*", "--group", group, "--operation", "describe")
    seek = ("group", "seek", group, "--shift-by", 0, "--yes")
    wait_for(lambda: ottla.run(*seek, code=None).returncode == DENIED, "the ACL")
    ottla.fails(DENIED, "group", "delete", group, "--yes")
    assert listed(ottla, group)["lag"] == 11
    ottla("acl", "create", "--principal", "*", "--group", group, "--operation", "describe", "--deny")
    wait_for(lambda: listed(ottla, group)["topics"] == [], "the ACL")
    assert "warning" in ottla.run("group", "list").stderr
    ottla.fails(DENIED, "group", "describe", group)
    ottla("acl", "delete", "--group", group, "--yes")


@pytest.mark.full
def test_a_listing_spans_several_requests(ottla, admin, topic):
    expected = {f"{index}-{topic}": index % 10 for index in range(1000)}
    for group, lag in expected.items():
        commit(admin, group, topic, 10 - lag)
    groups = ottla.json("group", "list")["groups"]
    assert {row["name"]: row["lag"] for row in groups if row["topics"] == [topic]} == expected
