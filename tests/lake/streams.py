"""The records of tests/tests/connect/lake.rs: their schemas, their values, and what each reader must find."""

import base64
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

Row = dict[str, Any]

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
START_MS = 1_772_366_400_123


class Forms:
    """A value that is represented differently by the `producer`, or in `avro`, `parquet` or `json`."""

    def __init__(self, usual: Any, **others: Any) -> None:
        self.usual, self.others = usual, others


def view(value: Any, form: str) -> Any:
    """Replaces each `Forms` in the value by this form."""
    if isinstance(value, Forms):
        return view(value.others.get(form, value.usual), form)
    if isinstance(value, dict):
        return {key: view(item, form) for key, item in value.items()}
    if isinstance(value, list):
        return [view(item, form) for item in value]
    return value


def version_of(n: int) -> int:
    """Some producers keep using version 1 after the schema change."""
    return 1 if n < 5 or n % 3 == 0 else 2


def record(name: str, **fields: Any) -> Row:
    """An Avro record. A tuple is a type and its default."""
    declared = [
        {"name": field, "type": kind[0], "default": kind[1]}
        if isinstance(kind, tuple)
        else {"name": field, "type": kind}
        for field, kind in fields.items()
    ]
    return {"type": "record", "name": name, "fields": declared}


def logical(kind: str, name: str, **attributes: Any) -> Row:
    return {"type": kind, "logicalType": name, **attributes}


def nullable(kind: Any) -> tuple[Any, None]:
    return ["null", kind], None


def binary(data: bytes) -> Forms:
    return Forms(data, json=base64.b64encode(data).decode())


def union(members: list[str], index: int, value: Any) -> Row:
    return dict.fromkeys(members) | {members[index]: value}


KEY = record("shop.Key", n="long")


def payment_schema(version: int) -> Row:
    added = {"currency": ("string", "EUR")} if version == 2 else {}
    line = record("shop.Line", sku="string", **({"count": ("int", 1)} if version == 2 else {}))
    return record(
        "shop.Payment",
        n="long",
        **added,
        note=nullable("string"),
        amount=logical("bytes", "decimal", precision=38, scale=9),
        fee=logical("fixed", "decimal", precision=9, scale=2, size=4) | {"name": "Fee"},
        day=logical("int", "date"),
        time_ms=logical("int", "time-millis"),
        time_us=logical("long", "time-micros"),
        at_ms=logical("long", "timestamp-millis"),
        at_us=logical("long", "timestamp-micros"),
        at_ns=logical("long", "timestamp-nanos"),
        local_ms=logical("long", "local-timestamp-millis"),
        local_us=logical("long", "local-timestamp-micros"),
        local_ns=logical("long", "local-timestamp-nanos"),
        id=logical("string", "uuid"),
        state={"type": "enum", "name": "State", "symbols": ["OPEN", "PAID"]},
        payer=["null", "long", "string", record("shop.Card", last4="string")],
        lines={"type": "array", "items": line},
        scores={"type": "map", "values": {"type": "array", "items": ["null", "double"]}},
        token="bytes",
        ratio="float",
        settled="boolean",
        **({"legacy": nullable("string")} if version == 1 else {}),
    )


