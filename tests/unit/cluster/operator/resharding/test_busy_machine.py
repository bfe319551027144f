"""How fast keys move while all processes wait for a processor, in virtual time."""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence

import pytest
import trio
import trio.testing

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.resharding.batches import ROUND_SECONDS
from sentrio.cluster.operator.resharding.move_options import MoveOptions
from sentrio.cluster.operator.resharding.mover import Mover
from sentrio.cluster.placement.balancing import Move
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import SystemNetwork
from tests.unit.cluster.operator.model.drawn import Node, node_id, topology

SLOTS = 100
KEYS_EACH = 100
TOTAL = SLOTS * KEYS_EACH


class Machine:
    """Two nodes that need ``wait`` seconds on average to get a processor, and ``work`` for a key.

    ``rounds`` has the duration of each MIGRATE.
    """

    def __init__(self, wait: float, work: float) -> None:
        self.keys = {slot: [b"%d" % n for n in range(KEYS_EACH)] for slot in range(SLOTS)}
        self.rounds: list[float] = []
        self._random = random.Random(1)
        self._wait = wait
        self._work = work

    async def wake(self) -> None:
        """Wait until a process runs."""
        await trio.sleep(self._random.expovariate(1 / self._wait))

    async def migrate(self, keys: Sequence[Word]) -> None:
        """Move keys, which belong to one slot, from the first node to the second."""
        begin = trio.current_time()
        await self.wake()
        await trio.sleep(self._work * len(keys))
        slot = next(slot for slot, left in self.keys.items() if left)
        assert keys == self.keys[slot][: len(keys)]
        del self.keys[slot][: len(keys)]
        self.rounds.append(trio.current_time() - begin)


class Line(AsyncConnection):
    """A connection to one of the machine's nodes."""

    def __init__(self, machine: Machine, address: Address) -> None:
        super().__init__(SystemNetwork(), address, Credentials(), 1.0)
        self._machine = machine

    async def pipeline(
        self, requests: Iterable[Sequence[Word]], extra_timeout: float = 0.0
    ) -> list[Reply]:
        await self._machine.wake()
        return [await self._answer(words) for words in requests]

    async def _answer(self, words: Sequence[Word]) -> Reply:
        keys = self._machine.keys if self.address.port == 7001 else {}
        match words:
            case ["INFO", "keyspace"]:
                return b"db0:keys=%d,expires=0" % sum(map(len, keys.values()))
            case ["CLUSTER", "SLOT-STATS", *_]:
                return ErrorReply("ERR unknown subcommand")  # as before Redis 8.2 and Valkey 8
            case ["CLUSTER", "COUNTKEYSINSLOT", int(slot)]:
                return len(keys.get(slot, ()))
            case ["CLUSTER", "GETKEYSINSLOT", int(slot), int(most)]:
                return keys[slot][:most]
            case ["MEMORY", *_]:
                return 100
            case ["MIGRATE", *_]:
                await self._machine.migrate(words[words.index("KEYS") + 1 :])
        return b"OK"


class LocalPool(NodePool):
    """Connections to the machine's nodes."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(SystemNetwork(), Address("127.0.0.1", 7001), Credentials(), 1.0)
        self._machine = machine

    def open(self, address: Address, timeout: float, database: int = 0) -> AsyncConnection:
        return Line(self._machine, address)


async def move_all(machine: Machine) -> float:
    """Move all keys, and return how many moved in a second."""
    cluster = topology(Node(1, range(SLOTS), epoch=1, keys=TOTAL), Node(2, epoch=2))
    display = Display(as_json=True)
    begin = trio.current_time()
    with display.progress("Moving", SLOTS, TOTAL) as meter:
        mover = Mover(LocalPool(machine), cluster, MoveOptions(), meter)
        moves = [Move(slot, node_id(1), node_id(2)) for slot in range(SLOTS)]
        assert await mover.move(moves) == []
    assert not any(machine.keys.values())
    return TOTAL / (trio.current_time() - begin)


@pytest.mark.parametrize("wait", [0.02, 0.1])
async def test_a_busy_machine_moves_whole_slots_at_once(
    wait: float, autojump_clock: trio.testing.MockClock
) -> None:
    """Each MIGRATE has to wait. Few keys in each would stop the move."""
    machine = Machine(wait, 0.00001)
    assert await move_all(machine) > KEYS_EACH / (6 * wait)
    assert len(machine.rounds) < 2 * SLOTS


async def test_heavy_keys_keep_rounds_short_on_an_idle_machine(
    autojump_clock: trio.testing.MockClock,
) -> None:
    machine = Machine(0.0001, 0.0003)
    assert await move_all(machine) > 1000
    assert max(machine.rounds) < 2 * ROUND_SECONDS
