"""Features, broker and group configs, quotas, and deleting records and offsets. librdkafka checks the results."""

import contextlib
from collections.abc import Callable

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AclOperation, AdminClient, ConfigResource, OffsetSpec, ResourceType
from conftest import LIBRDKAFKA, wait_for

from harness import security

from .support import CONFLICT, DENIED, INVALID, NOT_FOUND, Ottla, rows
from .test_cluster import acl
from .test_transactions import begin

START_MS = 1_700_000_000_000


def fill(topic: str) -> None:
    """Ten records in each of three partitions, a second apart."""
    producer = Producer(LIBRDKAFKA)
    for partition in range(3):
        for index in range(10):
            producer.produce(topic, b"x" * 1000, partition=partition, timestamp=START_MS + 1000 * index)
    assert producer.flush(60) == 0


def starts(admin: AdminClient, topic: str) -> list[int]:
    futures = admin.list_offsets({TopicPartition(topic, p): OffsetSpec.earliest() for p in range(3)})
    return [futures[key].result(60).offset for key in sorted(futures, key=lambda key: key.partition)]


def value_of(admin: AdminClient, kind: ResourceType, name: object, key: str) -> str:
    (future,) = admin.describe_configs([ConfigResource(kind, str(name))]).values()
    return str(future.result(60)[key].value)


def commit(group: str, topic: str, metadata: str = "") -> None:
    consumer = Consumer(LIBRDKAFKA | {"group.id": group})
    consumer.commit(offsets=[TopicPartition(topic, p, 0, metadata) for p in range(3)], asynchronous=False)
    consumer.close()


def committed(admin: AdminClient, group: str) -> list[int]:
    result = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result(60)
    return sorted(each.partition for each in result.topic_partitions)


def test_features_are_listed_and_bad_upgrades_change_nothing(ottla: Ottla) -> None:
    before = ottla.json("feature", "list")
    assert ["transaction.version", "2", "0", "2"] in rows(ottla("feature", "list"))
    assert "nothing to upgrade" in ottla("feature", "upgrade", "transaction.version=2")
    assert "cannot lower" in ottla.fails(INVALID, "feature", "upgrade", "transaction.version=1", "--yes")
    assert "transaction.version" in ottla.fails(INVALID, "feature", "upgrade", "transaction.version=99", "--yes")
    ottla.fails(NOT_FOUND, "feature", "upgrade", "transactions=2", "--yes")
    assert "FEATURE=LEVEL" in ottla.fails(INVALID, "feature", "upgrade", "transaction.version")
    assert ottla.json("feature", "list") == before


def test_a_broker_key_overrides_the_default_of_all_brokers(ottla: Ottla, admin: AdminClient) -> None:
    broker, key = min(admin.list_topics(timeout=30).brokers), "max.connections.per.ip"

    def wait_until(value: str, source: str) -> None:
        wait_for(
            lambda: [key, value, source] in rows(ottla("broker", "config", broker, "--all")), f"{value} from {source}"
        )
        assert value_of(admin, ResourceType.BROKER, broker, key) == value

    ottla("broker", "alter", "--defaults", "--config", f"{key}=50000")
    assert [key, "50000", "cluster"] in rows(ottla("broker", "config"))
    wait_until("50000", "cluster")
    ottla("broker", "alter", broker, "--config", f"{key}=60000")
    ottla.fails(INVALID, "broker", "alter", broker, "--config", f"{key}=many")
    assert "twice" in ottla.fails(INVALID, "broker", "alter", broker, "--config", f"{key}=1", "--unset", key)
    wait_until("60000", "broker")
    ottla("broker", "alter", broker, "--unset", key)
    ottla("broker", "alter", "--defaults", "--unset", key)
    wait_until("2147483647", "default")
    assert key not in ottla("broker", "config", broker).split()
    assert "was not set" in ottla.run("broker", "alter", broker, "--unset", key).stderr
    assert "delete records" in ottla.fails(INVALID, "broker", "alter", "--defaults", "--config", "log.retention.ms=1")
    ottla.fails(NOT_FOUND, "broker", "config", 99)
    ottla.fails(INVALID, "broker", "alter", "--config", f"{key}=1")


