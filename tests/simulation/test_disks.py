"""Chosen faults of the world ``disks``, and a check that it notices a node that ignores damage."""

from __future__ import annotations

import random
import sys

import pytest

from sentrio.node.replication.sync.protocol.state import SavedState
from tests.simulation.everything import Simulation, simulate
from tests.workload.damage import DamageWorkload, OneShard
from tests.workload.platform import Broken


def play(file: str, damage: str, victim: str) -> dict[str, int]:
    """Kill all servers of a cluster with `appendfsync always`, and damage a file."""

    async def work(simulation: Simulation) -> dict[str, int]:
        workload = DamageWorkload(OneShard(simulation, random.Random(1), "always", True))
        await workload.run(await workload.prepare(), file, damage, "kill", victim)
        return workload.counts

    return simulate(1, sys.stdout, work)[1]


@pytest.mark.long_except(".incr.aof-truncate", "nodes.conf-flip")
@pytest.mark.parametrize(
    ("file", "damage"),
    [
        (".incr.aof", "truncate"),
        ("nodes.conf", "flip"),
        ("nodes.conf", "lose"),
        ("sync-state.json", "flip"),
    ],
)
def test_one_damaged_file_of_the_master_needs_no_operator(file: str, damage: str) -> None:
    assert play(file, damage, "master")["with a good copy"] == 1


@pytest.mark.long
def test_a_node_that_vouches_for_damaged_files_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    assert play(".incr.aof", "lose", "nodes")["accepted losses"] == 1
    monkeypatch.setattr(SavedState, "note_damage", lambda state, damage: None)
    with pytest.raises(Broken):
        play(".incr.aof", "lose", "nodes")
