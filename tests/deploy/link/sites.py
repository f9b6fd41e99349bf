"""The two clusters of a link, as clients and operators see them."""

import json
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    IsolationLevel,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, OffsetSpec

from harness import tools
from harness.kafka import create_topic, only_result
from harness.ports import wait_for
from harness.prometheus import Broker
from link import batches

WAIT_S = 300
# The exit code of a promotion that has obstacles.
BLOCKED = 4
LEVELS = ["read_committed", "read_uncommitted"]


def eventually[T](check: Callable[[], T]) -> T:
    """Repeats `check` until it raises no error and does not return False."""
    deadline, pause_s = time.monotonic() + WAIT_S, 0.1
    while True:
        try:
            result = check()
            assert result is not False, "the condition does not hold"
            return result
        except AssertionError, KafkaException, KeyError, OSError:
            if time.monotonic() > deadline:
                raise
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, 2)


def ottla(*words: object, code: int | None = 0, given: str = "") -> subprocess.CompletedProcess[str]:
    command = [tools.ottla(), *map(str, words)]
    done = subprocess.run(command, input=given, text=True, capture_output=True, timeout=2 * WAIT_S)
    assert code in (None, done.returncode), f"ottla {words}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done


def http(method: str, url: str, body: object = None) -> tuple[int, Any]:
    """The status and the JSON body of the response."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


class Record(NamedTuple):
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    timestamp: tuple[int, int]
    headers: Any


class Site:
    # Set by tests that restart a broker, or keep files in its folder.
    broker: Broker

    def __init__(self, address: str) -> None:
        self.address = address
        self.client: dict[str, Any] = {"bootstrap.servers": address, "log_level": 0, "reconnect.backoff.max.ms": 1000}
        self.admin: Any = AdminClient(self.client)

    def run(self, *words: object, code: int | None = 0, given: str = "") -> subprocess.CompletedProcess[str]:
        return ottla(*words[:2], "--bootstrap-server", self.address, *words[2:], code=code, given=given)

    def create(self, topic: str, settings: dict[str, str] | None = None, partitions: int = 1) -> None:
        create_topic(self.admin, topic, settings or {}, partitions)
        eventually(lambda: len(self.ends(topic)) == partitions)

    def topics(self) -> dict[str, Any]:
        return dict(self.admin.list_topics(timeout=10).topics)

    def producer(self, **settings: object) -> Any:
        return Producer(self.client | {"enable.idempotence": True} | settings)

    def transactional(self, name: str) -> Any:
        producer = self.producer(**{"transactional.id": name, "transaction.timeout.ms": 600_000})
        producer.init_transactions(WAIT_S)
        return producer

    def consumer(self, group: str, **settings: object) -> closing[Any]:
        defaults = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        return closing(Consumer(self.client | defaults | {"fetch.wait.max.ms": 100} | settings))

    def commit(self, group: str, topic: str, offset: int, partition: int = 0, **fields: Any) -> None:
        with self.consumer(group) as consumer:
            offsets = [TopicPartition(topic, partition, offset, **fields)]
            eventually(lambda: consumer.commit(offsets=offsets, asynchronous=False))

    def committed(self, group: str, topic: str) -> int:
        return int(self._commit_of(group, topic).offset)

    def offset_and_metadata(self, group: str, topic: str) -> tuple[int, str | None]:
        """Only for commits of the Python client. It reads past the end of metadata that another client has written."""
        found = self._commit_of(group, topic)
        return found.offset, found.metadata

    def _commit_of(self, group: str, topic: str) -> Any:
        with self.consumer(group) as consumer:
            (found,) = consumer.committed([TopicPartition(topic, 0)], 30)
            return found

    def _offsets(self, topic: str, spec: Any) -> list[int]:
        asked = {TopicPartition(topic, index): spec for index in self.topics()[topic].partitions}
        found = self.admin.list_offsets(asked, isolation_level=IsolationLevel.READ_UNCOMMITTED, request_timeout=10)
        return [found[each].result().offset for each in sorted(found, key=lambda each: each.partition)]

    def starts(self, topic: str) -> list[int]:
        return self._offsets(topic, OffsetSpec.earliest())

    def ends(self, topic: str) -> list[int]:
        return self._offsets(topic, OffsetSpec.latest())

    def delete_records(self, topic: str, offset: int) -> None:
        only_result(self.admin.delete_records([TopicPartition(topic, 0, offset)]))

    def leader(self, topic: str, partition: int = 0) -> str:
        cluster = self.admin.list_topics(timeout=10)
        broker = cluster.brokers[cluster.topics[topic].partitions[partition].leader]
        return f"{broker.host}:{broker.port}"

    def batches(self, topic: str) -> list[list[batches.Batch]]:
        """Those of each partition. Reads again if a leader moves."""

        def read() -> list[list[batches.Batch]]:
            ranges = enumerate(zip(self.starts(topic), self.ends(topic), strict=True))
            return [batches.fetch(self.leader(topic, index), topic, index, *offsets) for index, offsets in ranges]

        return eventually(read)

    def records(self, topic: str, level: str = "read_committed") -> list[Record]:
        """Ordered by partition and offset."""
        unread, found = set(self.topics()[topic].partitions), []
        settings = {"isolation.level": level, "enable.partition.eof": True, "check.crcs": True}
        with self.consumer("unused", **settings) as consumer:
            consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in unread])
            while unread:
                each = consumer.poll(60)
                assert each is not None, f"{topic}: no end of {unread}"
                if each.error():
                    assert each.error().code() == KafkaError._PARTITION_EOF, each.error()
                    unread.discard(each.partition())
                else:
                    place = each.partition(), each.offset()
                    found.append(Record(*place, each.key(), each.value(), each.timestamp(), each.headers()))
        return sorted(found, key=lambda record: record[:2])

    def values(self, topic: str) -> list[str]:
        return [(record.value or b"").decode() for record in self.records(topic)]


def send(producer: Any, topic: str, values: Iterable[str | None], **fields: Any) -> None:
    """Returns once all are acknowledged."""
    errors: list[Any] = []
    for value in values:
        producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error), **fields)
    assert producer.flush(WAIT_S) == 0
    if error := next(filter(None, errors), None):
        raise KafkaException(error)


def numbered(label: str, count: int) -> list[str]:
    return [f"{label} {index}" for index in range(count)]


class Link:
    """Mirrors the topics and groups whose names start with its own."""

    def __init__(self, name: str, source: Site, target: Site) -> None:
        self.name, self.source, self.target = name, source, target
        self.selection = ["--topics", f"{name}.*", "--groups", f"{name}.*"]

    def run(self, verb: str, *words: object, code: int | None = 0) -> subprocess.CompletedProcess[str]:
        return self.target.run("link", verb, self.name, *words, code=code)

    def create(self) -> None:
        self.run("create", "--source", self.source.address, *self.selection)

    def status(self) -> Any:
        (status,) = json.loads(self.run("status", "--partitions", "--json").stdout)["links"]
        return status

    def wait_for(self, *topics: str) -> None:
        """Until the mirrors reach the ends that the source has now."""
        for topic in topics:
            goal = eventually(lambda: self.source.ends(topic))  # noqa: B023

            def has_reached(topic: str = topic, goal: list[int] = goal) -> None:
                ends = self.target.ends(topic)
                assert len(ends) == len(goal) and all(map(int.__ge__, ends, goal, strict=True)), (topic, ends, goal)

            try:
                eventually(has_reached)
            except Exception as error:
                error.add_note(self.run("status", code=None).stdout)
                raise

    def assert_equal(self, topic: str) -> None:
        self.wait_for(topic)
        eventually(lambda: self.target.starts(topic) == self.source.starts(topic))
        for ours, theirs in zip(self.target.batches(topic), self.source.batches(topic), strict=True):
            different = next(((a, b) for a, b in zip(ours, theirs, strict=False) if a != b), None)
            assert (different, len(ours)) == (None, len(theirs)), f"{topic}: {different}, {len(ours)} {len(theirs)}"
        for level in LEVELS:
            assert self.target.records(topic, level) == self.source.records(topic, level), (topic, level)

    def promote(self) -> None:
        self.run("promote", "--yes", "--wait", WAIT_S)

    def obstacles(self) -> str:
        """What a promotion that must fail prints."""
        return self.run("promote", "--yes", "--wait", 0, code=BLOCKED).stderr

    def verify(self) -> None:
        ottla(
            "migrate", "verify", "--source", self.source.address, "--target", self.target.address, "--link", self.name
        )


def kill(broker: Broker) -> None:
    broker.process.kill()
    broker.process.wait()
    # The next start overwrites the log, in which a plugin looks for panics.
    log: Path = broker.folder / "ottla.log"
    log.rename(log.with_name(f"ottla-{broker.process.pid}.log"))


@contextmanager
def running(brokers: list[Broker]) -> Iterator[Site]:
    for broker in brokers:
        broker.spawn()
    try:
        wait_for("Ottla", lambda: all(broker.ready() for broker in brokers), WAIT_S)
        yield Site(",".join(f"127.0.0.1:{broker.kafka}" for broker in brokers))
    finally:
        for broker in brokers:
            broker.process.kill()
            broker.process.wait()
