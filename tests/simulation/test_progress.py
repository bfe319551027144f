"""Each fault that stays, with several seeds. pytest shows the trace after a failure."""

from __future__ import annotations

import sys

import pytest

from tests.simulation.progress import FAULTS, run_progress


@pytest.mark.long_except(
    "dead replica-0", "full disks-0", "slow disks-0", "starved router-0", "paused master-0"
)
@pytest.mark.parametrize("turn", range(4))
@pytest.mark.parametrize("fault", FAULTS)
def test_requests_end_during_a_lasting_fault_and_succeed_after_its_remedy(
    fault: str, turn: int
) -> None:
    run_progress(turn * len(FAULTS) + list(FAULTS).index(fault), sys.stdout)
