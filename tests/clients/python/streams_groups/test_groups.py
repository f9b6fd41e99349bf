"""Streams groups: the protocol, its records, and the tools."""

import io
import os

import pytest
from cli.support import CONFLICT, INVALID, Ottla, rows
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewPartitions, NewTopic
from conftest import BOOTSTRAP, LIBRDKAFKA, REPLICAS, wait_for
from java_tools import SERVER, kafka  # noqa: F401

from harness import security

from . import protocol
from .protocol import Member, counting, describe, settle, subtopology, topic

# ruff: noqa: F811

STALE, MISSING_SOURCE, MISPARTITIONED, MISSING_INTERNAL, SHUTDOWN, DELAYED, MISSING_TAGS = range(7)
ALL = {f"{number}_{index}" for number in (0, 1) for index in (0, 1)}
ottla = Ottla("--bootstrap-server", BOOTSTRAP, *security.java_options())


@pytest.fixture(scope="module")
def admin():
    return AdminClient(LIBRDKAFKA)


def create(admin, **partitions):
    for created in admin.create_topics([NewTopic(name, n, REPLICAS) for name, n in partitions.items()]).values():
        created.result(20)
    wait_for(lambda: partitions.keys() <= admin.list_topics(timeout=20).topics.keys(), "the topics")


@pytest.fixture
def app(admin, name):
    """The name of an application's group, and of its source topic with two partitions."""
    create(admin, **{name: 2})
    return name


def configure(group, **configs):
    settings = [f"streams.{key.replace('_', '.')}={value}" for key, value in configs.items()]
    ottla("group", "alter", group, *(word for setting in settings for word in ("--config", setting)))


def status(member, code):
    return wait_for(lambda: member.beat().get(code), f"status {code}")


def test_internal_topics_are_created_and_tasks_are_shared(admin, app):
    configure(app, num_standby_replicas=1)
    a, b = (Member(app, m, counting(app), endpoint={"host": m, "port": 40000}) for m in "ab")
    settle(a)
    assert (a.tasks(), a.tasks("standby")) == (ALL, set())
    (configs,) = admin.describe_configs([ConfigResource("topic", f"{app}-changelog")]).values()
    assert configs.result(20)["cleanup.policy"].value == "compact"

    settle(a, b)
    assert a.tasks() | b.tasks() == ALL
    assert len(a.tasks()) == len(b.tasks())
    assert a.tasks("standby") == b.tasks() - {"0_0", "0_1"}
    assert b.tasks("standby") == a.tasks() - {"0_0", "0_1"}
    a.beat()
    (served,) = (one for one in a.endpoints if one["at"] == {"host": "b", "port": 40000})
    assert {f"{int(t['topic'] != app)}_{index}" for t in served["active"] for index in t["partitions"]} == b.tasks()

    offsets = [{"id": "1", "partition": 0, "offset": 7}]
    a.beat(offsets=offsets)
    group = describe(app)
    assert (group["assignor"], group["description_status"]) == ("sticky", 1)
    assert group["topology"]["subtopologies"][1]["changelogs"] == [
        topic(f"{app}-changelog", 2, cleanup_policy="compact")
    ]
    assert [member["offsets"] for member in group["members"] if member["member"] == "a"] == [offsets]
    b.beat(epoch=-1)
    settle(a)
    assert a.tasks() == ALL


def test_statuses_name_the_topics_that_do_not_fit(admin, name):
    left, right = f"{name}-l", f"{name}-r"
    joined = [{"sources": [0, 1], "patterns": [], "repartitioned": []}]
    member = Member(name, "a", [subtopology(0, sources=[left, right], joined=joined, changelogs=[topic(name)])])
    assert member.beat() == {MISSING_SOURCE: f"Source topics {left}, {right} are missing."}
    assert describe(name)["state"] == "NotReady"
    create(admin, **{left: 1, right: 2})
    expected = f"Following topics do not have the same number of partitions: [{{{left}=1, {right}=2}}]"
    assert status(member, MISPARTITIONED) == expected
    admin.create_partitions([NewPartitions(left, 2)])[left].result(20)
    settle(member)
    assert member.tasks() == {"0_0", "0_1"}
    for grown in admin.create_partitions([NewPartitions(left, 3), NewPartitions(right, 3)]).values():
        grown.result(20)
    expected = f"Existing topic {name} has different number of partitions: expected 3, found 2"
    wait_for(lambda: member.beat() == {MISPARTITIONED: expected}, "the changelog's status")
    assert not member.tasks()


