"""Links from Apache Kafka 4.4 to three brokers. Each test has its own link, on clusters that all share."""

import collections
import itertools
import json
import random
import re
import shutil
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest
from confluent_kafka import KafkaError, KafkaException, ShareConsumer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions
from link import batches
from link.sites import WAIT_S, Link, Site, eventually, http, kill, numbered, ottla, running, send
from link.workload import COMPACTED, fill_with_odd_batches, oddities, repeating, transact

import servers
from apache_kafka import Kafka
from harness import tools
from harness.java import java
from harness.kafka import alter_topic, only_result, topic_settings
from harness.prometheus import three_brokers

pytestmark = [pytest.mark.full, pytest.mark.xdist_group("link")]

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
RETENTION_MS = str(30 * 86_400_000)
COPY_BACK = tools.ROOT / "deploy" / "examples" / "migrate" / "copy-back"


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    directory = tmp_path_factory.mktemp("kafka")
    plugin = "org.apache.kafka.server.log.remote.storage.LocalTieredStorage"
    settings = {
        "auto.create.topics.enable": "false",
        "log.retention.ms": RETENTION_MS,
        "log.retention.check.interval.ms": 1000,
        "log.initial.task.delay.ms": 0,
        "share.coordinator.state.topic.replication.factor": 1,
        "share.coordinator.state.topic.min.isr": 1,
        "share.coordinator.state.topic.num.partitions": 1,
        "remote.log.storage.system.enable": "true",
        "remote.log.manager.task.interval.ms": 500,
        "remote.log.storage.manager.class.name": plugin,
        "remote.log.storage.manager.class.path": f"{servers.kafka_tiered()}/*",
        "remote.log.metadata.manager.listener.name": "PLAINTEXT",
        "rsm.config.dir": directory / "remote",
        "rlmm.config.remote.log.metadata.topic.replication.factor": 1,
        "rlmm.config.remote.log.metadata.topic.min.isr": 1,
        "rlmm.config.remote.log.metadata.topic.num.partitions": 1,
    }
    with Kafka("kafka", directory, settings) as node:
        yield node


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    return three_brokers(tmp_path_factory.mktemp("ottla"))


@pytest.fixture(scope="module")
def source(kafka):
    return Site(kafka.address)


@pytest.fixture(scope="module")
def target(brokers):
    with running(brokers) as site:
        yield site


@contextmanager
def program(class_path, log, *words, output=None):
    """A JVM that writes its standard output to `output`, or else to the log."""
    command = java(f"-Djava.io.tmpdir={log.parent}", "-cp", class_path, *words)
    with (
        log.open("wb") as errors,
        (output or log).open("ab") as out,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=errors) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def application(name):
    """Its class path. The installer has another package named `harness`, so it needs its own process."""
    return subprocess.check_output([sys.executable, servers.__file__, f"{name}-count"], text=True).strip()


def latest_values(site, topic):
    latest = {(record.partition, record.key): record for record in site.records(topic)}
    return {key: record for key, record in latest.items() if record.value is not None}


def test_batches_are_equal_after_kills_on_both_sides(source, target, kafka, brokers):
    link = Link("load", source, target)
    live = {"load-codecs": 3, "load-stamped": 1, "load-transactions": 3}
    source.create("load-codecs", partitions=3)
    source.create("load-stamped", {"message.timestamp.type": "LogAppendTime"})
    source.create("load-transactions", partitions=3)
    source.create("load-compacted", COMPACTED)
    producers = [source.producer(**{"compression.type": codec}) for codec in CODECS]
    ledger, sent = source.transactional("load"), []

    def write(turn):
        values = numbered(f"{'payment ' * 20}{turn}", 20)
        fields = {"key": f"key {turn}", "headers": [("trace", str(turn)), ("empty", None)]}
        send(producers[turn % len(CODECS)], "load-codecs", values, partition=turn % 3, **fields)
        send(producers[turn % len(CODECS)], "load-stamped", values, **fields)
        transact(ledger, {"load-transactions": 3, "load-compacted": 1}, turn)
        sent.extend(values)

    def advance():
        goal = len(sent) + 200
        eventually(lambda: len(sent) >= goal)
        link.wait_for(*live)

    with repeating(write):
        link.create()
        advance()
        for broker in brokers:
            kill(broker)
            advance()
            # Once, both sides are down together.
            if broker is brokers[1]:
                kafka.kill()
                kafka.start()
            broker.start()
        advance()
        for broker in brokers:
            kill(broker)
        for broker in brokers:
            broker.spawn()
        advance()

    for topic in live:
        link.assert_equal(topic)
    assert sorted(target.values("load-codecs")) == sorted(sent)
    assert {batch.attributes & batches.CODEC for batch in target.batches("load-codecs")[0]} == set(range(len(CODECS)))
    (stamped,) = target.batches("load-stamped")
    assert all(batch.attributes & batches.LOG_APPEND_TIME for batch in stamped)
    assert len({batch.leader_epoch for batch in stamped}) > 1
    # Which records are aborted is compared with the source above: Kafka can lose a marker when it is killed.
    assert len(target.records("load-transactions", "read_uncommitted")) > len(target.records("load-transactions"))
    # The clusters compact independently.
    link.wait_for("load-compacted")
    assert latest_values(target, "load-compacted") == latest_values(source, "load-compacted")
    link.promote()
    link.verify()


