"""The fraud example under steady traffic, with a separate worker, and a user for each connector and application.

`gateway` produces the payments, and `review` consumes the alerts. Each rule, each sink and `review` is an *output*.
"""

import contextlib
import datetime
import http.server
import itertools
import json
import random
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from fraud import payments, story
from local import BUCKET, ask
from pipeline import Pipeline, fetch

from harness import tools
from harness.ports import wait_for
from ports import free_port

from .support import WAIT_S, Cli, repeating, worker_file

RULES: list[str] = story.RULES
PASSWORD = "the-first-password"
PARTITIONS = 3
# The archives close an object after an idle second.
ROUND_S = 2
Record = dict[str, Any]


def user(client: str) -> str:
    return f"user-of-{client}"


def login(client: str) -> dict[str, object]:
    keys: dict[str, object] = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
    return keys | {"sasl.username": user(client), "sasl.password": PASSWORD}


def next_payments(number: int) -> Iterator[Record]:
    """Forty current payments. The last six have one card, and raise an alert of every rule."""
    chance = random.Random(number)
    ordinary = [(chance.randrange(10**6), 20.5, chance.choice(payments.MERCHANTS), 0) for _ in range(34)]
    probes = [(10**6 + number, 1.5, merchant, 0) for merchant in payments.MERCHANTS[:5]]
    rows = [*ordinary, *probes, (10**6 + number, 900.5, "casino-3", 1)]
    start_ms = time.time_ns() // 10**6 - len(rows)
    for index, (card, amount, merchant, is_far) in enumerate(rows):
        place = (payments.FAR_AWAY if is_far else payments.HOMES)[0]
        yield {
            "payment": f"p{number}-{index}",
            "ts": payments.timestamp(start_ms + index),
            "card": f"card-{card}",
            "amount": amount,
            "merchant": merchant,
        } | dict(zip(("country", "lat", "lon"), place, strict=True))


