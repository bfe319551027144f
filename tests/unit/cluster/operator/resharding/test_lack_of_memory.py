"""Moves of slots to a master that cannot hold them."""

from __future__ import annotations

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from sentrio.cluster.operator.admin.forming import check_memory
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model import slot_sizes
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.resharding import reshaping
from sentrio.cluster.operator.resharding.memory import keep_within_memory
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.resharding.mover import Mover
from sentrio.cluster.placement.balancing import Move
from tests.unit.cluster.operator.model.drawn import Node, node_id, topology

CLUSTER = topology(Node(1, range(1), epoch=1), Node(2, range(1, 2), epoch=2))
MOVES = [Move(0, node_id(1), node_id(2))]


def make_pool(*, compresses: bool) -> AsyncMock:
    """Return a pool of two masters, whose data fit into one only while they are compressed."""
    info = (
        b"used_memory:200\r\nused_memory_dataset:200\r\nused_memory_uncompressed:1500\r\n"
        b"maxmemory:1000\r\nmaxmemory_policy:noeviction\r\nstring_compression:%d\r\n" % compresses
    )
    pool = AsyncMock()
    pool.call.return_value = info
    pool.survey.return_value = CLUSTER
    pool.broadcast.return_value = {1: [info], 2: [info]}
    return pool


async def test_a_failed_move_raises_its_reason() -> None:
    atomic = AsyncMock(**{"move.side_effect": Failed("Ran out of memory")})
    with pytest.raises(Failed, match="out of memory"):
        await Mover(AsyncMock(), CLUSTER, MoveOptions(), Mock(), atomic).move(MOVES)


async def test_a_resize_counts_plain_sizes_without_compression() -> None:
    await check_memory(make_pool(compresses=True), 1)
    with pytest.raises(Refused, match="string-compression yes"):
        await check_memory(make_pool(compresses=False), 1)


async def test_a_plan_counts_plain_sizes_without_compression(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(slot_sizes, "_measure_keys", AsyncMock(return_value={0: 200}))
    plan = CLUSTER, MOVES, {node_id(1): 0.0, node_id(2): 1.0}, Display(as_json=True)
    assert await keep_within_memory(make_pool(compresses=True), *plan) == MOVES
    with pytest.raises(Refused):
        await keep_within_memory(make_pool(compresses=False), *plan)


@pytest.mark.parametrize(
    "choice", [{"slots": (0,)}, {"count": 1, "sources": "all"}], ids=["named", "counted"]
)
async def test_a_reshard_moves_nothing_to_a_master_without_room(
    monkeypatch: pytest.MonkeyPatch, choice: dict[str, Any]
) -> None:
    sizes, execute = {0: 100}, AsyncMock(return_value={"done": True})
    monkeypatch.setattr(slot_sizes, "_measure_keys", AsyncMock(return_value=sizes))
    monkeypatch.setattr(reshaping, "survey_movable", AsyncMock(return_value=(CLUSTER, [])))
    monkeypatch.setattr(reshaping, "_execute_plan", execute)
    request = reshaping.ReshardRequest(target=node_id(2), **choice)
    await reshaping.reshard(make_pool(compresses=True), request, MoveOptions(), Display())
    with pytest.raises(Refused, match="lacks the memory for 1 of the 1 slots"):
        await reshaping.reshard(make_pool(compresses=False), request, MoveOptions(), Display())
    execute.assert_called_once()
