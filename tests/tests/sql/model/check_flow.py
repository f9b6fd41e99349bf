"""Compares what a flow has written with the result for its sorted inputs, less the records in its late topic."""

import collections
import itertools
import json
from collections.abc import Iterator

import duckdb
from check import Identity, notice_ms, parse
from flow import SEQUENCES, Flow
from scenario import NEVER, Json, Rule, Scenario

TYPES = dict.fromkeys(("id", "other", "shop", "amount", "ts", "place", "n"), "BIGINT")
TYPES |= {"card": "VARCHAR", "note": "VARCHAR"}
# A row of these kinds reads the events of other cards.
ACROSS_CARDS = ("several keys", "window Top-N")
# A row of these kinds can depend on an event of any age.
UNBOUNDED = ("pattern", "deduplication", "versioned join", "SESSION over OVER", "TUMBLE over SESSION")


def identity(row: Json) -> Identity:
    return row["id"], row["other"], row["card"], row["ts"]


def matches(events: list[Json], within: int, overlaps: bool) -> Iterator[Json]:
    """Each `A B* C` in the events of one card."""
    resume = 0
    for start, first in enumerate(events):
        end = next((index for index in range(start + 1, len(events)) if events[index]["amount"] >= 5), None)
        if start >= resume and first["amount"] > 2 and end and events[end]["ts"] - first["ts"] < within:
            yield first | {"other": events[end]["id"], "ts": events[end]["ts"], "n": end - start}
            resume = 0 if overlaps else end + 1


def firsts(events: list[Json], ttl: int) -> Iterator[Json]:
    expires = -NEVER
    for event in events:
        if event["ts"] >= expires:
            expires = event["ts"] + ttl
            yield event | {"other": -1, "n": event["amount"]}


