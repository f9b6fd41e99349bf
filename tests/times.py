#!/usr/bin/env python3
"""Runs make targets in turn until one fails. Then prints their wall and CPU times, and those of the slowest tests.
The output ends with the messages of failed Rust tests, because a CI service may keep only its end.

An argument `a,b+c` runs `a` and then `b`, with `c` beside them. The output of `c` is printed when it ends.

All times are kept in times.tsv in the target directory: kind, wall, user and system seconds, and name. CPU time covers
the processes that a phase or test has waited for, so it omits a server that several tests share.
"""

import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import IO, NamedTuple
from xml.etree import ElementTree

SLOWEST = 20
REPORTS = "target/nextest/*/junit.xml"
MESSAGE_LINES = 8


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
    for wall, cpu, name in times:
        print(f"{wall:8.1f} {cpu:8.1f}  {name[:160]}")


def show_failures(report: Path) -> None:
    for test in ElementTree.parse(report).iterfind(".//testcase[failure]"):
        lines = test.findtext("failure", "").splitlines()[:MESSAGE_LINES]
        print(f"\nFailed: {test.get('name')}", *(f"  {line[:500]}" for line in lines), sep="\n")


def run(phases: list[str], done: list[str], output: IO[bytes] | None = None) -> int:
    for index, phase in enumerate(phases):
        old = [f"--assume-old={earlier}" for earlier in done + phases[:index]]
        with timed("phase", phase):
            # The descriptors are those of make's job server.
            command = ["make", "--no-print-directory", *old, phase]
            status = subprocess.run(command, stdout=output, stderr=output, close_fds=False).returncode
        if status:
            return status
    return 0


def run_quietly(phases: list[str], done: list[str]) -> tuple[int, bytes]:
    with tempfile.TemporaryFile() as output:
        status = run(phases, done, output)
        output.seek(0)
        return status, output.read()


def run_together(first: list[str], others: list[list[str]], done: list[str]) -> int:
    # Processes, because CPU time is counted for each process.
    with ProcessPoolExecutor(len(others) or 1, multiprocessing.get_context("fork")) as pool:
        beside = [pool.submit(run_quietly, phases, done) for phases in others]
        status = run(first, done)
    for other, output in (future.result() for future in beside):
        sys.stdout.buffer.write(output)
        sys.stdout.flush()
        status = status or other
    return status


def main(steps: list[str]) -> int:
    path = Path(os.environ["CARGO_TARGET_DIR"]).resolve() / "times.tsv"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("")
    os.environ["OTTLA_TIMES"] = str(path)
    for report in Path().glob(REPORTS):
        report.unlink()
    status, began = 0, time.monotonic()
    done: list[str] = []
    for step in steps:
        first, *others = (lane.split(",") for lane in step.split("+"))
        if status := run_together(first, others, done):
            break
        done += step.replace("+", ",").split(",")
    tests, ran = list(read(path, "test")), list(read(path, "phase"))
    show("Slowest tests", sorted(tests, reverse=True)[:SLOWEST])
    show("Most CPU time", sorted(tests, key=lambda test: -test.cpu)[:SLOWEST])
    show("Phases", [*ran, Time(time.monotonic() - began, sum(phase.cpu for phase in ran), "all")])
    for report in Path().glob(REPORTS):
        show_failures(report)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
