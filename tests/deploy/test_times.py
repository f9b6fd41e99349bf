"""tests/times.py and tests/timed record phases and tests, and keep their exit status. .ci/estimate is here too."""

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


def test_the_output_ends_with_the_failure_messages_of_this_run(tmp_path):
    (tmp_path / "target/nextest/default").mkdir(parents=True)
    (tmp_path / "junit.xml").write_text(
        '<testsuites><testsuite><testcase name="good"/><testcase name="bad">'
        "<failure>panicked at a.rs\nno leader</failure></testcase></testsuite></testsuites>"
    )
    (tmp_path / "Makefile").write_text("unit:\n\t@cp junit.xml target/nextest/default; exit 1\nbuild:\n\t@exit 1\n")

    def output(phase):
        environment = {"PATH": os.environ["PATH"], "CARGO_TARGET_DIR": str(tmp_path)}
        command = [tools.ROOT / "tests/times.py", phase]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout

    assert output("unit").endswith("all\n\nFailed: bad\n  panicked at a.rs\n  no leader\n")
    assert output("build").endswith("all\n")


def test_a_failure_beside_other_phases_ends_the_run(tmp_path):
    (tmp_path / "Makefile").write_text(
        "a:\n\t@timeout 60 sh -c 'until [ -e began ]; do sleep 0.1; done'; echo ran a\n"
        "b d:\n\t@echo ran $@\n"
        "c:\n\t@touch began; echo ran c; exit 3\n"
    )
    environment = {"PATH": os.environ["PATH"], "CARGO_TARGET_DIR": str(tmp_path)}
    command = [tools.ROOT / "tests/times.py", "a,b+c", "d"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 2
    assert re.findall(r"ran \w+", done.stdout) == ["ran a", "ran b", "ran c"]
    assert sorted(re.findall(r"^ +[\d.]+ +[\d.]+  (.+)$", done.stdout, re.M)) == ["a", "all", "b", "c"]


def test_only_the_first_build_is_estimated_and_more_cores_shorten_it(tmp_path):
    def minutes(cores):
        command = [tools.ROOT / ".ci/estimate", tmp_path / "ottla"]
        text = subprocess.check_output(command, env=os.environ | {"CARGO_BUILD_JOBS": cores}, text=True)
        return [int(number) for pair in re.findall(r"(\d+) to (\d+) minutes", text) for number in pair]

    (fast, slow), (faster, _) = minutes("2"), minutes("64")
    assert 0 < faster < fast < slow
    assert f"{fast} to {slow} minutes on two cores" in (tools.ROOT / "README.md").read_text()
    assert minutes("default")
    (tmp_path / "ottla").touch()
    assert minutes("2") == []
