#!/usr/bin/env python3
"""Runs Debian's PostgreSQL on loopback for tests and examples. `.ci/setup --tests` installs it.

This process becomes the server, so its caller stops it with a signal: SIGINT for a fast shutdown, SIGKILL for a crash.
The first start creates the database `postgres` and the superuser `ottla` with the password `ottla-test-secret`.
Logical replication is enabled.
"""

import argparse
import os
import pwd
import shutil
import subprocess
import sys
from pathlib import Path

USER, PASSWORD, DATABASE = "ottla", "ottla-test-secret", "postgres"
SETTINGS = (
    "listen_addresses=127.0.0.1",
    "unix_socket_directories=",
    "wal_level=logical",
    # A killed server then leaves nothing in /dev/shm.
    "dynamic_shared_memory_type=mmap",
    "timezone=UTC",
)


def program(name: str) -> Path:
    """A program of the newest installed version, such as `psql` or `pg_isready`."""
    servers = Path("/usr/lib/postgresql").glob("*/bin/postgres")
    newest = max(servers, key=lambda path: float(path.parts[-3]), default=None)
    if newest is None:
        sys.exit("postgres: PostgreSQL is not installed; run `.ci/setup --tests`")
    return newest.with_name(name)


def command(directory: Path, port: int, *settings: str) -> list[str]:
    """The command that runs a server. Each setting is NAME=VALUE."""
    return [sys.executable, str(Path(__file__).resolve()), str(directory), str(port), *settings]


def url(port: int, database: str = DATABASE) -> str:
    """For psql and other programs that use libpq."""
    return f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{port}/{database}"


def is_ready(port: int) -> bool:
    return subprocess.run([program("pg_isready"), "--quiet", "--dbname", url(port)]).returncode == 0


def sql(port: int, statements: str, database: str = DATABASE) -> str:
    """Runs statements. Returns their rows, one a line, with `|` between the values."""
    options = ["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]
    psql = [str(program("psql")), *options, url(port, database)]
    return subprocess.run(psql, input=statements, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def leave_root(paths: list[Path]) -> None:
    """PostgreSQL refuses to run as root."""
    account = pwd.getpwnam("postgres")
    for path in paths:
        os.chown(path, account.pw_uid, account.pw_gid)
    os.setgroups([])
    os.setgid(account.pw_gid)
    os.setuid(account.pw_uid)


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/postgres.py", description=__doc__)
    parser.add_argument("directory", type=Path, help="for the server's files; created if it is missing")
    parser.add_argument("port", type=int)
    parser.add_argument("settings", nargs="*", metavar="NAME=VALUE", help="server settings")
    parser.add_argument("--tls", nargs=3, type=Path, metavar=("CERTIFICATE", "KEY", "CA"), help="PEM files")
    arguments = parser.parse_args()
    directory: Path = arguments.directory
    directory.mkdir(parents=True, exist_ok=True)
    # The server's account may be unable to reach the directory by its name, for example below /root.
    descriptor = os.open(directory, os.O_RDONLY)
    os.set_inheritable(descriptor, True)
    home = f"/proc/self/fd/{descriptor}"
    is_new = not (directory / "data").exists()
    owned = [directory, directory / "password"]
    owned[1].write_text(PASSWORD)
    settings = [*SETTINGS, f"port={arguments.port}"]
    for name, source in zip(("ssl_cert_file", "ssl_key_file", "ssl_ca_file"), arguments.tls or (), strict=False):
        owned.append(shutil.copyfile(source, directory / name))
        owned[-1].chmod(0o600)
        settings += ["ssl=on", f"{name}={home}/{name}"]
    os.chdir("/")
    if os.geteuid() == 0:
        leave_root(owned)
    if is_new:
        initdb = [str(program("initdb")), f"--pgdata={home}/data", f"--username={USER}", f"--pwfile={home}/password"]
        initdb += ["--auth=scram-sha-256", "--encoding=UTF8", "--locale=C.UTF-8", "--no-sync"]
        subprocess.run(initdb, pass_fds=[descriptor], stdout=subprocess.DEVNULL, check=True)
    options = [f"--{setting}" for setting in (*settings, *arguments.settings)]
    os.execv(program("postgres"), [str(program("postgres")), "-D", f"{home}/data", *options])


if __name__ == "__main__":
    main()
