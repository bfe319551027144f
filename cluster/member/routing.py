"""Routing: executes a request here, or redirects the client (MOVED, ASK and related errors).

The redirector is a guard that looks at the keys of each request. All keys must be in one slot, and
this node must serve the slot. This node serves a slot if it owns the slot, if it is importing the
slot and the client has sent ASKING, or if it is a replica of the owner and the client has sent
READONLY. While a slot is migrating to another node, requests for keys that have moved already are
redirected there.

A router's requests are not limited to one slot. They run here if this node serves all their slots.
Otherwise they get DISTRIBUTED, and the router executes them as a transaction over several shards.

Follows ``getNodeByQuery`` and ``clusterRedirectClient`` in cluster.c of Redis 7.2.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.cluster.member.endpoints import ENDPOINT_IP, find_audience, find_host_and_port
from sentrio.cluster.protocol.slots import pattern_slot
from sentrio.cluster.protocol.state import ClusterNode, State, slot_bits
from sentrio.node.engine.command import (
    ASKING,
    MAY_REPLICATE,
    MODULE,
    MOVABLEKEYS,
    NO_MANDATORY_KEYS,
    READONLY,
    WRITE,
    Command,
)
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.proxies import DISTRIBUTED, note_refusal, serves_router
from sentrio.node.engine.reply_marks import ACCESS_READ
from sentrio.node.engine.session import Session
from sentrio.node.engine.strategy import Strategy
from sentrio.node.engine.transaction import QueuedCommand
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.protocol import traits
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import Encoded, Error, Reply, encode_error
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.services.keys.sort import find_patterns

# How the redirector finds the keys of a command.
NO_KEYS: Final = 0
FIRST: Final = 1  # the first argument is the only key
SPECIFIED: Final = 2  # by the command's key specifications
CHANNELS: Final = 3  # shard channels, which are in slots like keys
TRANSACTION: Final = 4  # EXEC: the keys of all queued commands
COUNTED: Final = 5  # the second argument is the number of keys that follow, as in EVAL
EACH: Final = 6  # all arguments are keys
PAIRS: Final = 7  # keys and values alternate
PATTERNS: Final = 8  # SORT: as SPECIFIED, but BY and GET may name further keys

CROSS_SLOT: Final = Error(b"CROSSSLOT Keys in request don't hash to the same slot")
TRY_AGAIN: Final = Error(b"TRYAGAIN Multiple keys request during rehashing of slot")
DOWN: Final = Error(b"CLUSTERDOWN The cluster is down")
DOWN_READ_ONLY: Final = Error(b"CLUSTERDOWN The cluster is down and only accepts read commands")
UNBOUND: Final = Error(b"CLUSTERDOWN Hash slot not served")


class Redirector:
    """The guard that lets a request run on this node, or redirects its client."""

    __slots__ = (
        "state",
        "endpoint",
        "reads_when_down",
        "channels_when_down",
        "finished_slots",
        "on_split",
        "exports",
        "_has_locks",
        "leaving",
        "_is_granted",
        "_engine",
        "_keyspace",
        "_script_slots",
        "_script_writes",
    )

    def __init__(
        self,
        engine: Engine,
        state: State,
        *,
        has_locks: Callable[[], bool],
        is_granted: Callable[[int], bool],
    ) -> None:
        self.state = state
        self.endpoint = ENDPOINT_IP  # cluster-preferred-endpoint-type
        self.reads_when_down = False  # cluster-allow-reads-when-down
        self.channels_when_down = True  # cluster-allow-pubsubshard-when-down
        # The slots whose migration this node finished itself. The resharding tool that began the
        # migration may still be running.
        self.finished_slots: set[int] = set()
        # Callbacks that get a migrating slot when a router's request may have to wait for its
        # migration to end.
        self.on_split: list[Callable[[int], None]] = []
        self.exports: list[int] = []  # a bit mask of slots for each outgoing atomic migration
        self._has_locks = has_locks  # whether any transaction holds a lock here
        # The bit mask of the slots whose atomic migration is about to end. While it is 0, requests
        # skip the call of `_is_granted`, which is slow because it is not compiled.
        self.leaving = 0
        # Whether the target of an atomic migration may have taken a slot by now.
        self._is_granted = is_granted
        self._engine = engine
        self._keyspace: Keyspace = engine.keyspace
        # The bit mask of the slots that were served here when the running script was first
        # suspended, and whether they were served for writes too. The script may keep using these
        # slots, so that it is not stopped halfway.
        self._script_slots = 0
        self._script_writes = False
        engine.suspension.on_suspend.append(self._reserve_slots)

    def _reserve_slots(self) -> None:
        state = self.state
        if state.up:
            self._script_slots = slot_bits((state.myself.master or state.myself).slots)
            for slot in state.migrating:
                self._script_slots &= ~(1 << slot)
            self._script_writes = state.myself.is_master
            self._engine.suspension.defer_if_active(self._release_slots)

    def _release_slots(self) -> None:
        self._script_slots = 0

    def _is_reserved(self, session: Session, slot: int, flags: int) -> bool:
        """Return whether a running script may still use the slot, despite topology changes."""
        if session.caller is None or not self._script_slots >> slot & 1:
            return False
        return self._script_writes or (session.modes.read_only and not flags & WRITE)

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Return None if the request may be executed here, otherwise an error for the client."""
        asking = session.asking
        if asking and _ends_asking(session, command):
            session.asking = False
        kind = find_kind(command)
        if kind == NO_KEYS:
            if self.state.awaits_replicas and command.flags & (READONLY | WRITE):
                return None if session.from_master else DOWN
            if session.is_proxy and command.flags & MODULE and command.flags & READONLY:
                return self._refer_to_master(session)
            return None
        if kind == TRANSACTION:
            return (
                None if session.from_master else self._route_transaction(session, command, asking)
            )
        state = self.state
        slot = self._find_common_slot(kind, command, argv)
        if kind == PATTERNS and serves_router(session) and not self._has_patterns(argv):
            return DISTRIBUTED
        if self._is_settled_here(slot):
            return None
        if slot < 0 and kind != CHANNELS and serves_router(session):
            return None if self._serves_keys(session, command, argv) else DISTRIBUTED
        if kind == FIRST and slot in state.importing and (asking or command.flags & ASKING != 0):
            owner = state.owners[slot]
            if state.up and owner is not None and owner is not state.myself:
                return None
        if session.from_master:
            return None
        flags = self._engine.table.find_flags(command, argv)
        return self._route(session, kind, flags, [(command, argv)], asking)

    def _refer_to_master(self, session: Session) -> Error | None:
        """Return MOVED if this node is a replica of a master with slots, and otherwise None.

        A router may not know yet that this node has been demoted. A module's command could leave
        state here, such as a cursor, that the router's later requests would not find.
        """
        master = self.state.myself.master
        if master is None or not master.slot_count:
            return None
        return self.redirect(session, b"MOVED", slot_bits(master.slots).bit_length() - 1, master)

    def _find_common_slot(self, kind: int, command: Command, argv: list[bytes]) -> int:
        """Return the slot of a request's keys, or -1 if it has no keys or they span slots."""
        if kind == FIRST:
            return key_slot(argv[1])
        if EACH <= kind <= PAIRS:
            return _common_slot(argv, 1, kind - EACH + 1)
        if kind == COUNTED and len(argv) > 3 and argv[2] == b"1":
            return key_slot(argv[3])
        keys = self.list_keys(command, argv)
        return _common_slot(keys, 0, 1) if keys else -1

    def _is_settled_here(self, slot: int) -> bool:
        """Return whether the cluster is up, and this node owns the slot and is not migrating it."""
        state = self.state
        if slot < 0 or not state.up or state.owners[slot] is not state.myself:
            return False
        return not state.migrating or slot not in state.migrating

    def serves_all_keys(self) -> bool:
        """Return whether this node serves all slots, and none is migrating or locked.

        A request can then use any key without having to be redirected or to wait for a lock.
        """
        state = self.state
        if not state.up or state.myself.slot_count != SLOTS or state.migrating or self.exports:
            return False
        return not self._has_locks()

    def _serves_keys(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        """Return whether a router's request with keys in several slots can run here."""
        state = self.state
        if state.up and state.myself.slot_count == SLOTS and not (state.migrating or self.exports):
            return True
        # A write to several slots cannot run here if one of them is being exported. The migration
        # forwards the logged commands of its slots, and cannot split a command that spans slots.
        is_logged = command.flags & (WRITE | MAY_REPLICATE) != 0
        for key in self.list_keys(command, argv):
            slot = key_slot(key)
            if not self._is_settled_here(slot):
                if not self._is_reserved(session, slot, command.flags):
                    return False
            if is_logged:
                for slots in self.exports:
                    if slots >> slot & 1:
                        return False
        return True

    def _has_patterns(self, argv: list[bytes]) -> bool:
        """Return whether this node has all keys that a SORT's BY and GET patterns may name."""
        slot = key_slot(argv[1])
        is_open = slot in self.state.migrating or slot in self.state.importing
        for pattern in find_patterns(argv):
            if is_open or pattern_slot(pattern.prefix + b"*") != slot:
                return self.serves_all_keys()
        return True

    def _is_queue_settled(self, session: Session, queue: list[QueuedCommand]) -> bool:
        """Return whether this node can run all queued commands without further routing checks."""
        first = -1
        for queued in queue:
            command, argv = queued.command, queued.argv
            kind = find_kind(command)
            if kind == NO_KEYS:
                continue
            slot = self._find_common_slot(kind, command, argv)
            if not session.is_proxy:
                if first >= 0 and slot != first:
                    return False
                first = slot
            elif slot < 0 and self._serves_keys(session, command, argv):
                continue
            if not self._is_settled_here(slot):
                return False
        return True

    def _route_transaction(self, session: Session, command: Command, asking: bool) -> Reply:
        """Route an EXEC. If this node cannot serve all queued commands, discard the transaction."""
        transaction = session.transaction
        if transaction is None or transaction.has_failed:
            return None
        transaction.is_asking = asking
        if session.watched.watches and not self._sees_watched(session):
            session.watched.fail()
        if session.is_proxy:
            for queued in transaction.queue:
                if find_kind(queued.command) == PATTERNS:
                    if not self._has_patterns(queued.argv):
                        return self.refuse(session, command, DISTRIBUTED)
        if self._is_queue_settled(session, transaction.queue):
            return None
        requests = [(queued.command, queued.argv) for queued in transaction.queue]
        flags = command.flags | transaction.flags
        refusal = self._route(session, TRANSACTION, flags, requests, asking)
        return None if refusal is None else self.refuse(session, command, refusal)

    def _sees_watched(self, session: Session) -> bool:
        """Return whether any change of the watched keys would happen on this node.

        When an existing key migrates away, its deletion here fails the WATCH. But a key that does
        not exist may be created on another node, and the client may not know yet that the key's
        slot is moving or has moved.
        """
        state = self.state
        for watch in session.watched.watches:
            slot = key_slot(watch.key)
            owner = state.owners[slot]
            if owner is not state.myself:
                # A cluster client may watch keys at a replica of the owner, or at an importing node
                # after ASK. A router does neither, so for a router the key's slot must have moved
                # away.
                is_copy = owner is not None and owner is state.myself.master
                if serves_router(session) or not (is_copy or slot in state.importing):
                    return False
            elif (self.leaving and self._is_granted(slot)) or (
                slot in state.migrating and (watch.expired or watch.key not in watch.db.table)
            ):
                return False
        return True

    def refuse(self, session: Session, command: Command, refusal: Error) -> Reply:
        """Return the reply that refuses a command with an error after which clients resend it.

        For EXEC, this also discards the transaction.
        """
        if not command.traits & traits.RUNS_QUEUE:
            return refusal
        session.discard_transaction()
        note_refusal(session, refusal)
        command.rejected += 1
        self._engine.statistics.count_error(refusal.text)
        # Encode the error here, because EXEC would otherwise wrap it in an EXECABORT.
        return Encoded(encode_error(refusal.text))

    def _route(
        self,
        session: Session,
        kind: int,
        flags: int,
        requests: list[tuple[Command, list[bytes]]],
        asking: bool,
    ) -> Error | None:
        state = self.state
        keys: dict[bytes, None] = {}
        is_migrate = False  # MIGRATE is executed even if the keys are missing here
        for command, argv in requests:
            for key in self.list_keys(command, argv):
                keys[key] = None
            is_migrate = is_migrate or command.strategy is Strategy.MIGRATE
            asking = asking or command.flags & ASKING != 0
        slot = -1
        owner: ClusterNode | None = None
        for key in keys:
            found = key_slot(key)
            if slot < 0:
                slot = found
                owner = state.owners[slot]
                if owner is None and not self._is_reserved(session, slot, flags):
                    return UNBOUND
            elif slot != found:
                return DISTRIBUTED if serves_router(session) else CROSS_SLOT
        if owner is None or self._is_reserved(session, slot, flags):
            return None
        refusal = self._check_health(kind, flags)
        if refusal is not None:
            return refusal
        target = state.migrating.get(slot) if owner is state.myself else None
        importing = owner is not state.myself and slot in state.importing
        if target is not None or importing:
            if is_migrate:
                return None
            answer = self._route_open_slot(
                session, kind, slot, target, importing and asking, len(keys) > 1, requests
            )
            if answer is not None:
                return None if answer is SERVE_HERE else answer
        if owner is state.myself:
            return None
        if is_migrate and kind != TRANSACTION and slot in self.finished_slots:
            if not any(key in session.db.table for key in keys):
                # This node has already finished the slot's migration. Let MIGRATE run and reply
                # NOKEY, so that a resharding tool continues. MOVED would stop the tool.
                return None
        if owner is state.myself.master and not flags & WRITE:
            if session.modes.read_only or kind == CHANNELS:
                return None
        return self.redirect(session, b"MOVED", slot, owner)

    def _check_health(self, kind: int, flags: int) -> Error | None:
        """Return an error if the request is not allowed while the cluster is down."""
        if self.state.up:
            return None
        if kind == CHANNELS:
            return None if self.channels_when_down else DOWN
        if not self.reads_when_down or self.state.awaits_replicas:
            return DOWN
        return DOWN_READ_ONLY if flags & WRITE else None

    def _route_open_slot(
        self,
        session: Session,
        kind: int,
        slot: int,
        target: ClusterNode | None,
        asked: bool,
        multi_key: bool,
        requests: list[tuple[Command, list[bytes]]],
    ) -> Error | None:
        """Route requests for a slot that is being migrated or imported.

        ``multi_key`` says whether the requests name more than one key. Return SERVE_HERE, an error,
        or None if the usual rules apply.
        """
        present = missing = 0
        if kind != CHANNELS:
            db = session.db
            if session.transaction is not None and kind != TRANSACTION:
                for queued in session.transaction.queue:
                    if queued.command.traits & traits.SELECTS_DATABASE:
                        db = self._find_database(queued.argv[1], db)
            for command, argv in requests:
                if command.traits & traits.SELECTS_DATABASE:
                    db = self._find_database(argv[1], db)
                elif (target is not None or asked) and _spans_databases(command, argv, db):
                    # Whether the key exists in the other database, on either node, is unknown.
                    self.report_split(session, slot)
                    return TRY_AGAIN
                for key in self.list_keys(command, argv):
                    if db.peek(key) is None:
                        missing += 1
                    else:
                        present += 1
        if target is not None and missing:
            # Report the requests for which a router must wait until the migration ends, because it
            # cannot follow ASK: those with several keys, those that leave state on the connection,
            # and commands queued in MULTI, whose other keys are not known yet.
            is_queued = session.transaction is not None and kind != TRANSACTION
            is_stateful = requests[0][0].traits & traits.WATCHES != 0
            if multi_key or is_queued or is_stateful:
                self.report_split(session, slot)
            if present:
                return TRY_AGAIN
            if self._engine.marks_replies:
                # Hold the ASK until the key's deletion here is committed. Until then, a promoted
                # replica might still have the key.
                session.marks.next |= ACCESS_READ
            return self.redirect(session, b"ASK", slot, target)
        if asked:
            if missing and multi_key:
                return TRY_AGAIN
            return SERVE_HERE
        return None

    def report_split(self, session: Session, slot: int) -> None:
        """Report that a request may have to wait until a slot's key-by-key migration ends."""
        if serves_router(session):
            for notify in self.on_split:
                notify(slot)

    def _find_database(self, number: bytes, current: Database) -> Database:
        """Return the database that SELECT would choose. If it would fail, that is ``current``."""
        databases = self._keyspace.databases
        index = parse_integer(number)
        return current if index is None or not 0 <= index < len(databases) else databases[index]

    def list_keys(self, command: Command, argv: list[bytes]) -> list[bytes]:
        """Return the keys of a request, or its shard channels."""
        kind = find_kind(command)
        if kind == NO_KEYS:
            return []
        if kind == FIRST:
            return [argv[1]]
        if kind == CHANNELS:
            return argv[1:] if command.spec.keys[0].last < 0 else argv[1:2]
        try:
            return [argv[index] for index in command.key_positions(argv)]
        except ValueError:
            return []  # the handler reports the error

    def find_slot(self, command: Command, argv: list[bytes]) -> int:
        """Return the slot of a request's first key, or -1 if it has no keys."""
        kind = command.key_kind
        if kind == FIRST or kind >= EACH:
            return key_slot(argv[1])
        keys = self.list_keys(command, argv)
        return key_slot(keys[0]) if keys else -1

    def list_slots(self, command: Command, argv: list[bytes]) -> list[int]:
        """Return the slot of each key of a request."""
        return [key_slot(key) for key in self.list_keys(command, argv)]

    def redirect(self, session: Session, word: bytes, slot: int, node: ClusterNode) -> Error:
        """Return a ``MOVED`` or ``ASK`` error with the node's address as seen by this client.

        If the node has no known address, return CLUSTERDOWN instead. Such a node will soon be
        marked as failed.
        """
        if not node.has_address:
            return UNBOUND
        audience = find_audience(self.state, session)
        host, port = find_host_and_port(node, self.endpoint, audience, session.socket.is_tls)
        return Error(b"%b %d %b:%d" % (word, slot, (host or "").encode(), port))

    # Blocked clients.

    def redirect_waiting(self) -> None:
        """Unblock clients whose keys are in slots that this node no longer serves.

        While the cluster is down, all clients that are blocked on keys are unblocked, even if reads
        are allowed, because no write could serve them (``clusterRedirectBlockedClientIfNeeded``).
        """
        state = self.state
        blocking = self._engine.blocking
        for wait in list(blocking.waits):
            if not wait.keys or wait.session.from_master:
                continue
            slot = key_slot(wait.keys[0])
            owner = state.owners[slot]
            error: Error | None = None
            if not state.up:
                error = DOWN
            elif _common_slot(wait.keys, 0, 1) < 0:
                if any(state.owners[key_slot(key)] is not state.myself for key in wait.keys):
                    error = DISTRIBUTED
            elif owner is None:
                error = UNBOUND
            elif owner is not state.myself and slot not in state.importing:
                mine = owner is state.myself.master and not wait.command.flags & WRITE
                if not (mine and wait.session.modes.read_only):
                    error = self.redirect(wait.session, b"MOVED", slot, owner)
            if error is not None:
                blocking.unblock(wait.session, error.text)


def _spans_databases(command: Command, argv: list[bytes], db: Database) -> bool:
    """Return whether a command uses keys outside ``db``, the selected database."""
    if len(db.keyspace.databases) == 1:
        return False  # with one database, the handler refuses such commands
    if command.strategy is Strategy.COPY:
        args = ArgumentCursor(argv, 3)
        while args.remaining() >= 2:
            if args.take_keyword() == b"db":
                return parse_integer(args.take()) != db.index
        return False
    return command.only_key != 0 and command.traits & traits.OTHER_DATABASES != 0


def _ends_asking(session: Session, command: Command) -> bool:
    """Return whether this command clears ASKING, which lasts for one command or transaction.

    For EVAL and FCALL the flag stays set, and is cleared when the script ends.
    """
    if session.transaction is None:
        if command.traits & traits.KEEPS_ASKING:
            return False
        return not command.flags & NO_MANDATORY_KEYS
    return command.traits & traits.ENDS_TRANSACTION != 0


# Not an error: execute the request here.
SERVE_HERE: Final = Error(b"")


def _common_slot(words: list[bytes], start: int, step: int) -> int:
    """Return the slot that every ``step``-th word is in, or -1 if they are in several."""
    slot = key_slot(words[start])
    at = start + step
    while at < len(words):
        if key_slot(words[at]) != slot:
            return -1
        at += step
    return slot


def find_kind(command: Command) -> int:
    """Return how the redirector finds the keys of a command."""
    if command.key_kind < 0:
        command.key_kind = _derive_kind(command)
    return command.key_kind


def _derive_kind(command: Command) -> int:
    if command.traits & traits.RUNS_QUEUE:
        return TRANSACTION
    if command.has_shard_channels:
        return CHANNELS
    if command.spec.keys and not command.spec.keys[0].is_key:
        return FIRST  # the cursor of CLUSTERSCAN hashes to the next slot to scan
    # MOVE must not take the fast path of FIRST. It uses a second database, so it gets TRYAGAIN
    # while its slot is being imported, even after ASKING.
    if command.only_key and command.traits & traits.OTHER_DATABASES:
        return SPECIFIED
    if command.strategy is Strategy.SORT:
        return PATTERNS
    spec = command.spec
    keys = [keys for keys in spec.keys if keys.is_key]
    if spec.key_finder is None and not keys:
        return NO_KEYS
    if len(keys) == 1 and spec.key_finder is None and keys[0].keyword is None:
        if (keys[0].index, keys[0].keynum, keys[0].first) == (2, 0, 1):
            return COUNTED
    if len(keys) == 1 and not command.flags & MOVABLEKEYS:
        only = keys[0]
        # With variable flags the key finder only determines the flags, not the position.
        plain = spec.key_finder is None or "variable_flags" in only.flags
        plain = plain and only.keyword is None and only.keynum is None and not only.unknown
        if plain and only.index == 1:
            if only.last == 0:
                return FIRST
            if only.last == -1 and only.limit == 0 and only.step <= 2:
                return EACH if only.step == 1 else PAIRS
    return SPECIFIED
