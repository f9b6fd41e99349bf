"""Follows docs/reference/migrate.md with the shipped mm2.properties, a real Kafka and a real MirrorMaker 2."""

import re
import subprocess
from collections import Counter

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient
from mirror.workload import LIVE, PARTITIONS, TOPICS, Application, committed_records, fill, producer, send, send_live

from harness import tools
from harness.kafka import VERSIONS, jvm, kafka, topic_settings
from harness.ports import wait_for
from harness.prometheus import three_brokers

PROPERTIES = tools.ROOT / "deploy" / "mirrormaker" / "mm2.properties"
GUIDE = tools.ROOT / "docs" / "reference" / "migrate.md"
# The settings that the guide leaves until the copy is complete.
LATE_SETTINGS = {
    "stamped": ("message.timestamp.type", "LogAppendTime"),
    "recent-only": ("message.timestamp.before.max.ms", "60000"),
}
CONFIGS = "org.apache.kafka.tools.ConfigCommand"
GROUPS = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"


def broker_settings(version):
    """The guide's lines for Ottla's server.properties."""
    step = re.search(r"^1\. Set `auto\.create.*?^2\.", GUIDE.read_text(), re.S | re.M)[0]
    always, for_kafka_3 = step.split(" Add the inherited")[0], step.split("For a Kafka 3 source")[1]
    return dict(re.findall(r"`([a-z.]+)=([^`]*)`", always + (for_kafka_3 if version == "kafka-3.9" else "")))


@pytest.fixture
def target(version, tmp_path):
    brokers = three_brokers(tmp_path)
    for broker in brokers:
        # Replication factors must come from mm2.properties.
        broker.more |= broker_settings(version) | {"default.replication.factor": "1"}
        broker.spawn()
    try:
        wait_for("Ottla", lambda: all(broker.ready() for broker in brokers), 120)
        yield f"127.0.0.1:{brokers[0].kafka}"
    finally:
        for broker in brokers:
            broker.process.kill()
            broker.process.wait()


@pytest.fixture
def source(version, tmp_path):
    with kafka(version, tmp_path) as address:
        fill(address, future_timestamps=version == "kafka-3.9")
        yield address


def migrate(*words):
    done = subprocess.run([tools.ottla(), "migrate", *words], text=True, capture_output=True, timeout=300)
    print(done.stdout, done.stderr)
    return done


def latest_values(address):
    """The two clusters compact independently."""
    return {(record.partition, record.key): record.value for record in committed_records(address, ["compacted"])}


def test_the_guide_turns_off_automatic_topic_creation():
    for version in VERSIONS:
        assert broker_settings(version)["auto.create.topics.enable"] == "false"


@pytest.mark.full
@pytest.mark.xdist_group("mirror")
@pytest.mark.parametrize("version", VERSIONS)
def test_a_cluster_moves_by_the_guide(source, target, tmp_path):
    old, new = (AdminClient({"bootstrap.servers": address}) for address in (source, target))
    source_topics = set(old.list_topics(timeout=30).topics) | {"__consumer_offsets"}
    applications = [Application("fraud"), Application("connect-archive")]
    for application in applications:
        application.start(source)
    # A group that stopped halfway, long ago.
    stopped = Consumer({"bootstrap.servers": source, "group.id": "reports"})
    stopped.commit(offsets=[TopicPartition("trimmed", 0, 850)], asynchronous=False)
    stopped.close()

    def verify(*words):
        return migrate("verify", "--source", source, "--target", target, *words)

    def tool(main, *words):
        with jvm("kafka", tmp_path / "tools.log", main, "--bootstrap-server", target, *words) as process:
            assert process.wait(120) == 0

    # 1. Check the source.
    check = migrate("check", "--source", source)
    assert check.returncode == 1 and "unclean.leader.election.enable" in check.stdout
    assert "ledger" not in check.stdout, "a transactional producer is no obstacle"

    # 3. Copy, while producers and consumers run.
    properties = tmp_path / "mm2.properties"
    properties.write_text(PROPERTIES.read_text().replace("KAFKA:9092", source).replace("OTTLA:9092", target))
    main = "org.apache.kafka.connect.mirror.MirrorMaker"
    with jvm("mirror-maker", tmp_path / "mirror.log", main, properties) as mirror:
        wait_for("the topics", lambda: TOPICS.keys() <= new.list_topics(timeout=30).topics.keys(), 300)
        send_live(source, "meanwhile", 300, transactions=True)
        send(producer(source), "compacted", "update", 10)

        # 4. Switch over. The producers have stopped.
        records = committed_records(source, list(LIVE))
        for application in applications:
            wait_for("no lag", lambda application=application: len(application.processed) >= len(records))
            application.stop()
        wait_for("the copy", lambda: committed_records(target, list(LIVE)) == records, 300)
        unaffected = "|".join(TOPICS.keys() - LATE_SETTINGS.keys())
        drained = "|".join(application.group for application in applications)
        wait_for("the offsets", lambda: verify("--topics", unaffected, "--groups", drained).returncode == 0, 180)
        mirror.terminate()
        mirror.wait(120)

    remaining = verify()
    assert remaining.returncode == 1
    for topic, (key, value) in LATE_SETTINGS.items():
        assert f"topic {topic}: {key} is {value} on the source" in remaining.stdout
        tool(CONFIGS, "--alter", "--topic", topic, "--add-config", f"{key}={value}")
    # The source's log starts at 700.
    assert re.search(r"group reports, .*\n.*target offset to 150 ", remaining.stdout)
    tool(GROUPS, "--reset-offsets", "--execute", "--group", "reports", "--topic", "trimmed:0", "--to-offset", 150)
    assert verify().returncode == 0

    # The same, without relying on `verify`.
    complete = list(TOPICS.keys() - {"compacted"})
    assert committed_records(target, complete) == committed_records(source, complete)
    assert latest_values(target) == latest_values(source)
    for topic, settings in TOPICS.items():
        assert settings.items() <= topic_settings(new, topic).items()
    for name, topic in new.list_topics(timeout=30).topics.items():
        assert {len(partition.replicas) for partition in topic.partitions.values()} == {3}, name
        assert name not in TOPICS or len(topic.partitions) == PARTITIONS
    assert set(old.list_topics(timeout=30).topics) == source_topics

    # Each application has processed every committed record once, on one cluster or the other.
    for application in applications:
        application.start(target)
    send_live(target, "new", 10, transactions=False)
    records = committed_records(target, list(LIVE))
    assert not any(record.value.startswith(b"aborted") for record in records)
    for application in applications:
        wait_for("the new records", lambda application=application: set(records) <= set(application.processed))
        application.stop()
        assert Counter(application.processed) == Counter(records)
