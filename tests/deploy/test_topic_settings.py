"""Ottla accepts every topic setting of Kafka 3.9, Kafka 4.4 and Amazon MSK, so that none can stall a migration."""

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from harness import FULL
from harness.kafka import VERSIONS, alter_topic, create_topic, kafka, only_result, topic_settings
from harness.ports import running, wait_for
from harness.prometheus import Broker

INT, LONG = str(2**31 - 1), str(2**63 - 1)
BOOLEAN = ["true", "false"]
# Each key with the ends of its widest range in any version, or with all its values.
SETTINGS = {
    "cleanup.policy": ["compact", "delete", "compact,delete", "delete,compact", ""],
    "compression.gzip.level": ["-1", "1", "9"],
    "compression.lz4.level": ["1", "17"],
    "compression.type": ["uncompressed", "gzip", "snappy", "lz4", "zstd", "producer"],
    "compression.zstd.level": ["-131072", "22"],
    "delete.retention.ms": ["0", LONG],
    "file.delete.delay.ms": ["0", LONG],
    "flush.messages": ["1", LONG],
    "flush.ms": ["0", LONG],
    "follower.replication.throttled.replicas": ["*", "0:1,1:2", ""],
    "index.interval.bytes": ["0", INT],
    "leader.replication.throttled.replicas": ["*", "0:1,1:2", ""],
    "local.retention.bytes": ["-2", "-1", "0", LONG],
    "local.retention.ms": ["-2", "-1", "0", LONG],
    "max.compaction.lag.ms": ["1", LONG],
    "max.message.bytes": ["0", INT],
    "message.timestamp.after.max.ms": ["0", LONG],
    "message.timestamp.before.max.ms": ["0", LONG],
    "message.timestamp.type": ["CreateTime", "LogAppendTime"],
    "min.cleanable.dirty.ratio": ["0.0", "1.0", "1.0E-4"],
    "min.compaction.lag.ms": ["0", LONG],
    "min.insync.replicas": ["1", INT],
    "preallocate": BOOLEAN,
    "remote.log.copy.disable": BOOLEAN,
    "remote.log.delete.on.disable": BOOLEAN,
    "remote.storage.enable": BOOLEAN,
    "retention.bytes": [str(-(2**63)), "-1", "0", LONG],
    "retention.ms": ["-1", "0", LONG],
    "segment.bytes": ["14", INT],
    "segment.index.bytes": ["4", INT],
    "segment.jitter.ms": ["0", LONG],
    "segment.ms": ["1", LONG],
    "unclean.leader.election.enable": BOOLEAN,
    # Only Kafka 3.9.
    "message.downconversion.enable": BOOLEAN,
    "message.format.version": ["0.8.0", "0.10.2-IV0", "2.8", "3.9-IV0"],
    "message.timestamp.difference.max.ms": ["0", LONG],
    # Only Kafka 4.4.
    "errors.deadletterqueue.group.enable": BOOLEAN,
    "internal.segment.bytes": ["1", INT],
    "max.decompressed.message.bytes": ["1", "2147483639"],
    "remote.copy.lag.bytes": ["-1", "0", LONG],
    "remote.copy.lag.ms": ["-1", "0", LONG],
    # Only Amazon MSK.
    "remote.log.msk.disable.policy": ["Delete", "None"],
}
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "1", "local.retention.bytes": "1"}


@pytest.fixture
def broker(tmp_path):
    with running(
        Broker(tmp_path, {"log.retention.check.interval.ms": "100", "log.initial.task.delay.ms": "0"})
    ) as broker:
        broker.address = f"127.0.0.1:{broker.kafka}"
        broker.admin = AdminClient({"bootstrap.servers": broker.address})
        yield broker


def log_lines(broker, text):
    return [line for line in (broker.folder / "ottla.log").read_text().splitlines() if text in line]


@pytest.mark.filterwarnings("ignore:alter_configs has been deprecated")
def test_all_three_requests_store_every_setting(broker):
    admin = broker.admin
    for turn in range(max(map(len, SETTINGS.values()))):
        settings = {key: values[turn % len(values)] for key, values in SETTINGS.items()}
        created, replaced, altered = topics = [f"{name}-{turn}" for name in ("created", "replaced", "altered")]
        create_topic(admin, created, settings)
        create_topic(admin, replaced, {})
        only_result(admin.alter_configs([ConfigResource("topic", replaced, set_config=settings)]))
        create_topic(admin, altered, {})
        alter_topic(admin, altered, settings)
        for topic in topics:
            assert topic_settings(admin, topic) == settings


