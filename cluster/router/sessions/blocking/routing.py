"""Routes the commands that may block."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Awaitable, Callable

from sentrio.cluster.router.call import NO_SLOT, Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.sessions.blocking.arguments import BlockingArguments
from sentrio.cluster.router.sessions.blocking.private_pools import PrivatePools
from sentrio.cluster.router.sessions.blocking.queues import QueueTable
from sentrio.cluster.router.sessions.blocking.replicas import ReplicaPoll
from sentrio.cluster.router.sessions.blocking.waiter import BlockingContext, Waiter
from sentrio.cluster.router.sessions.cross_slot import CrossSlotRequests
from sentrio.node.engine.command import READONLY
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply, ReplyError


class BlockingRouter:
    """The handlers of blocking commands. ``start`` spawns a task."""

    def __init__(
        self,
        handlers: Handlers,
        cross_slot: CrossSlotRequests,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._cross_slot = cross_slot
        self._dispatcher = cross_slot.coordination.dispatcher
        self._start = start
        self.pools = PrivatePools(self._dispatcher)
        self.table = QueueTable(self._dispatcher)
        self._context = BlockingContext(cross_slot, self.pools, self.table)
        handlers[b"wait"] = handlers[b"waitaof"] = self.wait_for_replicas

    def route(self, client: Client, call: Call) -> Reply:
        """Route a command that may wait for keys. The client has no unanswered request."""
        if call.slot == NO_SLOT:
            return client.forward(call, NO_SLOT)  # malformed, so a node reports the error
        try:
            now = self._dispatcher.engine.keyspace.now
            arguments = BlockingArguments(call.command, call.argv, now)
        except ReplyError as error:
            return Error(error.text)
        if arguments.timeout_ms < 0:
            return self._cross_slot.route(client, call)
        Waiter(self._context, client, call, arguments).start()
        return NO_REPLY

    def forward_alone(self, client: Client, call: Call) -> Reply:
        """Route a keyless module command over a private connection.

        Such a command may use any key, and may block while it waits for all shards.
        """
        if client.try_fence(call, False):
            is_read = bool(call.command.flags & READONLY)
            argv = call.argv
            if call.command.name == b"ft.cursor|read":
                # A read is resent if its reply is lost. The token keeps it from skipping a page.
                token = self._dispatcher.engine.keyspace.random.getrandbits(62) + 1
                argv = [*argv, b"TOKEN", b"%d" % token]
            request = self._dispatcher.make(argv, client.home_slot, is_read, client)
            request.any_node = True
            request.batch, request.index = client.add()
            self._dispatcher.send(self.pools.borrow(client), request)
        return NO_REPLY

    def wait_for_replicas(self, client: Client, call: Call) -> Reply:
        """Wait until replicas of all masters have the client's writes (WAIT, WAITAOF)."""
        if not client.try_fence(call):
            return NO_REPLY
        if not self._dispatcher.slots.masters() or not all(map(_is_count, call.argv[1:])):
            return client.forward(call, NO_SLOT)
        wait = client.block(call, 0, 0 if len(call.argv) == 3 else [0, 0])
        poll = ReplicaPoll(self.pools, client, wait)
        wait.on_end = poll.cancel
        self._start(poll.run)
        return NO_REPLY


def _is_count(word: bytes) -> bool:
    number = parse_integer(word)
    return number is not None and number >= 0
