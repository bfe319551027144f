"""Transactions of the router's clients: MULTI, EXEC, DISCARD, WATCH and UNWATCH.

The engine queues the commands. If they and the watched keys are in one slot, EXEC sends them to its
owner as they are. Otherwise they become one plan (:mod:`.cross_slot`).

Nodes watch keys per connection, so a client uses private connections from WATCH until EXEC. A plan
asks these whether a key has changed once it has locked all slots, the watched ones included.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.transactions.steps import (
    WATCH_CHECK,
    Execution,
    Finish,
    Message,
    Plan,
    reply_with,
)
from sentrio.cluster.router.call import MULTI_SLOT, NO_SLOT, Call, find_slot
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.encoded import read_items, write_items
from sentrio.cluster.router.execution.collector import ReplyCollector
from sentrio.cluster.router.planning.broadcasts import Broadcasts
from sentrio.cluster.router.planning.cursors import SCANS, ScanStep
from sentrio.cluster.router.planning.merging import take_first
from sentrio.cluster.router.planning.planner import is_script, lock_keys
from sentrio.cluster.router.sessions.cross_slot import CrossSlotRequests
from sentrio.cluster.router.sessions.unsupported import UNSHAREABLE, find_refusal
from sentrio.cluster.router.upstream.request import ABORTED, Request, RequestCallback, RequestGroup
from sentrio.node.engine.command import ADMIN, NO_MANDATORY_KEYS, NOSCRIPT, WRITE, Command
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import (
    NO_REPLY,
    NULL_ARRAY,
    OK,
    Encoded,
    Reply,
    encode,
    encode_error,
)
from sentrio.node.protocol.retries import CLUSTER_FAULTS, NOT_EXECUTED, UNCONFIRMED
from sentrio.node.protocol.slots import key_slot

if TYPE_CHECKING:
    from sentrio.node.engine.transaction import QueuedCommand

# Errors that EXEC passes on without saying that the transaction was discarded.
PASSTHROUGH_ERRORS: Final = (
    *(b"-EXECABORT", b"-CROSSSLOT", *NOT_EXECUTED),
    *(UNCONFIRMED, b"-" + refusals.NOREPLY),
)
# Commands that would change how the rest of the transaction is authorized, encoded or sent.
NOT_QUEUED: Final = frozenset(
    (
        *(b"auth", b"hello", b"psubscribe", b"punsubscribe", b"ssubscribe", b"subscribe"),
        *(b"sunsubscribe", b"unsubscribe", b"client|reply", *UNSHAREABLE),
    )
)
STALE_FUNCTION: Final = (
    b"FCALL follows a change of the libraries, which it would not see. Send FUNCTION before "
    b"MULTI.\r\n"
)
NO_TRANSACTION: Final = b"-ERR EXEC without MULTI\r\n"
NO_CHANGE: Final = b"*0\r\n"  # an empty transaction's reply, unless a watched key has changed


class TransactionRouter:
    """Routes transactions."""

    def __init__(
        self, handlers: Handlers, cross_slot: CrossSlotRequests, broadcasts: Broadcasts
    ) -> None:
        self._handlers = handlers
        self._cross_slot = cross_slot
        self._broadcasts = broadcasts
        self._dispatcher = cross_slot.coordination.dispatcher
        handlers |= {
            b"watch": self.watch,
            b"unwatch": self.unwatch,
            b"discard": self.discard,
            b"exec": self.execute,
        }

    # Watching.

    def watch(self, client: Client, call: Call) -> Reply:
        """Watch keys over the client's own connections (WATCH)."""
        if client.session.transaction is not None:
            return None  # the engine refuses it
        if not client.watched and client.tracker is None:
            if client.count:
                return client.wait_for_replies(call)
            client.pool = client.get_own_pool()
        keys: dict[int, list[bytes]] = {}
        for key in call.argv[1:]:
            keys.setdefault(key_slot(key), []).append(key)
        client.watched |= dict.fromkeys(keys)
        batch, index = client.add()

        def finish(wire: bytes) -> None:
            # A pipelined transaction must not run without the watches that an outage has failed.
            if client.watched and wire.startswith(CLUSTER_FAULTS):
                client.watch_lost = True
            batch.fulfill(index, wire)

        collector = ReplyCollector(client, len(keys), take_first, finish)
        for number, (slot, names) in enumerate(keys.items()):
            take = partial(collector.take, number)
            self._dispatcher.ask(client.pool, [call.argv[0], *names], slot, take, False, client)
        return NO_REPLY

    def unwatch(self, client: Client, call: Call) -> Reply:
        """End all watches (UNWATCH)."""
        self.end_watches(client)
        return None

    def discard(self, client: Client, call: Call) -> Reply:
        """End all watches, and let the engine discard the queued commands (DISCARD)."""
        if client.session.transaction is not None:
            self.end_watches(client)
        return None

    def end_watches(self, client: Client) -> None:
        """End the client's watches at the nodes."""
        for slot in client.watched:
            self._dispatcher.ask(client.pool, [b"UNWATCH"], slot, _ignore)
        _reset_watch_state(client)

    # Execution.

    def execute(self, client: Client, call: Call) -> Reply:
        """Execute the queued commands (EXEC)."""
        session = client.session
        transaction = session.transaction
        if transaction is None:
            return None
        queue = transaction.queue
        if transaction.has_failed or not (queue or client.watched):
            self.end_watches(client)
            return None
        if client.watched and client.claimed and client.count:
            # The WATCH may have to be sent again.
            return client.wait_for_replies(call)
        slot, has_any_keys = self._find_slot(client, queue)
        if slot == MULTI_SLOT:
            if any(self._needs_all_masters(queued.command) for queued in queue):
                if not client.try_fence(call):
                    return NO_REPLY
            elif self._cross_slot.must_wait(client, call, has_any_keys):
                return NO_REPLY
        session.discard_transaction()
        if _calls_changed_function(queue):
            self.end_watches(client)
            return Encoded(ABORTED + STALE_FUNCTION)
        for queued in queue:
            error = find_refusal(queued.command, queued.argv)
            if error is not None:
                self.end_watches(client)
                return Encoded(_explain_failure(encode_error(error.text)))
            if self._is_refused(queued.command):
                self.end_watches(client)
                return Encoded(
                    ABORTED + b"the router cannot queue '%b'. Send it before MULTI or after EXEC."
                    b"\r\n" % queued.command.name
                )
        if client.watch_lost:
            self.end_watches(client)
            return NULL_ARRAY
        if slot == MULTI_SLOT:
            plan = _TransactionPlan(self._cross_slot, client, queue)
            end = partial(self._end_plan, client, plan)
            self._cross_slot.submit(client, plan.make, end)
        else:
            self._forward(client, queue, slot)
            _reset_watch_state(client)
        return NO_REPLY

    def _find_slot(self, client: Client, queue: list[QueuedCommand]) -> tuple[int, bool]:
        """Return the slot of all keys, NO_SLOT or MULTI_SLOT, and whether it may use others."""
        slots = set(client.watched)
        has_any_keys = needs_plan = False
        for queued in queue:
            command = queued.command
            slot = find_slot(command, queued.argv)
            if slot != NO_SLOT:
                slots.add(slot)
            elif (
                command.name == b"select" or _is_client(command) or self._needs_all_masters(command)
            ):
                needs_plan = has_any_keys = True
            if is_script(command) or command.name.startswith(b"sort"):
                has_any_keys = True
                needs_plan |= self._cross_slot.needs_transaction(command, queued.argv, slot)
        if needs_plan or len(slots) > 1:
            return MULTI_SLOT, has_any_keys or bool(client.watched)
        return slots.pop() if slots else NO_SLOT, False

    def _needs_all_masters(self, command: Command) -> bool:
        return command.name == b"scan" or self._broadcasts.is_broadcast(command)

    def _is_refused(self, command: Command) -> bool:
        if _is_client(command) and (command.flags & ADMIN or command.name in self._handlers):
            return True
        return command.name in NOT_QUEUED

    def _end_plan(self, client: Client, plan: _TransactionPlan, wire: bytes) -> bytes:
        if plan.has_checked_watches:
            _reset_watch_state(client)
        elif client.watched and client.own_pool is not None:
            self.end_watches(client)
        return _explain_failure(wire)

    def _forward(self, client: Client, queue: list[QueuedCommand], slot: int) -> None:
        """Send a transaction to one node. After WATCH, it is pinned to the watching connection."""
        dispatcher = self._dispatcher
        scans = {
            position: ScanStep(dispatcher, queued.command, queued.argv)
            for position, queued in enumerate(queue)
            if queued.command.name in SCANS
        }
        requests = [queued.argv for queued in queue]
        for position, scan in scans.items():
            requests[position] = scan.argv
        request = dispatcher.make([], client.home_slot if slot == NO_SLOT else slot, False, client)
        caching_request = [client.caching_request] if client.caching_request else []
        request.group = RequestGroup([*caching_request, [b"MULTI"], *requests, [b"EXEC"]], False)
        request.pinned = bool(client.watched)
        request.any_node = slot == NO_SLOT
        batch, index = client.add()

        def take(answered: Request, wire: bytes) -> None:
            batch.fulfill(index, self._rewrite_reply(client, answered, scans, wire))

        request.receiver = RequestCallback(take)
        dispatcher.send(client.pool, request)

    def _rewrite_reply(
        self, client: Client, request: Request, scans: dict[int, ScanStep], wire: bytes
    ) -> bytes:
        if wire[0] == ERROR:
            if request.group is not None and NO_TRANSACTION in request.group.replies:
                return encode_error(refusals.MULTI_REVOKED)
            if request.pinned and wire.startswith(NOT_EXECUTED):
                return encode(NULL_ARRAY, client.session.protocol)  # the keys may have moved
            return _explain_failure(wire)
        if scans and (items := read_items(wire)):
            for position, scan in scans.items():
                items[position] = scan.rewrite_reply(
                    items[position], self._dispatcher.origin.run_id
                )
            return write_items(items)
        return wire


