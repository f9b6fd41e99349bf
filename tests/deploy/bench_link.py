"""`make bench-link`: a link's throughput beside MirrorMaker 2, its lag, the pause of a promotion, and its idle cost."""

import asyncio
import contextlib
import json
import random
import statistics
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, TopicPartition
from link.sites import WAIT_S, Link, Site, eventually, running

import servers
from apache_kafka import Kafka
from harness import tools
from harness.prometheus import Broker, three_brokers
from ports import free_ports

PARTITIONS = 12
RECORD_BYTES = 1000
RECORDS = 2_000_000
# The share of the records that is copied before the measurement starts, so that the JVMs have compiled their code.
WARM_UP = 0.25
JAVA = ["java", "-Xmx1g", "-XX:+UseParallelGC"]
SETTINGS = {
    "log.cleaner.backoff.ms": "15000",
    "ottla.memory.bytes": str(2 << 30),
    "remote.log.storage.system.enable": "false",
    "auto.create.topics.enable": "false",
}
ONE_WAY_S = 0.05


def cpu_s(pids: list[int]) -> float:
    # What clock_getcpuclockid returns on Linux.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def payloads() -> list[bytes]:
    """JSON that lz4 compresses to about a half."""
    chance = random.Random(1)

    def payload() -> bytes:
        items = [{"sku": f"{chance.getrandbits(48):x}", "price": chance.randrange(10**5)} for _ in range(30)]
        return json.dumps(items).encode()[:RECORD_BYTES]

    return [payload() for _ in range(5000)]


def produce(producer: Any, topic: str, value: bytes, partition: int) -> None:
    while True:
        try:
            producer.produce(topic, value, partition=partition)
            return
        except BufferError:
            producer.poll(0.01)


def kafka(folder: Path) -> Kafka:
    node = Kafka("kafka", folder, {"log.cleaner.backoff.ms": 15_000})
    node.java = [*JAVA, *node.java[-2:]]
    return node


@contextlib.contextmanager
def cluster(folder: Path, size: int) -> Iterator[tuple[Site, list[int]]]:
    """Yields the brokers' process ids too."""
    folder.mkdir()
    brokers = three_brokers(folder) if size == 3 else [Broker(folder)]
    for broker in brokers:
        broker.more |= SETTINGS
    try:
        with running(brokers) as site:
            yield site, [broker.process.pid for broker in brokers]
    finally:
        subprocess.run(["rm", "-rf", *folder.glob("**/data")], check=True)


@contextlib.contextmanager
def mirror_maker(folder: Path, source: Site, target: Site, size: int, codec: str) -> Iterator[int]:
    text = (tools.ROOT / "deploy" / "mirrormaker" / "mm2.properties").read_text()
    text = text.replace("KAFKA:9092", source.address).replace("OTTLA:9092", target.address)
    file = folder / "mm2.properties"
    file.write_text(text.replace("factor = 3", f"factor = {size}").replace("type = lz4", f"type = {codec}"))
    jars = f"{servers.installed('mirror-maker')}/*"
    command = [*JAVA, "-cp", jars, "org.apache.kafka.connect.mirror.MirrorMaker", str(file)]
    with (folder / "mm2.log").open("ab") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            yield process.pid
        finally:
            process.kill()


def measure_copy(target: Site, pids: list[int]) -> tuple[float, float]:
    """MB/s and CPU seconds per GB, both of uncompressed values."""

    def reached(count: float) -> tuple[int, float, float]:
        deadline = time.monotonic() + 5 * WAIT_S
        while (copied := eventually(lambda: sum(target.ends("bulk")) + 1) - 1) < count:
            assert time.monotonic() < deadline, f"{copied} records are copied"
            time.sleep(0.05)
        return copied, time.monotonic(), cpu_s(pids)

    before, after = reached(WARM_UP * RECORDS), reached(RECORDS)
    assert after[0] == RECORDS
    gigabytes = (after[0] - before[0]) * RECORD_BYTES / 1e9
    return 1000 * gigabytes / (after[1] - before[1]), (after[2] - before[2]) / gigabytes


def test_throughput(tmp_path: Path) -> None:
    for codec in ("lz4", "none"):
        (tmp_path / codec).mkdir()
        compare(tmp_path / codec, codec)


