"""Transactions of the router's clients: MULTI, EXEC, DISCARD, WATCH and UNWATCH.

The engine queues the commands of a transaction, and EXEC sends them to the owner of their slot in
one piece. If they are in several slots, it sends a transaction for each of them. Each of these is
atomic, but not the whole. A command for all masters, such as FLUSHALL, is in one piece of each.

WATCH needs a connection of its own, since a node watches keys for a connection. While a client
watches keys, all its requests take its own connections.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.slots import key_slot
from sentrio.cluster.mode.routing import CROSS_SLOT
from sentrio.cluster.router.cursors import SCANS, Step
from sentrio.cluster.router.dispatcher import UNCERTAIN
from sentrio.cluster.router.encoded import read_items, write_items
from sentrio.cluster.router.guard import NONE, SEVERAL, UNSHAREABLE, Client, Guard
from sentrio.cluster.router.logins import DENIED
from sentrio.cluster.router.splitting import Merge, Splitting, take_first
from sentrio.cluster.router.upstream import DISCARDED, NOT_EXECUTED, Callback, Group, Target
from sentrio.node.engine.command import Command
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, NULL_ARRAY, Encoded, Reply, encode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.transaction import QueuedCommand

ABORTED: Final = b"-EXECABORT Transaction discarded because of: "
# Errors that EXEC passes on without saying that the transaction was discarded.
UNALTERED: Final = (b"-EXECABORT", UNCERTAIN, DISCARDED, *NOT_EXECUTED)
# Commands about the connection, which the router's clients do not share with a node.
PERSONAL: Final = frozenset(
    (
        *(b"auth", b"client", b"hello", b"psubscribe", b"punsubscribe", b"select", b"ssubscribe"),
        *(b"subscribe", b"sunsubscribe", b"unsubscribe", *UNSHAREABLE),
    )
)


def is_personal(command: Command) -> bool:
    """Return whether a command is about the connection, and so must not take a shared one."""
    return command.name in PERSONAL or (command.container or command).name in PERSONAL


class Piece:
    """The commands of a transaction that are in one slot.

    ``places`` tells for each of them its place in the transaction, and which part of the command
    there it is. ``is_free``: any node can execute them.
    """

    __slots__ = ("slot", "is_free", "places", "requests")

    def __init__(self, slot: int) -> None:
        self.slot = slot
        self.is_free = False
        self.places: list[tuple[int, int]] = []
        self.requests: list[list[bytes]] = []

    def add(self, place: int, part: int, request: list[bytes]) -> None:
        self.places.append((place, part))
        self.requests.append(request)


class _Cutter:
    """The pieces of a transaction, in the order in which they are sent."""

    def __init__(self, owners: Sequence[Target | None]) -> None:
        self.pieces: list[Piece] = []
        self._owners = owners
        self._open: dict[int, Piece] = {}  # those that can take more commands, by slot

    def find(self, slot: int) -> Piece:
        """Return the piece for the next command in a slot."""
        if slot not in self._open:
            self._open[slot] = Piece(slot)
            self.pieces.append(self._open[slot])
        return self._open[slot]

    def find_last(self, slot: int, coming: Iterable[int]) -> Piece:
        """Return the piece for a command about all keys of the slot's owner.

        That is the owner's last piece, or that of the next of the ``coming`` slots that it owns.
        Its earlier pieces take no more commands, since these would overtake this one.
        """
        owner = self._owners[slot]
        owned = [each for each in self._open if self._owners[each] is owner]
        for earlier in owned[:-1]:
            del self._open[earlier]
        later = (each for each in coming if each >= 0 and self._owners[each] is owner)
        return self.find(owned[-1] if owned else next(later, slot))


class Transactions:
    """Routes transactions."""

    def __init__(self, guard: Guard, splitting: Splitting) -> None:
        self._guard = guard
        self._splitting = splitting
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
        if not client.watched and not client.is_apart:
            if client.count:
                return self._guard.wait_even(client, command, argv)
            client.pool = self._guard.part(client)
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
        self._return(client)

    def unwatch_slots(self, client: Client, slots: list[int]) -> None:
        """Make the owners of these slots forget all watches of the client's connections."""
        for slot in slots:
            self._guard.ask(client.pool, [b"UNWATCH"], slot, _ignore)

    def _return(self, client: Client) -> None:
        """Let the client use shared connections again, as soon as it has all replies."""
        if client.watched:
            client.watched = {}
            client.is_settled = False
        client.is_torn = False

    # Execution.

    def queue(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Refuse a command as a node does, if it can be executed in no transaction."""
        if self._guard.find_slot(command, argv) == SEVERAL:
            if self._splitting.divide(command, argv) is None:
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
            return self._guard.wait_even(client, command, argv)
        commands = [queued.command for queued in queue]
        if any(each.name == b"scan" or self._splitting.concerns_all(each) for each in commands):
            if not self._guard.fence(client, command, argv):
                return NO_REPLY
        session.discard_transaction()
        for queued in queue:
            if is_personal(queued.command):
                self._end_watches(client)
                name = queued.command.name
                return Encoded(ABORTED + b"the router cannot queue '%b'\r\n" % name)
        if client.is_torn:
            self._end_watches(client)
            return NULL_ARRAY
        joint = self._cut(client, queue)
        if joint is None:
            self._end_watches(client)
            return Encoded(encode(CROSS_SLOT, 2))
        slots = [piece.slot for piece in joint.pieces]
        if client.watched and (len(slots) > 1 or slots != list(client.watched)):
            wait = self._guard.block(client, command, argv)
            _Verification(self, client, joint, wait).begin()
        else:
            portion, index = client.add()
            joint.on_end = partial(portion.fulfill, index)
            for number in range(len(slots)):
                self.send_piece(client, joint, number, bool(client.watched))
        self._return(client)
        return NO_REPLY

    def _cut(self, client: Client, queue: Sequence[QueuedCommand]) -> Joint | None:
        """Cut a transaction into pieces, or return None if it must not be cut."""
        cutter = _Cutter(self._dispatcher.owners)
        merges: dict[int, Merge] = {}
        steps: dict[int, Step] = {}
        slots = [self._guard.find_slot(queued.command, queued.argv) for queued in queue]
        # Other commands without keys are executed with those of the first slot.
        first = next((slot for slot in (*slots, *client.watched) if slot >= 0), NONE)
        is_free = first == NONE
        if is_free:
            first = self._dispatcher.find_alive(client.home)
        for place, (slot, queued) in enumerate(zip(slots, queue, strict=True)):
            if queued.command.name in SCANS:
                step = steps[place] = Step(self._dispatcher, queued.command, queued.argv)
                if slot == NONE:
                    piece = cutter.find_last(step.slot, islice(slots, place, None))
                else:
                    piece = cutter.find(slot)
                piece.add(place, 0, step.argv)
                continue
            if self._splitting.concerns_all(queued.command):
                parts, merge = self._splitting.spread(queued.command, queued.argv)
                if parts:
                    merges[place] = merge
                    for number, (where, words) in enumerate(parts):
                        coming = islice(slots, place, None)
                        cutter.find_last(where, coming).add(place, number, words)
                    continue
            parts = [(first if slot == NONE else slot, queued.argv)]
            if slot == SEVERAL:
                divided = self._splitting.divide(queued.command, queued.argv)
                if divided is None:
                    return None
                parts, merges[place] = divided
            for number, (where, words) in enumerate(parts):
                cutter.find(where).add(place, number, words)
        if len(cutter.pieces) > 1 and not self._splitting.enabled:
            return None
        if is_free and not merges and not steps:
            cutter.find(first).is_free = True
        joint = Joint(client, cutter.pieces, merges, len(queue))
        joint.steps = steps
        return joint

    def send_piece(self, client: Client, joint: Joint, number: int, watched: bool) -> None:
        """Send one piece. If ``watched``, only the connection that watches keys can execute it."""
        piece = joint.pieces[number]
        request = self._dispatcher.make([], piece.slot, False, client)
        preface = [client.preface] if client.preface else []
        request.group = Group([*preface, [b"MULTI"], *piece.requests, [b"EXEC"]], False)
        request.bound = watched
        request.is_free = piece.is_free

        def take(wire: bytes) -> None:
            if wire.startswith(DENIED):
                # The user may have lost this right.
                self._dispatcher.find_pool(client.identity).rights.discard(b"multi")
            elif watched and wire.startswith(NOT_EXECUTED):
                wire = joint.null  # the watched keys may have another owner
            joint.take(number, wire)

        request.receiver = Callback(take)
        self._dispatcher.send(client.pool, request)


class Joint:
    """The pieces of a transaction, and their joined reply, which ``on_end`` gets."""

    def __init__(
        self, client: Client, pieces: list[Piece], merges: dict[int, Merge], count: int
    ) -> None:
        self.pieces = pieces
        self.null = encode(NULL_ARRAY, client.session.protocol)
        self.on_end: Callable[[bytes], None] = _ignore
        # Called once, after the reply to the first piece.
        self.on_first: Callable[[], None] | None = None
        self.failures: list[bytes] = []  # the replies of pieces that were not executed
        self.steps: dict[int, Step] = {}  # the scans among the commands, by place
        self._client = client
        self._size = 0  # bytes of the replies so far
        self._merges = merges
        self._items: list[dict[int, bytes]] = [{} for _ in range(count)]  # replies by part
        self._missing = len(pieces)

    def take(self, number: int, wire: bytes) -> None:
        """Take the reply to one piece. If no piece was executed, the transaction fails."""
        places = self.pieces[number].places
        if wire[0] == ERROR and not wire.startswith(UNALTERED):
            wire = ABORTED + wire[1:].removeprefix(b"ERR ")
        self._size += len(wire)
        if (wire[0] == ERROR and wire != DISCARDED) or wire == self.null:
            items = [wire] * len(places)
            self.failures.append(wire)
        elif wire == DISCARDED or not self._client.admit(self._size):
            items = [DISCARDED] * len(places)  # it was executed, so the other pieces must be, too
        else:
            items = [
                self.steps[place].revise(item) if place in self.steps else item
                for (place, _), item in zip(places, read_items(wire), strict=True)
            ]
        for (place, part), item in zip(places, items, strict=True):
            self._items[place][part] = item
        self._missing -= 1
        if self.on_first is not None:
            on_first, self.on_first = self.on_first, None
            on_first()
        if self._missing:
            return
        if len(self.failures) == len(self.pieces):
            self.on_end(self.failures[0])
        elif any(step.needs_survey for step in self.steps.values()):
            self._client.pool.dispatcher.survey(self._end)
        else:
            self._end()

    def _end(self) -> None:
        for place, step in self.steps.items():
            self._items[place][0] = step.confirm(self._items[place][0])
        self.on_end(write_items(list(map(self._merge, range(len(self._items))))))

    def _merge(self, place: int) -> bytes:
        """Return the reply of one command."""
        parts = [part for _, part in sorted(self._items[place].items())]
        errors = [part for part in parts if part[0] == ERROR]
        return errors[0] if errors else self._merges.get(place, take_first)(parts)


class _Verification:
    """Executes a transaction of a client that watches keys in other slots, too.

    First each node says whether the keys that it watches have changed, by an empty transaction.
    Only the node of the first piece says so in the moment in which it executes that piece.
    """

    def __init__(
        self, transactions: Transactions, client: Client, joint: Joint, wait: Wait
    ) -> None:
        self._transactions = transactions
        self._client = client
        self._joint = joint
        self._wait = wait
        self._watched = list(client.watched)
        self._missing = 0
        self._is_stale = False

    def begin(self) -> None:
        """Ask all nodes but one whether watched keys have changed."""
        joint, client = self._joint, self._client
        joint.on_end = self._end
        dispatcher = client.pool.dispatcher
        owners = {dispatcher.owners[slot]: slot for slot in self._watched}
        if joint.pieces:
            owners.pop(dispatcher.owners[joint.pieces[0].slot], None)
        self._missing = len(owners) + 1
        for slot in owners.values():
            request = dispatcher.make([], slot, True)
            request.group = Group([[b"MULTI"], [b"EXEC"]], False)
            request.bound = True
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
        if self._is_stale or not self._joint.pieces:
            self._end(self._joint.null if self._is_stale else b"*0\r\n")
            return
        self._joint.on_first = self._go_on
        self._transactions.send_piece(self._client, self._joint, 0, True)

    def _go_on(self) -> None:
        """Execute the other pieces, if the first one was executed."""
        joint = self._joint
        if joint.failures:
            self._end(joint.failures[0])
            return
        for number in range(1, len(joint.pieces)):
            self._transactions.send_piece(self._client, joint, number, False)

    def _end(self, wire: bytes) -> None:
        session = self._client.session
        if session.blocked is self._wait:
            session.engine.blocking.end(self._wait, Encoded(wire))


def _ignore(wire: bytes) -> None:
    return None
