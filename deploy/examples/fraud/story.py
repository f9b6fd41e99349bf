"""Five SQL rules find fraud in card payments. Their alerts go to OpenSearch, a webhook and a signed archive."""

import base64
import hashlib
import hmac
import json
import pathlib

from local import Failed, openssl
from pipeline import Headers, Pipeline, Record, check_equal

from fraud import dashboard, expected, payments

HERE = pathlib.Path(__file__).resolve().parent
PAYMENTS = 20_000
RULES = ["velocity", "card-testing", "impossible-travel", "unusual-amount", "blocklist"]
SINKS = ["alerts", "notify", "archive-alerts", "archive-payments"]
BLOCKLIST = [{"merchant": merchant, "reason": reason} for merchant, reason in payments.BLOCKLIST.items()]


def play(servers: Pipeline) -> None:
    labelled = payments.labelled(PAYMENTS)
    for topic in ("payments", "alerts"):
        servers.topic(topic)
    servers.create_topic("blocklist", "--config=cleanup.policy=compact")
    servers.produce("payments", map(payments.line, labelled))
    servers.produce("blocklist", (f"{row['merchant']}\t{json.dumps(row)}" for row in BLOCKLIST))
    print(f"\n{PAYMENTS} generated payments are in the topic, such as:\n ", payments.line(labelled[0]).split("\t")[1])
    print(f"They came through three gateways, {overtaken(labelled)} of them after a later payment of their card.")
    posted = receive_webhooks(servers)
    for name in [*(f"rules/{rule}" for rule in RULES), *SINKS]:
        servers.connector(HERE / f"{name}.json")

    # On arrival, a rule can also raise an alert that a delayed payment disproves. These payments have no such case.
    wanted = expected.alerts(labelled)
    alerts = servers.records("alerts", len(wanted))
    check_equal("alerts in the topic", [(alert["_rule"], alert["payment"]) for alert in alerts], wanted)
    print(f"\nThe rules raised {len(alerts)} alerts. One of each:")
    for rule in RULES:
        print(" ", json.dumps(next(alert for alert in alerts if alert["_rule"] == rule)))

    ids = [alert["_alert_id"] for alert in alerts]
    check_equal("documents", [document["_alert_id"] for document in servers.documents("alerts", len(ids))], ids)
    servers.wait_for("the webhook's alerts", lambda: len(posted) >= len(ids))
    check_equal("the webhook's alerts", posted, ids)
    print(f"\nAll {len(ids)} are documents in OpenSearch, and came by webhook with a valid signature.")
    show_evidence(servers, len(alerts))
    dashboard.show(servers)
    backtest(servers, labelled, wanted)


def overtaken(arrived: list[Record]) -> int:
    newest: dict[str, str] = {}
    count = 0
    for payment in arrived:
        card, ts = payment["card"], payment["ts"]
        newest[card] = max(ts, newest.get(card, ""))
        count += ts < newest[card]
    return count


def receive_webhooks(servers: Pipeline) -> set[str]:
    """Returns the set that collects the ids of the alerts that arrive with a valid signature."""
    ids: set[str] = set()
    key = base64.b64decode(servers.environment["ALERT_SECRET"].removeprefix("whsec_"))

    def accept(headers: Headers, body: bytes) -> bool:
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        signature = "v1," + base64.b64encode(hmac.digest(key, signed, "sha256")).decode()
        valid = any(hmac.compare_digest(signature, given) for given in headers["webhook-signature"].split(" "))
        if valid:
            ids.add(json.loads(body)["_alert_id"])
        return valid

    servers.receive(accept)
    return ids


def show_evidence(servers: Pipeline, count: int) -> None:
    """Follows a search hit to the archived alert, and from there to the archived payments."""
    servers.audit(["link", "s3://archive/alerts", f"{servers.url('opensearch')}/alerts"], f"{count} documents")
    servers.search("POST", "alerts/_refresh")
    query = {"size": 1, "query": {"term": {"_rule": "impossible-travel"}}, "sort": {"amount": "desc"}}
    hit = servers.search("GET", "alerts/_search", query)[1]["hits"]["hits"][0]["_source"]
    print("\nThe largest payment after an impossible journey, from OpenSearch:\n ", json.dumps(hit))
    evidence = hit.pop("evidence")
    digest = hashlib.sha256(servers.read_bytes(evidence["object"]) or b"").hexdigest()
    if digest != evidence["sha256"] or hit not in servers.read_records(evidence["object"]):
        raise Failed(f"the alert {hit} is not in {evidence}")
    print(f"Its evidence: the alert is a line of {evidence['object']},")
    command = ["evidence", "impossible-travel", hit["_alert_id"]]
    addresses = ["--bootstrap-server", servers.bootstrap, "--url", servers.connect]

    def verified() -> str | None:
        done = servers.run(*command, *addresses, codes=(0, 1))
        return done.stdout if done.returncode == 0 else None

    print("and its id leads to both ends of the journey:\n\n$ ottla", *command)
    print(servers.wait_for("the alert's payments in the archive", verified), end="")
    # The auditor gets only the public key, which cannot sign.
    public_key = servers.folder / "audit.pub"
    public_key.write_text(openssl("pkey", "-pubout", given=servers.environment["AUDIT_KEY"]))
    options = ["--key", str(public_key), "--bootstrap-server", servers.bootstrap]
    for topic in ("alerts", "payments"):
        servers.audit(["verify", f"s3://archive/{topic}", *options], f"\n{topic} ")


def backtest(servers: Pipeline, labelled: list[Record], wanted: list[tuple[str, str]]) -> None:
    """Runs the same SQL files on a file of the same payments, which also has their labels."""
    options = ["--time-field", "ts", "--label", "fraud"]
    files = {name: servers.folder / f"{name}.jsonl" for name in ("payments", "blocklist")}
    for name, rows in (("payments", labelled), ("blocklist", BLOCKLIST)):
        files[name].write_text("".join(json.dumps(row) + "\n" for row in rows))
    print("\nThe payments and their labels are generated, so these figures say nothing about real fraud.")
    for rule in RULES:
        tables = ["payments", "blocklist"] if rule == "blocklist" else ["payments"]
        print(f"\n$ ottla sql backtest rules/{rule}.sql", *(f"--input {t}={files[t].name}" for t in tables), *options)
        inputs = [f"--input={table}={files[table]}" for table in tables]
        done = servers.run("sql", "backtest", HERE / "rules" / f"{rule}.sql", *inputs, *options)
        print(done.stderr, end="")
        flagged = [json.loads(row)["payment"] for row in done.stdout.splitlines()]
        check_equal(f"the backtest of {rule}", flagged, [payment for name, payment in wanted if name == rule])
    flagged_by_any = {payment for _, payment in wanted}
    fraud = {payment["payment"] for payment in labelled if payment["fraud"]}
    caught = len(flagged_by_any & fraud)
    print(f"\nAll rules together: precision {caught / len(flagged_by_any):.3f}, recall {caught / len(fraud):.3f}")
    print("The backtests sorted the payments by time. The live rules raised every one of their alerts, each once.")