def test_a_failed_creation_is_reported(app):
    member = Member(app, "a", [subtopology(0, sources=[app], changelogs=[topic(f"{app}-c", retention_ms="long")])])
    detail = wait_for(lambda: (found := status(member, MISSING_INTERNAL)).count("retention.ms") and found, "the cause")
    assert detail.startswith(f"Internal topics are missing: {app}-c; Creation failed: {app}-c (")


def test_invalid_requests_change_nothing(app):
    def one(**fields):
        return {"topology": {"epoch": 0, "subtopologies": [subtopology(0, **{"sources": [app]} | fields)]}}

    for changes, error, text in [
        (one(sources=["__consumer_offsets"]), 130, "is prohibited"),
        (one(sinks=["a b"]), 130, "not valid topic names"),
        (one(changelogs=[topic("c", 1)]), 130, "undefined partition count"),
        (one(repartitioned=[topic("r")]), 130, "never used as a sink"),
        (one(sources=[], repartitioned=[topic("r")], sinks=["r"]), 130, "loops"),
        (one(patterns=["a.*"]), 42, "Regular expressions"),
        ({"topology": None}, 42, "Topology must be non-null"),
        ({"member": ""}, 42, "MemberId"),
        ({"rebalance_ms": -1}, 42, "RebalanceTimeoutMs"),
        ({"standby": [{"id": "0", "partitions": [0]}]}, 42, "StandbyTasks must be empty"),
        ({"epoch": 1, "topology": None, "warmup": None}, 42, "all must be non-null"),
        ({"epoch": -2, "topology": None}, 42, "InstanceId"),
        ({"epoch": 1, "topology": None}, 69, "not found"),
    ]:
        response = Member(app, "a", counting(app)).send(**changes)
        assert (response["error"], text in response["message"]) == (error, True), response
    assert describe(app)["error"] == 69


def test_epochs_of_members_and_topologies(app):
    member = Member(app, "a", counting(app), topology={"epoch": 2, "subtopologies": counting(app)})
    settle(member)
    assert member.send(epoch=member.fields["epoch"] + 1)["error"] == 110
    assert member.send(member="unknown")["error"] == 25
    assert member.send(active=[{"id": "0", "partitions": [2]}])["error"] == 42
    other = [subtopology(0, sources=[app])]
    refused = Member(app, "b", other).send(topology={"epoch": 3, "subtopologies": other})
    assert (refused["error"], refused["message"]) == (42, "Topology updates are not supported yet.")
    stale = Member(app, "b", other)
    assert STALE in stale.beat()
    stale.beat(epoch=-1, shutdown=True)
    assert "member b encountered a fatal error" in member.beat()[SHUTDOWN]
    member.beat(epoch=-1)
    assert SHUTDOWN not in Member(app, "c", other).beat()


def test_a_static_member_keeps_its_tasks_over_a_restart(app):
    first, second = (Member(app, member, counting(app), instance="i", process="p") for member in "ab")
    settle(first)
    assert second.send()["error"] == 111
    epoch = describe(app)["epoch"]
    first.beat(epoch=-2)
    second.beat()
    assert (second.tasks(), describe(app)["epoch"]) == (ALL, epoch)
    assert first.send(epoch=epoch)["error"] == 82


def test_group_configs_and_timeouts(app):
    refused = ottla.fails(INVALID, "group", "alter", app, "--config", "streams.num.standby.replicas=3")
    assert "streams.num.standby.replicas" in refused
    configure(app, session_timeout_ms=1000, initial_rebalance_delay_ms=60_000, rack_aware_assignment_tags="zone")
    assert Member(app, "a", [subtopology(0, sources=[app])]).beat().keys() == {DELAYED, MISSING_TAGS}
    wait_for(lambda: describe(app)["state"] == "Empty", "the end of the session")


