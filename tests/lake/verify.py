"""verify.py BUCKET RECORDS: compares a copy of the bucket with streams.py.

Each directory is named STREAM-FORMAT-COMPATIBILITY. The output of `ottla connector table` is beside it.
"""

import gzip
import io
import json
import sys
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import fastavro
import pyarrow
import pyarrow.parquet
import sqlglot
from streams import START_MS, STREAMS, Row, version_of, view

DUCKDB = duckdb.connect(config={"autoinstall_known_extensions": False})
# Debezium's envelope keeps its `connect.version`, and the row in it has none.
UNVERSIONED = ("changes", "unwrapped")
# Each version has a value that the other lacks.
NEVER_PROJECTED = (*UNVERSIONED, "payments")


def avro_rows(path: Path, schema: Any = None) -> list[Any]:
    data = path.read_bytes()
    return list(fastavro.reader(io.BytesIO(gzip.decompress(data) if path.suffix == ".gz" else data), schema))


def arrow_rows(table: Any) -> Any:
    """Python has no type for nanoseconds, so those timestamps become integers."""
    for index, field in enumerate(table.schema):
        if field.name.endswith("_ns"):
            assert (field.type.tz is None) == field.name.startswith("local"), field
            table = table.set_column(index, field.name, table[index].cast(pyarrow.int64()))
    return table.to_pylist(maps_as_pydicts="strict")


def readings(path: Path, form: str) -> Iterator[tuple[str, list[Row]]]:
    """Each reader of the format, with the rows that it finds."""
    if form == "parquet":
        yield "pyarrow", arrow_rows(pyarrow.parquet.ParquetFile(path).read())
        query = DUCKDB.sql("FROM read_parquet(?, hive_partitioning = false)", params=[str(path)])
        yield "DuckDB", arrow_rows(query.to_arrow_table())
    elif form == "json":
        query = DUCKDB.sql("SELECT json FROM read_ndjson_objects(?)", params=[str(path)])
        yield "DuckDB", [json.loads(line, parse_float=Decimal) for (line,) in query.fetchall()]
    else:
        yield "fastavro", avro_rows(path)


def offset(row: Row) -> int:
    return int(row["source"]["lsn"] if "source" in row else row["offset" if "offset" in row else "n"])


def written_version(n: int, segment: range, compatibility: str) -> int:
    """A segment ends before a record whose version would replace that of its first record."""
    if compatibility == "NONE":
        return version_of(n)
    version = (min if compatibility == "FORWARD" else max)(map(version_of, segment))
    assert version == version_of(segment.start), f"no rotation in {segment}"
    return version


def check_object(path: Path, stream: str, form: str, versions: dict[int, int]) -> list[int]:
    """Returns the offsets of its records."""
    for reader, rows in readings(path, form):
        offsets = [offset(row) for row in rows]
        for n, row in zip(offsets, rows, strict=True):
            expected = view(STREAMS[stream](n, versions[n]), "avro" if form == "aiven" else form)
            if form == "aiven":
                row.setdefault("value", None)
                expected = {
                    "key": {"n": n},
                    "value": expected,
                    "offset": n,
                    "timestamp": START_MS + n,
                    "headers": {"trace": f"t{n}"},
                }
            different = {key: (row.get(key), value) for key, value in expected.items() if row.get(key) != value}
            assert row == expected, f"{path}, {reader}, offset {n}: found and expected {different or (row, expected)}"
    if "payments-avro-NONE" in path.parts:
        assert avro_rows(path.with_suffix(".keys.avro")) == [{"n": n} for n in offsets]
        assert avro_rows(path.with_suffix(".headers.avro")) == [[{"key": "trace", "value": f"t{n}"}] for n in offsets]
    assert offsets == sorted(offsets), path
    return offsets


def check_table(statements: str, paths: list[Path], form: str) -> None:
    """The table has the columns of both versions, and its Avro schema reads the objects of both."""
    drop, create = sqlglot.parse(statements, read="hive")
    assert isinstance(drop, sqlglot.exp.Drop)
    columns = {column.name for column in create.this.expressions}
    assert columns == {name for path in paths for name in next(readings(path, form))[1][0]}, statements
    assert "`currency`" in statements, statements
    if form in ("avro", "aiven"):
        (literal,) = create.find(sqlglot.exp.SerdeProperties).expressions
        schema = json.loads(literal.args["value"].name)
        assert all(set(row) == columns for path in paths for row in avro_rows(path, schema))


def check_directory(directory: Path, records: int) -> None:
    stream, form, compatibility = directory.name.split("-")
    compatibility = "NONE" if stream in NEVER_PROJECTED else compatibility
    versions: dict[int, int] = {}
    paths = []
    for manifest in (json.loads(path.read_bytes()) for path in directory.glob("_manifests/*/0/0*.json")):
        segment = range(manifest["first_offset"], manifest["last_offset"] + 1)
        versions |= {n: written_version(n, segment, compatibility) for n in segment}
        paths += [directory / entry["key"] for entry in manifest["objects"] if entry["records"]]
    projected = [n for n, version in versions.items() if version != version_of(n)]
    assert bool(projected) == (compatibility != "NONE"), directory
    offsets = sorted(n for path in paths for n in check_object(path, stream, form, versions))
    assert offsets == [n for n in range(records) if form == "aiven" or STREAMS[stream](n, 1)], (directory, offsets)
    check_table(directory.with_suffix(".sql").read_text(), paths, form)
    if form == "parquet":
        merged = DUCKDB.sql("FROM read_parquet(?, union_by_name = true)", params=[list(map(str, paths))])
        assert sorted(map(offset, arrow_rows(merged.to_arrow_table()))) == offsets, directory


def main(bucket: str, records: str) -> None:
    tables = sorted(Path(bucket).glob("*.sql"))
    assert tables, bucket
    for table in tables:
        check_directory(table.with_suffix(""), int(records))


if __name__ == "__main__":
    main(*sys.argv[1:])
