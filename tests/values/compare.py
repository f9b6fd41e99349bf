"""Whether what a reader found is the value that was written. It shares no code with Ottla."""

import base64
import datetime
import json
import math
import re
import struct
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from catalog import DAY, MICRO, MILLI, SECOND, Sample, Type

DATE = r"([-+]?\d{4,})-(\d\d)-(\d\d)"
CLOCK = r"(-?)(\d+):(\d\d):(\d\d(?:\.\d+)?)"
OFFSET = r"(Z|[-+]\d\d(?::\d\d)?)?"
DURATION = r"P(?:(-?\d+)Y)?(?:(-?\d+)M)?(?:(-?\d+)D)?(?:T(?:(-?\d+)H)?(?:(-?\d+)M)?(?:(-?[\d.]+)S)?)?"
ERA_DAYS = 146_097


@dataclass(frozen=True)
class Declared:
    """A value whose kind and unit the file's own schema has declared."""

    kind: str
    meaning: int


@dataclass(frozen=True)
class Notation:
    """How a place writes values."""

    # Whether a logical type may be left in what carries it, such as microseconds in a number.
    carries: Callable[[Type, Sample], bool]
    binary: Callable[[bytes], list[Any]] = lambda data: [data, base64.b64encode(data).decode()]
    # Whether a time of day that no integer carries is written as a number of nanoseconds.
    counts_times: bool = False


def loads(text: str | bytes) -> Any:
    return json.loads(text, parse_float=Decimal)


def days(year: str, month: str, day: str, before_christ: str | None = None) -> int:
    eras, rest = divmod(1 - int(year) if before_christ else int(year), 400)
    return (datetime.date(2000 + rest, int(month), int(day)) - datetime.date(1970, 1, 1)).days + (eras - 5) * ERA_DAYS


def nanos(sign: str, hours: str, minutes: str, seconds: str) -> int:
    return (-1 if sign else 1) * ((int(hours) * 60 + int(minutes)) * 60 * SECOND + int(Decimal(seconds) * SECOND))


def offset_seconds(text: str | None) -> int:
    if text in (None, "Z"):
        return 0
    hours, _, minutes = str(text).partition(":")
    return (-1 if hours[0] == "-" else 1) * (int(hours[1:]) * 3600 + int(minutes or 0) * 60)


def read_text(kind: str, text: str) -> Any:
    if (kind in ("date", "timestamp") and text in ("infinity", "-infinity")) or kind == "bits":
        return text
    if kind == "date" and (found := re.fullmatch(f"{DATE}Z?( BC)?", text)):
        return days(*found.groups())
    if kind == "timestamp" and (found := re.fullmatch(f"{DATE}[T ]{CLOCK}{OFFSET}( BC)?", text)):
        parts = found.groups()
        return (
            days(parts[0], parts[1], parts[2], parts[8]) * DAY + nanos(*parts[3:7]) - offset_seconds(parts[7]) * SECOND
        )
    if kind in ("time", "zoned-time") and (found := re.fullmatch(CLOCK + OFFSET, text)):
        clock = nanos(*found.groups()[:4])
        return clock if kind == "time" else (clock, offset_seconds(found[5]))
    if kind in ("duration", "interval") and (found := re.fullmatch(DURATION, text)):
        years, months, whole_days, hours, minutes, seconds = found.groups("0")
        interval = (int(years) * 12 + int(months), int(whole_days), nanos("", hours, minutes, seconds))
        return interval[2] if kind == "duration" and interval[:2] == (0, 0) else interval
    if kind == "decimal" and re.fullmatch(r"-?\d+(\.\d+)?", text):
        return Decimal(text)
    if kind == "uuid" and re.fullmatch(r"[-0-9a-f]{36}", text):
        return uuid.UUID(text)
    return None


def read(kind: str, found: Any) -> Any:
    """The meaning, as catalog.py defines it. None if it cannot be told without the producer's schema."""
    if isinstance(found, Declared):
        return found.meaning if found.kind == kind else None
    if isinstance(found, str):
        return read_text(kind, found)
    is_clear = {"decimal": (int, Decimal), "uuid": (uuid.UUID,)}.get(kind, ())
    return found if isinstance(found, is_clear) else None


def is_same(written: Any, found: Any, notation: Notation, bits: int = 64) -> bool:
    if isinstance(written, bytes):
        return found in notation.binary(written)
    if isinstance(written, dict):
        is_alike = isinstance(found, dict) and written.keys() == found.keys()
        return is_alike and all(is_same(written[key], found[key], notation) for key in written)
    if isinstance(written, float):
        if not isinstance(found, int | float | Decimal) and found not in ("NaN", "Infinity", "-Infinity"):
            return False
        form = "f" if bits == 32 else "d"
        number = float(found)
        return math.isnan(number) if math.isnan(written) else struct.pack(form, number) == struct.pack(form, written)
    is_alike = isinstance(written, bool) == isinstance(found, bool) and not isinstance(found, float)
    return is_alike and bool(written == found)


def is_exact(of: Type, sample: Sample, found: Any, notation: Notation) -> bool:
    match of.kind:
        case "plain" | "float32" | "float64":
            return is_same(sample.carried, found, notation, 32 if of.kind == "float32" else 64)
        case "union":
            members = [each for each in found.values() if each is not None] if isinstance(found, dict) else [found]
            return len(members) == 1 and is_same(sample.carried, members[0], notation)
        case "wrapper":
            return is_same(sample.carried, found if isinstance(found, dict) else {"value": found}, notation)
        case "json":
            return found in (sample.carried, loads(sample.carried))
    if read(of.kind, found) == sample.meaning:
        return True
    if isinstance(found, Declared) and sample.meaning in ("infinity", "-infinity"):
        # Parquet has no infinity. DuckDB reads the largest count, or its negative, as one.
        largest = [2**31 - 1] if of.kind == "date" else [(2**63 - 1) * unit for unit in (MILLI, MICRO)]
        return (found.meaning if sample.meaning == "infinity" else -found.meaning) in largest
    if notation.counts_times and of.kind == "time" and of.name in ("IsoTime", "TimeOfDay") and isinstance(found, int):
        return bool(found == sample.meaning)
    given = (sample.carried,) if sample.given is None else (sample.carried, sample.given)
    return notation.carries(of, sample) and any(is_same(each, found, notation) for each in given)