class FlowCheck:
    def __init__(self, database: duckdb.DuckDBPyConnection, scenario: Scenario, rule: Rule, topics: Json) -> None:
        self.database, self.scenario, self.rule = database, scenario, rule
        self.flows = [flow for _, flow in rule.versions if isinstance(flow, Flow)]
        self.kind, self.millis = self.flows[-1].kind, self.flows[-1].millis
        self.counts: collections.Counter[str] = collections.Counter()
        self.outputs = [parse(value) | {"written": at} for _, _, at, _, value in topics[f"{rule.name}_out"]]
        self.unmatched = collections.Counter((key, value) for *_, key, value in topics[f"{rule.name}_late"])
        records = [
            (at, partition, table, offset, key, value)
            for table, topic in zip("ab", scenario.inputs, strict=False)
            for partition, offset, at, key, value in topics[topic]
        ]
        self.inputs: list[Json] = []
        for place, (at, _, table, _, key, value) in enumerate(sorted(records)):
            is_late = self.unmatched[key, value] > 0
            self.unmatched[key, value] -= is_late
            row = parse(value) if value else json.loads(key) | {"ts": at}
            self.inputs.append(row | {"table": table, "place": place, "late": is_late})
        self.inputs.sort(key=lambda row: row["ts"])
        # When the rule begins to read other tables, or gets another number of stages.
        edits = itertools.pairwise(zip(rule.versions, self.flows, strict=True))
        self.reshaped = [at for (_, old), ((at, _), new) in edits if old.sources != new.sources]
        # The repartition topic of the former inputs can have spare partitions, which an added one puts to use.
        self.reshaped += [scenario.grown_at] * bool(self.reshaped)

    def expect(self, flow: Flow) -> dict[Identity, Json]:
        a, b = ([row for row in self.inputs if row["table"] == table and not row["late"]] for table in "ab")
        if self.kind in SEQUENCES:
            cards = [[row for row in a if row["card"] == card] for card in {row["card"] for row in a}]
            if self.kind == "deduplication":
                a = [row for events in cards for row in firsts(events, flow.millis)]
            else:
                a = [row for events in cards for row in matches(events, flow.millis, self.kind != "pattern")]
        types = TYPES if self.kind in SEQUENCES else {name: TYPES[name] for name in TYPES.keys() - {"n", "other"}}
        tables = ", ".join(
            f"{name} AS (SELECT unnest(from_json('{json.dumps(rows)}', '{json.dumps([types])}'), recursive := true))"
            for name, rows in (("a", a), ("b", b))
        )
        result = self.database.execute(f"WITH {tables} {flow.for_duckdb()}")
        names = [column[0] for column in result.description]
        rows = (dict(zip(names, values, strict=True)) for values in result.fetchall())
        return {identity(row): row for row in rows}

    def problems(self, guaranteed: set[int]) -> Iterator[str]:
        for record in +self.unmatched:
            yield f"the late topic has a changed or repeated record: {record}"
        for row in self.inputs:
            row["guaranteed"] = row["id"] in guaranteed
            self.counts.update(records=1, guaranteed=row["guaranteed"], late=row["late"])
            # The rule has moved on while it did not read this table.
            was_unread = row["table"] == "b" and any("b" not in flow.tables for flow in self.flows)
            if row["late"] and row["guaranteed"] and not was_unread:
                yield f"late within the guarantee: {row}"
        expected = [self.expect(flow) for flow in self.flows]
        found: dict[Identity, list[Json]] = collections.defaultdict(list)
        for row in self.outputs:
            found[identity(row)].append(row)
        for key in sorted(found.keys() | expected[0].keys()):
            self.counts.update(["rows", f"rows of {self.kind}"])
            problem = self.compare(found[key], [rows.get(key) for rows in expected])
            reason = problem and self.exemption(*key[2:])
            if reason:
                self.counts[f"exempt: {reason}"] += 1
            elif problem:
                yield problem

    def compare(self, rows: list[Json], versions: list[Json | None]) -> str | None:
        """A written row must fit its version of the statement. A row is missing if every version raises it."""
        if not rows:
            return f"missing: {versions[-1]}" if all(row and row["alerts"] for row in versions) else None
        for earlier, later in itertools.pairwise(sorted(rows, key=lambda row: row["written"])):
            window = range(earlier["written"] - notice_ms(self.scenario), later["written"] + 1)
            if not any(at in window for at in self.reshaped):
                return f"repeated: {later}"
            self.counts["repeated by an edit of the inputs or stages"] += 1
        for row in rows:
            wanted = versions[row["v"]]
            if wanted is None:
                return f"unexpected: {row}"
            if not self.flows[row["v"]].is_on_arrival and not wanted.items() <= (row | {"alerts": True}).items():
                return f"wrong: {row} instead of {wanted}"
        return None

    def exemption(self, card: str, ts: int) -> str | None:
        """Why a row has no single right value."""
        first = -NEVER if self.kind in UNBOUNDED else ts - 3 * self.millis
        read = [row for row in self.inputs if first <= row["ts"] <= ts + self.millis]
        read = [row for row in read if row["card"] == card or self.kind in ACROSS_CARDS]
        late = [row for row in read if row["late"]]
        if late and self.rule.rebuilds:
            return "a rebuild reads the records that were late"
        if self.rule.rebuilds and not all(row["guaranteed"] for row in read):
            return "a rebuild can find a record late that was not"
        if late and self.kind == "CUMULATE over UNNEST":
            return "a late record counts in the CUMULATE windows that are still open"
        if self.kind == "versioned join" and any(row["table"] == "b" for row in late):
            return "a late version applies to later rows"
        if self.kind in ("pattern", "deduplication") and self.rule.rebuilds:
            # No gap of the duration separates these events.
            start = ts
            for row in reversed(self.inputs):
                if row["card"] == card and start - self.millis < row["ts"] < start:
                    start = row["ts"]
            if start < ts and start + 8 * self.millis < self.rule.rebuilds[-1] + notice_ms(self.scenario):
                return "a rebuild follows a chain of matches or repeats for eight of its periods"
        return None
