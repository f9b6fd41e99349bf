"""A pytest plugin that fails tests whose servers have panicked."""

from collections.abc import Generator, Iterator

import pytest

from panics import panics_among, panics_in


@pytest.fixture(scope="session", autouse=True)  # type: ignore[untyped-decorator]
def no_panic_in_logs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Reads the logs last, when all servers have stopped. Each path names its test or fixture."""
    yield
    if panics := panics_in(tmp_path_factory.getbasetemp()):
        pytest.fail("a server panicked:\n" + "\n".join(panics), pytrace=False)


@pytest.hookimpl(wrapper=True)  # type: ignore[untyped-decorator]
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Covers the servers that log to the test's standard error."""
    report = yield
    texts = [text for title, text in report.sections if title == f"Captured stderr {report.when}"]
    if report.passed and (panics := panics_among("".join(texts).splitlines())):
        report.outcome, report.longrepr = "failed", "a server panicked:\n" + "\n".join(panics)
    return report
