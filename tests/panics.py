"""Finds the panics that servers have logged."""

import os
from collections.abc import Iterable
from pathlib import Path


def panics_among(lines: Iterable[str]) -> list[str]:
    return [line.rstrip() for line in lines if "panicked at" in line]


def panics_in(directory: Path) -> list[str]:
    """The panics in the files named `log` or `*.log` below a directory. Numbered logs hold a broker's data."""
    found = []
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names if name == "log" or name.endswith(".log")):
            if path.is_file() and not path.stem.isdigit():
                with path.open(errors="replace") as log:
                    found += [f"{path}: {line}" for line in panics_among(log)]
    return found
