"""The commands on a tiered topic."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import wait_for

from harness import security
from harness.cluster import Cluster

from .support import BINARY, INVALID, Ottla, rows

TIERED = ["--config=remote.storage.enable=true", "--config=segment.ms=1", "--config=local.retention.ms=1"]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    (tmp_path / "bucket").mkdir()
    settings = {
        "remote.log.storage.system.enable": "true",
        "remote.log.manager.task.interval.ms": "100",
        "rsm.config.storage.root": str(tmp_path / "bucket"),
        "log.retention.check.interval.ms": "100",
    }
    cluster = Cluster.create(tmp_path / "cluster", BINARY, settings)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.kill9()


def test_commands_know_both_tiers(cluster: Cluster, tmp_path: Path) -> None:
    ottla, offline = Ottla("--bootstrap-server", cluster.bootstrap, *security.java_options()), Ottla()
    create = ("topic", "create", "history", "-p", 2, "-r", 3, "--if-not-exists", *TIERED)
    wait_for(lambda: ottla.run(*create, code=None).returncode == 0, "three brokers", 90)
    ottla("topic", "create", "plain", "-r", 3)
    ottla("topic", "produce", "history", "--partition", 0, input="a\nb\nc\n")

    tiers = [
        {"partition": 0, "local_start_offset": 3, "last_tiered_offset": 2},
        {"partition": 1, "local_start_offset": 0, "last_tiered_offset": None},
    ]
    wait_for(lambda: ottla.json("topic", "describe", "history").get("tiers") == tiers, "the upload", 90)
    table = [["PARTITION", "LOCAL-START", "LAST-TIERED"], ["0", "3", "2"], ["1", "0", "-"]]
    printed = rows(ottla("topic", "describe", "history"))
    assert printed[printed.index(table[0]) :][:3] == table
    assert "tiers" not in ottla.json("topic", "describe", "plain")

    disable = ("--config=remote.storage.enable=false", "--config=remote.log.delete.on.disable=true")
    assert "delete the remote records" in ottla.fails(INVALID, "topic", "alter", "history", *disable)
    ottla("topic", "alter", "plain", *disable)

    leader = ottla.json("topic", "describe", "history")["partitions"][0]["leader"]
    node = cluster.nodes[leader]
    node.kill9()
    data = node.state / "data"
    assert "intact, tiered: local start 3, remote end 3" in offline("doctor", data)
    kept = "keeps offsets 0 to 2; records from offset 3 on may be missing"
    assert f"{kept}; offsets before 3 are only in remote storage" in offline("recover", "survivor", data, "--dry-run")
    lost = ",".join(str(other) for other in cluster.nodes if other != leader)
    assert kept in offline("recover", "plan", "-", "--lost", lost, input=offline("recover", "inventory", data))

    (data / "remote").mkdir()
    assert f"Copy it to {tmp_path}/new/remote" in offline("doctor", data, "--salvage", tmp_path / "new")
