"""Reads archived objects with pyarrow and fastavro. Times become `Declared`: Python's own types are narrower."""

import io
from collections.abc import Callable
from typing import Any

import fastavro
import pyarrow
import pyarrow.compute
import pyarrow.parquet
from catalog import MICRO, MILLI, NANO
from compare import Declared, loads

UNITS = {"ms": MILLI, "millis": MILLI, "us": MICRO, "micros": MICRO, "ns": NANO, "nanos": NANO}


def scalar(value: Any) -> Any:
    types, of = pyarrow.types, value.type
    if not value.is_valid:
        return None
    if types.is_struct(of):
        return {name: scalar(each) for name, each in value.items()}
    if types.is_map(of):
        return {pair[0].as_py(): scalar(pair[1]) for pair in value.values}
    if types.is_list(of):
        return [scalar(each) for each in value.values]
    if types.is_date32(of):
        return Declared("date", value.value)
    for kind in ("time", "timestamp", "duration"):
        if getattr(types, f"is_{kind}")(of):
            return Declared(kind, value.value * UNITS[of.unit])
    return value.as_py()


def parquet(body: bytes) -> list[dict[str, Any]]:
    table = pyarrow.parquet.ParquetFile(io.BytesIO(body)).read(use_threads=False)
    rows: list[dict[str, Any]] = [{} for _ in range(table.num_rows)]
    for name, column in zip(table.column_names, table.columns, strict=True):
        for index in pyarrow.compute.indices_nonzero(column.is_valid()).to_pylist():
            rows[index][name] = scalar(column[index])
    return rows


def declared(kind: str, unit: int) -> Callable[..., Declared]:
    return lambda count, *_: Declared(kind, count * unit)


def avro(body: bytes) -> list[dict[str, Any]]:
    readers = fastavro.read.LOGICAL_READERS
    # Its timedelta is narrower than Avro's duration.
    readers.pop("fixed-duration", None)
    for name in list(readers):
        *_, kind, unit = name.split("-")
        if unit == "date":
            readers[name] = declared("date", 1)
        elif unit in UNITS:
            readers[name] = declared(kind, UNITS[unit])
    return list(fastavro.reader(io.BytesIO(body)))


def json_lines(body: bytes) -> list[dict[str, Any]]:
    return [loads(line) for line in body.splitlines()]
