"""`ottla connector stop` and `offsets`, and the other ways to move a connector's offsets."""

import pathlib
from collections.abc import Iterator
from typing import Any

import pytest
from cli.support import CONFLICT, DENIED, INVALID, NOT_FOUND, TIMEOUT_S, Ottla
from cli.test_connectors import Worker, running_worker, write
from cli.test_groups import commit
from confluent_kafka.admin import AdminClient
from conftest import wait_for

from .destination import Destination


@pytest.fixture(scope="module")
def worker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Worker]:
    with running_worker(tmp_path_factory.mktemp("worker")) as worker:
        yield worker


@pytest.fixture
def ids(ottla: Ottla, worker: Worker, name: str, tmp_path: pathlib.Path) -> Iterator[list[str]]:
    """The webhook ids that the running sink `name` has sent: at first those of three records."""
    ottla("topic", "create", name, "--partitions", 1)
    ottla("topic", "produce", name, input="a\nb\nc\n")
    with Destination() as hook:
        worker.cli("admin")("connector", "apply", write(tmp_path / f"{name}.json", hook.sink() | {"topics": name}))
        wait_for(lambda: len(hook.ids) == 3, "the delivery", TIMEOUT_S)
        yield hook.ids


def redelivered(cli: Ottla, name: str, ids: list[str], count: int) -> list[str]:
    before = len(ids)
    cli("connector", "resume", name)
    wait_for(lambda: len(ids) >= before + count, "the redelivery", TIMEOUT_S)
    cli("connector", "stop", name)
    return ids[before:]


def test_offsets_are_shown_set_and_reset(worker: Worker, name: str, ids: list[str]) -> None:
    cli, viewer = worker.cli("admin"), worker.cli("viewer")

    def offsets() -> Any:
        return viewer.json("connector", "offsets", "show", name)

    for change in (("set", name, f"{name}:0:1"), ("reset", name)):
        assert f"ottla connector stop {name}" in cli.fails(CONFLICT, "connector", "offsets", *change, "--yes")
    viewer.fails(DENIED, "connector", "stop", name)
    assert cli("connector", "stop", name) == f"Stopped connector {name}.\n"
    assert cli("connector", "status", name) == f"{name}\tSTOPPED\n"
    assert cli("connector", "offsets", "show", name) == f"TOPIC\tPARTITION\tOFFSET\n{name}\t0\t3\n"

    for wrong, message in ((f"{name}:0:4", "out of range"), ("earliest", "TOPIC:"), (f"{name}:0:-1", "TOPIC:")):
        assert message in cli.fails(INVALID, "connector", "offsets", "set", name, wrong, "--yes")
    cli.fails(NOT_FOUND, "connector", "offsets", "show", "missing")
    viewer.fails(DENIED, "connector", "offsets", "reset", name, "--yes")
    assert "--yes" in cli.fails(INVALID, "connector", "offsets", "reset", name)
    assert "from 3 to 1" in cli.answering("n", "connector", "offsets", "set", name, f"{name}:0:1", code=INVALID).stderr
    assert offsets() == [{"topic": name, "partition": 0, "offset": 3}]

    cli.answering("y", "connector", "offsets", "set", name, f"{name}:0:1")
    assert redelivered(cli, name, ids, 2) == ids[1:3]
    assert cli.json("connector", "offsets", "reset", name, "--yes") == {"name": name, "action": "reset"}
    assert offsets() == []
    assert redelivered(cli, name, ids, 3) == ids[:3]


def test_group_seek_keeps_the_ids_and_group_delete_refuses(
    ottla: Ottla, worker: Worker, name: str, ids: list[str]
) -> None:
    cli, group = worker.cli("admin"), f"connect-{name}"
    cli("connector", "stop", name)
    ottla("group", "seek", group, "--to", "start", "--yes")
    assert redelivered(cli, name, ids, 3) == ids[:3]
    assert f"ottla connector offsets reset {name}" in ottla.fails(CONFLICT, "group", "delete", group, "--yes")
    ottla("group", "delete", group, "--yes", "--force")
    assert cli.json("connector", "offsets", "show", name) == []


def test_the_brokers_keep_the_ids_when_another_tool_commits(
    admin: AdminClient, worker: Worker, name: str, ids: list[str]
) -> None:
    cli = worker.cli("admin")
    cli("connector", "stop", name)
    commit(admin, f"connect-{name}", name, 0)
    assert redelivered(cli, name, ids, 3) == ids[:3]
