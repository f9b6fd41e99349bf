"""What `ottla connector apply` says about a rule's state, refused rebuilds, and history from an archive."""

import json
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer
from test_evidence import BY_CARD, START_MS, Stack

import servers
from harness.ports import wait_for
from ports import free_port

pytestmark = pytest.mark.xdist_group("rebuilds")

Keys = dict[str, Any]
ACCEPT = "--accept-incomplete-history"
JSON_VALUES = {"value.converter": "JsonConverter", "value.converter.schemas.enable": "false"}


@pytest.fixture(scope="module")
def stack(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        stack = Stack(tmp_path_factory.mktemp("rebuilds"), {"log.cleaner.backoff.ms": 200})
    yield stack
    stack.kill()


class Rule:
    """Sums the amounts of one card, and alerts on each amount of 0. Every 100 payments are a second apart."""

    def __init__(self, stack: Stack, name: str, partitions: int = 1, keys: Keys | None = None) -> None:
        self.stack, self.name, self.more, self.sent, self.probes = stack, name, keys or {}, 0, 0
        stack.topic("create", name, "--partitions", partitions)
        stack.topic("create", f"{name}-alerts")
        self.producer = Producer({"bootstrap.servers": stack.brokers[1], "transactional.id": name, "log_level": 0})
        self.producer.init_transactions(120)

    def pay(self, *amounts: int, partition: int = 0, commits: bool = True) -> None:
        self.producer.begin_transaction()
        for amount in amounts:
            self.sent += 1
            row = {"card": "a", "amount": amount, "ts": START_MS + 10 * self.sent}
            self.producer.produce(self.name, json.dumps(row), "a", partition)
        self.producer.flush(120)
        (self.producer.commit_transaction if commits else self.producer.abort_transaction)(120)

    def total(self) -> int:
        """The sum under the statement that was applied last. The previous one can answer until its task stops."""

        def probe() -> Keys | None:
            self.pay(0)
            self.probes += 1
            alerts = self.stack.alerts(self.name, self.probes)
            assert len(alerts) == self.probes
            return alerts[-1] if alerts[-1]["summed"] == self.applied else None

        return int(wait_for("the new statement", probe, 240)["total"])

    def keys(self, value: str) -> Keys:
        call = f"SUM({value}) OVER ({BY_CARD} RANGE INTERVAL '1' HOUR PRECEDING)"
        sql = f"INSERT INTO `{self.name}-alerts` SELECT '{value}' AS summed, {call} AS total FROM t QUALIFY amount = 0"
        return {"name": self.name, "connector.class": "SqlConnector", "topics": self.name, "sql": sql} | self.more

    def apply(self, value: str, *options: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        done = self.stack.run(
            "connector", "apply", self.stack.properties(self.name, self.keys(value)), *options, *self.stack.url
        )
        assert done.returncode == code and "warning" not in done.stderr, done.stdout + done.stderr
        if code == 0 and "--dry-run" not in options:
            self.applied = value
        return done

    def preview(self, value: str, code: int = 0) -> Keys:
        return json.loads(self.apply(value, "--dry-run", "--json", code=code).stdout)[0]["state"]

    def put(self, keys: Keys) -> None:
        url = f"{self.stack.url[1]}/connectors/{self.name}/config"
        request = urllib.request.Request(
            url, json.dumps(keys).encode(), {"Content-Type": "application/json"}, method="PUT"
        )

        def is_stored() -> bool:
            try:
                return bool(urllib.request.urlopen(request, timeout=120).read())
            except OSError:
                return False

        wait_for("the configuration", is_stored)

    def connector(self, command: str, *options: str) -> str:
        return self.stack.run("connector", command, self.name, *options, *self.stack.url).stdout

    def expire(self, before: int, partition: int = 0) -> None:
        self.stack.topic("delete-records", f"{self.name}:{partition}", "--before", before, "--yes")

    def archive(self, end: int, keys: Keys | None = None) -> None:
        """Returns when the sink has passed this offset."""
        sink = self.more["sql.rebuild.archives"] = f"{self.name}-sink"
        done = self.stack.sink(sink, self.name, {"consumer.override.isolation.level": "read_committed"} | (keys or {}))
        assert done.returncode == 0, done.stderr

        def is_archived() -> bool:
            rows = json.loads(self.stack.run("connector", "lag", sink, "--json", *self.stack.url).stdout or "[]")
            return any((row["committed"] or 0) >= end for row in rows)

        wait_for("the archive", is_archived, 120)


def states(preview: Keys) -> list[str]:
    return [operator["state"] for operator in preview["operators"]]


def test_a_gap_is_refused_by_apply_and_by_every_task_until_that_edit_is_accepted(stack: Stack) -> None:
    rule = Rule(stack, "gap", 2, {"tasks.max": "2"})
    rule.pay(1, 2, partition=1)
    rule.pay(64, partition=1, commits=False)
    rule.pay(4, partition=1)
    rule.apply("amount")
    assert rule.total() == 7
    # Markers and aborted records are no gap.
    printed = rule.apply("2 * amount", "--dry-run").stdout
    assert "rebuilt  OVER by card" in printed and "gap-1: offsets 0 to " in printed

    rule.expire(1, partition=1)
    refused = rule.apply("2 * amount", code=2).stderr
    assert "of gap-1" in refused and "before offset 1 are deleted" in refused and ACCEPT in refused
    token = rule.preview("2 * amount", code=2)["accept"]
    rule.put(rule.keys("2 * amount"))
    wait_for("both tasks to fail", lambda: rule.connector("status").count("\tFAILED") == 2, 120)
    assert f"sql.rebuild.accept={token}" in rule.connector("status")
    # The state still belongs to the first statement.
    assert "kept     OVER by card" in rule.apply("amount").stdout
    assert rule.total() == 7

    assert "gap-1: incomplete" in rule.apply("2 * amount", ACCEPT).stdout
    assert rule.total() == 12
    assert "unchanged" in rule.apply("2 * amount").stdout
    rule.more["sql.rebuild.accept"] = token
    rule.apply("amount", code=2)
    rule.apply("amount", ACCEPT)
    assert rule.total() == 6
    rule.apply("2 * amount", code=2)
    rule.connector("delete", "--yes")
    assert states(rule.preview("amount")) == ["kept"]
    assert states(rule.preview("3 * amount", code=2)) == ["rebuilt"]


@pytest.mark.full
def test_compaction_is_found_after_the_policy_has_changed_and_an_archive_fills_it(stack: Stack) -> None:
    rule = Rule(stack, "thinned")
    rule.pay(1, 2, 4)
    rule.apply("amount")
    assert [rule.total(), rule.total()] == [7, 7]
    rule.archive(7)
    assert stack.run("connector", "stop", "thinned-sink", *stack.url).returncode == 0
    policy = ["--config=cleanup.policy=compact", "--config=max.compaction.lag.ms=100", "--config=segment.ms=100"]
    stack.topic("alter", "thinned", *policy, "--yes")
    wait_for("compaction", lambda: '"amount": 1,' not in stack.topic("consume", "thinned"), 120)
    stack.topic("alter", "thinned", "--config=cleanup.policy=delete", "--yes")
    archived, rule.more = rule.more, {}
    assert "is compacted from offset 0" in rule.apply("2 * amount", code=2).stderr
    rule.more = archived
    rule.apply("2 * amount")
    assert rule.total() == 14


@pytest.mark.full
def test_a_rebuild_from_the_archive_counts_each_record_once_across_a_failure_and_more_retention(stack: Stack) -> None:
    rule = Rule(stack, "long")
    # The objects store no offsets and span markers, so the seam must move to the end of one.
    for _ in range(10):
        rule.pay(*[1] * 700)
    rule.apply("amount")
    assert rule.total() == 7000
    rule.archive(7009, {"flush.size": 1000, "ottla.rotate.idle.ms": -1})
    rule.expire(4500)
    archived, rest = rule.preview("2 * amount")["replays"]
    assert (archived["archive"], archived["from"], archived["until"]) == ("long-sink", 0, 5007)
    assert (rest["archive"], rest["from"]) == (None, 5007)

    file = sorted((stack.archive / "long-sink").rglob("*.bin"))[3]
    content = file.read_bytes()
    file.unlink()
    assert "has all of the offsets 3004 to 4004" in rule.apply("2 * amount", code=2).stderr
    file.write_bytes(content.replace(b'"amount": 1', b'"amount": 9'))
    assert "offsets 0 to 5006 from the archive of long-sink" in rule.apply("2 * amount").stdout
    assert file.name in stack.failure("long").stdout
    rule.expire(5500)
    file.write_bytes(content)
    rule.connector("restart")
    assert rule.total() == 14000


SCHEMA = {
    "type": "struct",
    "fields": [
        {"field": "card", "type": "string"},
        {"field": "amount", "type": "int64"},
        {"field": "ts", "type": "int64"},
    ],
}
FORMATS = {
    "fields": JSON_VALUES
    | {"format.class": "JsonFormat", "partitioner.class": "FieldPartitioner", "partition.field.name": "amount"},
    "unaudited": {"format.class": "JsonFormat", "ottla.audit.enable": "false"},
    "parquet": {
        "format.class": "ParquetFormat",
        "value.converter": "JsonConverter",
        "value.converter.schema.content": json.dumps(SCHEMA),
    },
    "aiven": {
        "connector.class": "io.aiven.kafka.connect.s3.AivenKafkaConnectS3SinkConnector",
        "aws.s3.bucket.name": "aiven",
        "aws.s3.prefix": "raw/of-",
        "format.output.fields": "key,value,offset,timestamp",
    },
}


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name == "fields" else pytest.mark.full) for name in FORMATS]
)
def test_each_kind_of_archive_supplies_the_history(stack: Stack, name: str) -> None:
    rule = Rule(stack, name)
    rule.pay(1, 2, 1, 2, 1, 2, 16, 32)
    rule.apply("amount")
    assert rule.total() == 57
    rule.archive(8, {"flush.size": 6, "aws.s3.endpoint": f"file://{stack.archive}"} | FORMATS[name])
    rule.expire(3)
    if name == "parquet":
        assert "have no column `fee`" in rule.apply("amount + fee", ACCEPT, code=2).stderr
    rule.apply("2 * amount")
    assert rule.total() == 114


