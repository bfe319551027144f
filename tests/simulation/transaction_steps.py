"""The steps of a transaction across shards: their counters, and faults to inject at each."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from tests.simulation.everything import Node
from tests.simulation.routed import Pipeline, Scene
from tests.simulation.two_shards import get_participant

FIRST_KEY: Final = b"{b}account"
SECOND_KEY: Final = b"{a}account"
TRANSFER: Final[Pipeline] = [("MULTI",), ("INCR", FIRST_KEY), ("INCR", SECOND_KEY), ("EXEC",)]

# Each step is shown by a node, named by its place, in an attribute of its participant.
STEPS: Final = {
    "prepared": (0, "prepared"),
    "other prepared": (2, "prepared"),
    "preparation replicated": (1, "prepared"),
    "committed": (0, "outcomes"),
    "commit replicated": (1, "outcomes"),
}


def at_step(scene: Scene, step: str, act: Callable[[], None]) -> trio.Event:
    at, attribute = STEPS[step]
    node = scene.cluster.nodes[at]
    participant = get_participant(node)
    return scene.cluster.when(node, lambda: bool(getattr(participant, attribute)), act)


def crash(scene: Scene, *places: int, power: bool) -> None:
    for at in places:
        scene.cluster.nodes[at].crash(power=power)


FAULTS: Final[dict[str, Callable[[Scene], None]]] = {
    "router is killed": lambda scene: scene.router.crash(power=False),
    "router loses power": lambda scene: scene.router.crash(power=True),
    "first master is killed": lambda scene: crash(scene, 0, power=False),
    "second master is killed": lambda scene: crash(scene, 2, power=False),
    "both masters lose power": lambda scene: crash(scene, 0, 2, power=True),
    "first shard restarts": lambda scene: crash(scene, 0, 1, power=False),
    "second shard restarts": lambda scene: crash(scene, 2, 3, power=False),
    "all nodes lose power": lambda scene: crash(scene, 0, 1, 2, 3, power=True),
}


async def read_counter(scene: Scene, name: str) -> int:
    text = await scene.cluster.call(scene.router, "INFO", "router")
    return int(text.partition(b"router_transaction_%b:" % name.encode())[2].split()[0])


def count_requests(scene: Scene) -> int:
    """Return how many requests of transactions the first shard has had, apart from commits."""
    assert isinstance(scene.master, Node)
    commands = scene.master.engine.table.commands[b"cluster"].subcommands
    assert commands is not None
    return commands[b"transaction_ro"].calls
