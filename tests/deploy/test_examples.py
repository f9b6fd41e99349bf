"""deploy/examples, each by its own command: what they install, start, send and show."""

import os
import subprocess

import pytest

from harness import tools

EXAMPLES = tools.ROOT / "deploy" / "examples"
FULL_PROFILE = pytest.mark.skipif(os.environ.get("OTTLA_TEST_FULL") != "1", reason="starts more Java servers")


@pytest.mark.parametrize("name, shown", [
    ("audit", ["5000 documents linked to their objects", "Ed25519 signatures are valid. Every partition is complete",
               "and its evidence", "A consumer read all 5000 events from the bucket"]),
    pytest.param("fraud", ["came by webhook", "2 of 2 records verified", "Alerts by rule",
                           "Cards by flagged amount", "labels are generated", "raised every one of their alerts",
                           "All rules together: precision"], marks=FULL_PROFILE),
    pytest.param("model", ["XGBoost has trained 200 trees", "score >=", "labels are generated", "with the same scores",
                           "Reproduced", "records verified"], marks=FULL_PROFILE),
    pytest.param("logs", ["are in Parquet objects", "Errors per minute", "the SNS topic got 2 alerts"], marks=FULL_PROFILE),
    pytest.param("cdc", ["connector debezium runs on Kafka Connect",
                         "\n1|c-100|1234.5|2026-03-01|10\n4|c-400|98765432109876543.21|2026-02-27|3\n"
                         "7|c-700|1000.000001|2026-01-01|31\n(3 rows)"], marks=FULL_PROFILE),
    pytest.param("flink", ["Both raised the same"], marks=FULL_PROFILE),
    pytest.param("migrate", ["is still being written on the source", "the same partition, offset and timestamp",
                             "Every partition is complete", "in chains that began on Kafka"], marks=FULL_PROFILE),
])
def test_an_example_plays_to_its_end(name, shown):
    done = subprocess.run([EXAMPLES / "run", name, tools.ottla(), "--once"], capture_output=True, text=True, timeout=900)
    assert done.returncode == 0, done.stdout + done.stderr
    for words in ["The console is at http://127.0.0.1:", *shown]:
        assert words in done.stdout, f"{words!r} is not in:\n{done.stdout}"
