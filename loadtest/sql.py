"""Measures the SQL connector with the velocity rule of deploy/examples/fraud. `make bench-sql` runs it.

flink    events per CPU second and peak memory, beside Apache Flink on the same topic
latency  from sending a payment to reading its committed alert, at 10,000 payments a second
cards    memory and restore time with a million active cards
keys     CPU per event with ten times the cards, and with one hot card

Every part starts its own broker, and a standalone worker with one task. The figures are the worker's or Flink's.
"""

import argparse
import dataclasses
import functools
import json
import os
import random
import re
import resource
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

ROOT = Path(__file__).resolve().parent.parent
sys.path[:0] = [str(ROOT / "deploy" / "examples"), str(ROOT / "tests")]

from flink import story as flink  # noqa: E402
from local import Failed  # noqa: E402
from pipeline import Pipeline, Record, check_equal  # noqa: E402

import servers as installs  # noqa: E402
from ports import free_port  # noqa: E402

# The broker of the examples creates topics with this many.
PARTITIONS = 3
RULE = flink.RULE.read_text()
WINDOW_MS = 300_000
# The two input sizes. The first fills the rule's window and warms up the JVM.
SMALL, LARGE = 500_000, 1_500_000
# Each batch of input ends with five payments of each of these cards. Their alerts show that all partitions are read.
MARKERS = 24
# Payments are dated in the past, so the worker must not take them for late when it waits for more.
REPLAY = {"sql.idle.timeout.ms": "0"}
MIB = 1 << 20


@dataclasses.dataclass
class Usage:
    cpu_s: float
    broker_cpu_s: float
    peak_bytes: int


@functools.lru_cache(maxsize=1)
def second_text(second: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second))


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Meter:
    """Starts a process, and measures it until it has ended."""

    def __init__(self, servers: Pipeline, start: Callable[[], subprocess.Popen[bytes]]) -> None:
        self.broker = servers.processes[0]
        self.peak_bytes = 0
        self.before = self.cpu_seconds()
        self.process = start()

    def cpu_seconds(self) -> tuple[float, float]:
        """Of all child processes that have ended, and of the broker."""
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        stat = Path(f"/proc/{self.broker.pid}/stat").read_text().rpartition(")")[2].split()
        return ended.ru_utime + ended.ru_stime, (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK")

    def sample_memory(self) -> None:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        if peak := re.search(r"VmHWM:\s*(\d+) kB", status):
            self.peak_bytes = int(peak[1]) * 1024

    def usage(self) -> Usage:
        process, broker = self.cpu_seconds()
        return Usage(process - self.before[0], broker - self.before[1], self.peak_bytes)


class Topic:
    """A topic of payments."""

    def __init__(self, servers: Pipeline, name: str) -> None:
        servers.topic(name)
        self.name = name
        self.sent = 0
        self.markers = 0
        self.time_ms = now_ms() - 3_600_000
        self.producer = Producer({"bootstrap.servers": servers.bootstrap, "enable.idempotence": True})

    def send(self, card: str, time_ms: int) -> str:
        """Returns the payment's id."""
        self.sent += 1
        self.time_ms, n = time_ms, self.sent
        amount = "0.00" if card.startswith("marker") else f"{1 + n % 97}.{n % 89:02}"
        value = (
            f'{{"payment":"p{n:09}","ts":"{second_text(time_ms // 1000)}.{time_ms % 1000:03}Z","card":"{card}",'
            f'"amount":{amount},"merchant":"shop-{n % 200}","country":"DE","lat":52.52,"lon":13.4}}'
        )
        while True:
            try:
                self.producer.produce(self.name, value, card)
                return f"p{n:09}"
            except BufferError:
                self.producer.flush(0.05)

    def load(self, cards: Iterable[int], per_ms: int = 1) -> None:
        """Sends a payment for each card, `per_ms` of them in a millisecond of event time, and then the markers."""
        start_ms = self.time_ms + 1
        for n, card in enumerate(cards):
            self.send(f"card-{card:09}", start_ms + n // per_ms)
        for marker in range(self.markers, self.markers + MARKERS):
            for _ in range(5):
                self.send(f"marker-{marker}", self.time_ms + 1)
        self.markers += MARKERS
        if self.producer.flush(300):
            raise Failed(f"the broker does not take the payments of {self.name}")


class Alerts:
    """Reads the committed records of a topic."""

    def __init__(self, servers: Pipeline, topic: str) -> None:
        servers.topic(topic)
        self.servers = servers
        self.all: list[Record] = []
        self.markers = 0
        client = {"bootstrap.servers": servers.bootstrap, "group.id": "unused", "enable.auto.commit": False}
        self.consumer = Consumer(client | {"isolation.level": "read_committed"})
        self.consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])

    def poll(self, timeout_s: float = 0) -> list[Record]:
        new = [json.loads(message.value()) for message in self.consumer.consume(100_000, timeout_s)]
        self.markers += sum(alert["card"].startswith("marker") for alert in new)
        self.all += new
        return new

    def wait_until(self, what: str, condition: Callable[[], bool]) -> None:
        def polled() -> bool:
            self.poll()
            return condition()

        self.servers.wait_for(what, polled)

    def wait_for_end(self, topic: Topic) -> None:
        self.wait_until(f"the alerts of {topic.name}", lambda: self.markers >= topic.markers)


