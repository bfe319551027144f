"""Blocking commands of the router's clients, and moves of elements between slots.

While a command blocks, it has a connection to the node for itself. If the node fails, the command
is sent to its successor.

A node cannot wait for keys in several slots, as BRPOP of Celery's workers does. So the router asks
to be told when one of them changes, and tries without blocking whenever that happens.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.machine.slots import key_slot
from sentrio.cluster.router.dispatcher import UNCERTAIN
from sentrio.cluster.router.guard import NONE, SEVERAL, Client, Guard
from sentrio.cluster.router.splitting import (
    Splitting,
    intersect,
    read_items,
    read_number,
    read_text,
)
from sentrio.cluster.router.upstream import Callback, Group, Identity, Pool
from sentrio.cluster.routing import CROSS_SLOT
from sentrio.node.engine.command import Command
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import (
    NO_REPLY,
    NULL_ARRAY,
    Encoded,
    Reply,
    encode,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sentrio.cluster.router.dispatcher import Dispatcher
    from sentrio.cluster.router.upstream import Request
    from sentrio.node.engine.blocking import Wait

NULLS: Final = (b"*-1\r\n", b"$-1\r\n", b"_\r\n")
# The position of the timeout in seconds.
TIMEOUTS: Final = {
    b"blpop": -1,
    b"brpop": -1,
    b"bzpopmin": -1,
    b"bzpopmax": -1,
    b"brpoplpush": -1,
    b"blmove": -1,
    b"blmpop": 1,
    b"bzmpop": 1,
}
# Commands that can be tried with some of their keys.
POPS: Final = frozenset((b"blpop", b"brpop", b"bzpopmin", b"bzpopmax", b"blmpop", b"bzmpop"))
MOVES: Final = frozenset((b"lmove", b"blmove", b"rpoplpush", b"brpoplpush"))
# How long a client waits in addition to its timeout, so that the node says that it is over.
GRACE_MS: Final = 1000
MOST_IDLE: Final = 64
POLL_SECONDS: Final = 0.01


class Waiting:
    """Routes blocking commands. ``start`` begins a task."""

    def __init__(
        self,
        guard: Guard,
        splitting: Splitting,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._guard = guard
        self._splitting = splitting
        self._dispatcher = guard.dispatcher
        self._start = start
        # Connections that no command uses at the moment, by identity.
        self._idle: dict[tuple[bytes, bytes, int, int], list[Pool]] = {}
        guard.wait = self.wait
        guard.handlers |= {
            b"lmove": self.move,
            b"rpoplpush": self.move,
            b"wait": self.wait_for_replicas,
            b"waitaof": self.wait_for_replicas,
        }

    def wait(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Route a command that may block."""
        slot = self._guard.find_slot(command, argv)
        if slot == NONE or not _blocks(command, argv):
            if slot == SEVERAL:
                return CROSS_SLOT
            self._guard.forward(client, command, argv, slot)
            return NO_REPLY
        if client.count:
            return self._guard.wait_even(client, command, argv)
        if slot != SEVERAL:
            self._wait_for_one(client, command, argv, slot)
            return NO_REPLY
        if not self._splitting.enabled or command.name not in POPS | MOVES:
            return CROSS_SLOT
        timeout = _read_timeout(command, argv)
        if timeout is None:
            return CROSS_SLOT
        return self._wait_for_several(client, command, argv, timeout)

    # Keys in one slot.

    def _wait_for_one(self, client: Client, command: Command, argv: list[bytes], slot: int) -> None:
        timeout = _read_timeout(command, argv)
        limit = round(timeout * 1000) + GRACE_MS if timeout else 0
        wait = self._guard.block(client, command, argv, limit, NULL_ARRAY)
        pool = self._borrow(client.identity)
        wait.on_end = partial(self._abandon, pool)
        self._guard.ask(pool, argv, slot, partial(self._end, client, wait, pool))

    def _end(self, client: Client, wait: Wait, pool: Pool, wire: bytes) -> None:
        if client.session.blocked is wait:
            wait.on_end = None
            self._return(pool)
            client.session.engine.blocking.end(wait, Encoded(wire))

    def _abandon(self, pool: Pool, wait: Wait) -> None:
        """Make the node forget a command whose client has left or does not wait any more."""
        self._dispatcher.close_pool(pool)

    def _borrow(self, identity: Identity) -> Pool:
        idle = self._idle.get(identity.key)
        return idle.pop() if idle else self._dispatcher.open_pool(identity)

    def _return(self, pool: Pool) -> None:
        idle = self._idle.setdefault(pool.identity.key, [])
        if len(idle) < MOST_IDLE:
            idle.append(pool)
        else:
            self._dispatcher.close_pool(pool)

    def wait_for_replicas(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Wait until replicas of all masters have the client's writes (WAIT, WAITAOF).

        A node knows which writes a connection has carried. So from now on, the client has its own.
        Its earlier writes went over shared ones, which must not block. There the router asks again
        and again whether all writes have arrived, also those of others.
        """
        if not self._guard.fence(client, command, argv):
            return NO_REPLY
        masters = self._dispatcher.masters()
        if not masters or not all(word.isdigit() for word in argv[1:]):
            self._guard.forward(client, command, argv, NONE)
        elif client.is_apart:
            self._splitting.scatter(client, [(slot, argv) for slot, _ in masters], intersect, True)
        else:
            wait = self._guard.block(client, command, argv, 0, NO_REPLY)
            poll = _Poll(self._dispatcher, client, wait, [slot for slot, _ in masters])
            client.is_apart = True
            client.is_settled = False
            self._start(poll.run)
        return NO_REPLY

    # Keys in several slots.

    def move(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Move an element of a list to another one, which may be in another slot (LMOVE)."""
        slot = self._guard.find_slot(command, argv)
        if slot >= 0:
            self._guard.forward(client, command, argv, slot)
            return NO_REPLY
        if not self._splitting.enabled:
            return CROSS_SLOT
        if client.count:
            return self._guard.wait_even(client, command, argv)
        return self._wait_for_several(client, command, argv, -1.0)

    def _wait_for_several(
        self, client: Client, command: Command, argv: list[bytes], timeout: float
    ) -> Reply:
        """Try until one of the keys has an element. A negative timeout: try once."""
        wait = self._guard.block(client, command, argv, 0, NULL_ARRAY)
        attempt = _Attempt(self._dispatcher, client, wait, timeout)
        wait.on_end = attempt.cancel
        self._start(attempt.run)
        return NO_REPLY


class _Conversation:
    """Several requests to nodes, on behalf of a client that waits."""

    def __init__(self, dispatcher: Dispatcher, client: Client, wait: Wait) -> None:
        self._dispatcher = dispatcher
        self._client = client
        self._wait = wait
        self._pool = client.pool

    def _finish(self, reply: bytes) -> None:
        """End the wait with a reply."""
        session = self._client.session
        if session.blocked is self._wait:
            self._wait.on_end = None
            session.engine.blocking.end(self._wait, Encoded(reply))

    async def _call(self, slot: int, *words: bytes, safe: bool = False) -> bytes:
        """Send a request to the owner of a slot, and return the encoded reply."""
        request = self._dispatcher.make(list(words), slot, safe)
        return await self._await(self._pool, request)

    async def _call_in_transaction(self, slot: int, words: list[bytes], safe: bool) -> bytes:
        """Do the same for a request that blocks unless it is in a transaction."""
        request = self._dispatcher.make([], slot, safe)
        request.group = Group([[b"MULTI"], words, [b"EXEC"]], False)
        wire = await self._await(self._pool, request)
        return wire if wire[0] == ERROR else read_items(wire)[0]

    async def _await(self, pool: Pool, request: Request) -> bytes:
        answered = trio.Event()
        replies: list[bytes] = []

        def take(wire: bytes) -> None:
            replies.append(wire)
            answered.set()

        request.receiver = Callback(take)
        self._dispatcher.send(pool, request)
        self._dispatcher.flush()
        await answered.wait()
        return replies[0]


class _Poll(_Conversation):
    """Asks the owners of slots how many replicas have all writes, until they are enough."""

    def __init__(
        self, dispatcher: Dispatcher, client: Client, wait: Wait, slots: list[int]
    ) -> None:
        super().__init__(dispatcher, client, wait)
        self._slots = slots

    async def run(self) -> None:
        """Ask until all have enough, or the timeout has passed."""
        argv = self._wait.argv
        deadline = trio.current_time() + (int(argv[-1]) / 1000 or 1e9)
        while self._client.session.blocked is self._wait:
            replies = [await self._call_in_transaction(slot, argv, True) for slot in self._slots]
            errors = [reply for reply in replies if reply[0] == ERROR]
            if errors:
                self._finish(errors[0])
                return
            reply = intersect(replies)
            numbers = [reply] if len(argv) == 3 else read_items(reply)
            enough = all(
                read_number(found) >= int(word)
                for found, word in zip(numbers, argv[1:-1], strict=True)
            )
            if enough or trio.current_time() > deadline:
                self._finish(reply)
                return
            await trio.sleep(POLL_SECONDS)


class _Attempt(_Conversation):
    """Executes one command whose keys are in several slots."""

    def __init__(self, dispatcher: Dispatcher, client: Client, wait: Wait, timeout: float) -> None:
        super().__init__(dispatcher, client, wait)
        self._timeout = timeout
        self._ended = trio.Event()
        self._changed = trio.Event()

    def cancel(self, wait: Wait) -> None:
        """Stop trying, because the client does not wait any more."""
        self._ended.set()
        self._changed.set()

    async def run(self) -> None:
        """Try, and wait for a change, until there is a reply."""
        command, argv = self._wait.command, self._wait.argv
        identity = self._client.identity
        observer = None
        deadline = trio.current_time() + (self._timeout or 1e9)
        try:
            while not self._ended.is_set():
                self._changed = trio.Event()
                if self._timeout >= 0:
                    if observer is None:
                        identity = Identity(identity.user, identity.password, 3, identity.db)
                        observer = self._dispatcher.open_pool(identity)
                        observer.extras = [[b"CLIENT", b"TRACKING", b"ON"]]
                        observer.on_push = self._hear
                        observer.on_loss = self._changed_now
                    await self._observe(observer, _watched_keys(command, argv))
                if command.name in MOVES:
                    reply = await self._move(command, argv)
                else:
                    reply = await self._pop(command, argv)
                if reply not in NULLS or self._timeout < 0:
                    self._finish(reply)
                    return
                with trio.move_on_at(deadline) as scope:
                    await self._changed.wait()
                if scope.cancelled_caught:
                    self._finish(encode(NULL_ARRAY, self._client.session.protocol))
                    return
        finally:
            if observer is not None:
                self._dispatcher.close_pool(observer)

    def _hear(self, wire: bytes) -> None:
        self._changed.set()

    def _changed_now(self) -> None:
        self._changed.set()

    async def _observe(self, observer: Pool, keys: list[bytes]) -> None:
        """Ask the owners of these keys to tell when one of them changes."""
        for key in keys:
            request = self._dispatcher.make([b"EXISTS", key], key_slot(key), True)
            await self._await(observer, request)

    async def _pop(self, command: Command, argv: list[bytes]) -> bytes:
        """Try the keys one after the other. Return the first reply that is not null."""
        positions = command.key_positions(argv)
        for at in positions:
            if command.name in (b"blmpop", b"bzmpop"):
                words = [argv[0], b"0", b"1", argv[at], *argv[positions[-1] + 1 :]]
            else:
                words = [argv[0], argv[at], b"0"]
            reply = await self._call_in_transaction(key_slot(argv[at]), words, False)
            # If the connection broke, go on as if the node had failed before.
            if reply not in NULLS and reply != UNCERTAIN:
                return reply
        return NULLS[0]

    async def _move(self, command: Command, argv: list[bytes]) -> bytes:
        """Copy an element to the target, and then remove it from the source.

        So none is lost if the router ends in between.
        """
        source, target = argv[1], argv[2]
        out_of, into = b"RIGHT", b"LEFT"
        if command.name in (b"lmove", b"blmove"):
            out_of, into = argv[3].upper(), argv[4].upper()
        push = b"LPUSH" if into == b"LEFT" else b"RPUSH"
        sign = b"" if out_of == b"LEFT" else b"-"
        while True:
            place = b"0" if out_of == b"LEFT" else b"-1"
            found = await self._call(key_slot(source), b"LINDEX", source, place, safe=True)
            if found[0] == ERROR or found in NULLS:
                return found
            element = read_text(found)
            pushed = await self._call(key_slot(target), push, target, element)
            if pushed[0] == ERROR:
                return pushed
            removed = await self._call(key_slot(source), b"LREM", source, sign + b"1", element)
            if removed != b":0\r\n":
                return removed if removed[0] == ERROR else found
            # Another client was faster. Take back the copy.
            sign_back = b"1" if into == b"LEFT" else b"-1"
            await self._call(key_slot(target), b"LREM", target, sign_back, element)


def _watched_keys(command: Command, argv: list[bytes]) -> list[bytes]:
    """Return the keys whose change may end the wait."""
    if command.name in MOVES:
        return [argv[1]]
    return [argv[at] for at in command.key_positions(argv)]


def _read_timeout(command: Command, argv: list[bytes]) -> float | None:
    """Return the timeout of a command in seconds, or None if it is invalid or has another form."""
    position = TIMEOUTS.get(command.name)
    try:
        return None if position is None else max(0.0, float(argv[position]))
    except ValueError:
        return None


def _blocks(command: Command, argv: list[bytes]) -> bool:
    """Return whether a request of a blocking command may block."""
    if command.name in (b"xread", b"xreadgroup"):
        for word in argv[1:]:
            if word.upper() == b"BLOCK":
                return True
            if word.upper() == b"STREAMS":
                return False
    return True
