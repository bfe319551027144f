"""A short version of `python -m tests.partitions`: real servers in network namespaces."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys

import pytest

from sentrio.cluster.operator.chaos.linearizability import LOST, STALE
from sentrio.cluster.operator.chaos.schedule import KILL, MASTER, STOP, Fault, Victim
from sentrio.testing import scale_timeout
from tests.partitions.page import format_page, format_totals
from tests.partitions.power import VolatileDisk
from tests.partitions.shapes import INBOUND, ONLY_PEERS, REJECT
from tests.partitions.systems import (
    BLACKOUT,
    CLUSTER,
    HOSTS,
    LOST_HOST,
    MONITORED,
    OURS,
    find_systems,
)
from tests.partitions.trial import Trial, TrialResult, make_settings, run_trials
from tests.support.machines.hosts import find_obstacle

pytestmark = pytest.mark.timeout(scale_timeout(300))


def hit_masters(*faults: tuple[str, float]) -> list[Fault]:
    """Return faults of the first shard's master, each with its length in seconds."""
    return [
        Fault(number, kind, (Victim(MASTER),), 0.0, length)
        for number, (kind, length) in enumerate(faults, start=1)
    ]


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> list[TrialResult]:
    """Ours in both layouts, and Redis with sentinels if it is there."""
    if obstacle := find_obstacle():
        pytest.skip(obstacle)
    plans = [
        (OURS, MONITORED, hit_masters((REJECT, 3.5), (STOP, 3.5))),
        (OURS, CLUSTER, hit_masters((INBOUND, 4.0), (KILL, 1.0))),
    ]
    if redis := find_systems().get("redis"):
        plans.append((redis, MONITORED, hit_masters((ONLY_PEERS, 6.0))))
    output = tmp_path_factory.mktemp("partitions")
    return run_trials(
        [
            Trial(system, layout, make_settings(layout, seed=1, rate=60), faults, output)
            for system, layout, faults in plans
        ]
    )


def test_sentrio_histories_are_linearizable(results: list[TrialResult]) -> None:
    for result in results[:2]:
        report = result.report
        assert result.list_problems() == [], (
            result.trial.folder,
            report and report.list_examples(),
        )
        assert report is not None
        assert report.is_synchronous
        assert report.done == 2
        assert report.failovers
        assert min(report.findings.writes, report.findings.reads) > 50
    assert "| **linearizable** | **yes** | **yes** |" in format_totals(results)


def test_async_replication_shows_lost_writes_and_stale_reads(results: list[TrialResult]) -> None:
    if len(results) < 3:
        pytest.skip("needs NEWEST_REDIS_SERVER")
    report = results[2].report
    assert report is not None, results[2].errors
    assert not report.is_synchronous
    lost, stale = report.findings.count(LOST), report.findings.count(STALE)
    assert min(lost, stale) > 0
    assert f"| stale reads | 0 | 0 | {stale} |" in format_totals(results)


@pytest.mark.long
@pytest.mark.timeout(scale_timeout(600))
def test_the_shipped_cluster_survives_the_loss_of_hosts(tmp_path):
    if obstacle := find_obstacle() or ("" if shutil.which("haproxy") else "needs HAProxy"):
        pytest.skip(obstacle)
    faults = hit_masters((LOST_HOST, 7.0), (BLACKOUT, 1.0))
    (result,) = run_trials([Trial(OURS, HOSTS, make_settings(HOSTS, 1, 60), faults, tmp_path)])
    assert result.list_problems() == [], result.trial.folder
    assert result.report.done == 2
    assert re.search(r"empty disk \| \d+\.\d s \(0 lost\)", format_page([result], "", ""))


def test_a_power_cut_takes_what_was_not_synced(tmp_path):
    folder = tmp_path / "disk"
    folder.mkdir()
    disk = VolatileDisk(folder)
    program = "import os; os.write(1, b'kept'); os.fdatasync(1); os.write(1, b'lost')"
    with (folder / "log.1.incr.aof").open("wb") as log:
        subprocess.run([sys.executable, "-c", program], stdout=log, env=disk.variables, check=True)
    assert disk.lose_unsynced() == 4
    assert (folder / "log.1.incr.aof").read_bytes() == b"kept"