def payment(n: int, version: int) -> Row:
    """Record `n` as this version of the schema shows it."""
    is_new = version_of(n) == 2
    millis = (START_MS + n) * (-1) ** n
    micros, nanos = millis * 1000 + 456, millis * 1_000_000 + 456_789
    at_ms, at_us = EPOCH + timedelta(milliseconds=millis), EPOCH + timedelta(microseconds=micros)
    payer = [2**63 - 1, "Zoë 🦦", {"last4": "0042"}, None][n % 4]
    line = {"sku": f"s{n}"} | ({"count": n if is_new else 1} if version == 2 else {})
    row = {
        "n": n,
        "note": None if n % 2 else 'a "quoted"\nline',
        "amount": Decimal(f"{'-' * (n % 2)}{'9' * 29}.{n:09}"),
        "fee": Decimal(n - 50).scaleb(-2),
        "day": Forms(date(1970, 1, 1) + timedelta(days=n - 9), json=n - 9),
        "time_ms": Forms(at_ms.time(), json=millis % 86_400_000),
        "time_us": Forms(at_us.time(), json=micros % 86_400_000_000),
        "at_ms": Forms(at_ms, json=millis),
        "at_us": Forms(at_us, json=micros),
        "at_ns": nanos,
        "local_ms": Forms(at_ms.replace(tzinfo=None), json=millis),
        "local_us": Forms(at_us.replace(tzinfo=None), json=micros),
        "local_ns": nanos,
        "id": Forms(str(UUID(int=n)), avro=UUID(int=n)),
        "state": ["OPEN", "PAID"][n % 2],
        "payer": payer and Forms(union(["long", "string", "Card"], n % 4, payer), producer=payer, avro=payer),
        "lines": [line] * (n % 4),
        "scores": {"risk": [n / 8, None], "": []},
        "token": binary(bytes([0, 255, n % 256])),
        "ratio": n / 4,
        "settled": n % 2 == 0,
    }
    return row | ({"currency": "CHF" if is_new else "EUR"} if version == 2 else {"legacy": None if is_new else "old"})


def change_schema(version: int) -> Row:
    """A Debezium envelope. Its `connect.version` stays the same when the table gains a column."""
    decimal = {"connect.name": "org.apache.kafka.connect.data.Decimal", "connect.parameters": {"scale": "2"}}
    row = record(
        "db.public.orders.Value",
        n=({"type": "int", "connect.default": 0}, 0),
        total=logical("bytes", "decimal", precision=10, scale=2) | decimal,
        quantity={"type": "int", "connect.type": "int16"},
        status=([{"type": "string", "connect.default": "new"}, "null"], "new"),
        created={"type": "long", "connect.name": "io.debezium.time.MicroTimestamp", "connect.version": 1},
        **({"currency": nullable("string")} if version == 2 else {}),
    )
    source = record("io.debezium.connector.postgresql.Source", table="string", lsn=nullable("long"))
    name = "db.public.orders.Envelope"
    envelope = record(
        name, before=nullable(row), after=nullable(row["name"]), source=source, op="string", ts_ms=nullable("long")
    )
    return envelope | {"connect.name": name, "connect.version": 2}


def change(n: int, version: int) -> Row | None:
    """A snapshot read, an insert, an update, a delete and its tombstone, in turn."""
    if n % 5 == 4:
        return None
    op = "rcud"[n % 5]
    micros = START_MS * 1000 + n
    created = Forms(micros, parquet=EPOCH.replace(tzinfo=None) + timedelta(microseconds=micros))
    row = {"n": n, "total": Decimal(n).scaleb(-2), "quantity": -n, "status": None, "created": created}
    row |= {"currency": "CHF"} if version == 2 else {}
    return {
        "before": row if op in "ud" else None,
        "after": None if op == "d" else row | {"status": "paid"},
        "source": {"table": "orders", "lsn": n},
        "op": op,
        "ts_ms": START_MS + n,
    }


def unwrapped(n: int, version: int) -> Row | None:
    """The change after ExtractNewRecordState."""
    if (event := change(n, version)) is None:
        return None
    row: Row = event["after"] or event["before"]
    return row | {"__op": event["op"], "__source_lsn": n, "__deleted": "false" if event["after"] else "true"}


