"""Kafka's own command-line tools, unchanged, in one warm JVM (java/ToolHost.java)."""

import contextlib
import json
import re

import pytest
from confluent_kafka import Consumer, Producer
from conftest import BROKERS, LIBRDKAFKA, REPLICAS, wait_for
from java_tools import SERVER, in_its_own_jvm, kafka

FIXTURES = (kafka,)


@pytest.fixture
def make_topic(kafka, name):
    def make(partitions=1, *configs):
        settings = [word for config in configs for word in ("--config", config)]
        kafka("topics", *SERVER, "--create", "--topic", name, "--partitions", partitions, *settings)
        wait_for(lambda: kafka("topics", *SERVER, "--list").split().count(name), "the topic")
        return name

    return make


@pytest.fixture
def filled(kafka, make_topic):
    """A topic whose only partition holds the values v0 to v9 with the keys k0 to k9."""
    topic = make_topic()
    produce(kafka, topic, "".join(f"k{i}:v{i}\n" for i in range(10)))
    return topic


def produce(kafka, topic, lines, *options):
    properties = ["--reader-property", "parse.key=true", "--reader-property", "key.separator=:"]
    kafka("console-producer", *SERVER, "--topic", topic, *properties, *options, given=lines)


def consume(kafka, topic, count, *options):
    command = ["--topic", topic, "--max-messages", count, "--timeout-ms", 15000, *options]
    printed = kafka("console-consumer", *SERVER, *command)
    notes = ("Processed a total", "The consumer rebalance protocol")
    return [line for line in printed.splitlines() if not line.startswith(notes)]


def offsets(kafka, topic, *options):
    return sorted(kafka("get-offsets", *SERVER, "--topic", topic, *options).split())


def group_rows(kafka, group):
    """{partition: (current offset, log end offset, lag)}"""
    rows = [line.split() for line in kafka("consumer-groups", *SERVER, "--describe", "--group", group).splitlines()]
    return {int(row[2]): tuple(row[3:6]) for row in rows if len(row) > 5 and row[0] == group}


def test_topics(kafka, make_topic):
    topic = make_topic(3, "retention.ms=5000")

    def described():
        return kafka("topics", *SERVER, "--describe", "--topic", topic)

    assert re.search(rf"PartitionCount: 3\s+ReplicationFactor: {REPLICAS}\s+Configs: .*retention.ms=5000", described())
    ids = r"\d+" + r",\d+" * (REPLICAS - 1)
    row = rf"Partition: \d\s+Leader: \d+\s+Replicas: {ids}\s+Isr: {ids}\s"
    wait_for(lambda: len(re.findall(row, described())) == 3, "three partitions with full in-sync replicas")
    kafka("topics", *SERVER, "--alter", "--topic", topic, "--partitions", 5)
    wait_for(lambda: "PartitionCount: 5" in described(), "five partitions")
    assert "TopicExistsException" in kafka("topics", *SERVER, "--create", "--topic", topic, code=1)
    assert "InvalidPartitionsException" in kafka("topics", *SERVER, "--alter", "--topic", topic, "--partitions", 2, code=1)
    kafka("topics", *SERVER, "--delete", "--topic", topic)
    wait_for(lambda: topic not in kafka("topics", *SERVER, "--list").split(), "the deletion")
    assert "does not exist" in kafka("topics", *SERVER, "--describe", "--topic", topic, code=1)


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_console_producer_and_consumer(codec, kafka, make_topic):
    topic = make_topic()
    produce(kafka, topic, "k1:v1\nk2:v2\n", "--compression-codec", codec)
    wanted = ["--from-beginning", "--formatter-property", "print.key=true", "--formatter-property", "print.offset=true"]
    assert consume(kafka, topic, 2, *wanted) == ["Offset:0\tk1\tv1", "Offset:1\tk2\tv2"]


