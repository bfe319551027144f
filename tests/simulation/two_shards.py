"""Two shards with synchronous replication and a sentinel, for faults at exact steps of a move.

Clients write and read keys of one slot throughout. Each read must return what the last acknowledged
write has left, or a later one.
"""

from __future__ import annotations

import itertools
import random
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from typing import Final

import trio

from sentrio.cluster.managed.component import ManagedCluster
from sentrio.cluster.managed.protocol.machine import ManagedMachine
from sentrio.cluster.transactions.protocol.participant import Participant
from sentrio.cluster.transactions.shard.component import ShardTransactions
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.replication.sync.protocol.record import Record
from tests.simulation.clockwork import run
from tests.simulation.everything import Node, Simulation
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.workload.deployment import SERVICE, Cluster, NotYet, Shard, extend_config
from tests.workload.platform import CONFIG_FILE, Broken, Process
from tests.workload.resharding import move_slot

SLOT: Final = key_slot(b"{b}")
STILL_KEYS: Final = [b"{b}still%d" % number for number in range(3)]
BUSY_KEY: Final = b"{b}busy"
REQUEST_INTERVAL_SECONDS: Final = 0.2
CLIENT_TIMEOUT_SECONDS: Final = 5.0  # longer than a node postpones a request or holds its reply


def get_machine(node: Process) -> ManagedMachine:
    """Return the cluster machine of a node that is running."""
    assert isinstance(node, Node)
    return next(each for each in node.engine.components if isinstance(each, ManagedCluster)).machine


def get_participant(node: Process) -> Participant:
    """Return the state of the transactions on a node that is running."""
    assert isinstance(node, Node)
    return find_component(node.engine.components, ShardTransactions).participant


def is_recorded(node: Process) -> bool:
    """Return whether a node considers itself the recorded master of its shard."""
    return isinstance(node, Node) and node.ready and node.replication.sync.in_sync is not None


def get_record(node: Process) -> Record:
    """Return the newest record that a node knows."""
    assert isinstance(node, Node)
    machine = node.replication.sync.machine
    assert machine is not None
    assert machine.record is not None
    return machine.record


