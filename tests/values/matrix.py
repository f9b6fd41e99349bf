"""Sends every type through every place, and checks that each value is exact or a reported bad record.

tests/tests/connect/matrix.rs starts the servers. refused.txt lists the bad records; any other one fails the run, and so
does a listed one that arrives. With OTTLA_WRITE_DOCS=1 that file is rewritten for the families and places that ran.
"""

import argparse
import collections
import dataclasses
import decimal
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import compare
import places
import writers
from catalog import DAY, NOON, Sample
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.serialization import SerializationContext
from places import Place, Run, http
from receivers import Receivers
from writers import TIME, Cell, Family, Row

REFUSED = pathlib.Path(__file__).with_name("refused.txt")
HEADER = "# The bad records of the matrix: family, type, value, place, and the shapes of the record. See matrix.py.\n"
DEAD_LETTERS = "dead-letters"
# Without any progress.
TIMEOUT_SECONDS = 180
# Family, type, value and place.
Key = tuple[str, ...]


class Topics:
    def __init__(self, broker: str, names: list[str]) -> None:
        admin = AdminClient({"bootstrap.servers": broker})
        for created in admin.create_topics([NewTopic(name, 1, 1) for name in names]).values():
            created.result()
        self.producer = Producer({"bootstrap.servers": broker})
        self.consumer = Consumer({"bootstrap.servers": broker, "group.id": "unused", "enable.auto.commit": False})
        self.waiting: dict[str, list[Any]] = collections.defaultdict(list)

    def follow(self, names: list[str]) -> None:
        self.consumer.assign([TopicPartition(name, 0, 0) for name in names])

    def messages(self, topic: str) -> list[Any]:
        for message in self.consumer.consume(10_000, 0):
            assert not message.error(), message.error()
            self.waiting[message.topic()].append(message)
        return self.waiting.pop(topic, [])

    def values(self, topic: str) -> list[bytes]:
        return [message.value() for message in self.messages(topic)]

    def fill(self, topic: str, family: Family, registry: Any) -> list[Cell]:
        cells: list[Cell] = []
        batches = writers.time_batches if topic.endswith("-times") else writers.value_batches
        for columns, batch in batches(family):
            serialize = family.serializer(registry, columns)
            for cell in batch:
                value = serialize(writers.row(family, len(cells), cell), SerializationContext(topic, "value"))
                self.producer.produce(topic, value, partition=0)
                cells.append(cell)
        assert self.producer.flush(TIMEOUT_SECONDS) == 0
        return cells


@dataclasses.dataclass
class Outcome:
    place: Place
    run: Run
    rows: dict[int, Row] = dataclasses.field(default_factory=dict)
    # The error of each bad record.
    bad: dict[int, str] = dataclasses.field(default_factory=dict)

    def read(self) -> None:
        self.rows |= {row["id"]: row for row in self.place.read(self.run)}

    @property
    def count(self) -> int:
        return len(self.rows.keys() | self.bad.keys())


def collect(outcomes: list[Outcome], topics: Topics, worker: str) -> None:
    """Runs the connectors until each record has arrived or is a dead letter."""
    waiting = {each.run.name: each for each in outcomes if each.place.connector}
    for name, each in waiting.items():
        assert each.place.connector
        keys = {"topics": each.run.topic, "errors.tolerance": "all", "errors.deadletterqueue.topic.name": DEAD_LETTERS}
        keys |= {"errors.deadletterqueue.context.headers.enable": "true"} | each.run.family.converter
        response = http("PUT", f"{worker}/connectors/{name}/config", keys | each.place.connector(each.run))
        assert "error_code" not in response, f"{name}: {response}"
    for each in outcomes:
        if not each.place.connector:
            each.read()
            each.bad = {offset: "" for offset in range(each.run.records) if offset not in each.rows}
    by_name, deadline = dict(waiting), time.monotonic() + TIMEOUT_SECONDS
    while waiting:
        before = sum(each.count for each in outcomes)
        for letter in topics.messages(DEAD_LETTERS):
            headers = {key.removeprefix("__connect.errors."): value.decode() for key, value in letter.headers()}
            by_name[headers["connector.name"]].bad[int(headers["offset"])] = headers["exception.message"]
        for name, each in list(waiting.items()):
            each.read()
            if each.count == each.run.records:
                del waiting[name]
                continue
            for task in http("GET", f"{worker}/connectors/{name}/status").get("tasks", []):
                assert task["state"] != "FAILED", f"{name}: {task['trace']}"
        if sum(each.count for each in outcomes) > before:
            deadline = time.monotonic() + TIMEOUT_SECONDS
        assert time.monotonic() < deadline, f"records are missing in {', '.join(waiting)}"
        time.sleep(0.3)
    for name in by_name:
        http("DELETE", f"{worker}/connectors/{name}")


