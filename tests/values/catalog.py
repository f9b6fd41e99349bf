"""Every type of the matrix, with its extreme values.

A meaning is independent of the format: days for a date, nanoseconds for any other time, (months, days, nanoseconds)
for an interval, a Decimal, a UUID, or the value itself.
"""

import math
import struct
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any

MILLI, MICRO, NANO, SECOND = 10**6, 10**3, 1, 10**9
DAY = 86_400 * SECOND
# 2026-03-01T12:00:00.123456789Z
NOON = 1_772_366_400_123_456_789
FIRST_DAY, LAST_DAY = -719_162, 2_932_896
ID = uuid.UUID("f81d4fae-7dec-11d0-a765-00a0c91e6bf6")


@dataclass(frozen=True)
class Sample:
    meaning: Any
    # What Connect carries it as.
    carried: Any
    # What the serializer is given, if that differs.
    given: Any = None


@dataclass(frozen=True)
class Type:
    name: str
    kind: str
    # In the notation of its format.
    schema: Any
    # The first is an ordinary value.
    samples: dict[str, Sample]
    unit: int = 0
    options: dict[str, str] = field(default_factory=dict)


def plain(name: str, schema: Any, kind: str = "plain", **values: Any) -> Type:
    return Type(name, kind, schema, {label: Sample(value, value) for label, value in values.items()})


def integer(name: str, schema: Any, bits: int) -> Type:
    return plain(name, schema, usual=7, least=-(2 ** (bits - 1)), most=2 ** (bits - 1) - 1)


def real(name: str, schema: Any, bits: int, *, finite: bool = False) -> Type:
    most, tiny = (3.4028234663852886e38, 2.0**-149) if bits == 32 else (1.7976931348623157e308, 5e-324)
    others = {} if finite else {"nan": math.nan, "infinity": -math.inf}
    return plain(name, schema, f"float{bits}", usual=0.15625, most=most, tiny=tiny, **others)


def text(name: str, schema: Any) -> Type:
    return plain(name, schema, usual='Zoë 😀 "a"\\\'\n\t,;', empty="", nul="a\0b", number="007")


def binary(name: str, schema: Any) -> Type:
    return plain(name, schema, usual=b"\x00\xff\x80", empty=b"")


def counted(name: str, kind: str, schema: Any, unit: int, **counts: int) -> Type:
    return Type(name, kind, schema, {label: Sample(n * unit, n) for label, n in counts.items()}, unit)


