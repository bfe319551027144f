"""The steps of a slot move between :mod:`.two_shards`, and faults to inject at each."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.cluster.protocol import slot_moves
from sentrio.node.client.codec import Word
from tests.simulation.two_shards import SLOT, TwoShards, get_machine, is_recorded
from tests.workload.platform import Process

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


async def open_slot(cluster: TwoShards) -> tuple[Word, ...]:
    """Open the slot from the first shard to the second. Return a MIGRATE without its keys."""
    source, target = cluster.first[0], cluster.second[0]
    source_id, target_id = await cluster.identify(source), await cluster.identify(target)
    await cluster.call(target, "CLUSTER", "SETSLOT", SLOT, "IMPORTING", source_id)
    await cluster.call(source, "CLUSTER", "SETSLOT", SLOT, "MIGRATING", target_id)
    return ("MIGRATE", target.host, cluster.platform.port, "", 0, 300, "KEYS")


async def fail_over(cluster: TwoShards, shard: list[Process], how: str) -> None:
    master, replica = cluster.list_roles(shard)
    if how == "shutdown":
        await cluster.route(master, "SHUTDOWN", "FAILOVER")
        await cluster.wait_until(lambda: not master.is_running)
    else:
        await cluster.call(replica, "CLUSTER", "FAILOVER", *how.split())
    await cluster.wait_until(partial(is_recorded, replica))
    cluster.repair()
    # For a moment, all nodes may agree that the former master is a master without slots.
    await cluster.wait_until(lambda: master.is_running and get_machine(master).myself.is_replica)
    await cluster.settle()
    assert cluster.list_roles(shard) == (replica, master)
