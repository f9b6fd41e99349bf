"""Runs Kafka's own command-line tools: what test_java_tools.py tests with, and others use."""

import base64
import json
import os
import subprocess

import pytest
from conftest import BOOTSTRAP, security

TOOLS = "org.apache.kafka.tools."
CLASSES = {
    "acls": TOOLS + "AclCommand",
    "topics": TOOLS + "TopicCommand",
    "console-producer": TOOLS + "ConsoleProducer",
    "console-consumer": TOOLS + "consumer.ConsoleConsumer",
    "consumer-groups": TOOLS + "consumer.group.ConsumerGroupCommand",
    "share-groups": TOOLS + "consumer.group.ShareGroupCommand",
    "streams-groups": TOOLS + "streams.StreamsGroupCommand",
    "console-share-consumer": TOOLS + "consumer.ConsoleShareConsumer",
    "configs": TOOLS + "ConfigCommand",
    "get-offsets": TOOLS + "GetOffsetShell",
    "delete-records": TOOLS + "DeleteRecordsCommand",
    "verifiable-producer": TOOLS + "VerifiableProducer",
    "verifiable-consumer": TOOLS + "VerifiableConsumer",
    "producer-perf-test": TOOLS + "ProducerPerformance",
    "consumer-perf-test": TOOLS + "ConsumerPerformance",
    "broker-api-versions": TOOLS + "BrokerApiVersionsCommand",
    "log-dirs": TOOLS + "LogDirsCommand",
    "cluster": TOOLS + "ClusterTool",
    "metadata-quorum": TOOLS + "MetadataQuorumCommand",
    "features": TOOLS + "FeatureCommand",
    "transactions": TOOLS + "TransactionsCommand",
    "leader-election": TOOLS + "LeaderElectionCommand",
    "reassign-partitions": TOOLS + "reassign.ReassignPartitionsCommand",
}
SERVER = ("--bootstrap-server", BOOTSTRAP, *security.java_options())


@pytest.fixture(scope="module")
def kafka():
    """Runs a tool by its script's name; the exit code must be `code`."""
    host = subprocess.Popen([*java(), "ToolHost"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run(tool, *arguments, given="", code=0):
        words = "\0".join([CLASSES[tool], *map(str, arguments)])
        encoded = [base64.b64encode(text.encode()).decode() for text in (words, given)]
        host.stdin.write(" ".join(encoded) + "\n")
        host.stdin.flush()
        exit_code, printed = host.stdout.readline().split(" ")
        printed = base64.b64decode(printed).decode()
        assert int(exit_code) == code, printed
        return printed

    yield run
    host.stdin.close()
    host.wait(20)


def java():
    options = ["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
    return ["java", *options, "-cp", spelled_out(os.environ["JAVA_CLASS_PATH"])]


def in_its_own_jvm(tool, *arguments):
    """For tools that print and close in a shutdown hook of the JVM."""
    command = [*java(), CLASSES[tool], *map(str, arguments)]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=60)
    assert done.returncode == 0, done.stdout
    return [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]


def spelled_out(class_path):
    """The class path without a star: ToolHost looks for a jar by its name."""
    folders = class_path.split(":")
    jars = []
    for entry in folders:
        if entry.endswith("/*"):
            jars += sorted(os.path.join(entry[:-2], jar) for jar in os.listdir(entry[:-2]) if jar.endswith(".jar"))
        else:
            jars.append(entry)
    return ":".join(jars)
