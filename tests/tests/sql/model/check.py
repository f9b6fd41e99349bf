"""Compares what a rule has written with DuckDB's result for its sorted input, less the records in its late topic."""

import collections
import datetime
import functools
import itertools
import json
from collections.abc import Callable, Iterator
from typing import Any

import duckdb
from guarantee import notice_ms
from history import History
from scenario import Json, Rule, Scenario
from sessions import closings, runs
from statement import NEVER, WINDOWS

# A row's partition and offset, or a window's key, start and end. A session ends at its last event, whatever the gap.
Identity = tuple[Any, ...]
# The rows of a version.
Result = Callable[[int], dict[Identity, Json]]

COLUMNS = dict.fromkeys(("id", "shop", "amount", "ts", "tie", "_partition", "_offset"), "BIGINT")
COLUMNS |= {"card": "VARCHAR", "note": "VARCHAR"}


def parse(value: str) -> Json:
    row: Json = json.loads(value)
    for name in ("ts", "window_start", "window_end"):
        if isinstance(row.get(name), str):
            row[name] = round(datetime.datetime.fromisoformat(row[name]).timestamp() * 1000)
    return row


def place(row: Json) -> Identity:
    return row["_partition"], row["_offset"]


def query(database: duckdb.DuckDBPyConnection, tables: dict[str, tuple[list[Json], Json]], sql: str) -> list[Json]:
    """`sql` continues a WITH clause that has the tables, each with its rows and its columns' types."""
    definitions = ", ".join(
        f"{name} AS (SELECT unnest(from_json('{json.dumps(rows)}', '{json.dumps([types])}'), recursive := true))"
        for name, (rows, types) in tables.items()
    )
    result = database.execute(f"WITH {definitions} {sql}")
    names = [column[0] for column in result.description]
    return [dict(zip(names, values, strict=True)) for values in result.fetchall()]


def late_times(topics: Json, rule: Rule) -> dict[tuple[str, str], list[int]]:
    """When each record was written to the late topic."""
    times = collections.defaultdict(list)
    for *_, at, key, value in topics[f"{rule.name}_late"]:
        times[key, value].append(at)
    return times


def variants(inputs: list[Json], doubtful: list[Json]) -> Iterator[list[Json]]:
    """The records that are not late, with some of the doubtful ones added or removed.

    Of many, these are the late ones, the others, those that came first or last, one, and all but one.
    Then follow the late ones that came first, because a stage takes a key's late records until it has a final row.
    """
    ids = [id(row) for row in sorted(doubtful, key=lambda row: (row["at"], row["_offset"]))]
    few = 3 if len(ids) <= 7 else 1
    sizes = range(len(ids), 0, -1)
    choices = [tuple(id(row) for row in doubtful if row["late"] == is_late) for is_late in (True, False)]
    choices += [tuple(part) for size in sizes for part in (ids[:size], ids[-size:])]
    choices += (it for size in sizes if min(size, len(ids) - size) <= few for it in itertools.combinations(ids, size))
    late = [it for it in ids if it in choices[0]]
    choices += (tuple(late[:size]) for size in range(len(late)))
    for choice in filter(None, dict.fromkeys(choices)):
        yield [row for row in inputs if row["late"] == (id(row) in choice)]


def number_ties(events: list[Json], key: str) -> list[Json]:
    seen: collections.Counter[tuple[object, int]] = collections.Counter()
    for event in events:
        event["tie"] = seen[event[key], event["ts"]]
        seen[event[key], event["ts"]] += 1
    return events


def lacks_events(row: Json, wanted: Json) -> bool:
    """Whether COUNT and SUM of a RANGE frame are those of a part of its events. All arguments are positive."""
    return bool(0 < row["n"] < wanted["n"] and row["n"] <= row["x"] <= wanted["x"] - (wanted["n"] - row["n"]))