def test_the_odd_batches_of_a_compacted_log_are_kept(source, target):
    link = Link("odd", source, target)
    fill_with_odd_batches(source, "odd")
    link.create()
    link.assert_equal("odd")
    assert len(oddities(target.batches("odd")[0])) == 5
    link.promote()
    link.verify()

    # Ottla's own compaction can work on them.
    expected, before = latest_values(source, "odd"), source.ends("odd")[0]
    target.run("topic", "alter", "odd", "--unset", "min.compaction.lag.ms", "--yes")
    producer = target.producer()
    send(producer, "odd", ["new"], key="turn 1")

    def is_compacted():
        send(producer, "odd", ["tick"], key="clock")
        return [record.value for record in target.records("odd") if record.key == b"turn 1"] == [b"new"]

    eventually(is_compacted)
    del expected[0, b"turn 1"]
    assert {key: record for key, record in latest_values(target, "odd").items() if record.offset < before} == expected


def test_deletions_of_records_are_followed(source, target):
    link, producer = Link("trimmed", source, target), source.producer(**{"linger.ms": 1000})
    topics = ["trimmed-before", "trimmed-meanwhile", "trimmed-empty", "trimmed-unseen"]
    for topic in topics:
        source.create(topic)
        for label in ("first", "second"):
            send(producer, topic, numbered(label, 10))
    source.delete_records("trimmed-before", 4)
    source.delete_records("trimmed-empty", 20)
    link.create()
    link.wait_for(*topics)
    source.delete_records("trimmed-meanwhile", 14)

    link.run("pause")
    eventually(lambda: link.status()["state"].lower() == "paused")
    send(producer, "trimmed-unseen", numbered("unseen", 10))
    send(producer, "trimmed-unseen", numbered("last", 10))
    source.delete_records("trimmed-unseen", 35)
    link.run("resume")

    for topic in topics:
        link.assert_equal(topic)
    assert [target.starts(topic) for topic in topics] == [[4], [14], [20], [35]]
    assert [target.batches(topic)[0][0].base_offset for topic in topics[:2]] == [0, 10]
    missed = {each["topic"]: each["partitions"][0]["missed_offsets"] for each in link.status()["mirrors"]}
    # Kafka still sends the whole batch from offset 30 on.
    assert missed == dict.fromkeys(topics, 0) | {"trimmed-unseen": 10}
    link.promote()
    link.verify()


def test_tiered_history_is_copied(source, target, kafka):
    link, noise = Link("tiered", source, target), random.Random(1)
    source.create("tiered", {"remote.storage.enable": "true", "segment.bytes": "1048576", "local.retention.ms": "1"})
    ledger, producer = source.transactional("tiered"), source.producer()
    for turn in range(16):
        transact(ledger, {"tiered": 1}, turn)
        send(producer, "tiered", [noise.randbytes(5000).hex() for _ in range(25)])
    local = kafka.settings["log.dirs"] / "tiered-0"
    eventually(lambda: min(int(file.stem) for file in local.glob("*.log")) > source.ends("tiered")[0] / 2)
    link.create()
    link.assert_equal("tiered")
    assert target.starts("tiered") == [0]
    link.promote()
    link.verify()


