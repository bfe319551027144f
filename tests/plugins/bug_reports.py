"""A pytest plugin that fails a test if a server crashes or logs an unexpected error during it.

Every Sentrio process that a test starts, however indirectly, inherits `SENTRIO_BUG_LOG` and appends
its reports to that file (`node/system/bug_log.py`). So do the servers inside the test process.
Each pytest worker has a file of its own. A test that causes a bug on purpose is marked
`provokes_bug`.
"""

from __future__ import annotations

import tempfile
from collections.abc import Generator
from typing import IO, Final

import pytest

from sentrio.node.system.bug_log import BUG_LOG_VARIABLE

SECTION: Final = "crashes and unexpected errors"
MAX_REPORT_BYTES: Final = 10_000
BUG_LOG: Final = pytest.StashKey[IO[bytes]]()


def has_bug_report(report: pytest.TestReport) -> bool:
    """Return whether a server has reported a bug during this phase of a test."""
    return any(title == SECTION for title, _ in report.sections)


def pytest_configure(config: pytest.Config) -> None:
    file = tempfile.NamedTemporaryFile(prefix="sentrio-bugs-", buffering=0)  # noqa: SIM115
    config.add_cleanup(file.close)
    config.stash[BUG_LOG] = file
    environment = pytest.MonkeyPatch()
    config.add_cleanup(environment.undo)
    environment.setenv(BUG_LOG_VARIABLE, file.name)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    bugs = item.config.stash[BUG_LOG].read()[:MAX_REPORT_BYTES].decode(errors="replace")
    if bugs and not item.get_closest_marker("provokes_bug"):
        report.sections.append((SECTION, bugs))
        if not report.failed:
            report.outcome = "failed"
            report.longrepr = (
                f"A server has crashed or had an unexpected error. {bugs.splitlines()[0]}"
            )
            vars(report).pop("wasxfail", None)  # pytest would not count the failure otherwise
    return report
