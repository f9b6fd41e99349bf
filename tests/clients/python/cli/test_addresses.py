"""Every command finds its servers in the same way. tests/deploy/test_default_addresses.py has the defaults."""

import os
import re
import socket
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from conftest import BOOTSTRAP, wait_for

from harness import FULL

from .support import Ottla
from .test_connectors import server  # noqa: F401
from .test_schemas import LOGIN, url  # noqa: F401

PLAIN = Ottla()
BROKERS, WORKER, REGISTRY = "bootstrap.servers", "connect.url", "schema.registry.url"
OPTIONS = {BROKERS: "--bootstrap-server", WORKER: "--connect-url", REGISTRY: "--registry-url"}
# These run a server, work on files or buckets, or name two clusters.
WITHOUT_CLIENT_FILE = (
    *("server", "connect-", "config", "doctor", "recover", "profile", "completions", "migrate"),
    *("access import-iam", "connector validate", "audit link"),
)
# Where "1" for each required argument does not lead to a connection.
ARGUMENTS = {
    "topic alter": "t --partitions 1",
    "topic delete-records": "t --before 1",
    "group seek": "g --to 1",
    "group alter": "g --config a=1",
    "cluster add-controller": "1@127.0.0.1:1",
    "partition move": "t --to 1",
    "transaction abort": "t:0 --start-offset 1",
    "quota alter": "--user u --config producer_byte_rate=1",
    "user delete": "u --yes",
    "acl create": "--principal u --topic t --operation read",
    "acl delete": "--principal u",
    "schema get": "s",
    "schema register": "s schema.avsc",
    "schema check": "s schema.avsc",
    "schema delete": "s --yes",
    "broker alter": "1 --config a=1",
    "access apply": "access.json",
    "connector apply": "rule.properties",
    "connector offsets set": "c t:0:1",
    "sql backtest": "rule.sql --input t=topic:t",
    "link create": "l --source 127.0.0.1:1 --topics t",
    "link promote": "l --yes",
    "audit verify": "archive",
    "audit restore": "archive --topic t --into u",
}
SQL = "INSERT INTO alerts SELECT a FROM t"
FILES = {
    "password": "a-long-password\n",
    "schema.avsc": '"int"',
    "access.json": '{"users": {"u": {"acls": [{"topic": "t", "operations": ["Read"]}]}}}',
    "rule.sql": SQL,
    "rule.properties": f"name=r\nconnector.class=SqlConnector\ntopics=t\nsql={SQL}\nsql.columns=a INT",
    "archive/t/partition=0/t+0+0000000000.json": '{"a":1}\n',
}


@pytest.fixture(autouse=True)
def profile(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file of the profile `p`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("OTTLA_PROFILE", raising=False)
    for name, text in (FILES | {"ottla/profiles/p.properties": ""}).items():
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o600)
    return path


def commands(*words: str) -> Iterator[tuple[str, str]]:
    """Each command that has no further ones, with its help."""
    text = PLAIN(*words, "-h")
    names = re.findall(r"^  (?!help )([a-z-]+)", text.partition("Commands:\n")[2].partition("\n\n")[0], re.M)
    if not names:
        yield " ".join(words), text
    for name in names:
        yield from commands(*words, name)


