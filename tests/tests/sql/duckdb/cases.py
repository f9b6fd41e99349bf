"""Random data, and random queries in both Ottla's and DuckDB's spelling."""

import dataclasses
import random
from decimal import Decimal
from typing import Any

START = 1_767_225_600_000
COLUMNS = {
    "id": "BIGINT", "k": "STRING", "g": "BIGINT", "i": "BIGINT", "j": "BIGINT", "m": "DECIMAL(12, 2)",
    "r": "DECIMAL(8, 3)", "f": "DOUBLE", "s": "STRING", "b": "BOOLEAN", "ts": "TIMESTAMP(3)",
}  # fmt: skip
BY_TYPE = {
    "integer": ["i", "j", "g"],
    "decimal": ["m", "r"],
    "double": ["f"],
    "text": ["s", "k"],
    "boolean": ["b"],
    "time": ["ts"],
}
WORDS = ["a", "ab", "Abc", "b_c", "x%y", "it's", "Köln", "東京", "a b", "aab", 'q"t', "u,v"]
COMPARISONS = ["=", "<>", "<", "<=", ">", ">="]


@dataclasses.dataclass
class Sql:
    ottla: str
    duckdb: str


def sql(template: str, *parts: object, duckdb: str | None = None) -> Sql:
    """Fills a template with each dialect's parts. `duckdb` is its template where that differs."""
    both = [part if isinstance(part, Sql) else Sql(str(part), str(part)) for part in parts]
    return Sql(template.format(*(p.ottla for p in both)), (duckdb or template).format(*(p.duckdb for p in both)))


def joined(parts: list[Sql]) -> Sql:
    return sql(", ".join(["{}"] * len(parts)), *parts)


