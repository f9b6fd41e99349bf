"""Ottla's SQL connector and Apache Flink run the same SQL file on the same topic, and raise the same alerts."""

import datetime
import json
import pathlib
import subprocess
from typing import Any

from fraud import payments
from local import Failed
from pipeline import Pipeline, Record, check_equal

HERE = pathlib.Path(__file__).resolve().parent
RULE = HERE.parent / "fraud" / "rules" / "velocity.sql"
PAYMENTS = 20_000


def play(servers: Pipeline) -> None:
    # Times in whole seconds, so that some payments of a card have the same time.
    sent = [payment | {"ts": payment["ts"].split(".")[0] + "Z"} for payment in payments.labelled(PAYMENTS)]
    servers.topic("payments")
    servers.produce("payments", map(payments.line, sent))
    print(f"\n{PAYMENTS} generated payments are in the topic, out of order.")
    servers.connector(HERE / "velocity.json")

    print("\n$ flink/sql flink/tables.sql fraud/rules/velocity.sql", flush=True)
    finish(servers, start(servers, "payments", "flink-alerts", lateness_s=5))
    theirs = servers.records("flink-alerts", 1)
    ours = servers.records("alerts", len(theirs))
    check_equal("the connector's alerts against Flink's", map(columns, ours), map(columns, theirs))
    ties = len(ours) - len({(alert["card"], alert["ts"]) for alert in ours})
    print(f"\nBoth raised the same {len(ours)} alerts, of which {ties} repeat another's card and time. The first:")
    for name, alerts in (("Ottla", ours), ("Flink", theirs)):
        print(f"  {name}", json.dumps(min(alerts, key=columns)))


def start(servers: Pipeline, source: str, target: str, lateness_s: int) -> subprocess.Popen[bytes]:
    """Starts Flink with the velocity rule. It exits when it has read the topic `source`."""
    servers.topic(target)
    servers.environment |= {
        "BOOTSTRAP_SERVERS": servers.bootstrap,
        "PAYMENTS_TOPIC": source,
        "ALERTS_TOPIC": target,
        "LATENESS_SECONDS": str(lateness_s),
        "CHECKPOINTS": str(servers.folder / "checkpoints"),
    }
    process: subprocess.Popen[bytes] = servers.spawn("flink", HERE / "sql", HERE / "tables.sql", RULE)[0]
    return process


def finish(servers: Pipeline, flink: subprocess.Popen[bytes]) -> None:
    if flink.wait() != 0:
        raise Failed(f"Flink has failed:\n{(servers.folder / 'flink.log').read_text()[-6000:]}")
    servers.stop(flink)


def columns(alert: Record) -> tuple[Any, ...]:
    """The rule's columns. Flink omits trailing zeros of a time, and Ottla adds fields that start with `_`."""
    values = {name: value for name, value in alert.items() if not name.startswith("_")}
    return tuple((values | {"ts": datetime.datetime.fromisoformat(alert["ts"])}).items())
