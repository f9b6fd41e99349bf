"""Record batches as brokers send them, without a client library in between."""

import socket
import struct
from typing import Any, NamedTuple

PRODUCE, FETCH = 0, 1
CODEC, LOG_APPEND_TIME, TRANSACTIONAL, CONTROL, DELETE_HORIZON = 7, 8, 16, 32, 64
HEADER = struct.Struct(">qiibIhiqqqhii")


class Batch(NamedTuple):
    base_offset: int
    length: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    records: int
    data: bytes

    @property
    def end_offset(self) -> int:
        return self.base_offset + self.last_offset_delta + 1


def _string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def _call(address: str, key: int, version: int, body: bytes) -> bytes:
    host, port = address.split(":")
    request = struct.pack(">hhi", key, version, 0) + _string("batches") + body
    with socket.create_connection((host, int(port)), 60) as connection, connection.makefile("rb") as answer:
        connection.sendall(struct.pack(">i", len(request)) + request)
        return answer.read(int.from_bytes(answer.read(4), "big"))[4:]


def _one_partition(topic: str, partition: int) -> bytes:
    return struct.pack(">i", 1) + _string(topic) + struct.pack(">ii", 1, partition)


def fetch(leader: str, topic: str, partition: int, start: int, end: int) -> list[Batch]:
    """The batches that hold these offsets, with markers and aborted records."""
    batches = []
    while start < end:
        which = _one_partition(topic, partition)
        body = struct.pack(">iiiib", -1, 5000, 1, 1 << 20, 0) + which + struct.pack(">qi", start, 1 << 20)
        answer = _call(leader, FETCH, 4, body)[4 + len(which) :]
        error, _, _, aborted = struct.unpack_from(">hqqi", answer)
        assert error == 0, f"{topic}-{partition} at {start}: error {error}"
        data, before = answer[26 + 16 * max(aborted, 0) :], start
        # The last batch can be incomplete.
        while len(data) >= HEADER.size and len(data) >= (size := 12 + int.from_bytes(data[8:12], "big")):
            fields: list[Any] = [*HEADER.unpack_from(data), data[:size]]
            batches.append(Batch(*fields))
            data, start = data[size:], batches[-1].end_offset
        assert start > before, f"{topic}-{partition} has no batch at {start}, and ends at {end}"
    return batches


def produce(leader: str, topic: str, partition: int, batch: Batch) -> int:
    """Sends a batch unchanged, and returns the error code."""
    which = _one_partition(topic, partition)
    body = struct.pack(">hhi", -1, -1, 60_000) + which + struct.pack(">i", len(batch.data)) + batch.data
    return int.from_bytes(_call(leader, PRODUCE, 7, body)[len(which) :][:2], "big")
