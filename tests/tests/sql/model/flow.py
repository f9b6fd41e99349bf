"""One version of a rule with several stages or inputs, as a Flink script and as SQL for DuckDB."""

import dataclasses

from statement import Statement, interval

JOINS = {"inner join": "INNER", "left join": "LEFT", "full join": "FULL"}
ONE_INPUT = (
    "several keys",
    "TUMBLE over OVER",
    "SESSION over OVER",
    "TUMBLE over SESSION",
    "CUMULATE over UNNEST",
    "self join",
    "window Top-N",
)
# check_flow.py computes these without DuckDB.
SEQUENCES = ("overlapping pattern", "pattern", "deduplication")
TWO_INPUTS = (*JOINS, "window over a join", "window join", "versioned join", "union", "changing inputs")
FLOWS = (*ONE_INPUT, *SEQUENCES, *TWO_INPUTS)
# What a rule with changing inputs reads. Each letter is a table. The first two have one stage.
SOURCES = ("a", "a on arrival", "aa", "ab", "ba")

COLUMNS = "id, other, card, shop, amount, ts, n, x"
FIELDS = "id BIGINT, card STRING, shop BIGINT, amount BIGINT, note STRING, ts TIMESTAMP(3)"


@dataclasses.dataclass(frozen=True)
class Flow(Statement):
    """It reads the tables `a` and `b`. The views `l` and `r` add the argument as `arg`."""

    topics: tuple[str, str] = ("", "")
    sources: str = "ab"

    @property
    def is_on_arrival(self) -> bool:
        return self.sources == "a on arrival"

    @property
    def tables(self) -> str:
        """The inputs, in the order of their first use."""
        if self.kind == "changing inputs":
            return "".join(dict.fromkeys(self.sources.split()[0]))
        return "ab" if self.kind in TWO_INPUTS else "a"

    @property
    def inputs(self) -> list[str]:
        return [self.topics["ab".index(table)] for table in self.tables]

    def span(self, millis: int, is_ottla: bool) -> str:
        return interval(millis) if is_ottla else str(millis)

    def tumble(self, table: str, is_ottla: bool) -> str:
        if is_ottla:
            return f"TUMBLE(TABLE {table}, DESCRIPTOR(ts), {interval(self.millis)})"
        return (
            f"(SELECT *, ts - ts % {self.millis} AS window_start, window_start + {self.millis} window_end FROM {table})"
        )

    def cumulate(self, table: str, is_ottla: bool) -> str:
        step, size = self.millis // 2, self.millis
        if is_ottla:
            return f"CUMULATE(TABLE {table}, DESCRIPTOR(ts), {interval(step)}, {interval(size)})"
        bounds = f"ts - ts % {size} AS window_start, window_start + passed AS window_end"
        return f"(SELECT *, {bounds} FROM {table}, (VALUES ({step}), ({size})) steps(passed) WHERE ts < window_end)"

    def session(self, table: str, is_ottla: bool) -> str:
        if is_ottla:
            return f"SESSION(TABLE {table} PARTITION BY card, DESCRIPTOR(ts), {interval(self.millis)})"
        order, session = "PARTITION BY card ORDER BY ts, id", "PARTITION BY card, session"
        return f"""(
            SELECT *, MIN(ts) OVER ({session}) window_start, MAX(ts) OVER ({session}) + {self.millis} window_end
            FROM (SELECT *, COUNT(*) FILTER (gap > {self.millis}) OVER ({order}) AS session
                  FROM (SELECT *, ts - LAG(ts) OVER ({order}) AS gap FROM {table})))"""

    def query(self, is_ottla: bool) -> str:
        """Defines `result`, which has COLUMNS."""
        whole, half = self.span(self.millis, is_ottla), self.span(self.millis // 2, is_ottla)
        own = "l.id, l.card, l.shop, l.amount"
        pair = "COALESCE(r.id, -1) AS other, l.amount + COALESCE(r.amount, 0) AS n, l.arg AS x"
        near = f"l.card = r.card AND r.ts BETWEEN l.ts - {half} AND l.ts + {whole} AND r.amount <> l.amount"

        def over(key: str) -> str:
            return f"OVER (PARTITION BY {key} ORDER BY ts RANGE BETWEEN {whole} PRECEDING AND CURRENT ROW)"

        def grouped(source: str) -> str:
            return f"""SELECT MAX(id) AS id, -2 AS other, card, MAX(shop) AS shop, MIN(amount) AS amount,
                window_end AS ts, COUNT(*) AS n, SUM(arg) AS x FROM {source} GROUP BY card, window_start, window_end"""

        summed = first = ""
        match self.kind:
            case "several keys":
                calls = f"COUNT(*) {over('card')} AS n, SUM(arg) {over('shop')} AS x"
                last = f"SELECT {own}, ts, -1 AS other, {calls} FROM l"
            case "TUMBLE over OVER" | "SESSION over OVER":
                first = f"SELECT {own}, ts, SUM(arg) {over('card')} AS arg FROM l"
                last = grouped((self.tumble if self.kind.startswith("TUMBLE") else self.session)("stage", is_ottla))
            case "TUMBLE over SESSION":
                summed = f"summed AS (SELECT {own}, ts, SUM(arg) {over('card')} AS arg FROM l), "
                first = grouped(self.session("summed", is_ottla)).replace(" AS x ", " AS arg ")
                last = grouped(self.tumble("stage", is_ottla))
            case "CUMULATE over UNNEST":
                first = f"SELECT {own}, ts, e AS arg FROM l CROSS JOIN UNNEST(ARRAY[arg, shop]) AS t(e)"
                last = grouped(self.cumulate("stage", is_ottla))
            case "self join":
                long_notes = " AND l.note <> r.note" * self.has_extra
                last = f"SELECT {own}, l.ts, {pair} FROM l JOIN l AS r ON {near}{long_notes}"
            case "window Top-N":
                rank = "ROW_NUMBER() OVER (PARTITION BY shop, window_start, window_end ORDER BY amount DESC, id)"
                first = f"SELECT *, {rank} AS n FROM {self.tumble('l', is_ottla)}"
                last = f"SELECT {own}, window_end AS ts, -1 AS other, n, arg AS x FROM stage AS l WHERE n <= 3"
            case "overlapping pattern" | "pattern":
                last = f"""SELECT * FROM l MATCH_RECOGNIZE (PARTITION BY card ORDER BY ts
                    MEASURES A.id AS id, C.id AS other, A.shop AS shop, A.amount AS amount, MATCH_ROWTIME() AS ts,
                        COUNT(B.id) + 1 AS n, A.arg AS x
                    AFTER MATCH SKIP {"PAST LAST ROW" if self.kind == "pattern" else "TO NEXT ROW"}
                    PATTERN (A B* C) WITHIN {whole} DEFINE A AS A.amount > 2, B AS B.amount < 5, C AS C.amount >= 5)"""
            case "deduplication":
                first = "SELECT *, ROW_NUMBER() OVER (PARTITION BY card ORDER BY ts) AS place FROM l"
                last = f"SELECT {own}, ts, -1 AS other, amount AS n, arg AS x FROM stage AS l WHERE place = 1"
            case "inner join" | "left join":
                last = f"SELECT {own}, l.ts, {pair} FROM l {JOINS[self.kind]} JOIN r ON {near}"
            case "full join":
                either = ", ".join(
                    f"COALESCE(l.{name}, r.{name}) AS {name}" for name in ("card", "shop", "amount", "ts")
                )
                ids = "COALESCE(l.id, -1) AS id, COALESCE(r.id, -1) AS other"
                values = "COALESCE(r.amount, 2) AS n, COALESCE(l.arg, 0) AS x"
                last = f"SELECT {ids}, {either}, {values} FROM l FULL JOIN r ON {near}"
            case "window over a join":
                first = f"SELECT {own}, l.ts, l.arg + COALESCE(r.amount, 0) AS arg FROM l LEFT JOIN r ON {near}"
                last = grouped(self.tumble("stage", is_ottla))
            case "window join":
                left, right = (f"(SELECT * FROM {self.tumble(table, is_ottla)}) AS {table}" for table in "lr")
                same = " AND ".join(f"l.{name} = r.{name}" for name in ("card", "window_start", "window_end"))
                last = f"SELECT {own}, l.window_end AS ts, {pair} FROM {left} LEFT JOIN {right} ON {same}"
            case "versioned join" if is_ottla:
                last = (
                    f"SELECT {own}, l.ts, {pair} FROM l LEFT JOIN b FOR SYSTEM_TIME AS OF l.ts AS r ON l.card = r.card"
                )
            case "versioned join":
                # A tombstone has no amount.
                first = """SELECT card, ts, amount, IF(amount IS NULL, NULL, id) AS id FROM b
                    QUALIFY ROW_NUMBER() OVER (PARTITION BY card, ts ORDER BY place DESC) = 1"""
                last = f"SELECT {own}, l.ts, {pair} FROM l ASOF LEFT JOIN stage r ON l.card = r.card AND l.ts >= r.ts"
            case "union":
                direct = "SELECT id, -1 AS other, card, shop, amount, ts, amount AS n, arg AS x FROM l WHERE amount > 2"
                last = f"{direct} UNION ALL {grouped(self.tumble('r', is_ottla))}"
            case _:
                tables = self.sources.split()[0].replace("a", "l").replace("b", "r")
                parts = ["l WHERE amount < 5", "l WHERE amount >= 5"] if tables == "ll" else list(tables)
                first = " UNION ALL ".join(f"SELECT id, card, shop, amount, ts, arg FROM {part}" for part in parts)
                calls = f"COUNT(*) {over('card')} AS n, SUM(arg) {over('card')} AS x"
                last = f"SELECT {own}, ts, -1 AS other, {calls} FROM stage AS l"
        return summed + f"stage AS ({first}), " * bool(first) + f"result AS ({last})"

    def view(self, table: str) -> str:
        return f"{'lr'['ab'.index(table)]} AS (SELECT *, {self.argument} AS arg FROM {table})"

    def for_ottla(self, output: str) -> str:
        script = f"SET 'table.exec.state.ttl' = '{self.millis}';" * (self.kind == "deduplication")
        views = []
        for table, topic in zip(self.tables, self.inputs, strict=True):
            is_versioned = table == "b" and self.kind == "versioned join"
            script += f"""CREATE TABLE {table} ({FIELDS}, WATERMARK FOR ts AS ts
                {", PRIMARY KEY (card) NOT ENFORCED" * is_versioned})
                WITH ('connector' = '{"upsert-" * is_versioned}kafka', 'topic' = '{topic}');"""
            views += [self.view(table)] * (not is_versioned)
        where = f" WHERE {self.where()}" * (self.condition != "no condition")
        select = f"SELECT {self.version} AS v, {COLUMNS} FROM result{where}"
        return f"{script} INSERT INTO {output} WITH {', '.join(views)}, {self.query(is_ottla=True)} {select}"

    def for_duckdb(self) -> str:
        """Continues a WITH clause that has `a` and `b`. For a kind in SEQUENCES, `a` has the rows of the result."""
        result = "result AS (FROM l)" if self.kind in SEQUENCES else self.query(is_ottla=False)
        columns = COLUMNS.replace(" x", " arg AS x") if self.kind in SEQUENCES else COLUMNS
        select = f"SELECT *, {self.where()} AS alerts FROM (SELECT {columns} FROM result)"
        return f", {self.view('a')}, {self.view('b')}, {result} {select}"