def test_new_topics_partitions_and_settings_follow(source, target):
    link, producer = Link("grown", source, target), source.producer()
    source.create("grown-old", {"max.message.bytes": "2000000", "segment.ms": "3600000"})
    source.create("not-grown")
    link.create()
    link.wait_for("grown-old")
    settings = {"retention.ms": RETENTION_MS, "max.message.bytes": "2000000", "segment.ms": "3600000"}
    assert settings.items() <= topic_settings(target.admin, "grown-old").items()

    source.create("grown-new", partitions=2)
    only_result(source.admin.create_partitions([NewPartitions("grown-old", 3)]))
    alter_topic(source.admin, "grown-old", {"max.message.bytes": "8000000"})
    source.run("topic", "alter", "grown-old", "--unset", "segment.ms", "--yes")
    eventually(lambda: len(source.ends("grown-old")) == 3)
    send(producer, "grown-new", ["new topic"], partition=1)
    # Larger than the limit that the mirror has so far.
    send(source.producer(**{"message.max.bytes": 8_000_000}), "grown-old", ["x" * 5_000_000], partition=0)
    send(producer, "grown-old", ["new partition"], partition=2)
    for topic in ("grown-old", "grown-new"):
        link.assert_equal(topic)
    settings |= {"max.message.bytes": "8000000", "segment.ms": "604800000"}
    eventually(lambda: settings.items() <= topic_settings(target.admin, "grown-old").items())
    assert "not-grown" not in target.topics()
    link.promote()
    link.verify()


def poll(consumer, count):
    """The values of the next records."""
    values = []

    def has_all():
        values.extend(message.value().decode() for message in consumer.consume(count - len(values), 1))
        return len(values) == count

    eventually(has_all)
    return values


def share(site, group, topic, last):
    """Reads and acknowledges records up to the one with this value."""
    values = []
    with closing(ShareConsumer(site.client | {"group.id": group})) as consumer:
        consumer.subscribe([topic])
        eventually(lambda: values.extend(each.value().decode() for each in consumer.poll(1)) or last in values)
        consumer.commit_sync(WAIT_S)
    return values


def test_groups_continue_where_they_stopped(source, target):
    link, producer = Link("groups", source, target), source.producer()
    values, protocols = numbered("value", 20), ["classic", "consumer"]
    source.create("groups")
    send(producer, "groups", values)
    source.commit("groups-manual", "groups", 3, metadata="état 1")
    source.commit("other", "groups", 3)
    link.create()
    eventually(lambda: target.offset_and_metadata("groups-manual", "groups") == (3, "état 1"))
    source.commit("groups-manual", "groups", 2, metadata="état 2")
    eventually(lambda: target.offset_and_metadata("groups-manual", "groups") == (2, "état 2"))

    for protocol in protocols:
        with source.consumer(f"groups-{protocol}", **{"group.protocol": protocol}) as consumer:
            consumer.subscribe(["groups"])
            assert poll(consumer, 7) == values[:7]
            consumer.commit(asynchronous=False)
    link.promote()
    link.verify()
    for protocol in protocols:
        with target.consumer(f"groups-{protocol}", **{"group.protocol": protocol}) as consumer:
            consumer.subscribe(["groups"])
            assert poll(consumer, 13) == values[7:]
    assert target.committed("other", "groups") < 0


def test_share_groups_continue_where_they_stopped(source, target):
    link, producer, values = Link("shared", source, target), source.producer(), numbered("value", 20)
    groups = ["shared-drained", "shared-behind"]
    source.create("shared")
    for group in groups:
        earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
        only_result(
            source.admin.incremental_alter_configs([ConfigResource("group", group, incremental_configs=[earliest])])
        )
    for part, readers in ((values[:5], groups), (values[5:10], groups), (values[10:15], groups[:1])):
        send(producer, "shared", part)
        for group in readers:
            assert share(source, group, "shared", part[-1]) == part
    link.create()
    eventually(lambda: link.run("promote", "--dry-run"))
    # A group that has moved first is no obstacle.
    with closing(ShareConsumer(target.client | {"group.id": groups[0]})) as moved:
        moved.subscribe(["shared"])
        eventually(lambda: not moved.poll(1) and "Stable" in target.run("group", "describe", groups[0]).stdout)
        link.promote()
    link.verify()
    send(target.producer(), "shared", values[15:])
    # Kafka's start offset can precede the last records that were acknowledged.
    assert share(target, "shared-behind", "shared", values[-1]) in (values[5:], values[10:])
    assert share(target, "shared-drained", "shared", values[-1]) == values[15:]


