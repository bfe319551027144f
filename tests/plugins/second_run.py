"""A pytest plugin that gives a test one more chance if it has only timed out.

With ``--flaky FILE``, the tests that have timed out run once more at the end, each alone in a new
process. A test that passes then is *flaky*: it is listed with its first failure in a section of
that name and in the file, and does not fail the run. If anything else has failed, or more than
:data:`MAX_FLAKY` tests have timed out, the run fails and nothing is repeated.

A timeout means that no answer came in time (:func:`is_timeout`). A wait whose condition stays false
has had its answers, and they were wrong: lost data looks exactly like that. So it is not repeated.
Neither is a test during which a server has crashed or logged a bug (:mod:`.bug_reports`).

A failed test may have damaged the servers that its file shares. So the tests after it get new ones.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import cast

import pytest
import pytest_timeout
import redis
import trio

from sentrio.testing import ConditionNotMet, scale_timeout, wait_until
from tests.plugins.bug_reports import has_bug_report

# More timeouts than this are not due to chance.
MAX_FLAKY = 3
# Seconds for all repeated tests together.
LIMIT = 600.0
OUTPUT_TAIL = 5000
MAX_SUMMARY_LINES = 6
MAX_LINE_CHARACTERS = 300
HAS_FAILED = pytest.StashKey[bool]()
TIMEOUTS = (TimeoutError, subprocess.TimeoutExpired, redis.TimeoutError, trio.TooSlowError)
# What a timeout may be raised from: a server that cannot be reached, or trio's cancellation.
CAUSES_OF_TIMEOUTS = (ConnectionError, trio.Cancelled)


def is_time_limit(error: BaseException) -> bool:
    """Return whether pytest-timeout has interrupted a test, other than in `wait_until`."""
    # pytest-timeout has no exception of its own: its signal handler calls `pytest.fail`.
    codes = {frame.f_code for frame, _ in traceback.walk_tb(error.__traceback__)}
    return pytest_timeout.timeout_sigalrm.__code__ in codes and wait_until.__code__ not in codes


def is_timeout(error: BaseException) -> bool:
    """Return whether an error is a timeout that hides no other failure."""
    if isinstance(error, BaseExceptionGroup):
        is_late = all(map(is_timeout, error.exceptions))
    else:
        is_late = isinstance(error, TIMEOUTS) or is_time_limit(error)
    if not is_late or isinstance(error, ConditionNotMet):
        return False
    # A timeout in the cleanup after a failed assertion replaces the assertion's error.
    earlier = error.__cause__ or error.__context__
    return earlier is None or isinstance(earlier, CAUSES_OF_TIMEOUTS) or is_timeout(earlier)


def run_alone(config: pytest.Config, test: str, limit: float) -> tuple[bool, str]:
    """Run one test in a new process.

    Return whether it has passed within ``limit`` seconds, and its output.
    """
    # -P: do not put the current folder before the installed packages.
    command = [sys.executable, "-P", "-m", "pytest", "--flaky=", "--verbosity=0", "--color=no"]
    if config.pluginmanager.hasplugin("xdist"):
        command.append("-n0")
    if config.pluginmanager.hasplugin("tests.plugins.suites"):
        command.append("--long")
    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(
            [*command, test],
            cwd=config.rootpath,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            code = process.wait(max(limit, 0.0))
        except subprocess.TimeoutExpired:
            code = None
        finally:
            # Kill the processes that the test has started, too.
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        output.seek(0)
        text = output.read().decode(errors="replace")
    if code is None:
        text += f"\nstopped after {limit:.0f} s"
    # A skipped test has not passed.
    return code == 0 and re.search(r"^=* ?1 passed", text, re.MULTILINE) is not None, text


def summarize_failure(report: pytest.TestReport) -> list[str]:
    """Return where a test has failed, and the first lines of its error."""
    crash = getattr(report.longrepr, "reprcrash", None)
    message = crash.message if crash else report.longreprtext
    entries = getattr(getattr(report.longrepr, "reprtraceback", None), "reprentries", ())
    frames = [frame for entry in entries if (frame := getattr(entry, "reprfileloc", None))]
    # The last frame is often in a shared function, so the first one tells more.
    ends = [frames[0], frames[-1]] if frames else [crash] if crash else []
    places = " -> ".join(dict.fromkeys(f"{end.path}:{end.lineno}" for end in ends))
    lines = [line for line in (places, *message.splitlines()) if line.strip()]
    return [line[:MAX_LINE_CHARACTERS] for line in lines[:MAX_SUMMARY_LINES]]


class SecondRun:
    """Collects the failed tests, and runs them again if all of them have only timed out."""

    def __init__(self, config: pytest.Config, path: Path) -> None:
        self._config = config
        self._path = path
        self._failures: dict[str, list[pytest.TestReport]] = {}
        self._flaky: list[str] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failures.setdefault(report.nodeid, []).append(report)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self, session: pytest.Session) -> Generator[None, object, object]:
        result = yield
        self._path.unlink(missing_ok=True)
        # The report of a crashed worker lacks the attribute.
        are_timeouts = all(
            vars(report).get("is_timeout") and not has_bug_report(report)
            for reports in self._failures.values()
            for report in reports
        )
        if are_timeouts and 0 < len(self._failures) <= MAX_FLAKY:
            self._repeat()
        if self._flaky:
            self._path.write_text(self.describe())
            self._forgive(session)
        return result

    @property
    def _terminal(self) -> pytest.TerminalReporter:
        reporter = self._config.pluginmanager.get_plugin("terminalreporter")
        assert isinstance(reporter, pytest.TerminalReporter)
        return reporter

    def _repeat(self) -> None:
        terminal = self._terminal
        terminal.ensure_newline()
        terminal.section("what timed out, once more and alone")
        end = time.monotonic() + scale_timeout(LIMIT)
        for test, reports in self._failures.items():
            passed, output = run_alone(self._config, test, end - time.monotonic())
            terminal.line(f"{'passed' if passed else 'FAILED'} {test}")
            if passed:
                self._flaky.append(test)
            else:
                reports[-1].sections.append(("the second run, alone", output[-OUTPUT_TAIL:]))

    def _forgive(self, session: pytest.Session) -> None:
        """Count the flaky tests as flaky, and no longer as failed."""
        stats = self._terminal.stats
        for test in self._flaky:
            reports = self._failures[test]
            session.testsfailed -= len(reports)
            for category in ("failed", "error"):
                stats[category] = [r for r in stats.get(category, []) if r not in reports]
                if not stats[category]:
                    del stats[category]
            stats.setdefault("flaky", []).append(reports[0])

    def describe(self) -> str:
        """Return the flaky tests with their first failures."""
        parts = []
        for test in self._flaky:
            parts.append(f"{f' {test} ':_^100}")
            for report in self._failures[test]:
                parts.append(report.longreprtext)
                parts += [f"{f' {title} ':-^100}\n{text}" for title, text in report.sections]
        return "\n".join([*parts, ""])

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self._flaky:
            return
        terminalreporter.section("flaky", yellow=True)
        terminalreporter.write(self.describe())
        terminalreporter.line(
            f"{len(self._flaky)} timed out and then passed alone ({self._path}); find the cause:"
        )
        for test in self._flaky:
            terminalreporter.line(f"FLAKY {test}")
            # CI may keep only the end of the output.
            for line in summarize_failure(self._failures[test][0]):
                terminalreporter.line(f"    {line}")


def drop_unnumbered_lines(error: BaseException | None) -> None:
    """Remove those entries of an error's traceback that have no line number.

    A compiled function that is interrupted by a time limit leaves such entries, and pytest, instead
    of reporting the failure, fails on them (9.2.0).
    """
    while error is not None:
        entry = error.__traceback__
        while entry is not None:
            following = entry.tb_next
            # typeshed does not know that a line number may be missing.
            if following is not None and cast(int | None, following.tb_lineno) is None:
                entry.tb_next = following.tb_next
            else:
                entry = following
        error = error.__cause__ or error.__context__


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    if call.excinfo is not None:
        drop_unnumbered_lines(call.excinfo.value)
    report = yield
    if report.failed:
        item.stash[HAS_FAILED] = True
        # xdist sends a report's attributes from the worker to the main process.
        vars(report)["is_timeout"] = call.excinfo is not None and is_timeout(call.excinfo.value)
    return report


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    if HAS_FAILED in item.stash:
        # pytest has no public way to end all fixtures but those of the session.
        item.session._setupstate.teardown_exact(cast(pytest.Item, item.session))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--flaky",
        default="",
        metavar="FILE",
        help="run what timed out once more, alone; what passes then is listed in FILE, not failed",
    )


def pytest_configure(config: pytest.Config) -> None:
    path = config.getoption("flaky")
    if path and not hasattr(config, "workerinput"):
        config.pluginmanager.register(SecondRun(config, Path(path).absolute()))
