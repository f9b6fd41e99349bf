"""Faust with aiokafka 0.12 creates its internal topics with CreateTopics v1."""

import os
import pathlib

from conftest import wait_for


def test_a_table_survives_a_restart(sarama, start, name, tmp_path, monkeypatch):
    monkeypatch.setenv("NAME", name)
    app = pathlib.Path(__file__).with_name("faust_app.py")
    sums, ready = tmp_path / "sums", tmp_path / "ready"
    sums.touch()
    sarama("create")
    # The second worker restores the table from its changelog topic, and resumes from the committed offset.
    for expected in ([0, 1, 3, 6, 10], [0, 1, 3, 6, 10, 15, 21, 28, 36, 45]):
        worker = start(os.environ["FAUST_PYTHON"], app, "worker", "--without-web")
        # Faust can drop or repeat records that it fetches while it finishes restoring a table, also with Kafka.
        wait_for(ready.exists, "the restored table", 60)
        ready.unlink()
        sarama("produce")
        wait_for(lambda wanted=expected: len(sums.read_text().split()) >= len(wanted), "the sums", 60)
        worker.terminate()
        worker.wait(60)
        assert [int(line) for line in sums.read_text().split()] == expected