def test_a_promotion_waits_until_the_source_is_drained(source, target):
    link, producer = Link("busy", source, target), source.producer()
    source.create("busy")
    link.create()
    link.wait_for("busy")

    def assert_is_refused(why):
        eventually(lambda: why in link.obstacles())
        with pytest.raises(KafkaException) as refusal:
            send(target.producer(**{"enable.idempotence": False}), "busy", ["refused"])
        assert refusal.value.args[0].code() == KafkaError.POLICY_VIOLATION

    with repeating(lambda turn: send(producer, "busy", [f"early {turn}"])):
        assert_is_refused("busy-0 is still being written on the source")
    assert "read-only mirror of link busy" in target.run("topic", "produce", "busy", given="refused", code=None).stderr

    ledger = source.transactional("busy")
    ledger.begin_transaction()
    send(ledger, "busy", ["open"])
    send(producer, "busy", ["after the open one"])
    link.assert_equal("busy")
    assert not {"open", "after the open one"} & set(target.values("busy"))
    assert_is_refused("busy-0 has an open transaction on the source")
    ledger.commit_transaction(WAIT_S)

    with source.consumer("busy") as consumer:
        consumer.subscribe(["busy"])
        poll(consumer, 1)
        consumer.commit(asynchronous=False)
        assert_is_refused("Group busy has members on the source")
    link.promote()
    link.assert_equal("busy")
    send(target.producer(), "busy", ["accepted"])
    assert target.values("busy")[-3:] == ["open", "after the open one", "accepted"]


def test_a_producer_id_of_the_source_drops_no_record(source, target):
    link, producer = Link("ids", source, target), target.producer(**{"linger.ms": 1000})
    # Kafka gets a batch with the id, epoch and sequence numbers that this producer will use on the promoted topic.
    target.create("local-ids")
    send(producer, "local-ids", numbered("old", 3))
    ((batch,),) = target.batches("local-ids")
    source.create("ids")
    assert batches.produce(source.address, "ids", 0, batch) == 0
    link.create()
    link.promote()
    send(producer, "ids", numbered("new", 3))
    assert target.values("ids") == numbered("old", 3) + numbered("new", 3)
    ((old, new),) = target.batches("ids")
    assert (old.producer_id, old.producer_epoch, old.base_sequence) == (new.producer_id, new.producer_epoch, 0)
    assert new.base_sequence == 0


def test_java_consumers_do_not_stall_on_epochs_of_the_source(source, target, kafka, brokers, tmp_path):
    link, values = Link("epochs", source, target), numbered("value", 40)

    @contextmanager
    def consumer(site, group):
        """Yields a function that waits until the group has read exactly these values, on all clusters together."""
        main, output = "org.apache.kafka.tools.consumer.ConsoleConsumer", tmp_path / f"{group}.txt"
        words = ["--bootstrap-server", site.address, "--topic", "epochs", "--group", group, "--from-beginning"]
        with program(f"{servers.kafka()}/*", tmp_path / f"{group}.log", main, *words, output=output) as process:
            yield lambda expected: eventually(lambda: output.read_text().splitlines() == expected)
            process.terminate()
            process.wait(WAIT_S)

    source.create("epochs")
    kafka.kill()
    kafka.start()
    send(source.producer(), "epochs", values[:10])
    assert source.batches("epochs")[0][0].leader_epoch > 0
    with consumer(source, "epochs-moved") as has_read:
        has_read(values[:10])
    source.commit("epochs-high", "epochs", 5, leader_epoch=1_000_000)
    send(source.producer(), "epochs", values[10:20])
    link.create()
    link.wait_for("epochs")

    # This one reads the mirror, and runs through the promotion and an election.
    with consumer(target, "early") as has_read:
        has_read(values[:20])
        link.promote()
        send(target.producer(), "epochs", values[20:30])
        has_read(values[:30])
        (leader,) = (broker for broker in brokers if target.leader("epochs").endswith(f":{broker.kafka}"))
        kill(leader)
        leader.start()
        send(target.producer(), "epochs", values[30:])
        has_read(values)
    for group, expected in (("epochs-moved", values), ("epochs-high", values[5:])):
        with consumer(target, group) as has_read:
            has_read(expected)


