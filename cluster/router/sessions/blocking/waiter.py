"""Connects a :class:`WaitMachine` with its client, its registrations and its attempts.

An attempt is like any other request of the client: it runs with the client's rights, exactly once,
and as a transaction if the keys span shards.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from functools import partial

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.encoded import read_items, read_number, read_text
from sentrio.cluster.router.execution.coordination import Coordination
from sentrio.cluster.router.execution.job import Job
from sentrio.cluster.router.sessions.blocking.registry import Registration, Registry
from sentrio.cluster.router.sessions.blocking.wait_machine import (
    ATTEMPTING,
    REPLIED,
    STOPPING,
    UNBLOCKED,
    UNDECIDED,
    WITHDRAWN,
    Place,
    WaitDriver,
    WaitMachine,
)
from sentrio.cluster.router.upstream.errors import NEEDS_TRANSACTION, UNCERTAIN
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Upstream
from sentrio.cluster.router.upstream.request import Callback, Request
from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.blocking_arguments import BlockingArguments
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NULL_ARRAY, Encoded, Reply
from sentrio.node.protocol.slots import key_slot


class KeyRegistration(Registration):
    """The registration of one place. ``owner`` had its first key when it was made."""

    def __init__(self, registry: Registry, waiter: Waiter, place: Place) -> None:
        keys = [waiter.arguments.awaited[at] for at in place.positions]
        super().__init__(registry, waiter.db, key_slot(keys[0]))
        self.owner = registry.dispatcher.slots.owners[self.slot]
        self._waiter = waiter
        self._machine = waiter.machine
        self._place = place
        self._keys = waiter.arguments.keys if self._machine.is_delegated else keys

    def make_argv(self) -> list[bytes]:
        head = [b"CLUSTER", b"AWAIT_KEYS", b"%d" % self.id, b"%d" % len(self._keys)]
        return [*head, *self._keys, *self._waiter.describe(self._place)]

    def may_be_served(self) -> bool:
        return self._machine.is_delegated and not self._place.is_released

    def may_change_data(self) -> bool:
        return self.may_be_served() and self._machine.is_write

    def take_result(self, wire: bytes) -> None:
        self.end(False)
        self._waiter.served_id = self.id
        self._machine.take_result(wire)

    def take_back(self) -> None:
        self._machine.take_back(self._place)

    def take_reply(self, wire: bytes) -> None:
        machine, place = self._machine, self._place
        if wire[0] != ERROR:
            items = read_items(wire)
            ids = [read_text(item) for item in items[1:]]
            machine.confirm(place, read_number(items[0]) > 0, ids)
        elif wire == NEEDS_TRANSACTION and machine.needs(place):
            place.is_confirmed = False
            self._registry.dispatcher.slots.refresh(partial(self._waiter.regroup, place))
        else:
            machine.take_refusal(place, wire)

    def note_loss(self) -> None:
        if self._place.is_released and not self._waiter.arguments.has_open_ids:
            self.detach()  # if the request were retried, the node could pop during the attempt
        else:
            super().note_loss()

    def take_report(self, numbers: list[int]) -> None:
        self._machine.wake(self._place, numbers[0])


class Waiter(WaitDriver):
    """Blocks a client until its command has a reply. The client must have no unanswered request."""

    def __init__(
        self,
        registry: Registry,
        coordination: Coordination,
        client: Client,
        call: Call,
        arguments: BlockingArguments,
    ) -> None:
        self.arguments = arguments
        self.db = client.session.db.index
        self.served_id = 0  # of the registration for which a node has executed the command
        self._registry = registry
        self._coordination = coordination
        self._client = client
        self._engine = client.session.engine
        self._began_ns = self._engine.ended_ns
        self._wait = client.block(call, 0, NULL_ARRAY)
        self._registrations: dict[Place, KeyRegistration] = {}
        # The attempt in progress is either a request to one node, or a transaction.
        self._request: Request | None = None
        self._job: Job | None = None
        self._unblocked_reply: Reply = NULL_ARRAY
        self._is_unblocked = False
        # The machine refers to this object, so it is dropped at its end to break the cycle.
        self._machine: WaitMachine | None = WaitMachine(
            self, arguments, client.dispatcher.timeout_ns // 1_000_000
        )

    @property
    def machine(self) -> WaitMachine:
        """The state of the command, which must not have ended."""
        assert self._machine is not None
        return self._machine

    def start(self) -> None:
        """Begin to execute the command."""
        self._wait.on_end = self._close
        self._wait.on_unblock = self._unblock
        self._client.withdraw = self._withdraw
        awaited = self._registry.awaited
        is_behind_others = any((self.db, key) in awaited for key in self.arguments.awaited)
        self.machine.start(0 if is_behind_others else self._client.pop_depth)

    # Registrations.

    def _find_owner(self, key: bytes) -> UpstreamNode | None:
        return self._client.dispatcher.slots.owners[key_slot(key)]

    def group_keys(self) -> list[list[int]]:
        by_owner: dict[UpstreamNode | None, list[int]] = {}
        for at, key in enumerate(self.arguments.awaited):
            by_owner.setdefault(self._find_owner(key), []).append(at)
        return list(by_owner.values())

    def count_local_keys(self) -> int:
        keys, count = self.arguments.keys, 1
        first = self._find_owner(keys[0])
        while count < len(keys) and self._find_owner(keys[count]) is first:
            count += 1
        return count

    def register(self, place: Place, after_pause: bool) -> None:
        registration = self._registrations.get(place)
        if registration is None:
            registration = self._registrations[place] = KeyRegistration(self._registry, self, place)
        if after_pause:
            registration.send_later()
        else:
            registration.send()

    def describe(self, place: Place) -> list[bytes]:
        """Return the arguments of CLUSTER AWAIT_KEYS that follow the keys of a place."""
        waited_us = (self._engine.ended_ns - self._began_ns) // 1000
        words = [b"%d" % waited_us, b"1" if self.machine.is_new else b"0"]
        if not self.machine.is_delegated:
            return [*words, b"WAKE", *self.arguments.select(place.positions)]
        context = self._client.identity.context
        identity = [context.user, context.proof, b"%d" % context.protocol, context.modes]
        return [*words, b"AS", *identity, *self.arguments.argv]

    def regroup(self, place: Place) -> None:
        """Replace a place whose keys have moved, now that the slot map is current."""
        refused = self._registrations.pop(place, None)
        if refused is not None:
            refused.end(False)
            owner = self._client.dispatcher.slots.owners[refused.slot]
            self.machine.regroup(place, owner is not refused.owner)

    def recall(self, place: Place) -> bool:
        return self._registrations[place].cancel()

    def release(self) -> None:
        self._machine = None
        self._request = None
        self._job = None
        while self._registrations:
            self._registrations.popitem()[1].end()

    # Attempts.

    def attempt(self, depth: int) -> None:
        argv, dispatcher = self.arguments.make_attempt(depth), self._client.dispatcher
        if depth > self.count_local_keys():
            self._attempt_in_transaction(argv)
            return
        slot = key_slot(self.arguments.keys[0])
        request = dispatcher.make(argv, slot, not self.machine.is_write, self._client)
        request.receiver = Callback(partial(self._end_attempt, argv))
        self._request = request
        dispatcher.send(dispatcher.shared, request)

    def _attempt_in_transaction(self, argv: list[bytes]) -> None:
        on_end = partial(self._end_attempt, argv)
        self._job = self._coordination.submit(self._client, self._wait.command, argv, on_end)

    def _end_attempt(self, argv: list[bytes], wire: bytes) -> None:
        if self._request is not None:
            self._coordination.masters.end_hold(self._request)
        self._request = None
        self._job = None
        machine = self._machine
        if machine is None:
            return
        if wire == NEEDS_TRANSACTION and machine.state == ATTEMPTING:
            self._client.dispatcher.slots.refresh_soon()
            self._attempt_in_transaction(argv)
        else:
            machine.end_attempt(wire)

    def cancel_attempt(self) -> bool:
        if self._request is not None:
            return self._request.cancel()
        return self._job is None or self._job.cancel()

    # The client.

    def fence(self) -> None:
        for registration in self._registrations.values():
            if registration.may_change_data():
                registration.abandon()
        # Ordinary requests follow an attempt on its connection, but transactions have their own.
        # An attempt that is itself a transaction has locked its keys, or can still be cancelled.
        request = self._request
        if request is not None and isinstance(request.connection, Upstream):
            self._coordination.masters.hold_new(request.connection.target, request)

    def give_back(self, wire: bytes) -> bool:
        is_answered = self._client.session.blocked is not self._wait
        if self.arguments.is_pop and (is_answered or self._client.connection.has_left):
            self._registry.returns.send(self._wait, self.db, self.served_id, wire)
            return True
        self._registry.returns.count_loss(self._wait)
        return False

    def set_timer(self, delay_ms: int) -> None:
        self._engine.blocking.resume_after(self._wait, delay_ms, self._expire)

    def _expire(self) -> None:
        self.machine.expire()
        # The event loop flushes the dispatcher after handling input, but not after a timer.
        self._client.dispatcher.flush()

    def note_blocked(self) -> None:
        self._engine.blocking.hidden.discard(self._wait)
        self._client.pop_depth = 0
        self._count_awaited(1)

    def _count_awaited(self, change: int) -> None:
        awaited = self._registry.awaited
        for key in self.arguments.awaited:
            count = awaited.pop((self.db, key), 0) + change
            if count:
                awaited[self.db, key] = count

    def _unblock(self, reply: Reply) -> None:
        connection = self._client.connection
        if connection.input_ended:
            if connection.is_abandoned:
                # As in Redis, the requests behind the command are dropped. They would run only
                # after the node has decided, and could then take a job that was pushed later.
                connection.clear_backlog()
            self.machine.leave()
        elif self.machine.state != STOPPING:
            self._unblocked_reply = reply
            self.machine.stop(UNBLOCKED)

    def _withdraw(self) -> None:
        self.machine.stop(WITHDRAWN)

    def answer(self, ending: str, wire: bytes) -> None:
        blocking, connection = self._engine.blocking, self._client.connection
        if ending == REPLIED:
            if not (self.machine.has_blocked or self.machine.is_delegated):
                self._client.pop_depth = self.arguments.find_depth(wire)
            blocking.end(self._wait, Encoded(wire))
        elif ending == UNBLOCKED:
            self._is_unblocked = True
            blocking.finish(self._wait, self._unblocked_reply)
        elif ending == WITHDRAWN and not connection.is_blocked_mid_pipeline:
            # Without a reply, the client sends the command to another router. In the middle of a
            # pipeline, the client would resend the requests that have been executed, too.
            connection.ignores_input = True
            connection.clear_backlog()
            blocking.cancel(self._wait)
            connection.wake()
        else:
            blocking.end(self._wait, Encoded(UNCERTAIN) if ending == UNDECIDED else NULL_ARRAY)

    def _close(self, wait: Wait) -> None:
        """Detach the client. The engine calls this when the wait ends, for whatever reason."""
        self._client.withdraw = None
        if self.machine.has_blocked:
            self._count_awaited(-1)
        self.machine.close()
        while self._client.on_wait_end:
            self._client.on_wait_end.pop(0)(self._is_unblocked)
            self._is_unblocked = False  # only the first CLIENT UNBLOCK has found a blocked client