def compare(folder: Path, codec: str) -> None:
    with kafka(folder) as node:
        source, values = Site(node.address), payloads()
        source.create("bulk", partitions=PARTITIONS)
        producer = source.producer(**{"compression.type": codec, "linger.ms": 50, "batch.size": 262_144})
        for n in range(RECORDS):
            produce(producer, "bulk", values[n % len(values)], n // 200 % PARTITIONS)
        assert producer.flush(WAIT_S) == 0
        for size in (1, 3):
            with (
                cluster(folder / f"mm2-{size}", size) as (target, pids),
                mirror_maker(folder, source, target, size, codec) as pid,
            ):
                theirs = measure_copy(target, [node.process.pid, pid, *pids])
            with cluster(folder / f"link-{size}", size) as (target, pids):
                Link("bulk", source, target).create()
                ours = measure_copy(target, [node.process.pid, *pids])
            print(f"\n{codec}, {size} brokers: link {ours[0]:.0f} MB/s and {ours[1]:.1f} CPU s/GB,", end=" ")
            print(f"MirrorMaker {theirs[0]:.0f} and {theirs[1]:.1f}:", end=" ")
            print(f"{ours[0] / theirs[0]:.2f}x at {ours[1] / theirs[1]:.2f}x")
    subprocess.run(["rm", "-rf", folder / "kafka"], check=True)


async def delay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    loop = asyncio.get_running_loop()
    with contextlib.suppress(OSError):
        while data := await reader.read(1 << 20):
            loop.call_later(ONE_WAY_S, writer.write, data)
    loop.call_later(2 * ONE_WAY_S, writer.close)


def add_distant_listener(node: Kafka) -> str:
    """A listener behind a proxy that delays both directions. The proxy ends with this process."""
    near, (port,) = node.add_listener("SASL_PLAINTEXT"), free_ports(1)
    for key in ("listeners", "advertised.listeners", "listener.security.protocol.map"):
        text = str(node.settings[key]).replace("SASL_PLAINTEXT:SASL_PLAINTEXT", "DISTANT:PLAINTEXT")
        text = text.replace("SASL_PLAINTEXT", "DISTANT")
        node.settings[key] = text.replace(near, f"127.0.0.1:{port}") if key.startswith("advertised") else text

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, requests = await asyncio.open_connection("127.0.0.1", int(near.split(":")[1]), limit=1 << 20)
        await asyncio.gather(delay(reader, requests), delay(answers, writer))

    async def serve() -> None:
        await (await asyncio.start_server(relay, "127.0.0.1", port)).serve_forever()

    threading.Thread(target=asyncio.run, args=(serve(),), daemon=True).start()
    return f"127.0.0.1:{port}"


def test_lag(tmp_path: Path) -> None:
    rate, seconds, skipped = 10_000, 40, 10
    node = kafka(tmp_path)
    distant = add_distant_listener(node)
    with node, cluster(tmp_path / "target", 3) as (target, _):
        source, values = Site(node.address), payloads()
        source.create("live", partitions=PARTITIONS)
        Link("live", Site(distant), target).create()
        eventually(lambda: target.ends("live"))
        producer, lags_ms = source.producer(), list[float]()
        with target.consumer("unused") as consumer:
            consumer.assign([TopicPartition("live", index, OFFSET_BEGINNING) for index in range(PARTITIONS)])
            sent, began = 0, time.time()
            while len(lags_ms) < rate * seconds:
                assert time.time() - began < seconds + WAIT_S
                while sent < min(rate * seconds, rate * (time.time() - began)):
                    produce(producer, "live", values[sent % len(values)], sent % PARTITIONS)
                    sent += 1
                messages = consumer.consume(10_000, 0.005)
                lags_ms += [1000 * time.time() - message.timestamp()[1] for message in messages]
            taken_s = time.time() - began
    percentiles = statistics.quantiles(lags_ms := lags_ms[rate * skipped :], n=100)
    print(f"\n{rate * seconds * RECORD_BYTES / taken_s / 1e6:.1f} MB/s, {1000 * ONE_WAY_S:.0f} ms each way:", end=" ")
    print(f"lag p50 {percentiles[49]:.0f} ms, p99 {percentiles[98]:.0f} ms, maximum {max(lags_ms):.0f} ms")


def write_everywhere(site: Site, topics: list[str], partitions: int) -> None:
    producer, errors = site.producer(), list[Any]()
    for topic in topics:
        for partition in range(partitions):
            producer.produce(topic, "value", partition=partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(WAIT_S) == 0 and not any(errors), next(filter(None, errors), None)


def mirrored(name: str, source: Site, target: Site, count: int, partitions: int) -> tuple[Link, list[str]]:
    topics = [f"{name}-{number}" for number in range(count)]
    for topic in topics:
        source.create(topic, partitions=partitions)
    write_everywhere(source, topics, partitions)
    link = Link(name, source, target)
    link.create()
    eventually(lambda: link.run("promote", "--dry-run", code=None).returncode == 0)
    return link, topics


def test_promotion(tmp_path: Path) -> None:
    with kafka(tmp_path) as node, cluster(tmp_path / "target", 3) as (target, _):
        source = Site(node.address)
        link, topics = mirrored("wide", source, target, 20, 50)
        for topic in topics:
            source.commit(topic, topic, 1)
        write_everywhere(source, topics, 50)
        began = time.monotonic()
        link.promote()
        promoted = time.monotonic()
        write_everywhere(target, topics, 50)
        print(f"\n1,000 partitions: promoted after {promoted - began:.1f} s,", end=" ")
        print(f"and all written after {time.monotonic() - began:.1f} s")
        assert all(target.ends(topic) == [3] * 50 for topic in topics)


def test_idle(tmp_path: Path) -> None:
    with cluster(tmp_path / "source", 1) as (source, theirs), cluster(tmp_path / "target", 3) as (target, ours):
        link, topics = mirrored("idle", source, target, 100, 100)
        source.commit("idle", topics[0], 0)

        def cores() -> list[float]:
            time.sleep(20)
            before = [cpu_s(ours), cpu_s(theirs)]
            time.sleep(60)
            return [(cpu_s(pids) - start) / 60 for pids, start in zip((ours, theirs), before, strict=True)]

        linked = cores()
        link.promote()
        link.run("delete")
        for side, with_link, without in zip(("three brokers", "the source"), linked, cores(), strict=True):
            print(f"\n10,000 idle partitions, {side}: {with_link:.3f} cores, and {without:.3f} without the link")
