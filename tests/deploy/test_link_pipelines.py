"""A SQL rule, the database sink and clients across a link's switch or failover. Each test has its own sites."""

import collections
import io
import json
from contextlib import contextmanager

import pytest
from confluent_kafka import ElectionType, TopicPartition
from confluent_kafka.admin import NewTopic
from link import batches
from link.sites import WAIT_S, Link, Site, eventually, kill, numbered, running, send
from link.workers import database_sink, running_database, worker_on
from link.workload import repeating, transact

import postgres
from apache_kafka import Kafka
from harness.kafka import only_result
from harness.prometheus import Broker

pytestmark = [pytest.mark.full, pytest.mark.xdist_group("link-pipelines")]

ONE_BROKER = {
    "offsets.topic.replication.factor": 1,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.num.partitions": 2,
}
OFFSET_FETCH, ALL_TOPICS = 9, b"\xff" * 4
START_MS = 1_767_225_600_000
CARDS, PARTITIONS = 4, 2
RULE = """
INSERT INTO totals
SELECT id, COUNT(*) OVER w AS payments, SUM(id) OVER w AS total
FROM payments
WINDOW w AS (PARTITION BY card ORDER BY ts RANGE INTERVAL '1' HOUR PRECEDING)
"""
# Without keys, so that a repeated record is a repeated row.
TABLES = "CREATE TABLE payments (id int); CREATE TABLE totals (id int, payments int, total int)"


@contextmanager
def one_broker(directory):
    directory.mkdir()
    broker = Broker(directory, ONE_BROKER)
    with running([broker]) as site:
        site.broker = broker
        yield site


@pytest.fixture
def east(tmp_path):
    with one_broker(tmp_path / "east") as site:
        yield site


@pytest.fixture
def west(tmp_path):
    with one_broker(tmp_path / "west") as site:
        yield site


@pytest.fixture
def database(tmp_path):
    """Its port. Both sites write to it."""
    with running_database(tmp_path / "postgres", TABLES) as port:
        yield port


@pytest.fixture
def link(east, west):
    """Mirrors all topics and groups, as in docs/operate/two-sites.md."""
    east.create("payments", partitions=PARTITIONS)
    link = Link("sites", east, west)
    link.selection = ["--topics", ".*"]
    link.create()
    return link


def create_connectors(worker, database):
    sink = database_sink(database)
    connectors = {
        "rule": {"connector.class": "io.ottla.connect.SqlConnector", "topics": "payments", "sql": RULE},
        "payments": sink | {"topics": "payments", "fields.whitelist": "id"},
        "totals": sink | {"topics": "totals", "fields.whitelist": "id,payments,total"},
    }
    for name, config in connectors.items():
        eventually(lambda: worker.put(name, config))  # noqa: B023


def pay(site, ids):
    """An id is also the payment's amount and its time in seconds. Each card stays in one partition."""
    producer = site.producer()
    for partition in range(PARTITIONS):
        rows = [{"id": n, "card": f"card {n % CARDS}", "ts": START_MS + 1000 * n} for n in ids]
        values = [json.dumps(row) for row in rows if row["id"] % CARDS % PARTITIONS == partition]
        send(producer, "payments", values, partition=partition)


def totals(ids):
    """The rule's rows for these payments, as (id, payments, total)."""
    cards, rows = collections.defaultdict(list), []
    for n in ids:
        card = cards[n % CARDS]
        card.append(n)
        rows.append((n, len(card), sum(card)))
    return rows


def alerts(site):
    return [json.loads(value) for value in site.values("totals")]


def output(site):
    return sorted((alert["id"], alert["payments"], alert["total"]) for alert in alerts(site))


def table(database, name):
    lines = postgres.sql(database, f"SELECT * FROM {name}").splitlines()
    return sorted(tuple(map(int, line.split("|"))) for line in lines)


def stored_payments(database):
    return [n for (n,) in table(database, "payments")]


def wait_until_delivered(worker, database, ids):
    def has_all():
        assert set(ids) - set(stored_payments(database)) == set()
        assert set(ids) - {row[0] for row in table(database, "totals")} == set()

    worker.wait_for(has_all)


def assert_is_exact(site, database, ids):
    assert output(site) == totals(ids)
    assert table(database, "totals") == totals(ids)
    assert stored_payments(database) == list(ids)


