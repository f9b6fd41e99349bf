"""Corrupt data on a broker without a cluster."""

from pathlib import Path

import pytest
from test_evidence import Stack

from harness.ports import wait_for

MARK = "this batch will be corrupt"


@pytest.mark.full
def test_corrupt_data_is_a_problem_until_it_is_deleted(tmp_path: Path) -> None:
    stack, database = Stack(tmp_path), tmp_path / "data" / "db"

    def is_named() -> bool:
        return "data_corrupt: topic bad" in stack.run("cluster", "health", *stack.brokers).stdout

    try:
        stack.topic("create", "bad")
        stack.topic("produce", "bad", text=MARK * 10_000)
        stack.kill()
        # The next start writes everything to files.
        (database / "storage-failed").write_text("a test wants files")
        stack.start()
        stack.kill()
        (blob,) = [file for file in database.glob("*.blob") if MARK.encode() in file.read_bytes()]
        blob.write_bytes(blob.read_bytes().replace(b"batch", b"botch", 1))
        stack.start()
        assert stack.run("topic", "consume", "bad", *stack.brokers).returncode != 0
        wait_for("the problem", is_named)
        stack.topic("delete-records", "bad:0", "--before", 1, "--yes")
        wait_for("the end of the problem", lambda: not is_named())
    finally:
        stack.kill()
