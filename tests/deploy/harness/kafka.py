"""A real Apache Kafka, and admin requests to it or to Ottla."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

import servers
from apache_kafka import Kafka
from harness.java import java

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
    with Kafka(version, folder) as node:
        yield node.address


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
