"""Each gray failure once, and proof that the liveness check notices a missing remedy."""

from __future__ import annotations

import pytest

from sentrio.node.replication.loss_bound import LossBound
from sentrio.node.replication.sync.handover import Handover
from sentrio.node.replication.sync.protocol.probation import Probation
from sentrio.node.replication.sync.stalls import StallReports
from sentrio.sentinel.monitor import context
from sentrio.sentinel.monitor.machine import SentinelMachine
from sentrio.sentinel.monitor.records import RecordFollower
from tests.plugins.suites import long
from tests.simulation.gray import FAULTS, run_gray
from tests.workload.platform import Broken

# CI runs these faults without a router, and these with one.
DIRECT = ("pause sentinels", "stalled master", "unreachable master", "long request", "long script")
ROUTED = ("deadlock",)


def find_seed(fault: str, turn: int) -> int:
    """Return a seed with this fault. Odd turns have a cluster and a router."""
    return turn * len(FAULTS) + list(FAULTS).index(fault)


@pytest.mark.parametrize(
    ("fault", "turn"),
    [
        (fault, turn) if fault in quick else long(fault, turn)
        for turn, quick in enumerate((DIRECT, ROUTED))
        for fault in FAULTS
    ],
)
def test_shard_recovers_in_time_from_each_gray_failure(fault: str, turn: int) -> None:
    run_gray(find_seed(fault, turn), None)


def test_a_successors_last_acknowledgement_does_not_remove_it() -> None:
    run_gray(9103, None)


@pytest.mark.long
def test_pauses_of_half_a_second_count_in_full() -> None:
    run_gray(1798946511000, None)


@pytest.mark.long
@pytest.mark.interpreted
@pytest.mark.parametrize(
    ("fault", "part", "name", "complaint"),
    [
        ("pause sentinels", context, "has_in_sync_set", "has not served"),
        ("step clocks", context, "has_in_sync_set", "has not served"),
        ("flapping replica", Probation, "is_running", "of the time"),
        ("full master", Handover, "begin_if_needed", "has not served|MISCONF"),
        ("stalled master", Handover, "begin_if_needed", "has kept its role"),
        ("stalled replica", LossBound, "review", "without any fsync"),
        ("unreachable master", RecordFollower, "_probe_again", "has not served"),
        ("long request", SentinelMachine, "note_stall", "failovers|has got"),
        ("long script", StallReports, "start", "failovers|has got"),
    ],
)
def test_a_missing_remedy_is_found(
    monkeypatch: pytest.MonkeyPatch, fault: str, part: object, name: str, complaint: str
) -> None:
    def run_seeds() -> None:
        for turn in range(0, 40, 2):
            run_gray(find_seed(fault, turn), None)

    monkeypatch.setattr(part, name, lambda *_, **__: False)
    with pytest.raises(Broken, match=complaint):
        run_seeds()
