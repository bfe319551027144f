"""The second run of failed tests: which count as flaky, and which fail the run."""

from __future__ import annotations

import os
import re
import socket
import subprocess
from collections.abc import Callable

import pytest
import redis
import trio

from sentrio.testing import wait_until
from tests.plugins import second_run
from tests.support.checkout.installation import ROOT
from tests.support.clients.background import Background

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.slow

# Tests fail in the first run only. A file marks that the first run has taken place.
TESTS = """
import os, time
from pathlib import Path

import pytest

def is_first(name):
    path = Path(name)
    if path.exists():
        return False
    path.touch()
    return True

def fail_first(name):
    if is_first(name):
        raise TimeoutError(f"{name} was too slow")
"""


@pytest.fixture
def runs(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """Return a folder for tests. They load only the plugins that they need, to start faster."""
    monkeypatch.setenv("PYTHONPATH", os.fspath(ROOT))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_ADDOPTS", "-p xdist.plugin -p pytest_timeout -p no:cacheprovider")
    pytester.makeconftest(
        'pytest_plugins = ["tests.plugins.bug_reports", "tests.plugins.second_run"]'
    )
    return pytester


def run(runs: pytest.Pytester, tests: str, workers: int = 0) -> pytest.RunResult:
    """Run the tests, in this process unless there are to be workers."""
    runs.makepyfile(TESTS + tests)
    if workers:
        return runs.runpytest_subprocess("--flaky=flaky.txt", f"-n{workers}")
    return runs.runpytest("--flaky=flaky.txt")


def closing(result: pytest.RunResult) -> str:
    """Return the counts in the last line."""
    line = result.outlines[-1].strip("= ")
    return re.sub(r" in [\d.]+s.*", "", line)


def test_flaky_test_is_listed_and_forgiven(runs: pytest.Pytester) -> None:
    result = run(
        runs,
        """
@pytest.mark.parametrize("name", ["a::b", "c[d] e"])
def test_flaky(name):
    fail_first(name.replace(":", "-"))

def test_sound():
    pass
""",
    )
    assert result.ret == 0
    assert closing(result) == "1 passed, 2 flaky"
    result.stdout.fnmatch_lines(["*= flaky =*", "*a--b was too slow*", "FLAKY *test_flaky?a::b?"])
    result.stdout.fnmatch_lines(
        ["FLAKY *a::b?", "    *.py:19 -> *.py:15", "    TimeoutError: a--b was too slow"],
        consecutive=True,
    )
    assert "c[d] e was too slow" in (runs.path / "flaky.txt").read_text()


@pytest.mark.long_except("0")
@pytest.mark.parametrize("workers", [0, 1])
def test_failed_test_leaves_nothing_to_its_neighbours(runs: pytest.Pytester, workers: int) -> None:
    result = run(
        runs,
        """
@pytest.fixture(scope="module")
def shared():
    return []

def test_flaky(shared):
    shared.append("damage")
    fail_first("one")

def test_next(shared):
    assert not shared
    shared.append("work")

def test_last(shared):
    assert shared == ["work"]
""",
        workers,
    )
    assert closing(result) == "2 passed, 1 flaky"


def test_second_timeout_fails_the_run(runs: pytest.Pytester) -> None:
    result = run(
        runs,
        """
def test_flaky():
    fail_first("one")

def test_broken():
    raise TimeoutError(f"first: {is_first('two')}")
""",
    )
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert closing(result) == "1 failed, 1 flaky"
    # The output contains the failure of the second run.
    result.stdout.fnmatch_lines(["*the second run, alone*", "*TimeoutError: first: False*"])


@pytest.mark.long
def test_timeouts_of_fixtures_and_time_limits_are_repeated(runs: pytest.Pytester) -> None:
    result = run(
        runs,
        """
@pytest.fixture
def begins():
    fail_first("begins")

@pytest.fixture
def ends():
    yield
    fail_first("ends")

def test_beginning(begins):
    pass

def test_end(ends):
    pass

@pytest.mark.timeout(1)
def test_limit():
    if is_first("limit"):
        time.sleep(60)
""",
        workers=2,
    )
    assert result.ret == 0
    # The test whose teardown fails has passed before.
    assert closing(result) == "1 passed, 3 flaky"


def assert_not_repeated(result: pytest.RunResult) -> None:
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert "once more and alone" not in result.stdout.str()


def test_many_timeouts_fail_the_run(runs: pytest.Pytester) -> None:
    result = run(
        runs,
        f"""
@pytest.mark.parametrize("number", range({second_run.MAX_FLAKY + 1}))
def test_slow(number):
    fail_first(str(number))
""",
    )
    assert_not_repeated(result)


@pytest.mark.parametrize(
    ("failure", "workers"),
    [
        pytest.param("assert 1 == 2, 'TimeoutError: timed out'", 0, id="assertion"),
        pytest.param("pytest.fail('Timeout (>1.0s) from pytest-timeout.')", 0, id="fail"),
        pytest.param("wait_until(lambda: False)", 0, id="time limit during a wait"),
        pytest.param("os._exit(3)", 1, id="crash of the worker"),
    ],
)
def test_other_failures_are_not_repeated(runs: pytest.Pytester, failure: str, workers: int) -> None:
    result = run(
        runs,
        f"""
from sentrio.testing import wait_until

@pytest.mark.timeout(1)
def test_wrong():
    if is_first("wrong"):
        {failure}
""",
        workers,
    )
    assert_not_repeated(result)


def test_bug_in_a_server_fails_the_run_whatever_the_test_finds(runs: pytest.Pytester) -> None:
    runs.makeini("[pytest]\nmarkers = provokes_bug")
    runs.makepyfile(
        buggy="""
from sentrio.modules import Context, Module

module = Module("buggy")

@module.command("buggy.divide")
def divide(ctx: Context) -> float:
    return 1 / 0
"""
    )
    tests = """
import signal
from contextlib import suppress
from sentrio.testing import NODE, ServerProcess

def divide():
    words = ("--loadmodule", str(Path("buggy.py").absolute()), "--loglevel", "nothing")
    with ServerProcess(NODE, *words) as server, suppress(Exception):
        server.call("BUGGY.DIVIDE")

def test_passes():
    divide()

@pytest.mark.provokes_bug
def test_on_purpose():
    divide()

def test_times_out():
    with ServerProcess() as server:
        server.send_signal(signal.SIGSEGV)
        server.wait_for_exit()
    fail_first("crash")
"""
    result = run(runs, tests, workers=1)
    assert closing(result) == "2 failed, 1 passed"
    result.stdout.fnmatch_lines(
        ["*Unexpected error in 'buggy.divide'*", "*Fatal Python error: Segmentation fault*"]
    )
    (runs.path / "crash").unlink()
    assert_not_repeated(runs.runpytest("--flaky=flaky.txt", "-k", "test_times_out"))


def read_from_silent_peer() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.settimeout(0.001)
        ours.recv(1)


def ping_silent_server() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        redis.from_url(f"redis://127.0.0.1:{server.getsockname()[1]}?socket_timeout=0.001").ping()


async def sleep_too_long() -> None:
    with trio.fail_after(0):
        await trio.sleep_forever()


def refuse() -> None:
    raise ConnectionRefusedError


def time_out_in_cleanup() -> None:
    try:
        raise AssertionError("a write is lost")
    finally:
        read_from_silent_peer()


class WrongReply(Background):
    def run(self) -> None:
        raise AssertionError("a reply is wrong")


def time_out_beside_wrong_reply() -> None:
    with WrongReply():
        read_from_silent_peer()


@pytest.mark.parametrize(
    ("fail", "is_timeout"),
    [
        (read_from_silent_peer, True),
        (ping_silent_server, True),
        (lambda: trio.run(sleep_too_long), True),
        (lambda: subprocess.run(["sleep", "60"], timeout=0.001, check=False), True),
        (lambda: wait_until(refuse, timeout=0), True),
        (lambda: wait_until(lambda: False, timeout=0), False),
        (refuse, False),
        (time_out_in_cleanup, False),
        (time_out_beside_wrong_reply, False),
    ],
)
def test_only_a_missing_answer_is_a_timeout(fail: Callable[[], object], is_timeout: bool) -> None:
    with pytest.raises(Exception) as raised:  # noqa: PT011
        fail()
    assert second_run.is_timeout(raised.value) == is_timeout


def test_servers_log_unexpected_errors_through_one_method() -> None:
    """`Log.warning` would keep such an error out of the bug log."""
    pattern = re.compile(r"\.warning\(\s*f?\"[^\"]*unexpected error", re.IGNORECASE)
    sources = [
        path
        for folder in ("cluster", "node", "sentinel", "sentrio/testing")
        for path in (ROOT / folder).rglob("*.py")
    ]
    assert [path for path in sources if pattern.search(path.read_text())] == []


def test_skipped_test_has_not_passed(runs: pytest.Pytester) -> None:
    result = run(
        runs,
        """
def test_server():
    if not is_first("server"):
        pytest.skip("no server")
    raise TimeoutError
""",
    )
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert closing(result) == "1 failed"


def test_list_of_an_earlier_run_is_removed(runs: pytest.Pytester) -> None:
    old = runs.path / "flaky.txt"
    old.write_text("of last time")
    assert run(runs, "def test_sound(): pass").ret == 0
    assert not old.exists()


def test_failure_in_a_line_without_a_number_is_reported(runs: pytest.Pytester) -> None:
    result = run(
        runs,
        """
def divide():
    return 1 / 0

# As in the tracebacks of compiled functions.
# One entry for each instruction says that it belongs to no line.
code = divide.__code__
divide.__code__ = code.replace(co_linetable=bytes([0xF8]) * (len(code.co_code) // 2))

def test_broken():
    divide()
""",
    )
    result.stdout.fnmatch_lines(["*ZeroDivisionError: division by zero*"])
    assert closing(result) == "1 failed"
