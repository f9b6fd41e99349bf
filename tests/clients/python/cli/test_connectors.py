"""`ottla connector`, against a worker that requires a login. Results are checked through the REST API."""

import base64
import contextlib
import http.server
import json
import os
import pathlib
import subprocess
import threading
import urllib.request
from collections.abc import Iterator

import pytest
from confluent_kafka import Producer
from conftest import LIBRDKAFKA, wait_for

from ports import free_port

from .support import BINARY, DENIED, INVALID, NOT_FOUND, TIMEOUT_S, UNAUTHENTICATED, UNAVAILABLE, Ottla

FRAUD = pathlib.Path(__file__).resolve().parents[4] / "deploy/examples/fraud"
WEBHOOK = "io.ottla.connect.WebhookSinkConnector"
SECRET = "ottla.signature.secret"


def properties(keys):
    return "".join(f"{key}={value}\n" for key, value in keys.items())


def write(path, content):
    path.write_text(content if isinstance(content, str) else json.dumps(content))
    return path


class Worker:
    process: subprocess.Popen[bytes]

    def __init__(self, directory):
        self.directory = directory
        self.url = f"http://127.0.0.1:{free_port()}"

    def get(self, path):
        headers = {"Authorization": b"Basic " + base64.b64encode(b"admin:admin-password")}
        with urllib.request.urlopen(urllib.request.Request(self.url + path, headers=headers), timeout=60) as response:
            return json.load(response)

    def is_up(self):
        with contextlib.suppress(OSError):
            return self.get("/health")

    def state(self, name):
        return self.get("/connectors?expand=status")[name]["status"]["connector"]["state"]

    def starts(self, name):
        return (self.directory / "log").read_text().count(f"connector {name} is RUNNING")

    def cli(self, user):
        login = write(self.directory / user, f"username={user}\npassword={user}-password\n")
        return Ottla("--url", self.url, "--command-config", login)


@contextlib.contextmanager
def running_worker(directory: pathlib.Path, mode: str = "standalone", **more: object) -> Iterator[Worker]:
    """`more` has further keys. Its `bootstrap.servers` applies to all clients."""
    worker = Worker(directory)
    client = LIBRDKAFKA | {key: value for key, value in more.items() if key in LIBRDKAFKA}
    if authority := client.pop("ssl.ca.location", None):
        client |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": authority}
    keys = {role + key: value for role in ("", "admin.", "consumer.", "producer.") for key, value in client.items()}
    keys |= {
        "listeners": worker.url,
        "key.converter": "StringConverter",
        "value.converter": "StringConverter",
        "offset.flush.interval.ms": 200,
        "config.providers": "directory",
        "config.providers.directory.class": "DirectoryConfigProvider",
        "ottla.rest.password.file": write(directory / "users", "admin=admin-password\nviewer=viewer-password\n"),
        "ottla.rest.admin.users": "admin",
        "ottla.rest.read.users": "viewer",
    }
    command = [BINARY, f"connect-{mode}", write(directory / "worker.properties", properties(keys | more))]
    with (directory / "log").open("w") as log, subprocess.Popen(command, cwd=directory, stderr=log) as process:
        try:
            wait_for(lambda: process.poll() is not None or worker.is_up(), "the worker", TIMEOUT_S)
            assert process.poll() is None, (directory / "log").read_text()
            worker.process = process
            yield worker
        finally:
            process.kill()


@pytest.fixture(scope="module")
def worker(tmp_path_factory):
    with running_worker(tmp_path_factory.mktemp("worker")) as worker:
        yield worker


@pytest.fixture
def cli(worker):
    return worker.cli("admin")


