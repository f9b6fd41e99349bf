"""tests/skips names the Rust tests that a machine cannot run."""

import os
import subprocess

import pytest

from harness import tools


@pytest.mark.parametrize(
    ("probe_status", "ci", "expected"),
    [
        (0, "", (0, "")),
        (0, "true", (0, "")),
        (1, "", (0, "--skip chaos::\n--skip faults::full::a_real_disk\n")),
        (1, "true", (1, "")),
    ],
)
def test_a_missing_prerequisite_skips_tests_or_fails_ci(probe_status, ci, expected, tmp_path):
    unshare = tmp_path / "unshare"
    unshare.write_text(f"#!/bin/sh\necho the cause >&2\nexit {probe_status}\n")
    unshare.chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "CI": ci}
    done = subprocess.run(
        [tools.ROOT / "tests" / "skips"], env=environment, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == expected
    assert ("the cause" in done.stderr) == bool(probe_status)
