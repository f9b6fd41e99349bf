"""Runs the cases of cases.py through `ottla sql backtest` and through DuckDB, and compares the rows."""

import argparse
import csv
import datetime
import json
import pathlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from decimal import Decimal

import duckdb
from cases import COLUMNS, Case

Row = dict[str, object]

TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?Z?")
# A decimal quotient or average has at least six decimal places.
TOLERANCE = Decimal("1e-6")
# Each changes what Ottla runs, and must be noticed within BUG_SEEDS seeds.
BUGS: dict[str, tuple[str, str | Callable[[re.Match[str]], str]]] = {
    "a RANGE frame excludes its oldest millisecond": (
        r"(?<=BETWEEN INTERVAL ')\d+(?=' SECOND PRECEDING AND CURRENT)",
        lambda seconds: f"{int(seconds[0]) - 1}.999",
    ),
    "a ROWS frame is one row too long": (r"(?<=ROWS BETWEEN )\d+", lambda rows: str(int(rows[0]) + 1)),
    "DISTINCT is ignored": (r"\(DISTINCT ", "("),
    "an event at the watermark is late": (r"^--lateness=2000ms", "--lateness=1999ms"),
    "a comparison includes its bound": (r" < ", " <= "),
}
BUG_SEEDS = 400


def text_of(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


def json_of(value: object) -> str:
    return str(value) if isinstance(value, Decimal) else json.dumps(value)


def load(database: duckdb.DuckDBPyConnection, case: Case) -> None:
    """Creates `arrivals`, in the order in which the backtest processes the records."""
    rows = case.rows if case.lateness is not None else sorted(case.rows, key=lambda row: row["ts"])
    types = {**COLUMNS, "ts": "BIGINT", "position": "BIGINT"}
    cells = [[text_of(value) for value in (*row.values(), position)] for position, row in enumerate(rows)]
    casts = ", ".join(f"nullif(c ->> {n}, '')::{kind} AS {name}" for n, (name, kind) in enumerate(types.items()))
    database.execute(
        f"""CREATE OR REPLACE TABLE arrivals AS SELECT * REPLACE (epoch_ms(ts) AS ts), ts AS ms
        FROM (SELECT {casts} FROM (SELECT unnest(json_extract(?, '$[*]')) AS c))""",
        [json.dumps(cells)],
    )


def write(database: duckdb.DuckDBPyConnection, case: Case, path: pathlib.Path) -> None:
    if case.format == "parquet":
        database.execute(f"COPY (SELECT {', '.join(COLUMNS)} FROM arrivals ORDER BY id) TO '{path}' (FORMAT parquet)")
        return
    with path.open("w", encoding="utf-8", newline="") as file:
        if case.format == "csv":
            csv.writer(file).writerows([list(COLUMNS), *(map(text_of, row.values()) for row in case.rows)])
            return
        for row in case.rows:
            file.write("{" + ", ".join(f'"{name}": {json_of(value)}' for name, value in row.items()) + "}\n")


def options(case: Case) -> list[str]:
    result = ["--time-field=ts", f"--state-ttl={case.ttl}ms"]
    if case.lateness is not None:
        result.append(f"--lateness={case.lateness}ms")
    if case.declared:
        result.append("--columns=" + ", ".join(f"{name} {kind}" for name, kind in COLUMNS.items()))
    return result


def normal(value: object) -> object:
    """Numbers as decimals and timestamps as times, whichever engine gave them."""
    if isinstance(value, str) and TIMESTAMP.fullmatch(value):
        return datetime.datetime.fromisoformat(value.rstrip("Z"))
    return Decimal(str(value)) if type(value) in (int, float) else value


def same(name: str, ours: object, theirs: object) -> bool:
    if name.startswith("approx") and isinstance(ours, Decimal) and isinstance(theirs, Decimal):
        return abs(ours - theirs) <= TOLERANCE + abs(theirs) * Decimal("1e-12")
    return type(ours) is type(theirs) and ours == theirs


def difference(ours: list[Row], theirs: list[Row]) -> str | None:
    """The first difference between two lists of rows, in any order."""

    def identity(row: Row) -> list[str]:
        return [str(row[name]) for name in ("id", "window_start", "k", "g", "b") if name in row]

    if len(ours) != len(theirs):
        return f"Ottla has {len(ours)} rows, DuckDB {len(theirs)}"
    for our, their in zip(sorted(ours, key=identity), sorted(theirs, key=identity), strict=True):
        if list(our) != list(their):
            return f"Ottla has the columns {list(our)}, DuckDB {list(their)}"
        for name, value in their.items():
            if not same(name, our[name], value):
                return f"row {identity(their)}, column {name}: Ottla has {our[name]!r}, DuckDB {value!r}"
    return None


class Comparison:
    def __init__(self, binary: str, folder: pathlib.Path) -> None:
        self.binary, self.folder, self.rows = binary, folder, 0
        settings = {"autoinstall_known_extensions": False, "autoload_known_extensions": False, "threads": 1}
        self.database = duckdb.connect(config=settings)

    def run(self, case: Case, change: Callable[[str], str] = str) -> str | None:
        """The difference, or None. Raises RuntimeError if the backtest fails."""
        rule, data = self.folder / "rule.sql", self.folder / f"data.{case.format}"
        load(self.database, case)
        write(self.database, case, data)
        rule.write_text(change(case.query.ottla), encoding="utf-8")
        command = [self.binary, "sql", "backtest", str(rule), f"--input=t={data}", *map(change, options(case))]
        done = subprocess.run(command, capture_output=True, encoding="utf-8", check=False)
        if done.returncode != 0:
            raise RuntimeError(f"exit code {done.returncode}: {done.stderr.strip()}")
        ours = [json.loads(line, parse_float=Decimal) for line in done.stdout.splitlines()]
        ours = [{name: normal(value) for name, value in row.items() if not name.startswith("_")} for row in ours]
        result = self.database.execute(case.query.duckdb)
        names = [column[0] for column in result.description]
        theirs = [dict(zip(names, map(normal, row), strict=True)) for row in result.fetchall()]
        self.rows += len(theirs)
        return difference(ours, theirs)

    def check(self, seeds: range) -> bool:
        failures = 0
        for case in map(Case, seeds):
            try:
                problem = self.run(case)
            except (RuntimeError, duckdb.Error) as error:
                problem = f"{type(error).__name__}: {error}"
            if problem:
                failures += 1
                print(f"OTTLA_SQL_FIRST={case.seed}: {problem}\n  {case.query.ottla}\n  {case.format} {options(case)}")
        print(f"{len(seeds)} cases, {self.rows} rows, {failures} disagreements")
        return failures == 0

    def finds(self, bug: str) -> bool:
        def change(text: str) -> str:
            return re.sub(*BUGS[bug], text)

        for case in map(Case, range(BUG_SEEDS)):
            is_affected = any(change(text) != text for text in [case.query.ottla, *options(case)])
            if is_affected and (problem := self.run(case, change)) and not self.run(case):
                print(f"{bug}: found by seed {case.seed}: {problem}")
                return True
        print(f"{bug}: not found")
        return False


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=20)
    parser.add_argument("--inject-bugs", action="store_true")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        comparison = Comparison(arguments.binary, pathlib.Path(folder))
        if arguments.inject_bugs:
            return all(map(comparison.finds, BUGS))
        return comparison.check(range(arguments.first, arguments.first + arguments.seeds))


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
