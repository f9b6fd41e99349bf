"""Installs what tests need into a cache folder, from the ordinary registries, once.

Each install is pinned by some bytes (mostly of a file: requirements.txt, package-lock.json, pom.xml) and is done
again when they change: the folder's name carries a digest of them. What was interrupted is begun anew.
"""

import fcntl
import hashlib
import os
import pathlib
import platform
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import zipfile
from collections.abc import Callable

CHECKOUT = pathlib.Path(__file__).resolve().parent.parent
# 3.14 until lz4, which kafka-python needs, has a build for 3.15.
PYTHON = (CHECKOUT / ".python-version").read_text().strip()
JAVAC = ("javac", "--release", "25")
COPY_JARS = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
TIMEOUT_S = 600
MICROMAMBA = "https://micro.mamba.pm/api/micromamba/linux-{}/2.9.0"


class InstallError(Exception):
    """Something needed could not be had; the text is one line for the user."""


def root(area):
    base = os.environ.get("OTTLA_TEST_CACHE") or pathlib.Path.home() / ".cache" / "ottla"
    return pathlib.Path(base) / area


def install(area, name, pin, fill, registry):
    """The folder of one install; `fill(folder, run)` makes it if it is not there as a whole."""
    folder = root(area) / f"{name}-{hashlib.sha256(pin).hexdigest()[:12]}"
    root(area).mkdir(parents=True, exist_ok=True)
    # Tests run at the same time: one installs, and the others wait.
    with (root(area) / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            _create(folder, name, fill, registry)
    return folder


def _create(folder: pathlib.Path, name: str, fill: Callable[..., None], registry: str) -> None:
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    log = folder.parent / f"{name}-install.log"

    def run(*command, cwd=folder, limit_s=TIMEOUT_S):
        if command[0] == "mvn":
            # One Maven at a time: they share a local repository.
            command = ("flock", "--no-fork", str(root("maven.lock")), *command)
        with log.open("ab") as out:
            subprocess.run(command, cwd=cwd, stdout=out, stderr=out, stdin=subprocess.DEVNULL, check=True, timeout=limit_s)

    log.unlink(missing_ok=True)
    print(f"installing {name} from {registry} into {folder}", file=sys.stderr)
    try:
        fill(folder, run)
    except (OSError, subprocess.SubprocessError, tarfile.TarError, zipfile.BadZipFile) as error:
        raise InstallError(f"cannot install {name} from {registry}: {error} (see {log})") from error
    (folder / "complete").touch()


def environment(area, name, pin, *arguments, version=PYTHON):
    """The folder of a virtual environment that `pip install ARGUMENTS` fills."""
    python = interpreter(version)

    def fill(folder, run):
        run(python, "-m", "venv", str(folder))
        run(str(folder / "bin" / "pip"), "install", "--disable-pip-version-check", *arguments)

    return install(area, name, f"{version} {python} ".encode() + pin, fill, "PyPI")


def interpreter(version=PYTHON):
    """The path of Python `version`, such as 3.14: this machine's, or else conda-forge's."""
    if sysconfig.get_python_version() == version:
        return os.path.realpath(sys.executable)
    if found := shutil.which(f"python{version}"):
        # It may be a version manager's shim, which chooses by the working directory, and may have nothing to run.
        command = [found, "-c", "import sys; print(sys.executable)"]
        answer = subprocess.run(command, cwd=CHECKOUT, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        if answer.returncode == 0:
            return os.path.realpath(answer.stdout.strip())
    return os.path.realpath(program("tools", f"python{version}", f"python={version}") / "bin" / "python")


def program(area, name, package):
    """The folder of a program that conda-forge builds; `bin` is in it."""

    def fill(folder, run):
        add_program(folder / "env", package, run)

    return install(area, name, package.encode(), fill, "conda-forge") / "env"


def helm():
    return program("deploy", "helm", "kubernetes-helm=4.2.0") / "bin" / "helm"


def add_program(folder, package, run, *more):
    """Makes `folder` for a package of conda-forge, and what that needs."""
    options = ["--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix", str(folder)]
    run(_micromamba(), "create", *options, package, *more)


def _micromamba():
    """This machine's, or its makers' build."""
    if found := shutil.which("micromamba"):
        return found
    url = MICROMAMBA.format("aarch64" if platform.machine() == "aarch64" else "64")

    def fill(folder, run):
        run("curl", "-fsSL", "-o", "archive", url)
        with tarfile.open(folder / "archive") as archive:
            archive.extract("bin/micromamba", folder)

    return str(install("tools", "micromamba", url.encode(), fill, "micro.mamba.pm") / "bin" / "micromamba")
