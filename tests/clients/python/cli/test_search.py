"""The options of `ottla topic consume` that select and decode records."""

import json
import struct
import time
from pathlib import Path

from .records import read, write
from .support import INVALID, Ottla

MINUTE = 60_000


def test_a_condition_selects_by_field_key_header_and_position(ottla: Ottla, topic: str) -> None:
    values = [json.dumps({"n": n, "id": 2**53 + n, "card": {"country": "DE" if n % 2 else "FR"}}) for n in range(6)]
    records = [{"key": f"k{n}", "value": value, "headers": {"app": f"a{n % 3}"}} for n, value in enumerate(values)]
    write(topic, [record | {"partition": 0} for record in [*records, {"key": "k9", "value": None}]])

    def keys(condition: str, *words: object) -> str:
        done = ottla.run("topic", "consume", topic, "-K", " ", "--where", condition, *words)
        assert done.stderr == ""
        return "".join(line[1] for line in done.stdout.splitlines())

    assert keys("n > 1 AND card.country = 'DE'") == "35"
    assert keys(f"id = {2**53 + 1}") == "1"
    assert keys("_key = 'k2' OR _headers.app = 'a1' -- a comment") == "124"
    assert keys("_offset BETWEEN 1 AND 2 AND _partition = 0 AND _timestamp > TIMESTAMP '2020-01-01 00:00:00'") == "12"
    assert keys("_value IS NULL") == "9"
    assert keys("n < 4", "--last", 2) == "23"
    assert keys("n > 1", "--limit", 2) == "23"
    assert keys("n > 1", "--filter", "fr") == "24"


def test_a_condition_reports_what_it_cannot_test(ottla: Ottla, topic: str) -> None:
    write(topic, [{"value": value, "partition": 0} for value in ('{"amount": 5}', "text", '{"amount": "many"}')])
    done = ottla.run("topic", "consume", topic, "--where", "amount > 1")
    assert done.stdout == '{"amount": 5}\n'
    assert "left out 2 records that it cannot test, first at partition 0, offset 1" in done.stderr
    for words in ([], ["--last", 1]):
        error = ottla.run("topic", "consume", topic, "--where", "Amount > 1", *words).stderr
        assert "no record has the column `Amount`; did you mean `amount`?" in error
    assert "line 1, column 10" in ottla.fails(INVALID, "topic", "consume", topic, "--where", "amount > > 1")
    for condition in ("", "COUNT(*) > 1", "TRUE QUALIFY LAG(amount) OVER (ORDER BY _timestamp) > 1"):
        ottla.fails(INVALID, "topic", "consume", topic, "--where", condition)


def test_a_filter_finds_text_that_json_escapes(ottla: Ottla, topic: str) -> None:
    names = ["Müller", "東京", "a😀b", 'say "hi"', "H&M", "c:\\new"]
    values = [json.dumps({"name": name}).replace("&", "\\u0026") for name in names]
    nested = json.dumps({"body": json.dumps({"name": "Søren"})})
    write(topic, [{"value": value} for value in [*values, nested]])
    for text, value in zip([*names, "SØREN"], [*values, nested], strict=True):
        assert ottla("topic", "consume", topic, "--filter", text) == value + "\n"


def test_wrong_clocks_do_not_change_a_time_range(ottla: Ottla, topic: str, tmp_path: Path) -> None:
    begin = int(time.time() * 1000) - 120 * MINUTE
    minutes = [0, 45, 5, 10, 15, 20, 25, 12]
    write(topic, [{"value": json.dumps({"m": m}), "timestamp": begin + m * MINUTE, "partition": 0} for m in minutes])

    def selected(*words: object) -> list[int]:
        return sorted(json.loads(line)["m"] for line in ottla(*words).splitlines())

    times = ("--since", begin + 10 * MINUTE, "--until", begin + 20 * MINUTE)
    assert selected("topic", "consume", topic, *times) == [10, 12, 15]
    assert selected("topic", "consume", topic, *times, "--last", 2) == [12, 15]
    (tmp_path / "rule.sql").write_text("SELECT m FROM t")
    backtest = ("sql", "backtest", tmp_path / "rule.sql", "--input", f"t=topic:{topic}")
    assert selected(*backtest, "--from", "112m", "--to", "102m") == [10, 12, 15]


def test_a_time_can_name_its_zone_and_is_echoed(ottla: Ottla, topic: str) -> None:
    for text in ("2026-07-01 12:00", "2026-07-01 14:00 Europe/Berlin", "2026-07-01 21:00:00.000 UTC+09:00"):
        assert "from 2026-07-01 12:00:00.000 UTC" in ottla.run("topic", "consume", topic, "--since", text).stderr
        done = ottla.run("group", "seek", topic, "--topic", topic, "--to-time", text, "--dry-run")
        assert "2026-07-01 12:00:00.000 UTC" in done.stderr
    ottla.fails(INVALID, "topic", "consume", topic, "--since", "2026-07-01 12:00 Mars/Olympus")


def test_numbers_and_binary_data_are_read_and_written_as_kafka_serializes_them(ottla: Ottla, name: str) -> None:
    for data_format, text, stored in [
        ("int16", "-2", struct.pack(">h", -2)),
        ("int32", "7", struct.pack(">i", 7)),
        ("int64", str(2**63 - 1), struct.pack(">q", 2**63 - 1)),
        ("float32", "0.1", struct.pack(">f", 0.1)),
        ("float64", "-2.5", struct.pack(">d", -2.5)),
        ("hex", "00ff", b"\0\xff"),
        ("base64", "AP8=", b"\0\xff"),
    ]:
        topic, formats = f"{name}-{data_format}", ("--key-format", data_format, "--value-format", data_format)
        ottla("topic", "produce", topic, "-K", ":", *formats, input=f"{text}:{text}")
        assert [(m.key(), m.value()) for m in read(topic)] == [(stored, stored)]
        assert ottla("topic", "consume", topic, "-K", ":", *formats) == f"{text}:{text}\n"
    topic = f"{name}-int32"
    assert ottla("topic", "consume", topic, "--value-format", "int32", "--where", "_value > 6") == "7\n"
    assert "it has 4 bytes, not 8" in ottla.run("topic", "consume", topic, "--value-format", "int64").stderr
    for data_format, text in [("int16", "40000"), ("float32", "16777217"), ("float64", "1e999"), ("hex", "abc")]:
        assert "line 1" in ottla.fails(INVALID, "topic", "produce", topic, "--value-format", data_format, input=text)