@pytest.mark.full
def test_an_archive_that_lacks_what_the_rule_reads_or_is_of_another_topic_is_refused(stack: Stack) -> None:
    old = Rule(stack, "reborn")
    old.pay(8, 16)
    old.archive(2)
    assert stack.run("connector", "stop", "reborn-sink", *stack.url).returncode == 0
    stack.topic("delete", "reborn", "reborn-alerts", "--yes")
    rule = Rule(stack, "reborn", keys=old.more)
    rule.pay(1, 2)
    rule.apply("amount")
    assert rule.total() == 3
    rule.expire(1)
    assert "another topic that was named reborn" in rule.apply("2 * amount", ACCEPT, code=2).stderr
    assert "does not store their timestamps" in rule.apply("HOUR(_timestamp)", code=2).stderr
    rule.more["sql.rebuild.archives"] = "misspelt"
    assert "no such connector" in rule.apply("2 * amount", code=2).stderr


class TwoKeys(Rule):
    def keys(self, value: str) -> Keys:
        keys = super().keys(value)
        count = "COUNT(*) OVER (PARTITION BY amount ORDER BY ts RANGE INTERVAL '1' HOUR PRECEDING)"
        return keys | {"sql": keys["sql"].replace(" FROM t", f", {count} AS n FROM t")}

    def pay(self, *amounts: int, partition: int = 0, commits: bool = True) -> None:
        # Far enough ahead of a watermark that has followed the clock.
        self.sent += 12_000
        super().pay(*amounts, partition=partition, commits=commits)