class _TransactionPlan:
    """Makes the plan of a transaction for each attempt."""

    def __init__(
        self, cross_slot: CrossSlotRequests, client: Client, queue: list[QueuedCommand]
    ) -> None:
        self.has_checked_watches = False  # which has ended them
        self._cross_slot = cross_slot
        self._client = client
        self._queue = queue

    def make(self, execution: Execution) -> Plan:
        client = self._client
        null = reply_with(encode(NULL_ARRAY, execution.context.protocol))
        if self.has_checked_watches:
            return null  # the keys may have changed between the attempts
        if client.watched or any(is_script(queued.command) for queued in self._queue):
            for queued in self._queue:
                lock_keys(execution, queued.command, queued.argv)
        if client.watched:
            for slot in client.watched:
                execution.lock(slot, False)
            yield from execution.run([])
            owners = client.dispatcher.owners
            slots = {owners[slot]: slot for slot in client.watched}.values()
            checks = [Message(WATCH_CHECK, None, slot, []) for slot in slots]
            self.has_checked_watches = True
            yield checks
            if client.watch_lost or any(check.reply != NO_CHANGE for check in checks):
                return null
        finishes: list[Finish] = []
        for queued in self._queue:
            command, argv = queued.command, queued.argv
            if _is_client(command):
                finishes.append(partial(self._call_here, command, argv))
            elif command.name == b"unwatch":
                finishes.append(reply_with(OK.wire))
            else:
                if command.name == b"script|load":
                    self._cross_slot.scripts.remember(argv[2])
                finish = yield from self._cross_slot.planner.plan(execution, command, argv)
                if command.name == b"select":
                    finish = partial(self._select, finish, execution.context.db)
                finishes.append(finish)
        return lambda: write_items([finish() for finish in finishes])

    def _call_here(self, command: Command, argv: list[bytes]) -> bytes:
        session = self._client.session
        return encode(session.engine.call(session, command, argv), session.protocol)

    def _select(self, finish: Finish, db: int) -> bytes:
        wire = finish()
        if wire == OK.wire:
            session = self._client.session
            session.db = session.engine.keyspace.databases[db]
            self._client.pool_is_current = False
        return wire


def _calls_changed_function(queue: list[QueuedCommand]) -> bool:
    """Return whether FCALL follows a change of libraries, which is deferred until the commit."""
    is_changed = False
    for queued in queue:
        command = queued.command
        if command.flags & NO_MANDATORY_KEYS:
            if is_changed and command.name.startswith(b"fcall"):
                return True
        elif command.flags & NOSCRIPT and command.flags & WRITE:
            is_changed = is_changed or command.name.startswith(b"function|")
    return False


def _is_client(command: Command) -> bool:
    """Return whether a command is about the client's connection to the router."""
    return command.name.startswith(b"client|")


def _reset_watch_state(client: Client) -> None:
    """Let the client use shared connections again, as soon as it has all replies."""
    if client.watched:
        client.watched = {}
        client.pool_is_current = False
    client.watch_lost = False


def _explain_failure(wire: bytes) -> bytes:
    """Return the reply to EXEC, which says so if an error has discarded the transaction."""
    if wire[0] == ERROR and not wire.startswith(PASSTHROUGH_ERRORS):
        return ABORTED + wire[1:].removeprefix(b"ERR ").removeprefix(refusals.REFUSED)
    return wire


def _ignore(wire: bytes) -> None:
    """Discard a reply."""