def date(name: str, schema: Any) -> Type:
    days = {"usual": NOON // DAY, "before": -1, "first": FIRST_DAY, "last": LAST_DAY}
    return counted(name, "date", schema, 1, **days, least=-(2**31), most=2**31 - 1)


def time(name: str, schema: Any, unit: int, **more: int) -> Type:
    return counted(name, "time", schema, unit, usual=NOON % DAY // unit, first=0, last=DAY // unit - 1, **more)


def timestamp(name: str, schema: Any, unit: int) -> Type:
    counts = {"usual": NOON // unit, "before": -1, "whole": NOON // SECOND * SECOND // unit}
    if unit > NANO:
        counts |= {"first": FIRST_DAY * DAY // unit, "last": (LAST_DAY + 1) * DAY // unit - 1}
    return counted(name, "timestamp", schema, unit, **counts, least=-(2**63), most=2**63 - 1)


def written(name: str, kind: str, schema: Any, **pairs: tuple[Any, Any]) -> Type:
    return Type(name, kind, schema, {label: Sample(*pair) for label, pair in pairs.items()})


def adding(base: Type, **pairs: tuple[Any, Any]) -> Type:
    return replace(base, samples=base.samples | {label: Sample(*pair) for label, pair in pairs.items()})


def unscaled(number: Decimal, size: int = 0) -> bytes:
    sign, digits, _ = number.as_tuple()
    whole = int(Decimal((sign, digits, 0)))
    return whole.to_bytes(size or whole.bit_length() // 8 + 1, "big", signed=True)


def scale_of(number: Decimal) -> int:
    return -int(number.as_tuple().exponent)


def decimal(name: str, schema: Any, precision: int, scale: int, give: Callable[[Decimal], Any] = unscaled) -> Type:
    digits = {"usual": "12345", "least": "-" + "9" * precision, "most": "9" * precision, "tiny": "1"}
    numbers = {label: Decimal(f"{text}e{-scale}") for label, text in digits.items()}
    return Type(name, "decimal", schema, {label: Sample(n, n, give(n)) for label, n in numbers.items()})


def any_decimal(name: str, schema: Any, carry: Callable[[Decimal], Any]) -> Type:
    texts = {"usual": "1234.50", "tiny": "-1e-30", "round": "15e3", "wide": "9" * 45 + "." + "1" * 20}
    return written(name, "decimal", schema, **{label: (Decimal(t), carry(Decimal(t))) for label, t in texts.items()})


def big_decimal(number: Decimal) -> bytes:
    digits, scale = unscaled(number), scale_of(number)
    return bytes([2 * len(digits)]) + digits + bytes([2 * scale if scale >= 0 else -2 * scale - 1])


def union(name: str, schema: Any) -> Type:
    return plain(name, schema, "union", usual=2**63 - 1, text="7")


def avro_types() -> list[Type]:
    def logical(base: str, name: str, /, **more: Any) -> dict[str, Any]:
        return {"type": base, "logicalType": name} | more

    def fixed(name: str, size: int, logical_type: str, **more: Any) -> dict[str, Any]:
        return logical("fixed", logical_type, name=name, size=size, **more)

    most, units = 2**32 - 1, {"millis": MILLI, "micros": MICRO, "nanos": NANO}
    stamps = [(f"{local}timestamp-{name}", unit) for local in ("", "local-") for name, unit in units.items()]
    return [
        plain("boolean", "boolean", usual=True, other=False),
        integer("int", "int", 32),
        integer("long", "long", 64),
        real("float", "float", 32),
        real("double", "double", 64),
        text("string", "string"),
        binary("bytes", "bytes"),
        plain("fixed", {"type": "fixed", "name": "Three", "size": 3}, usual=b"\x00\xff\x80"),
        plain("enum", {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}, usual="PAID"),
        union("union", ["long", "string"]),
        decimal("decimal", logical("bytes", "decimal", precision=38, scale=2), 38, 2),
        decimal("decimal-wide", logical("bytes", "decimal", precision=65, scale=30), 65, 30),
        decimal("decimal-fixed", fixed("Money", 8, "decimal", precision=18, scale=4), 18, 4, lambda n: unscaled(n, 8)),
        any_decimal("big-decimal", logical("bytes", "big-decimal"), big_decimal),
        written("uuid", "uuid", logical("string", "uuid"), usual=(ID, str(ID))),
        written("uuid-fixed", "uuid", fixed("Id", 16, "uuid"), usual=(ID, ID.bytes), nil=(uuid.UUID(int=0), bytes(16))),
        date("date", logical("int", "date")),
        time("time-millis", logical("int", "time-millis"), MILLI),
        time("time-micros", logical("long", "time-micros"), MICRO),
        *(timestamp(name, logical("long", name), unit) for name, unit in stamps),
        written(
            "duration",
            "interval",
            fixed("Period", 12, "duration"),
            usual=((14, 3, 4005 * MILLI), struct.pack("<3I", 14, 3, 4005)),
            most=((most, most, most * MILLI), b"\xff" * 12),
        ),
    ]


def connect_types() -> list[Type]:
    """Connect's and Debezium's, with schemas as in JsonConverter's envelope."""

    def named(base: str, name: str, **parameters: str) -> dict[str, Any]:
        prefix = "io.debezium." if "." in name else "org.apache.kafka.connect.data."
        return {"type": base, "name": prefix + name, "version": 1} | ({"parameters": parameters} if parameters else {})

    def record(name: str, **fields: str) -> dict[str, Any]:
        return named("struct", name) | {"fields": [{"field": key, "type": base} for key, base in fields.items()]}

    def stamp(name: str, debezium: str, unit: int) -> Type:
        infinite = {"infinity": ("infinity", 9223372036825200000), "minus": ("-infinity", -9223372036832400000)}
        return adding(timestamp(name, named("int64", debezium), unit), **infinite)

    hours = 3600 * SECOND
    point = bytes.fromhex("0101000000000000000000f03f0000000000000040")
    money = named("bytes", "Decimal", scale="2", **{"connect.decimal.precision": "20"})
    micros = NOON // MICRO * MICRO
    return [
        plain("boolean", {"type": "boolean"}, usual=True),
        *(integer(f"int{bits}", {"type": f"int{bits}"}, bits) for bits in (8, 16, 32, 64)),
        real("float", {"type": "float"}, 32, finite=True),
        real("double", {"type": "double"}, 64, finite=True),
        text("string", {"type": "string"}),
        binary("bytes", {"type": "bytes"}),
        decimal("Decimal", money, 20, 2),
        date("Date", named("int32", "Date")),
        time("Time", named("int32", "Time"), MILLI),
        timestamp("Timestamp", named("int64", "Timestamp"), MILLI),
        adding(date("dbz-Date", named("int32", "time.Date")), infinity=("infinity", -2147472692)),
        time("dbz-Time", named("int32", "time.Time"), MILLI),
        # PostgreSQL has 24:00, and MySQL's times are durations.
        time("MicroTime", named("int64", "time.MicroTime"), MICRO, end=DAY // MICRO, mysql=-838 * hours // MICRO),
        time("NanoTime", named("int64", "time.NanoTime"), NANO),
        stamp("dbz-Timestamp", "time.Timestamp", MILLI),
        stamp("MicroTimestamp", "time.MicroTimestamp", MICRO),
        timestamp("NanoTimestamp", named("int64", "time.NanoTimestamp"), NANO),
        written(
            "ZonedTimestamp",
            "timestamp",
            named("string", "time.ZonedTimestamp"),
            usual=(micros, "2026-03-01T12:00:00.123456Z"),
            offset=(NOON, "2026-03-01T17:30:00.123456789+05:30"),
            first=(FIRST_DAY * DAY, "0001-01-01T00:00:00Z"),
            far=((LAST_DAY + 1) * DAY, "+10000-01-01T00:00:00.000000Z"),
            infinity=("infinity", "infinity"),
        ),
        written(
            "ZonedTime",
            "zoned-time",
            named("string", "time.ZonedTime"),
            usual=((micros % DAY, 0), "12:00:00.123456Z"),
            offset=((12 * hours, -12_600), "12:00:00-03:30"),
        ),
        written("IsoDate", "date", named("string", "time.IsoDate"), usual=(NOON // DAY, "2026-03-01Z")),
        written("IsoTime", "time", named("string", "time.IsoTime"), usual=(micros % DAY, "12:00:00.123456Z")),
        written(
            "IsoTimestamp",
            "timestamp",
            named("string", "time.IsoTimestamp"),
            usual=(micros, "2026-03-01T12:00:00.123456Z"),
        ),
        *(
            counted(name, "duration", named("int64", f"time.{name}"), unit, usual=1_500_000, below=-1, most=2**63 - 1)
            for name, unit in (("MicroDuration", MICRO), ("NanoDuration", NANO))
        ),
        written(
            "Interval",
            "interval",
            named("string", "time.Interval"),
            usual=((14, 3, 4 * hours + 306_780 * MILLI), "P1Y2M3DT4H5M6.78S"),
            negative=((-2, 0, -500 * MILLI), "P0Y-2M0DT0H0M-0.5S"),
        ),
        plain("Year", named("int32", "time.Year"), usual=2026),
        any_decimal(
            "VariableScaleDecimal",
            record("data.VariableScaleDecimal", scale="int32", value="bytes"),
            lambda number: {"scale": scale_of(number), "value": unscaled(number)},
        ),
        written("Uuid", "uuid", named("string", "data.Uuid"), usual=(ID, str(ID))),
        plain("Json", named("string", "data.Json"), "json", usual='{"a": [0.10000000000000000001, null]}', text='"a"'),
        plain("Xml", named("string", "data.Xml"), usual="<a>&amp;</a>"),
        plain("Enum", named("string", "data.Enum", allowed="a,b"), usual="b"),
        plain("EnumSet", named("string", "data.EnumSet", allowed="a,b"), usual="a,b"),
        plain("Ltree", named("string", "data.Ltree"), usual="a.b"),
        written(
            "Bits",
            "bits",
            named("bytes", "data.Bits", length="12"),
            usual=("000100000101", b"\x05\x01"),
            zero=("0" * 12, b""),
        ),
        *(
            plain(name, record(f"data.geometry.{name}", wkb="bytes", srid="int32"), usual={"wkb": point, "srid": 4326})
            for name in ("Geometry", "Geography")
        ),
        plain(
            "Point",
            record("data.geometry.Point", x="double", y="double", wkb="bytes"),
            usual={"x": 1.0, "y": 2.0, "wkb": point},
        ),
    ]


def json_schema_types() -> list[Type]:
    """A `format` is an annotation: the text stays as it is."""
    formats = {"date-time": "2026-03-01T17:30:00.123456789+05:30", "date": "2026-03-01", "time": "12:00:00Z"}
    formats |= {"duration": "P1DT2H", "uuid": str(ID).upper()}
    return [
        plain("integer", {"type": "integer"}, usual=7, beyond=2**63),
        adding(real("number", {"type": "number"}, 64, finite=True), odd=(2**53 + 1, 2**53 + 1)),
        plain("symbol", {"enum": ["NEW", "PAID"]}, usual="PAID"),
        union("oneOf", {"oneOf": [{"type": "integer"}, {"type": "string"}]}),
        *(plain(f"format-{name}", {"type": "string", "format": name}, usual=value) for name, value in formats.items()),
    ]


def protobuf_types(*, structs: bool) -> list[Type]:
    """With `structs`, for a converter with struct.for.times and uint64.handling.mode=decimal."""

    def message(name: str, kind: str, schema: str, give: Callable[[int], Any], **meanings: int) -> Type:
        unit = {"date": 1, "duration": 0}.get(kind, MILLI)
        samples = {}
        for label, meaning in meanings.items():
            if structs or not unit:
                samples[label] = Sample(meaning, give(meaning))
            else:
                count = Decimal(meaning) / unit if meaning % unit else meaning // unit
                samples[label] = Sample(meaning, count, give(meaning))
        return Type(name, kind, schema, samples, 0 if structs else unit)

    def seconds(nanos: int) -> dict[str, int]:
        return {"seconds": nanos // SECOND, "nanos": nanos % SECOND}

    def duration(nanos: int) -> dict[str, int]:
        return {name: part if nanos >= 0 else -part for name, part in seconds(abs(nanos)).items()}

    def clock(nanos: int) -> dict[str, int]:
        whole = nanos // SECOND
        return {"hours": whole // 3600, "minutes": whole // 60 % 60, "seconds": whole % 60, "nanos": nanos % SECOND}

    days = {NOON // DAY: (2026, 3, 1), FIRST_DAY: (1, 1, 1), LAST_DAY: (9999, 12, 31)}
    ends = {"first": FIRST_DAY * DAY, "last": (LAST_DAY + 1) * DAY - 1}
    times = [
        message("Timestamp", "timestamp", "google.protobuf.Timestamp", seconds, usual=NOON, before=-1, **ends),
        message(
            "Date",
            "date",
            "google.type.Date",
            lambda n: dict(zip(("year", "month", "day"), days[n], strict=True)),
            **dict(zip(("usual", "first", "last"), days, strict=True)),
        ),
        message("TimeOfDay", "time", "google.type.TimeOfDay", clock, usual=NOON % DAY, first=0, end=DAY),
        *(plain(name, name, usual=7, most=2**64 - 1) for name in ("uint64", "fixed64")),
    ]
    if structs:
        return times
    wrapped = {"Bool": False, "Int32": 0, "Int64": -(2**63), "UInt32": 2**32 - 1, "UInt64": 7, "String": ""}
    wrapped |= {"Bytes": b"\xff", "Float": 0.5, "Double": 0.1}
    money = decimal(
        "Decimal",
        "confluent.type.Decimal",
        20,
        2,
        lambda number: {"value": unscaled(number), "precision": 20, "scale": 2},
    )
    return [
        *times,
        message(
            "Duration", "duration", "google.protobuf.Duration", duration, usual=1500 * MILLI, below=-1, most=10**20
        ),
        plain("bool", "bool", usual=True, other=False),
        *(integer(f"{name}{bits}", f"{name}{bits}", bits) for name in ("int", "sint", "sfixed") for bits in (32, 64)),
        *(plain(name, name, usual=7, most=2**32 - 1) for name in ("uint32", "fixed32")),
        *(replace(integer(f"int{bits}", "int32", bits), options={"connect.type": f"int{bits}"}) for bits in (8, 16)),
        real("float", "float", 32),
        real("double", "double", 64),
        text("string", "string"),
        binary("bytes", "bytes"),
        plain("enum", "matrix.State", usual="PAID"),
        replace(money, options={"precision": "20", "scale": "2"}),
        *(plain(f"{n}Value", f"google.protobuf.{n}Value", "wrapper", usual={"value": v}) for n, v in wrapped.items()),
        plain("Any", "google.protobuf.Any", usual={"type_url": "example.com/A", "value": b"\x08\xff\x01"}),
        plain("FieldMask", "google.protobuf.FieldMask", usual={"paths": ["a.b", "c"]}),
        plain("Money", "google.type.Money", usual={"currency_code": "EUR", "units": 2**63 - 1, "nanos": 1}),
    ]


def untyped_times() -> list[Type]:
    """Avro fields without a logical type that hold a time."""
    millis = NOON // MILLI
    return [
        written("millis", "timestamp", "long", usual=(millis * MILLI, millis)),
        written("millis-text", "timestamp", "string", usual=(millis * MILLI, str(millis))),
        written(
            "iso-text",
            "timestamp",
            "string",
            usual=(NOON, "2026-03-01T13:00:00.123456789+01:00"),
            space=(millis * MILLI, "2026-03-01 12:00:00.123"),
        ),
    ]
