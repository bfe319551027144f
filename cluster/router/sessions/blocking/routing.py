"""Routes the commands that may block."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.router.call import NO_SLOT, Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.sessions.blocking.registry import Registry
from sentrio.cluster.router.sessions.blocking.replicas import ReplicaWaiter
from sentrio.cluster.router.sessions.blocking.wait_machine import GRACE_MS
from sentrio.cluster.router.sessions.blocking.waiter import Waiter
from sentrio.cluster.router.sessions.cross_slot import CrossSlotRequests
from sentrio.cluster.router.upstream.recovery import Recoveries
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import NO_REPLY, Error, Reply, ReplyError


class BlockingRouter:
    """The handlers of blocking commands."""

    def __init__(
        self, handlers: Handlers, cross_slot: CrossSlotRequests, recoveries: Recoveries
    ) -> None:
        self._cross_slot = cross_slot
        self._dispatcher = cross_slot.coordination.dispatcher
        self.registry = Registry(self._dispatcher, recoveries)
        handlers[b"wait"] = handlers[b"waitaof"] = self.wait_for_replicas

    def route(self, client: Client, call: Call) -> Reply:
        """Route a command that may wait for keys. The client has no unanswered request."""
        if call.slot == NO_SLOT:
            return client.forward(call, NO_SLOT)  # malformed, so a node reports the error
        awaits = call.command.spec.awaits
        assert awaits is not None, "a command that blocks on keys must declare what it awaits"
        try:
            arguments = awaits(call.argv, self._dispatcher.engine.keyspace.now + GRACE_MS)
        except ReplyError as error:
            return Error(error.text)
        if arguments.timeout_ms < 0:
            return self._cross_slot.route(client, call)
        Waiter(self.registry, self._cross_slot.coordination, client, call, arguments).start()
        return NO_REPLY

    def wait_for_replicas(self, client: Client, call: Call) -> Reply:
        """Wait until replicas of all masters have the client's writes (WAIT, WAITAOF)."""
        if not client.try_fence(call):
            return NO_REPLY
        if not self._dispatcher.slots.masters() or not all(map(_is_count, call.argv[1:])):
            return client.forward(call, NO_SLOT)
        ReplicaWaiter(self.registry, client, call).start()
        return NO_REPLY


def _is_count(word: bytes) -> bool:
    number = parse_integer(word)
    return number is not None and number >= 0
