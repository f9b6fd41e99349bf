"""Exports, imports and copies of records."""

import csv
import io
import json
import random
import time
from pathlib import Path
from typing import Any

import pytest

from harness import FULL

from .records import read, write
from .support import INVALID, NOT_FOUND, Ottla

TEXTS = [
    "=1+1",
    "+49 30",
    "-2",
    "@x",
    "\t=1",
    "007",
    "4111111111111111",
    "1E5",
    "SEPT2",
    "true",
    "'a",
    'a,"b";\r\nc',
    "ü",
]


def stored(topic: str) -> list[tuple[Any, ...]]:
    messages = sorted(read(topic), key=lambda m: (m.partition(), m.offset()))
    return [(m.partition(), m.timestamp(), m.key(), m.value(), m.headers()) for m in messages]


@pytest.fixture
def filled(topic: str) -> str:
    data = [None, b"", b"\0\0\0\0\1\xff", bytes(range(256)), b'{ "a": 1.50 }', b"null", *map(str.encode, TEXTS)]
    now = int(time.time() * 1000)
    records = [
        {"key": data[n - 1], "value": value, "headers": [("h", value), ("h", b"2")], "timestamp": now - n}
        for n, value in enumerate(data)
    ]
    write(topic, [record | {"partition": n % 3} for n, record in enumerate(records)])
    return topic


@pytest.mark.parametrize("file_format", ["jsonl", "csv"])
def test_an_export_is_imported_unchanged(ottla: Ottla, filled: str, tmp_path: Path, file_format: str) -> None:
    file, copy = tmp_path / "export", f"{filled}-copy"
    file.write_bytes(ottla("topic", "consume", filled, "--export", file_format, input=b""))
    ottla("topic", "create", copy, "-p", 1)
    assert "new partitions" in ottla.fails(INVALID, "topic", "produce", copy, "--import", file)
    assert stored(copy) == []
    ottla("topic", "alter", copy, "-p", 3)
    ottla("topic", "produce", copy, "--import", file)
    assert stored(copy) == stored(filled)


def test_csv_keeps_text_as_text(ottla: Ottla, topic: str) -> None:
    write(topic, [{"key": text, "value": text, "partition": 0} for text in TEXTS])
    output = ottla("topic", "consume", topic, "--export", "csv", input=b"").decode()
    assert output.startswith("\ufeff")
    rows = list(csv.DictReader(io.StringIO(output[1:], newline="")))
    expected = [f"'{text}" for text in TEXTS[:-2]] + TEXTS[-2:]
    assert [row["key"] for row in rows] == [row["value"] for row in rows] == expected
    assert all(row["timestamp"].endswith("Z") for row in rows)


def test_files_are_imported_as_people_save_them(ottla: Ottla, topic: str, tmp_path: Path) -> None:
    objects = [{"key": "a", "value": "Müller; 1,5"}, {"value": "b"}]
    lines = "".join(json.dumps(each, ensure_ascii=False) + "\r\n" for each in objects)
    files = [
        lines.encode("utf-8-sig"),
        lines.encode("utf-16"),
        json.dumps(objects, indent=2).encode(),
        'key,value\na,"Müller; 1,5"\n,b'.encode(),
        'sep=;\r\nOrders;;\r\n\r\n Key ;Value;\r\na;"Müller; 1,5";\r\n;;\r\n;b;\r\n'.encode("cp1252"),
        "value\tkey\r\nMüller; 1,5\ta\r\nb\t\r\n".encode("utf-16"),
        "key|value\ra|Müller; 1,5\rkey|value\r|b\r".encode(),
    ]
    for content in files:
        (tmp_path / "file").write_bytes(content)
        ottla("topic", "produce", topic, "-p", 0, "--import", tmp_path / "file")
    assert [(m.key(), m.value().decode()) for m in read(topic)] == [(b"a", "Müller; 1,5"), (None, "b")] * len(files)


def test_a_mistake_in_a_file_is_named_and_sends_nothing(ottla: Ottla, topic: str, tmp_path: Path) -> None:
    for content, cause in [
        ('{"value": "a"}\n\n{"value": "b"', "line 3"),
        ('[{"value": "a"},', "not closed"),
        ('{"amount": 5}', "unknown field `amount`"),
        ('{"value": "!", "value_format": {"encoding": "base64"}}', "not Base64"),
        ('{"value": {}, "value_format": {"encoding": "avro"}}', "decoded with a schema"),
        ("card,amount\n1,2\n", "column named value"),
        ("value,amount\n1,2\n", '"amount"'),
        ("key,value\na,b\nc,1,5\n", "record 2"),
        ('key,value\na,"b\nc,d\n', "quote is not closed"),
        ("timestamp,value\n2026-03-01 12:00,a\n", "with a zone"),
        ("PK\x03\x04", "Save it as CSV"),
    ]:
        (tmp_path / "file").write_text(content)
        assert cause in ottla.fails(INVALID, "topic", "produce", topic, "--import", tmp_path / "file")
    assert read(topic) == []


def test_an_import_warns_if_retention_will_delete_it(ottla: Ottla, topic: str) -> None:
    words, old = (
        ("topic", "produce", topic, "--import", "-"),
        '{"value": "a", "timestamp": 1500000000000, "partition": 9}',
    )
    assert ottla.run(*words, "--new-partitions", "--new-timestamps", input=old).stderr == ""
    assert "retention.ms" in ottla.run(*words, "--new-partitions", input=old).stderr


def test_a_mutated_file_is_imported_or_refused(ottla: Ottla, filled: str) -> None:
    generator = random.Random(1)
    exports = [ottla("topic", "consume", filled, "-n", 4, "--export", each, input=b"") for each in ("jsonl", "csv")]
    codes = set()
    for n in range(200 if FULL else 20):
        data = bytearray(exports[n % 2])
        at = generator.randrange(len(data))
        data[at : at + generator.choice([0, 1, 1, 50])] = bytes([generator.choice(b'"\\,[]{}\r\n\0\xffa')])
        words = ("topic", "produce", filled, "--import", "-", "--new-timestamps")
        codes.add(ottla.run(*words, input=bytes(data), code=None).returncode)
    assert codes == {0, INVALID}


def test_a_record_is_sent_again_byte_for_byte(ottla: Ottla, topic: str) -> None:
    headers = [("a", b"\xff"), ("a", None)]
    write(topic, [{"key": b"\0k", "value": value, "headers": headers, "partition": 2} for value in (b"\xfe\r\n", None)])
    for offset in (0, 1):
        ottla("topic", "produce", topic, "--resend", f"{topic}:2:{offset}")
    ottla("topic", "produce", f"{topic}-other", "--resend", f"{topic}:2:0")
    found = [(partition, *rest) for partition, _, *rest in stored(topic)]
    assert found[2:] == found[:2]
    assert stored(f"{topic}-other")[0][2:] == found[0][1:]
    assert "offset 9" in ottla.fails(NOT_FOUND, "topic", "produce", topic, "--resend", f"{topic}:2:9")