def start_worker(servers: Pipeline, name: str, topic: Topic, rule: str, keys: dict[str, str]) -> Meter:
    """Starts the connector `name`, which writes to the topic of that name."""
    connector = {
        "connector.class": "io.ottla.connect.SqlConnector",
        "topics": topic.name,
        "sql": rule.replace("INSERT INTO alerts", f"INSERT INTO {name}"),
        "sql.time.field": "ts",
        "sql.key.field": "card",
        "sql.lateness.ms": "1000",
    }
    (servers.folder / f"{name}.json").write_text(json.dumps(connector | keys))
    (servers.folder / "worker.properties").write_text(
        f"bootstrap.servers={servers.bootstrap}\nlisteners={servers.worker_url}\n"
        "key.converter=org.apache.kafka.connect.storage.StringConverter\n"
        "value.converter=org.apache.kafka.connect.json.JsonConverter\nvalue.converter.schemas.enable=false\n"
    )
    command = [servers.ottla, "connect-standalone", "worker.properties", f"{name}.json"]
    return Meter(servers, lambda: servers.spawn("worker", *command)[0])


def stop_worker(servers: Pipeline, meter: Meter) -> Usage:
    meter.sample_memory()
    servers.stop(meter.process)
    return meter.usage()


def run_ottla(servers: Pipeline, topic: Topic, rule: str) -> tuple[Usage, list[Record]]:
    """Runs a new connector over the whole topic."""
    name = f"ottla_{topic.name}_{topic.sent}"
    alerts = Alerts(servers, name)
    meter = start_worker(servers, name, topic, rule, REPLAY)
    alerts.wait_for_end(topic)
    return stop_worker(servers, meter), alerts.all


def run_flink(servers: Pipeline, topic: Topic) -> tuple[Usage, list[Record]]:
    """Runs a new job over the whole topic."""
    name = f"flink_{topic.name}_{topic.sent}"
    meter = Meter(servers, lambda: flink.start(servers, topic.name, name))
    while meter.process.poll() is None:
        meter.sample_memory()
        time.sleep(0.1)
    flink.finish(servers, meter.process)
    return meter.usage(), servers.records(name, MARKERS)


def sizes(options: argparse.Namespace) -> tuple[int, int]:
    """The numbers of payments in the small input, and of those that the large input has in addition."""
    return round(SMALL * options.scale), round((LARGE - SMALL) * options.scale)


def random_cards(chance: random.Random, cards: int, payments: int) -> Iterator[int]:
    return (chance.randrange(cards) for _ in range(payments))


def beside_flink(servers: Pipeline, options: argparse.Namespace) -> None:
    installs.installed("flink-sql")
    gc_log = servers.folder / "gc.log"
    # The parallel collector has the highest throughput.
    servers.environment["JAVA_OPTS"] = f"-Xmx{options.flink_heap} -XX:+UseParallelGC -Xlog:gc:file={gc_log}"
    topic, chance = Topic(servers, "payments"), random.Random(1)
    runs: dict[str, list[Usage]] = {"Ottla": [], "Flink": []}
    for count in sizes(options):
        topic.load(random_cards(chance, round(400_000 * options.scale), count))
        (ours, our_alerts), (theirs, their_alerts) = run_ottla(servers, topic, RULE), run_flink(servers, topic)
        check_equal("Ottla's alerts against Flink's", map(flink.columns, our_alerts), map(flink.columns, their_alerts))
        runs["Ottla"].append(ours)
        runs["Flink"].append(theirs)
        print(f"  {topic.sent:,} payments: the same {len(our_alerts):,} alerts;", end=" ")
        print(f"CPU with start-up: Ottla {ours.cpu_s:.1f} s, Flink {theirs.cpu_s:.1f} s")
    events = sizes(options)[1]
    figures = []
    for name, (small, large) in runs.items():
        cpu_s, broker_s = large.cpu_s - small.cpu_s, large.broker_cpu_s - small.broker_cpu_s
        figures.append((events / cpu_s, events / (cpu_s + broker_s), large.peak_bytes / MIB))
        print(
            "  {}: {:,.0f} events per CPU second ({:,.0f} with the broker's CPU), {:.0f} MiB".format(name, *figures[-1])
        )
    speed, with_broker, memory = (ours / theirs for ours, theirs in zip(*figures, strict=True))
    print(
        f"  Ottla / Flink: {speed:.2f}x the events per CPU second ({with_broker:.2f}x), {memory:.2f}x the peak memory"
    )
    pauses = re.findall(r"Pause .*->(\d+)M\(\d+M\) ([\d.]+)ms", gc_log.read_text())
    print(
        f"  Flink's heap of {options.flink_heap}: at most {max(int(mib) for mib, _ in pauses)} MiB in use after",
        end=" ",
    )
    print(f"a collection, {sum(float(ms) for _, ms in pauses) / 1000:.1f} s of pauses in the larger run")


