"""Slots move under synchronous replication, while either side fails at each step.

`docs/sync-replication.md` describes the protocol. All scenarios run whole servers in virtual time.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import pytest
import trio

from sentrio.cluster.machine import slot_moves
from tests.simulation.two_shards import (
    BUSY_KEY,
    SLOT,
    STILL_KEYS,
    TwoShards,
    get_machine,
    run_scenario,
)
from tests.workload.deployment import NotYet
from tests.workload.platform import Process

FAULT_SECONDS: Final = 3.0
FAULTS: Final = ("kill", "cut", "freeze")
Step = Callable[[Process, Process], tuple[Process, Callable[[], bool]]]
"""Given the source and the target, returns a node and what becomes true there at the step."""


def is_in_state(node: Process, state: str) -> bool:
    moves = get_machine(node).slot_moves.all
    return bool(moves) and moves[0].state == state


def owns_slot(node: Process) -> bool:
    state = get_machine(node).state
    return state.owners[SLOT] is state.myself


def has_keys(node: Process) -> bool:
    return bool(get_machine(node).driver.find_nonempty_slots(1 << SLOT))


def at_source(state: str) -> Step:
    return lambda source, target: (source, partial(is_in_state, source, state))


def at_target(state: str) -> Step:
    return lambda source, target: (target, partial(is_in_state, target, state))


ATOMIC_STEPS: Final[dict[str, Step]] = {
    "snapshot": at_source(slot_moves.REPLICATING),
    "requested": at_target(slot_moves.REQUESTED),
    "granting": at_source(slot_moves.GRANTED),
    "taking": at_target(slot_moves.GRANTED),
    "taken": lambda source, target: (target, partial(owns_slot, target)),
    "released": lambda source, target: (source, lambda: not owns_slot(source)),
}
KEY_STEPS: Final[dict[str, Step]] = {
    "importing": lambda source, target: (target, lambda: bool(get_machine(target).state.importing)),
    "migrating": lambda source, target: (source, lambda: bool(get_machine(source).state.migrating)),
    "sending": lambda source, target: (source, lambda: bool(get_machine(source).shard.sent)),
    "restored": lambda source, target: (target, partial(has_keys, target)),
    "deleted": lambda source, target: (source, lambda: not has_keys(source)),
    "taken": ATOMIC_STEPS["taken"],
    "released": ATOMIC_STEPS["released"],
}


def inject(cluster: TwoShards, node: Process, fault: str) -> None:
    if fault == "kill":
        node.crash(power=False)
    elif fault == "cut":
        cluster.cut_off(node)
    else:
        node.freeze(True)


async def move_by_hand(cluster: TwoShards, source: Process, target: Process, kind: str) -> None:
    """Send the commands of one move, up to the first that fails."""
    source_id, target_id = await cluster.identify(source), await cluster.identify(target)
    setslot = ("CLUSTER", "SETSLOT", SLOT)
    try:
        if kind == "atomic":
            words = ("MIGRATESLOTS", "SLOTSRANGE", SLOT, SLOT, "NODE", target_id)
            await cluster.call(source, "CLUSTER", *words)
            await trio.sleep(0.1)
            if source.is_running and "start" in get_machine(source).slot_moves.all[0].message:
                await move_by_hand(cluster, source, target, kind)  # the simulation fails some forks
            return
        await cluster.call(target, *setslot, "IMPORTING", source_id)
        await cluster.call(source, *setslot, "MIGRATING", target_id)
        migrate = ("MIGRATE", target.host, cluster.platform.port, "", 0, 1000, "KEYS")
        await cluster.call(source, *migrate, BUSY_KEY, *STILL_KEYS)
        await cluster.call(target, *setslot, "NODE", target_id)
        await cluster.call(source, *setslot, "NODE", target_id)
    except NotYet as error:
        cluster.platform.note("test", str(error))


async def interrupt_move(cluster: TwoShards, kind: str, step: str, side: str, fault: str) -> None:
    """Move the slot to the other shard, with a fault at one step."""
    home = cluster.find_home()
    away = cluster.second if home is cluster.first else cluster.first
    source, target = cluster.list_roles(home)[0], cluster.list_roles(away)[0]
    cluster.platform.note("test", f"{kind} from {source.name}: {fault} of the {side} at {step}")
    while not await cluster.write(source) or not cluster.acknowledged % 3:
        pass  # until the key exists
    victim = source if side == "source" else target
    steps = ATOMIC_STEPS if kind == "atomic" else KEY_STEPS
    struck = cluster.when(*steps[step](source, target), partial(inject, cluster, victim, fault))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(move_by_hand, cluster, source, target, kind)
        with trio.fail_after(10):
            await struck.wait()
        await cluster.exercise(FAULT_SECONDS)

    async def serve() -> None:
        for node in cluster.nodes:
            if node is not victim and await cluster.write(node) and await cluster.read(node):
                return
        raise NotYet("the slot is not served without the failed node")

    await cluster.insist(serve)
    cluster.repair()
    await cluster.exercise(1.0)
    await cluster.settle()
    if kind == "keys":
        await cluster.move(away, key_by_key=True)
    await cluster.verify()


@pytest.mark.parametrize(
    ("kind", "step", "side", "fault"),
    [
        ("atomic", "taken", "source", "kill"),
        ("atomic", "taken", "target", "cut"),
        ("keys", "migrating", "source", "freeze"),
        ("keys", "restored", "source", "kill"),
        ("keys", "deleted", "target", "kill"),
    ],
)
def test_a_master_fails_during_a_move(kind: str, step: str, side: str, fault: str) -> None:
    run_scenario(lambda cluster: interrupt_move(cluster, kind, step, side, fault))


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("kind", ["atomic", "keys"])
def test_a_master_fails_at_each_step(kind: str, side: str, fault: str) -> None:
    async def scenario(cluster: TwoShards) -> None:
        for step in ATOMIC_STEPS if kind == "atomic" else KEY_STEPS:
            await interrupt_move(cluster, kind, step, side, fault)

    run_scenario(scenario)
