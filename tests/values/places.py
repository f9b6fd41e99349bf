"""Where values go: the connector or command of each place, and how to read what arrived."""

import argparse
import base64
import json
import pathlib
import subprocess
import tempfile
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import files
from catalog import MILLI, SECOND, Sample, Type
from compare import Declared, Notation, loads
from receivers import Receivers
from writers import TIME, Family, Row, columns

import postgres

TIMES = ("date", "time", "timestamp", "duration")


def http(method: str, url: str, body: Any = None) -> Any:
    """The response's JSON, also of an error."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=120)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return loads(response.read() or b"null")


@dataclass
class Run:
    """One family in one place. Its name is that of the connector and of what the connector writes to."""

    name: str
    family: Family
    topic: str
    records: int
    servers: argparse.Namespace
    receivers: Receivers
    # The new values of a topic.
    consume: Callable[[str], list[bytes]]

    def ottla(self, *arguments: str, text: str = "") -> str:
        command = [self.servers.ottla, *arguments, "--bootstrap-server", self.servers.broker]
        done = subprocess.run(command, input=text, capture_output=True, text=True)
        assert done.returncode == 0, f"{self.name}: {done.stderr}"
        return done.stdout


@dataclass(frozen=True)
class Place:
    name: str
    # The rows that have arrived. It may repeat earlier ones.
    read: Callable[[Run], list[Row]]
    notation: Notation
    # Without a connector, `read` runs once, and a missing row is one that it has refused.
    connector: Callable[[Run], dict[str, str]] | None = None
    # If set, the place reads the field `happened` as a time with this resolution.
    resolution: int = 0
    uses_times: bool = False


def s3(format_name: str, **keys: str) -> Callable[[Run], dict[str, str]]:
    return lambda run: {
        "connector.class": "io.confluent.connect.s3.S3SinkConnector",
        "format.class": f"io.confluent.connect.s3.format.{format_name}.{format_name.title()}Format",
        "store.url": run.receivers.url,
        "s3.bucket.name": "lake",
        "s3.region": "us-east-1",
        "topics.dir": run.name,
        "flush.size": "1000",
        "ottla.rotate.idle.ms": "500",
        **{key.replace("_", "."): value for key, value in keys.items()},
    }


def objects(read: Callable[[bytes], list[Row]]) -> Callable[[Run], list[Row]]:
    return lambda run: [row for _, body in run.receivers.take(run.name) for row in read(body)]


def directories(run: Run) -> list[Row]:
    def value(path: str) -> Any:
        text = urllib.parse.unquote(path.split("/")[4]).removeprefix(f"{TIME}=")
        return int(text) if text.lstrip("-").isdigit() else text

    taken = run.receivers.take(run.name)
    return [{"id": row["id"], TIME: value(path)} for path, body in taken for row in files.json_lines(body)]


def webhook(**keys: str) -> Callable[[Run], dict[str, str]]:
    return lambda run: {
        "connector.class": "io.ottla.connect.WebhookSinkConnector",
        "http.url": f"{run.receivers.url}/{run.name}",
        **{f"ottla.{key.replace('_', '.')}": value for key, value in keys.items()},
    }


def splunk_events(run: Run) -> list[Row]:
    return [row["event"] for row in objects(files.json_lines)(run)]


def splunk_times(run: Run) -> list[Row]:
    rows = objects(files.json_lines)(run)
    return [{"id": row["event"]["id"], TIME: Declared("timestamp", int(row["time"] * SECOND))} for row in rows]


def sns(run: Run) -> dict[str, str]:
    return {
        "connector.class": "io.ottla.connect.SnsSinkConnector",
        "sns.topic.arn": f"arn:aws:sns:us-east-1:123456789012:{run.name}",
        "sns.endpoint": run.receivers.url,
    }


def rule(select: Callable[[Family], str]) -> Callable[[Run], dict[str, str]]:
    return lambda run: {
        "connector.class": "io.ottla.connect.SqlConnector",
        "sql": f"INSERT INTO `{run.name}` SELECT id, {select(run.family)} FROM `{run.topic}`",
    }


def all_columns(family: Family) -> str:
    return ", ".join({column.name: 0 for version in (1, 2) for column in columns(family.types, version)})


def alerts(run: Run) -> list[Row]:
    rows = map(loads, run.consume(run.name))
    return [{name: value for name, value in row.items() if not name.startswith("_")} for row in rows]


def backtest(run: Run) -> list[Row]:
    keys = {"name": "rule", "connector.class": "io.ottla.connect.SqlConnector", "topics": run.topic}
    keys |= {"sql": f"INSERT INTO unused SELECT * FROM `{run.topic}`"} | run.family.converter
    with tempfile.TemporaryDirectory() as directory:
        file = pathlib.Path(directory, "rule.json")
        file.write_text(json.dumps(keys))
        lines = run.ottla("sql", "backtest", str(file), f"--input={run.topic}=topic:{run.topic}", "--skip-bad-records")
    rows = files.json_lines(lines.encode())
    return [{name: value for name, value in row.items() if not name.startswith("_")} for row in rows]


def shown(run: Run, topic: str) -> Iterator[Row]:
    for offset in range(run.records):
        value = http("GET", f"{run.servers.console}/api/record?topic={topic}&partition=0&offset={offset}")["value"]
        if not value["error"]:
            row = loads(value["text"])
            yield row.get("payload", row)


def reproduced(run: Run) -> list[Row]:
    """`ottla topic produce` reads what `ottla topic consume` prints."""
    registry = ("--registry-url", run.servers.registry)
    rows = run.ottla("topic", "consume", run.topic, *registry).splitlines()
    for version in (1, 2):
        own = [row for row in rows if ('_renamed"' in row or '_added"' in row) == (version == 2)]
        schema = () if run.family.name == "connect-json" else ("--value-schema", f"{run.topic}-value:{version}")
        run.ottla("topic", "produce", run.name, "-p", "0", *schema, *registry, text="\n".join(own))
    return list(shown(run, run.name))


def opensearch(**keys: str) -> Callable[[Run], dict[str, str]]:
    return lambda run: {
        "connector.class": "io.aiven.kafka.connect.opensearch.OpensearchSinkConnector",
        "connection.url": run.servers.opensearch,
        "key.ignore": "true",
        "linger.ms": "100",
        **{key.replace("_", "."): value for key, value in keys.items()},
    }


def hits(run: Run, **query: Any) -> list[Row]:
    http("POST", f"{run.servers.opensearch}/{run.topic}/_refresh")
    found = http("POST", f"{run.servers.opensearch}/{run.topic}/_search", {"size": run.records} | query)
    return list(found.get("hits", {}).get("hits", []))


def stream_times(run: Run) -> list[Row]:
    """What the index has made of the time, not the source text."""
    times = [(hit["_source"]["id"], hit["sort"][0]) for hit in hits(run, sort=[TIME])]
    return [{"id": offset, TIME: Declared("timestamp", millis * MILLI)} for offset, millis in times]


def jdbc(run: Run) -> dict[str, str]:
    return {
        "connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector",
        "connection.url": f"jdbc:postgresql://127.0.0.1:{run.servers.postgres_port}/{run.servers.database}",
        "connection.user": postgres.USER,
        "connection.password": postgres.PASSWORD,
        "auto.create": "true",
        "auto.evolve": "true",
    }


def table(run: Run) -> list[Row]:
    def sql(statements: str) -> str:
        return str(postgres.sql(run.servers.postgres_port, statements, run.servers.database))

    if not sql(f"""SELECT to_regclass('"{run.topic}"')"""):
        return []
    return files.json_lines(sql(f'SET intervalstyle = iso_8601; SELECT to_jsonb(t) FROM "{run.topic}" t').encode())


def sql_text(data: bytes) -> list[Any]:
    try:
        return [data.decode()]
    except UnicodeDecodeError:
        return [data.hex()]


def is_counted_time(of: Type, sample: Sample) -> bool:
    return of.kind in ("date", "timestamp") and isinstance(sample.carried, int)


CARRIED = Notation(lambda of, sample: True)
TEXT = Notation(lambda of, sample: False)
PAYLOAD = Notation(lambda of, sample: of.kind in TIMES)
# An interval is written as milliseconds.
SQL = Notation(lambda of, sample: of.kind == "time" and of.unit == MILLI, sql_text)
PARQUET = Notation(lambda of, sample: not is_counted_time(of, sample))
PORTABLE = Notation(PARQUET.carries, counts_times=True)
OPENSEARCH = Notation(
    lambda of, sample: of.kind in ("time", "duration") or of.name in ("Timestamp", "timestamp-millis")
)
POSTGRES = Notation(TEXT.carries, lambda data: [f"\\x{data.hex()}", base64.b64encode(data).decode()])

SPLUNK = {"body_format": "splunk", "splunk_token": "dummy"}
PARTITIONER = "io.confluent.connect.storage.partitioner."
BY_TIME = {
    "partitioner_class": f"{PARTITIONER}TimeBasedPartitioner",
    "path_format": "yyyy-MM-dd'T'HH:mm:ss.SSS",
    "partition_duration_ms": "1",
    "locale": "en",
    "timezone": "UTC",
    "timestamp_extractor": "RecordField",
    "timestamp_field": TIME,
}
BY_FIELD = {"partitioner_class": f"{PARTITIONER}FieldPartitioner", "partition_field_name": TIME}
CONVERTED = {
    "transforms": "time",
    "transforms_time_type": "org.apache.kafka.connect.transforms.TimestampConverter$Value",
    "transforms_time_field": TIME,
    "transforms_time_target_type": "Timestamp",
}

PLACES = [
    Place("parquet", objects(files.parquet), PORTABLE, s3("parquet")),
    Place(
        "parquet-backward",
        objects(files.parquet),
        PARQUET,
        s3("parquet", schema_compatibility="BACKWARD", ottla_column_types="logical"),
    ),
    Place("avro-file", objects(files.avro), CARRIED, s3("avro")),
    Place("json-file", objects(files.json_lines), CARRIED, s3("json")),
    Place("webhook", objects(files.json_lines), PAYLOAD, webhook()),
    Place("splunk", splunk_events, PAYLOAD, webhook(**SPLUNK)),
    Place("sns", objects(files.json_lines), PAYLOAD, sns),
    Place("opensearch", lambda run: [hit["_source"] for hit in hits(run)], OPENSEARCH, opensearch()),
    Place("postgres", table, POSTGRES, jdbc),
    Place("sql", alerts, SQL, rule(all_columns)),
    Place("backtest", backtest, SQL),
    Place("console", lambda run: list(shown(run, run.topic)), TEXT),
    Place("produce", reproduced, TEXT),
    Place("field-partitioner", directories, CARRIED, s3("json", **BY_FIELD), uses_times=True),
    Place("time-partitioner", directories, TEXT, s3("json", **BY_TIME), MILLI, uses_times=True),
    Place("timestamp-converter", objects(files.avro), TEXT, s3("avro", **CONVERTED), MILLI, uses_times=True),
    Place("splunk-time", splunk_times, TEXT, webhook(**SPLUNK, splunk_time_field=TIME), 1, uses_times=True),
    Place("sql-time", alerts, TEXT, rule(lambda _: f"CAST({TIME} AS TIMESTAMP(3)) AS {TIME}"), MILLI, uses_times=True),
    Place(
        "data-stream",
        stream_times,
        TEXT,
        opensearch(data_stream_enabled="true", data_stream_timestamp_field=TIME),
        MILLI,
        uses_times=True,
    ),
]