def group_offsets(site, group):
    """Each (offset, metadata), by OffsetFetch v2, because confluent-kafka reads past the end of short metadata."""
    answer = io.BytesIO(batches._call(site.address, OFFSET_FETCH, 2, batches._string(group) + ALL_TOPICS))

    def number(size):
        return int.from_bytes(answer.read(size), "big", signed=True)

    def text():
        return answer.read(max(number(2), 0)).decode()

    found = {}
    for _ in range(number(4)):
        topic = text()
        for _ in range(number(4)):
            partition = number(4)
            found[topic, partition] = number(8), text()
            assert number(2) == 0, f"an error for {topic}-{partition}"
    assert number(2) == 0, f"an error for group {group}"
    return found


def wait_for_records(link):
    link.wait_for(*(topic for topic in link.source.topics() if not topic.startswith("__")))


def wait_for_offsets(link):
    for group in ("connect-rule", "connect-payments", "connect-totals"):
        eventually(lambda: group_offsets(link.target, group) == group_offsets(link.source, group))  # noqa: B023


def start_pipeline(link, database, ids):
    """Processes these payments on the source, stops the worker, and waits until the mirror has everything."""
    pay(link.source, ids)
    with worker_on(link.source) as worker:
        create_connectors(worker, database)
        wait_until_delivered(worker, database, ids)
    wait_for_records(link)
    wait_for_offsets(link)


def fail_over(link):
    kill(link.source.broker)
    link.run("failover", "--yes")


def test_a_rule_and_its_sinks_are_exact_after_a_switch_and_a_switch_back(link, east, west, database):
    def switch(old, new, first):
        # Written on one site, and processed on the other.
        pay(old, range(first, first + 20))
        new.run("link", "reverse", link.name, "--old-source", old.address, "--yes", "--wait", WAIT_S)
        with worker_on(new) as worker:
            pay(new, range(first + 20, first + 40))
            wait_until_delivered(worker, database, range(first + 40))
        assert_is_exact(new, database, range(first + 40))

    start_pipeline(link, database, range(40))
    switch(east, west, 40)
    # The state of two cards can now come only from the changelog, and east's local copy of it is out of date.
    west.delete_records("payments", west.ends("payments")[0])
    switch(west, east, 80)


def test_a_late_payment_stays_uncounted_after_a_switch(link, east, west, database):
    counted, late = [*range(1000, 1040), *range(2000, 2040)], 500
    start_pipeline(link, database, counted)
    with worker_on(east) as worker:
        pay(east, [late])
        pay(east, range(2040, 2048))
        counted += range(2040, 2048)
        wait_until_delivered(worker, database, counted)
    # A restart on the same site keeps the state.
    with worker_on(east) as worker:
        pay(east, range(2048, 2056))
        counted += range(2048, 2056)
        wait_until_delivered(worker, database, counted)
    assert output(east) == totals(counted)

    west.run("link", "reverse", link.name, "--old-source", east.address, "--yes", "--wait", WAIT_S)
    with worker_on(west) as worker:
        pay(west, range(2056, 2064))
        counted += range(2056, 2064)
        wait_until_delivered(worker, database, counted)
        worker.wait_for_warning("rule", "late records")
        assert [warning.split(":")[0] for warning in worker.tasks()["rule"]["warnings"]] == ["late records"]
    found, expected = output(west), totals(counted)
    assert found == expected, (len(found), sorted(set(found) - set(expected)), sorted(set(expected) - set(found)))


def test_a_rule_and_its_sinks_are_exact_after_a_failover_to_a_complete_mirror(link, east, west, database):
    start_pipeline(link, database, range(40))
    with worker_on(east) as worker:
        pay(east, range(40, 60))
        wait_until_delivered(worker, database, range(60))
        worker.crash()
    pay(east, range(60, 80))
    wait_for_records(link)
    wait_for_offsets(link)
    fail_over(link)

    with worker_on(west) as worker:
        pay(west, range(80, 100))
        wait_until_delivered(worker, database, range(100))
    assert_is_exact(west, database, range(100))


