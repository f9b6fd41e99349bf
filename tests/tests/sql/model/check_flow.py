"""Compares what a flow has written with the result for its sorted inputs, less the records in its late topic."""

import collections
import itertools
import json
from collections.abc import Iterator

import duckdb
from check import Identity, is_replayed, lacks_events, late_times, notice_ms, parse, variants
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
        self.unmatched = late_times(topics, rule)
        records = [
            (at, partition, table, offset, key, value)
            for table, topic in zip("ab", scenario.inputs, strict=False)
            for partition, offset, at, key, value in topics[topic]
        ]
        self.inputs: list[Json] = []
        for place, (at, partition, table, offset, key, value) in enumerate(sorted(records)):
            late_at = self.unmatched[key, value].pop() if self.unmatched[key, value] else None
            row = parse(value) if value else json.loads(key) | {"ts": at}
            row |= {"table": table, "place": place, "partition": partition, "offset": offset, "at": at}
            self.inputs.append(row | {"late": late_at is not None, "late_at": late_at})
        self.inputs.sort(key=lambda row: row["ts"])
        # When the rule begins to read other tables, or gets another number of stages.
        edits = itertools.pairwise(zip(rule.versions, self.flows, strict=True))
        self.reshaped = [at for (_, old), ((at, _), new) in edits if old.sources != new.sources]
        # The repartition topic of the former inputs can have spare partitions, which an added one puts to use.
        self.reshaped += [scenario.grown_at] * bool(self.reshaped)

    def expect(self, flow: Flow, events: list[Json]) -> dict[Identity, Json]:
        a, b = ([row for row in events if row["table"] == table] for table in "ab")
        if self.kind in SEQUENCES:
            cards = [[row for row in a if row["card"] == card] for card in {row["card"] for row in a}]
            if self.kind == "deduplication":
                a = [row for card in cards for row in firsts(card, flow.millis)]
            else:
                a = [row for card in cards for row in matches(card, flow.millis, self.kind != "pattern")]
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
        for record in filter(self.unmatched.get, self.unmatched):
            yield f"the late topic has a changed or repeated record: {record}"
        for row in self.inputs:
            row["guaranteed"] = row["id"] in guaranteed
            self.counts.update(records=1, guaranteed=row["guaranteed"], late=row["late"])
            # The rule has moved on while it did not read this table.
            was_unread = row["table"] == "b" and any("b" not in flow.tables for flow in self.flows)
            if row["late"] and row["guaranteed"] and not was_unread:
                yield f"late within the guarantee: {row}"
        expected = [self.expect(flow, [row for row in self.inputs if not row["late"]]) for flow in self.flows]
        found: dict[Identity, list[Json]] = collections.defaultdict(list)
        for row in self.outputs:
            found[identity(row)].append(row)
        missing: list[Json | None] = [None]
        for key in sorted(found.keys() | expected[0].keys()):
            self.counts.update(["rows", f"rows of {self.kind}"])
            yield from self.repeats(found[key])
            for written in found[key] or missing:
                problem = self.compare(written, [rows.get(key) for rows in expected])
                if problem is None or self.is_explained(key, written):
                    continue
                if reason := self.exemption(key[2], key[3], written):
                    self.counts.update([f"exempt: {reason}", f"exempt rows of {self.kind}"])
                else:
                    yield problem

    def repeats(self, rows: list[Json]) -> Iterator[str]:
        """After an edit of its inputs or stages, a rule writes the rows after its lowest watermark again."""
        for earlier, later in itertools.pairwise(sorted(rows, key=lambda row: row["written"])):
            window = range(earlier["written"] - notice_ms(self.scenario), later["written"] + 1)
            if any(at in window for at in self.reshaped):
                self.counts["repeated by an edit of the inputs or stages"] += 1
            else:
                yield f"repeated: {later}"

    def compare(self, row: Json | None, versions: list[Json | None]) -> str | None:
        """A written row must fit its version of the statement. A row is missing if every version raises it."""
        if row is None:
            return f"missing: {versions[-1]}" if all(version and version["alerts"] for version in versions) else None
        wanted = versions[row["v"]]
        if wanted is None:
            return f"unexpected: {row}"
        if self.flows[row["v"]].is_on_arrival and self.is_unordered(row) and lacks_events(row, wanted):
            wanted = wanted | {"n": row["n"], "x": row["x"]}
        return None if wanted.items() <= (row | {"alerts": True}).items() else f"wrong: {row} instead of {wanted}"

    def is_unordered(self, row: Json) -> bool:
        """Whether an event of the row's frame can arrive after its own."""
        frame = [it for it in self.read(row["card"], row["ts"]) if row["ts"] - self.millis <= it["ts"] <= row["ts"]]
        (own,) = (event for event in frame if event["id"] == row["id"])
        return any(event["partition"] != own["partition"] or event["offset"] > own["offset"] for event in frame)

    def read(self, card: str, ts: int) -> list[Json]:
        """The records on which a row can depend."""
        first = -NEVER if self.kind in UNBOUNDED else ts - 3 * self.millis
        near = [row for row in self.inputs if first <= row["ts"] <= ts + self.millis]
        return [row for row in near if row["card"] == card or self.kind in ACROSS_CARDS]

    def doubt(self, record: Json, row: Json | None) -> str | None:
        """Why the late topic does not tell whether a row has read this record."""
        if is_replayed(self.scenario, self.rule, record, row):
            if record["late"]:
                return "a rebuild reads the records that were late"
            if not record["guaranteed"]:
                return "a rebuild can find a record late that was not"
        if record["late"] and self.kind == "CUMULATE over UNNEST":
            return "a late record counts in the CUMULATE windows that are still open"
        if record["late"] and self.kind == "versioned join" and record["table"] == "b":
            return "a late version applies to later rows"
        return None

    def is_explained(self, key: Identity, row: Json | None) -> bool:
        """Whether the row, or its absence, is exact for some choice of the doubtful records."""
        doubts = [(record, doubt) for record in self.read(*key[2:]) if (doubt := self.doubt(record, row))]
        for events in variants(self.inputs, [record for record, _ in doubts]):
            if self.compare(row, [self.expect(flow, events).get(key) for flow in self.flows]) is None:
                self.counts[f"explained: {doubts[0][1]}"] += 1
                return True
        return False

    def exemption(self, card: str, ts: int, row: Json | None) -> str | None:
        """Why a row has no single right value."""
        rebuilds = [at for at in self.rule.rebuilds if not row or at <= row["written"]]
        if self.kind in ("pattern", "deduplication") and rebuilds:
            # No gap of the duration separates these events.
            start = ts
            for event in reversed(self.inputs):
                if event["card"] == card and start - self.millis < event["ts"] < start:
                    start = event["ts"]
            if start < ts and start + 8 * self.millis < rebuilds[-1] + notice_ms(self.scenario):
                return "a rebuild follows a chain of matches or repeats for eight of its periods"
        return None