def test_console_consumer_in_a_group(kafka, filled):
    assert consume(kafka, filled, 4, "--group", filled, "--from-beginning") == [f"v{i}" for i in range(4)]
    assert consume(kafka, filled, 6, "--group", filled) == [f"v{i}" for i in range(4, 10)]
    assert group_rows(kafka, filled) == {0: ("10", "10", "0")}


def test_console_consumer_at_an_offset(kafka, filled):
    assert consume(kafka, filled, 2, "--partition", 0, "--offset", 7) == ["v7", "v8"]


def test_consumer_groups(kafka, filled):
    def reset(*how):
        kafka("consumer-groups", *SERVER, "--group", filled, "--topic", filled, "--reset-offsets", "--execute", *how)
        return group_rows(kafka, filled)[0]

    consume(kafka, filled, 6, "--group", filled, "--from-beginning")
    assert filled in kafka("consumer-groups", *SERVER, "--list").split()
    assert reset("--to-offset", 5) == ("5", "10", "5")
    assert reset("--shift-by", -2) == ("3", "10", "7")
    assert reset("--to-earliest") == ("0", "10", "10")
    assert reset("--to-latest") == ("10", "10", "0")
    assert reset("--to-datetime", "2020-01-01T00:00:00.000") == ("0", "10", "10")
    printed = kafka("consumer-groups", *SERVER, "--describe", "--group", filled, "--state")
    assert re.search(rf"{filled}\s+({'|'.join(BROKERS)})\s.*Empty\s+0", printed), printed
    kafka("consumer-groups", *SERVER, "--group", filled, "--topic", filled, "--delete-offsets")
    assert group_rows(kafka, filled) == {}
    consume(kafka, filled, 1, "--group", filled, "--from-beginning")
    assert "was successful" in kafka("consumer-groups", *SERVER, "--delete", "--group", filled)
    assert filled not in kafka("consumer-groups", *SERVER, "--list").split()


def test_configs(kafka, make_topic):
    topic = make_topic()
    entity = ["--entity-type", "topics", "--entity-name", topic]

    def described(*more):
        return kafka("configs", *SERVER, *entity, "--describe", *more)

    kafka("configs", *SERVER, *entity, "--alter", "--add-config", "retention.ms=5000,cleanup.policy=[compact,delete]")
    wait_for(lambda: "retention.ms=5000" in described(), "the change")
    assert "cleanup.policy=compact,delete" in described()
    everything = described("--all")
    assert re.search(r"max.message.bytes=1048588 sensitive=false synonyms=\{.*DEFAULT_CONFIG:message.max.bytes=1048588", everything)
    kafka("configs", *SERVER, *entity, "--alter", "--delete-config", "retention.ms,cleanup.policy")
    wait_for(lambda: "retention.ms" not in described(), "the default")
    refused = kafka("configs", *SERVER, *entity, "--alter", "--add-config", "retention.ms=soon", code=1)
    assert "InvalidConfigurationException" in refused


def test_group_configs(kafka, name):
    entity = ["--entity-type", "groups", "--entity-name", name]

    def described(*more):
        return kafka("configs", *SERVER, *entity, "--describe", *more)

    kafka("configs", *SERVER, *entity, "--alter", "--add-config", "consumer.session.timeout.ms=50000")
    wait_for(lambda: "consumer.session.timeout.ms=50000" in described(), "the change")
    wait_for(lambda: name in kafka("configs", *SERVER, "--entity-type", "groups", "--describe"), "the group in the list")
    assert "consumer.heartbeat.interval.ms=200 " in described("--all")
    for invalid in ("consumer.session.timeout.ms=999", "consumer.heartbeat.interval.ms=soon", "unknown=1"):
        assert "InvalidConfigurationException" in kafka("configs", *SERVER, *entity, "--alter", "--add-config", invalid, code=1)
    kafka("configs", *SERVER, *entity, "--alter", "--delete-config", "consumer.session.timeout.ms")
    wait_for(lambda: "consumer.session.timeout.ms" not in described(), "the default")


