"""A broker, a registry, a worker and a console, configured so that they export every metric."""

import base64
import contextlib
import http.client
import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from confluent_kafka.admin import AdminClient

from harness import tools
from harness.ports import wait_for
from ports import free_port

METRICS_USER, METRICS_PASSWORD = "scraper", "scraper-secret"
OAUTH = "org.apache.kafka.common.security.oauthbearer"
JSON_CONVERTER = "org.apache.kafka.connect.json.JsonConverter"


class Servers:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: list[subprocess.Popen[bytes]] = []
        # `broker` is the broker's HTTP listener.
        names = ("kafka", "broker", "registry", "worker", "ingest", "console")
        self.addresses = {name: f"127.0.0.1:{free_port()}" for name in names}

    def url(self, server: str) -> str:
        return f"http://{self.addresses[server]}"

    def properties(self, name: str, keys: dict[str, str]) -> str:
        path = self.directory / f"{name}.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
        return str(path)

    def request(self, server: str, method: str, path: str, body: str = "", *, login: bool = True) -> tuple[int, str]:
        headers = {"content-type": "application/json", "x-ottla-console": "1"}
        if server == "broker":
            credentials = f"{METRICS_USER}:{METRICS_PASSWORD if login else 'wrong'}"
            headers["authorization"] = f"Basic {base64.b64encode(credentials.encode()).decode()}"
        with contextlib.closing(http.client.HTTPConnection(self.addresses[server], timeout=60)) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def connect_api(self, method: str, path: str, config: dict[str, str] | None = None) -> Any:
        status, body = self.request("worker", method, path, json.dumps(config) if config else "")
        assert status < 300, f"{method} {path}: {body}"
        return json.loads(body)

    def wait_until_ok(self, server: str, method: str, path: str, body: str = "") -> None:
        def is_ok() -> bool:
            assert all(process.poll() is None for process in self.processes), self.processes
            with contextlib.suppress(ConnectionError):
                return self.request(server, method, path, body)[0] == 200
            return False

        wait_for(f"{method} {path} of the {server}", is_ok)

    def broker_keys(self) -> dict[str, str]:
        """The listener is being migrated to SASL_SSL, so it has the security metrics and accepts plaintext."""
        store = self.directory / "broker.pem"
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=broker -keyout -"
        command += " -addext subjectAltName=IP:127.0.0.1"
        store.write_bytes(subprocess.run(command.split(), capture_output=True, check=True).stdout)
        return {
            "process.roles": "broker,controller,registry",
            "node.id": "1",
            "log.dirs": str(self.directory / "data"),
            "listeners": f"SASL_SSL://{self.addresses['kafka']}",
            "inter.broker.listener.name": "SASL_SSL",
            "offsets.topic.num.partitions": "1",
            "transaction.state.log.num.partitions": "1",
            "offsets.topic.replication.factor": "1",
            "transaction.state.log.replication.factor": "1",
            "transaction.state.log.min.isr": "1",
            "group.initial.rebalance.delay.ms": "0",
            "ottla.security.migration": "prepare",
            "ottla.security.migration.listeners": "SASL_SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(store),
            "sasl.enabled.mechanisms": "OAUTHBEARER",
            "listener.name.sasl_ssl.oauthbearer.sasl.jaas.config": f"{OAUTH}.OAuthBearerLoginModule required;",
            # The fetch fails, and is counted.
            "sasl.oauthbearer.jwks.endpoint.url": f"{self.url('console')}/health",
            "sasl.oauthbearer.expected.issuer": "tests",
            "sasl.oauthbearer.expected.audience": "tests",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "ottla.metrics.listener": self.addresses["broker"],
            "ottla.metrics.username": METRICS_USER,
            "ottla.metrics.password": METRICS_PASSWORD,
            "ottla.registry.config": self.properties(
                "registry",
                {
                    "listeners": self.url("registry"),
                    "ottla.rest.allow.unauthenticated": "true",
                    "kafkastore.security.protocol": "PLAINTEXT",
                    "kafkastore.bootstrap.servers": self.addresses["kafka"],
                },
            ),
        }

    def worker_keys(self) -> dict[str, str]:
        return {
            "bootstrap.servers": self.addresses["kafka"],
            "key.converter": JSON_CONVERTER,
            "value.converter": JSON_CONVERTER,
            "value.converter.schemas.enable": "false",
            "listeners": self.url("worker"),
            "ottla.ingest.listeners": self.url("ingest"),
            "ottla.connect.spool.dir": str(self.directory / "spool"),
        }

    def fail_logins(self) -> None:
        """The counters of refused HTTP requests and of signing key fetches appear with their first event."""
        assert self.request("broker", "GET", "/metrics", login=False)[0] == 401
        parts = (b'{"alg":"RS256","kid":"unknown"}', b"{}", b"signature")
        token = ".".join(base64.urlsafe_b64encode(part).decode().rstrip("=") for part in parts)
        errors: list[object] = []
        config = {
            "bootstrap.servers": self.addresses["kafka"],
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.directory / "broker.pem"),
            "sasl.mechanism": "OAUTHBEARER",
            "oauth_cb": lambda _: (token, time.time() + 3600),
            "error_cb": errors.append,
        }
        client = AdminClient(config)
        wait_for("a failed login", lambda: client.poll(0) and errors)

    def run_connectors(self) -> None:
        source = {"connector.class": "HttpSourceConnector", "kafka.topic": "events", "http.auth.none": "true"}
        self.connect_api("PUT", "/connectors/source/config", source)
        self.wait_until_ok("ingest", "POST", "/ingest/source", '{"n": 1}')
        rule = {"connector.class": "SqlConnector", "topics": "events", "sql": "INSERT INTO alerts SELECT n FROM events"}
        self.connect_api("PUT", "/connectors/rule/config", rule)
        wait_for("the rule's commit", lambda: self.connect_api("GET", "/connectors/rule/offsets")["offsets"])


@contextlib.contextmanager
def running(directory: Path) -> Iterator[Servers]:
    servers = Servers(directory)
    with contextlib.ExitStack() as stack:

        def start(*arguments: str) -> None:
            process = stack.enter_context(subprocess.Popen([tools.ottla(), *arguments], cwd=directory))
            stack.callback(process.kill)
            servers.processes.append(process)

        start(
            "console",
            f"--listen={servers.addresses['console']}",
            f"--bootstrap-server={servers.addresses['kafka']}",
        )
        servers.wait_until_ok("console", "GET", "/health")
        start("server", servers.properties("broker", servers.broker_keys()))
        servers.wait_until_ok("registry", "GET", "/subjects")
        start("connect-standalone", servers.properties("worker", servers.worker_keys()))
        servers.wait_until_ok("worker", "GET", "/health")
        servers.run_connectors()
        yield servers
