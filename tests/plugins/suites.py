"""A pytest plugin that divides the tests by cost, and says at the end what a run has left out.

| suite | command            | tests                                 |
| ----- | ------------------ | ------------------------------------- |
| quick | `./run test`       | those in :data:`QUICK`, unless `slow` |
| all   | `./run test --all` | all that are not marked `long`        |
| long  | `tests/long`       | the rest, and many seeds and examples |

A test is `long` if it has that marker, or if `tests/scheduled.txt` lists it.
"""

from __future__ import annotations

import gc
import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Final

import pytest

# The unit tests, and one or two tests of each feature on real processes. They need no Redis, no
# Node.js, no Docker and no root, and must end within five minutes on two cores without a compiler.
QUICK: Final = (
    # The longest come first, so that no worker is left with them at the end.
    "integration/test_guarded_cluster.py::test_a_master_is_killed",
    "integration/test_up.py::test_up_starts_stops_and_resumes_a_cluster",
    "integration/test_testing.py::test_sentinels_replace_a_killed_master",
    "integration/test_testing.py::test_a_cluster_replaces_a_killed_master",
    "integration/test_router_faults.py::test_planned_changes_cause_no_error[use_redis_py]",
    "integration/test_failover.py::test_failover_swaps_master_and_replica[ours-ours]",
    "integration/test_whole_slots.py::test_slots_move_whole_under_load[ours]",
    "integration/test_top.py::test_json[ours]",
    "integration/test_users.py::test_replicas_and_sentinels[ours]",
    "integration/test_append_only.py::test_a_rewrite_under_load",
    "integration/test_snapshots.py::test_snapshot_is_point_in_time",
    "integration/test_functions.py::test_functions_survive_a_restart",
    "integration/test_cluster_caches.py::test_redis_py_cache_stays_current_across_reshard_and_failover",
    "integration/test_metrics.py::test_ready_when_loaded",
    "integration/test_tls.py::test_redis_py",
    "integration/test_router.py::test_transactions",
    "integration/test_router.py::test_requests_for_several_slots",
    "integration/test_redis_py.py",
    "applications/test_rq.py::test_jobs[sentrio]",
    "simulation/test_simulation.py::test_each_world_keeps_its_invariants[replication]",
    "simulation/test_scenarios.py",
    "unit",
)
# Files with single tests that take minutes. At the end of a run, they would leave cores idle.
SLOWEST_FILES: Final = (
    "test_compose.py",
    "test_command_lines.py",
    "test_soak.py",
    "test_console_browser.py",
)
# Tests of servers wait for much of their time, so more of them run than there are cores.
WORKERS_PER_CORE: Final = 2
MAX_WORKERS: Final = 12
SCHEDULE: Final = Path(__file__).parents[1] / "scheduled.txt"
COLLECTED: Final = pytest.StashKey[list[pytest.Item]]()
"""All tests that a run has found, including those that it leaves out."""


def long(*values: object, name: str | None = None) -> object:
    """Return one case for `pytest.mark.parametrize` that only `tests/long` runs."""
    return pytest.param(*values, id=name, marks=pytest.mark.long)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--quick", action="store_true", help="run the quick tests, unless paths are given"
    )
    parser.addoption("--skip-quick", action="store_true", help="leave out the quick tests")
    parser.addoption("--long", action="store_true", help="also run the tests marked `long`")


def is_quick_run(config: pytest.Config) -> bool:
    return config.getoption("quick") and config.args_source is not pytest.Config.ArgsSource.ARGS


def pytest_configure(config: pytest.Config) -> None:
    if is_quick_run(config):
        config.args = [f"{config.rootpath}/tests/{name}" for name in QUICK]


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers() -> int:
    return min(WORKERS_PER_CORE * (os.cpu_count() or 1), MAX_WORKERS)


def is_quick(item: pytest.Item) -> bool:
    name = item.nodeid.removeprefix("tests/")
    return not item.get_closest_marker("slow") and any(
        name == each or name.startswith((f"{each}/", f"{each}::", f"{each}[")) for each in QUICK
    )


def read_schedule() -> set[str]:
    """Return the entries of `scheduled.txt`, as `tests/FILE::TEST` or `tests/FILE::TEST[CASE]`."""
    entries, file = set(), ""
    for line in SCHEDULE.read_text().splitlines():
        if line.startswith(" "):
            entries.add(f"tests/{file}::{line.strip()}")
        elif line and not line.startswith("#"):
            file = line
    return entries


def list_names(item: pytest.Item) -> set[str]:
    """Return the entries that would select a test: its own name, and that of all its cases."""
    return {item.nodeid, item.nodeid.partition("[")[0]}


# First, so that `-m long` sees the markers.
@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[COLLECTED] = list(items)
    scheduled = read_schedule()
    kept: list[pytest.Item] = []
    left_out: list[pytest.Item] = []
    for item in items:
        if list_names(item) & scheduled:
            item.add_marker(pytest.mark.long)
        if item.get_closest_marker("long"):
            is_wanted = config.getoption("long")
        elif is_quick_run(config):
            is_wanted = is_quick(item)
        else:
            is_wanted = not (config.getoption("skip_quick") and is_quick(item))
        (kept if is_wanted else left_out).append(item)
    config.hook.pytest_deselected(items=left_out)
    items[:] = put_slowest_first(kept, getattr(config, "workerinput", {}).get("workercount", 1))


def put_slowest_first(items: list[pytest.Item], workers: int) -> list[pytest.Item]:
    """Move each of SLOWEST_FILES to where a worker begins. xdist gives each an equal range."""
    ordered = [item for item in items if item.path.name not in SLOWEST_FILES]
    for number, name in enumerate(SLOWEST_FILES):
        start = -(-len(items) * min(number, workers - 1) // workers)
        ordered[start:start] = [item for item in items if item.path.name == name]
    return ordered


def pytest_collection_finish() -> None:
    # Otherwise each full garbage collection would visit all tests and their modules.
    gc.freeze()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, config: pytest.Config
) -> Generator[None, None, None]:
    """List the skipped tests by reason, and the suites that were not run."""
    yield
    reasons = Counter(
        report.longrepr[2].removeprefix("Skipped: ")
        for report in terminalreporter.stats.get("skipped", [])
    )
    lines = [f"{count:5} skipped: {reason}" for reason, count in reasons.most_common()]
    if is_quick_run(config):
        lines += [
            "Comparisons with Redis and Valkey, applications, and most tests of faults:",
            "    ./run test --all",
            "The C code under sanitizers, and the fuzzer:",
            "    ./run sanitize; ./run fuzz",
        ]
    if config.args_source is not pytest.Config.ArgsSource.ARGS and not config.getoption("long"):
        lines += [
            "More variants, millions of keys, new seeds, and hours of chaos:",
            "    tests/long all",
        ]
    if lines:
        terminalreporter.section("not run")
        terminalreporter.line("\n".join(lines))
