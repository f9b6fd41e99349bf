"""`make run` and `make cluster`: what a new user sees, and that Ctrl-C ends it."""

import os
import signal
import subprocess
import threading

import pytest

from harness import tools

# Both scripts listen on port 9092.
pytestmark = pytest.mark.xdist_group("default-ports")


@pytest.mark.parametrize("script, last, shown", [
    ("demo", "Ctrl-C stops it.", ["partition ", "bookshop", "bakery"]),
    ("cluster", "Ctrl-C stops all three.", ["Three brokers are up", "replicas: "]),
])
def test_it_shows_its_main_job_and_stays_up(script, last, shown, tmp_path):
    command = [tools.ROOT / "deploy" / script, tools.ottla()]
    run = subprocess.Popen(command, cwd=tmp_path, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True)
    limit = threading.Timer(120, os.killpg, [run.pid, signal.SIGKILL])
    limit.start()
    seen = ""
    for line in run.stdout:
        seen += line
        if last in line:
            break
    assert last in seen, seen
    assert all(words in seen for words in shown), seen
    assert run.poll() is None
    # A terminal sends it to all of them.
    os.killpg(run.pid, signal.SIGINT)
    rest = run.stdout.read()
    limit.cancel()
    assert run.wait() == 0, seen + rest
