"""The second run of failed tests: which count as flaky, and which fail the run."""

from __future__ import annotations

import os
import re

import pytest

from tests import second_run
from tests.installation import ROOT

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
    assert not is_first(name), f"{name} was too slow"
"""


@pytest.fixture
def runs(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """Return a folder for tests. They load only the plugins that they need, to start faster."""
    monkeypatch.setenv("PYTHONPATH", os.fspath(ROOT))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_ADDOPTS", "-p xdist.plugin -p pytest_timeout -p no:cacheprovider")
    pytester.makeconftest('pytest_plugins = ["tests.second_run"]')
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
        ["FLAKY *a::b?", "    *.py:18 -> *.py:14", "    AssertionError: a--b was too slow"],
        consecutive=True,
    )
    assert "c[d] e was too slow" in (runs.path / "flaky.txt").read_text()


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


def test_broken_test_fails_the_run(runs: pytest.Pytester) -> None:
    result = run(
        runs,
        """
def test_flaky():
    fail_first("one")

def test_broken():
    assert is_first("two") is None
""",
    )
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert closing(result) == "1 failed, 1 flaky"
    # The output contains the failure of the second run.
    result.stdout.fnmatch_lines(["*the second run, alone*", "*assert False is None*"])


def test_fixtures_time_limits_and_crashes_count_as_failures(runs: pytest.Pytester) -> None:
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

def test_crash():
    if is_first("crash"):
        os._exit(3)

@pytest.mark.timeout(1)
def test_limit():
    if is_first("limit"):
        time.sleep(60)
""",
        workers=2,
    )
    assert result.ret == 0
    # The test whose teardown fails has passed before.
    assert closing(result) == "1 passed, 4 flaky"


@pytest.mark.parametrize("most", [2, 1])
def test_many_flaky_tests_fail_the_run(
    runs: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, most: int
) -> None:
    monkeypatch.setattr(second_run, "MAX_FLAKY", most)
    result = run(
        runs,
        """
@pytest.mark.parametrize("number", range(2))
def test_flaky(number):
    fail_first(str(number))
""",
    )
    assert result.ret == (0 if most == 2 else pytest.ExitCode.TESTS_FAILED)
    assert closing(result) == ("2 flaky" if most == 2 else "2 failed")
    result.stdout.fnmatch_lines(["2 failed first and passed alone*"])


def test_what_is_broken_altogether_is_not_repeated(runs: pytest.Pytester) -> None:
    result = run(
        runs,
        f"""
@pytest.mark.parametrize("number", range({second_run.MAX_REPEATED + 1}))
def test_broken(number):
    fail_first(str(number))
""",
    )
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    assert closing(result) == f"{second_run.MAX_REPEATED + 1} failed"
    assert "once more" not in result.stdout.str()


def test_skipped_test_has_not_passed(runs: pytest.Pytester) -> None:
    result = run(
        runs,
        """
def test_server():
    if not is_first("server"):
        pytest.skip("no server")
    assert False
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