def instant(cell: Cell) -> Any:
    meaning = cell.sample.meaning
    return meaning * DAY if cell.type.kind == "date" and isinstance(meaning, int) else meaning


def is_exact(place: Place, family: Family, cell: Cell, row: Row) -> bool:
    of, sample, notation = cell.type, cell.sample, place.notation
    if place.resolution:
        nanos = instant(cell)
        floor = nanos // place.resolution * place.resolution if isinstance(nanos, int) else nanos
        of, sample = dataclasses.replace(of, kind="timestamp"), Sample(floor, None)
    if place.name == "field-partitioner" and str(sample.carried) == str(row[TIME]):
        return True
    # JSON is shown as it is stored.
    if place.name in ("console", "produce") and family.is_json:
        notation = places.CARRIED
    present = {name: value for name, value in row.items() if value is not None and name != "id"}
    names = [cell.column.name, *([f"{cell.column.name}_renamed"] if cell.shape == "old" else [])]
    if len(present) != 1 or not present.keys() <= set(names):
        return False
    [found] = present.values()
    if not cell.column.is_nested:
        return compare.is_exact(of, sample, found, notation)
    rest = [] if "protobuf" in family.name else [None]
    if found["many"][1:] != rest or list(found["by"]) != ["k"]:
        return False
    parts = [found["one"], found["many"][0], found["by"]["k"]]
    return all(compare.is_exact(of, sample, part, notation) for part in parts)


