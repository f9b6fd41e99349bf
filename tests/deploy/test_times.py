"""tests/times.py and tests/timed record phases and tests, and keep their exit status."""

import os
import re
import subprocess

from harness import tools

MAKEFILE = f"""
first:
\t@echo ran first
second: first
\t@{tools.ROOT}/tests/timed ./binary-0123 --exact module::name
third:
\t@echo ran third
"""


def test_a_failed_test_ends_the_run_and_is_listed(tmp_path):
    (tmp_path / "Makefile").write_text(MAKEFILE)
    binary = tmp_path / "binary-0123"
    binary.write_text("#!/bin/sh\necho its message >&2\nexit 3\n")
    binary.chmod(0o755)
    environment = {"PATH": os.environ["PATH"], "CARGO_TARGET_DIR": str(tmp_path)}
    command = [tools.ROOT / "tests/times.py", "first", "second", "third"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 2
    assert "its message" in done.stderr and "Error 3" in done.stderr
    assert re.findall(r"ran \w+", done.stdout) == ["ran first"]
    names = re.findall(r"^ +[\d.]+ +[\d.]+  (.+)$", done.stdout, re.M)
    assert names == ["binary module::name", "binary module::name", "first", "second", "all"]
