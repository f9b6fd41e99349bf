"""A connector worker on a site, and the database that it writes to."""

import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import postgres
from harness import tools
from link.sites import WAIT_S, Site, eventually, http
from ports import free_port


@contextmanager
def running_database(directory: Path, tables: str) -> Iterator[int]:
    """Yields its port."""
    port = free_port()
    with subprocess.Popen(postgres.command(directory, port)) as process:
        try:
            eventually(lambda: postgres.is_ready(port))
            postgres.sql(port, tables)
            yield port
        finally:
            process.send_signal(signal.SIGINT)


def database_sink(port: int) -> dict[str, str]:
    return {
        "connector.class": "io.ottla.connect.JdbcSinkConnector",
        "connection.url": f"jdbc:postgresql://127.0.0.1:{port}/{postgres.DATABASE}",
        "connection.user": postgres.USER,
        "connection.password": postgres.PASSWORD,
        "insert.mode": "insert",
    }


class Worker:
    def __init__(self, url: str, process: subprocess.Popen[bytes]) -> None:
        self.url, self.process = url, process

    def put(self, name: str, config: dict[str, str]) -> None:
        status, answer = http("PUT", f"{self.url}/connectors/{name}/config", config)
        assert status in (200, 201), answer

    def tasks(self) -> dict[str, Any]:
        status, connectors = http("GET", f"{self.url}/connectors?expand=status")
        assert status == 200, connectors
        return {name: task for name, connector in connectors.items() for task in connector["status"]["tasks"]}

    def wait_for(self, check: Callable[[], object]) -> None:
        """Fails as soon as a task does."""

        def checked() -> object:
            if self.process.poll() is not None:
                pytest.fail("the worker has exited; see its log")
            if failed := [task for task in self.tasks().values() if task["state"] == "FAILED"]:
                pytest.fail(f"tasks have failed: {failed}")
            return check()

        eventually(checked)

    def wait_for_warning(self, connector: str, text: str) -> None:
        self.wait_for(lambda: any(text in warning for warning in self.tasks()[connector]["warnings"]))

    def crash(self) -> None:
        self.process.kill()
        self.process.wait()


@contextmanager
def worker_on(site: Site, more: dict[str, int] | None = None) -> Iterator[Worker]:
    """A distributed worker with the site's own state directory. It stops gracefully at the end of the block."""
    directory, url = site.broker.folder, f"http://127.0.0.1:{free_port()}"
    settings = {
        "bootstrap.servers": site.address,
        "listeners": url,
        "group.id": "workers",
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
        "offset.flush.interval.ms": 1000,
        "offset.storage.partitions": 1,
        "status.storage.partitions": 1,
        "ottla.connect.spool.dir": directory / "spool",
        "ottla.connect.state.reserve.bytes": 1 << 20,
    } | (more or {})
    for kind in ("config", "offset", "status"):
        settings |= {f"{kind}.storage.topic": f"workers-{kind}", f"{kind}.storage.replication.factor": -1}
    file = directory / "worker.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    with (
        (directory / "worker.log").open("ab") as log,
        subprocess.Popen([tools.ottla(), "connect-distributed", file], stdout=log, stderr=log) as process,
    ):
        try:
            yield Worker(url, process)
            process.terminate()
            process.wait(WAIT_S)
        finally:
            process.kill()
