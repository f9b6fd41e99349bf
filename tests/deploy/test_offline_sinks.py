"""The database sink gets a partition that has no leader, while its table is ahead of the group's offset."""

import json

import pytest
from confluent_kafka.admin import NewTopic
from link.sites import WAIT_S, eventually, kill, running, send
from link.workers import database_sink, running_database, worker_on

import postgres
from harness.kafka import only_result
from harness.prometheus import three_brokers

pytestmark = [pytest.mark.full, pytest.mark.xdist_group("offline-sinks")]

HOLDER = 2
WORKER = {"offset.flush.interval.ms": 3_600_000, "consumer.session.timeout.ms": 6000}
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "500", "min.cleanable.dirty.ratio": "0.001"}


@pytest.fixture
def site(tmp_path):
    brokers = three_brokers(tmp_path)
    with running(brokers) as site:
        site.broker = brokers[HOLDER]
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
    topic = NewTopic("events", 1, replica_assignment=[[HOLDER]], config=settings)
    only_result(site.admin.create_topics([topic]))
    with worker_on(site, WORKER) as worker:
        sink = database_sink(database) | {"topics": "events", "fields.whitelist": "id"}
        eventually(lambda: worker.put("events", sink))
        worker.wait_for(lambda: site.committed("connect-events", "events")[0] == 0)
        write(site.producer(), range(20))
        worker.wait_for(lambda: len(rows(database)) == 20)
        worker.crash()
    assert site.committed("connect-events", "events")[0] == 0


def resume_while_offline(site, database, then):
    """`then` runs once the partition is back, and returns the last id. Returns the task's warnings."""
    claim = "SELECT epoch FROM ottla_connect_offsets"
    former = postgres.sql(database, claim)
    kill(site.broker)
    eventually(lambda: site.topics()["events"].partitions[0].leader == -1)
    with worker_on(site, WORKER) as worker:
        worker.wait_for(lambda: postgres.sql(database, claim) != former)
        site.broker.start()
        last = then()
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

    assert resume_while_offline(site, database, lambda: last) == []
    assert rows(database) == sorted({*range(20), *kept})


def test_a_truncation_is_found_when_the_leader_returns(site, database):
    deliver_and_crash(site, database, {})
    # As if the log had lost offsets 20 to 22. A transaction marker takes the last of them.
    postgres.sql(database, "UPDATE ottla_connect_offsets SET next_offset = 23, last_record = '22:lost'")

    def reuse_the_offsets():
        producer = site.transactional("events")
        for ids in ([20, 21], [22]):
            producer.begin_transaction()
            write(producer, ids)
            producer.commit_transaction(WAIT_S)
        return 22

    [warning] = resume_while_offline(site, database, reuse_the_offsets)
    assert "has lost records that are in the database; writing continues at offset 20" in warning
    assert rows(database) == list(range(23))
