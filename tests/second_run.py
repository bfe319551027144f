"""A pytest plugin that tells flaky tests from broken ones.

With ``--flaky FILE``, each failed test runs once more at the end, alone, in a new process. If it
passes then, it is *flaky*: it is listed with its first failure in a section of that name and in the
file, and does not fail the run. More than :data:`MAX_FLAKY` flaky tests do. All failures count the
same: assertions, fixtures, time limits, crashed workers.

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
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import cast

import pytest

from sentrio.testing import scale_timeout

MAX_FLAKY = 5
# More failures than this are not due to chance, and not worth the time.
MAX_REPEATED = 20
# Seconds for all repeated tests together.
LIMIT = 600.0
OUTPUT_TAIL = 5000
MAX_SUMMARY_LINES = 6
MAX_LINE_CHARACTERS = 300
HAS_FAILED = pytest.StashKey[bool]()


def run_alone(config: pytest.Config, test: str, limit: float) -> tuple[bool, str]:
    """Run one test in a new process.

    Return whether it has passed within ``limit`` seconds, and its output.
    """
    # -P: do not put the current folder before the installed packages.
    command = [sys.executable, "-P", "-m", "pytest", "--flaky=", "--verbosity=0", "--color=no"]
    if config.pluginmanager.hasplugin("xdist"):
        command.append("-n0")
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
    # A crashed worker leaves only a text.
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
    """Collects the failed tests, runs them again, and forgives those that are flaky."""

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
        if 0 < len(self._failures) <= MAX_REPEATED:
            self._repeat()
        if self._flaky:
            self._path.write_text(self.describe())
        if len(self._flaky) <= MAX_FLAKY:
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
        terminal.section("what failed, once more and alone")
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
            f"{len(self._flaky)} failed first and passed alone ({self._path}); to be mended next:"
        )
        for test in self._flaky:
            terminalreporter.line(f"FLAKY {test}")
            # CI may keep only the end of the output.
            for line in summarize_failure(self._failures[test][0]):
                terminalreporter.line(f"    {line}")
        if len(self._flaky) > MAX_FLAKY:
            terminalreporter.line(f"More than {MAX_FLAKY} are too many: the run has failed.")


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
        help="run what failed once more, alone; what passes then is listed in FILE, not failed",
    )


def pytest_configure(config: pytest.Config) -> None:
    path = config.getoption("flaky")
    if path and not hasattr(config, "workerinput"):
        config.pluginmanager.register(SecondRun(config, Path(path).absolute()))
