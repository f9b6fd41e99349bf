"""Events of an application, kept as evidence and searchable."""

import json
import pathlib
import random
import time

from local import Failed, openssl
from pipeline import Pipeline, check_equal

HERE = pathlib.Path(__file__).resolve().parent
EVENTS = 5000
ACTIONS = ["login", "read", "update", "export", "delete"]
# The topic's records are not masked, so they do not share the archive's bucket.
HISTORY_BUCKET = "history"
# Kept for ever, but on the broker's disk for only a second, so that the example ends soon.
TIERED = ["remote.storage.enable=true", "retention.ms=-1", "local.retention.ms=1000", "segment.ms=1000"]


def events():
    """Key and value of each, with a tab between."""
    chance = random.Random(7)
    now_ms = time.time_ns() // 1_000_000
    for number in range(EVENTS):
        user = f"user{chance.randrange(200)}"
        event = {
            "at": now_ms + number, "user": user, "email": f"{user}@example.com", "ip": f"192.0.2.{chance.randrange(256)}",
            "action": chance.choices(ACTIONS, [20, 60, 15, 4, 1])[0], "resource": f"account/{chance.randrange(900)}",
        }
        yield f"{user}\t{json.dumps(event)}"


def prepare(servers: Pipeline) -> None:
    servers.buckets.append(HISTORY_BUCKET)
    servers.broker_settings |= {
        "remote.log.storage.system.enable": "true",
        "rsm.config.storage.s3.bucket.name": HISTORY_BUCKET,
        "rsm.config.storage.s3.region": "us-east-1",
        "rsm.config.storage.s3.endpoint.url": servers.url("s3"),
        "log.retention.check.interval.ms": "1000",
    }


def play(servers):
    servers.create_topic("events", *(f"--config={setting}" for setting in TIERED))
    servers.connector(HERE / "archive.json")
    servers.connector(HERE / "search.json")
    sent = list(events())
    servers.produce("events", sent)
    print(f"\n{EVENTS} events are in the topic. Users and addresses are hashed, IP addresses masked, in both sinks.")

    servers.audit(["link", "s3://archive/topics", f"{servers.url('opensearch')}/events"], f"{EVENTS} documents")
    # The auditor gets only the public key, which cannot sign.
    key = servers.folder / "audit.pub"
    key.write_text(openssl("pkey", "-pubout", given=servers.environment["AUDIT_KEY"]))
    verify_options = ["--key", str(key), "--bootstrap-server", servers.bootstrap]
    # An empty archive verifies too, so wait until the report lists a partition.
    servers.audit(["verify", "s3://archive/topics", *verify_options], "\nevents ")

    servers.search("POST", "events/_refresh")
    query = {"size": 1, "query": {"term": {"action": "delete"}}}
    hit = servers.search("GET", "events/_search", query)[1]["hits"]["hits"][0]["_source"]
    print("\nWho deletes? A hit of OpenSearch:\n ", json.dumps(hit))
    evidence = hit.pop("evidence")
    lines = servers.read(evidence["object"].removeprefix("s3://archive/"))
    lines = lines.decode().splitlines() if isinstance(lines, bytes) else [json.dumps(lines)]
    found = [line for line in lines if json.loads(line) == hit]
    if len(found) != 1 or hit["ip"] or "@" in hit["email"]:
        raise Failed(f"the evidence of {hit} is not in {evidence}")
    print(f"and its evidence, one of {len(lines)} lines of {evidence['object']}:\n ", found[0])
    security_log(servers, verify_options)
    history(servers, sent)


def history(servers: Pipeline, sent: list[str]) -> None:
    """The topic keeps its records after they have left the broker's disk."""
    describe = ["topic", "describe", "events", "--bootstrap-server", servers.bootstrap]

    def is_only_in_the_bucket() -> bool:
        topic = json.loads(servers.run(*describe, "--json").stdout)
        return [tiers["local_start_offset"] for tiers in topic["tiers"]] == [p["end_offset"] for p in topic["partitions"]]

    servers.wait_for("the events to leave the broker's disk", is_only_in_the_bucket)
    print(f"\nThe topic is tiered: its records have moved to s3://{HISTORY_BUCKET}.\n\n$ ottla topic describe events")
    print(servers.run(*describe).stdout)
    check_equal("events read from the bucket", servers.kcat("events", "-C", "-e", "-q", "-K", "\t").splitlines(), sent)
    print(f"A consumer read all {len(sent)} events from the bucket, through the broker.")


def security_log(servers, verify_options):
    """The broker's own audit log goes into a signed archive too."""
    print("\nThe broker records logins, denials and administrative changes in __security_audit.")
    servers.connector(HERE / "security.json")
    first = "security/__security_audit/partition=0/__security_audit+0+0000000000.json"
    servers.audit(["verify", "s3://archive/security", *verify_options], "\n__security_audit ")
    changes = servers.read_records(first)
    created = [change for change in changes if change.get("resource") == "events"]
    if not created:
        raise Failed(f"{first} does not record the creation of the topic: {changes}")
    print("\nWho created the topic? From the archive:\n ", json.dumps(created[0]))