@pytest.mark.full
def test_a_flow_rebuilds_one_operator_from_the_archive_and_keeps_the_other(stack: Stack) -> None:
    rule = TwoKeys(stack, "keyed", 2, {"tasks.max": 2, "sql.idle.timeout.ms": 500, "sql.lateness.ms": 0})
    rule.pay(1, 2, 4, 8, 16, 32, partition=1)
    rule.apply("amount")
    assert rule.total() == 63
    rule.archive(6)
    rule.expire(7, partition=1)
    assert sorted(states(rule.preview("2 * amount"))) == ["kept", "rebuilt"]
    rule.apply("2 * amount")
    assert rule.total() == 126
    assert stack.alerts("keyed")[-1]["n"] == rule.probes


@pytest.mark.full
def test_a_first_state_is_previewed_and_a_rebuild_reads_the_archive_from_before_the_rule_began(stack: Stack) -> None:
    rule = Rule(stack, "young")
    rule.pay(1, 2, 4, 8)
    rule.archive(4)
    rule.expire(2)
    stack.rule("plain", "SELECT amount FROM t", {"topics": "young"})
    stack.alerts("plain", 2)
    refused = stack.apply("plain", rule.keys("amount") | {"name": "plain", "sql.rebuild.archives": ""})
    assert refused.returncode == 2 and "new      OVER by card" in refused.stdout

    rule.apply("amount")
    assert rule.total() == 12
    archived, rule.more = rule.more, {"topics": "plain-alerts"}
    assert states(rule.preview("amount")) == ["dropped"]
    rule.more = {}
    assert "incomplete: older records are deleted" in rule.apply("2 * amount", "--dry-run").stdout
    rule.more = archived
    rule.apply("2 * amount")
    assert rule.total() == 30