class Words:
    """The input and output of Count.java. The increments of a word are 1, 2, 3, ..., so its counts are 1, 3, 6, ..."""

    WORDS = tuple(f"word-{index}" for index in range(10))

    def __init__(self, source, name):
        self.input, self.output, self.turns = name, f"{name}-output", 0
        for topic in (self.input, self.output):
            source.create(topic, partitions=2)

    def send(self, site):
        turns, producer = range(self.turns + 1, self.turns + 51), site.producer()
        for index, word in enumerate(self.WORDS):
            send(producer, self.input, [f"{word} {turn}" for turn in turns], partition=index % 2)
        self.turns = turns[-1]

    def assert_are_counted(self, site, process):
        eventually(lambda: process.poll() is not None or len(site.records(self.output)) >= self.turns * len(self.WORDS))
        assert process.poll() is None, "the application has exited; see its log"
        counts = collections.defaultdict(list)
        for record in site.records(self.output):
            counts[record.key.decode()].append(int(record.value))
        expected = list(itertools.accumulate(range(1, self.turns + 1)))
        assert counts == dict.fromkeys(self.WORDS, expected)


@pytest.mark.parametrize("protocol", ["classic", "streams"])
def test_kafka_streams_resumes_from_its_local_state(source, target, tmp_path, protocol):
    link, words = Link(f"kstreams-{protocol}", source, target), Words(source, f"kstreams-{protocol}")

    def count_on(site, log):
        arguments = [site.address, words.input, words.output, tmp_path / "state"]
        arguments += [protocol] if protocol == "streams" else []
        with program(application("streams"), log, "Count", *arguments) as process:
            words.assert_are_counted(site, process)
            process.terminate()
            process.wait(WAIT_S)

    link.create()
    words.send(source)
    count_on(source, tmp_path / "before.log")
    # Written on Kafka, and counted on Ottla.
    words.send(source)
    link.promote()
    link.verify()
    words.send(target)
    count_on(target, tmp_path / "after.log")
    restored = re.findall(
        r"Finished restoring changelog .* number of (\d+) records", (tmp_path / "after.log").read_text()
    )
    assert set(restored) == {"0"}


def test_flink_resumes_from_its_savepoint(source, target, tmp_path):
    link, words = Link("flink", source, target), Words(source, "flink")

    def job(site, name, checkpoint_interval):
        (tmp_path / name).mkdir(exist_ok=True)
        arguments = [site.address, words.input, words.output, tmp_path / name, checkpoint_interval]
        return program(application("flink"), tmp_path / f"{name}.log", "Count", *arguments)

    link.create()
    words.send(source)
    # Without checkpoints, it is the savepoint that commits the output.
    with job(source, "before", "1000 h"):
        eventually(lambda: sum(source.ends(words.output)) == words.turns * len(words.WORDS))
        port = re.search(r"Rest endpoint listening at \S+:(\d+)", (tmp_path / "before.log").read_text())[1]
        (running_job,) = http("GET", f"http://127.0.0.1:{port}/jobs")[1]["jobs"]
        stop = {"targetDirectory": (tmp_path / "savepoints").as_uri()}
        assert http("POST", f"http://127.0.0.1:{port}/jobs/{running_job['id']}/stop", stop)[0] == 202
        eventually(lambda: "switched from state RUNNING to FINISHED" in (tmp_path / "before.log").read_text())
    words.send(source)
    link.promote()
    link.verify()

    # Count.java resumes from a directory that is named like a checkpoint.
    (savepoint,) = (tmp_path / "savepoints").iterdir()
    shutil.copytree(savepoint, tmp_path / "after" / "chk-0")
    words.send(target)
    with job(target, "after", "1 s") as process:
        words.assert_are_counted(target, process)
    # Flink has repeated that commit, with Kafka's producer id.
    assert "producer is already fenced" in (tmp_path / "after.log").read_text()