def latency(servers: Pipeline, options: argparse.Namespace) -> None:
    rate, seconds = max(200, round(10_000 * options.scale)), 20
    topic, alerts = Topic(servers, "payments"), Alerts(servers, "alerts")
    start_worker(servers, "alerts", topic, RULE, {"sql.lateness.ms": "60000"} | REPLAY)
    topic.load([])
    alerts.wait_for_end(topic)
    # Every twentieth payment belongs to a card that has just made four others, and so raises an alert.
    due_at: dict[str, float] = {}
    delays_ms: list[float] = []
    total, n, began = rate * seconds, 0, time.monotonic()
    while len(delays_ms) < total // 20:
        elapsed = time.monotonic() - began
        if elapsed > seconds + 120:
            raise Failed(f"{len(delays_ms)} of {total // 20} alerts have arrived")
        while n < min(total, elapsed * rate):
            payment = topic.send(f"busy-{n // 20}" if n % 20 >= 15 else f"card-{n}", now_ms())
            # The delay counts from when the payment was due, so it includes any time that this client was behind.
            if n % 20 == 19:
                due_at[payment] = began + n / rate
            n += 1
        topic.producer.poll(0)
        delays_ms += [1000 * (time.monotonic() - due_at.pop(alert["payment"])) for alert in alerts.poll(0.001)]
    percentiles = statistics.quantiles(delays_ms, n=100)
    print(f"  {rate:,} payments a second for {seconds} s, {len(delays_ms):,} alerts:", end=" ")
    print(f"p50 {percentiles[49]:.0f} ms, p99 {percentiles[98]:.0f} ms, maximum {max(delays_ms):.0f} ms")


def active_cards(servers: Pipeline, options: argparse.Namespace) -> None:
    cards = round(1_000_000 * options.scale)
    topic, alerts = Topic(servers, "payments"), Alerts(servers, "alerts")
    # All payments fit into one window.
    topic.load(range(cards), per_ms=1 + cards // (WINDOW_MS - 60_000))
    meter = start_worker(servers, "alerts", topic, RULE, REPLAY)
    alerts.wait_for_end(topic)
    running = stop_worker(servers, meter)
    # Four more payments raise an alert only if the card's first one has been restored.
    sample = range(0, cards, max(1, cards // 1000))
    topic.load(card for card in sample for _ in range(4))
    began = time.monotonic()
    meter = start_worker(servers, "alerts", topic, RULE, REPLAY)
    alerts.wait_for_end(topic)
    restore_s = time.monotonic() - began
    restored = stop_worker(servers, meter)
    flagged = [alert["card"] for alert in alerts.all if alert["card"].startswith("card")]
    check_equal("alerts after the restart", flagged, [f"card-{card:09}" for card in sample])
    print(f"  {cards:,} active cards: peak memory {running.peak_bytes / MIB:.0f} MiB")
    print(f"  After a restart: {restore_s:.1f} s from the worker's start to the alerts that need the state,", end=" ")
    print(f"peak memory {restored.peak_bytes / MIB:.0f} MiB")


def keys(servers: Pipeline, options: argparse.Namespace) -> None:
    # Only the markers raise alerts. Otherwise the hot card would raise one for every payment.
    rule = f"{RULE.rstrip()} AND amount = 0"
    base, costs_us = round(30_000 * options.scale), []
    for cards in (base, 10 * base, 1):
        topic, chance, cpu_s = Topic(servers, f"cards_{cards}"), random.Random(1), []
        for count in sizes(options):
            topic.load(random_cards(chance, cards, count))
            cpu_s.append(run_ottla(servers, topic, rule)[0].cpu_s)
        costs_us.append(1e6 * (cpu_s[1] - cpu_s[0]) / sizes(options)[1])
        print(f"  {cards:>7,} cards: {costs_us[-1]:.2f} µs of CPU per event, {costs_us[-1] / costs_us[0]:.2f}x")


PARTS = {"flink": beside_flink, "latency": latency, "cards": active_cards, "keys": keys}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ottla", type=Path, help="the program to measure")
    parser.add_argument("--part", action="append", choices=PARTS, help="can be repeated (default: all)")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the sizes; below 1 the figures are noise")
    parser.add_argument("--flink-heap", default="1536m", help="Flink's maximum heap (default: %(default)s)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    for part in options.part or PARTS:
        print(part, flush=True)
        try:
            with Pipeline(options.ottla.resolve(), any_port=True, directory=ROOT, stores=False) as servers:
                # A process of its own, so that its CPU time and memory can be told from the broker's.
                servers.worker_url = f"http://127.0.0.1:{free_port()}"
                PARTS[part](servers, options)
        except Failed as error:
            sys.exit(f"{part}: {error}")


if __name__ == "__main__":
    main()
