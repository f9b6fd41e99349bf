"""The suites: what each runs, how long it may take, and how its results are counted."""

import dataclasses
import re
from typing import Callable

import servers

from . import cache

HERE = cache.HERE


@dataclasses.dataclass(frozen=True)
class Suite:
    """One client's suite. `command(bootstrap, folder)` installs what it needs and returns (argv, env)."""

    name: str
    limit_s: int
    command: Callable
    count: Callable
    # Of the cluster that it gets.
    brokers: int = 1
    # A pytest suite can be split into parts that run at the same time, each with its own brokers.
    shards: int = 1
    # Runs only when it is named, or with OTTLA_TEST_FULL=1.
    full: bool = False
    # Whether it runs without --secure, and with it.
    plaintext: bool = True
    secure: bool = True
    # The jars of the Apache Kafka that --kafka starts.
    kafka_jars: Callable = cache.jars


@dataclasses.dataclass(frozen=True)
class Count:
    passed: int
    failed: int
    not_run: int = 0


def count_pytest(output):
    closing = next((line for line in reversed(output.splitlines()) if re.search(r" in [\d.]+s", line)), "")

    def of(*words):
        return sum(int(n) for word in words for n in re.findall(rf"(\d+) {word}", closing))

    return Count(of("passed", "xfailed"), of("failed", "error", "xpassed", "skipped"), of("deselected"))


def count_closing_line(output):
    found = re.findall(r"^(\d+) passed, (\d+) failed(?:, (\d+) not run)?$", output, re.MULTILINE)
    return Count(*(int(n or 0) for n in found[-1])) if found else Count(0, 1)


def _pytest(*files, limit_s=60):
    def command(bootstrap, folder):
        argv = [str(cache.python()), "-m", "pytest", "-q", "-c", str(HERE / "python" / "pytest.ini")]
        argv += ["--rootdir", str(HERE / "python"), "-p", "no:cacheprovider", f"--timeout={limit_s}"]
        argv += [str(HERE / "python" / name) for name in files]
        return argv, {"PYTHONDONTWRITEBYTECODE": "1"}

    return command


def _kcat(bootstrap, folder):
    cache.need_programs({"kcat": "kcat"})
    return _pytest("test_kcat.py")(bootstrap, folder)


def _with_java_tools(*files, **limits):
    def command(bootstrap, folder):
        argv, env = _pytest(*files, **limits)(bootstrap, folder)
        return argv, env | {"JAVA_CLASS_PATH": f"{cache.java_classes()}:{cache.jars()}/*"}

    return command


def _java(bootstrap, folder):
    path = f"{cache.java_classes()}:{cache.jars()}/*"
    options = ["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
    # What the clients thought of the brokers, kept with the brokers' logs if a test fails.
    log = {"logFile": f"{folder}/clients.log", "showDateTime": "true", "dateTimeFormat": "HH:mm:ss.SSS", "defaultLogLevel": "error"}
    log |= {f"log.org.apache.kafka.clients.{name}": "info" for name in ("NetworkClient", "admin")}
    options += [f"-Dorg.slf4j.simpleLogger.{key}={value}" for key, value in log.items()]
    return ["java", *options, "-cp", path, "Suite"], {}


def _kafkajs(bootstrap, folder):
    modules = cache.node_modules() / "node_modules"
    return ["node", str(HERE / "kafkajs" / "suite.js")], {"NODE_PATH": str(modules), "KAFKAJS_NO_PARTITIONER_WARNING": "1"}


def _registry(bootstrap, folder):
    argv, env = _pytest("test_registry.py", limit_s=120)(bootstrap, folder)
    return argv, env | {"NODE_PATH": str(cache.node_modules() / "node_modules")}


def _upstream_kafka_python(bootstrap, folder):
    script = HERE / "upstream" / "kafka-python" / "run"
    return [str(cache.python()), str(script), bootstrap, str(folder)], {"SDIST": str(cache.sdist("kafka-python==3.0.13"))}


def _old_clients(bootstrap, folder):
    argv, env = _pytest("old_clients", limit_s=180)(bootstrap, folder)
    programs = {"SARAMA": cache.sarama(), "BURROW": cache.burrow(), "FAUST_PYTHON": cache.faust(), "KAFKA_3_9": _kafka_3_9()}
    return argv, env | {name: str(path) for name, path in programs.items()}


def _exactly_once(bootstrap, folder):
    argv, env = _pytest("test_exactly_once.py", limit_s=900)(bootstrap, folder)
    return argv, env | {f"{name.upper()}_CLASS_PATH": cache.application(name) for name in ("streams", "flink")}


def _kafka_3_9():
    return servers.installed("kafka-3.9")


# The longest start first.
SUITES = [
    Suite("cluster", 2400, _with_java_tools("cluster", limit_s=240), count_pytest, brokers=3, shards=4, secure=False),
    Suite("exactly-once", 1800, _exactly_once, count_pytest, full=True, secure=False),
    Suite("java", 480, _java, count_closing_line, full=True),
    Suite("librdkafka", 240, _pytest("librdkafka"), count_pytest, shards=2, full=True),
    Suite("old-clients", 600, _old_clients, count_pytest, full=True, secure=False, kafka_jars=_kafka_3_9),
    Suite("java-tools", 240, _with_java_tools("test_java_tools.py"), count_pytest),
    Suite("kafka-python", 240, _pytest("kafka_python"), count_pytest),
    Suite("kafkajs", 240, _kafkajs, count_closing_line),
    Suite("aiokafka", 240, _pytest("aiokafka_client"), count_pytest),
    Suite("upstream-kafka-python", 300, _upstream_kafka_python, count_closing_line, full=True, secure=False),
    Suite("security", 240, _with_java_tools("test_security.py"), count_pytest, plaintext=False),
    Suite("registry", 240, _registry, count_pytest, secure=False),
    Suite("cli", 600, _pytest("cli", limit_s=180), count_pytest),
    Suite("health", 900, _pytest("health", limit_s=400), count_pytest, shards=2, secure=False),
    Suite("connectors", 900, _pytest("connectors", limit_s=400), count_pytest, shards=2, secure=False),
    Suite("streams-groups", 400, _with_java_tools("streams_groups", limit_s=120), count_pytest),
    Suite("kcat", 60, _kcat, count_pytest),
]