def test_a_failover_with_old_group_offsets_counts_no_payment_twice(link, east, west, database):
    """Offsets are copied every few seconds, so this is the usual state of a busy mirror."""
    start_pipeline(link, database, range(40))
    link.run("create", "--replace", "--source", east.address, *link.selection, "--groups", "")
    with worker_on(east) as worker:
        pay(east, range(40, 80))
        wait_until_delivered(worker, database, range(80))
    wait_for_records(link)
    assert group_offsets(west, "connect-rule")["payments", 0][0] < east.ends("payments")[0]
    fail_over(link)

    with worker_on(west) as worker:
        pay(west, range(80, 100))
        wait_until_delivered(worker, database, range(100))
    assert_is_exact(west, database, range(100))


def fork_after_the_groups_offset(link, database, lose):
    """The table has payments 40 to 59, which the mirror has beyond the group's offset. `lose` adds what it lacks."""
    east, west, mirrored = link.source, link.target, range(40, 60)
    start_pipeline(link, database, range(40))
    link.run("create", "--replace", "--source", east.address, *link.selection, "--groups", "")
    with worker_on(east) as worker:
        pay(east, mirrored)
        wait_for_records(link)
        link.run("pause")
        lose()
        worker.wait_for(lambda: table_offsets(database) == east.ends("payments"))
        worker.crash()
    fail_over(link)
    assert group_offsets(west, "connect-payments")["payments", 0][0] < west.ends("payments")[0]


def table_offsets(database):
    rows = "ottla_connect_offsets WHERE consumer_group = 'connect-payments' ORDER BY topic_partition"
    return [int(line) for line in postgres.sql(database, f"SELECT next_offset FROM {rows}").splitlines()]


def abort_payments(site, count):
    """Takes `count` + 1 offsets of each partition."""
    producer = site.transactional("aborted")
    producer.begin_transaction()
    for partition in range(PARTITIONS):
        send(producer, "payments", ['{"id": -1}'] * count, partition=partition)
    producer.abort_transaction(WAIT_S)


def assert_delivers_the_rest_once(site, database, unpaid):
    with worker_on(site) as worker:
        worker.wait_for_warning("payments", "has lost records that are in the database")
        pay(site, unpaid)
        worker.wait_for(lambda: table_offsets(database) == site.ends("payments"))
    assert stored_payments(database) == list(range(unpaid.stop))


@pytest.mark.parametrize(
    ("early", "has_new_leader"),
    [(0, False), (4, False), (4, True), (20, False)],
    ids=["shorter-log", "partly-reused", "partly-reused-and-new-leader", "longer-log"],
)
def test_a_sink_with_an_old_offset_continues_at_the_fork(link, east, west, database, early, has_new_leader):
    fork_after_the_groups_offset(link, database, lambda: pay(east, range(60, 68)))
    pay(west, range(68, 68 + early))
    if has_new_leader:
        kill(west.broker)
        west.broker.start()
    assert_delivers_the_rest_once(west, database, range(68 + early, 100))


def test_a_sink_finds_the_fork_if_its_last_offset_now_has_no_record(link, east, west, database):
    fork_after_the_groups_offset(link, database, lambda: pay(east, range(60, 68)))
    pay(west, range(68, 72))
    abort_payments(west, 4)
    assert_delivers_the_rest_once(west, database, range(72, 100))


def test_a_sink_finds_the_fork_if_the_lost_offsets_had_no_rows(link, east, west, database):
    fork_after_the_groups_offset(link, database, lambda: abort_payments(east, 4))
    pay(west, range(60, 80))
    assert_delivers_the_rest_once(west, database, range(80, 100))


def test_a_group_switches_back_at_once_after_a_late_write_was_discarded(link, east, west):
    """The former source copies the partition again, which counts as a recovery there."""
    send(east.producer(), "payments", ["early"], partition=0)
    consume(east, "readers", "payments", "early")
    link.wait_for("payments")
    link.promote()
    send(east.producer(), "payments", ["late"], partition=0)
    send(west.producer(), "payments", numbered("new", 40), partition=0)
    consume(west, "readers", "payments", numbered("new", 40)[-1])
    export = ("--export", east.broker.folder / "lost")
    west.run("link", "reverse", link.name, "--old-source", east.address, *export, "--yes", "--wait", WAIT_S)
    # Within the five minutes in which a recovery rewinds commits with older leader epochs.
    east.run("link", "reverse", link.name, "--old-source", west.address, "--yes", "--wait", 180)
    assert east.committed("readers", "payments") == 41