def test_disk_usage_names_a_topic(ottla: Ottla, topic: str) -> None:
    fill(topic)
    directory = ottla.json("broker", "disk")["directories"][0]
    sizes = [each["size_bytes"] for each in directory["topics"]]
    assert sizes == sorted(sizes, reverse=True) and 0 < directory["free_bytes"] < directory["total_bytes"]
    (found,) = [each for each in directory["topics"] if each["topic"] == topic]
    assert found["partitions"] == 3
    assert directory["path"] in ottla("broker", "disk", directory["broker"])


def test_a_group_is_configured_before_it_exists(ottla: Ottla, admin: AdminClient, name: str) -> None:
    key = "share.auto.offset.reset"
    ottla("group", "alter", name, "--config", f"{key}=earliest")
    wait_for(lambda: value_of(admin, ResourceType.GROUP, name, key) == "earliest", "the new value")
    assert [key, "earliest", "group"] in rows(ottla("group", "config", name))
    ottla.fails(INVALID, "group", "alter", name, "--config", f"{key}=sometimes")
    ottla("group", "alter", name, "--unset", key)
    assert [key, "latest", "default"] in rows(ottla("group", "config", name))


def test_quotas_are_set_listed_and_removed(ottla: Ottla, name: str) -> None:
    both, default = ("--user", name, "--client-id", "app"), ("--user", name, "--default-client-id")
    ottla("quota", "alter", *both, "--config", "producer_byte_rate=50000000", "--config", "request_percentage=12.5")
    ottla("quota", "alter", *default, "--config", "consumer_byte_rate=1000")
    ottla("quota", "alter", "--ip", "127.0.0.9", "--config", "connection_creation_rate=20")
    listed = rows(ottla("quota", "list"))
    assert [name, "app", "-", "producer_byte_rate", "50000000"] in listed
    assert [name, "<default>", "-", "consumer_byte_rate", "1000"] in listed
    assert ["-", "-", "127.0.0.9", "connection_creation_rate", "20"] in listed
    for wrong in ("producer_byte_rate=10MB", "producer_byte_rate=NaN", "producer_rate=1", "connection_creation_rate=1"):
        ottla.fails(INVALID, "quota", "alter", *both, "--config", wrong)
    ottla.fails(INVALID, "quota", "alter", "--config", "producer_byte_rate=1")
    ottla("quota", "alter", *both, "--unset", "producer_byte_rate")
    ottla("quota", "alter", *default, "--unset", "consumer_byte_rate")
    ottla("quota", "alter", "--ip", "127.0.0.9", "--unset", "connection_creation_rate")
    own = [quota for quota in ottla.json("quota", "list")["quotas"] if quota["entity"].get("user") == name]
    assert own == [{"entity": {"client-id": "app", "user": name}, "values": {"request_percentage": 12.5}}]
    ottla("quota", "alter", *both, "--unset", "request_percentage")


def test_records_are_deleted_only_after_confirmation(ottla: Ottla, admin: AdminClient, topic: str) -> None:
    fill(topic)
    words = ("topic", "delete-records", f"{topic}:1", "--before", 4)
    assert ["1", "0", "4", "10", "4"] in rows(ottla(*words, "--dry-run"))
    assert "--yes" in ottla.fails(INVALID, *words)
    ottla.answering("n", *words, code=INVALID)
    assert "one partition" in ottla.fails(INVALID, "topic", "delete-records", topic, "--before", 4, "--yes")
    assert "ends at offset 10" in ottla.fails(INVALID, "topic", "delete-records", f"{topic}:0", "--before", 11, "--yes")
    ottla.fails(NOT_FOUND, "topic", "delete-records", f"{topic}:3", "--before", 1, "--yes")
    assert starts(admin, topic) == [0, 0, 0]
    ottla.answering("y", *words)
    assert starts(admin, topic) == [0, 4, 0]
    done = ottla.json("topic", "delete-records", topic, "--before-time", START_MS + 1500, "--yes")
    assert done == {"changed": [[topic, 0], [topic, 2]], "errors": []}
    assert starts(admin, topic) == [2, 4, 2]
    ottla("topic", "delete-records", f"{topic}:0,1", "--before", "end", "--yes")
    assert starts(admin, topic) == [10, 10, 2]
    ottla("topic", "alter", topic, "--config", "cleanup.policy=compact", "--yes")
    assert "tombstones" in ottla.fails(INVALID, "topic", "delete-records", topic, "--before", "end", "--dry-run")


