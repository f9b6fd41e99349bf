"""A pytest plugin that records each test's time for times.py."""

from collections.abc import Generator

import pytest

from times import timed


@pytest.hookimpl(wrapper=True)  # type: ignore[untyped-decorator]
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with timed("test", item.nodeid):
        return (yield)
