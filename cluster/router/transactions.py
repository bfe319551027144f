"""Transactions of the router's clients: MULTI, EXEC, DISCARD, WATCH and UNWATCH.

The engine queues the commands, and EXEC sends them together to the owner of their slot. A
transaction that spans slots is split into one subtransaction per slot. Each subtransaction is
atomic, but the whole is not. A broadcast such as FLUSHALL joins one subtransaction on each master.

Nodes watch keys per connection, so a client uses private connections from WATCH until EXEC.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from sentrio.cluster.machine.slots import key_slot
from sentrio.cluster.mode.routing import CROSS_SLOT
from sentrio.cluster.router.broadcasting import Broadcasting
from sentrio.cluster.router.cursors import SCANS, ScanStep
from sentrio.cluster.router.dispatcher import UNCERTAIN
from sentrio.cluster.router.encoded import read_items, write_items
from sentrio.cluster.router.guard import MULTI_SLOT, NO_SLOT, UNSHAREABLE, Client, RouterGuard
from sentrio.cluster.router.logins import ABORTED, DENIED
from sentrio.cluster.router.merging import Merge, take_first
from sentrio.cluster.router.splitting import Splitting
from sentrio.cluster.router.upstream import (
    DISCARDED,
    NOT_EXECUTED,
    UNCONFIRMED,
    Callback,
    RequestGroup,
    UpstreamNode,
)
from sentrio.node.engine.command import Command
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, NULL_ARRAY, Encoded, Reply, encode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.transaction import QueuedCommand

# Errors that EXEC passes on without saying that the transaction was discarded.
PASSTHROUGH_ERRORS: Final = (b"-EXECABORT", UNCERTAIN, UNCONFIRMED, DISCARDED, *NOT_EXECUTED)
# Commands that depend on connection state, and so cannot run on a shared connection.
CONNECTION_COMMANDS: Final = frozenset(
    (
        *(b"auth", b"client", b"hello", b"psubscribe", b"punsubscribe", b"select", b"ssubscribe"),
        *(b"subscribe", b"sunsubscribe", b"unsubscribe", *UNSHAREABLE),
    )
)


def is_connection_command(command: Command) -> bool:
    """Return whether a command is about the connection, and so must not take a shared one."""
    return (
        command.name in CONNECTION_COMMANDS
        or (command.container or command).name in CONNECTION_COMMANDS
    )


class Subtransaction:
    """The commands of a transaction that belong to one slot.

    ``positions`` has, for each request, the index of its command in the transaction and the index
    of the part of that command. ``any_node``: the requests have no keys.
    """

    __slots__ = ("slot", "any_node", "positions", "requests")

    def __init__(self, slot: int) -> None:
        self.slot = slot
        self.any_node = False
        self.positions: list[tuple[int, int]] = []
        self.requests: list[list[bytes]] = []

    def add(self, position: int, part: int, request: list[bytes]) -> None:
        self.positions.append((position, part))
        self.requests.append(request)


class Partition(NamedTuple):
    """A transaction cut into subtransactions. A position is a command's index in the queue."""

    subtransactions: list[Subtransaction]
    merges: dict[int, Merge]  # for commands that were split, by position
    steps: dict[int, ScanStep]  # for scans, by position
    length: int  # the number of commands


class _Partitioner:
    """Assigns commands to subtransactions, which it keeps in sending order."""

    def __init__(self, owners: Sequence[UpstreamNode | None]) -> None:
        self.subtransactions: list[Subtransaction] = []
        self._owners = owners
        self._open: dict[int, Subtransaction] = {}  # those that can take more commands, by slot

    def find(self, slot: int) -> Subtransaction:
        """Return the subtransaction for the next command in a slot."""
        if slot not in self._open:
            self._open[slot] = Subtransaction(slot)
            self.subtransactions.append(self._open[slot])
        return self._open[slot]

    def find_last(self, slot: int, later_slots: Iterable[int]) -> Subtransaction:
        """Return the subtransaction for a command that affects all keys of the slot's owner.

        That is the owner's latest one, or else a new one for the first of ``later_slots`` that it
        owns. The owner's earlier ones are closed: commands added there would run too early.
        """
        owner = self._owners[slot]
        owned = [each for each in self._open if self._owners[each] is owner]
        for earlier in owned[:-1]:
            del self._open[earlier]
        later = (each for each in later_slots if each >= 0 and self._owners[each] is owner)
        return self.find(owned[-1] if owned else next(later, slot))