def test_offsets_are_deleted_unless_the_group_reads_the_topic(ottla: Ottla, admin: AdminClient, topic: str) -> None:
    commit(topic, topic)
    words = ("group", "delete-offsets", topic, "--topic")
    assert [topic, "1", "0"] in rows(ottla(*words, f"{topic}:1", "--dry-run"))
    ottla.fails(INVALID, *words, f"{topic}:1")
    assert committed(admin, topic) == [0, 1, 2]
    ottla(*words, f"{topic}:1", "--yes")
    assert committed(admin, topic) == [0, 2]
    ottla.fails(NOT_FOUND, *words, f"{topic}:1", "--yes")
    consumer = Consumer(LIBRDKAFKA | {"group.id": topic, "enable.auto.commit": False})
    try:
        consumer.subscribe([topic])
        wait_for(lambda: consumer.poll(0.05) or consumer.assignment(), "the assignment", 60)
        assert "active members" in ottla.fails(CONFLICT, *words, topic, "--yes")
    finally:
        consumer.close()
    assert committed(admin, topic) == [0, 2]


def test_the_offsets_of_a_connector_are_not_deleted(ottla: Ottla, admin: AdminClient, topic: str) -> None:
    commit(topic, topic, "source1:")
    assert "connector offsets" in ottla.fails(CONFLICT, "group", "delete-offsets", topic, "--topic", topic, "--yes")
    assert committed(admin, topic) == [0, 1, 2]


def test_a_user_without_rights_changes_nothing(
    ottla: Ottla, ottla_as: Callable[[str, str], Ottla], admin: AdminClient, topic: str
) -> None:
    ottla("user", "create", topic, "--mechanism", "SCRAM-SHA-256", input="a-long-password\n")
    user, producer = ottla_as(topic, "a-long-password"), begin(topic, topic)
    with contextlib.ExitStack() as stack:

        def close(kind: ResourceType, name: str, *words: object) -> None:
            stack.enter_context(acl(admin, kind, name, f"User:{security.USER}", AclOperation.ALL))
            wait_for(lambda: user.run(*words, code=None).returncode == DENIED, f"the ACL of {name}", 60)

        close(ResourceType.TRANSACTIONAL_ID, "*", "transaction", "describe", topic)
        # The user cannot see the id, so its transaction would seem to hang.
        assert "cannot tell" in user.fails(DENIED, "transaction", "abort", f"{topic}:1", "--start-offset", 1, "--yes")
        close(ResourceType.TOPIC, topic, "partition", "list", topic)
        close(ResourceType.GROUP, topic, "group", "config", topic)
        close(ResourceType.BROKER, "kafka-cluster", "quota", "list")
        for words in [
            ("quota", "alter", "--user", topic, "--config", "producer_byte_rate=1"),
            ("broker", "alter", "--defaults", "--config", "max.connections.per.ip=50000"),
            ("broker", "unregister", 99, "--yes"),
            ("group", "alter", topic, "--config", "share.auto.offset.reset=earliest"),
            ("topic", "delete-records", topic, "--before", "end", "--yes"),
            ("partition", "move", topic, "--replication-factor", 1, "--yes"),
            ("transaction", "terminate", topic, "--yes"),
        ]:
            user.fails(DENIED, *words)
    producer.commit_transaction(60)
    wait_for(lambda: user.run("quota", "list", code=None).returncode == 0, "the rights to return", 60)