def quote(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


class Case:
    """One seed's records and query.

    DuckDB reads the table `arrivals`, in which `position` is the order of arrival. Output columns whose names begin
    with `approx` are rounded differently by the two engines, and all others must be equal.
    """

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.random = r = random.Random(seed)
        self.kind = ["plain", "over", "window", "over"][seed % 4]
        self.format = r.choice(["jsonl", "csv", "parquet"])
        self.declared = r.random() < 0.5
        # With a lateness, records are processed in file order. Without one, the backtest sorts them.
        self.lateness = r.choice([None, None, 0, 2000, 10_000, 600_000])
        self.ttl = r.choice([86_400_000, 86_400_000, 8000])
        self.rows = self.records(r.choice([1, 30, 80, 200]))
        self.where = self.boolean(2) if r.random() < 0.4 else sql("TRUE")
        self.query: Sql = getattr(self, self.kind)()

    def records(self, count: int) -> list[dict[str, Any]]:
        r = self.random
        nulls, step, jitter = r.choice([0, 0.1, 0.4]), r.choice([1, 500, 1000]), r.choice([0, 0, 3, 20])
        rows, clock = [], START
        for number in range(count):
            clock += step * r.choice([0, 0, 1, 1, 2, 5, 11])
            row = {
                "k": r.choice(["a", "a", "b", "c"]),
                "g": r.randint(0, 2),
                "i": r.randint(-9, 9),
                "j": r.choice([0, 1, 2, 3, 100, -1000, r.randint(-99_999, 99_999)]),
                "m": Decimal(r.choice([0, 50, 250, 49_900, r.randint(-99_999, 999_999)])).scaleb(-2),
                "r": Decimal(r.choice([500, 2500, 1005, r.randint(-9999, 9999)])).scaleb(-3),
                # Sums and products of quarters are exact.
                "f": r.randint(-40, 40) / 4,
                "s": r.choice(WORDS),
                "b": r.random() < 0.5,
            }
            row = {name: None if r.random() < nulls else value for name, value in row.items()}
            rows.append({"id": number, **row, "ts": clock - step * r.randint(0, jitter)})
        return rows

    def value(self, kind: str, depth: int) -> Sql:
        """A random expression of a type."""
        r = self.random
        if depth <= 0 or r.random() < 0.15:
            return sql(r.choice(BY_TYPE[kind])) if r.random() < 0.75 else self.literal(kind)
        if r.random() < 0.8:
            operation: Sql = getattr(self, kind)(depth - 1)
            return operation
        a, b, test = self.value(kind, depth - 1), self.value(kind, depth - 1), self.boolean(depth - 1)
        return r.choice([
            sql("CASE WHEN {} THEN {} ELSE {} END", test, a, b),
            sql("CASE WHEN {} THEN {} END", test, a),
            sql("CASE g WHEN 0 THEN {} WHEN 1 THEN {} END", a, b),
            sql("IF({}, {}, {})", test, a, b),
            sql("COALESCE({}, {})", a, b),
            sql("NULLIF({}, {})", a, b),
            # DuckDB ignores a NULL argument of these.
            *(sql(f"{name}({{0}}, {{1}})", a, b,
                  duckdb=f"CASE WHEN ({{0}}) IS NOT NULL AND ({{1}}) IS NOT NULL THEN {name}({{0}}, {{1}}) END")
              for name in ["GREATEST", "LEAST"]),
        ])  # fmt: skip

    def literal(self, kind: str) -> Sql:
        r = self.random
        if kind == "integer":
            return sql("({})", r.randint(-5, 12), duckdb="({})::BIGINT")
        if kind == "decimal":
            return sql("({})", r.choice(["0.5", "2.50", "-1.25", "499.00", "0.005"]))
        if kind == "double":
            return sql("CAST({} AS DOUBLE)", r.randint(-8, 8) / 4)
        if kind == "time":
            return sql("TIMESTAMP '2026-01-01 00:00:{:0>2}'", r.randint(0, 59))
        return sql("{}", quote(r.choice(WORDS)) if kind == "text" else r.choice(["TRUE", "FALSE"]))

    def arithmetic(self, kind: str, other: str, depth: int) -> Sql:
        r = self.random
        a, b = self.value(kind, depth), self.value(r.choice([kind, other]), depth)
        # One factor is a leaf, which keeps products far from overflow.
        return r.choice([
            sql("({} + {})", a, b), sql("({} - {})", b, a), sql("(-({}))", a), sql("ABS({})", a),
            sql("({} * {})", a, r.choice([sql("i"), self.literal(kind)])),
        ])  # fmt: skip

    def integer(self, depth: int) -> Sql:
        r = self.random
        if r.random() < 0.5:
            return self.arithmetic("integer", "integer", depth)
        a, b, text = self.value("integer", depth), self.value("integer", depth), self.value("text", depth)
        unit = r.choice(["YEAR", "MONTH", "DAY", "HOUR", "MINUTE", "SECOND"])
        return r.choice([
            sql("MOD({}, NULLIF({}, 0))", a, b),
            sql("(CAST({} AS BIGINT) / CAST(NULLIF({}, 0) AS BIGINT))", a, b, duckdb="({} // NULLIF({}, 0))"),
            sql("CHAR_LENGTH({})", text),
            sql("POSITION('b' IN {})", text),
            sql("CAST({} AS BIGINT)", self.value("decimal", depth), duckdb="TRUNC({})::BIGINT"),
            sql("EXTRACT({} FROM {})", unit, self.value("time", depth)),
        ])  # fmt: skip

    def decimal(self, depth: int) -> Sql:
        r = self.random
        if r.random() < 0.6:
            return self.arithmetic("decimal", "integer", depth)
        a = self.value("decimal", depth)
        return r.choice([
            sql("ROUND({}, {})", a, r.randint(0, 2)), sql("FLOOR({})", a), sql("CEIL({})", a),
            sql("CAST({} AS DECIMAL(20, {}))", a, r.randint(0, 4)),
            sql("CAST({} AS DECIMAL(20, 1))", self.value("integer", depth)),
        ])  # fmt: skip

    def double(self, depth: int) -> Sql:
        return self.arithmetic("double", "integer", depth)

    def text(self, depth: int) -> Sql:
        r = self.random
        a, b = self.value("text", depth), self.value("text", depth)
        return r.choice([
            sql("UPPER({})", a), sql("LOWER({})", a), sql("({} || {})", a, b),
            sql("CONCAT({}, {})", a, b, duckdb="({} || {})"),
            sql("TRIM(' ' || {} || '  ')", a),
            sql("SUBSTRING({}, {}, {})", a, r.randint(1, 4), r.randint(0, 3)),
            sql("REPLACE({}, 'a', {})", a, b),
            sql("CAST({} AS STRING)", sql(r.choice(["i", "j"]))),
        ])  # fmt: skip

    def time(self, depth: int) -> Sql:
        r = self.random
        a, unit = self.value("time", depth), r.choice(["SECOND", "MINUTE", "HOUR", "DAY"])
        return r.choice([
            sql("({} {} INTERVAL '{}' {})", a, r.choice("+-"), r.randint(0, 70), unit),
            sql("FLOOR({0} TO {1})", a, unit, duckdb="date_trunc('{1}', {0})"),
            sql("TIMESTAMPADD(MONTH, {1}, {0})", a, r.randint(-14, 14), duckdb="({0} + to_months({1}))"),
        ])  # fmt: skip

    def boolean(self, depth: int) -> Sql:
        r = self.random
        kinds = r.choice([["integer", "decimal"], ["integer"], ["decimal"], ["double", "integer"], ["text"], ["time"]])
        a, b, c = (self.value(r.choice(kinds), depth) for _ in range(3))
        p, q, negate = self.value("boolean", depth), self.value("boolean", depth), r.choice(["", "NOT "])
        pattern = quote(r.choice(["a%", "%b%", "_b", "%", "__", "K_ln", "%c"]))
        return r.choice([
            *[sql("({} {} {})", a, r.choice(COMPARISONS), b)] * 4,
            sql("({} AND {})", p, q), sql("({} OR {})", p, q), sql("(NOT {})", p),
            sql("({} IS {}NULL)", a, negate),
            sql("({} IS {}{})", p, negate, r.choice(["TRUE", "FALSE"])),
            sql("({} IS {}DISTINCT FROM {})", a, negate, b),
            sql("({} {}BETWEEN {} AND {})", a, negate, b, c),
            sql("({} {}IN ({}, {}))", a, negate, b, c),
            sql("({} {}LIKE {})", self.value("text", depth), negate, pattern),
        ])  # fmt: skip

    def any_value(self, depth: int) -> Sql:
        return self.value(self.random.choice(list(BY_TYPE)), depth)

    def plain(self) -> Sql:
        items = [sql("{} AS c{}", self.any_value(3), n) for n in range(8)]
        quotient = sql("CAST({} AS DECIMAL(18, 3)) / NULLIF(r, 0) AS approx0", self.value("decimal", 1))
        root = sql("SQRT(ABS({})) AS approx1", self.value("double", 1))
        select = joined([sql("id"), *items, quotient, root])
        return sql("SELECT {} FROM t WHERE {}", select, self.where, duckdb="SELECT {} FROM arrivals WHERE {}")

    def aggregate(self, number: int) -> tuple[Sql, str]:
        """A call and the name of its result."""
        r = self.random
        name = r.choice(["COUNT", "COUNT", "SUM", "SUM", "MIN", "MAX", "AVG", "STDDEV_POP", "STDDEV_SAMP", "VAR_SAMP"])
        is_exact = name in ("COUNT", "SUM", "MIN", "MAX")
        kinds = list(BY_TYPE) if name in ("COUNT", "MIN", "MAX") else ["decimal", "double"] + ["integer"] * is_exact
        argument = self.value(r.choice(kinds), 1)
        if not is_exact:
            argument = sql("CAST({} AS {})", argument, r.choice(["DOUBLE", "DECIMAL(20, 6)"]))
        is_distinct = name in ("COUNT", "MIN", "MAX") and r.random() < 0.5
        call = sql("{}({}{})", name, "DISTINCT " if is_distinct else "", argument)
        if name == "COUNT" and r.random() < 0.4:
            call = sql("COUNT(*)")
        if r.random() < 0.3:
            call = sql("{} FILTER (WHERE {})", call, self.boolean(1))
        return call, f"{'c' if is_exact else 'approx'}{number}"

    def events(self) -> str:
        """DuckDB's table of the records that pass the filter and are not late."""
        lateness = self.lateness or 0
        return f"""WITH marked AS (
            SELECT *, max(ms) OVER (ORDER BY position ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS greatest
            FROM arrivals),
        events AS (SELECT * FROM marked WHERE ({self.where.duckdb}) AND coalesce(ms >= greatest - {lateness}, true))"""

    def over(self) -> Sql:
        r = self.random
        keys = r.choice([["k"], ["k"], ["k", "g"], ["m"], []])
        order = (f"PARTITION BY {', '.join(keys)} " if keys else "") + "ORDER BY ts"
        same_key = "".join(f" AND e.{key} IS NOT DISTINCT FROM p.{key}" for key in keys)
        # An event sees the arrivals of its key up to itself that are not later in time. `back` is 0 for itself.
        pairs = f"""pairs AS (
            SELECT p.*, e.id AS event, e.ms - p.ms AS age,
                row_number() OVER (PARTITION BY e.id ORDER BY p.ms DESC, p.position DESC) - 1 AS back
            FROM events e JOIN events p ON p.position <= e.position AND p.ms <= e.ms{same_key})"""
        items = [sql("id")]
        for number in range(r.randint(1, 5)):
            items.append(self.over_call(number, order))
        outer = r.choice(["TRUE", "TRUE", "MOD(id, 3) <> 0"])
        select = joined(items)
        return Sql(
            f"SELECT * FROM (SELECT {select.ottla} FROM t WHERE {self.where.ottla}) WHERE {outer}",
            f"{self.events()}, {pairs} SELECT {select.duckdb} FROM events e WHERE {outer}",
        )

    def over_call(self, number: int, order: str) -> Sql:
        r = self.random
        frame = r.choice(["RANGE", "RANGE", "ROWS", "LAG"])
        if frame == "LAG":
            kind, back = r.choice(list(BY_TYPE)), r.randint(1, 3)
            default = self.literal(kind) if r.random() < 0.3 else None
            value = self.value(kind, 1)
            arguments = joined([value, sql("{}", back)] + ([default] if default else []))
            earlier = f"FROM pairs WHERE event = e.id AND back = {back} AND age <= {self.ttl}"
            otherwise = default.duckdb if default else "NULL"
            result = f"CASE WHEN count(*) = 0 THEN {otherwise} ELSE first({value.duckdb}) END"
            return Sql(
                f"LAG({arguments.ottla}) OVER ({order}) AS c{number}",
                f"(SELECT {result} {earlier}) AS c{number}",
            )
        call, name = self.aggregate(number)
        start = r.choice([1, 2, 5, 30])
        end = r.choice([0, 0, 0, 1, start])
        bound = "INTERVAL '{}' SECOND PRECEDING" if frame == "RANGE" else "{} PRECEDING"
        bounds = f"{bound.format(start)} AND {bound.format(end) if end else 'CURRENT ROW'}"
        within = f"back BETWEEN {end} AND {start} AND age <= {self.ttl}"
        if frame == "RANGE":
            within = f"age BETWEEN {end * 1000} AND {start * 1000}"
        return Sql(
            f"{call.ottla} OVER ({order} {frame} BETWEEN {bounds}) AS {name}",
            f"(SELECT {call.duckdb} FROM pairs WHERE event = e.id AND {within}) AS {name}",
        )

    def window(self) -> Sql:
        r = self.random
        keys = r.choice([["k"], ["k", "g"], ["b"], []])
        slide = r.choice([1, 2, 7, 60])
        size = slide * r.choice([1, 1, 2, 5])
        offset = r.choice([0, 0, r.randrange(slide)])
        lengths = ([slide] if size != slide else []) + [size] + ([offset] if offset else [])
        intervals = ", ".join(f"INTERVAL '{length}' SECOND(3)" for length in lengths)
        source = f"TABLE({'TUMBLE' if size == slide else 'HOP'}(TABLE t, DESCRIPTOR(ts), {intervals}))"
        start = f"ms - (ms - {offset * 1000}) % {slide * 1000} - n * {slide * 1000}"
        assigned = f"""assigned AS (
            SELECT *, epoch_ms({start}) AS window_start, epoch_ms({start} + {size * 1000}) AS window_end
            FROM events, range({size // slide}) AS hops(n))"""
        group = ", ".join(["window_start", "window_end", *keys])
        calls = joined([sql("{} AS {}", *self.aggregate(number)) for number in range(r.randint(1, 5))])
        rest = f"GROUP BY {group}" + r.choice(["", "", " HAVING COUNT(*) > 1", " HAVING SUM(m) > 2.5"])
        return Sql(
            f"SELECT {group}, {calls.ottla} FROM {source} WHERE {self.where.ottla} {rest}",
            f"{self.events()}, {assigned} SELECT {group}, {calls.duckdb} FROM assigned {rest}",
        )
