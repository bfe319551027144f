"""A command that waits for keys, from its arrival to its reply.

The command is registered with the owners of its keys, which decide whose turn it is.

If one node has all the keys, the command is *delegated*: that node executes it as soon as there is
data. The command may then take an element at any time, so only the node can end it without one.

Otherwise, and whenever the node cannot execute the command, the node wakes the router, which makes
an *attempt*. An attempt executes the command without blocking, like any other request of the
client: with its rights, exactly once, and as a transaction if the keys span shards.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from functools import partial

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.encoded import NULLS, read_items, read_number, read_text
from sentrio.cluster.router.execution.coordination import Coordination
from sentrio.cluster.router.execution.job import Job
from sentrio.cluster.router.sessions.blocking.registry import GRACE_MS, Registration, Registry
from sentrio.cluster.router.upstream.errors import NEEDS_TRANSACTION, UNCERTAIN
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.request import Callback, Request
from sentrio.node.engine.blocking import Wait
from sentrio.node.engine.blocking_arguments import CONSUMER_GROUP, STREAM, BlockingArguments
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NULL_ARRAY, Encoded, Reply
from sentrio.node.protocol.retries import BUSY, NOT_EXECUTED, UNCONFIRMED
from sentrio.node.protocol.slots import key_slot


class KeyRegistration(Registration):
    """The wait for those keys of a command that one node has. ``positions`` index ``awaited``."""

    def __init__(self, registry: Registry, waiter: Waiter, positions: list[int]) -> None:
        keys = [waiter.arguments.awaited[at] for at in positions]
        super().__init__(registry, waiter.db, key_slot(keys[0]))
        self.positions = positions
        self.is_confirmed = False  # the node has looked at the keys
        self.is_woken = False  # the client has left the node's queues without being served
        self._waiter = waiter
        self._keys = waiter.arguments.keys if waiter.is_delegated else keys

    def make_argv(self) -> list[bytes]:
        head = [b"CLUSTER", b"AWAIT_KEYS", b"%d" % self.id, b"%d" % len(self._keys)]
        return [*head, *self._keys, *self._waiter.describe(self.positions)]

    def may_be_served(self) -> bool:
        return self._waiter.is_delegated and not self.is_woken

    def may_change_data(self) -> bool:
        return self.may_be_served() and self._waiter.arguments.kind != STREAM

    def take_result(self, wire: bytes) -> None:
        self.end(False)
        self._waiter.finish(Encoded(wire))

    def take_back(self) -> None:
        if not self.is_woken:
            self._waiter.take_back(self)

    def take_reply(self, wire: bytes) -> None:
        self._waiter.confirm(self, wire)

    def note_loss(self) -> None:
        if self.is_woken and not self._waiter.arguments.has_open_ids:
            self.detach()  # if the request were retried, the node could pop during the attempt
        else:
            super().note_loss()

    def take_report(self, numbers: list[int]) -> None:
        self.is_woken = True
        self._waiter.wake(self.positions[numbers[0]])


class Waiter:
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
        self.is_delegated = False
        self._owner: UpstreamNode | None = None  # the node that it was first delegated to
        self._registry = registry
        self._coordination = coordination
        self._client = client
        self._engine = client.session.engine
        self._began_ns = self._engine.ended_ns
        self._wait = client.block(call, 0, NULL_ARRAY)
        self._registrations: list[KeyRegistration] = []
        # The attempt in progress is either a request to one node, or a transaction.
        self._request: Request | None = None
        self._job: Job | None = None
        # The *depth* of an attempt is the number of leading keys that it looks at.
        self._depth = 0  # of the attempt in progress, or 0
        self._due_depth = 0  # of the attempt that a node has asked for, or 0
        self._has_run = False  # an attempt has looked at all keys
        self._has_blocked = False  # all nodes have confirmed that there was nothing to take
        self._is_outranked = False  # a key had elements, but they were meant for earlier clients
        self._is_expired = False  # the timeout has passed, but a node has yet to answer
        self._is_unblocked = False  # CLIENT UNBLOCK has ended it
        self._is_ended = False
        # Ends the command if the node or the attempt in progress turns out to have taken nothing.
        self._ending: Callable[[], None] | None = None

    def start(self) -> None:
        """Begin to execute the command."""
        wait, client, arguments = self._wait, self._client, self.arguments
        wait.on_end = self._clean_up
        wait.on_unblock = self._unblock
        client.withdraw = self._withdraw
        if arguments.timeout_ms:
            self._engine.blocking.resume_after(wait, arguments.timeout_ms, self._expire)
        if self._has_one_owner():
            self._delegate()
        elif arguments.kind == CONSUMER_GROUP:
            self._attempt(len(arguments.keys))  # checks the IDs, and creates the consumer
        elif not client.pop_depth or arguments.has_open_ids or self._is_behind_others():
            self._register()
        else:
            self._attempt(min(client.pop_depth, len(arguments.keys)))

    def _is_behind_others(self) -> bool:
        awaited = self._registry.awaited
        return any((self.db, key) in awaited for key in self.arguments.awaited)

    def _advance(self) -> None:
        """Attempt the command, time it out or count it as blocked, if one of these is due."""
        if self._is_ended or self._depth:
            return
        if self._ending is not None:
            if self._recall():
                self._ending()
        elif self.arguments.has_open_ids:
            return
        elif self._due_depth:
            self._attempt(self._due_depth)
        elif not self._registrations or not all(each.is_confirmed for each in self._registrations):
            return
        elif self._is_expired:
            if not self._recall():
                return
            if self._is_outranked:
                self._attempt(len(self.arguments.keys))  # the earlier clients' router may be frozen
            else:
                self._time_out()
        elif not self._has_blocked:
            # INFO and CLIENT LIST show the client as blocked only now that the nodes have queued
            # it, and have resolved XREAD's `$`.
            self._has_blocked = True
            self._engine.blocking.hidden.discard(self._wait)
            self._client.pop_depth = 0
            self._count_awaited(1)

    def _count_awaited(self, change: int) -> None:
        awaited = self._registry.awaited
        for key in self.arguments.awaited:
            count = awaited.pop((self.db, key), 0) + change
            if count:
                awaited[self.db, key] = count

    # Registrations.

    def _has_one_owner(self) -> bool:
        owners, keys = self._client.dispatcher.slots.owners, self.arguments.keys
        first = owners[key_slot(keys[0])]
        return all(owners[key_slot(key)] is first for key in keys[1:])

    def _find_owner(self) -> UpstreamNode | None:
        return self._client.dispatcher.slots.owners[key_slot(self.arguments.keys[0])]

    def _delegate(self) -> None:
        self.is_delegated = True
        self._owner = self._find_owner()
        self._add_registrations([list(range(len(self.arguments.awaited)))])

    def _register(self) -> None:
        owners = self._client.dispatcher.slots.owners
        by_owner: dict[UpstreamNode | None, list[int]] = {}
        for at, key in enumerate(self.arguments.awaited):
            by_owner.setdefault(owners[key_slot(key)], []).append(at)
        self._add_registrations(list(by_owner.values()))

    def _add_registrations(self, groups: list[list[int]]) -> None:
        added = [KeyRegistration(self._registry, self, positions) for positions in groups]
        self._registrations += added
        for registration in added:
            registration.send()

    def describe(self, positions: list[int]) -> list[bytes]:
        """Return the arguments of CLUSTER AWAIT_KEYS that follow the keys at ``positions``."""
        waited_us = (self._engine.ended_ns - self._began_ns) // 1000
        words = [b"%d" % waited_us, b"0" if self._has_blocked or self._has_run else b"1"]
        if not self.is_delegated:
            return [*words, b"WAKE", *self.arguments.select(positions)]
        context = self._client.identity.context
        identity = [context.user, context.proof, b"%d" % context.protocol, context.modes]
        return [*words, b"AS", *identity, *self.arguments.argv]

    def confirm(self, registration: KeyRegistration, wire: bytes) -> None:
        """Handle a node's reply to a registration."""
        if wire[0] == ERROR:
            self._take_refusal(registration, wire)
        else:
            items = read_items(wire)
            registration.is_confirmed = True
            self._is_outranked |= read_number(items[0]) > 0
            for number, item in enumerate(items[1:]):
                self.arguments.resolve_id(registration.positions[number], read_text(item))
            self._advance()

    def _take_refusal(self, registration: KeyRegistration, wire: bytes) -> None:
        if self._ending is not None or (self._is_expired and registration.is_confirmed):
            registration.is_woken = True
            self._advance()
        elif wire == NEEDS_TRANSACTION:  # the node no longer has all of these keys
            registration.is_confirmed = False
            self._client.dispatcher.slots.refresh(partial(self._regroup, registration))
        elif wire.startswith(UNCONFIRMED) or (wire.startswith(BUSY) and self._has_blocked):
            registration.send_later()
        else:
            self._stop(partial(self.finish, Encoded(wire)))

    def _regroup(self, refused: KeyRegistration) -> None:
        if self._is_ended:
            return
        self._registrations.remove(refused)
        refused.end(False)
        if self.is_delegated and self._has_one_owner() and self._find_owner() is not self._owner:
            self._delegate()
            return
        self.is_delegated = False
        self._add_registrations([[at] for at in refused.positions])
        if self.arguments.kind == CONSUMER_GROUP and not (self._has_blocked or self._has_run):
            self.wake(0)

    def take_back(self, registration: KeyRegistration) -> None:
        """Continue after a node has dropped a registration without serving it."""
        if self._ending is None and not (self._is_expired and registration.is_confirmed):
            registration.send()
        else:
            registration.is_woken = True
            self._advance()

    def _recall(self) -> bool:
        """Return True if no node can serve the command. Otherwise ask its node to give it back."""
        if not self.is_delegated:
            return True
        registration = self._registrations[0]
        registration.is_woken = registration.is_woken or registration.cancel()
        return registration.is_woken

    def wake(self, position: int) -> None:
        """Attempt the command, because the awaited key at ``position`` has something for it."""
        self._due_depth = min(self._due_depth or position + 1, position + 1)
        self._advance()

    # Attempts.

    def _attempt(self, depth: int) -> None:
        client, keys = self._client, self.arguments.keys
        owners, slot = client.dispatcher.slots.owners, key_slot(keys[0])
        local = 1  # the number of leading keys that one node has
        while local < len(keys) and owners[key_slot(keys[local])] is owners[slot]:
            local += 1
        self._due_depth = 0
        self._depth = max(depth, local) if self.arguments.is_pop else len(keys)
        if self._depth > local:
            self._attempt_in_transaction()
            return
        argv = self.arguments.make_attempt(local)
        request = client.dispatcher.make(argv, slot, self.arguments.kind == STREAM, client)
        request.receiver = Callback(self._take_attempt)
        self._request = request
        client.dispatcher.send(client.dispatcher.shared, request)

    def _attempt_in_transaction(self) -> None:
        argv = self.arguments.make_attempt(self._depth)
        command = self._wait.command
        self._job = self._coordination.submit(self._client, command, argv, self._take_attempt)

    def _take_attempt(self, wire: bytes) -> None:
        self._request = None
        self._job = None
        if self._is_ended:
            return
        if wire == NEEDS_TRANSACTION and self._ending is None:
            self._client.dispatcher.slots.refresh_soon()
            self._attempt_in_transaction()
            return
        depth, self._depth = self._depth, 0
        # As in Redis, only a new command gets BUSY.
        is_busy = self._has_blocked and wire.startswith(BUSY)
        is_empty = is_busy or wire in NULLS
        self._has_run |= depth == len(self.arguments.keys)
        if self._ending is not None and (is_empty or wire.startswith(NOT_EXECUTED)):
            self._ending()
        elif not is_empty:
            if not self._has_blocked:
                self._client.pop_depth = self.arguments.find_depth(wire)
            self.finish(Encoded(wire))
        elif self._is_expired and depth == len(self.arguments.keys):
            self._time_out()
        elif self._registrations:
            # The node would wake the command again at once if a script holds its other keys, or if
            # the entry to be claimed has been deleted.
            self._wait_again(is_busy or self.arguments.min_idle_ms >= 0)
        else:
            self._register()

    def _wait_again(self, must_pause: bool) -> None:
        for registration in self._registrations:
            if registration.is_woken:
                registration.is_woken = registration.is_confirmed = False
                if must_pause:
                    registration.send_later()
                else:
                    registration.send()
        self._advance()

    def _cancel_attempt(self) -> bool:
        """Cancel the attempt in progress, if any. Return False if it may take an element anyway."""
        is_unexecuted = self._job is None or self._job.cancel()
        if self._request is not None:
            is_unexecuted = self._request.cancel()
        return is_unexecuted or self.arguments.kind == STREAM

    # Ending the command.

    def _stop(self, ending: Callable[[], None]) -> None:
        """Call ``ending`` as soon as it is certain that the command has taken no element."""
        is_recalled = self._recall()
        if self._cancel_attempt() and is_recalled:
            ending()
        elif self._ending is None:
            self._ending = ending
            if not is_recalled:
                timeout_ms = self._client.dispatcher.timeout_ns // 1_000_000
                delay_ms = GRACE_MS if self.arguments.kind == STREAM else timeout_ms
                give_up = partial(self._give_up, ending)
                self._engine.blocking.resume_after(self._wait, delay_ms, give_up)

    def _give_up(self, ending: Callable[[], None]) -> None:
        """Stop waiting for the node's decision. Only for a read is the decision of no account."""
        if self.arguments.kind == STREAM:
            ending()
        else:
            self.finish(Encoded(UNCERTAIN))

    def _expire(self) -> None:
        """Handle the timeout, or the end of the grace period that follows it."""
        if self._is_expired and self.arguments.kind == STREAM:
            self._time_out()
        elif self._is_expired:
            self._stop(self._time_out)
        else:
            self._is_expired = True
            self._engine.blocking.resume_after(self._wait, GRACE_MS, self._expire)
            self._advance()
        # The event loop flushes the dispatcher after handling input, but not after a timer.
        self._client.dispatcher.flush()

    def _unblock(self, reply: Reply) -> None:
        self._stop(partial(self._end_unblocked, reply))

    def _end_unblocked(self, reply: Reply) -> None:
        self._is_unblocked = True
        self._engine.blocking.finish(self._wait, reply)

    def _withdraw(self) -> None:
        self._stop(self._end_unanswered)

    def _end_unanswered(self) -> None:
        """Leave the command unanswered, so that the client sends it to another router.

        In the middle of a pipeline, reply with a timeout instead. The client would otherwise resend
        the whole pipeline, including the requests that have been executed.
        """
        connection = self._client.connection
        if connection.is_blocked_mid_pipeline:
            self._time_out()
        else:
            connection.ignores_input = True
            connection.clear_backlog()
            self._engine.blocking.cancel(self._wait)
            connection.wake()

    def _time_out(self) -> None:
        self.finish(NULL_ARRAY)

    def finish(self, reply: Reply) -> None:
        """Reply to the client."""
        self._engine.blocking.end(self._wait, reply)

    def _clean_up(self, wait: Wait) -> None:
        """Release everything. The engine calls this when the wait ends, for whatever reason."""
        self._is_ended = True
        self._ending = self._client.withdraw = None
        self._cancel_attempt()
        if self._has_blocked:
            self._count_awaited(-1)
        while self._registrations:
            self._registrations.pop().end()
        while self._client.on_wait_end:
            self._client.on_wait_end.pop(0)(self._is_unblocked)
            self._is_unblocked = False  # only the first CLIENT UNBLOCK has found a blocked client
