"""What CI must keep, whatever is moved to the scheduled run."""

from __future__ import annotations

import re

import pytest

from tests.plugins.suites import COLLECTED, list_names, read_schedule
from tests.simulation.worlds import WORLDS
from tests.support.checkout.installation import ROOT

# These tests look at the whole suite, which the quick run does not collect.
pytestmark = pytest.mark.slow


@pytest.fixture
def tests(pytestconfig: pytest.Config) -> list[pytest.Item]:
    if pytestconfig.args_source is not pytest.Config.ArgsSource.TESTPATHS:
        pytest.skip("needs a run without paths")
    return pytestconfig.stash[COLLECTED]


@pytest.fixture
def in_ci(tests: list[pytest.Item]) -> list[pytest.Item]:
    return [test for test in tests if not test.get_closest_marker("long")]


def test_schedule_lists_only_tests_that_exist(tests: list[pytest.Item]) -> None:
    assert read_schedule().difference(*map(list_names, tests)) == set()


def test_schedule_leaves_a_test_of_each_file_in_ci(in_ci: list[pytest.Item]) -> None:
    files = {entry.partition("::")[0] for entry in read_schedule()}
    assert files - {test.nodeid.partition("::")[0] for test in in_ci} == set()


def test_ci_runs_the_tests_that_the_guarantees_name(in_ci: list[pytest.Item]) -> None:
    page = (ROOT / "docs/reference/guarantees.md").read_text()
    kept = {test.name.partition("[")[0] for test in in_ci} | {test.path.name for test in in_ci}
    assert set(re.findall(r"\btest_\w+(?:\.py)?", page)) - kept == set()


def test_ci_runs_every_simulated_world(in_ci: list[pytest.Item]) -> None:
    wanted = {f"test_each_world_keeps_its_invariants[{world}]" for world in WORLDS}
    assert wanted - {test.name for test in in_ci} == set()