def test_a_failover_under_load_neither_repeats_nor_loses_an_alert(link, east, west, database):
    start_pipeline(link, database, range(40))
    with worker_on(east) as worker:
        with repeating(lambda turn: pay(east, range(40 + 4 * turn, 44 + 4 * turn))):
            eventually(lambda: group_offsets(west, "connect-rule")["payments", 0][0] > 100)
            link.run("pause")
        worker.crash()
    fail_over(link)
    kept = sorted(json.loads(value)["id"] for value in west.values("payments"))
    new = range(kept[-1] + 100, kept[-1] + 120)
    with worker_on(west) as worker:
        pay(west, new)
        wait_until_delivered(worker, database, [*kept, *new])
        worker.wait_for(lambda: {row[0] for row in output(west)} >= {*kept, *new})
    # The mirror can have the alert of a payment that it lacks.
    assert [row for row in output(west) if row[0] in {*kept, *new}] == totals([*kept, *new])
    assert [n for n in stored_payments(database) if n in {*kept, *new}] == [*kept, *new]


@pytest.mark.parametrize("early", [0, 20, 60], ids=["shorter-log", "partly-reused", "longer-log"])
def test_records_at_the_offsets_of_lost_ones_are_delivered(link, east, west, database, early):
    """`early` new payments are written before the worker starts, in the place of 40 lost ones."""
    kept, lost, new = range(40), range(40, 80), range(80, 160)
    start_pipeline(link, database, kept)
    link.run("pause")
    with worker_on(east) as worker:
        pay(east, lost)
        wait_until_delivered(worker, database, lost)
        worker.crash()
    fail_over(link)
    assert sum(west.ends("payments")) == len(kept)

    pay(west, new[:early])
    with worker_on(west) as worker:
        worker.wait_for_warning("rule", "alerts can be missing")
        for sink in ("payments", "totals"):
            worker.wait_for_warning(sink, "has lost records that are in the database")
        wait_until_delivered(worker, database, new[:early])
        pay(west, new[early:])
        wait_until_delivered(worker, database, new)
    # The rule's state is that of the surviving log. The tables keep the lost records.
    assert output(west) == totals([*kept, *new])
    assert stored_payments(database) == [*kept, *lost, *new]
    assert table(database, "totals") == sorted({*totals([*kept, *lost]), *totals([*kept, *new])})


def consume(site, group, topic, last):
    """The values that a group reads up to this one. It commits after them."""
    values = []
    with site.consumer(group) as consumer:
        consumer.subscribe([topic])
        eventually(lambda: values.extend(each.value().decode() for each in consumer.consume(100, 1)) or last in values)
        consumer.commit(asynchronous=False)
    return values


def test_a_failover_from_kafka_aborts_the_open_transaction(west, tmp_path):
    read, unread, hidden, new = (numbered(label, 5) for label in ("read", "unread", "hidden", "new"))
    with Kafka("kafka", tmp_path) as kafka:
        source = Site(kafka.address)
        link, producer = Link("orders", source, west), source.producer()
        source.create("orders")
        link.create()
        send(producer, "orders", read)
        assert consume(source, "orders", "orders", read[-1]) == read
        ledger = source.transactional("orders")
        ledger.begin_transaction()
        send(ledger, "orders", unread)
        ledger.commit_transaction(WAIT_S)
        ledger.begin_transaction()
        send(ledger, "orders", ["open"])
        send(producer, "orders", hidden)
        link.assert_equal("orders")
        eventually(lambda: group_offsets(west, "orders")["orders", 0][0] == len(read))
        (opened,) = (batch for batch in source.batches("orders")[0] if b"open" in batch.data)
        (end,) = source.ends("orders")

    assert west.values("orders") == read + unread
    assert "Partitions with an open transaction: 1" in link.run("failover", "--dry-run").stdout
    printed = link.run("failover", "--yes").stdout
    row = ["orders", "0", str(opened.producer_id), str(opened.base_offset)]
    assert row in map(str.split, printed.partition("Aborted transactions")[2].splitlines()), printed
    ((partition,),) = (mirror["partitions"] for mirror in link.status()["mirrors"])
    assert partition["aborted"] == [{"producer_id": opened.producer_id, "first_offset": opened.base_offset}]
    assert partition["fork_offset"] == end

    send(west.producer(), "orders", new)
    # A commit under the same transactional id does not commit the aborted record.
    ledger = west.transactional("orders")
    ledger.begin_transaction()
    send(ledger, "orders", ["repeated"])
    ledger.commit_transaction(WAIT_S)
    assert consume(west, "orders", "orders", "repeated") == [*unread, *hidden, *new, "repeated"]
    assert b"open" in [record.value for record in west.records("orders", "read_uncommitted")]


