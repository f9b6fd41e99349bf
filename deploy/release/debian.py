"""Fetches Debian packages of any architecture from the machine's package sources, without installing them."""

import datetime
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

import installs


def download(name: str, architecture: str, packages: Sequence[str], *, fresh: bool = False) -> list[Path]:
    """The archives of the packages and of all that they depend on.

    They are cached until `packages` changes. With `fresh`, also only for the day, to pick up security updates.
    """

    def fill(directory: Path, run: Callable[..., None]) -> None:
        # With package lists of its own, the machine needs no second architecture.
        (directory / "lists" / "partial").mkdir(parents=True)
        (directory / "status").touch()
        options = [f"APT::Architecture={architecture}", f"APT::Architectures={architecture}", f"Dir::Cache={directory}"]
        options += [f"Dir::State={directory}", f"Dir::State::status={directory / 'status'}"]
        apt = ["apt-get", "-qq", *(f"-o{option}" for option in options)]
        run(*apt, "update")
        run(*apt, "install", "--download-only", "--no-install-recommends", *packages)

    pin = " ".join([*packages, str(datetime.date.today()) if fresh else ""])
    directory = Path(installs.install("tools", f"{name}-{architecture}", pin.encode(), fill, "Debian"))
    return sorted(directory.glob("archives/*.deb"))


def control(package: Path, *fields: str) -> str:
    """The package's control file, or the value of one field."""
    return subprocess.check_output(["dpkg-deb", "--field", package, *fields], text=True).strip()


def native_architecture() -> str:
    return subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
