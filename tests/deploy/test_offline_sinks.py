"""The database sink gets a partition that has no leader."""

import json
from types import SimpleNamespace

import pytest
from confluent_kafka import ElectionType, TopicPartition
from confluent_kafka.admin import NewTopic
from link.sites import WAIT_S, Site, eventually, kill, running, send
from link.workers import database_sink, running_database, worker_on

import postgres
from apache_kafka import Kafka
from harness.kafka import only_result
from harness.prometheus import three_brokers

pytestmark = [pytest.mark.full, pytest.mark.xdist_group("offline-sinks")]

# The only replica of each topic. `idle` has no records.
HOLDERS = {"events": 2, "idle": 1}
WORKER = {"offset.flush.interval.ms": 3_600_000, "consumer.session.timeout.ms": 6000}
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "500", "min.cleanable.dirty.ratio": "0.001"}


@pytest.fixture
def site(tmp_path):
    brokers = three_brokers(tmp_path)
    with running(brokers) as site:
        site.broker, site.brokers = brokers[0], brokers
        yield site


@pytest.fixture
def kafka(tmp_path):
    """Three nodes of Apache Kafka. Only the first has internal topics, so the others can stop."""
    for name in "123":
        (tmp_path / name).mkdir()
    first, second, third = (Kafka("kafka", tmp_path / name) for name in "123")
    second.join(first, 2)
    third.join(first, 3)
    with first:
        site = Site(first.address)
        site.broker, site.nodes = SimpleNamespace(folder=tmp_path), {2: second, 3: third}
        with worker_on(site) as worker:
            worker.wait_for(lambda: worker.tasks() == {} and "__consumer_offsets" in site.topics())
        with second, third:
            eventually(lambda: len(site.admin.list_topics(timeout=10).brokers) == 3)
            yield site


@pytest.fixture
def database(tmp_path):
    with running_database(tmp_path / "postgres", "CREATE TABLE events (id int)") as port:
        yield port


def write(producer, ids, **fields):
    for n in ids:
        send(producer, "events", [json.dumps({"id": n})], **{"key": str(n)} | fields)


def rows(database):
    return [int(line) for line in postgres.sql(database, "SELECT id FROM events ORDER BY id").splitlines()]


def deliver_and_crash(site, database, settings):
    """The table has offsets 0 to 19, and the group's offset is 0."""
    for name, holder in HOLDERS.items():
        only_result(site.admin.create_topics([NewTopic(name, 1, replica_assignment=[[holder]], config=settings)]))
    with worker_on(site, WORKER) as worker:
        sink = database_sink(database) | {"topics": "events,idle", "fields.whitelist": "id"}
        eventually(lambda: worker.put("events", sink))
        worker.wait_for(lambda: site.committed("connect-events", "events") == 0)
        write(site.producer(), range(20))
        worker.wait_for(lambda: len(rows(database)) == 20)
        worker.crash()
    assert site.committed("connect-events", "events") == 0


def take_offline(site, topic):
    broker = site.brokers[HOLDERS[topic]]
    kill(broker)
    eventually(lambda: site.topics()[topic].partitions[0].leader == -1)
    return broker


def resume(site, database, once_claimed, last):
    """Returns the task's warnings once the id `last` has a row."""
    claim = "SELECT epoch FROM ottla_connect_offsets WHERE topic = 'events'"
    former = postgres.sql(database, claim)
    with worker_on(site, WORKER) as worker:
        worker.wait_for(lambda: postgres.sql(database, claim) != former)
        once_claimed()
        worker.wait_for(lambda: last in rows(database))
        return worker.tasks()["events"].get("warnings", [])


@pytest.mark.parametrize("is_compacted", [True, False], ids=["compaction", "retention"])
def test_a_removed_last_record_is_no_truncation(site, database, is_compacted):
    deliver_and_crash(site, database, COMPACTED if is_compacted else {})
    producer = site.producer()

    def replaces_the_last_record():
        write(producer, site.ends("events"), key="19")
        return 19 not in [record.offset for record in site.records("events")]

    if is_compacted:
        eventually(replaces_the_last_record)
    else:
        site.delete_records("events", 20)
    [last] = site.ends("events")
    write(producer, [last])
    kept = [record.offset for record in site.records("events")]

    assert resume(site, database, take_offline(site, "events").start, last) == []
    assert rows(database) == sorted({*range(20), *kept})


@pytest.mark.parametrize("offline", HOLDERS)
def test_a_truncation_is_found(site, database, offline):
    deliver_and_crash(site, database, {})
    # As if the log had lost offsets 20 to 22. A transaction marker takes the last of them.
    lost = "next_offset = 23, last_record = '22:lost'"
    postgres.sql(database, f"UPDATE ottla_connect_offsets SET {lost} WHERE topic = 'events'")
    holder = take_offline(site, "events")

    def reuse_the_offsets():
        holder.start()
        producer = site.transactional("events")
        for ids in ([20, 21], [22]):
            producer.begin_transaction()
            write(producer, ids)
            producer.commit_transaction(WAIT_S)

    if offline == "events":
        [warning] = resume(site, database, reuse_the_offsets, 22)
    else:
        reuse_the_offsets()
        take_offline(site, "idle")
        [warning] = resume(site, database, lambda: None, 22)
    assert "has lost records that are in the database; writing continues at offset 20" in warning
    assert rows(database) == list(range(23))


def test_an_unclean_election_during_the_assignment_loses_no_row(kafka, database, tmp_path):
    def stop(node_id):
        kafka.nodes[node_id].process.terminate()
        kafka.nodes[node_id].process.wait(WAIT_S)

    for name, replicas in {"events": [2, 3], "idle": [2]}.items():
        only_result(kafka.admin.create_topics([NewTopic(name, 1, replica_assignment=[replicas])]))
    producer = kafka.producer()
    write(producer, range(10))
    stop(3)
    write(producer, range(10, 20))
    with worker_on(kafka) as worker:
        sink = database_sink(database) | {"topics": "events,idle", "fields.whitelist": "id"}
        eventually(lambda: worker.put("events", sink))
        worker.wait_for(lambda: kafka.committed("connect-events", "events") == 20)
    stop(2)
    kafka.nodes[3].start()
    eventually(lambda: 3 in kafka.admin.list_topics(timeout=10).brokers)
    assert kafka.topics()["events"].partitions[0].leader == -1

    log = tmp_path / "worker.log"
    log.write_text("")
    with worker_on(kafka) as worker:
        # The task has given up on the start offsets. It now waits for the end offsets, because `idle` stays offline.
        worker.wait_for(lambda: "could not list the offsets" in log.read_text())
        kafka.admin.elect_leaders(ElectionType.UNCLEAN, [TopicPartition("events", 0)]).result()
        write(kafka.producer(), range(100, 130))
        worker.wait_for(lambda: 129 in rows(database))
        assert rows(database) == [*range(20), *range(100, 130)]
        worker.wait_for_warning("events", "events-0 was truncated; reading continues at offset 10")
