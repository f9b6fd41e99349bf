"""Every runbook works with `ottla` alone. test_manual.py checks the blocks, and this the commands in sentences."""

import re
from pathlib import Path

import pytest
from test_manual import FENCE, shell

from harness import tools

RUNBOOKS = sorted((tools.ROOT / "docs/runbooks").glob("*.md"))
JAVA_TOOL = re.compile(r"\bkafka-[a-z]+|\w\.sh\b")


@pytest.mark.parametrize("page", RUNBOOKS, ids=lambda page: page.stem)
def test_a_runbook_needs_only_commands_that_exist(page: Path) -> None:
    text = page.read_text()
    assert JAVA_TOOL.findall(text) == []
    for span in re.findall(r"`([^`]+)`", FENCE.sub("", text)):
        if span.startswith("ottla "):
            # Any placeholder, such as TOPIC or OFFSET, can be a number.
            shell(re.sub(r"\b[A-Z]+\b", "1", " ".join(span.split())))
