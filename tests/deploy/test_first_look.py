"""`make run`, `make cluster` and the tour in docs/start.md: what a new user sees, and that Ctrl-C ends it."""

import contextlib
import os
import re
import signal
import subprocess
import textwrap
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import tools
from panics import panics_among

# Both scripts listen on the command line's default ports.
pytestmark = pytest.mark.xdist_group("default-ports")

SCRIPTS = {"make run": ("demo", "Ctrl-C stops it."), "make cluster": ("cluster", "Ctrl-C stops all three.")}
TOUR = tools.ROOT / "docs" / "start.md"
# These only read, so they are repeated until the rule and the sink have caught up.
READS = ("ottla topic consume", "ottla audit verify", "ottla evidence")


@contextlib.contextmanager
def running(target: str, directory: Path) -> Iterator[str]:
    """Yields the output of a script, and checks that it stays up until Ctrl-C."""
    script, last = SCRIPTS[target]
    # A background job ignores SIGINT, and a script cannot trap a signal that was ignored when it started.
    command = ["env", "--default-signal=INT", tools.ROOT / "deploy" / script, tools.ottla()]
    run = subprocess.Popen(
        command, cwd=directory, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True
    )
    output = run.stdout
    assert output
    limit = threading.Timer(600, os.killpg, [run.pid, signal.SIGKILL])
    limit.start()
    seen = ""
    try:
        for line in output:
            seen += line
            if last in line:
                break
        assert last in seen, seen
        yield seen
        assert run.poll() is None
    finally:
        # A terminal sends it to all of them.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(run.pid, signal.SIGINT)
        seen += output.read()
        limit.cancel()
    assert run.wait() == 0, seen
    assert not panics_among(seen.splitlines())


def shell(command: str, directory: Path) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"PATH": f"{Path(tools.ottla()).parent}:{os.environ['PATH']}"}
    return subprocess.run(
        ["bash", "-c", command],
        cwd=directory,
        env=environment,
        text=True,
        timeout=120,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )


def matches(expected: str, output: str) -> bool:
    """`...` stands for any text."""
    pattern = ".*".join(re.escape(part.strip("\n")) for part in expected.split("..."))
    return re.search(pattern, output, re.S) is not None


def test_the_demo_shows_one_verified_alert_each_time(tmp_path: Path) -> None:
    (tmp_path / "deploy").symlink_to(tools.ROOT / "deploy")
    for _ in range(2):
        with running("make run", tmp_path) as seen:
            assert all(
                words in seen for words in ["console  http://", "bookshop", ":8081", "5 of 5 records verified"]
            ), seen
            assert seen.count('"recent_payments":5,"recent_amount":1512.7') == 1, seen
            assert shell("ottla connector list | cut -f 1 | sort", tmp_path).stdout.split() == ["archive", "velocity"]
            assert shell("ottla topic list | grep -c connect-", tmp_path).stdout == "0\n"
            assert (tmp_path / "ottla-data/demo/worker.log").stat().st_size > 0
            commands = re.findall(r"^(?:echo .*\| )?ottla .*", (tools.ROOT / "README.md").read_text(), re.M)
            assert any("backtest" in command for command in commands)
            for command in commands:
                done = shell(command, tmp_path)
                assert done.returncode == 0, f"{command}: {done.stdout}"


def test_the_tour_works_as_written(tmp_path: Path) -> None:
    (tmp_path / "deploy").symlink_to(tools.ROOT / "deploy")
    text = TOUR.read_text()
    (statement,) = re.findall(r"^```sql\n(.*?)^```", text, re.M | re.S)
    assert textwrap.indent(statement, "  ") in (tools.ROOT / "deploy/examples/tour/rule.yaml").read_text()
    blocks = "".join(re.findall(r"^```console\n(.*?)^```", text, re.M | re.S))
    steps = re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", blocks, re.M)
    assert {command for command, _ in steps} > set(SCRIPTS)
    variables = ""
    with contextlib.ExitStack() as servers:
        for command, expected in steps:
            if command in SCRIPTS:
                servers.close()
                assert matches(expected, servers.enter_context(running(command, tmp_path)))
            elif re.match(r"\w+=", command):
                variables += shell(f"{command}; declare -p {command.split('=')[0]}", tmp_path).stdout
            else:
                deadline = time.monotonic() + (60 if command.startswith(READS) else 0)
                while not matches(expected, (done := shell(variables + command, tmp_path)).stdout):
                    assert time.monotonic() < deadline, f"{command}\n{done.stdout}"
                    time.sleep(0.2)
                assert done.returncode == int("Damaged" in expected), f"{command}\n{done.stdout}"
        health = shell("ottla cluster health", tmp_path)
        # It is down once its session has expired, which a slow machine may reach.
        assert re.search("broker 3 is (unreachable|down)", health.stdout), health.stdout