S3_LOGIN = {"accessKey": "test", "secretKey": "the-secret-of-the-test"}


def succeeds(method: str, url: str) -> bool:
    try:
        urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=60).close()
    except OSError:
        return False
    return True


@pytest.fixture
def s3(tmp_path: Path) -> Iterator[tuple[str, str]]:
    """The address of an S3 server, and one for the files of its bucket `lake` that needs no signature."""
    ports = {name: free_port(10_000) for name in ("s3", "master", "volume", "filer")}
    identity = {"name": "test", "actions": ["Admin"], "credentials": [S3_LOGIN]}
    (tmp_path / "s3.json").write_text(json.dumps({"identities": [identity]}))
    command = [servers.installed("seaweedfs") / "bin" / "weed", "server", "-master.telemetry=false", "-filer", "-s3"]
    command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.port.iceberg=0", f"-s3.config={tmp_path}/s3.json"]
    command += [f"-dir={tmp_path}", "-master.volumeSizeLimitMB=64", "-volume.max=30"]
    command += [f"-{name}.port={port}" for name, port in ports.items()]
    with (tmp_path / "log").open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            endpoint, files = f"http://127.0.0.1:{ports['s3']}", f"http://127.0.0.1:{ports['filer']}/buckets/lake/"
            wait_for("the S3 server", lambda: succeeds("GET", f"{endpoint}/status") and succeeds("POST", files), 300)
            yield endpoint, files
        finally:
            process.kill()


@pytest.mark.full
def test_an_archive_on_s3_is_read_with_the_current_keys_of_its_sink(stack: Stack, s3: tuple[str, str]) -> None:
    (endpoint, files), rule = s3, Rule(stack, "remote")
    rule.pay(1, 2, 4, 8, 16, 32)
    rule.apply("amount")
    assert rule.total() == 63
    keys = {"store.url": endpoint, "s3.bucket.name": "lake", "s3.region": "us-east-1"}
    keys |= {"aws.access.key.id": S3_LOGIN["accessKey"], "aws.secret.access.key": S3_LOGIN["secretKey"]}
    rule.archive(6, keys)
    rule.expire(5)
    assert "from the archive of remote-sink" in rule.apply("2 * amount").stdout
    assert rule.total() == 126

    rule.archive(6, keys | {"aws.secret.access.key": "a-revoked-secret"})
    refused = rule.apply("3 * amount", ACCEPT, code=2).stderr
    assert "from the archive of remote-sink" in refused and "a-revoked-secret" not in refused
    rule.archive(6, keys)
    assert succeeds("DELETE", f"{files}topics/remote/partition=0/remote%2B0%2B0000000000.bin")
    assert "has all of the offsets 0 to " in rule.apply("3 * amount", code=2).stderr
    assert rule.total() == 126


class Converted(Rule):
    """Also has the card's `rate`, from a lookup topic."""

    def __init__(self, stack: Stack, name: str, partitions: int = 1) -> None:
        self.table = f"{name}-rates"
        keys = {"sql.table.fx.topic": self.table, "sql.table.fx.columns": "id STRING, rate INT"}
        super().__init__(stack, name, partitions, keys | {"sql.idle.timeout.ms": 500})
        stack.topic("create", self.table, "--config=cleanup.policy=compact")
        self.rates = Producer({"bootstrap.servers": stack.brokers[1], "log_level": 0})
        self.pay(1, 2, 4)
        self.set_rate(1)
        self.apply("amount * rate")
        assert self.total() == 7

    def set_rate(self, rate: int | None, timestamp: int = 0) -> None:
        self.rates.produce(self.table, json.dumps({"rate": rate}) if rate else None, "a", timestamp=timestamp)
        assert self.rates.flush(120) == 0

    def keys(self, value: str) -> Keys:
        keys = super().keys(value)
        return keys | {"sql": keys["sql"].replace(" FROM t", ", rate FROM t LEFT JOIN fx ON t.card = fx.id")}

    def warns(self) -> bool:
        return f"{self.table}: past events were joined with newer rows" in self.connector("status")