def test_consumer_groups_with_the_consumer_protocol(kafka, filled):
    def groups(*arguments):
        return kafka("consumer-groups", *SERVER, *arguments)

    settings = {"group.id": filled, "group.protocol": "consumer", "auto.offset.reset": "earliest", "log_level": 0}
    with contextlib.closing(Consumer(settings | {**LIBRDKAFKA, "enable.auto.commit": False})) as member:
        member.subscribe([filled])
        member.commit(wait_for(lambda: member.poll(0.1), "a record"), asynchronous=False)
        assert group_rows(kafka, filled) == {0: ("1", "10", "9")}
        assert re.search(r"uniform\s+Stable\s+1\b", groups("--describe", "--group", filled, "--state"))
        members = groups("--describe", "--group", filled, "--members", "--verbose")
        assert re.search(rf"\s(\d+)\s+{filled}:0\s+\1\s+{filled}:0\s", members), members  # current and target
        assert filled in groups("--list", "--type", "consumer").split()
        assert filled not in groups("--list", "--type", "classic").split()
    wait_for(lambda: "Empty" in groups("--describe", "--group", filled, "--state"), "an empty group")
    groups("--group", filled, "--topic", filled, "--reset-offsets", "--execute", "--to-offset", 7)
    assert consume(kafka, filled, 1, "--group", filled, "--command-property", "group.protocol=consumer") == ["v7"]


def test_features(kafka):
    printed = kafka("features", *SERVER, "describe")
    levels = dict(re.findall(r"Feature: (\S+).*FinalizedVersionLevel: (\S+)", printed))
    assert (levels["transaction.version"], levels["group.version"], levels["share.version"]) == ("2", "1", "2"), printed


@pytest.fixture
def open_transaction(make_topic):
    """A topic with a committed record at offset 0 and an open transaction at offset 2. Its name is the transactional id."""
    topic = make_topic()
    producer = Producer({**LIBRDKAFKA, "transactional.id": topic, "retry.backoff.ms": 20, "log_level": 0})
    producer.init_transactions(40)
    producer.list_topics(topic, 20)
    for value, end in (("committed", producer.commit_transaction), ("open", producer.flush)):
        producer.begin_transaction()
        producer.produce(topic, value)
        end(20)
    return topic


def transactions(kafka, *arguments):
    """The rows of the table that kafka-transactions prints."""
    header, *rows = map(str.split, kafka("transactions", *SERVER, *arguments).splitlines())
    return [dict(zip(header, row)) for row in rows]


def test_transactions(kafka, open_transaction):
    topic = open_transaction
    partition = ("--topic", topic, "--partition", 0)
    (listed,) = [row for row in transactions(kafka, "list") if row["TransactionalId"] == topic]
    assert listed["TransactionState"] == "Ongoing"
    (described,) = transactions(kafka, "describe", "--transactional-id", topic)
    assert (described["ProducerId"], described["TopicPartitions"]) == (listed["ProducerId"], f"{topic}-0")
    (producer,) = transactions(kafka, "describe-producers", *partition)
    assert (producer["ProducerId"], producer["CurrentTransactionStartOffset"]) == (listed["ProducerId"], "2")
    assert transactions(kafka, "find-hanging", *partition, "--max-transaction-timeout", 0) == []
    kafka("transactions", *SERVER, "abort", *partition, "--start-offset", 2)
    produce(kafka, topic, "k:after\n")
    assert consume(kafka, topic, 2, "--from-beginning", "--isolation-level", "read_committed") == ["committed", "after"]


@pytest.mark.full
def test_force_terminate_transaction(kafka, open_transaction):
    kafka("transactions", *SERVER, "forceTerminateTransaction", "--transactionalId", open_transaction)
    (producer,) = transactions(kafka, "describe-producers", "--topic", open_transaction, "--partition", 0)
    assert producer["CurrentTransactionStartOffset"] == "None"