class TwoShards(Cluster):
    """The shard ``first`` has ``SLOT`` at the start, and ``second`` may have no slots at all."""

    def __init__(self, simulation: Simulation, seed: int) -> None:
        super().__init__(simulation, random.Random(seed), "everysec")
        self.issued = self.acknowledged = 0  # numbers of writes. Each third one is a DEL.
        self._refused: set[int] = set()  # writes without effect

    async def start(self, lines: Sequence[str], split: int | None) -> None:
        """Start the servers, and form the cluster unless ``split`` is None.

        The first shard gets the slots below ``split``.
        """
        port = self.platform.port
        self.sentinel = sentinel = self.platform.create("s", "sentinel")
        self.node_directives = common = [
            *("cluster-enabled yes", "cluster-node-timeout 4000", "hz 10", 'save ""'),
            # Syncing every write would hide many rules, so a test has to ask for that.
            *("appendfsync everysec", "repl-diskless-sync-delay 0", "sync-replication yes"),
            *("enable-debug-command yes", f"sync-sentinels {sentinel.host}:{port}", *lines),
        ]
        self.nodes = [self.create(name, "node", common) for name in ("a1", "a2", "b1", "b2")]
        self.first, self.second = self.shards = [self.nodes[:2], self.nodes[2:]]
        self.voter = self.nodes[0]  # where the tool begins
        for process in self.nodes:
            process.start()
        self.start_own_sentinel()
        if split is None:
            return
        rest = {self.second[0]: (split, SLOTS - 1)} if split < SLOTS else {}
        await self.assign_slots({self.first[0]: (0, split - 1)} | rest)
        for node, other in itertools.combinations(self.nodes, 2):
            await self.meet(node, other)
        for master, replica in self.shards:
            await self.order(replica, "CLUSTER", "REPLICATE", await self.identify(master))
        await self.settle()
        for key in STILL_KEYS:
            await self.order(self.first[0], "SET", key, key)

    def start_own_sentinel(self, *lines: str) -> None:
        """Start the sentinel with these further lines. It gets a config file if it has none."""
        files, folder = self.sentinel.open_disk()
        first = [
            *self._list_control_lines(),
            f"sentinel monitor-cluster {SERVICE} {self.nodes[0].host} {self.platform.port} 1",
            f"sentinel down-after-milliseconds {SERVICE} 1000",
            f"sentinel failover-timeout {SERVICE} 1000",
            *([] if self.is_secured else self._list_sentinel_passwords()),
        ]
        extend_config(
            self.sentinel, lines if CONFIG_FILE in files.list_folder(folder) else [*first, *lines]
        )
        self.sentinel.start()

    # Health.

    async def settle(self) -> None:
        """Wait until all nodes agree, no slots move, and all replicas are in sync."""
        await self.insist(self._check_settled)

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait until a condition is true. Raises TooSlowError."""
        with trio.fail_after(30):
            while not condition():  # noqa: ASYNC110 the servers have no events for tests
                await trio.sleep(0.02)

    async def _check_settled(self) -> None:
        for node in self.nodes:
            await self.call(node, "PING")
        views = []
        for node in self.nodes:
            machine = get_machine(node)
            state = machine.state
            if not state.up or machine.slot_moves.any_in_progress:
                raise NotYet(f"{node.name} is down, or moves slots")
            views.append(
                {n.name: (n.slots, n.master and n.master.name) for n in state.nodes.values()}
            )
            assert isinstance(node, Node)
            sync = node.replication.sync
            if (machine.myself.master or machine.myself).slot_count:
                if sync.machine is None or not sync.machine.is_member:
                    raise NotYet(f"{node.name} is no member")
                if not (sync.machine.is_linked or sync.availability.state.value == "serving"):
                    raise NotYet(f"{node.name} is neither linked nor serving")
        if any(view != views[0] for view in views):
            raise NotYet("the nodes disagree")
        owners = {node.host for node in self.nodes if get_machine(node).myself.slot_count}
        rows = await self.call(self.sentinel, "SENTINEL", "MASTERS")
        rows = [row for row in rows if b"master,router" not in row]
        if {row[row.index(b"ip") + 1].decode() for row in rows} != owners:
            raise NotYet("the sentinel has other masters")

    def list_roles(self, shard: Shard) -> tuple[Process, Process]:
        """Return the master and the replica of a settled shard."""
        one, other = shard
        return (one, other) if get_machine(one).myself.is_master else (other, one)

    def find_home(self) -> Shard:
        """Return the shard that has ``SLOT``, in a settled cluster."""
        state = get_machine(self.first[0]).state
        return self.first if state.owners[SLOT] in state.shard_of(state.myself) else self.second

    async def verify(self) -> None:
        """Check that one shard has all keys, and the other one none."""
        await self.settle()
        for key in STILL_KEYS:
            assert await self.route(self.nodes[0], "GET", key) == key
        assert await self.read(self.nodes[0])

        async def check_copies() -> None:
            for node in self.nodes:
                state = get_machine(node).state
                is_home = state.owners[SLOT] in state.shard_of(state.myself)
                count = await self.call(node, "CLUSTER", "COUNTKEYSINSLOT", SLOT)
                if not (count >= len(STILL_KEYS) if is_home else count == 0):
                    raise NotYet(f"{node.name} has {count} keys")

        await self.insist(check_copies)

    # Faults.

    def cut_off(self, node: Process) -> None:
        """Separate a node from all servers, but not from the clients."""
        others = [each.host for each in (*self.nodes, self.sentinel) if each is not node]
        self.platform.note("test", f"cuts off {node.name}")
        self.platform.isolate(node.host, others, from_clients=False)

    def repair(self) -> None:
        """End all faults."""
        self.platform.note("test", "repairs everything")
        self.platform.heal()
        for node in self.nodes:
            assert isinstance(node, Node)
            node.processor.freeze(False)
            if not node.is_running:
                node.start()

    def when(
        self, node: Process, condition: Callable[[], bool], act: Callable[[], object]
    ) -> trio.Event:
        """Act right after the step of a node that makes a condition true, and set the event."""
        assert isinstance(node, Node)
        inspect = node.processor.after_step
        happened = trio.Event()

        def look() -> None:
            assert inspect is not None
            inspect()
            if node.is_running and condition():
                node.processor.after_step = inspect
                act()
                happened.set()

        node.processor.after_step = look
        return happened

    async def move(self, target: Shard, *, key_by_key: bool) -> None:
        """Move ``SLOT`` with `sentrio cluster`, which also finishes an interrupted move."""
        await move_slot(self, SLOT, target, key_by_key=key_by_key)

    # Clients.

    async def route(self, node: Process, *words: Word) -> Reply:
        """Send a request to a node, and follow redirections. Return the reply, or an ErrorReply."""
        host = node.host
        requests: list[Sequence[Word]] = [words]
        reply: Reply = None
        for _ in range(4):
            (process,) = (each for each in self.nodes if each.host == host)
            if not isinstance(process, Node) or process.processor.is_stalled:
                return ErrorReply("TRYAGAIN The client does not wait for a frozen node.")
            address = Address(host, self.platform.port)
            connection = AsyncConnection(
                self.platform.connector, address, Credentials(), CLIENT_TIMEOUT_SECONDS
            )
            try:
                with closing(connection):
                    reply = (await connection.pipeline(requests))[-1]
            except Unreachable as error:
                return ErrorReply(f"IOERR {error}")
            if not isinstance(reply, ErrorReply) or not reply.text.startswith(("MOVED", "ASK")):
                break
            host = reply.text.split()[2].partition(":")[0]
            requests = [("ASKING",), words] if reply.text.startswith("ASK") else [words]
        return reply

    async def write(self, node: Process) -> bool:
        """Make the next write. Return whether it is acknowledged."""
        self.issued = number = self.issued + 1
        words = ("SET", BUSY_KEY, number) if number % 3 else ("DEL", BUSY_KEY)
        reply = await self.route(node, *words)
        self.platform.note("writer", f"{words} at {node.name}: {reply!r:.60}")
        if isinstance(reply, ErrorReply):
            if not reply.text.startswith(("IOERR", "UNCONFIRMED")):
                self._refused.add(number)
            return False
        self.acknowledged = number
        return True

    async def read(self, node: Process) -> bool:
        """Read the key, and return whether that has succeeded. Raises Broken if it is stale."""
        oldest = self.acknowledged
        reply = await self.route(node, "GET", BUSY_KEY)
        if isinstance(reply, ErrorReply):
            return False
        numbers = [n for n in range(oldest, self.issued + 1) if n not in self._refused]
        if reply not in [b"%d" % number if number % 3 else None for number in numbers]:
            raise Broken(f"a read at {node.name} returns {reply} after write {oldest}")
        return True

    async def exercise(self, seconds: float) -> None:
        """Let one client write at the newest owner, and one for each node read there."""
        end = trio.current_time() + seconds
        async with trio.open_nursery() as nursery:
            for node in self.nodes:
                nursery.start_soon(self._keep_reading, node, end)
            while trio.current_time() < end:
                await self.write(self._find_newest_owner())
                await trio.sleep(REQUEST_INTERVAL_SECONDS)

    async def _keep_reading(self, node: Process, end: float) -> None:
        with trio.move_on_at(end):
            while True:
                await self.read(node)
                await trio.sleep(2 * REQUEST_INTERVAL_SECONDS)

    def _find_newest_owner(self) -> Process:
        """Return the running node that claims ``SLOT`` in the greatest epoch, or else any."""

        def rank(node: Process) -> tuple[bool, int]:
            state = get_machine(node).state
            return state.owners[SLOT] is state.myself, state.myself.config_epoch

        running = [n for n in self.nodes if isinstance(n, Node) and n.ready]
        return max([node for node in running if not node.processor.is_stalled], key=rank)


def wipe_sentinel(cluster: TwoShards) -> None:
    """Restart the sentinel without its state."""
    sentinel = cluster.sentinel
    sentinel.crash(power=False)
    files, folder = sentinel.open_disk()
    files.remove(f"{folder}/{CONFIG_FILE}")
    entry = f"{cluster.first[0].host} {cluster.platform.port}"
    extend_config(sentinel, [f"sentinel monitor-cluster shop {entry} 1"])
    sentinel.start()


def run_scenario(
    scenario: Callable[[TwoShards], Awaitable[None]],
    *lines: str,
    split: int | None = SLOTS // 2,
    seed: int = 1,
    secret: str = "",
    password: str = "",
) -> None:
    """Run a scenario on a new cluster. The trace is printed, so pytest shows it after a failure.

    All servers get the ``secret``. With a ``password`` too, they have `protected-control`.
    """
    timeline = Timeline()
    trace = Trace(timeline, sys.stdout)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            cluster = TwoShards(Simulation(seed, trace, timeline, nursery), seed)
            if secret:
                cluster.secure(secret)
            cluster.password = password
            await cluster.start([f"requirepass {password}", *lines] if password else lines, split)
            await scenario(cluster)
            nursery.cancel_scope.cancel()

    run(main, seed, timeline)