@pytest.fixture
def server():
    """An HTTP server. `routes` maps "METHOD PATH" to its responses, of which the last one repeats."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            server.requests.append(route := f"{self.command} {self.path}")
            responses = server.routes.get(route, [(404, {"message": "HTTP 404 Not Found"})])
            status, body = responses.pop(0) if len(responses) > 1 else responses[0]
            self.send_response(status)
            self.send_header("Location", "/elsewhere")
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        do_GET = do_PUT = do_POST = respond

    with http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), Handler) as server:
        server.url, server.requests = f"http://127.0.0.1:{server.server_port}", []
        server.routes = {"POST /hook": [(200, {})]}
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def config(name, server):
    return {
        "connector.class": WEBHOOK,
        "topics": name,
        "http.url": f"{server.url}/hook",
        "http.authorization.type": "none",
    }


def test_apply_reports_changes_without_secrets_and_leaves_an_unchanged_connector_alone(
    cli, worker, name, config, tmp_path
):
    def apply(keys, *options):
        done = cli.run("connector", "apply", write(tmp_path / f"{name}.json", config | keys), *options)
        assert "whsec_" not in done.stdout + done.stderr
        return done.stdout

    first = {SECRET: "whsec_" + "AAAA" * 8, "max.retries": 3}
    assert f"  + {SECRET}=[hidden]\n" in apply(first, "--dry-run")
    assert name not in worker.get("/connectors")
    assert apply(first) == f"Created connector {name}.\n"
    assert apply(first) == apply(first | {SECRET: "[hidden]"}) == f"Connector {name} is unchanged.\n"

    second = {SECRET: "whsec_" + "BBBB" * 8, "tasks.max": 1}
    (plan,) = json.loads(apply(second, "--dry-run", "--json"))
    assert (plan["action"], plan["changes"][0]) == ("updated", {"key": "max.retries", "old": "3", "new": None})
    assert worker.starts(name) == 1
    assert apply(second) == f"Updated connector {name}:\n  - max.retries=3\n  ~ {SECRET}=[hidden]\n  + tasks.max=1\n"
    assert worker.get(f"/connectors/{name}/config") == config | {"name": name, SECRET: "[hidden]", "tasks.max": "1"}


def test_every_file_format_describes_the_same_connector(cli, worker, name, config, tmp_path):
    spec = f"spec:\n  class: {WEBHOOK}\n  state: stopped\n  config: {json.dumps(config)}\n"
    cli("connector", "apply", write(tmp_path / "a.yaml", f"kind: KafkaConnector\nmetadata:\n  name: {name}\n{spec}"))
    assert worker.state(name) == "STOPPED"
    for encoding, text in (
        ("utf-8-sig", properties(config | {"name": name})),
        ("utf-16", json.dumps({"name": name, "config": config}, indent=2)),
        ("utf-8", json.dumps([{"connectorName": name, "connectorConfiguration": config}])),
    ):
        (tmp_path / "file").write_text(text, encoding=encoding, newline="\r\n")
        assert cli("connector", "apply", tmp_path / "file") == f"Connector {name} is unchanged.\n"


def test_one_invalid_file_stops_all(cli, worker, name, config, tmp_path):
    good = write(tmp_path / f"{name}.json", config)
    for keys, message in (
        ({"tasks.max": "many"}, "tasks.max"),
        ({"connector.class": "com.acme.S3Sink"}, "io.ottla.connect.S3SinkConnector"),
        ({"max.retrys": 1}, "max.retries"),
        ({SECRET: "${env:SIGNING_SECRET}"}, "config.providers"),
        ({"name": name}, "both define"),
        ({"name": ".."}, "Choose another name"),
    ):
        bad = write(tmp_path / "bad.json", config | keys)
        environment = os.environ | {"SIGNING_SECRET": "stays-on-this-machine"}
        assert message in cli.fails(INVALID, "connector", "apply", good, bad, "--strict", env=environment)
    assert name not in worker.get("/connectors")


def test_a_rule_is_sent_with_its_sql_file(cli, worker):
    assert cli("connector", "apply", "rules/velocity.json", cwd=FRAUD) == "Created connector velocity.\n"
    assert worker.get("/connectors/velocity/config")["sql"] == (FRAUD / "rules/velocity.sql").read_text()
    assert "unchanged" in cli("connector", "apply", FRAUD / "rules/velocity.json")
    assert "unchanged" in cli("connector", "apply", "velocity.json", cwd=FRAUD / "rules")


def test_a_sql_file_that_only_the_worker_has_stays_a_reference(cli, worker, name, tmp_path):
    write(worker.directory / "own.sql", "INSERT INTO copies SELECT * FROM originals")
    config = {"connector.class": "SqlConnector", "topics": "originals", "sql": "${directory:.:own.sql}"}
    cli("connector", "apply", write(tmp_path / f"{name}.json", {"config": config, "initial_state": "STOPPED"}))
    entry = worker.get("/connectors?expand=info&expand=flow")[name]
    assert (entry["info"]["config"]["sql"], entry["flow"]["outputs"]) == (config["sql"], ["copies"])


def test_pause_resume_and_delete(cli, worker, topic, config, tmp_path):
    name = f"a/b?c#%2F é {topic}"
    producer = Producer(LIBRDKAFKA)
    producer.produce(topic, b"one", partition=0)
    assert producer.flush(60) == 0
    cli("connector", "apply", write(tmp_path / "c.json", config | {"name": name}))
    delivered = {"topic": topic, "partition": 0, "committed": 1, "end": 1, "lag": 0}
    wait_for(lambda: delivered in cli.json("connector", "lag", name), "the delivery", TIMEOUT_S)
    assert cli("connector", "lag", name).startswith(f"TOPIC\tPARTITION\tCOMMITTED\tEND\tLAG\n{topic}\t0\t1\t1\t0\n")
    assert cli("connector", "status", name) == f"{name}\tRUNNING\ntask 0\tRUNNING\n"
    assert cli.json("connector", "status", name) in cli.json("connector", "list")
    assert cli.json("connector", "pause", name) == {"name": name, "action": "paused"}
    assert worker.state(name) == "PAUSED"
    cli("connector", "resume", name)
    assert "--yes" in cli.fails(INVALID, "connector", "delete", name)
    cli.answering("n", "connector", "delete", name, code=INVALID)
    assert worker.state(name) == "RUNNING"
    cli.answering("y", "connector", "delete", name)
    assert name not in worker.get("/connectors")


def test_exit_codes(cli, worker):
    assert json.loads(cli.fails(NOT_FOUND, "connector", "delete", "missing", "--yes", "--json"))["kind"] == "not_found"
    assert cli.fails(1, "connector", "status", "missing") == "ottla: Connector missing not found\n"
    worker.cli("viewer").fails(DENIED, "connector", "pause", "missing")
    assert "--command-config" in worker.cli("nobody").fails(UNAUTHENTICATED, "connector", "pause", "missing")
    Ottla("--url", worker.url.replace("//", "//admin:admin-password@")).fails(
        NOT_FOUND, "connector", "pause", "missing"
    )
    error = Ottla("--url", f"http://me:my-password@127.0.0.1:{free_port()}").fails(
        UNAVAILABLE, "connector", "pause", "a"
    )
    assert "--url" in error and "my-password" not in error
    assert "http://HOST:PORT" in Ottla("--url", "no scheme").fails(INVALID, "connector", "pause", "a")


def test_apply_with_only_kafka_connects_routes_and_a_rebalance(server, tmp_path):
    invalid = {"configs": [{"value": {"name": "file", "errors": ["file is required"]}}]}
    server.routes["PUT /connector-plugins/FileSink/config/validate"] = [(200, invalid), (200, {"configs": []})]
    server.routes["POST /connectors"] = [(409, {"message": "a rebalance is expected"}), (201, {})]
    cli, file = Ottla("--url", server.url), write(tmp_path / "a.json", {"connector.class": "FileSink"})
    assert "a: file is required" in cli.fails(INVALID, "connector", "apply", file)
    assert cli("connector", "apply", file) == "Created connector a.\n"
    assert server.requests.count("POST /connectors") == 2


def test_names_are_escaped_and_redirects_are_followed(server):
    name, cli = "a\x1b[2J\t\x9b", Ottla("--url", server.url)
    status = {"name": name, "connector": {"state": "RUNNING"}, "tasks": []}
    server.routes["GET /connectors?expand=status"] = [(200, {name: {"status": status}})] * 2 + [(307, {})]
    assert cli("connector", "list") == "a\\u{1b}[2J\\t\\u{9b}\tRUNNING\t\n"
    text = cli("connector", "list", "--json")
    assert text.isascii() and json.loads(text) == [status]
    server.routes["GET /elsewhere"] = [(200, {name: {"status": status}})]
    assert cli("connector", "list", "--json") == text