def test_a_changed_lookup_table_needs_an_acceptance_and_warns_until_its_events_have_expired(stack: Stack) -> None:
    rule = Converted(stack, "priced")
    assert rule.preview("2 * amount * rate")["replays"][0]["missing"] is None
    rule.set_rate(100, timestamp=1)
    assert states(rule.preview("2 * amount")) == ["rebuilt"]
    refused = rule.apply("2 * amount * rate", code=2).stderr
    assert "lookup topic priced-rates, which has changed" in refused and ACCEPT in refused
    rule.put(rule.keys("2 * amount * rate"))
    assert "lookup topic priced-rates, which has changed" in stack.failure("priced").stdout
    rule.apply("amount * rate")
    assert rule.total() == 7 and not rule.warns()

    assert "needs the past rows of lookup topic priced-rates" in rule.apply("2 * amount * rate", ACCEPT).stdout
    assert rule.total() == 1400
    wait_for("the warning", rule.warns)
    rule.sent += 400_000
    rule.pay(*[1] * 8)
    assert rule.total() == 1600
    wait_for("the warning to end", lambda: not rule.warns())


@pytest.mark.full
def test_a_change_during_the_replay_warns_until_no_state_reads_the_table(stack: Stack) -> None:
    rule = Converted(stack, "repriced", 2)
    rule.apply("2 * amount * rate")
    assert rule.total() == 14 and not rule.warns()
    rule.connector("pause")
    rule.apply("3 * amount * rate")
    wait_for("the replay", lambda: "kept " in rule.apply(rule.applied, "--dry-run", ACCEPT).stdout, 120)
    rule.set_rate(100)
    rule.connector("resume")
    assert rule.total() == 2100
    wait_for("the warning", rule.warns)
    assert "kept " in rule.apply("3 * amount*rate").stdout
    assert rule.total() == 2100
    wait_for("the warning after a restart", rule.warns)
    rule.apply("amount")
    assert rule.total() == 7
    wait_for("the warning to end", lambda: not rule.warns())


@pytest.mark.full
@pytest.mark.parametrize("lost", ["changelog", "repartition"])
def test_a_rebuild_without_an_edit_warns_of_a_changed_table_and_continues(stack: Stack, lost: str) -> None:
    rule = Converted(stack, f"no-{lost}", 2)
    rule.connector("stop")
    wait_for(
        "the task to stop",
        lambda: "Empty" in stack.run("group", "describe", f"connect-{rule.name}", *stack.brokers).stdout,
    )
    rule.set_rate(100)
    stack.topic("delete", f"connect-{rule.name}-{lost}", "--yes", "--force")
    rule.connector("resume")
    wait_for("the warning", rule.warns, 120)
    assert rule.total() == 700


@pytest.mark.full
def test_a_table_that_the_rule_has_not_read_is_judged_by_its_timestamps_and_removed_tombstones(stack: Stack) -> None:
    rule = Converted(stack, "unpriced")
    rule.table = rule.more["sql.table.fx.topic"] = "other-rates"
    stack.topic("create", rule.table, "--config=cleanup.policy=compact")
    rule.set_rate(2, timestamp=START_MS)
    assert rule.preview("amount * rate")["replays"][0]["missing"] is None
    rule.set_rate(None)
    rule.apply("amount * rate", code=2)
    # Compaction keeps the last batch, but retention does not.
    stack.topic("alter", rule.table, "--config=cleanup.policy=compact,delete", "--yes")
    stack.topic("delete-records", f"{rule.table}:0", "--before", 2, "--yes")
    rule.expire(1)
    refused = rule.apply("2 * amount * rate", code=2).stderr
    assert "other-rates, which has changed" in refused and "before offset 1 are deleted" in refused
