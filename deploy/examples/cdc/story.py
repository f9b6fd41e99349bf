"""Debezium on Apache Kafka Connect captures a table, a SQL rule reads its changes, and a sink writes alerts back."""

import json
import pathlib

from local import Failed, ask
from pipeline import Pipeline, check_equal

import postgres
import servers as installs
from ports import free_port

HERE = pathlib.Path(__file__).resolve().parent
CHANGES_TOPIC = "billing.public.invoices"
SNAPSHOT_ROWS = 5
ALERTS_QUERY = "SELECT invoice, customer, amount, due, days_late FROM late_payments ORDER BY invoice"
ALERTS = [
    "1|c-100|1234.5|2026-03-01|10",
    "4|c-400|98765432109876543.21|2026-02-27|3",
    "7|c-700|1000.000001|2026-01-01|31",
]


def play(servers: Pipeline) -> None:
    port = servers.port["postgres"]
    print("Starting PostgreSQL, and Apache Kafka Connect with Debezium", flush=True)
    start_database(servers, port)
    postgres.sql(port, (HERE / "tables.sql").read_text())
    start_kafka_connect(servers)
    # With one partition, the last change's alert shows that the rule has read all changes.
    servers.create_topic(CHANGES_TOPIC, "--partitions", "1")
    start_debezium(servers)
    servers.records(CHANGES_TOPIC, SNAPSHOT_ROWS)
    print(f"  the snapshot's {SNAPSHOT_ROWS} rows are in the topic {CHANGES_TOPIC}")
    servers.connector(HERE / "rules" / "late-payments.json")
    servers.topic("late_payments")
    servers.connector(HERE / "alerts.json")

    print("\n$ psql -f cdc/changes.sql", flush=True)
    postgres.sql(port, (HERE / "changes.sql").read_text())

    def stored() -> list[str] | None:
        debezium_runs(servers)
        rows: list[str] = postgres.sql(port, ALERTS_QUERY).splitlines()
        return rows if len(rows) >= len(ALERTS) else None

    rows = servers.wait_for("the alerts in the table", stored)
    check_equal("the rows of late_payments", rows, ALERTS)
    invoices = [str(alert["invoice"]) for alert in servers.records("late_payments", len(ALERTS))]
    check_equal("the invoices in the rule's topic", invoices, [row.split("|")[0] for row in ALERTS])
    print(f"$ psql -c '{ALERTS_QUERY}'", *rows, f"({len(rows)} rows)", sep="\n")
    print(f"\nPostgreSQL is at {postgres.url(port)}, and Kafka Connect at {servers.url('java-connect')}.")


def prepare(servers: Pipeline) -> None:
    """Sets the variables that the connectors' files refer to. The broker reads them when it starts."""
    servers.port |= {"postgres": free_port(), "java-connect": free_port()}
    servers.environment |= {
        "BOOTSTRAP_SERVERS": servers.bootstrap,
        "JAVA_CONNECT_URL": servers.url("java-connect"),
        "DATABASE_PORT": str(servers.port["postgres"]),
        "DATABASE_URL": f"jdbc:postgresql://127.0.0.1:{servers.port['postgres']}/{postgres.DATABASE}",
        "DATABASE_PASSWORD": postgres.PASSWORD,
    }


def start_database(servers: Pipeline, port: int) -> None:
    spawned = servers.spawn("postgres", *postgres.command(servers.folder / "postgres", port))
    # Servers stop in reverse order, and PostgreSQL waits for its clients.
    servers.processes.insert(0, servers.processes.pop())
    servers.up("PostgreSQL", spawned, lambda: postgres.is_ready(port))


def start_kafka_connect(servers: Pipeline) -> None:
    plugins = servers.folder / "plugins"
    plugins.mkdir()
    (plugins / "debezium").symlink_to(installs.installed("debezium"))
    java = [
        "java",
        "-Xmx512m",
        "-XX:+UseSerialGC",
        "-XX:TieredStopAtLevel=1",
        "-cp",
        f"{installs.installed('kafka')}/*",
    ]
    main = "org.apache.kafka.connect.cli.ConnectDistributed"
    spawned = servers.spawn("kafka-connect", *java, main, HERE / "connect.properties")
    servers.up("Kafka Connect", spawned, lambda: ask("GET", f"{servers.url('java-connect')}/health")[0] == 200)


def start_debezium(servers: Pipeline) -> None:
    url = f"{servers.url('java-connect')}/connectors/debezium/config"
    config = json.loads((HERE / "debezium.json").read_text())

    def is_created() -> bool:
        status, answer = ask("PUT", url, config)
        # Status 409 means that the workers' group is rebalancing.
        if status not in (0, 200, 201, 409):
            raise Failed(f"Kafka Connect refused cdc/debezium.json: {answer}")
        return status in (200, 201)

    servers.wait_for("Debezium's connector", is_created)
    servers.wait_for("Debezium's task", lambda: debezium_runs(servers))
    print("  connector debezium runs on Kafka Connect (deploy/examples/cdc/debezium.json)", flush=True)


def debezium_runs(servers: Pipeline) -> bool:
    status, answer = ask("GET", f"{servers.url('java-connect')}/connectors/debezium/status")
    states = [part["state"] for part in (answer["connector"], *answer["tasks"])] if status == 200 else []
    if "FAILED" in states:
        raise Failed(f"Debezium has failed: {answer}")
    return states == ["RUNNING", "RUNNING"]
