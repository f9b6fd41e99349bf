"""Recent versions of SeaweedFS send usage reports by default. Every start must turn that off."""

import re
import subprocess

import pytest

from harness import tools

FLAG = "-master.telemetry=false"
# The program's path, its command line, or its container image.
START = re.compile(r'bin/weed\b|/ "weed"|\bweed (?:server|master|mini)\b|chrislusf/seaweedfs')
COMMENT = re.compile(r"^\s*(?:#|//).*$", re.MULTILINE)


def count_starts_and_flags(text: str) -> tuple[int, int]:
    code = COMMENT.sub("", text)
    return len(START.findall(code)), code.count(FLAG)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"weed server {FLAG}", (1, 1)),
        (f"# {FLAG}\nweed server", (1, 0)),
        (f'run("bin/weed", "{FLAG}")\nrun(directory / "weed")', (2, 1)),
    ],
)
def test_starts_and_flags_are_counted(text: str, expected: tuple[int, int]) -> None:
    assert count_starts_and_flags(text) == expected


def test_every_start_turns_telemetry_off() -> None:
    command = ["git", "grep", "--untracked", "-I", "-l", "weed"]
    names = subprocess.run(command, cwd=tools.ROOT, check=True, capture_output=True, text=True).stdout.splitlines()
    counts = {name: count_starts_and_flags((tools.ROOT / name).read_text()) for name in names}
    del counts["tests/deploy/test_seaweedfs.py"]
    starting = {name for name, (starts, _) in counts.items() if starts}
    assert {"deploy/compose.yaml", "deploy/examples/local.py"} <= starting
    assert any(name.endswith(".rs") for name in starting), "the start in the connector tests was not found"
    assert [name for name, (starts, flags) in counts.items() if flags < starts] == [], f"these lack {FLAG}"
