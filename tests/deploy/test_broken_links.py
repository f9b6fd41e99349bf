"""Breaks one link of the fraud example at a time. Whenever its records stop arriving, a fault names that link."""

import contextlib
import os
import random
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from outcomes.breaks import BREAKS, LINKS, Break
from outcomes.example import Example
from outcomes.support import WAIT_S, Problem, describe, faults

from harness import FULL

pytestmark = pytest.mark.skipif(not FULL, reason="each break takes about two minutes")

# All of pytest's processes must draw the same breaks.
SEED = os.environ.get("OTTLA_SEED") or os.environ.get("PYTEST_XDIST_TESTRUNUID") or str(time.time_ns())
BREAKS_PER_LINK = int(os.environ.get("OTTLA_BREAKS", 2))
NAMED_WITHIN_S = 60
# Longer than the clients' backoff and the first restarts of a failed task, neither of which may clear the fault.
HOLD_S = 30
# Payments that are made this soon after a break may still arrive.
GRACE_S = 15
POLL_S = 3
# A field that only the first few records have may be a rare one, so its absence is only a warning.
WARM_UP_S = 20


def drawn() -> list[Break]:
    chance = random.Random(SEED)
    shuffled = chance.sample(BREAKS, len(BREAKS))
    by_link = {link: [one for one in shuffled if one.link == link] for link in LINKS}
    return [one for one in shuffled if one in by_link[one.link][:BREAKS_PER_LINK]]


class Examples(contextlib.ExitStack):
    """Each break meets what the earlier ones have left behind. After a failed repair, the example starts afresh."""

    intact: Example | None = None

    def take(self, folder: Path) -> Example:
        example, self.intact = self.intact, None
        if not example:
            self.close()
            example = self.enter_context(Example(folder).running())
            wait_until_normal(example, "after the start")
            time.sleep(WARM_UP_S)
        return example


@pytest.fixture(scope="module")
def examples() -> Iterator[Examples]:
    with Examples() as stack:
        yield stack


def wait_until_normal(example: Example, when: str) -> None:
    began = time.time()
    while True:
        starved, found = example.without_payments_since(began), faults(example.cli.problems(example.connect))
        if not starved and not found:
            print(f"normal {time.time() - began:.0f} s {when}")
            return
        assert time.time() < began + WAIT_S, f"{when}, no payments reach {starved}; faults:\n{describe(*found)}"
        time.sleep(POLL_S)


def watch(example: Example, broken: Break) -> str | None:
    """Returns what is wrong with the problems, unless a fault names the link in time and keeps doing so."""

    def checks(seconds: float) -> Iterator[list[Problem]]:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            # The brokers must notice a missing worker by themselves.
            yield example.cli.problems(None if broken.link == "worker" else example.connect)
            time.sleep(POLL_S)

    began = time.monotonic()
    for found in checks(NAMED_WITHIN_S):
        if naming := list(filter(broken.is_named_by, faults(found))):
            print(f"{broken}: named after {time.monotonic() - began:.0f} s by\n{describe(*naming)}")
            break
    else:
        return f"no fault names the link:\n{describe(*found)}"
    for found in checks(HOLD_S):
        if not any(map(broken.is_named_by, faults(found))):
            return f"the fault has cleared after {time.monotonic() - began:.0f} s:\n{describe(*found)}"
    return None


@pytest.mark.parametrize("broken", drawn(), ids=str)
def test_a_fault_names_the_broken_link(broken: Break, examples: Examples, tmp_path: Path) -> None:
    print(f"OTTLA_SEED={SEED}")
    example = examples.take(tmp_path)
    with broken.inject(example, broken.victim):
        began, failed = time.time(), example.failed_payments
        error = watch(example, broken)
        print(f"{broken}: {error or 'the fault has lasted'}")
        if (broken.link, broken.victim) == ("quota", "gateway"):
            # A quota lets the first request of each new connection pass, so any share of the payments can arrive.
            assert example.failed_payments > failed, "the break has not made a payment time out"
        elif broken.is_observed:
            arrived = example.arrivals(broken.output, began + GRACE_S)
            print(f"{arrived} records have arrived")
            assert arrived == 0, "the break has not stopped the payments"
    # Clients would retry by themselves, but only after minutes.
    if broken.victim in example.applications:
        example.restart_application(broken.victim)
    for connector in example.connectors:
        example.control("POST", connector, "restart?includeTasks=true&onlyFailed=true")
    wait_until_normal(example, "after the repair")
    examples.intact = example
    assert not error, error