def test_local_retention_deletes_nothing_without_tiered_storage(broker):
    create_topic(broker.admin, "tiered", TIERED | {"segment.bytes": "14", "segment.ms": "1"})
    create_topic(broker.admin, "no-policy", {"cleanup.policy": "", "retention.ms": "1"})
    create_topic(broker.admin, "expiring", {"retention.ms": "1"})
    producer = Producer({"bootstrap.servers": broker.address})
    consumer = Consumer({"bootstrap.servers": broker.address, "group.id": "reader"})

    def offsets(topic):
        return consumer.get_watermark_offsets(TopicPartition(topic, 0), 30)

    # When the second round has expired, a complete retention pass has seen the first.
    for end in (200, 400):
        for topic in ("tiered", "no-policy", "expiring"):
            for _ in range(200):
                producer.produce(topic, bytes(1000))
            assert producer.flush(30) == 0
        wait_for("retention", lambda end=end: offsets("expiring") == (end, end))
    assert offsets("tiered") == offsets("no-policy") == (0, 400)


def test_a_setting_without_effect_causes_one_warning(broker):
    flushed = {"flush.ms": "1", "flush.messages": "1"}
    create_topic(broker.admin, "flushed", flushed, validate_only=True)
    create_topic(broker.admin, "flushed", flushed)
    # As MirrorMaker does periodically.
    alter_topic(broker.admin, "flushed", flushed)
    alter_topic(broker.admin, "flushed", flushed | {"preallocate": "true"})
    first, second = log_lines(broker, "without effect")
    assert all(text in first for text in [*flushed, "flushed", "already synced to disk"])
    assert "preallocate" in second and "flush.ms" not in second


def test_refusals_are_logged_once_with_their_reason(broker):
    admin, wrong = broker.admin, {"retention.ms": "soon"}
    create_topic(admin, "orders", {})
    for refused in 2 * [
        lambda: create_topic(admin, "orders", {}),
        lambda: create_topic(admin, "dry-run", wrong, validate_only=True),
        lambda: alter_topic(admin, "orders", {"segment.ms": "0"}, validate_only=True),
        lambda: create_topic(admin, "payments", wrong),
        lambda: alter_topic(admin, "orders", wrong),
    ]:
        with pytest.raises(KafkaException):
            refused()
    creation, alteration = log_lines(broker, "refused to")
    reason = "Invalid value soon for configuration retention.ms: not an integer"
    assert f"create topic payments: {reason}" in creation
    assert f"alter the configs of topic orders: {reason}" in alteration


def accepted(admin, pairs):
    topics = [NewTopic(f"probe-{index}", 1, config={key: value}) for index, (key, value) in enumerate(pairs)]
    futures = admin.create_topics(topics, validate_only=True)
    return {pair for pair, topic in zip(pairs, topics, strict=True) if futures[topic.topic].exception(60) is None}


@pytest.mark.skipif(not FULL, reason="starts two versions of Kafka")
@pytest.mark.parametrize("version", VERSIONS)
def test_ottla_accepts_what_kafka_accepts(version, broker, tmp_path):
    values = {value for values in SETTINGS.values() for value in values}
    values |= {"-3", "3", "13", "+7", "007", " 1 ", "TRUE", ".5", "0.5d", "1e-2F", "compact, delete", "delete,delete"}
    pairs = [(key, value) for key in SETTINGS for value in sorted(values)]
    with kafka(version, tmp_path) as address:
        admin = AdminClient({"bootstrap.servers": address})
        create_topic(admin, "defaults", {})
        wait_for("the topic", lambda: "defaults" in admin.list_topics(timeout=30).topics)
        defaults = topic_settings(admin, "defaults")
        by_kafka = accepted(admin, pairs)
    assert defaults.keys() <= SETTINGS.keys()
    assert defaults.keys() <= {key for key, _ in by_kafka}
    assert by_kafka - accepted(broker.admin, pairs) == set()
    create_topic(broker.admin, "defaults", defaults)
