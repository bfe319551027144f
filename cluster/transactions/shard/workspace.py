"""Executes the steps of transactions over several slots, and their changes at the commit.

Writes run in place (:mod:`.in_place`), or with the keys of other shards (:mod:`.gathered`). Those
that cannot be undone are deferred until the commit. Each change is for one
slot, because a slot migration may begin before the commit, and cannot forward only a part of a
multi-slot command.

Every step runs as its client, whose user and modes :meth:`Workspace._set_context` applies, and only
a step can be refused. The commit may happen without the client, even on another node. So it checks
nothing, and no command that uses keys or a module's code is deferred to it.

All commands of a part see the transaction's time, as those of a Redis transaction do, and its
locked keys neither expire nor are evicted. So the commit finds the data that the steps have seen.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from sentrio.cluster.transactions.protocol.messages import (
    ADMIT,
    ADOPT,
    APPLY,
    CHECK,
    CONTEXT,
    COUNTED,
    DEFER,
    EXPORT,
    FETCH,
    GIVE,
    LINKED,
    MODULE_START,
    NEEDS_LINKS,
    NEEDS_ROUTER,
    OFFLOAD,
    OOM_CONTEXT,
    PERMIT,
    QUICK,
    RANKS,
    RANKS_PER_REQUEST,
    READ,
    RECEIVE,
    RECEIVED,
    SCRIPT,
    SEND,
    STAGE,
    STORE,
    TRIAL,
    UNLINKED,
    USE,
    WRITE,
    StepRefused,
)
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.events import decode_events
from sentrio.cluster.transactions.shard.gathered import GatheredCommands
from sentrio.cluster.transactions.shard.in_place import (
    BOUNDARY,
    DEFERRED,
    EFFECT,
    EVENT,
    METADATA,
    PUBLICATION,
    WAITS,
    InPlaceWrites,
    add_change,
)
from sentrio.cluster.transactions.shard.observer import PartObserver
from sentrio.cluster.transactions.shard.publications import order_changes
from sentrio.cluster.transactions.shard.scratch import make_session
from sentrio.cluster.transactions.shard.transfers import Transfers
from sentrio.node.acl.user import User
from sentrio.node.acl.users import DEFAULT
from sentrio.node.engine import command as commands
from sentrio.node.engine.admission import check_rights
from sentrio.node.engine.command import Command, Group, wrong_arity
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.guards import STAGE_MEMORY, STAGE_REPLICA, STAGE_SYNC
from sentrio.node.engine.impersonation import NO_LOGIN, WRONG_PASSWORD
from sentrio.node.engine.links import LinkExchange
from sentrio.node.engine.meter import OVERSIZED, is_oversized
from sentrio.node.engine.proxies import CROWDED, TICKET, is_shared
from sentrio.node.engine.session import GATE_NO_TOUCH, GATE_READS, GATE_RESTRICTED, Session
from sentrio.node.engine.strategy import Strategy
from sentrio.node.keyspace.database import EVENT_TYPE_CHANGED, Database
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.number import convert_integer
from sentrio.node.protocol.resp import OK, Error, Reply, ReplyError, encode, encode_error
from sentrio.node.protocol.slots import key_slot
from sentrio.node.scripting.runner import OOM
from sentrio.node.services.routed_subscribers import RoutedSubscribers
from sentrio.node.services.tracking.commands import Tracking
from sentrio.old_formats.logs import COMPLETION

StepHandler = Callable[[TransactionPart, Session, list[bytes]], Reply]

LOG_NAME: Final = b"sentrio-transactions"

# The limit for all replies to one request. The connection's own limit applies to each step in the
# request, to the replies of its commands together, and to the messages that a part holds back.
MAX_REPLY_BYTES: Final = 1 << 30
NO_DATABASE: Final = b"ERR DB index is out of range"


class Workspace:
    """Executes the steps of all transactions on one node.

    ``check_script`` returns a script's source and Lua's memory limit, as the reply to a CHECK step.
    Other components add their kinds of steps to ``handlers``, and follow parts as ``observers``.
    """

    def __init__(
        self,
        engine: Engine,
        data_groups: Sequence[Group],
        tracking: Tracking,
        check_script: Callable[[Command, list[bytes]], Reply],
        routed: RoutedSubscribers,
        count_receivers: Callable[[list[bytes]], int],
    ) -> None:
        self.handlers: dict[bytes, StepHandler] = {}
        self.observers: list[PartObserver] = []
        self.in_place = InPlaceWrites(engine)
        self.transfers = Transfers(engine, self.in_place)
        self.gathered = GatheredCommands(engine, data_groups, self.transfers, count_receivers)
        # The limit for the changes that scripts make while memory is full, or 0 for no limit.
        self.max_script_bytes = 0
        self._engine = engine
        self._routed = routed
        self._check_script = check_script
        self._session = make_session(engine)
        self._no_changes = TransactionPart(b"", 0, 0)  # what all optimistic reads see
        self._link: Session | None = None
        self._has_child = False  # whether a child process runs a step of this request
        self._is_checked = False  # whether steps are checked against the ACL of the session's user
        self._origin = b""  # the context that ACL LOG shows for denied steps
        self._allows_oom = False  # whether steps may run although memory is full
        self._reply_limit = 0  # the maximum bytes of one step's reply
        self._reply_room = 0  # bytes that the replies of the request may still take
        self._command_room = 0  # the same for the replies of its commands
        self._tracking = tracking
        self._modes = b""  # those of the client whose steps run
        self._operator = engine.users.step_operator

    def use_link(self, link: Session | None, room: int = 0) -> None:
        """Set the coordinator's connection, if any, on whose behalf the next commands run.

        Their replies together may take ``room`` bytes, unless that is 0 or the link allows fewer.
        """
        self._link = link
        self._has_child = False
        limit = 0 if link is None else self._engine.output_limits.find_reply_limit(link)
        self._session.account.reply_limit = self._reply_limit = limit or MAX_REPLY_BYTES
        self._command_room = min(room or MAX_REPLY_BYTES, self._reply_limit)
        self._reply_room = MAX_REPLY_BYTES
        # PUBLISH uses the connection's RecordedStream to record its request like a write.
        self._session.stream = None if link is None else link.stream
        self._session.socket.address = b"?:0" if link is None else link.socket.address

    def execute(
        self, part: TransactionPart, steps: list[tuple[bytes, list[bytes]]], replies: list[bytes]
    ) -> None:
        """Execute a transaction's steps, and append their replies.

        Raises StepRefused, ValueError or IndexError.
        """
        keyspace = self._engine.keyspace
        now = keyspace.now
        keyspace.now = part.time
        gathered = self.gathered
        has_deferred = False
        ranks: list[bytes] = []  # of the remaining steps, in reverse
        if steps and steps[0][0] == RANKS:
            # Ranks are kept even without subscribers, since one may arrive before the commit.
            ranks = steps.pop(0)[1][0].split()[::-1]
        statistics = keyspace.statistics
        hits, misses = statistics.hits, statistics.misses
        is_counted = len(steps) > 0 and steps[0][0] == COUNTED
        if is_counted:
            del steps[0]
        try:
            for kind, words in steps:
                if kind in (CONTEXT, OOM_CONTEXT):
                    self._set_context(part, words)
                    self._allows_oom = kind == OOM_CONTEXT
                    continue
                rank = convert_integer(ranks.pop()) if ranks else 0
                request = rank // RANKS_PER_REQUEST
                for observer in self.observers:
                    observer.before_step(part, request, kind, words)
                if rank:
                    part.ranks[len(part.changes)] = rank
                has_deferred = has_deferred or kind == DEFER
                self._execute_step(part, kind, words, replies, has_deferred)
                for observer in self.observers:
                    observer.after_step(part, self._session.db, words, replies)
                if part.published > self._reply_limit:
                    raise _refuse(refusals.TOO_MUCH_PUBLISHED)
        finally:
            keyspace.now = now
            self._act_as(self._operator, b"")
            if is_counted:
                statistics.hits, statistics.misses = hits, misses
            if gathered.given or gathered.used:
                gathered.given = {}
                gathered.used = []

    def read(self, steps: list[tuple[bytes, list[bytes]]], time: int, replies: list[bytes]) -> None:
        """Like :meth:`execute`, for the steps of an optimistic read at ``time``, in Unix ms."""
        keyspace, part = self._engine.keyspace, self._no_changes
        now = keyspace.now
        keyspace.now = part.time = time
        try:
            for kind, words in steps:
                if kind == CONTEXT:
                    self._set_context(part, words)
                elif kind == QUICK:
                    self._add_reply(replies, self._offload(part, READ, words, False))
                else:
                    self._execute_step(part, READ, words, replies, False)
        finally:
            keyspace.now = now
            self._act_as(self._operator, b"")

    def _execute_step(
        self,
        part: TransactionPart,
        kind: bytes,
        words: list[bytes],
        replies: list[bytes],
        has_deferred: bool,
    ) -> None:
        if kind in (READ, WRITE, DEFER):
            command = self._admit(part, words)
            if kind == DEFER:
                session = self._session
                add_change(part, DEFERRED, session.db.index, session.protocol, words)
            else:
                self._add_reply(replies, self._run_command(part, kind, command, words))
        elif kind == SCRIPT:
            command = self._admit(part, words, False)
            if has_deferred or not command.flags & commands.NO_MANDATORY_KEYS:
                raise StepRefused(NEEDS_ROUTER)  # it would overtake the deferred commands
            self._admit_write(part, command, words)
            self._add_reply(replies, self.handlers[kind](part, self._session, words))
        elif kind == GIVE:
            self.gathered.given[words[0]] = b"".join(words[1:])
        elif kind == USE:
            self.gathered.used += words
        elif kind in (OFFLOAD, QUICK):
            self._add_reply(replies, self._offload(part, words[0], words[1:], kind == OFFLOAD))
        else:
            replies.append(self._encode(self._run(part, kind, words)))
            if self._modes and kind in (STORE, EXPORT, ADOPT):
                self.in_place.catch_up(part)  # NOLOOP and NO-TOUCH apply to these changes

    def end_steps(self, part: TransactionPart) -> None:
        """Let the observers complete a part's changes. Raises StepRefused."""
        keyspace = self._engine.keyspace
        now, keyspace.now = keyspace.now, part.time
        try:
            for observer in self.observers:
                observer.end_steps(part)
        finally:
            keyspace.now = now

    def _run_command(
        self, part: TransactionPart, kind: bytes, command: Command, argv: list[bytes]
    ) -> Reply:
        if kind == READ:
            self.in_place.catch_up(part)
        if command.flags & commands.FOLLOWS_LINKS:
            return self._run_unlinked(part, kind == WRITE, command, argv)
        return self._call(part, kind == WRITE, command, argv)

    def _run(self, part: TransactionPart, kind: bytes, argv: list[bytes]) -> Reply:
        session = self._session
        if kind == CHECK:
            return self._check(part, self._admit(part, argv, False), argv)
        if kind == PERMIT:
            return self._permit(argv[0], argv[1:])
        if kind == ADMIT:
            self._admit_write(part, self._find_command(argv), argv)
            return OK
        if kind == ADOPT:
            return self._adopt(part, argv)
        if kind in (SEND, RECEIVE, STAGE):
            return self._transfer(part, kind, argv)
        if kind in self.handlers:
            if kind == MODULE_START:
                self._admit(part, argv)
            return self.handlers[kind](part, session, argv)
        self.in_place.catch_up(part)
        if kind == FETCH:
            self._track(argv[:1])
            return self.gathered.fetch(session, argv[0], int(argv[1]) if len(argv) > 1 else 0)
        if kind == LINKED:
            return self._run_linked(part, argv)
        if kind == UNLINKED:
            if self._engine.links.has_links(session.db, argv[0]):
                raise StepRefused(NEEDS_LINKS)
            return OK
        command = self._admit(part, argv)
        if kind == READ:
            return self._run_command(part, kind, command, argv)
        if kind == TRIAL:
            return self.in_place.try_write(session, command, argv)
        if self._modes and command.flags & commands.READONLY:
            self._track([argv[at] for at in command.key_positions(argv)] + self.gathered.used)
        if kind == APPLY:
            return self.gathered.apply(part, session, command, argv)
        if kind == STORE:
            return self.gathered.store(part, session, command, argv)
        if kind == EXPORT:
            return self.gathered.export(part, session, command, argv)
        raise ValueError(f"the step {kind!r} is unknown")

    def _offload(
        self, part: TransactionPart, kind: bytes, words: list[bytes], may_fork: bool
    ) -> Reply:
        gathered = self.gathered
        given, used = gathered.given, gathered.used

        def read() -> Reply:
            # This function may be called more than once, so restore the input keys each time. An
            # APPLY step clears them.
            gathered.given, gathered.used = given, used
            return self._run(part, kind, words)

        link = self._link
        command = self._engine.table.find_logged(words)
        if link is None or not is_shared(link) or type(command) is not Command:
            return read()
        if not command.flags & commands.READONLY:
            raise ValueError(f"{command.name!r} cannot be offloaded")
        reply = self._engine.offloading.run_step(
            link, self._session, command, words, read, may_fork
        )
        if reply is CROWDED and self._has_child:
            # Run the step in this process. All child processes may be busy with earlier steps of
            # this same request, so waiting for a free one would not help.
            return read()
        self._has_child |= type(reply) is Error and reply.text.startswith(TICKET)
        return reply

    def _add_reply(self, replies: list[bytes], reply: Reply) -> None:
        """Append a command's reply. Raises StepRefused once the replies are too large together.

        The requests of a batch are then repeated one by one, so only the one at fault fails.
        """
        protocol = self._session.protocol
        is_over = is_oversized(reply, protocol, max(self._command_room, 1))
        # A reply that is too large on its own becomes an error, as it does outside a transaction.
        if is_over and not is_oversized(reply, protocol, self._reply_limit):
            # The coordinator only counts the replies before a refusal.
            replies[:] = [OK.wire] * len(replies)
            raise _refuse(refusals.REPLIES_OVER_NODE_LIMIT)
        wire = encode(OVERSIZED if is_over else reply, protocol)
        self._command_room -= len(wire)
        self._reply_room -= len(wire)
        replies.append(wire)

    def _encode(self, reply: Reply) -> bytes:
        protocol = self._session.protocol
        if is_oversized(reply, protocol, max(min(self._reply_limit, self._reply_room), 1024)):
            reply = OVERSIZED
        wire = encode(reply, protocol)
        self._reply_room -= len(wire)
        return wire

    # Checks of logins, permissions and memory.

    def _set_context(self, part: TransactionPart, words: list[bytes]) -> None:
        session = self._session
        session.db = self._find_database(words[0])
        session.protocol = 3 if words[1] == b"3" else 2
        self._is_checked = len(words) > 3
        modes = words[-1] if len(words) in (3, 6) else b""
        if modes and not self._modes:
            # Otherwise NOLOOP would hide another client's pending changes as this client's own.
            self.in_place.catch_up(part)
        user = self._operator
        if self._is_checked:
            user = self._log_in(words[2], words[3])
            self._origin = words[4]
        self._act_as(user, modes)

    def _act_as(self, user: User, modes: bytes) -> None:
        self._session.user = user
        self._session.set_gate(GATE_RESTRICTED, not user.unlimited)
        if modes != self._modes and self._link is not None:
            self._modes = modes
            self._tracking.apply_modes(self._link, self._session, modes)
            self._engine.keyspace.touches_keys = not self._session.gate & GATE_NO_TOUCH

    def _track(self, keys: list[bytes]) -> None:
        """Track keys that a command reads as copies, if its client caches them."""
        session = self._session
        if session.gate & GATE_READS and session.tracker is not None:
            for key in keys:
                if key not in self.gathered.given:
                    self._tracking.invalidations.add_reader(key, session.tracker)

    def _find_database(self, word: bytes) -> Database:
        databases = self._engine.keyspace.databases
        index = convert_integer(word)
        if not 0 <= index < len(databases):
            raise _refuse(NO_DATABASE)
        return databases[index]

    def _log_in(self, name: bytes, proof: bytes) -> User:
        """Return the ACL user of a router's client. Raises StepRefused.

        The coordinator needs no further right for this, since it may also send unchecked steps.
        """
        users = self._engine.users
        user = users.find_proven(users.operator, name or DEFAULT, proof)
        if user is None:
            raise _refuse(WRONG_PASSWORD if proof else NO_LOGIN)
        return self._operator if user is users.operator else user

    def _find_command(self, argv: list[bytes]) -> Command:
        table = self._engine.table
        command = table.find(argv) if self._is_checked else table.find_logged(argv)
        if type(command) is not Command:
            assert type(command) is Error
            raise _refuse(command.text)
        return command

    def _admit(self, part: TransactionPart, argv: list[bytes], is_executed: bool = True) -> Command:
        """Return the command of a transaction's step. Raises StepRefused if it may not run."""
        engine, session = self._engine, self._session
        command = self._find_command(argv)
        if is_executed and not self._is_allowed(command, argv):
            raise _refuse(refusals.NOT_A_STEP % command.name)
        if not command.accepts(len(argv)):
            raise _refuse(wrong_arity(command).text)
        if command.flags & commands.PROTECTED:
            for guard in engine.guards.protective:
                refusal = guard(session, command, argv)
                if type(refusal) is Error:
                    raise _refuse(refusal.text)
        if denial := self._authorize(command, argv, self._origin):
            raise _refuse(denial)
        if is_executed and command.flags & commands.WRITE:
            self._admit_write(part, command, argv)
        return command

    def _authorize(self, command: Command, argv: list[bytes], context: bytes) -> bytes:
        """Return the NOPERM error if the user's ACL denies a request, or else b"".

        If ``context`` is not empty, a denial is added to ACL LOG with that context.
        """
        session = self._session
        if not session.gate & GATE_RESTRICTED:
            return b""
        if context:
            denial = check_rights(session, command, argv, context)
            command.rejected += denial is not None
        else:
            denial = session.user.check(command, argv, session.db.index)
        return b"" if denial is None else b"NOPERM " + denial.explain(session.user.name)

    def _admit_write(self, part: TransactionPart, command: Command, argv: list[bytes]) -> None:
        """Raise StepRefused if the state of memory or disk forbids a write.

        The rules are the same as for a client's command, or for a command in a script.
        """
        session = self._session
        first = STAGE_SYNC if self._allows_oom else STAGE_MEMORY
        session.running = command  # this keeps pre-command checks from postponing the command
        refusal = self._engine.guards.ask(first, STAGE_REPLICA, session, command, argv)
        session.running = None
        if self._allows_oom and command.flags & commands.DENYOOM:
            if 0 < self.max_script_bytes < part.size:
                refusal = Error(OOM)
        if type(refusal) is Error:
            command.rejected += 1
            raise _refuse(refusal.text)

    def _is_allowed(self, command: Command, argv: list[bytes]) -> bool:
        """Return whether a command may run as a step of a transaction over several slots.

        A step must not bypass `rename-command` or `enable-debug-command`.
        """
        if command.flags & commands.NO_MANDATORY_KEYS or command.strategy is Strategy.MIGRATE:
            return False
        if command.spec.keys or command.traits & traits.STARTS_SAVE:
            return self._is_checked or len(command.spec.keys) > 0
        return not command.flags & commands.ADMIN and self._engine.table.find(argv) is command

    # The handlers of individual steps.

    def _permit(self, context: bytes, argv: list[bytes]) -> Reply:
        command = self._find_command(argv)
        if not command.accepts(len(argv)):
            raise _refuse(wrong_arity(command).text)
        denial = self._authorize(command, argv, context)
        return Error(denial) if denial else OK

    def _check(self, part: TransactionPart, command: Command, argv: list[bytes]) -> Reply:
        if self._engine.table.find_flags(command, argv) & commands.WRITE:
            self._admit_write(part, command, argv)  # even if the write turns out to change nothing
        if not command.flags & commands.NO_MANDATORY_KEYS:
            return self.gathered.run_without_data(self._session, command, argv)
        try:
            return self._check_script(command, argv)
        except ReplyError as error:
            return Error(error.text)

    def _run_unlinked(
        self, part: TransactionPart, is_write: bool, command: Command, argv: list[bytes]
    ) -> Reply:
        """Execute a command. Raises StepRefused if it needs a linked key in another slot."""
        links = self._engine.links
        links.is_wanted = False
        reply = self._call(part, is_write, command, argv)
        if links.is_wanted:
            raise StepRefused(NEEDS_LINKS)
        return reply

    def _run_linked(self, part: TransactionPart, words: list[bytes]) -> Reply:
        links, session = self._engine.links, self._session
        end = 1 + int(words[0])
        argv = words[end:]
        command = self._admit(part, argv)
        if not command.flags & commands.FOLLOWS_LINKS:
            raise ValueError(f"{command.name!r} follows no links")
        if not command.flags & commands.MODULE and key_slot(argv[1]) != key_slot(argv[2]):
            preparation = links.find_preparation(session.db, argv)
            if preparation is None:
                return [OK.wire]
            argv = preparation
            found = self._engine.table.find_logged(argv)
            assert type(found) is Command, argv[0]
            command = found
        exchange = LinkExchange({words[at]: words[at + 1] for at in range(1, end, 2)})
        links.exchange = exchange
        try:
            reply = self._call(part, command.flags & commands.WRITE != 0, command, argv)
        finally:
            links.exchange = None
        if exchange.questions:
            return [None, *exchange.questions]
        return [encode(reply, session.protocol), *exchange.messages]

    def _call(
        self, part: TransactionPart, is_write: bool, command: Command, argv: list[bytes]
    ) -> Reply:
        session = self._session
        if is_write:
            return self.in_place.write(part, session, command, argv)
        # Clear `in_exec` for BGSAVE. Inside EXEC, it would only schedule a save instead of starting
        # one.
        session.in_exec = not command.traits & traits.STARTS_SAVE
        reply = self._engine.call(session, command, argv)
        session.in_exec = True
        self._engine.keyspace.now = part.time
        return reply

    def _transfer(self, part: TransactionPart, kind: bytes, words: list[bytes]) -> Reply:
        is_first, name = words[0] == b"0", words[2]
        if kind == SEND:
            return self.transfers.send(part, self._session.db, words[1], name, is_first)
        if kind == RECEIVE:
            self.gathered.receive(part, name, words[1], is_first)
        else:
            self._admit(part, [b"RESTORE", name, b"0", b""])
            db = self._find_database(words[3])
            self.transfers.stage(part, self._session, db, name, words[1], is_first)
        self._engine.keyspace.now = part.time
        return OK

    def _adopt(self, part: TransactionPart, words: list[bytes]) -> Reply:
        key, db = words[0], self._find_database(words[1])
        value = self.gathered.given.get(key, b"")
        needs_memory = len(value) > 0 and not value.startswith(RECEIVED)
        self._admit(part, [b"RESTORE", key, b"0", b""] if needs_memory else [b"DEL", key])
        if db.keyspace.notify_flags & EVENT_TYPE_CHANGED:
            self.in_place.catch_up(part)  # the event depends on the key's current type
        self.gathered.adopt(part, self._session, key, db.index, words[2:])
        return OK

    # Committing.

    def commit(
        self, part: TransactionPart, make_entry: Callable[[list[bytes]], bytes]
    ) -> list[bytes]:
        """Execute this shard's changes of a transaction, and log them atomically.

        Return the replies of the commands that were deferred until the commit.
        """
        engine = self._engine
        keyspace = engine.keyspace
        replies: list[bytes] = []
        now = keyspace.now
        keyspace.now = part.time or now
        try:
            applied = self.in_place.commit(part)
            self.transfers.discard(part)
            engine.propagation.begin_unit()
            for at in order_changes(part):
                change = part.changes[at]
                if at < applied and change[0] == EFFECT:
                    db = convert_integer(change[1])
                    engine.propagation.add_to_unit(db, change[3:])
                elif change[0] == BOUNDARY:
                    for observer in self.observers:
                        observer.pass_boundary(part, at)
                elif change[0] not in (WAITS, COMPLETION):
                    self._routed.is_muted = len(part.slots) > 0 and change[0] in (
                        EVENT,
                        PUBLICATION,
                    )
                    self._execute_change(change, replies)
                    self._routed.is_muted = False
            for observer in self.observers:
                observer.commit(part)
            entry = make_entry(replies)
            if entry:
                engine.propagation.log_entry(LOG_NAME, entry)
            if keyspace.pending:
                engine.propagation.settle_background()
        except Exception:
            engine.fail_stop.stop("the commit of a transaction has failed halfway")
            raise
        finally:
            self._routed.is_muted = False
            keyspace.now = now
            engine.propagation.end_unit()
        return replies

    def _execute_change(self, change: list[bytes], replies: list[bytes]) -> None:
        engine = self._engine
        keyspace = engine.keyspace
        db = keyspace.databases[int(change[1])]
        argv = change[3:]
        kind = change[0]
        if kind == EFFECT:
            self.in_place.replay(db, argv)
            return
        if kind == METADATA:
            self.in_place.store_metadata(change)
            return
        if kind == EVENT:
            for event in decode_events(db, argv[0], argv[1:]):
                keyspace.deliver(event)
            return
        command = engine.table.find_logged(argv)
        assert type(command) is Command, argv[0]
        session = self._session
        session.db = db
        if kind == DEFERRED:
            session.protocol = 3 if change[2] == b"3" else 2
            # A commit cannot be refused, so only the replies that no longer fit are lost.
            self._reply_room = min(self._reply_room, self._command_room)
            replies.append(self._encode(engine.call(session, command, argv)))
        else:
            command.handler(session, argv)


def _refuse(text: bytes) -> StepRefused:
    return StepRefused(encode_error(text))
