"""A real Apache Kafka, and admin requests to it or to Ottla."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

import servers
from harness.java import java
from harness.ports import wait_for
from ports import free_ports

# The names under which servers.py installs Kafka 3.9 and 4.4.
VERSIONS = ["kafka-3.9", "kafka"]


@contextmanager
def jvm(version: str, log: Path, *words: object) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a main class of this Kafka version, and kills it at the end of the block."""
    command = java("-cp", f"{servers.installed(version)}/*", *words)
    with log.open("ab") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def kafka(version: str, folder: Path) -> Iterator[str]:
    """Runs one combined node and yields its address."""
    port, controller = free_ports(2)
    settings = {
        "process.roles": "broker,controller",
        "node.id": 1,
        "controller.quorum.voters": f"1@127.0.0.1:{controller}",
        "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
        "advertised.listeners": f"PLAINTEXT://127.0.0.1:{port}",
        "controller.listener.names": "CONTROLLER",
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
        "log.dirs": folder / "kafka",
        "log.cleaner.backoff.ms": 200,
        "log.cleaner.dedupe.buffer.size": 2 << 20,
        "group.initial.rebalance.delay.ms": 0,
        "offsets.topic.replication.factor": 1,
        "offsets.topic.num.partitions": 2,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.num.partitions": 2,
        "transaction.state.log.min.isr": 1,
    }
    file, log = folder / "kafka.properties", folder / "kafka.log"
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    with jvm(version, log, "kafka.tools.StorageTool", "format", "-t", "4L6g3nShT-eMCtK--X86sw", "-c", file) as tool:
        assert tool.wait(120) == 0, log.read_text()

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with jvm(version, log, "kafka.Kafka", file):
        wait_for("Kafka", listens, 120)
        yield f"127.0.0.1:{port}"


def only_result(futures: dict[Any, Any]) -> Any:
    """The outcome of an admin request about one resource."""
    (future,) = futures.values()
    return future.result(60)


def create_topic(admin: Any, name: str, settings: dict[str, str], partitions: int = 1, **options: bool) -> None:
    only_result(admin.create_topics([NewTopic(name, partitions, config=settings)], **options))


def alter_topic(admin: Any, name: str, settings: dict[str, str], **options: bool) -> None:
    entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in settings.items()]
    resource = ConfigResource("topic", name, incremental_configs=entries)
    only_result(admin.incremental_alter_configs([resource], **options))


def topic_settings(admin: Any, name: str) -> dict[str, str]:
    """Everything that DescribeConfigs returns, defaults included."""
    entries = only_result(admin.describe_configs([ConfigResource("topic", name)]))
    return {key: entry.value for key, entry in entries.items()}