class Example(Pipeline):  # type: ignore[misc]
    def __init__(self, folder: Path) -> None:
        super().__init__(tools.ottla(), any_port=True, directory=story.HERE, stores=True)
        self.log_folder = folder
        self.cli = Cli(self.bootstrap)
        self.secured = f"127.0.0.1:{free_port()}"
        self.connectors = [*RULES, *story.SINKS]
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        self.applications = {name: contextlib.ExitStack() for name in ("gateway", "review")}
        # What the gateway does to each payment.
        self.rewrite: Callable[[Record], Record] = dict
        self.failed_payments = 0
        # An HTTP status, "hangs" or "disconnects".
        self.webhook: int | str = 200
        self._numbers = itertools.count()
        self._arrivals: dict[str, list[float]] = {output: [] for output in [*self.connectors, "review"]}
        self._last_objects: dict[str, str] = {}

    def spawn(self, name: str, *command: object, cwd: Path | None = None) -> Any:
        """The logs outlive the example's directory."""
        log = f"{name}-{len(self.logs)}"
        (self.folder / f"{log}.log").symlink_to(self.log_folder / f"{log}.log")
        spawned = super().spawn(log, *command, cwd=cwd)
        self.servers[name] = spawned[0]
        return spawned

    def start(self) -> None:
        self.start_stores()
        self._start_broker()
        for topic in ("payments", "alerts"):
            self.create_topic(topic, "--config=segment.ms=1000")
        self.create_topic("blocklist", "--config=cleanup.policy=compact")
        self.produce("blocklist", (f"{row['merchant']}\t{json.dumps(row)}" for row in story.BLOCKLIST))
        for client in ["worker", *self.applications, *self.connectors]:
            self.cli("user", "create", user(client), given=PASSWORD)
            self.grant(client)
        self.start_worker()
        for name in self.connectors:
            self.connector(story.HERE / ("rules" if name in RULES else "") / f"{name}.json")

    def _start_broker(self) -> None:
        """The test administers it on a listener without logins."""
        settings = {
            "listeners": f"PLAINTEXT://{self.bootstrap},SASL_PLAINTEXT://{self.secured}",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "log.dirs": self.folder / "data",
            "num.partitions": PARTITIONS,
            "group.initial.rebalance.delay.ms": 0,
            "log.initial.task.delay.ms": 0,
            "log.retention.check.interval.ms": 2000,
            "ottla.metrics.listener": f"127.0.0.1:{self.port['metrics']}",
        }
        broker = self.spawn("broker", self.ottla, "server", *(f"--override={k}={v}" for k, v in settings.items()))
        self.up("the broker", broker, lambda: ask("GET", f"{self.url('metrics')}/health/ready")[0] == 200)

    def grant(self, client: str) -> None:
        resources = ("--topic=*", "--group=*", "--transactional-id=*")
        self.cli("acl", "create", "--principal", user(client), *resources, "--operation=all")

    def start_worker(self) -> None:
        keys = login("worker") | {"listeners": self.connect}
        path = worker_file(self.folder / "worker.properties", self.secured, keys)
        worker = self.spawn("worker", self.ottla, "connect-distributed", path, cwd=self.directory)
        self.up("the worker", worker, lambda: ask("GET", f"{self.connect}/connectors")[0] == 200)

    def answered(self, method: str, path: str, body: Record | None) -> Any:
        """Adds a connector's login to its configuration."""
        if body and path.endswith("/config"):
            body = body | {f"consumer.override.{key}": value for key, value in login(path.split("/")[2]).items()}
        return super().answered(method, path, body)

    def control(self, method: str, connector: str, action: str) -> None:
        path = f"/connectors/{connector}/{action}"
        status, body = wait_for(path, lambda: self.answered(method, path, None), WAIT_S)
        assert status < 300, body

    def stop_connector(self, name: str) -> None:
        self.control("PUT", name, "stop")
        wait_for("the stop", lambda: not ask("GET", f"{self.connect}/connectors/{name}/status")[1]["tasks"], WAIT_S)

    @contextlib.contextmanager
    def running(self) -> Iterator[Example]:
        with self._receiving(), self, contextlib.ExitStack() as stack:
            keys = {"bootstrap.servers": self.bootstrap, "group.id": "observer", "enable.auto.commit": False}
            self.observer = stack.enter_context(contextlib.closing(Consumer(keys)))
            self.observer.assign([TopicPartition("alerts", index, 0) for index in range(PARTITIONS)])
            for name, application in self.applications.items():
                stack.push(application)
                self.restart_application(name)
            yield self

    def restart_application(self, name: str) -> None:
        stack = self.applications[name]
        stack.close()
        keys = login(name) | {"bootstrap.servers": self.secured, "client.id": name, "log_level": 0}
        if name == "gateway":
            producer = Producer(keys | {"message.timeout.ms": 10_000})
            stack.callback(producer.purge)
            stack.enter_context(repeating(lambda: self._pay(producer), ROUND_S))
        else:
            consumer = Consumer(keys | {"group.id": name, "auto.offset.reset": "earliest"})
            stack.callback(consumer.close)
            consumer.subscribe(["alerts"])
            stack.enter_context(repeating(lambda: self._consume(consumer, name), 0.5))

    def _pay(self, producer: Producer) -> None:
        def count(error: object, _message: object) -> None:
            self.failed_payments += error is not None

        for payment in next_payments(next(self._numbers)):
            with contextlib.suppress(KafkaException):
                producer.produce("payments", json.dumps(self.rewrite(payment)), payment["card"], on_delivery=count)
        producer.poll(0)

    def _consume(self, consumer: Consumer, output: str | None) -> None:
        for message in consumer.consume(10_000, 0.01):
            if not message.error():
                alert = json.loads(message.value())
                self._note(output or alert["_rule"], alert)

    def _note(self, output: str, record: Record) -> None:
        if record.get("ts"):
            made = datetime.datetime.fromisoformat(record["ts"]).replace(tzinfo=datetime.UTC)
            self._arrivals[output].append(made.timestamp())

    @contextlib.contextmanager
    def _receiving(self) -> Iterator[None]:
        example = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                alert = json.loads(self.rfile.read(int(self.headers["content-length"])))
                wait_for("the repair", lambda: example.webhook != "hangs", WAIT_S)
                if isinstance(status := example.webhook, int):
                    if status == 200:
                        example._note("notify", alert)
                    with contextlib.suppress(ConnectionError):
                        self.send_response_only(status)
                        self.send_header("content-length", "0")
                        self.end_headers()

        with http.server.ThreadingHTTPServer(("127.0.0.1", self.port["alerts"]), Handler) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield
            finally:
                server.shutdown()

    def arrivals(self, output: str, since: float) -> int:
        """Counts the output's records of payments made after `since`. Of a store, it reads only the newest."""
        if output in RULES:
            self._consume(self.observer, None)
        elif output == "alerts":
            status, found = self.search("GET", "alerts/_search?size=1&sort=ts:desc")
            for hit in found["hits"]["hits"] if status == 200 else []:
                self._note(output, hit["_source"])
        elif (topic := output.removeprefix("archive-")) != output:
            for index in range(PARTITIONS):
                for record in self._new_object(f"{topic}/{topic}/partition={index}"):
                    self._note(output, record)
        return sum(made > since for made in self._arrivals[output])

    def _new_object(self, directory: str) -> list[Record]:
        """The records of the directory's last object, unless an earlier call has returned them."""
        query = urllib.parse.urlencode({"limit": 10_000, "lastFileName": self._last_objects.get(directory, "")})
        url = f"{self.url('filer')}/buckets/{BUCKET}/{directory}/?{query}"
        status, listing = fetch("GET", url, None, {"Accept": "application/json"})
        if status != 200 or not (entries := json.loads(listing)["Entries"]):
            return []
        name = self._last_objects[directory] = entries[-1]["FullPath"].rpartition("/")[2]
        return [json.loads(line) for line in self.read_bytes(f"{directory}/{name}").splitlines()]

    def without_payments_since(self, moment: float) -> list[str]:
        return [output for output in self._arrivals if not self.arrivals(output, moment)]