@contextmanager
def two_kafka_nodes(directory):
    """Yields the cluster and its second node, which is only a broker and can be killed."""
    settings = {
        "offsets.topic.replication.factor": 2,
        "transaction.state.log.replication.factor": 2,
        "auto.leader.rebalance.enable": "false",
    }
    for name in ("1", "2"):
        (directory / name).mkdir()
    first, second = (Kafka("kafka", directory / name, settings) for name in ("1", "2"))
    second.join(first, 2)
    with first, second:
        source = Site(f"{first.address},{second.address}")
        eventually(lambda: len(source.admin.list_topics(timeout=10).brokers) == 2)
        yield source, second


def test_batches_are_equal_after_the_leaders_of_the_source_move(west, tmp_path):
    with two_kafka_nodes(tmp_path) as (source, second):
        link, topics, replicas = Link("moved", source, west), ["moved-plain", "moved-transactions"], [[1, 2], [2, 1]]
        for topic in topics:
            only_result(source.admin.create_topics([NewTopic(topic, len(replicas), replica_assignment=replicas)]))
        producer, ledger, sent = source.producer(), source.transactional("moved"), []

        def write(turn):
            values = numbered(f"turn {turn}", 20)
            send(producer, "moved-plain", values, partition=turn % 2)
            transact(ledger, {"moved-transactions": 2}, turn)
            sent.extend(values)

        def copy_from(leader):
            eventually(lambda: all(source.topics()[topic].partitions[1].leader == leader for topic in topics))
            goal = len(sent) + 200
            eventually(lambda: len(sent) >= goal)
            link.wait_for(*topics)

        with repeating(write):
            link.create()
            copy_from(2)
            second.kill()
            copy_from(1)
            # This time, the former leader keeps running.
            second.start()
            eventually(lambda: all(len(source.topics()[topic].partitions[1].isrs) == 2 for topic in topics))
            source.admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition(topic, 1) for topic in topics]).result()
            copy_from(2)

        for topic in topics:
            link.assert_equal(topic)
            assert len({batch.leader_epoch for batch in west.batches(topic)[1]}) >= 3
        assert sorted(west.values("moved-plain")) == sorted(sent)
        link.promote()
        link.verify()


def test_a_declared_topic_keeps_its_source_settings_until_it_is_promoted(link, east, west, tmp_path):
    eventually(lambda: west.ends("payments"))
    (tmp_path / "topics.json").write_text('{"topics": {"payments": {"partitions": 9}}}')
    assert "is a mirror" in west.run("access", "apply", tmp_path / "topics.json").stderr
    link.promote()
    assert "1 changed" in west.run("access", "apply", tmp_path / "topics.json").stdout


def test_a_failover_during_a_copy_leaves_no_group_beyond_the_fork(east, west):
    """A partition that is copied again starts empty, and its groups still have their offsets."""
    east.create("payments", partitions=1)
    for first in range(0, 1000, 100):
        send(east.producer(), "payments", numbered(str(first), 100), partition=0)
    link = Link("slow", east, west)
    link.selection = ["--topics", "payments", "--throttle", "1"]
    link.create()
    eventually(lambda: west.ends("payments")[0] > 0)
    west.commit("ahead", "payments", 900)
    west.commit("behind", "payments", 1)
    assert "their output has a gap" in link.run("failover", "--dry-run").stderr
    fail_over(link)
    (fork,) = west.ends("payments")
    assert fork < 900
    assert [group_offsets(west, group)["payments", 0][0] for group in ("ahead", "behind")] == [fork, 1]
