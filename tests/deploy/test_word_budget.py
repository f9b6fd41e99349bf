"""Keeps the manual short: each folder has a budget of words."""

import pytest

from harness import tools

# Words as `wc -w` counts them, with generated pages and without subfolders.
BUDGETS = {
    "docs": 3_400,
    "docs/internals": 7_600,
    "docs/internals/decisions": 16_400,
    "docs/operate": 13_300,
    "docs/pipelines": 18_800,
    "docs/reference": 64_300,
    "docs/runbooks": 5_600,
    "docs/secure": 8_200,
    "docs/use": 7_000,
}


def test_every_folder_has_a_budget():
    folders = {str(page.parent.relative_to(tools.ROOT)) for page in (tools.ROOT / "docs").rglob("*.md")}
    assert folders == set(BUDGETS)


@pytest.mark.parametrize("folder", BUDGETS)
def test_a_folder_is_within_its_budget(folder):
    words = sum(len(page.read_text().split()) for page in (tools.ROOT / folder).glob("*.md"))
    assert words <= BUDGETS[folder], "remove what another page already says; raise the budget only for a new subject"
