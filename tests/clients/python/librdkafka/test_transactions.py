"""Transactions with the classic protocol: AddPartitionsToTxn, AddOffsetsToTxn, and one epoch for many transactions."""

import pytest
from confluent_kafka import IsolationLevel, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import OffsetSpec
from conftest import BOOTSTRAP, CODECS, LIBRDKAFKA, compressible, wait_for

from harness import wire

from .conftest import fill, poll_until, read, send, send_one

WAIT_S = 40


@pytest.fixture
def transactional(name):
    """Makes initialized producers that share the test's transactional id."""

    def make(**config):
        settings = {"transactional_id": name, "transaction_timeout_ms": 600_000, "retry_backoff_ms": 20} | config
        dotted = {key.replace("_", "."): value for key, value in settings.items()}
        made = Producer(dotted | {**LIBRDKAFKA, "log_level": 0})
        made.init_transactions(WAIT_S)
        return made

    return make


@pytest.fixture
def values(consumer):
    """Reads the first `count` values of a partition."""

    def first(topic, count, level="read_committed", partition=0):
        reader = consumer(isolation_level=level, fetch_wait_max_ms=50)
        return [message.value() for message in read(reader, topic, count, partition)]

    return first


def begin(producer, topic, value, partitions=1):
    producer.begin_transaction()
    producer.list_topics(topic, WAIT_S)  # otherwise the first send waits for librdkafka's topic scan
    assert not send(producer, topic, [{"partition": p} for p in range(partitions)], value=value).errors


def commit(producer, topic, value, partitions=1):
    begin(producer, topic, value, partitions)
    producer.commit_transaction(WAIT_S)


def end_offset(admin, topic, level=IsolationLevel.READ_COMMITTED):
    (found,) = admin.list_offsets({TopicPartition(topic, 0): OffsetSpec.latest()}, isolation_level=level).values()
    return found.result(WAIT_S).offset


def error_of(call, *arguments):
    with pytest.raises(KafkaException) as raised:
        call(*arguments)
    return raised.value.args[0]


def test_commit_and_abort(admin, make_topic, transactional, values):
    topic = make_topic(2)
    writer = transactional()
    commit(writer, topic, b"first", 2)
    begin(writer, topic, b"aborted", 2)
    assert end_offset(admin, topic) == 2
    assert end_offset(admin, topic, IsolationLevel.READ_UNCOMMITTED) == 3
    writer.abort_transaction(WAIT_S)
    commit(writer, topic, b"last", 2)
    for partition in range(2):
        assert values(topic, 2, partition=partition) == [b"first", b"last"]
    assert values(topic, 3, "read_uncommitted") == [b"first", b"aborted", b"last"]
    stored = wire.batches(BOOTSTRAP, topic)
    assert [(batch.transactional, batch.control) for batch in stored] == [(True, False), (True, True)] * 3
    assert len({(batch.producer_id, batch.producer_epoch) for batch in stored}) == 1


@pytest.mark.full
@pytest.mark.parametrize("codec", CODECS)
def test_a_read_that_starts_inside_an_aborted_transaction(codec, make_topic, transactional, consumer):
    topic = make_topic()
    writer = transactional(compression_type=codec)
    begin(writer, topic, compressible(0))
    fill(writer, topic, 20)
    writer.abort_transaction(WAIT_S)
    commit(writer, topic, compressible(1))
    (message,) = read(consumer(isolation_level="read_committed"), topic, 1, offset=10)
    assert (message.offset(), message.value()) == (22, compressible(1))


def test_a_new_producer_fences_the_old_one(make_topic, transactional, values):
    topic = make_topic()
    zombie = transactional()
    begin(zombie, topic, b"zombie")
    successor = transactional()
    error = error_of(zombie.commit_transaction, WAIT_S)
    assert (error.code(), error.fatal()) == (KafkaError._FENCED, True)
    commit(successor, topic, b"successor")
    assert values(topic, 1) == [b"successor"]


@pytest.mark.full
def test_a_timeout_above_the_maximum_is_refused(transactional):
    error = error_of(lambda: transactional(transaction_timeout_ms=900_001))
    assert error.code() == KafkaError.INVALID_TRANSACTION_TIMEOUT


@pytest.mark.full
def test_a_transaction_times_out(admin, make_topic, transactional, values):
    topic = make_topic()
    slow = transactional(transaction_timeout_ms=5000)
    begin(slow, topic, b"late")
    wait_for(lambda: end_offset(admin, topic) == 2, "the abort marker", WAIT_S)
    assert error_of(slow.commit_transaction, WAIT_S).code() == KafkaError._FENCED
    commit(transactional(), topic, b"recovered")
    assert values(topic, 1) == [b"recovered"]


@pytest.mark.full
def test_a_producer_bumps_its_epoch_after_a_sequence_gap(make_topic, transactional, values):
    topic = make_topic(max_message_bytes=1000)
    writer = transactional()
    begin(writer, topic, b"aborted")
    assert send_one(writer, topic, value=b"x" * 2000).code() == KafkaError.MSG_SIZE_TOO_LARGE
    assert error_of(writer.commit_transaction, WAIT_S).txn_requires_abort()
    writer.abort_transaction(WAIT_S)
    # The rejected record used a sequence number, so the next one is out of order. That abort bumps the epoch (KIP-360).
    writer.begin_transaction()
    assert isinstance(send_one(writer, topic, value=b"out of order"), KafkaError)
    error = error_of(writer.commit_transaction, WAIT_S)
    assert (error.code(), error.txn_requires_abort()) == (KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER, True)
    writer.abort_transaction(WAIT_S)
    commit(writer, topic, b"committed")
    assert values(topic, 1) == [b"committed"]
    first, last = (batch for batch in wire.batches(BOOTSTRAP, topic) if not batch.control)
    assert (last.producer_id, last.producer_epoch) == (first.producer_id, first.producer_epoch + 1)


@pytest.mark.parametrize("protocol", ["classic", pytest.param("consumer", marks=pytest.mark.full)])
def test_consume_transform_produce(protocol, make_topic, producer, transactional, consumer, values):
    source, target = make_topic(), make_topic()
    fill(producer(), source, 2)
    writer = transactional()
    session = {"session_timeout_ms": 45_000} if protocol == "classic" else {}
    reader = consumer(group_protocol=protocol, fetch_wait_max_ms=50, retry_backoff_ms=20, **session)
    reader.subscribe([source])
    first, second = poll_until(reader, 2)
    for message, end, expected in [
        (first, writer.commit_transaction, 1),
        (second, writer.abort_transaction, 1),
        (second, writer.commit_transaction, 2),
    ]:
        begin(writer, target, b"out-" + message.value())
        offsets = [TopicPartition(source, 0, message.offset() + 1)]
        writer.send_offsets_to_transaction(offsets, reader.consumer_group_metadata(), WAIT_S)
        end(WAIT_S)
        wait_for(
            lambda expected=expected: reader.committed([TopicPartition(source, 0)], WAIT_S)[0].offset == expected,
            f"the committed offset {expected}",
        )
    assert values(target, 2) == [b"out-0", b"out-1"]


@pytest.mark.full
@pytest.mark.control
def test_an_open_transaction_survives_a_crash(broker, make_topic, transactional, values):
    topic = make_topic()
    writer = transactional()
    begin(writer, topic, b"aborted")
    writer.abort_transaction(WAIT_S)
    begin(writer, topic, b"before")
    broker.crash()
    assert not send(writer, topic, [{"value": b"after"}]).errors
    writer.commit_transaction(WAIT_S)
    assert values(topic, 2) == [b"before", b"after"]
