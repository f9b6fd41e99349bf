"""Events of an application, kept as evidence and searchable."""

import json
import pathlib
import random
import time

from local import Failed, openssl

HERE = pathlib.Path(__file__).resolve().parent
EVENTS = 5000
ACTIONS = ["login", "read", "update", "export", "delete"]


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


def play(servers):
    servers.topic("events")
    servers.connector(HERE / "archive.json")
    servers.connector(HERE / "search.json")
    servers.produce("events", events())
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