def test_broker_configs(kafka):
    nodes = re.findall(r"^(\S+) \(id: (\d+)", kafka("broker-api-versions", *SERVER), re.MULTILINE)
    assert sorted(address for address, _ in nodes) == BROKERS
    for address, node in nodes:
        printed = kafka("configs", *SERVER, "--entity-type", "brokers", "--entity-name", node, "--describe", "--all")
        assert "num.partitions=2" in printed
        assert re.search(rf"^\s*listeners=\S*{address}\b", printed, re.MULTILINE)


def test_get_offsets(kafka, filled):
    assert offsets(kafka, filled) == [f"{filled}:0:10"]
    assert offsets(kafka, filled, "--time", "earliest") == [f"{filled}:0:0"]
    assert offsets(kafka, filled, "--time", "-2") == [f"{filled}:0:0"]
    assert offsets(kafka, filled, "--time", "1000") == [f"{filled}:0:0"]
    ((_, _, newest),) = [line.split(":") for line in offsets(kafka, filled, "--time", "max-timestamp")]
    assert 0 <= int(newest) < 10


def test_delete_records(kafka, filled, tmp_path):
    wish = tmp_path / "offsets.json"
    wish.write_text(json.dumps({"partitions": [{"topic": filled, "partition": 0, "offset": 6}], "version": 1}))
    assert "low_watermark: 6" in kafka("delete-records", *SERVER, "--offset-json-file", wish)
    assert offsets(kafka, filled, "--time", "earliest") == [f"{filled}:0:6"]
    assert consume(kafka, filled, 1, "--from-beginning") == ["v6"]


def test_verifiable_producer_and_consumer(kafka, make_topic):
    topic = make_topic(2)
    sent = in_its_own_jvm("verifiable-producer", *SERVER, "--topic", topic, "--max-messages", 500, "--acks", -1)
    assert len([event for event in sent if event["name"] == "producer_send_success"]) == 500
    assert [event["acked"] for event in sent if event["name"] == "tool_data"] == [500]
    group = ["--group-id", topic, "--reset-policy", "earliest", "--max-messages", 500]
    seen = in_its_own_jvm("verifiable-consumer", *SERVER, "--topic", topic, *group)
    assert sum(event["count"] for event in seen if event["name"] == "records_consumed") == 500
    assert all(event["success"] for event in seen if event["name"] == "offsets_committed")


def test_performance_tools(kafka, make_topic):
    topic = make_topic(2)
    load = ["--num-records", 20000, "--record-size", 200, "--throughput", -1]
    printed = kafka("producer-perf-test", "--topic", topic, *load, *SERVER, "--command-property", "acks=all")
    assert re.search(r"20000 records sent, [\d.]+ records/sec", printed)
    printed = kafka("consumer-perf-test", *SERVER, "--topic", topic, "--num-records", 20000, "--timeout", 30000)
    assert int(printed.splitlines()[-1].split(",")[4]) >= 20000


def test_broker_api_versions(kafka):
    printed = kafka("broker-api-versions", *SERVER)
    assert sorted(re.findall(r"^\S+:\d+(?= \(id: )", printed, re.MULTILINE)) == BROKERS
    assert len(re.findall(r"Fetch\(1\): \d+ to \d+ \[usable: \d+\]", printed)) == len(BROKERS)


def test_log_dirs(kafka, filled):
    def directories():
        printed = kafka("log-dirs", *SERVER, "--describe", "--topic-list", filled)
        found = json.loads(next(line for line in printed.splitlines() if line.startswith("{")))
        return [broker["logDirs"] for broker in found["brokers"]]

    def all_have_it():
        return all(p["size"] > 0 for (directory,) in directories() for p in directory["partitions"])

    wait_for(all_have_it, "the records on every replica")
    found = directories()
    assert len(found) == len(BROKERS)
    for (directory,) in found:
        assert directory["error"] is None
        assert [p["partition"] for p in directory["partitions"]] == [f"{filled}-0"]


def test_cluster_id(kafka):
    assert re.match(r"Cluster ID: \S+", kafka("cluster", "cluster-id", *SERVER))


