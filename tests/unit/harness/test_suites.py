"""What CI must keep, whatever is marked `long`."""

from __future__ import annotations

import re

import pytest

from tests.plugins.suites import COLLECTED, is_case, is_sampled
from tests.removals.rules import read_rules
from tests.support.checkout.installation import ROOT

# These tests look at the whole suite, which the quick run does not collect.
pytestmark = pytest.mark.slow


@pytest.fixture
def tests(pytestconfig: pytest.Config) -> list[pytest.Item]:
    is_whole = pytestconfig.args_source is pytest.Config.ArgsSource.TESTPATHS
    if not is_whole or pytestconfig.getoption("ignore"):
        pytest.skip("needs a run without paths")
    return pytestconfig.stash[COLLECTED]


@pytest.fixture
def in_ci(tests: list[pytest.Item]) -> list[pytest.Item]:
    return [test for test in tests if not test.get_closest_marker("long")]


@pytest.mark.parametrize("marker", ["long_except", "quick"])
def test_markers_name_cases_that_exist(tests: list[pytest.Item], marker: str) -> None:
    named, found = set(), set()
    for test in tests:
        for pattern in (each for mark in test.iter_markers(marker) for each in mark.args):
            entry = (test.nodeid.partition("[")[0], pattern)
            named.add(entry)
            if is_case(test, pattern):
                found.add(entry)
    assert named - found == set()


def test_seeds_choose_different_tests_and_eventually_all() -> None:
    names = [f"test_{number}" for number in range(20)]
    samples = [{name for name in names if is_sampled(name, str(seed))} for seed in range(1000)]
    assert set().union(*samples) == set(names)
    assert max(map(len, samples)) < 5


def test_ci_runs_the_tests_that_the_guarantees_name(in_ci: list[pytest.Item]) -> None:
    page = (ROOT / "tests/guarantees.md").read_text()
    kept = {test.name.partition("[")[0] for test in in_ci} | {test.path.name for test in in_ci}
    assert set(re.findall(r"\btest_\w+(?:\.py)?", page)) - kept == set()


def test_ci_runs_the_tests_that_the_safety_rules_name(in_ci: list[pytest.Item]) -> None:
    kept = {name for test in in_ci for name in (test.nodeid, test.nodeid.partition("[")[0])}
    assert {rule.test for rule in read_rules()} - kept == set()
