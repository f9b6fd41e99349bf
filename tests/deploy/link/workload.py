"""What the source holds, and what is written to it while it is mirrored."""

import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from harness.kafka import alter_topic
from link.batches import CONTROL, DELETE_HORIZON, Batch
from link.sites import WAIT_S, Site, eventually, send

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01"}
NO_COMPACTION = {"min.compaction.lag.ms": "86400000"}


@contextmanager
def repeating(step: Callable[[int], None]) -> Iterator[None]:
    """Calls `step` with 0, 1, 2, ... in a thread until the block ends."""
    stop = threading.Event()

    def repeat() -> None:
        for turn in itertools.count():
            step(turn)
            if stop.wait(0.1):
                return

    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        outcome.result()


def transact(producer: Any, topics: dict[str, int], turn: int) -> None:
    """Writes to so many partitions of each topic. Every fourth transaction is aborted, and leaves some keys alone."""
    aborts = turn % 4 == 3
    producer.begin_transaction()
    for topic, partitions in topics.items():
        for partition, key in itertools.product(range(partitions), ("a", f"turn {turn}", "b")):
            producer.produce(topic, f"{'aborted' if aborts else 'committed'} {turn}", key, partition)
    assert producer.flush(WAIT_S) == 0
    (producer.abort_transaction if aborts else producer.commit_transaction)(WAIT_S)


def oddities(batches: list[Batch]) -> set[str]:
    data = [batch for batch in batches if not batch.attributes & CONTROL]
    found = {
        "empty": any(batch.records == 0 for batch in data),
        "sparse": any(0 < batch.records <= batch.last_offset_delta for batch in data),
        "gap": any(a.end_offset < b.base_offset for a, b in itertools.pairwise(batches)),
        "lone marker": any(a.attributes & b.attributes & CONTROL for a, b in itertools.pairwise(batches)),
        "delete horizon": any(batch.attributes & DELETE_HORIZON for batch in batches),
    }
    return {name for name, is_there in found.items() if is_there}


def fill_with_odd_batches(source: Site, topic: str) -> None:
    """Lets Kafka compact a transactional topic, and then stops its compaction."""
    source.create(topic, COMPACTED)
    producer = source.transactional(topic)
    for turn in range(12):
        transact(producer, {topic: 1}, turn)
    # Kafka keeps the last batch of a producer, even without records.
    send(source.producer(), topic, ["overwritten"], key="a")
    plain = source.producer(**{"compression.type": "lz4"})
    send(plain, topic, [None], key="turn 0")

    def has_all() -> None:
        # Only a later record closes a segment.
        send(plain, topic, ["latest"], key="a")
        assert oddities(source.batches(topic)[0]) == {"empty", "sparse", "gap", "lone marker", "delete horizon"}

    eventually(has_all)
    alter_topic(source.admin, topic, NO_COMPACTION)
