"""tests/release-check resumes, and counts a result only for the commit that it ran on."""

import os
import re
import subprocess

import pytest

from harness import tools

COMMIT = "git add . && git -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m change"


@pytest.fixture
def check(tmp_path):
    """Runs in a repository whose `make` logs its arguments, and fails for the target in $FAILS."""
    repository, log = tmp_path / "repository", tmp_path / "calls"
    repository.mkdir()
    subprocess.run(f"git init -q && {COMMIT}", shell=True, cwd=repository, check=True)
    make = tmp_path / "make"
    make.write_text(f'#!/bin/sh\necho "$*" >> {log}\nfor word; do [ "$word" != "$FAILS" ] || exit 2; done\n')
    make.chmod(0o755)

    def run(*parts, fails="", first="true"):
        log.write_text("")
        subprocess.run(first, shell=True, cwd=repository, check=True)
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "OTTLA_TEST_CACHE": str(tmp_path), "FAILS": fails}
        command = [tools.ROOT / "tests/release-check", *parts]
        done = subprocess.run(command, cwd=repository, env=environment, capture_output=True, text=True)
        done.results = dict(re.findall(r"^  (\S+) +(.+)$", done.stdout, re.M))
        done.calls = log.read_text().splitlines()
        return done

    return run


def test_only_parts_that_have_not_passed_run_again(check):
    first = check(fails="test-deploy")
    assert (first.returncode, first.results["test-deploy"], first.results["test-install"]) == (1, "failed", "passed")
    second = check()
    assert (second.returncode, second.calls) == (0, ["--no-print-directory test-deploy"])
    assert set(second.results.values()) == {"passed"}
    assert check(first=COMMIT).calls == first.calls


def test_a_named_part_runs_again_and_replaces_its_result(check):
    passed = check("verify")
    assert (passed.returncode, passed.results["verify"], passed.results["unit"]) == (0, "passed", "not run")
    failed = check("verify", fails="verify")
    assert (failed.returncode, failed.results["verify"]) == (1, "failed")


def test_changes_and_unknown_parts_are_refused(check):
    assert "no part nothing" in check("nothing").stderr
    refused = check(first="touch edited")
    assert (refused.returncode, refused.calls) == (1, [])
    assert "edited" in refused.stderr


def test_the_parts_cover_the_targets_of_a_release(check):
    makefile = (tools.ROOT / "Makefile").read_text()
    phases = re.split("[ ,+]", re.search(r"times\.py (.+)", makefile)[1])
    full = re.search(r"OTTLA_TEST_FULL=1 test (.+)", makefile)[1].split()
    ran = {word for call in check().calls for word in call.split()}
    assert {*phases, *full, "test-deploy", "test-install"} - ran == {"setup-tests", "build"}
