"""WAIT and WAITAOF, which concern the replicas of all masters.

A Sentrio node's WAIT covers all its writes so far, whichever connection made them. So it can be
registered on the router's own connections. It also outlasts a failover, since a new master has all
acknowledged writes.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.sessions.blocking.registry import Registration, Registry
from sentrio.cluster.router.sessions.blocking.wait_machine import GRACE_MS
from sentrio.node.engine.blocking import Wait
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import Encoded, Reply
from sentrio.node.protocol.retries import BUSY, CLUSTER_FAULTS


class AckRegistration(Registration):
    """The wait for the acknowledgements in one shard."""

    def __init__(self, registry: Registry, waiter: ReplicaWaiter, slot: int) -> None:
        super().__init__(registry, 0, slot)
        self.counts = [0] * len(waiter.wanted)  # the numbers in this shard's reply to the command
        self.has_reported = False
        self._waiter = waiter

    def make_argv(self) -> list[bytes]:
        return [b"CLUSTER", b"AWAIT_ACKS", b"%d" % self.id, *self._waiter.wait.argv[1:]]

    def take_reply(self, wire: bytes) -> None:
        if wire.startswith((BUSY, *CLUSTER_FAULTS)):
            self.send_later()
        elif wire[0] == ERROR:
            self._waiter.finish(Encoded(wire))

    def take_report(self, numbers: list[int]) -> None:
        self.has_reported = True
        # A registration that was sent again also waits for later writes, so it may count less.
        self.counts = [max(count, numbers[at]) for at, count in enumerate(self.counts)]
        if self._waiter.is_enough(numbers):
            self.end(False)
        self._waiter.advance()


class ReplicaWaiter:
    """Blocks a client until all masters report enough acknowledgements, or until its timeout."""

    def __init__(self, registry: Registry, client: Client, call: Call) -> None:
        self.wanted = [int(word) for word in call.argv[1:-1]]
        self.wait = client.block(call, 0, _make_reply([0] * len(self.wanted)))
        self._registry = registry
        self._blocking = client.session.engine.blocking
        self._registrations: list[AckRegistration] = []
        self._is_expired = False  # the timeout has passed, but a master has yet to answer

    def start(self) -> None:
        """Begin to wait."""
        wait, registry = self.wait, self._registry
        wait.on_end = self._clean_up
        self._blocking.hidden.discard(wait)
        # A command that asks for nothing must not wait for a silent master without a limit.
        if timeout_ms := int(wait.argv[-1]) if any(self.wanted) else 1:
            self._blocking.resume_after(wait, timeout_ms, self._expire)
        masters = registry.dispatcher.slots.masters()
        self._registrations = [AckRegistration(registry, self, slot) for slot, _ in masters]
        for registration in self._registrations:
            registration.send()

    def is_enough(self, counts: list[int]) -> bool:
        """Return whether the numbers of a reply satisfy the command."""
        return all(counts[at] >= wanted for at, wanted in enumerate(self.wanted))

    def advance(self) -> None:
        """Reply if nothing is left to wait for. A master that has failed counts as 0."""
        shards, owners = self._registrations, self._registry.dispatcher.slots.owners
        for each in shards:
            owner = owners[each.slot]
            if not (each.has_reported or owner is None or owner.is_failed):
                return
        least = [min([each.counts[at] for each in shards]) for at in range(len(self.wanted))]
        self.wait.timeout_reply = _make_reply(least)
        if self._is_expired or self.is_enough(least):
            self.finish(self.wait.timeout_reply)

    def finish(self, reply: Reply) -> None:
        """Reply to the client."""
        self._blocking.end(self.wait, reply)

    def _expire(self) -> None:
        if self._is_expired:
            self.finish(self.wait.timeout_reply)
        else:
            self._is_expired = True
            self._blocking.resume_after(self.wait, GRACE_MS, self._expire)
            self.advance()

    def _clean_up(self, wait: Wait) -> None:
        while self._registrations:
            self._registrations.pop().end()


def _make_reply(counts: list[int]) -> Reply:
    return counts[0] if len(counts) == 1 else [counts[0], counts[1]]