class Check:
    def __init__(self, database: duckdb.DuckDBPyConnection, scenario: Scenario, history: History, topics: Json) -> None:
        rule = history.rule
        self.database, self.scenario, self.rule, self.history = database, scenario, rule, history
        self.results: dict[tuple[object, ...], dict[Identity, Json]] = {}
        self.statements = [statement for _, statement in rule.versions]
        self.kind, self.key = self.statements[0].kind, self.statements[0].key
        self.counts: collections.Counter[str] = collections.Counter()
        self.outputs = [parse(value) | {"written": at} for _, _, at, _, value in topics[f"{rule.name}_out"]]
        self.unmatched = late_times(topics, rule)
        self.inputs: list[Json] = []
        for partition, offset, at, key, value in topics[rule.input]:
            late_at = self.unmatched[key, value].pop() if self.unmatched[key, value] else None
            row = parse(value) | {"_partition": partition, "_offset": offset, "at": at, "log": [rule.input, partition]}
            self.inputs.append(row | {"late": late_at is not None, "late_at": late_at})
        self.inputs.sort(key=lambda row: (row["ts"], row["at"], place(row)))
        self.by_place = {place(row): row for row in self.inputs}
        # By key, the records outside the guarantee.
        self.strays: dict[object, list[Json]] = collections.defaultdict(list)
        self.by_key: dict[object, list[Json]] = collections.defaultdict(list)
        for row in self.inputs:
            self.by_key[row[self.key]].append(row)

    def identity(self, row: Json) -> Identity:
        if self.kind not in WINDOWS:
            return place(row)
        gap = self.statements[row["v"]].millis * (self.kind == "SESSION")
        return row[self.key], row["window_start"], row["window_end"] - gap

    def in_charge(self, identity: Identity) -> list[int]:
        if self.kind in WINDOWS:
            key, start, end = identity
            records = [row for row in self.by_key[key] if start <= row["ts"] <= end]
        else:
            records = [self.by_place[identity]]
        return self.history.in_charge(min(min(row["ts"], row["at"]) for row in records))

    def expect(self, events: list[Json], version: int) -> dict[Identity, Json]:
        key, statement = (version, *map(id, events)), self.statements[version]
        if key not in self.results:
            rows = query(self.database, {"events": (number_ties(events, self.key), COLUMNS)}, statement.for_duckdb())
            self.results[key] = {self.identity(row): row for row in rows}
        return self.results[key]

    def problems(self, guaranteed: set[int]) -> Iterator[str]:
        for record in filter(self.unmatched.get, self.unmatched):
            yield f"the late topic has a changed or repeated record: {record}"
        for row in self.inputs:
            # A pair or a match of the first rule has a second record.
            row["guaranteed"] = {row["id"], row.get("other", -1)} - {-1, -2} <= guaranteed
            self.counts.update(records=1, guaranteed=row["guaranteed"], late=row["late"])
            if not row["guaranteed"]:
                self.strays[row[self.key]].append(row)
            elif row["late"]:
                yield f"late within the guarantee: {row}"
        used = [row for row in self.inputs if not row["late"]]
        expected = [self.expect(used, statement.version) for statement in self.statements]
        found: dict[Identity, Json] = {}
        unordered = self.unordered()
        for row in self.outputs:
            first = found.setdefault(self.identity(row), row)
            if first is row:
                continue
            if self.statements[first["v"]].is_on_arrival and self.loses_rows(first["written"], row["written"]):
                # A replay answers all rows from the first waiting one on, and does not know of unconfirmed alerts.
                self.counts["repeated by a rebuild without rows"] += 1
            else:
                yield f"repeated: {row}"
        for identity in sorted(set(found).union(*expected)):
            self.counts.update(["rows", f"rows of {self.kind}"])
            written, is_unordered = found.get(identity), identity in unordered
            self.counts["answered out of order"] += is_unordered and written is not None
            problem = self.compare(identity, written, expected.__getitem__, is_unordered)
            if problem is None or self.is_explained(identity, written, is_unordered):
                continue
            if is_unordered and written is None and self.is_final(self.by_place[identity]):
                self.counts["explained: format 1 stores no rows"] += 1
            else:
                yield problem

    def compare(self, identity: Identity, row: Json | None, result: Result, is_unordered: bool) -> str | None:
        """A written row must fit its version. A row is missing if every version that can have had it raises it."""
        if row is None:
            versions = [result(version).get(identity) for version in self.in_charge(identity)]
            return f"missing: {versions[-1]}" if all(version and version["alerts"] for version in versions) else None
        wanted, statement = result(row["v"]).get(identity), self.statements[row["v"]]
        if wanted is None:
            return f"unexpected: {row}"
        may_lack_events = is_unordered and (statement.is_on_arrival or self.may_be_open(self.by_place[place(row)]))
        if may_lack_events and (self.kind != "RANGE" or lacks_events(row, wanted)):
            # It was answered before an earlier event arrived, which can only raise `n`.
            wanted = wanted | {"x": row["x"], "n": min(row["n"], wanted["n"])}
            wanted["alerts"] |= statement.condition == "non-monotone condition"
        return None if wanted.items() <= (row | {"alerts": True}).items() else f"wrong: {row} instead of {wanted}"

    def loses_rows(self, after: int, before: int) -> bool:
        """Whether a rebuild in between cannot know which rows are written: the changelog is gone, or keys move."""
        moved_at = min(self.scenario.grown_at, self.scenario.spread_at)
        keys_move = moved_at < before and ("sql.key.field" in self.rule.keys or self.scenario.partitions == 1)
        times = self.history.rebuilds if keys_move and not self.rule.is_recorded else self.rule.deletions
        return any(after - notice_ms(self.scenario) < at < before for at in times)

    def may_be_open(self, row: Json) -> bool:
        """Whether a row may have been evaluated on arrival before an edit."""
        edits = itertools.pairwise(self.rule.versions)
        return any(old.is_on_arrival and row["at"] < at + notice_ms(self.scenario) for (_, old), (at, _) in edits)

    def is_final(self, row: Json) -> bool:
        """Whether a row without an alert may not be evaluated again when an earlier event arrives."""
        return bool(row["at"] < self.rule.format_1_until + notice_ms(self.scenario))

    def unordered(self) -> set[Identity]:
        """The rows that can arrive before an earlier event of their key."""
        places = set()
        for rows in self.by_key.values():
            highest: dict[int, int] = {}
            for partition, offset in map(place, rows):
                highest[partition] = max(highest.get(partition, 0), offset)
                if highest != {partition: offset}:
                    places.add((partition, offset))
        return places

    def strays_of(self, identity: Identity) -> list[Json]:
        """The records outside the guarantee that a row reads."""
        millis, rows = max(it.millis for it in self.statements), max(it.rows for it in self.statements)
        if self.kind in WINDOWS:
            key, start, end = identity
            first, last = (start - millis, end + millis) if self.kind == "SESSION" else (start, end - 1)
        elif row := self.by_place.get(identity):
            key, first, last = row[self.key], row["ts"] - millis, row["ts"]
            if self.kind != "RANGE" and self.strays[key]:
                times = [other["ts"] for other in self.by_key[key] if other["ts"] < last and other["guaranteed"]]
                first = min(first, [-NEVER, *times][-rows:][0])
        else:
            return []
        return [stray for stray in self.strays[key] if first <= stray["ts"] <= last]

    def doubt(self, stray: Json, identity: Identity, row: Json | None) -> str | None:
        """Why the late topic does not tell whether a row has read this record."""
        if stray["late"] and self.history.is_replayed(stray, row):
            return "a rebuild reads the records that were late"
        if stray["late"] and self.kind == "HOP" and stray["ts"] < identity[2] - (identity[2] - identity[1]) // 3:
            return "a late record counts in the HOP windows that are still open"
        until, moved_at = self.rule.format_1_until, min(self.scenario.grown_at, self.scenario.spread_at)
        if stray["at"] < until and moved_at < until + notice_ms(self.scenario):
            return "format 1 rebuilds in order to repartition, without the records behind the watermark"
        if not stray["late"] and place(stray) != identity and len({it.in_order for it in self.statements}) > 1:
            return "on arrival, a record is accepted behind rows that were written in order"
        return None

    def is_explained(self, identity: Identity, row: Json | None, is_unordered: bool) -> bool:
        """Whether the row, or its absence, is exact for some choice of the doubtful records."""
        doubts = [(stray, doubt) for stray in self.strays_of(identity) if (doubt := self.doubt(stray, identity, row))]
        for events in variants(self.inputs, [stray for stray, _ in doubts]):
            if self.compare(identity, row, functools.partial(self.expect, events), is_unordered) is None:
                self.counts[f"explained: {doubts[0][1]}"] += 1
                return True
        if self.kind == "SESSION":
            inputs = [[it for it in self.inputs if not it["late"]], *variants(self.inputs, [it for it, _ in doubts])]
            gaps = {self.statements[version].millis for version in ([row["v"]] if row else self.in_charge(identity))}
            if any(self.is_divided(identity, row, events, gap) for events in inputs for gap in gaps):
                self.counts["explained: a record cannot join a closed session"] += 1
                return True
        return False

    def is_divided(self, identity: Identity, row: Json | None, events: list[Json], gap: int) -> bool:
        """Whether each record around a row is in exactly one written session, whose values are right."""
        (key, start, _), found = identity, {self.identity(it): it for it in self.outputs}
        sessions = runs([it for it in events if it[self.key] == key], gap)
        records = next((it for it in sessions if it[0]["ts"] <= start <= it[-1]["ts"]), [])
        # A rebuild can join the rest to the written part. That row is compared on its own.
        may_rejoin = row and any(row["written"] < at + self.history.notice for at in self.history.rebuilds)

        def name(session: list[Json]) -> Identity:
            return key, session[0]["ts"], session[-1]["ts"]

        def is_right(session: list[Json]) -> bool:
            written, result = found.get(name(session)), functools.partial(self.expect, session)
            return written is not None and self.compare(name(session), written, result, is_unordered=False) is None

        return any(
            (may_rejoin or sum(map(len, parts)) == len(records)) and (not row or identity in map(name, parts))
            for parts in closings(records, gap, is_right)
        )