def test_a_member_that_does_not_revoke_is_removed(app):
    a, b = (Member(app, member, counting(app), rebalance_ms=200) for member in "ab")
    settle(a)
    b.beat()
    assert a.send()["active"] is not None
    settle(b)
    assert (b.tasks(), a.send()["error"]) == (ALL, 25)


def test_the_records_have_kafkas_format(app):
    member = Member(app, "a", counting(app))
    settle(member)
    assigned = member.fields["epoch"]
    # Kafka fails a join with an endpoint if its coordinator has not seen the source topic yet.
    said = {"endpoint": {"host": "h", "port": 1}, "tags": [{"key": "k", "value": "v"}]}
    member.beat(**said)
    settle(member)
    details = {"instance": str, "rack": str, "client": str, "host": str, "rebalance_ms": "i", "topology_epoch": "i"}
    details |= {"process": str, "endpoint": protocol.Nullable(protocol.ENDPOINT), "tags": protocol.PAIRS}
    revoking = {f"revoking {role}": protocol.TASKS for role in protocol.ROLES}
    formats = {17: {"epoch": "i", "hash": "q"}, 19: details, 20: {"epoch": "i"}, 21: protocol.ROLES}
    formats |= {22: {"epoch": "i", "previous": "i", "state": "b"} | protocol.ROLES | revoking, 23: protocol.TOPOLOGY}
    consumer = Consumer(LIBRDKAFKA | {"group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition("__consumer_offsets", index, 0) for index in range(5)])
    last, epoch = {}, member.fields["epoch"]

    def has_all():
        for record in consumer.consume(1000, 0.1):
            if record.key()[4:].startswith(app.encode()):
                kind, data = int.from_bytes(record.key()[:2], "big"), io.BytesIO(record.value()[2:])
                last[kind] = protocol.decode(formats[kind], data)
                assert (record.value()[:2], data.read()) == (b"\0\0", b"")
        return last.get(22, {}).get("epoch") == epoch

    wait_for(has_all, "the member's last record")
    consumer.close()
    configs = protocol.encode(protocol.PAIRS, [{"key": "num.standby.replicas", "value": "0"}])
    assert (last[17]["epoch"], last[17][0], last[17][1], last[20]["epoch"]) == (epoch, bytes(4), configs, epoch)
    assert {key: last[19][key] for key in said} == said
    assert last[21]["active"] == [{"id": number, "partitions": [0, 1]} for number in "01"]
    assert (last[22]["state"], last[22]["active"][0][0]) == (1, protocol.encode(["i"], [assigned, assigned]))
    assert last[23] == member.joining["topology"]


def commit(group, offset):
    """As a tool does."""
    consumer = Consumer(LIBRDKAFKA | {"group.id": group})
    try:
        consumer.commit(offsets=[TopicPartition(group, index, offset) for index in (0, 1)], asynchronous=False)
    finally:
        consumer.close()


@pytest.fixture
def running(app):
    """A member of a group that was classic, and has read one of three records in each partition."""
    producer = Producer(LIBRDKAFKA)
    for index in (0, 1) * 3:
        producer.produce(app, b"x", partition=index)
    assert producer.flush(20) == 0
    member = Member(app, "a", counting(app))
    member.send(epoch=-1, topology=None)  # waits for the coordinator
    commit(app, 1)
    settle(member)
    return member


def test_ottla_shows_and_changes_a_streams_group(app, running):
    group = ottla.json("group", "describe", app)
    assert (group["type"], group["state"], group["assignor"]) == ("streams", "Stable", "sticky")
    assert group["members"][0]["assignment"] == {app: [0, 1], f"{app}-repartition": [0, 1]}
    (listed,) = (one for one in ottla.json("group", "list")["groups"] if one["name"] == app)
    assert (listed["type"], listed["members"], listed["lag"]) == ("streams", 1, 4)
    ottla.fails(CONFLICT, "group", "delete", app, "--yes")
    with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):
        commit(app, 2)
    running.beat(epoch=-1)
    commit(app, 2)
    ottla("group", "delete", app, "--yes")
    assert describe(app)["error"] == 69


@pytest.mark.full
def test_kafka_streams_groups(kafka, admin, app, running):
    def tool(*arguments, **options):
        return kafka("streams-groups", *SERVER, *arguments, **options)

    assert app in tool("--list").split()
    assert [app, "Stable"] in rows(tool("--list", "--state", "stable"))
    assert app not in tool("--list", "--state", "empty").split()
    assert app not in kafka("consumer-groups", *SERVER, "--list").split()
    assert [app, app, "0", "2"] in rows(tool("--describe", "--group", app))
    assert "0:[0,1]" in tool("--describe", "--group", app, "--members")
    assert "Stable" in tool("--describe", "--group", app, "--state")

    running.beat(epoch=-1)
    tool("--reset-offsets", "--group", app, "--input-topic", app, "--to-offset", 2, "--execute")
    assert ottla.json("group", "describe", app)["lag"] == 2
    tool("--delete-offsets", "--group", app, "--input-topic", app)
    assert ottla.json("group", "describe", app)["partitions"] == []
    tool("--delete", "--group", app, "--delete-all-internal-topics")
    assert describe(app)["error"] == 69
    wait_for(lambda: f"{app}-changelog" not in admin.list_topics(timeout=20).topics, "the deletion of internal topics")


@pytest.mark.control
@pytest.mark.full
def test_members_keep_their_tasks_over_a_crash(broker, app):
    a, b = (Member(app, member, counting(app)) for member in "ab")
    settle(a, b)
    before = (a.tasks(), b.tasks(), a.fields["epoch"])
    broker.crash()
    settle(a, b)
    assert (a.tasks(), b.tasks(), a.fields["epoch"]) == before


@pytest.mark.full
def test_health_names_a_group_that_cannot_run(admin, name):
    member = Member(name, "a", counting(name))

    def problems():
        member.beat()
        return [line for line in ottla("cluster", "health", code=None).splitlines() if name in line]

    member.beat()
    if not os.environ["OTTLA_REFERENCE"]:
        assert f"Source topics {name} are missing" in "".join(wait_for(problems, "the problem", 55))
    create(admin, **{name: 2})
    wait_for(lambda: not problems(), "the recovery")


@pytest.mark.full
@pytest.mark.skipif(bool(os.environ["OTTLA_REFERENCE"]), reason="Kafka reports no problems")
def test_health_names_a_group_whose_assignment_exceeds_a_limit(admin, name):
    create(admin, **{name: 100})
    member = Member(name, "a", [subtopology(0, sources=[name])])

    def problems():
        member.beat()
        return [line for line in ottla("cluster", "health", code=None).splitlines() if name in line]

    member.send(epoch=-1, topology=None)  # waits for the coordinator
    ottla("topic", "alter", "__consumer_offsets", "--config", "max.message.bytes=1700")
    try:
        wait_for(lambda: protocol.coordinators_setting(name, "max.message.bytes") == "1700", "the new limit")
        assert "max.message.bytes" in status(member, DELAYED)
        assert f"[fault] streams_assignment_blocked: group {name}" in wait_for(problems, "the problem", 55)
    finally:
        ottla("topic", "alter", "__consumer_offsets", "--unset", "max.message.bytes")
    settle(member)
    wait_for(lambda: not problems(), "the recovery")


@pytest.mark.secure
def test_internal_topics_need_the_members_permission(admin, app, monkeypatch, kafka):
    kafka("configs", *SERVER, "--alter", "--user", app, "--add-config", f"SCRAM-SHA-256=[password={security.PASSWORD}]")
    denial = ("--deny-principal", f"User:{app}", "--operation", "Create", "--topic", f"{app}-changelog", "--cluster")
    kafka("acls", *SERVER, "--add", "--allow-principal", "User:*", "--topic", f"{app}-changelog", "--cluster")
    kafka("acls", *SERVER, "--add", *denial)
    monkeypatch.setattr(security, "USER", app)
    member = Member(app, "a", counting(app))
    assert status(member, MISSING_INTERNAL).endswith(f"; Unauthorized to CREATE on topics {app}-changelog.")
    assert f"{app}-repartition" not in admin.list_topics(timeout=20).topics
    kafka("acls", *SERVER, "--remove", "--force", *denial)
    settle(member)
