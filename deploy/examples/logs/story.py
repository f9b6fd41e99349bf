"""CloudWatch logs arrive over HTTP. They are archived as Parquet, counted per minute, and raise alerts in SNS."""

import collections
import datetime
import json
import pathlib
import subprocess
import urllib.parse

from local import Failed, is_free
from pipeline import Headers, Pipeline, Record, check_equal, fetch

import servers as installs
from logs import cloudwatch

HERE = pathlib.Path(__file__).resolve().parent
# A minute's start in milliseconds, the service, and its numbers of events and errors.
Rate = tuple[int, str, int, int]


def play(servers: Pipeline) -> None:
    notifications = subscribe(servers)
    for topic in ("logs", "error_rates", "log_alerts"):
        servers.topic(topic)
    servers.connector(HERE / "receive.json")
    batches = list(cloudwatch.batches())
    for batch in batches:
        request = cloudwatch.delivery(batch, servers.environment["FIREHOSE_KEY"])
        status, answer = fetch("POST", f"{servers.url('ingest')}/ingest/receive", *request)
        if status != 200:
            raise Failed(f"a delivery was answered with {status}: {answer!r}")
    events = [
        event | {"service": item["logGroup"]} for batch in batches for item in batch for event in item["logEvents"]
    ]
    print(f"\n{len(events)} generated log events arrived in {len(batches)} Firehose deliveries.\n")
    # The events are minutes old. A rule that had been waiting for them would treat them as late.
    for name in ("rules/error-rates", "rules/too-many-errors", "archive", "search", "notify"):
        servers.connector(HERE / f"{name}.json")

    show_archive(servers, events)
    wanted = expected_rates(events)
    documents = servers.documents("error_rates", len(wanted))
    check_equal("error rates", map(rate, documents), wanted)
    show_rates(documents)

    high = [(start, service, n, errors) for start, service, n, errors in wanted if errors >= 10 and 10 * errors >= n]
    servers.wait_for("the alerts of SNS", lambda: len(notifications) >= len(high))
    check_equal("the alerts of SNS", map(rate, notifications.values()), high)
    print(f"\nA subscriber of the SNS topic got {len(high)} alerts:")
    for alert in notifications.values():
        print(" ", json.dumps(alert))


def expected_rates(events: list[Record]) -> list[Rate]:
    failures: dict[tuple[int, str], list[bool]] = collections.defaultdict(list)
    for event in events:
        start_ms = event["timestamp"] - event["timestamp"] % cloudwatch.MINUTE_MS
        failures[start_ms, event["service"]].append("ERROR" in event["message"])
    return [(start_ms, service, len(failed), sum(failed)) for (start_ms, service), failed in failures.items()]


def rate(row: Record) -> Rate:
    start_ms = round(datetime.datetime.fromisoformat(row["window_start"]).timestamp() * 1000)
    return start_ms, row["service"], row["events"], row["errors"]


def subscribe(servers: Pipeline) -> dict[str, Record]:
    """Starts moto and creates the SNS topic. Returns the dictionary that collects its alerts by id."""
    alerts: dict[str, Record] = {}

    def accept(_: Headers, body: bytes) -> bool:
        alert = json.loads(json.loads(body)["Message"])
        alerts[alert["_alert_id"]] = alert
        return True

    def call(**parameters: str) -> None:
        # moto reads the service and region from this header, and checks no signature.
        headers = {"Authorization": "AWS4-HMAC-SHA256 Credential=example/20260101/us-east-1/sns/aws4_request"}
        status, answer = fetch("POST", servers.url("sns"), urllib.parse.urlencode(parameters).encode(), headers)
        if status != 200:
            raise Failed(f"SNS answered {parameters} with {status}: {answer!r}")

    port = servers.port["sns"]
    moto = servers.spawn("sns", installs.installed("moto") / "bin" / "moto_server", "-H", "127.0.0.1", "-p", port)
    servers.up("moto", moto, lambda: not is_free(port))
    servers.receive(accept)
    arn = servers.environment["SNS_TOPIC_ARN"]
    call(Action="CreateTopic", Name=arn.rpartition(":")[2])
    call(Action="Subscribe", TopicArn=arn, Protocol="http", Endpoint=servers.environment["ALERT_URL"])
    return alerts


def show_archive(servers: Pipeline, events: list[Record]) -> None:
    """Reads the Parquet objects with pyarrow."""
    reader = [installs.installed("reader") / "bin" / "python", installs.HERE / "parquet" / "read.py"]
    copies = servers.folder / "parquet"
    copies.mkdir()

    def complete() -> list[Record] | None:
        keys = [key for key in servers.objects("topics/logs") if not (copies / key).exists()]
        if not keys:
            return None
        for key in keys:
            (copies / key).parent.mkdir(parents=True, exist_ok=True)
            (copies / key).write_bytes(servers.read_bytes(key) or b"")
        files: list[Record] = json.loads(subprocess.check_output([*reader, copies]))
        return files if sum(len(file["rows"]) for file in files) >= len(events) else None

    files = servers.wait_for("the Parquet objects", complete)
    rows = [(row["id"], row["message"]) for file in files for row in file["rows"]]
    check_equal("rows in Parquet", rows, [(event["id"], event["message"]) for event in events])
    print(f"\nAll {len(rows)} events are in Parquet objects:")
    for file in files:
        print(f"  s3://archive/{file['path']}  {len(file['rows'])} rows")


def show_rates(documents: list[Record]) -> None:
    minutes: dict[str, dict[str, float]] = collections.defaultdict(dict)
    for document in documents:
        minutes[document["window_start"]][document["service"]] = document["error_percent"]
    print("\nErrors per minute in percent, from OpenSearch:")
    print(f"  {'':24}", *(f"{service:>22}" for service in cloudwatch.SERVICES))
    for minute, rates in sorted(minutes.items()):
        print(f"  {minute:24}", *(f"{rates[service]:22.1f}" for service in cloudwatch.SERVICES))
