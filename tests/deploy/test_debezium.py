"""Debezium itself: as the reference for Ottla's transforms, and on Kafka Connect as docs/pipelines/ describes."""

import json
import re
import signal
import subprocess
import textwrap
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import pytest

import postgres
import servers
from harness import FULL, tools
from harness.kafka import jvm
from harness.ports import wait_for
from ports import free_port

pytestmark = pytest.mark.skipif(not FULL, reason="installs Debezium and starts Java servers")
SCRIPTS = tools.ROOT / "broker" / "connect" / "tests" / "scripts"


def cases():
    """The name, input, expected lines and whether they differ, of each case whose only transform is Debezium's."""
    for script in sorted(SCRIPTS.glob("*.txt")):
        for block in script.read_text().split("\n\n"):
            given, expected = {"keys": {}, "headers": []}, []
            for line in block.splitlines():
                match line.split(" ", 2):
                    case ["with", key, rest]:
                        given["keys"][key.removeprefix("transforms.t.")] = rest.removeprefix("= ")
                    case ["in", "header", rest]:
                        given["headers"].append(rest.split(" ", 1))
                    case ["in", part, text]:
                        given[part] = text
                    case ["out", *_]:
                        expected.append(line.removeprefix("out "))
            is_alone = not any(key.startswith("transforms.") for key in given["keys"])
            if is_alone and given["keys"].get("type", "").startswith("io.debezium."):
                yield f"{script.name}: {block.splitlines()[0]}", given, expected, "\n# Unlike Debezium: " in block


def comparable(line):
    """Without the wording of errors and the order of a schema's attributes."""
    if line.startswith(("error", "refused")):
        return line.split()[0]
    start, brace, rest = line.partition("{")
    return (start, json.loads(brace + rest)) if brace else line


def run(inputs):
    classes = f"{servers.installed('kafka')}/*:{servers.installed('debezium')}/*"
    options = ["-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off"]
    command = ["java", *options, "-cp", classes, tools.ROOT / "tests" / "debezium" / "RunCases.java"]
    return json.loads(
        subprocess.run(command, input=json.dumps(inputs), text=True, stdout=subprocess.PIPE, check=True).stdout
    )


def test_the_scripts_expect_what_debezium_does():
    """A case with a line `# Unlike Debezium: ...` must differ."""
    found = list(cases())
    assert len(found) > 50
    wrong = {}
    for (name, _, expected, differs), theirs in zip(found, run([given for _, given, _, _ in found]), strict=True):
        if (list(map(comparable, theirs)) != list(map(comparable, expected))) != differs:
            wrong[name] = theirs
    assert not wrong, json.dumps(wrong, indent=1)


def blocks(page, label):
    return re.findall(rf"^```{label}\n(.*?)^```", (tools.ROOT / "docs" / page).read_text(), re.S | re.M)


def secured_broker(address):
    """The broker of the security guide, in the working directory."""
    page = "secure/setup.md"
    subprocess.run(["bash", "-ec", blocks(page, "sh")[0]], check=True, capture_output=True)
    texts = [blocks(page, f"properties {kind}")[0].replace("localhost:9092", address) for kind in ("broker", "client")]
    server = texts[0].replace(":9093", f":{free_port()}") + f"ottla.metrics.listener=127.0.0.1:{free_port()}\n"
    user = "SCRAM-SHA-512=[name=java-connect,password=CONNECT-PASSWORD]"
    Path("server.properties").write_text(re.sub(r"ottla.scram.initial.users=.*", rf"\g<0>;{user}", server))
    Path("admin.properties").write_text(texts[1])
    return [tools.ottla(), "server", "server.properties"]


@contextmanager
def started(command, stop):
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.send_signal(stop)


def put(url, config):
    request = urllib.request.Request(
        url, json.dumps(config).encode(), {"Content-Type": "application/json"}, method="PUT"
    )
    try:
        urllib.request.urlopen(request, timeout=120).close()
    except OSError as error:
        assert getattr(error, "code", None) not in (400, 500), error.read()
        return False
    return True


def test_the_guide_works_with_tls_a_login_and_only_its_acls(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    page = "pipelines/java-connectors.md"
    address, rest, database = f"localhost:{free_port()}", f"127.0.0.1:{free_port()}", free_port()
    worker, login = blocks(page, "properties other")
    worker = worker.replace("localhost:9092", address).replace("127.0.0.1:8183", rest)
    worker += "plugin.discovery=service_load\n"
    worker += "".join(textwrap.indent(login, prefix) for prefix in ("", "producer.", "consumer.", "admin."))
    Path("java-connect.properties").write_text(worker)
    Path("plugins").mkdir()
    Path("plugins/debezium").symlink_to(servers.installed("debezium"))
    source = json.loads(blocks(page, "json other")[0]) | {
        "database.port": database,
        "database.password": postgres.PASSWORD,
    }
    output = tmp_path / "lake.txt"
    sink = {"connector.class": "FileStreamSink", "topics": "billing.public.invoices", "file": str(output)}

    def ottla(*words):
        return subprocess.run([tools.ottla(), *words, "--command-config", "admin.properties"]).returncode == 0

    def rows():
        return re.findall(r"after=Struct{id=(\d+)}", output.read_text()) if output.exists() else []

    with (
        started(postgres.command(tmp_path / "postgres", database), signal.SIGINT),
        started(secured_broker(address), signal.SIGTERM),
    ):
        wait_for("PostgreSQL", lambda: postgres.is_ready(database), 300)
        postgres.sql(database, "CREATE TABLE invoices (id int PRIMARY KEY); INSERT INTO invoices VALUES (1)")
        wait_for("the broker", lambda: ottla("acl", "list"), 300)
        for line in blocks(page, "sh")[-1].splitlines():
            assert line.startswith("#") or ottla(*line.split()[1:])
        main = "org.apache.kafka.connect.cli.ConnectDistributed"
        # The file sink is Kafka 4.3's, and needs a class that 4.4 has moved.
        older = [next(servers.installed("mirror-maker").glob(f"{jar}-*")) for jar in ("connect-file", "kafka-clients")]
        classes = ":".join(map(str, [servers.installed("kafka") / "*", *older]))
        with jvm("kafka", tmp_path / "connect.log", "-cp", classes, main, "java-connect.properties"):
            wait_for("the source", lambda: put(f"http://{rest}/connectors/billing/config", source), 300)
            wait_for("its topic", lambda: ottla("topic", "describe", sink["topics"]), 300)
            wait_for("the sink", lambda: put(f"http://{rest}/connectors/lake/config", sink), 300)
            wait_for("the snapshot", rows, 300)
            postgres.sql(database, "INSERT INTO invoices VALUES (2)")
            wait_for("the change", lambda: len(rows()) > 1, 300)
    assert rows() == ["1", "2"]
    assert "AuthorizationException" not in (tmp_path / "connect.log").read_text()