def test_schemas_keep_their_ids(source, target, brokers, tmp_path):
    link = Link("schemas", source, target)
    link.selection = ["--topics", "_schemas", "--groups", ""]
    source.create("_schemas", {"cleanup.policy": "compact"})
    producer = source.producer()
    registry = (brokers[0].folder / "registry.properties").read_text().strip().removeprefix("listeners=")

    def store(subject, schema_id, schema):
        """Writes the record that Confluent's registry would."""
        key = {"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1}
        value = {"subject": subject, "version": 1, "id": schema_id, "schema": schema, "deleted": False}
        send(producer, "_schemas", [json.dumps(value)], key=json.dumps(key))

    def register(subject, schema):
        return http("POST", f"{registry}/subjects/{subject}/versions", {"schema": schema})

    store("orders-value", 41, '"int"')
    link.create()
    store("payments-value", 97, '"string"')
    for schema_id, schema in ((41, '"int"'), (97, '"string"')):
        assert eventually(lambda: http("GET", f"{registry}/schemas/ids/{schema_id}")[1]["schema"]) == schema  # noqa: B023
    # Serializers register the schemas that they use.
    assert register("orders-value", '"int"')[1]["id"] == 41
    status, refusal = register("refunds-value", '"long"')
    link.promote()
    link.verify()
    assert register("refunds-value", '"long"')[1]["id"] > 97
    assert 400 <= status < 500 and "mirror" in refusal["message"], refusal


def test_a_return_to_kafka_copies_only_what_followed_the_promotion(source, target):
    link = Link("return", source, target)
    topics = {"return-plain": 2, "return-transactions": 2, "return-idle": 1}

    def write(site, label):
        producer, ledger = site.producer(), site.transactional("return")
        for partition in range(len(site.ends("return-plain"))):
            fields = {"partition": partition, "key": b"\xff\x00", "headers": [("a", b"\xfe"), ("a", None)]}
            send(producer, "return-plain", [*numbered(label, 10), None, ""], **fields)
        for turn in range(8):
            transact(ledger, {"return-transactions": 2}, turn)

    def copy_back():
        words = [link.name, "--source", source.address, "--target", target.address, "--ottla", tools.ottla()]
        return subprocess.run([sys.executable, COPY_BACK, *words], text=True, capture_output=True, timeout=WAIT_S)

    def without_offsets(site, topic):
        return [record._replace(offset=None) for record in site.records(topic)]

    for topic, partitions in topics.items():
        source.create(topic, partitions=partitions)
    write(source, "old")
    source.commit("return-billing", "return-transactions", 4)
    link.create()
    link.wait_for(*topics)
    assert "is not promoted" in copy_back().stderr
    link.promote()
    only_result(target.admin.create_partitions([NewPartitions("return-plain", 3)]))
    eventually(lambda: len(target.ends("return-plain")) == 3)
    write(target, "new")
    target.commit("return-billing", "return-transactions", target.records("return-transactions")[33].offset)
    target.commit("return-new", "return-plain", 15)

    assert "ottla topic" in copy_back().stderr, "Kafka lacks a partition"
    only_result(source.admin.create_partitions([NewPartitions("return-plain", 3)]))
    eventually(lambda: len(source.ends("return-plain")) == 3)
    assert (done := copy_back()).returncode == 0, done.stderr
    # A repeated run continues after what it has copied.
    send(target.producer(), "return-plain", ["last"], partition=0)
    assert (done := copy_back()).returncode == 0, done.stderr
    for topic in topics:
        assert without_offsets(source, topic) == without_offsets(target, topic)
    assert source.records("return-plain") == target.records("return-plain")

    verify = ["migrate", "verify", "--source", target.address, "--target", source.address, *link.selection]
    ottla(*verify, code=1)
    ottla(*verify, "--apply-seeks", code=None)
    ottla(*verify)
    assert source.committed("return-new", "return-plain") == 15
    moved = source.committed("return-billing", "return-transactions")
    assert moved == source.records("return-transactions")[33].offset
    assert moved != target.committed("return-billing", "return-transactions")

    send(source.producer(), "return-idle", ["stray"])
    assert "return-idle-0" in copy_back().stderr
