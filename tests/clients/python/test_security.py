"""Users, ACLs and quotas, set with Kafka's tools and met by real clients. Needs `run --secure`."""

import pytest
from confluent_kafka import Consumer, KafkaError, Producer
from conftest import BOOTSTRAP, REPLICAS, wait_for
from java_tools import SERVER, kafka  # noqa: F401

from harness import security

# ruff: noqa: F811


def settings(user, password="first"):
    return security.librdkafka(user, password) | {"bootstrap.servers": BOOTSTRAP, "log_level": 0}


def add_user(kafka, user, password="first"):
    credential = f"SCRAM-SHA-256=[password={password}]"
    kafka("configs", *SERVER, "--alter", "--user", user, "--add-config", credential)


def create_topic(kafka, name):
    kafka("topics", *SERVER, "--create", "--topic", name, "--partitions", 1, "--replication-factor", REPLICAS)


def outcome(config, topic):
    """The name of the first error that a new producer meets, or "written"."""
    seen = []
    producer = Producer(config | {"error_cb": lambda error: seen.append(error.name())})
    producer.produce(topic, b"x", on_delivery=lambda error, _: seen.append(error.name() if error else "written"))
    wait_for(lambda: producer.poll(0.05) is not None and seen, "an outcome")
    producer.purge()
    return seen[0]


def test_a_user_is_created_changed_and_deleted(kafka, name):
    create_topic(kafka, name)
    assert outcome(settings(name), name) == "_AUTHENTICATION"
    add_user(kafka, name)
    wait_for(lambda: outcome(settings(name), name) == "written", "the new user")
    assert "SCRAM-SHA-256=iterations=4096" in kafka("configs", *SERVER, "--describe", "--user", name)
    add_user(kafka, name, "second")
    wait_for(lambda: outcome(settings(name, "second"), name) == "written", "the new password")
    assert outcome(settings(name), name) == "_AUTHENTICATION"
    kafka("configs", *SERVER, "--alter", "--user", name, "--delete-config", "SCRAM-SHA-256")
    wait_for(lambda: outcome(settings(name, "second"), name) == "_AUTHENTICATION", "the deletion")


def test_acls_admit_a_producer_and_a_consumer_until_they_are_removed(kafka, name):
    create_topic(kafka, name)
    add_user(kafka, name)
    resources = ("--topic", name, "--group", name)
    # A resource with any ACL is closed to everybody else.
    kafka("acls", *SERVER, "--add", "--allow-principal", "User:other", "--consumer", *resources)
    wait_for(lambda: outcome(settings(name), name) == "TOPIC_AUTHORIZATION_FAILED", "a denial")

    grant = ("--allow-principal", f"User:{name}", "--producer", "--consumer", *resources)
    kafka("acls", *SERVER, "--add", *grant)
    wait_for(lambda: outcome(settings(name), name) == "written", "the new ACLs")
    listed = kafka("acls", *SERVER, "--list", "--topic", name)
    assert f"(principal=User:{name}, host=*, operation=WRITE, permissionType=ALLOW)" in listed

    consumer = Consumer(settings(name) | {"group.id": name, "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe([name])
        (first,) = wait_for(lambda: consumer.consume(1, 0.1), "a record")
        assert first.value() == b"x"
        kafka("acls", *SERVER, "--remove", "--force", *grant)
        denials = (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED)

        def is_denied():
            message = consumer.poll(0.1)
            return message is not None and message.error() and message.error().code() in denials

        wait_for(is_denied, "a denial on the open connection")
    finally:
        consumer.close()


@pytest.mark.parametrize("entity", ["--user", "--client"])
def test_a_quota_throttles_a_producer(kafka, name, entity):
    create_topic(kafka, name)
    add_user(kafka, name)
    kafka("configs", *SERVER, "--alter", entity, name, "--add-config", "producer_byte_rate=10000")
    assert "producer_byte_rate=10000.0" in kafka("configs", *SERVER, "--describe", entity, name)
    throttles = []
    producer = Producer(settings(name) | {"client.id": name, "throttle_cb": throttles.append})

    def is_throttled():
        producer.produce(name, bytes(20_000))
        producer.poll(0.05)
        return any(event.throttle_time > 0 for event in throttles)

    wait_for(is_throttled, "a throttle time")
    producer.purge()