def search_errors(run: Run, cells: list[Cell]) -> Iterator[str]:
    """A search for one day finds the records of that day, whatever their type."""
    condition = f"{TIME} >= DATE '2026-03-01' AND {TIME} < TIMESTAMP '2026-03-02 00:00:00'"
    lines = run.ottla("topic", "consume", run.topic, "--where", condition, "--registry-url", run.servers.registry)
    found = {row.get("payload", row)["id"] for row in map(compare.loads, lines.splitlines())}
    for offset, cell in enumerate(cells):
        nanos = instant(cell)
        if (offset in found) != (isinstance(nanos, int) and nanos // DAY == NOON // DAY):
            yield f"{run.family.name} {cell.type.name} {cell.label} search: wrongly found or left out"


def judge(outcome: Outcome, cells: list[Cell], refused: dict[Key, list[str]], causes: dict[Key, str]) -> Iterator[str]:
    family = outcome.run.family
    for offset, cell in enumerate(cells):
        key = (family.name, cell.type.name, cell.label, outcome.place.name)
        row = outcome.rows.get(offset)
        if row is None:
            refused[key].append(cell.shape)
            causes[key] = outcome.bad[offset]
        elif offset in outcome.bad or not is_exact(outcome.place, family, cell, row):
            present = {name: value for name, value in row.items() if value is not None}
            yield f"{' '.join(key)} {cell.shape}: wrote {cell.sample}, found {present} {outcome.bad.get(offset, '')}"


def refusal_errors(refused: dict[Key, list[str]], causes: dict[Key, str], ran: set[Key]) -> list[str]:
    lines = [line.split() for line in REFUSED.read_text().splitlines() if not line.startswith("#")]
    listed = {tuple(words[:4]): words[4:] for words in lines}
    others = {key: shapes for key, shapes in listed.items() if (key[0], key[3]) not in ran}
    differences = [
        f"{' '.join(key)}: refused {now}, but {REFUSED.name} has {expected}. {causes.get(key, '')}"
        for key in sorted((listed.keys() | refused.keys()) - others.keys())
        if (now := refused.get(key, [])) != (expected := listed.get(key, []))
    ]
    if not os.environ.get("OTTLA_WRITE_DOCS"):
        return differences
    print("\n".join(differences))
    REFUSED.write_text(HEADER + "".join(f"{' '.join([*k, *v])}\n" for k, v in sorted((others | refused).items())))
    return []


def wait_until_up(url: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            http("GET", url)
            return
        except OSError:
            assert time.monotonic() < deadline, f"{url} does not respond"
            time.sleep(0.1)


def check(servers: argparse.Namespace) -> list[str]:
    families = [each for each in writers.families(servers.registry) if each.name in (servers.families or [each.name])]
    chosen = [each for each in places.PLACES if each.name in (servers.places or [each.name])]
    pairs = {f"{place.name}-{family.name}": (place, family) for family in families for place in chosen}
    inputs = [f"{family.name}{suffix}" for family in families for suffix in ("", "-times")]
    outputs = [name for name in pairs if name.startswith(("sql-", "produce-"))]
    topics, receivers = Topics(servers.broker, [DEAD_LETTERS, *inputs, *outputs]), Receivers()
    topics.follow([DEAD_LETTERS, *(name for name in outputs if name.startswith("sql-"))])
    for url in (f"{servers.worker}/connectors", f"{servers.console}/api/topics"):
        wait_until_up(url)
    registry = SchemaRegistryClient({"url": servers.registry})
    registry.set_compatibility(level="NONE")
    errors: list[str] = []
    refused: dict[Key, list[str]] = collections.defaultdict(list)
    causes: dict[Key, str] = {}
    total = 0
    for family in families:
        cells = {topic: topics.fill(topic, family, registry) for topic in (family.name, f"{family.name}-times")}
        outcomes = []
        for place in chosen:
            topic = f"{family.name}-times" if place.uses_times else family.name
            run = Run(
                f"{place.name}-{family.name}", family, topic, len(cells[topic]), servers, receivers, topics.values
            )
            outcomes.append(Outcome(place, run))
        collect(outcomes, topics, servers.worker)
        for outcome in outcomes:
            total += outcome.run.records
            errors += judge(outcome, cells[outcome.run.topic], refused, causes)
            if outcome.place.name == "sql-time":
                errors += search_errors(outcome.run, cells[outcome.run.topic])
    topics.consumer.close()
    errors += refusal_errors(refused, causes, {(family.name, place.name) for place, family in pairs.values()})
    print(f"{total} cells, {sum(map(len, refused.values()))} bad records, {len(errors)} errors")
    return errors


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("ottla", "broker", "registry", "worker", "console-address"):
        parser.add_argument(f"--{name}", required=True)
    for name in ("opensearch", "database"):
        parser.add_argument(f"--{name}")
    parser.add_argument("--postgres-port", type=int)
    for name in ("families", "places"):
        parser.add_argument(f"--{name}", type=lambda text: text.split(","), help="by default all")
    servers = parser.parse_args()
    decimal.getcontext().prec = 200
    servers.console = f"http://{servers.console_address}"
    options = ["--listen", servers.console_address, "--bootstrap-server", servers.broker]
    with subprocess.Popen([servers.ottla, "console", *options, "--registry-url", servers.registry]) as console:
        try:
            errors = check(servers)
        finally:
            console.terminate()
    sys.exit("\n".join(errors) or None)


if __name__ == "__main__":
    main()
