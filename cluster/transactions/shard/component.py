"""Connects the participant's state machine with the engine, the log and the other nodes."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.cluster.member.slot_moves.dialer import MigrationDialer, Rejected
from sentrio.cluster.transactions.protocol.answers import may_reply_early, plan_status_reply
from sentrio.cluster.transactions.protocol.locks import (
    Locks,
    find_lock_slot,
)
from sentrio.cluster.transactions.protocol.messages import (
    COMMIT,
    ENDING_INDEX,
    FIRST_STEP,
    GRANTED,
    IS_ABSENT,
    IS_ELSEWHERE,
    MAY_WRITE,
    MODE_INDEX,
    MORE,
    QUEUED,
    RELEASE,
    RUNNING,
    SCRIPT,
    SLOT_COUNT,
    UNAVAILABLE,
    TransactionRequest,
    TransferFailed,
    encode_response,
)
from sentrio.cluster.transactions.protocol.participant import (
    COORDINATOR_TIMEOUT_MS,
    PREPARE_RECORD,
    Participant,
)
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.delegated_scripts import DelegatedScripts
from sentrio.cluster.transactions.shard.expirations import Expirations
from sentrio.cluster.transactions.shard.guard import LockGuard, push
from sentrio.cluster.transactions.shard.in_place import DEFERRED, EFFECT
from sentrio.cluster.transactions.shard.long_scripts import LongScripts
from sentrio.cluster.transactions.shard.ownership import owns_all
from sentrio.cluster.transactions.shard.publications import list_publications
from sentrio.cluster.transactions.shard.reads import ShardReads
from sentrio.cluster.transactions.shard.visibility import covers_only_committed, note_writes
from sentrio.cluster.transactions.shard.workspace import LOG_NAME, Workspace
from sentrio.node.composition import DATA_GROUPS, NodeComponents
from sentrio.node.engine.command import WRITE, Command
from sentrio.node.engine.component import MAX_IDLE_SECONDS
from sentrio.node.engine.guards import STAGE_ROUTE, STAGE_SHUTDOWN
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.reply_marks import ACCESS_COMMITTED, ACCESS_DURABLE, ACCESS_READ
from sentrio.node.keyspace.database import LOADING_DATA
from sentrio.node.keyspace.keyspace import STAGED_PREFIX
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import Reply, encode_error, encode_request
from sentrio.node.protocol.retries import MIXED_RELEASES
from sentrio.node.replication.sync.availability import SyncState
from sentrio.node.server.barriers import BARRIER_SLOT_LOCKS
from sentrio.node.server.tasks import TaskComponent
from sentrio.node.server.waiting import wait_for_script
from sentrio.node.system.log import once_per_text

if TYPE_CHECKING:
    from sentrio.cluster.member.context import ClusterContext
    from sentrio.cluster.member.slot_moves.component import SlotMigration
    from sentrio.cluster.protocol.state import ClusterNode
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server

# A longer gap between two ticks counts as a stall of this node. For this long after a stall, no
# transaction's coordinator is timed out, because its requests may simply be unread.
STALL_MS: Final = COORDINATOR_TIMEOUT_MS // 2
SILENCE_WARNING_MS: Final = 10_000
MAX_QUESTIONS: Final = 1_000  # the most transactions in one CLUSTER TRANSACTION_STATUS
COMMIT_DELAYED: Final = b"-TRYAGAIN The new master is waiting for its blocked clients\r\n"


class ShardTransactions(TaskComponent):
    """Drives this node's ``participant`` in transactions over several slots.

    It also logs the participant's state, as a :class:`LoggedState`.
    """

    follows_load = True

    def __init__(
        self,
        server: Server,
        cluster: ClusterContext,
        slot_migration: SlotMigration,
        node: NodeComponents,
    ) -> None:
        super().__init__(server.engine)
        engine = self.engine
        self.participant = Participant(self, int(server.run_id[:15], 16))
        self._server = server
        self._cluster = cluster
        self._slot_migration = slot_migration
        self._node = node
        self._routed = node.pubsub.routed
        # Each request needs these, and their owners' attributes are slow to read, since those are
        # not compiled. The collections only change in place.
        self._state = cluster.state
        self._keyspace = engine.keyspace
        self._moves = cluster.machine.slot_moves.all
        self._migrating_keys = node.key_transfers.migrating_keys
        self._flushing_slots = cluster.contents.flushing_slots
        self.workspace = Workspace(
            engine,
            DATA_GROUPS,
            node.tracking,
            self._check_script,
            self._routed,
            node.pubsub.count_receivers,
        )
        self._expirations = Expirations(engine.keyspace)
        self.reads = ShardReads(
            engine,
            cluster.state,
            self.participant,
            self.workspace,
            expirations=self._expirations,
            may_lock=self.may_lock,
            replies=cluster.sync.replies,
        )
        runner, in_place = node.scripts.runner, self.workspace.in_place
        self._delegated = DelegatedScripts(runner, in_place, self._try_to_lock)
        self._long_scripts = LongScripts(engine, self.participant)
        self.workspace.handlers[SCRIPT] = self._delegated.run
        self.workspace.handlers[RUNNING] = self._long_scripts.note_report
        self.workspace.handlers[MAY_WRITE] = self._may_write
        engine.table.flag_readers[b"cluster|transaction"] = self._read_flags
        runner.remote_kills.append(self._long_scripts.kill)
        self._guard = LockGuard(
            engine,
            cluster.redirector,
            self.participant,
            in_place,
            self._long_scripts,
            cluster.sync.replies,
        )
        self.wait_checks = self._guard.wait_checks
        self._is_guarding = False
        self._is_loaded = False
        # True while a commit may be running. A transaction may then have released its locks, but
        # still needs the temporary keys in which it has built large values.
        self._may_be_committing = False
        # The time of the last tick, or of the LockGuard's installation, in milliseconds.
        self._ticked_at = 0
        self._stalled_at = 0  # the time of the last tick that came late
        self._dialer = MigrationDialer(server, cluster.state)
        self._asked: set[ClusterNode] = set()  # nodes with a status query in flight
        self._silent_since: dict[ClusterNode, int] = {}  # or when the last warning was logged
        self._warn_once = once_per_text(server.log.warning)
        engine.keyspace.logged_states[LOG_NAME] = self
        node.loading.expired_key_checks.append(self._needs_expired_keys)
        engine.keyspace.on_unlocked_read.append(self.workspace.in_place.undo_all)
        slot_migration.slot_users.append(self.participant.is_using)
        node.replication.role.on_change.append(self._follow_role)
        server.loaded_hooks.append(self._begin)
        server.config.on_change(("cluster-transaction-chunk-size", "maxmemory"), self._configure)
        self._configure()

    def _configure(self) -> None:
        config = self.engine.config
        self.workspace.transfers.chunk_bytes = config.integer("cluster-transaction-chunk-size")
        self.workspace.max_script_bytes = self._node.scripts.runner.growth_limit

    def note_new_slots(self, slots: int) -> None:
        """Take note that the slots in a bit mask have changed their owner."""
        self.participant.note_new_slots()
        self._expirations.restart()

    def _now(self) -> int:
        return self.engine.ended_ns // 1_000_000

    def _begin(self) -> None:
        self._is_loaded = True
        self._follow_role()

    def _follow_role(self) -> None:
        participant = self.participant
        is_master = self._is_loaded and not self._node.replication.role.is_replica
        if is_master and not participant.is_active:
            participant.begin(self._now())
            for part in participant.parts.values():
                for observer in self.workspace.observers:
                    observer.inherit(part)
            self._expirations.restart()
            if participant.parts or participant.outcomes:
                self._start_guarding()
                self._server.end_idling()
        elif participant.is_active and not is_master:
            participant.end()

    # Requests from the transactions' coordinators, and from their other shards.

    def _read_flags(self, command: Command, argv: list[bytes]) -> int:
        """Return a request's flags. One that only ends a decided transaction is not a new write.

        It therefore passes the guards that stop writes, which would otherwise keep its keys locked.
        """
        if not self.participant.is_active or argv[MODE_INDEX] != MORE or len(argv) > FIRST_STEP:
            return command.flags
        part = self.participant.parts.get(argv[2])
        is_decided = part is None or part.slots or argv[ENDING_INDEX] == RELEASE
        return command.flags & ~WRITE if is_decided else command.flags

    def receive(self, link: Session, request: TransactionRequest, obstacle: bytes) -> bytes:
        """Return the encoded reply to a coordinator's request. Raises ValueError or IndexError.

        ``obstacle`` is the encoded error that explains why the requested locks are unavailable, or
        b"".
        """
        if request.ending == COMMIT and self._is_commit_delayed(request.txid):
            return COMMIT_DELAYED
        if not self._is_guarding:
            self._start_guarding()
        if link.is_proxy and may_reply_early(self.participant, request, link.id):
            link.marks.next = 0
            self._cluster.sync.replies.renew_leases()  # in time for the part's last reply
        if request.txid in self.participant.outcomes:
            self._routed.repeat_receipts(link)  # the part has committed without its coordinator
        self.workspace.use_link(link, request.room)
        self._delegated.begin_request()
        self._expirations.follow_clock()
        replies: list[bytes] = []
        locks = self._list_read_locks(request) if link.marks.next == ACCESS_READ else None
        self._may_be_committing = True
        try:
            status = self.participant.receive(request, link.id, self._now(), replies)
        finally:
            self._may_be_committing = False
        if locks is not None and covers_only_committed(self.engine, locks):
            link.marks.next = ACCESS_COMMITTED
        if status == QUEUED and (busy := self._long_scripts.find_refusal(request.locks)):
            return encode_error(busy.text)
        if status == UNAVAILABLE:
            reasons = [each for each in replies[-1:] if each.startswith(MIXED_RELEASES)]
            replies = [obstacle] if obstacle else reasons
        part = self.participant.parts.get(request.txid)
        if part is not None:
            # The time spent on the request's steps does not count as the coordinator's silence.
            part.heard = self._now()
        return encode_response(status, self.participant.token, self.read_clock(), replies)

    def _list_read_locks(self, request: TransactionRequest) -> Locks | None:
        """Return all locks of a part that a request releases unprepared, and otherwise None."""
        if request.ending != RELEASE or request.txid in self.participant.prepared:
            return None
        return self.participant.locks.held.get(request.txid, {}) | request.locks

    def answer(self, session: Session, slot: int, txid: bytes) -> str:
        """Return a transaction's state to a node that believes this node owns ``slot``.

        The session's reply is held until the replicas and disks have confirmed what it says.
        """
        machine = self._cluster.machine
        is_owner = machine.state.owners[slot] is machine.state.myself
        if (
            not is_owner
            or not self.participant.is_active
            or machine.slot_moves.withheld >> slot & 1
        ):
            return IS_ELSEWHERE
        sync = self._cluster.sync
        outcome = self.participant.outcomes.get(txid)
        offset = -1 if outcome is None else outcome.offset
        state, access = plan_status_reply(
            self.participant.answer(slot, txid),
            can_sync=sync.replies.can_sync,
            is_writable=sync.machine is not None and sync.machine.is_writable,
            is_synced=offset >= 0 and sync.replies.is_durable(offset),
            is_syncing=offset >= 0 and sync.replies.is_sync_requested(offset),
        )
        if sync.replies.syncs_each_write and sync.replies.can_sync and not access & ACCESS_DURABLE:
            # All prepares are durable, so this answer needs no later change. Waiting for one would
            # start a sync just before the next transaction needs its own.
            access = ACCESS_COMMITTED
        sync.replies.require(session, access)
        return state

    def _is_commit_delayed(self, txid: bytes) -> bool:
        part = self.participant.parts.get(txid)
        if part is None or part.link:
            return False
        return any(observer.delays_commit(part) for observer in self.workspace.observers)

    def summarize_writes(self, part: TransactionPart, limit: int) -> list[bytes]:
        """Return a part's first ``limit`` writes, each as a command's name and one key, if any."""
        writes: list[bytes] = []
        for change in part.changes:
            if change[0] not in (EFFECT, DEFERRED):
                continue
            argv = change[3:]
            command = self.engine.table.find_logged(argv)
            if isinstance(command, Command):
                name, keys = command.name.upper(), self._cluster.redirector.list_keys(command, argv)
                writes += [b"%b %b" % (name, key) for key in keys[:limit]] or [name]
            if len(writes) >= limit:
                break
        return writes[:limit]

    def session_closed(self, session: Session) -> None:
        self._guard.disconnect(session)
        if self._is_guarding:
            self.participant.disconnect(session.id)

    # Locks.

    def _try_to_lock(self, part: TransactionPart, lock: int) -> bool:
        table, locks = self.participant.locks, {lock: True}
        if lock not in table.held[part.txid] and self.has_expired_keys(locks, part.time):
            return False
        return table.acquire(part.txid, locks)

    def _start_guarding(self) -> None:
        if not self._is_guarding:
            self._is_guarding = True
            self._ticked_at = self._now()
            self.engine.guards.add(STAGE_ROUTE, self._guard.guard)
            self.engine.keyspace.pin_checks.append(self._is_pinned)
            self._server.loop.barriers.add(BARRIER_SLOT_LOCKS, self._pass_locks_on)

    def _stop_guarding(self) -> None:
        self._is_guarding = False
        self.engine.guards.remove(self._guard.guard)
        self.engine.keyspace.pin_checks.remove(self._is_pinned)
        self._server.loop.barriers.remove(BARRIER_SLOT_LOCKS)

    def _is_pinned(self, key: bytes) -> bool:
        if self._may_be_committing and key.startswith(STAGED_PREFIX):
            return True
        writer = self.workspace.in_place.writer
        return bool(self.participant.locks.find_key_holder(key, True, writer))

    def _pass_locks_on(self) -> None:
        """Resume the requests and transactions for which slots have become free."""
        if not self._guard.is_due or self.engine.suspension.is_active:
            return
        self._note_commit_offsets()
        self._guard.resume()
        for part in self.participant.grant():
            self._note_queue_wait(part)
            push(self.engine.sessions[part.link], b"%b%b\r\n" % (GRANTED, part.txid))

    def _note_commit_offsets(self) -> None:
        """Give the new outcomes their offset. No command runs, so their commits are in the log."""
        outcomes = self.participant.outcomes
        for txid in reversed(outcomes):
            outcome = outcomes[txid]
            if outcome.offset >= 0:
                break
            outcome.offset = self._cluster.sync.replies.written

    def _note_queue_wait(self, part: TransactionPart) -> None:
        """Record the wait of a transaction whose turn has come. With one lock, name its slot."""
        locks, now_ns = list(self.participant.locks.waiting[part.txid].locks), self.engine.ended_ns
        slot = find_lock_slot(locks[0]) if len(locks) == 1 else -1
        self.engine.times.note_lock_wait(now_ns - part.since * 1_000_000, now_ns, slot)

    # Periodic work.

    def tick(self, now_ns: int) -> None:
        participant = self.participant
        if participant.is_active and self.may_log():
            self.workspace.transfers.delete_leftovers()
        if not self._is_guarding:
            return
        now = now_ns // 1_000_000
        # After a slow command, coordinators may seem silent only because their requests are still
        # unread.
        if now - self._ticked_at > STALL_MS:
            self._stalled_at = now
        self._ticked_at = now
        participant.tick(now)
        if participant.is_active and self._cluster.machine.slot_moves.all:
            self._confirm_outcomes(self._cluster.machine.slot_moves.leaving)
        self._guard.tick()
        self._pass_locks_on()
        is_needed = participant.is_active and (participant.parts or participant.outcomes)
        if not is_needed and not self._guard.waiting and not self._guard.turns:
            self._stop_guarding()

    def _confirm_outcomes(self, leaving: int) -> None:
        """Ask about the outcomes that keep these slots, as bits, from moving.

        The slots take no transactions meanwhile, so they should not wait for a router to ask.
        """
        questions: list[tuple[int, bytes]] = []
        for txid, outcome in self.participant.outcomes.items():
            if outcome.is_needed and leaving >> outcome.slots[0] & 1:
                questions += [(slot, txid) for slot in outcome.slots]
        self.ask(questions)

    def idle_time(self) -> float:
        if not self._is_guarding:
            return MAX_IDLE_SECONDS
        guard = self._guard
        if guard.waiting or guard.turns or self._cluster.machine.slot_moves.any_in_progress:
            return 0.0
        return self.participant.idle_time(self._now()) / 1000

    # The driver interface, which :class:`Participant` calls.

    def may_lock(self, locks: Locks) -> bool:
        state = self._state
        leaving = self._cluster.machine.slot_moves.leaving if self._moves else 0
        is_shrinking = len(self._migrating_keys) > 0 or len(self._flushing_slots) > 0
        shrinking = self._slot_migration.list_shrinking_slots() if is_shrinking else []
        return state.up and owns_all(state, locks, leaving, shrinking)

    def read_clock(self) -> int:
        return self._keyspace.now

    def has_expired_keys(self, locks: Locks, time: int) -> bool:
        return self._expirations.has_any_after(locks, time)

    def may_log(self) -> bool:
        is_serving = self._cluster.sync.availability.state in (SyncState.OFF, SyncState.SERVING)
        return is_serving and self.engine.keyspace.expiring

    def may_finish(self) -> bool:
        if self._node.pause.is_frozen or self.engine.guards.has_stage(STAGE_SHUTDOWN):
            return False
        state = self._cluster.sync.availability.state
        serves_reads = state in (SyncState.OFF, SyncState.SERVING, SyncState.READ_ONLY)
        return serves_reads and not self.engine.keyspace.expiry_inhibitors & LOADING_DATA

    def check_commands(self, part: TransactionPart) -> bool:
        for change in part.changes:
            if change[0] not in (EFFECT, DEFERRED):
                continue
            if not isinstance(self.engine.table.find_logged(change[3:]), Command):
                self._warn_once(
                    "A prepared transaction needs the unknown command "
                    f"{change[3].decode(errors='backslashreplace')}. Its keys stay locked until "
                    "this node is restarted with the module that has this command."
                )
                return False
        return True

    def execute(
        self, part: TransactionPart, steps: list[tuple[bytes, list[bytes]]], replies: list[bytes]
    ) -> bool:
        if steps[0][0] == SLOT_COUNT:
            if int(steps.pop(0)[1][0]) != self._state.myself.slot_count:
                return False
        try:
            self.workspace.execute(part, steps, replies)
        except TransferFailed:
            return False
        return True

    def end_steps(self, part: TransactionPart) -> None:
        self.workspace.end_steps(part)

    def prepare(self, part: TransactionPart) -> None:
        if self._routed.prepare(part.txid, list_publications(part, self._node.pubsub)):
            part.needs_commit = True

    def commit(
        self, part: TransactionPart, make_entry: Callable[[list[bytes]], bytes]
    ) -> list[bytes]:
        self._guard.is_due = True
        if part.slots:
            self._routed.finish(part.txid, True)
        is_safe = part.slots and (part.needs_sync or self._cluster.sync.replies.syncs_each_write)
        if not is_safe and self.engine.marks_replies:
            note_writes(self.engine, self._cluster.redirector, part)
        return self.workspace.commit(part, make_entry)

    def discard(self, part: TransactionPart) -> None:
        if part.slots:
            self._routed.finish(part.txid, False if self.participant.is_active else None)
        self.workspace.in_place.undo(part.txid)
        self.workspace.transfers.discard(part)
        for observer in self.workspace.observers:
            observer.discard(part)
        self._guard.is_due = True

    def append(self, entry: bytes) -> None:
        self.engine.propagation.log_entry(LOG_NAME, entry)

    def is_silent(self, link: int) -> bool:
        silence = self.engine.keyspace.now - self.engine.sessions[link].last_read_ms
        return silence >= COORDINATOR_TIMEOUT_MS and self._ticked_at - self._stalled_at >= STALL_MS

    def ask(self, questions: list[tuple[int, bytes]]) -> None:
        by_owner: dict[ClusterNode, list[tuple[int, bytes]]] = {}
        for slot, txid in questions:
            owner = self._state.owners[slot]
            if owner is not None and owner not in self._asked:
                by_owner.setdefault(owner, []).append((slot, txid))
        for owner, asked in by_owner.items():
            if self.spawn(self._ask, owner, asked[:MAX_QUESTIONS]):
                self._asked.add(owner)

    async def _ask(self, node: ClusterNode, questions: list[tuple[int, bytes]]) -> None:
        words = [word for slot, txid in questions for word in (b"%d" % slot, txid)]
        request = encode_request([b"CLUSTER", b"TRANSACTION_STATUS", *words])
        # The node may be slow, or dead. A successor is asked without waiting for this call.
        try:
            states: object = await self._dialer.call(node, request, "other shard")
        except Rejected as error:
            states = error
        await wait_for_script(self.engine)
        self._asked.remove(node)
        if not isinstance(states, list):
            self._warn_of_silence(node, str(states).rstrip("."))
            return
        self._silent_since.pop(node, None)
        self.engine.refresh()
        self.workspace.use_link(None)
        self._may_be_committing = True
        try:
            for (slot, txid), state in zip(questions, states, strict=False):
                if state == IS_ABSENT or not self._is_commit_delayed(txid):
                    self.participant.learn(slot, txid, state, self._now())
        finally:
            self._may_be_committing = False
        self._pass_locks_on()

    def _warn_of_silence(self, node: ClusterNode, reason: str) -> None:
        """Warn now and then of a node that stays silent for longer than a restart takes."""
        now = self._now()
        if now - self._silent_since.setdefault(node, now) >= SILENCE_WARNING_MS:
            self._silent_since[node] = now
            self._server.log.warning(
                f"Node {node.name} has not said how its transactions ended: {reason}. "
                "Their slots stay locked until it or its successor does. This node logs "
                "in with masteruser and masterauth."
            )

    def _check_script(self, command: Command, argv: list[bytes]) -> Reply:
        """Return the source of the script that a request calls, and Lua's memory limit.

        Raises ReplyError.
        """
        if command.traits & traits.RUNS_FUNCTION:
            source = self._node.functions.find_source(argv[1])
        else:
            is_digest = command.traits & traits.RUNS_DIGEST != 0
            source = self._node.scripts.find_source(argv[1], is_digest)
        return [source, self._node.scripts.runner.memory_limit]

    def _may_write(self, part: TransactionPart, session: Session, argv: list[bytes]) -> Reply:
        command = self.engine.table.find_logged(argv)
        return int(type(command) is not Command or self.engine.table.may_write(command, argv))

    # The LoggedState interface. A master that reloads its data (DEBUG RELOAD) keeps its
    # transactions.

    def _needs_expired_keys(self, aux: dict[bytes, bytes]) -> bool:
        """Return whether expired keys must be loaded from a snapshot, since they may be locked.

        Locked keys expire only after their transaction has committed.
        """
        return PREPARE_RECORD in aux.get(LOG_NAME, b"") or bool(self.participant.parts)

    def dump(self) -> bytes:
        return self.participant.dump()

    def restore(self, entry: bytes) -> None:
        if not self.participant.is_active:
            self.participant.clear()
            self.replay(entry)

    def replay(self, entry: bytes) -> None:
        try:
            if not self.participant.is_active:
                self.participant.replay(entry, self.engine.clock.monotonic_ns() // 1_000_000)
        except ValueError as error:
            self._server.log.warning(f"A logged transaction is malformed, and is ignored: {error}")

    # INFO.

    def describe_in_doubt(self) -> list[tuple[str, object]]:
        """Return the fields of CLUSTER INFO about transactions in doubt."""
        parts = self.participant.list_in_doubt(self._now())
        slots = sorted({slot for part in parts for slot in part.unknown})
        return [
            ("cluster_in_doubt_transactions", len(parts)),
            ("cluster_in_doubt_awaited_slots", ",".join(map(str, slots))),
        ]

    def sections(self) -> Sequence[Section]:
        return (Section("Cluster", self._collect),)

    def _collect(self) -> Fields:
        participant = self.participant
        parts = participant.parts.values()
        outcomes = participant.outcomes.values()
        size = participant.retained + self.workspace.in_place.measure()
        size += self.workspace.transfers.measure()
        return [
            ("cluster_transactions_open", sum(not part.slots for part in parts)),
            ("cluster_transactions_writing", sum(bool(part.changes) for part in parts)),
            ("cluster_transactions_busy", len(self._long_scripts.list_busy())),
            ("cluster_transactions_prepared", len(participant.prepared)),
            ("cluster_transactions_outcomes", len(participant.outcomes)),
            ("cluster_transactions_decisions", sum(each.is_needed for each in outcomes)),
            ("cluster_transactions_bytes", size + sum(part.size for part in parts)),
            ("cluster_transactions_committed", participant.committed),
            ("cluster_transactions_aborted", participant.aborted),
            ("cluster_transactions_resolved", participant.resolved),
        ]

    def reset_statistics(self) -> None:
        participant = self.participant
        participant.committed = participant.aborted = participant.resolved = 0
