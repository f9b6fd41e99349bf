"""Brokers, a worker and a console of a test's own, and the three places in which problems appear."""

import concurrent.futures
import contextlib
import json
import re
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.request import HTTPCookieProcessor, OpenerDirector, Request, build_opener

from cli.support import BINARY, Ottla
from conftest import wait_for

from harness.cluster import Cluster
from harness.security import PLAIN
from ports import free_port

ACCOUNTS = f'{PLAIN} username="node" password="node-secret" user_node="node-secret" user_app="app-secret";'
LOGIN = {
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "PLAIN",
    "sasl.username": "app",
    "sasl.password": "app-secret",
}
SETTINGS = {
    "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
    "inter.broker.listener.name": "PLAINTEXT",
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "listener.name.plaintext.plain.sasl.jaas.config": ACCOUNTS,
    "listener.name.controller.plain.sasl.jaas.config": ACCOUNTS,
    "super.users": "User:node",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "auto.create.topics.enable": "false",
}
LABELS = r'\{kind="(.*?)",subject_type="(.*?)",subject="(.*?)"\} '
SEVERITIES = {"1": "notice", "2": "warning", "3": "fault"}

# A problem's kind, subject type and subject.
Key = tuple[str, str, str]


def request(url: str, method: str = "GET", body: object = None, opener: OpenerDirector | None = None) -> str:
    data = None if body is None else json.dumps(body).encode()
    sent = Request(url, data, {"Content-Type": "application/json", "X-Ottla-Console": "1"}, method=method)
    with (opener or build_opener()).open(sent, timeout=100) as response:
        return str(response.read().decode())


def write_properties(path: Path, keys: Mapping[str, object]) -> Path:
    path.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
    return path


def text_if_up(url: str) -> str:
    try:
        return request(url) or "up"
    except OSError:
        return ""


def keyed(details: list[dict[str, Any]]) -> dict[Key, dict[str, Any]]:
    """The most severe problem of each key. This machine's free disk space does not count."""
    return {(p["kind"], p["subject_type"], p["subject"]): p for p in details[::-1] if p["kind"] != "disk_nearly_full"}


def sampled(metrics: str) -> dict[Key, dict[str, Any]]:
    """The highest severity that any process exports for each key."""
    samples = sorted(re.findall(rf"ottla_problem_severity{LABELS}(\d)", metrics))
    found = {sample[:3]: {"severity": SEVERITIES[sample[3]]} for sample in samples}
    assert set(re.findall(f"ottla_problem_age_seconds{LABELS}", metrics)) == set(found)
    return found


class Deployment:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cluster = Cluster.create(folder / "cluster", BINARY, SETTINGS)
        login = write_properties(folder / "client.properties", LOGIN)
        self.ottla = Ottla("--bootstrap-server", self.cluster.bootstrap, "--command-config", login)
        self.client = LOGIN | {"bootstrap.servers": self.cluster.bootstrap, "log_level": 0}
        self.worker, self.console = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self.session = build_opener(HTTPCookieProcessor())
        self.metrics_urls = [f"{self.worker}/metrics"]
        for node in self.cluster.nodes:
            listener = f"127.0.0.1:{free_port()}"
            self.configure(node, "ottla.metrics.listener", listener)
            self.metrics_urls.append(f"http://{listener}/metrics")

    def configure(self, node: int, key: str, value: object) -> None:
        """Takes effect at the node's next start. `None` removes the key."""
        path = self.cluster.nodes[node].state / "server.properties"
        lines = [line for line in path.read_text().splitlines() if not line.startswith(f"{key}=")]
        path.write_text("\n".join(lines if value is None else [*lines, f"{key}={value}"]) + "\n")

    @contextlib.contextmanager
    def running(self) -> Iterator[Deployment]:
        logins = {
            role + key: value for role in ("", "admin.", "consumer.", "producer.") for key, value in LOGIN.items()
        }
        keys = logins | {
            "bootstrap.servers": self.cluster.bootstrap,
            "listeners": self.worker,
            "key.converter": "StringConverter",
            "value.converter": "StringConverter",
            "offset.flush.interval.ms": 500,
            "ottla.connect.spool.dir": self.folder / "spool",
        }
        write_properties(self.folder / "worker.properties", keys)
        console = ["console", "--listen", self.console.removeprefix("http://"), "--connect-url", self.worker]
        with contextlib.ExitStack() as stack:
            stack.callback(self.cluster.kill9)
            self.cluster.start()
            for command in ([BINARY, "connect-standalone", "worker.properties"], self.ottla.argv(*console)):
                log = stack.enter_context((self.folder / f"{command[1]}.log").open("w"))
                stack.callback(stack.enter_context(subprocess.Popen(command, cwd=self.folder, stderr=log)).kill)
            wait_for(lambda: text_if_up(f"{self.worker}/health") and text_if_up(self.console), "the services", 120)
            wait_for(lambda: [b["state"] for b in self.health()["brokers"]] == ["up"] * 3, "three brokers", 120)
            self.api("session", "POST", {"username": "app", "password": "app-secret"})
            yield self

    def health(self, *options: str) -> Any:
        return self.ottla.json("cluster", "health", "--connect-url", self.worker, *options, code=None)

    def api(self, path: str, method: str = "GET", body: object = None) -> Any:
        return json.loads(request(f"{self.console}/api/{path}", method, body, self.session))

    def metrics(self) -> str:
        return "".join(map(text_if_up, self.metrics_urls))

    def views(self) -> dict[str, dict[Key, dict[str, Any]]]:
        # Without a quorum, each of the two waits for a controller.
        with concurrent.futures.ThreadPoolExecutor() as pool:
            overview = pool.submit(self.api, "overview")
            return {
                "CLI": keyed(self.health()["details"]),
                "console": keyed(overview.result()["details"]),
                "metrics": sampled(self.metrics()),
            }