class TransactionRouter:
    """Routes transactions."""

    def __init__(
        self, guard: RouterGuard, splitting: Splitting, broadcasting: Broadcasting
    ) -> None:
        self._guard = guard
        self._splitting = splitting
        self._broadcasting = broadcasting
        self._dispatcher = guard.dispatcher
        guard.handlers |= {
            b"watch": self.watch,
            b"unwatch": self.unwatch,
            b"discard": self.discard,
            b"exec": self.execute,
        }

    # Watching.

    def watch(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Watch keys over the client's own connections (WATCH)."""
        if client.session.transaction is not None:
            return None  # the engine refuses it
        slots = dict.fromkeys(map(key_slot, argv[1:]))
        if len(slots) > 1 and not self._splitting.enabled:
            return CROSS_SLOT
        if not client.watched and not client.dedicated:
            if client.count:
                return self._guard.wait_for_replies(client, command, argv)
            client.pool = self._guard.get_own_pool(client)
        client.watched |= slots
        parts = [
            (slot, [argv[0], *(key for key in argv[1:] if key_slot(key) == slot)]) for slot in slots
        ]
        self._splitting.scatter(client, parts, take_first, True)
        return NO_REPLY

    def unwatch(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """End all watches (UNWATCH)."""
        self._end_watches(client)
        return None

    def discard(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """End all watches, and let the engine discard the queued commands (DISCARD)."""
        if client.session.transaction is not None:
            self._end_watches(client)
        return None

    def _end_watches(self, client: Client) -> None:
        self.unwatch_slots(client, list(client.watched))
        self._reset_watch_state(client)

    def unwatch_slots(self, client: Client, slots: list[int]) -> None:
        """Make the owners of these slots forget all watches of the client's connections."""
        for slot in slots:
            self._guard.ask(client.pool, [b"UNWATCH"], slot, _ignore)

    def _reset_watch_state(self, client: Client) -> None:
        """Let the client use shared connections again, as soon as it has all replies."""
        if client.watched:
            client.watched = {}
            client.pool_is_current = False
        client.watch_lost = False

    # Execution.

    def queue(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Return CROSSSLOT for a multi-slot command that cannot be split, or None to queue it."""
        if self._guard.find_slot(command, argv) == MULTI_SLOT:
            if self._splitting.split_by_slot(command, argv) is None:
                return CROSS_SLOT
        return None

    def execute(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Send the queued commands to their owners (EXEC)."""
        session = client.session
        transaction = session.transaction
        if transaction is None:
            return None
        queue = transaction.queue
        if transaction.has_failed or not (queue or client.watched):
            self._end_watches(client)
            return None
        if client.watched and client.claimed and client.count:
            # The WATCH may have to be sent again.
            return self._guard.wait_for_replies(client, command, argv)
        commands = [queued.command for queued in queue]
        if any(each.name == b"scan" or self._broadcasting.is_broadcast(each) for each in commands):
            if not self._guard.fence(client, command, argv):
                return NO_REPLY
        session.discard_transaction()
        for queued in queue:
            if is_connection_command(queued.command):
                self._end_watches(client)
                name = queued.command.name
                return Encoded(ABORTED + b"the router cannot queue '%b'\r\n" % name)
        if client.watch_lost:
            self._end_watches(client)
            return NULL_ARRAY
        partition = self._partition(client, queue)
        if partition is None:
            self._end_watches(client)
            return Encoded(encode(CROSS_SLOT, 2))
        slots = [subtransaction.slot for subtransaction in partition.subtransactions]
        if client.watched and (len(slots) > 1 or slots != list(client.watched)):
            wait = self._guard.block(client, command, argv)
            _WatchCheck(self, client, partition, wait).begin()
        else:
            batch, index = client.add()
            split = SplitTransaction(client, partition, partial(batch.fulfill, index))
            for number in range(len(slots)):
                self.send_part(client, split, number, bool(client.watched))
        self._reset_watch_state(client)
        return NO_REPLY

    def _partition(self, client: Client, queue: Sequence[QueuedCommand]) -> Partition | None:
        """Cut a transaction into subtransactions, or return None if it must not be cut."""
        partitioner = _Partitioner(self._dispatcher.owners)
        merges: dict[int, Merge] = {}
        steps: dict[int, ScanStep] = {}
        slots = [self._guard.find_slot(queued.command, queued.argv) for queued in queue]
        # Other commands without keys are executed with those of the first slot.
        first = next((slot for slot in (*slots, *client.watched) if slot >= 0), NO_SLOT)
        any_node = first == NO_SLOT
        if any_node:
            first = self._dispatcher.find_live_slot(client.home_slot)
        for position, (slot, queued) in enumerate(zip(slots, queue, strict=True)):
            if queued.command.name in SCANS:
                step = steps[position] = ScanStep(self._dispatcher, queued.command, queued.argv)
                if slot == NO_SLOT:
                    subtransaction = partitioner.find_last(step.slot, islice(slots, position, None))
                else:
                    subtransaction = partitioner.find(slot)
                subtransaction.add(position, 0, step.argv)
                continue
            if self._broadcasting.is_broadcast(queued.command):
                parts, merge = self._broadcasting.fan_out(queued.command, queued.argv)
                if parts:
                    merges[position] = merge
                    for number, (where, words) in enumerate(parts):
                        later_slots = islice(slots, position, None)
                        partitioner.find_last(where, later_slots).add(position, number, words)
                    continue
            parts = [(first if slot == NO_SLOT else slot, queued.argv)]
            if slot == MULTI_SLOT:
                divided = self._splitting.split_by_slot(queued.command, queued.argv)
                if divided is None:
                    return None
                parts, merges[position] = divided
            for number, (where, words) in enumerate(parts):
                partitioner.find(where).add(position, number, words)
        if len(partitioner.subtransactions) > 1 and not self._splitting.enabled:
            return None
        if any_node and not merges and not steps:
            partitioner.find(first).any_node = True
        return Partition(partitioner.subtransactions, merges, steps, len(queue))

    def send_part(
        self, client: Client, split: SplitTransaction, number: int, watched: bool
    ) -> None:
        """Send one subtransaction. If ``watched``, it is pinned to the watching connection."""
        subtransaction = split.subtransactions[number]
        request = self._dispatcher.make([], subtransaction.slot, False, client)
        caching_request = [client.caching_request] if client.caching_request else []
        request.group = RequestGroup(
            [*caching_request, [b"MULTI"], *subtransaction.requests, [b"EXEC"]], False
        )
        request.pinned = watched
        request.any_node = subtransaction.any_node

        def take(wire: bytes) -> None:
            if wire.startswith(DENIED):
                # The user may have lost this right.
                self._dispatcher.find_pool(client.identity).permissions.discard(b"multi")
            elif watched and wire.startswith(NOT_EXECUTED):
                wire = split.null  # the watched keys may have another owner
            split.take(number, wire)

        request.receiver = Callback(take)
        self._dispatcher.send(client.pool, request)


class SplitTransaction:
    """Collects the replies to a transaction's subtransactions.

    ``on_end`` is called with the merged reply, and ``on_first`` after the first reply.
    """

    def __init__(
        self,
        client: Client,
        partition: Partition,
        on_end: Callable[[bytes], None],
        on_first: Callable[[], None] | None = None,
    ) -> None:
        self.subtransactions = partition.subtransactions
        self.null = encode(NULL_ARRAY, client.session.protocol)
        self.failures: list[bytes] = []  # the replies of subtransactions that were not executed
        self._client = client
        self._on_end = on_end
        self._on_first = on_first
        self._size = 0  # bytes of the replies so far
        self._merges = partition.merges
        self._steps = partition.steps
        # The replies of each command, by part.
        self._items: list[dict[int, bytes]] = [{} for _ in range(partition.length)]
        self._missing = len(partition.subtransactions)

    def take(self, number: int, wire: bytes) -> None:
        """Record the reply to a subtransaction. The transaction fails if none was executed."""
        positions = self.subtransactions[number].positions
        if wire[0] == ERROR and not wire.startswith(PASSTHROUGH_ERRORS):
            wire = ABORTED + wire[1:].removeprefix(b"ERR ")
        self._size += len(wire)
        if (wire[0] == ERROR and wire != DISCARDED) or wire == self.null:
            items = [wire] * len(positions)
            self.failures.append(wire)
        elif wire == DISCARDED or not self._client.admit(self._size):
            # It was executed, so the other subtransactions must be, too.
            items = [DISCARDED] * len(positions)
        else:
            items = [
                self._steps[position].rewrite_reply(item) if position in self._steps else item
                for (position, _), item in zip(positions, read_items(wire), strict=True)
            ]
        for (position, part), item in zip(positions, items, strict=True):
            self._items[position][part] = item
        self._missing -= 1
        if self._on_first is not None:
            on_first, self._on_first = self._on_first, None
            on_first()
        if self._missing:
            return
        if len(self.failures) == len(self.subtransactions):
            # After any other error, the client would assume that nothing was executed.
            unconfirmed = [failure for failure in self.failures if failure.startswith(UNCONFIRMED)]
            self._on_end((unconfirmed or self.failures)[0])
        elif any(step.needs_refresh for step in self._steps.values()):
            self._client.pool.dispatcher.refresh(self._end)
        else:
            self._end()

    def _end(self) -> None:
        for position, step in self._steps.items():
            self._items[position][0] = step.confirm(self._items[position][0])
        self._on_end(write_items(list(map(self._merge, range(len(self._items))))))

    def _merge(self, position: int) -> bytes:
        """Return the reply of one command."""
        parts = [part for _, part in sorted(self._items[position].items())]
        errors = [part for part in parts if part[0] == ERROR]
        return errors[0] if errors else self._merges.get(position, take_first)(parts)


class _WatchCheck:
    """Executes a transaction whose watched keys are not all in its only slot.

    Each watching node first runs an empty transaction, which fails if a key has changed. Only the
    node of the first subtransaction checks its watches atomically with the execution.
    """

    def __init__(
        self, transactions: TransactionRouter, client: Client, partition: Partition, wait: Wait
    ) -> None:
        self._transactions = transactions
        self._client = client
        self._split = SplitTransaction(client, partition, self._end, self._continue)
        self._wait = wait
        self._watched = list(client.watched)
        self._missing = 0
        self._is_stale = False

    def begin(self) -> None:
        """Ask all nodes but one whether watched keys have changed."""
        split, client = self._split, self._client
        dispatcher = client.pool.dispatcher
        owners = {dispatcher.owners[slot]: slot for slot in self._watched}
        if split.subtransactions:
            owners.pop(dispatcher.owners[split.subtransactions[0].slot], None)
        self._missing = len(owners) + 1
        for slot in owners.values():
            request = dispatcher.make([], slot, True)
            request.group = RequestGroup([[b"MULTI"], [b"EXEC"]], False)
            request.pinned = True
            request.receiver = Callback(self._verify)
            dispatcher.send(client.pool, request)
        self._verify(b"*0\r\n")

    def _verify(self, wire: bytes) -> None:
        self._missing -= 1
        self._is_stale = self._is_stale or wire != b"*0\r\n"
        if self._missing:
            return
        if self._is_stale:
            self._transactions.unwatch_slots(self._client, self._watched)
        if self._is_stale or not self._split.subtransactions:
            self._end(self._split.null if self._is_stale else b"*0\r\n")
            return
        self._transactions.send_part(self._client, self._split, 0, True)

    def _continue(self) -> None:
        """Execute the other subtransactions, if the first one was executed."""
        split = self._split
        if split.failures:
            self._end(split.failures[0])
            return
        for number in range(1, len(split.subtransactions)):
            self._transactions.send_part(self._client, split, number, False)

    def _end(self, wire: bytes) -> None:
        session = self._client.session
        if session.blocked is self._wait:
            session.engine.blocking.end(self._wait, Encoded(wire))


def _ignore(wire: bytes) -> None:
    """Discard a reply."""
