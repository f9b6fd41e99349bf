"""TUMBLE, HOP and SESSION give the same rows in `ottla sql backtest` as in Apache Flink. All run in one Flink job."""

import collections
import datetime
import decimal
import json
import os
import random
import subprocess
from pathlib import Path
from typing import Any

import pytest

from harness import tools

pytestmark = [
    pytest.mark.skipif(os.environ.get("OTTLA_TEST_FULL") != "1", reason="starts Flink"),
    pytest.mark.xdist_group("flink"),
]

START = datetime.datetime(2026, 1, 1)
GAP_MS = 10_000
# Events arrive at most this late, well within the allowed lateness of five seconds. Flink's watermark is periodic,
# so which events it drops as late would depend on timing.
DELAY_MS = 2_000
COLUMNS = "card STRING, shop STRING, amount DECIMAL(12, 2), ts TIMESTAMP(3)"
RESULT = """window_start TIMESTAMP(3), window_end TIMESTAMP(3), card STRING, n BIGINT, amounts BIGINT, shops BIGINT,
    larger BIGINT, total DECIMAL(38, 2), smallest DECIMAL(12, 2), largest DECIMAL(12, 2), average DECIMAL(38, 6)"""
WINDOWS = {
    "tumble_minute": "TUMBLE(TABLE events, DESCRIPTOR(ts), INTERVAL '1' MINUTE)",
    # Seven seconds do not divide a day, which shows how windows are aligned.
    "tumble_uneven": "TUMBLE(TABLE events, DESCRIPTOR(ts), INTERVAL '7' SECOND)",
    "hop_uneven": "HOP(TABLE events, DESCRIPTOR(ts), INTERVAL '11' SECOND, INTERVAL '33' SECOND)",
    "session_gap": "SESSION(TABLE events PARTITION BY card, DESCRIPTOR(ts), INTERVAL '10' SECOND)",
}
# A card, and the time and delay of each of its events.
BOUNDARIES = {
    "gap-below": [(0, 0), (GAP_MS - 1, 0)],
    "gap-exact": [(0, 0), (GAP_MS, 0)],
    "gap-above": [(0, 0), (GAP_MS + 1, 0)],
    "gap-bridged": [(0, 0), (GAP_MS + 1000, 0), (GAP_MS - 500, DELAY_MS)],
    "window-end": [(59_999, 0), (60_000, 0), (60_001, 0)],
}


def statement(name: str) -> str:
    return f"""INSERT INTO {name}
        SELECT window_start, window_end, card, COUNT(*) AS n, COUNT(amount) AS amounts, COUNT(DISTINCT shop) AS shops,
            COUNT(*) FILTER (WHERE amount > 50) AS larger, SUM(amount) AS total, MIN(amount) AS smallest,
            MAX(amount) AS largest, AVG(amount) AS average
        FROM TABLE({WINDOWS[name]})
        GROUP BY window_start, window_end, card"""


def events() -> list[dict[str, Any]]:
    """In order of arrival. Times are on a coarse grid, so that ties and exact gaps are common."""
    chance = random.Random(26)
    cards = [None, *(f"card-{n}" for n in range(20))]
    drawn = [(card, time_ms, delay_ms) for card, times in BOUNDARIES.items() for time_ms, delay_ms in times]
    for _ in range(3000):
        time_ms = 500 * chance.randrange(2000) + chance.choice([-1, 0, 0, 0, 1])
        drawn.append((chance.choice(cards), time_ms, chance.randrange(DELAY_MS)))
    return [
        {
            "card": card,
            "shop": chance.choice([None, "a", "b", "c", "d"]),
            "amount": None if chance.random() < 0.1 else chance.randrange(-1000, 10_000) / 100,
            "ts": (START + datetime.timedelta(milliseconds=time_ms)).isoformat(" ", "milliseconds"),
        }
        for card, time_ms, _ in sorted(drawn, key=lambda event: event[1] + event[2])
    ]


def rows(text: str) -> collections.Counter[tuple[Any, ...]]:
    """The values of JSON lines, without differences in notation and without Ottla's own fields."""

    def value(name: str, given: Any) -> Any:
        return datetime.datetime.fromisoformat(given).replace(tzinfo=None) if name.startswith("window_") else given

    parsed = (json.loads(line, parse_float=decimal.Decimal) for line in text.splitlines())
    return collections.Counter(tuple((k, value(k, v)) for k, v in row.items() if k[0] != "_") for row in parsed)


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Has events.jsonl, and a directory with Flink's results for each window."""
    directory = tmp_path_factory.mktemp("flink")
    (directory / "events.jsonl").write_text("".join(json.dumps(event) + "\n" for event in events()))

    def table(name: str, columns: str, path: str) -> str:
        options = f"'connector' = 'filesystem', 'path' = '{(directory / path).as_uri()}', 'format' = 'json'"
        return f"CREATE TABLE {name} ({columns}) WITH ({options})"

    script = [table("events", f"{COLUMNS}, WATERMARK FOR ts AS ts - INTERVAL '5' SECOND", "events.jsonl")]
    script += [part for name in WINDOWS for part in (table(name, RESULT, name), statement(name))]
    (directory / "job.sql").write_text(";\n".join(script))
    command = [tools.ROOT / "deploy" / "examples" / "flink" / "sql", directory / "job.sql"]
    subprocess.run(command, check=True, timeout=1200)
    return directory


@pytest.mark.parametrize("name", WINDOWS)
def test_windows_agree_with_flink(name: str, directory: Path) -> None:
    flink = rows("".join(part.read_text() for part in (directory / name).glob("part-*")))
    assert flink.total() > 300
    rule = directory / f"{name}.sql"
    rule.write_text(statement(name))
    command = [tools.ottla(), "sql", "backtest", rule, f"--input=events={directory / 'events.jsonl'}"]
    command += ["--time-field=ts", f"--columns={COLUMNS}", "--lateness=5s"]
    ottla = rows(subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout)
    assert (list(ottla - flink)[:3], list(flink - ottla)[:3]) == ([], []), "rows only of Ottla, and only of Flink"
    if name == "session_gap":
        sessions = collections.Counter(dict(row)["card"] for row in ottla)
        assert [sessions[f"gap-{case}"] for case in ("below", "exact", "above", "bridged")] == [1, 1, 2, 1]
