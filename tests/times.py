#!/usr/bin/env python3
"""Runs make targets in turn until one fails. Then prints their wall and CPU times, and those of the slowest tests.

All times are kept in times.tsv in the target directory: kind, wall, user and system seconds, and name. CPU time covers
the processes that a phase or test has waited for, so it omits a server that several tests share.
"""

import os
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

SLOWEST = 20


class Time(NamedTuple):
    wall: float
    cpu: float
    name: str


@contextmanager
def timed(kind: str, name: str) -> Iterator[None]:
    """Records nothing unless $OTTLA_TIMES names a file."""
    before = os.times()
    try:
        yield
    finally:
        user, system, children_user, children_system, wall = (b - a for a, b in zip(before, os.times(), strict=True))
        if path := os.environ.get("OTTLA_TIMES"):
            seconds = f"{wall:.3f}\t{user + children_user:.3f}\t{system + children_system:.3f}"
            with open(path, "a") as file:
                file.write(f"{kind}\t{seconds}\t{' '.join(name.split())}\n")


def read(path: Path, kind: str) -> Iterator[Time]:
    """Skips other lines, such as the shell's report of a test that a signal ended."""
    for line in path.read_text().splitlines():
        if line.startswith(f"{kind}\t"):
            _, *seconds, name = line.split("\t")
            # The shell uses the locale's decimal separator.
            wall, user, system = (float(text.replace(",", ".")) for text in seconds)
            yield Time(wall, user + system, name)


def show(title: str, times: Iterable[Time]) -> None:
    print(f"\n{'Wall s':>8} {'CPU s':>8}  {title}")
    for time in times:
        print(f"{time.wall:8.1f} {time.cpu:8.1f}  {time.name[:160]}")


def main(phases: list[str]) -> int:
    path = Path(os.environ["CARGO_TARGET_DIR"]).resolve() / "times.tsv"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("")
    os.environ["OTTLA_TIMES"] = str(path)
    status = 0
    for index, phase in enumerate(phases):
        done = [f"--assume-old={earlier}" for earlier in phases[:index]]
        with timed("phase", phase):
            # The descriptors are those of make's job server.
            status = subprocess.run(["make", "--no-print-directory", *done, phase], close_fds=False).returncode
        if status:
            break
    tests, ran = list(read(path, "test")), list(read(path, "phase"))
    show("Slowest tests", sorted(tests, reverse=True)[:SLOWEST])
    show("Most CPU time", sorted(tests, key=lambda time: -time.cpu)[:SLOWEST])
    show("Phases", [*ran, Time(sum(time.wall for time in ran), sum(time.cpu for time in ran), "all")])
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