def assert_connects(words: list[str], key: str, way: str, profile: Path) -> None:
    """Names a listener for `key` in this way, and a closed port for all else."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.socket() as closed,
        Path("password").open() as typed,
    ):
        closed.bind(("127.0.0.1", 0))
        listener.settimeout(0.2)

        def address(name: str, end: socket.socket) -> str:
            return f"{'' if name == BROKERS else 'http://'}127.0.0.1:{end.getsockname()[1]}"

        keys = {name: address(name, listener if name == key and way != "option" else closed) for name in OPTIONS}
        profile.write_text("".join(f"{name}={value}\n" for name, value in keys.items()))
        options = {
            "file": ["--command-config", str(profile)],
            "profile": ["--profile", "p"],
            "option": ["--profile", "p", OPTIONS[key], address(key, listener)],
            "variable": [],
        }
        environment = os.environ | {"OTTLA_PROFILE": "p" if way == "variable" else "another"}
        argv = PLAIN.argv(*words, *options[way])
        with subprocess.Popen(argv, env=environment, stdin=typed, stderr=subprocess.PIPE) as process:

            def has_connected() -> bool:
                try:
                    listener.accept()[0].close()
                except TimeoutError:
                    assert process.poll() is None, (argv, process.communicate()[1])
                    return False
                return True

            try:
                wait_for(has_connected, argv, 60)
            finally:
                process.kill()


def test_every_command_takes_its_address_from_the_same_places(profile: Path) -> None:
    nouns = set()
    for command, text in commands():
        assert ("--command-config <" in text) != command.startswith(WITHOUT_CLIENT_FILE), command
        # Tests below have the two that do not connect at once.
        if command.startswith((*WITHOUT_CLIENT_FILE, "sql export", "console")):
            continue
        assert not re.search(r"\[default: \S+:(9092|808[13])\]", text), command
        noun = command.split()[0]
        usage = text.partition(f" {command} [OPTIONS]")[2].partition("\n")[0]
        required = re.sub(r"\[\S*", "", re.sub(r"<.*?>\.*", "1", usage))
        words = f"{command} {ARGUMENTS.get(command, required)}".split()
        key = {"connector": WORKER, "evidence": WORKER, "schema": REGISTRY}.get(noun, BROKERS)
        for way in ["file", "profile", "option", "variable"][: 4 if FULL or noun not in nouns else 1]:
            if (command, way) != ("audit verify", "variable"):
                assert_connects(words, key, way, profile)
        nouns.add(noun)
    assert nouns >= {"topic", "broker", "schema", "connector", "sql", "evidence", "audit"}


def test_evidence_and_exports_take_the_brokers_too(profile: Path, server: Any) -> None:  # noqa: F811
    server.routes |= {
        "GET /connectors/r/config": [(200, {"connector.class": "SqlConnector", "sql": SQL, "topics": "t"})],
        "GET /connectors?expand=flow": [(200, {})],
    }
    for way in ("file", "profile", "option"):
        assert_connects(["evidence", "r", "--url", server.url], BROKERS, way, profile)
    assert_connects(["evidence", "r", "--url", server.url, "--consumer-config", os.devnull], BROKERS, "file", profile)
    export = ("sql", "export", "--flink", "rule.properties")
    profile.write_text(f"{BROKERS}=broker-7:9092")
    assert "broker-7:9092" in PLAIN(*export, "--profile", "p")
    providers = "config.providers=env\nconfig.providers.env.class=EnvVarConfigProvider"
    piped: dict[str, Any] = {"input": f"{providers}\n{BROKERS}=${{env:B}}", "env": os.environ | {"B": "broker-8:9092"}}
    assert "broker-8:9092" in PLAIN.run(*export, "--command-config", "/dev/stdin", code=0, **piped).stdout


def test_a_verification_stays_offline_despite_the_variable() -> None:
    verify = ("audit", "verify", "archive")
    offline, done = (
        PLAIN.run(*verify, code=None),
        PLAIN.run(*verify, code=None, env=os.environ | {"OTTLA_PROFILE": "p"}),
    )
    assert (done.returncode, done.stderr) == (offline.returncode, offline.stderr)


def test_the_console_takes_the_registry_and_its_login_from_the_file(profile: Path, url: str) -> None:  # noqa: F811
    profile.write_text(f"{BROKERS}=PLAINTEXT://{BOOTSTRAP}\n{REGISTRY}={url}\nbasic.auth.user.info={':'.join(LOGIN)}")
    PLAIN("schema", "register", "seen-by-both", "schema.avsc", "--command-config", profile)
    argv = PLAIN.argv("console", "--listen", "127.0.0.1:0", "--command-config", profile)
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as console:
        try:
            assert console.stdout
            address = console.stdout.readline().split()[-1].rstrip("/")
            with urllib.request.urlopen(f"{address}/api/schemas", timeout=60) as response:
                assert b"seen-by-both" in response.read()
        finally:
            console.kill()