def test_metadata_quorum(kafka):
    def status():
        return kafka("metadata-quorum", *SERVER, "describe", "--status")

    wait_for(lambda: re.search(r"MaxFollowerLag:\s+0\b", status()), "followers with all of the metadata")
    printed = status()
    leader = re.search(r"LeaderId:\s+(\d+)", printed).group(1)
    voters = re.findall(r'"id": (\d+), ', re.search(r"CurrentVoters:\s+(.*)", printed).group(1))
    assert len(set(voters)) == len(voters) == len(BROKERS) and leader in voters, printed

    def rows():
        printed = kafka("metadata-quorum", *SERVER, "describe", "--replication")
        return sorted((row[0], row[3], row[-1]) for row in map(str.split, printed.splitlines()[1:]))

    expected = sorted((voter, "0", "Leader" if voter == leader else "Follower") for voter in voters)
    wait_for(lambda: rows() == expected, f"the replicas {expected}")


def test_leader_election(kafka, make_topic):
    topic = make_topic(2)
    elect = ("--election-type", "preferred", "--topic", topic, "--partition")
    printed = kafka("leader-election", *SERVER, *elect, 1)
    assert f"Valid replica already elected for partitions {topic}-1" in printed
    assert "UnknownTopicOrPartitionException" in kafka("leader-election", *SERVER, *elect, 2, code=1)


def test_reassign_partitions(kafka, make_topic, tmp_path):
    topic = make_topic()
    described = kafka("topics", *SERVER, "--describe", "--topic", topic)
    present = [int(broker) for broker in re.search(r"Replicas: ([\d,]+)", described).group(1).split(",")]
    plan = tmp_path / "plan.json"

    def reassign(action, replicas, *options, code=0):
        partition = {"topic": topic, "partition": 0, "replicas": replicas}
        plan.write_text(json.dumps({"version": 1, "partitions": [partition]}))
        return kafka("reassign-partitions", *SERVER, action, "--reassignment-json-file", plan, *options, code=code)

    assert f"Successfully started partition reassignment for {topic}-0" in reassign("--execute", present)
    assert f"Reassignment of partition {topic}-0 is completed" in reassign("--verify", present)
    assert "The inter-broker throttle limit was set to 5000000 B/s" in reassign("--execute", present, "--throttle", 5_000_000)
    assert f"Clearing topic-level throttles on topic {topic}" in reassign("--verify", present)
    assert "throttled" not in kafka("configs", *SERVER, "--describe", "--entity-type", "brokers", "--entity-name", present[0])
    assert "No partition reassignments found" in kafka("reassign-partitions", *SERVER, "--list")
    assert "Unknown broker id" in reassign("--execute", [max(present) + 1], code=1)


def test_share_groups(kafka, filled):
    def groups(*options):
        return kafka("share-groups", *SERVER, *options)

    def position():
        """The start offset and the lag."""
        rows = [line.split() for line in groups("--describe", "--group", filled).splitlines()]
        return [row[3:5] for row in rows if row[:2] == [filled, filled]]

    groups("--reset-offsets", "--group", filled, "--topic", filled, "--to-earliest", "--execute")
    wait_for(lambda: position() == [["0", "10"]], "the reset")
    printed = kafka("console-share-consumer", *SERVER, "--topic", filled, "--group", filled, "--max-messages", 10)
    assert [line for line in printed.splitlines() if line.startswith("v")] == [f"v{i}" for i in range(10)]
    # Kafka stores a new start offset only with the next acknowledgement.
    wait_for(lambda: [lag for _, lag in position()] == ["0"], "the acknowledgements")
    wait_for(lambda: "Empty" in groups("--describe", "--group", filled, "--state"), "the member to leave")
    assert filled in groups("--list").split()
    assert "Successful" in groups("--delete-offsets", "--group", filled, "--topic", filled)
    assert position() == []
    groups("--delete", "--group", filled)
    assert filled not in groups("--list").split()