def click_schema(version: int) -> str:
    """A FileDescriptorProto in text format, which needs no protoc."""
    added = 'field { name: "currency" number: 10 type: TYPE_STRING }' if version == 2 else ""
    return """
    name: "click.proto" package: "web" syntax: "proto3"
    dependency: ["google/protobuf/timestamp.proto", "google/protobuf/empty.proto"]
    message_type {
      name: "Click"
      field { name: "n" number: 1 type: TYPE_INT64 }
      field { name: "at" number: 2 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
      field { name: "button" number: 3 type: TYPE_ENUM type_name: ".web.Button" }
      field { name: "url" number: 4 type: TYPE_STRING oneof_index: 0 }
      field { name: "nowhere" number: 5 type: TYPE_MESSAGE type_name: ".google.protobuf.Empty" oneof_index: 0 }
      field { name: "path" number: 6 label: LABEL_REPEATED type: TYPE_MESSAGE type_name: ".web.Click.Point" }
      field { name: "labels" number: 7 label: LABEL_REPEATED type: TYPE_MESSAGE type_name: ".web.Click.LabelsEntry" }
      field { name: "token" number: 8 type: TYPE_BYTES }
      field { name: "size" number: 9 type: TYPE_UINT32 }
      ADDED
      oneof_decl { name: "target" }
      nested_type { name: "Point" field { name: "x" number: 1 type: TYPE_SINT32 } }
      nested_type {
        name: "LabelsEntry" options { map_entry: true }
        field { name: "key" number: 1 type: TYPE_INT32 }
        field { name: "value" number: 2 type: TYPE_STRING }
      }
    }
    enum_type { name: "Button" value { name: "LEFT" number: 0 } value { name: "RIGHT" number: 1 } }
    """.replace("ADDED", added)


def click(n: int, version: int) -> Row:
    seconds, millis = divmod(START_MS + n, 1000)
    at = EPOCH + timedelta(milliseconds=START_MS + n)
    text = at.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return {
        "n": n,
        "at": Forms(at, producer={"seconds": seconds, "nanos": millis * 1_000_000}, json=START_MS + n, avro=text),
        "button": ["LEFT", "RIGHT"][n % 2],
        "target_0": union(["url", "nowhere"], n % 2, Forms({}, parquet="{}") if n % 2 else "/basket"),
        "path": [{"x": -n}] * (n % 4),
        "labels": Forms({n: "a"}, avro=[{"key": n, "value": "a"}], json=[[n, "a"]]),
        "token": binary(b"\0\xff"),
        "size": 2**32 - 1,
    } | ({"currency": "CHF" if version_of(n) == 2 else None} if version == 2 else {})


def signup_schema(version: int) -> Row:
    connect = "org.apache.kafka.connect.data."
    properties = {
        "n": {"type": "integer"},
        "at": {"type": "integer", "title": connect + "Timestamp"},
        "credit": {
            "type": "number",
            "title": connect + "Decimal",
            "connect.parameters": {"scale": "2", "connect.decimal.precision": "9"},
        },
        "plan": {"enum": ["free", "paid"]},
        "referrer": {"oneOf": [{"type": "integer"}, {"type": "string"}]},
        "addresses": {
            "type": "array",
            "items": {"type": "object", "properties": {"city": {"type": ["string", "null"]}}},
        },
        "extra": {},
    } | ({"currency": {"type": "string", "default": "EUR"}} if version == 2 else {})
    return {
        "title": "Signup",
        "type": "object",
        "properties": properties,
        "required": ["n"],
        "additionalProperties": False,
    }


def signup(n: int, version: int) -> Row:
    members = [f"io.confluent.connect.json.OneOf.field.{index}" for index in range(2)]
    referrer, extra = "friend" if n % 2 else n, {"any": [n, "thing"]}
    in_avro = union([member.replace(".", "_") for member in members], n % 2, referrer)
    return {
        "n": n,
        "at": Forms(EPOCH + timedelta(milliseconds=START_MS), producer=START_MS, json=START_MS),
        "credit": Forms(Decimal(n).scaleb(-2), producer=n / 100),
        "plan": ["free", "paid"][n % 2],
        "referrer": Forms(union(members, n % 2, referrer), producer=referrer, avro=in_avro),
        "addresses": [{"city": "Zürich"}, {"city": None}],
        "extra": Forms(f'{{"any":[{n},"thing"]}}', producer=extra, json=extra),
    } | ({"currency": "CHF" if version_of(n) == 2 else "EUR"} if version == 2 else {})


STREAMS: dict[str, Callable[[int, int], Row | None]] = {
    "payments": payment,
    "changes": change,
    "unwrapped": unwrapped,
    "clicks": click,
    "signups": signup,
}
