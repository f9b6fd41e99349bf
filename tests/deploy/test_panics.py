"""A test that passes otherwise fails if its server has panicked."""

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from harness import tools

PANIC = "ERROR thread main panicked at a.rs:1:1: a bug"


@pytest.mark.parametrize(
    ("body", "fails"),
    [
        (f"(tmp_path / 'worker.log').write_text({PANIC!r})", True),
        (f"os.system('echo {PANIC} >&2')", True),
        (f"(tmp_path / '000004.log').write_text({PANIC!r})", False),
        ("(tmp_path / 'log').write_text('INFO stopped')", False),
    ],
    ids=["file", "stderr", "data", "clean"],
)
def test_a_panic_fails_the_run(body, fails):
    # Outside this run's own temporary directory, whose logs are checked too.
    with tempfile.TemporaryDirectory() as directory:
        test = Path(directory, "test_server.py")
        test.write_text(f"import os\ndef test_server(tmp_path):\n    {body}\n")
        options = ["-c", tools.HERE / "pytest.ini", "-p", "no:cacheprovider", f"--basetemp={directory}/tmp"]
        done = subprocess.run([sys.executable, "-B", "-m", "pytest", *options, test], capture_output=True, text=True)
    assert (done.returncode, "a server panicked" in done.stdout) == (int(fails), fails), done.stdout
