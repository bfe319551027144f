"""MIGRATE: moves keys to another server without blocking this one.

Redis serves no clients until the target has replied. Here only the client that sent MIGRATE waits,
while a task exchanges data with the target (:mod:`.transfer` implements the protocol). To all
clients, a migration looks like one atomic step at the moment when it ends:

- While keys are being moved, a guard postpones every request that accesses one of them, even to
  read, and EXEC of a transaction with such a request. It also postpones commands that affect all
  keys (FLUSHALL, FLUSHDB, SWAPDB) and SHUTDOWN. Postponed requests are executed afterwards, in
  order, and pass all checks again. Without a migration there is no guard.
- A key that expires or is evicted in the meantime is deleted here, and its deletion is logged. Its
  copy at the target remains. At the end, a key is deleted only if the target has confirmed it and
  it still has the value that was sent. In a managed cluster, the keys of a migrating slot neither
  expire nor are evicted while they are being sent.
- The deletions are logged as one DEL. While clients are paused for a failover, the data must not
  change, so the end of the migration is postponed as well.
- A server that becomes a replica in the meantime deletes nothing, since only its master may change
  its data. The client receives the READONLY error.
- If the client disconnects, the migration continues, as in Redis.

Most migrations move a few small keys to a target that replies at once. If there is a cached
connection to the target, such a migration completes within the command itself: the keys are sent,
and the server waits for the reply for at most INLINE_TIMEOUT_MS. If there is no reply by then, a
task takes over.

With synchronous replication, keys are sent only once their values are committed. If another node
has replaced this master in the meantime, the keys are not deleted.

In a transaction nothing can be postponed. There MIGRATE blocks the server, for at most its timeout
in each step. (``migrateCommand`` in Redis's cluster.c.)
"""

from __future__ import annotations

import errno
import os
import select
import traceback
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

import trio

from sentrio.node.acl.users import DEFAULT
from sentrio.node.client import blocking
from sentrio.node.client.address import BoundAddress
from sentrio.node.client.connection import log_in
from sentrio.node.client.errors import InvalidReply, Unreachable
from sentrio.node.client.login import Credentials, Steps, plan_login
from sentrio.node.config.syntax import decode
from sentrio.node.config.syntax import encode as encode_text
from sentrio.node.engine.arguments import SYNTAX_ERROR, integer
from sentrio.node.engine.command import Command, Group, KeySpec, key
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.guards import STAGE_MIGRATION
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.session import Session
from sentrio.node.key_transfer.transfer import KeyTransfer, find_existing
from sentrio.node.keyspace.database import CLIENTS_PAUSED, REPLICA_ROLE, Database
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import NO_REPLY, OK, Error, Reply, ReplyError, Status
from sentrio.node.replication.replica_restrictions import READ_ONLY
from sentrio.node.replication.sync.confirmation import await_commit
from sentrio.node.server.waiting import wait_for_script

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.replication.sync.component import SyncReplication
    from sentrio.node.server.server import Server

GROUP: Final = Group("generic")

NO_KEY: Final = Status(b"NOKEY")
MISPLACED_KEY: Final = (
    b"ERR When using MIGRATE KEYS option, the key argument must be set to the empty string"
)
CONNECT_FAILED: Final = Error(b"IOERR error or timeout connecting to the client")
WRITE_FAILED: Final = Error(b"IOERR error or timeout writing to target instance")
READ_FAILED: Final = Error(b"IOERR error or timeout reading to target instance")
INTERNAL_ERROR: Final = Error(refusals.INTERNAL_ERROR % b"migrate")
NOT_COMMITTED: Final = Error(
    b"TRYAGAIN The keys stay here, because this master cannot commit. See sync_state in INFO."
)

DEFAULT_TIMEOUT_MS: Final = 1000  # used if the given timeout is not positive
# If the unanswered requests exceed this size, a migration waits for replies before it sends more.
MAX_IN_FLIGHT_BYTES: Final = 1 << 20
# The maximum size of one write to the target. MIGRATE's timeout applies to each write.
WRITE_CHUNK_BYTES: Final = 64 * 1024
READ_CHUNK_BYTES: Final = 64 * 1024

# The minimum timeout for a commit under synchronous replication. The commit may have to wait until
# an unresponsive replica is removed from the in-sync set.
MIN_COMMIT_TIMEOUT_SECONDS: Final = 3.0

# How long the server may block while it waits for the target's reply, in milliseconds.
INLINE_TIMEOUT_MS: Final = 2

# Results of `TargetConnection.exchange_inline`: all requests have been answered, replies are
# missing, or the connection is broken.
ANSWERED: Final = 0
UNANSWERED: Final = 1
LOST: Final = 2

# Idle connections are cached for the next migration to the same target.
CONNECTION_TTL_SECONDS: Final = 10.0
MAX_IDLE_CONNECTIONS: Final = 64

# Commands that affect all keys, or shut down the server.
GLOBAL_COMMANDS: Final = frozenset((b"flushall", b"flushdb", b"swapdb", b"shutdown"))
# The options that log in to the target, with the number of their arguments.
AUTH_OPTIONS: Final = {b"auth": 1, b"auth2": 2}


class TransferLog(Protocol):
    """Records in the replicated log which keys may have a copy at a target."""

    def is_logged(self, transfer: KeyTransfer) -> bool:
        """Return whether :meth:`begin` must be called and committed before any key is sent."""

    def begin(self, transfer: KeyTransfer) -> None:
        """Record that keys are about to be sent, and will then be deleted on this server."""

    def end(self, transfer: KeyTransfer) -> None:
        """Record that a transfer has ended, and that the moved keys have been deleted locally."""


class TargetError(Exception):
    """The connection to the target is unusable.

    ``final`` is true if a retry would not help. ``reply`` is the error for the client if the
    migration is not retried.
    """

    def __init__(self, reply: Error, *, final: bool) -> None:
        super().__init__(reply.text)
        self.reply = reply
        self.final = final


Target = tuple[str, int, str]  # the host, the port, and the secret that both sides have proved


class TargetConnection:
    """A connection to the target of a migration.

    ``selected`` is its current database, or -1 if that is unknown. ``valkey`` is true if the target
    is known to read Valkey's payloads. ``timeout`` (seconds) applies to each read and write.
    ``is_fast`` is true while the target replies within ``INLINE_TIMEOUT_MS``, so that
    :meth:`exchange_inline` is worth trying.
    """

    __slots__ = (
        "address",
        "stream",
        "timeout",
        "selected",
        "valkey",
        "last_used",
        "pollable",
        "is_fast",
        "_poll",
        "_fd",
    )

    def __init__(self, address: Target, stream: trio.abc.Stream, timeout: float) -> None:
        self.address = address
        self.stream = stream
        self.timeout = timeout
        self.selected = -1
        self.valkey = False
        self.last_used = 0.0  # trio's clock, in seconds
        self._fd = -1
        if isinstance(stream, trio.SocketStream):
            self._fd = stream.socket.fileno()
            self._poll = select.poll()
            self._poll.register(self._fd, select.POLLIN)
        self.pollable = self._fd >= 0
        self.is_fast = self.pollable

    def exchange_inline(self, transfer: KeyTransfer, unsent: list[bytes]) -> int:
        """Send a batch and briefly wait for its replies. Return ANSWERED, UNANSWERED or LOST.

        ``unsent`` receives the part of the batch that could not be sent.
        """
        try:
            unsent += transfer.next_batch()
            while unsent:
                sent = os.write(self._fd, unsent[0])
                unsent[0] = unsent[0][sent:]
                if unsent[0]:
                    return UNANSWERED
                del unsent[0]
            while transfer.sent and not transfer.complete:
                if not self._poll.poll(INLINE_TIMEOUT_MS):
                    self.is_fast = False
                    return UNANSWERED
                data = os.read(self._fd, READ_CHUNK_BYTES)
                if not data:
                    return LOST
                transfer.receive(data)
        except BlockingIOError:
            return UNANSWERED
        except OSError:
            return LOST
        return ANSWERED if transfer.complete else UNANSWERED

    async def send(self, chunk: bytes) -> None:
        """Send ``chunk``. Raises TargetError."""
        for part in _split(chunk):
            try:
                with trio.fail_after(self.timeout):
                    await self.stream.send_all(part)
            except trio.TooSlowError:
                raise TargetError(WRITE_FAILED, final=True) from None
            except trio.BrokenResourceError, trio.ClosedResourceError:
                raise TargetError(WRITE_FAILED, final=False) from None

    async def receive(self) -> bytes:
        """Return the next bytes from the target. Raises TargetError."""
        try:
            with trio.fail_after(self.timeout):
                data = await self.stream.receive_some(READ_CHUNK_BYTES)
        except trio.TooSlowError:
            raise TargetError(READ_FAILED, final=True) from None
        except trio.BrokenResourceError, trio.ClosedResourceError:
            raise TargetError(READ_FAILED, final=False) from None
        if not data:
            raise TargetError(READ_FAILED, final=False)
        return bytes(data)


class MigrateOptions:
    """The parsed arguments of MIGRATE. The constructor raises ReplyError if they are invalid."""

    __slots__ = (
        "host",
        "port",
        "timeout",
        "target_db",
        "copy",
        "replace",
        "credentials",
        "secret",
        "names",
    )

    def __init__(self, argv: list[bytes]) -> None:
        self.copy = False
        self.replace = False
        self.credentials: list[bytes] = []
        self.secret = ""  # the cluster secret, if it takes the place of `credentials`
        self.names = [argv[3]]
        args = ArgumentCursor(argv, 6)
        while args.remaining():
            option = args.take_keyword()
            if option == b"copy":
                self.copy = True
            elif option == b"replace":
                self.replace = True
            elif option in AUTH_OPTIONS:
                self.credentials = args.take_many(AUTH_OPTIONS[option])
            elif option == b"keys":
                if argv[3]:
                    raise ReplyError(MISPLACED_KEY)
                self.names = args.take_rest()
            else:
                raise ReplyError(SYNTAX_ERROR)
        timeout = integer(argv[5])
        self.target_db = integer(argv[4])
        self.timeout = (timeout if timeout > 0 else DEFAULT_TIMEOUT_MS) / 1000
        self.host = argv[1].decode(errors="surrogateescape")
        self.port = int(argv[2]) if argv[2].isdigit() and len(argv[2]) < 6 else 0


def find_keys(argv: Sequence[bytes]) -> list[tuple[int, tuple[str, ...]]]:
    """Return the positions of MIGRATE's keys: the third argument, or all after KEYS.

    Raises ValueError if there are both.
    """
    flags = ("RW", "access", "delete")
    args = ArgumentCursor(list(argv), 6)
    while args.remaining():
        option = args.take_keyword()
        if option == b"keys" and args.remaining():
            if argv[3]:
                raise ValueError("more than one argument for the keys")
            return [(position, flags) for position in range(args.position, len(argv))]
        args.skip(AUTH_OPTIONS.get(option, 0))
    return [(3, flags)]


class MigrateJob:
    """A migration in progress.

    ``wait`` is the record of the blocked client, or None if there is no client or it has
    disconnected. ``on_end`` is called with the reply. ``connection`` is the connection on which the
    migration has begun, if any, and ``unsent`` holds the bytes that must be sent on it first.
    ``attempts_left`` counts the remaining attempts, including the current one.
    """

    __slots__ = (
        "options",
        "transfer",
        "wait",
        "on_end",
        "reply",
        "connection",
        "unsent",
        "attempts_left",
        "in_sync",
    )

    def __init__(
        self,
        options: MigrateOptions,
        transfer: KeyTransfer,
        wait: Wait | None = None,
        on_end: Callable[[Reply], None] | None = None,
    ) -> None:
        self.options = options
        self.transfer = transfer
        self.wait = wait
        self.on_end = on_end
        self.reply: Reply = INTERNAL_ERROR
        self.connection: TargetConnection | None = None
        self.unsent: list[bytes] = []
        self.attempts_left = 2
        # This master's in-sync set when the job began, or None without synchronous replication. If
        # `SyncReplication.in_sync` is a different object later, another node has replaced this
        # master in the meantime.
        self.in_sync: object = None
        if wait is not None:
            wait.unblockable = False
            wait.on_end = self.forget_client

    def forget_client(self, wait: Wait) -> None:
        """Drop the reference to the client when its wait ends."""
        self.wait = None


class KeyTransfers(Component):
    """The MIGRATE command and the migrations in progress.

    ``asking`` is true in cluster mode, where the target imports the slot and needs RESTORE-ASKING.
    """

    def __init__(self, server: Server, sync: SyncReplication) -> None:
        super().__init__(server.engine)
        self.transfer_logs: list[TransferLog] = []
        self._sync = sync
        self._network = server.tls.to_nodes
        self._loop = server.loop
        self._log = server.log
        self.asking = server.config.boolean("cluster-enabled")
        self._nursery: trio.Nursery | None = None
        self._jobs: dict[MigrateJob, None] = {}
        # Migrations that cannot finish until the current client pause ends.
        self._paused_jobs: list[MigrateJob] = []
        self.migrating_keys: dict[bytes, None] = {}  # keys being moved, in any database
        # The cached connections, by the target's address.
        self._idle: dict[Target, list[TargetConnection]] = {}
        self._idle_count = 0

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def sections(self) -> Sequence[Section]:
        return (Section("Stats", self._collect),)

    def _collect(self) -> Fields:
        return [("migrate_cached_sockets", self._idle_count)]

    # Queries by other components.

    @property
    def busy(self) -> bool:
        """True while any migration is in progress."""
        return bool(self._jobs)

    def is_key_migrating(self, name: bytes) -> bool:
        """Return whether a key of this name is being moved, in any database.

        The key stays on this server until the migration ends.
        """
        return name in self.migrating_keys

    # The MIGRATE command.

    @GROUP.command(
        "migrate",
        -6,
        "write",
        keys=[
            key("RW access delete", 3),
            KeySpec("RW access delete incomplete", keyword=b"KEYS", start=-2, last=-1),
        ],
        key_finder=find_keys,
        across_shards="migrate",
        categories="dangerous",
        since="2.6.0",
        complexity="O(N) for each key, N being the size of its value, on both servers",
        summary="Atomically transfers keys to another server.",
        syntax='host port <key#0 | ""> destination-db timeout [COPY]@3.0.0 [REPLACE]@3.0.0 '
        "authentication=[AUTH@4.0.7 password | AUTH2@6.0.0 username password] "
        "[KEYS@3.0.6 key#1 [key#1 ...]]",
        history=[
            ("3.0.0", "Added the options `COPY` and `REPLACE`."),
            ("3.0.6", "Added the option `KEYS`."),
            ("4.0.7", "Added the option `AUTH`."),
            ("6.0.0", "Added the option `AUTH2`."),
        ],
        tips=["nondeterministic_output"],
    )
    def migrate(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return OK when all existing keys are at the target, or NOKEY if none exists."""
        options = MigrateOptions(argv)
        if self.engine.cluster is not None:
            options.host, options.port = self.engine.cluster.find_address(
                ctx, options.host, options.port
            )
        names = find_existing(ctx.db, options.names)
        if not names:
            return NO_KEY
        transfer = self._make_transfer(ctx.db, names, options)
        if ctx.deny_blocking or self._nursery is None:
            if not options.copy and any(log.is_logged(transfer) for log in self.transfer_logs):
                raise ReplyError(refusals.MIGRATE_IN_TRANSACTION)
            return self._finish_inline(
                ctx, options, transfer, self._transfer_blocking(options, transfer)
            )
        connection = self._take_idle(options) if self._sync.in_sync is None else None
        unsent: list[bytes] = []
        outcome = UNANSWERED
        if connection is not None:
            transfer.begin(connection.selected, connection.valkey)
            if connection.is_fast:
                outcome = connection.exchange_inline(transfer, unsent)
                if outcome == ANSWERED:
                    return self._finish_inline(
                        ctx, options, transfer, self._end_exchange(connection, transfer)
                    )
        job = MigrateJob(options, transfer, self.engine.blocking.wait(ctx, argv, 0, NO_REPLY))
        if outcome == UNANSWERED:
            job.connection = connection
            job.unsent = unsent
        elif connection is not None:
            self._close_soon(connection)
            job.attempts_left -= 1
            if transfer.answered or transfer.error is not None:
                job.attempts_left = 0
        self._begin(job)
        return NO_REPLY

    def move(self, db: Database, argv: list[bytes], on_end: Callable[[Reply], None]) -> bool:
        """Start a MIGRATE of keys in ``db`` on behalf of the server itself, without a client.

        ``on_end`` is called with the reply when the keys have moved, before postponed requests are
        executed. Return False if none of the keys exists, or if this component's task is not
        running.
        """
        options = MigrateOptions(argv)
        names = find_existing(db, options.names)
        if not names or self._nursery is None:
            return False
        self._begin(MigrateJob(options, self._make_transfer(db, names, options), on_end=on_end))
        return True

    def _make_transfer(
        self, db: Database, names: list[bytes], options: MigrateOptions
    ) -> KeyTransfer:
        *user, password = options.credentials or [b""]
        if user in ([], [DEFAULT]) and self.engine.users.operator.accepts(password):
            options.secret, options.credentials = decode(password), []
        return KeyTransfer(
            db,
            names,
            options.target_db,
            credentials=options.credentials,
            replace=options.replace,
            asking=self.asking,
        )

    def _begin(self, job: MigrateJob) -> None:
        """Start the task of a migration, and postpone requests for its keys from now on."""
        if not self._jobs:
            self.engine.guards.add(STAGE_MIGRATION, self.guard)
            self._loop.urgent.add(self)
        self._jobs[job] = None
        job.in_sync = self._sync.in_sync
        for name in job.transfer.keys:
            self.migrating_keys[name] = None
        assert self._nursery is not None
        self._nursery.start_soon(self._run_job, job)

    def _finish_inline(
        self, ctx: Session, options: MigrateOptions, transfer: KeyTransfer, reply: Reply
    ) -> Reply:
        """Delete the moved keys of a migration that ended within its command. Return ``reply``.

        Raises ReplyError if the reply is an error.
        """
        moved = [] if options.copy else transfer.remove_moved()
        if moved:
            ctx.propagate([b"DEL", *moved])
        if type(reply) is Error:
            raise ReplyError(reply.text)
        return reply

    # Postponing requests for keys that are being moved.

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone requests that access keys being moved, unless the client cannot wait."""
        return self.engine.blocking.postpone_if(session, command, argv, self._touches)

    def _touches(self, command: Command, argv: list[bytes]) -> bool:
        if command.name in GLOBAL_COMMANDS:
            return True
        try:
            positions = command.key_positions(argv)
        except ValueError:
            return False  # the command's handler will reject the invalid arguments
        return any(argv[at] in self.migrating_keys for at in positions)

    # The end of a migration.

    def _finish_job(self, job: MigrateJob) -> None:
        """Delete the moved keys, reply to the client, and resume postponed requests.

        During a client pause, the job is only queued, and :meth:`tick` finishes it later.
        """
        engine = self.engine
        inhibitors = engine.keyspace.expiry_inhibitors
        if inhibitors & CLIENTS_PAUSED:
            self._paused_jobs.append(job)
            return
        engine.refresh()
        reply = job.reply
        if not job.options.copy and inhibitors & REPLICA_ROLE:
            reply = READ_ONLY
        elif self._is_deposed(job):
            reply = NOT_COMMITTED
        else:
            moved = [] if job.options.copy else job.transfer.remove_moved()
            if moved:
                engine.propagation.log_background(job.transfer.db, [b"DEL", *moved])
        for log in self.transfer_logs:
            log.end(job.transfer)
        del self._jobs[job]
        for name in job.transfer.keys:
            self.migrating_keys.pop(name, None)
        if not self._jobs:
            engine.guards.remove(self.guard)
            self._loop.urgent.discard(self)
        if job.wait is not None:
            engine.blocking.finish(job.wait, reply)
        if job.on_end is not None:
            job.on_end(reply)
        engine.blocking.resume_postponed()

    def _is_deposed(self, job: MigrateJob) -> bool:
        sync = self._sync
        return job.in_sync is not None and sync.is_enabled and job.in_sync is not sync.in_sync

    def tick(self, now_ns: int) -> None:
        jobs = self._paused_jobs
        if jobs and not self.engine.keyspace.expiry_inhibitors & CLIENTS_PAUSED:
            self._paused_jobs = []
            for job in jobs:
                self._finish_job(job)
        if self._idle:
            self._close_idle(trio.current_time() - CONNECTION_TTL_SECONDS)

    def idle_time(self) -> float:
        return MAX_IDLE_SECONDS

    # The exchange with the target.

    async def run(self) -> None:
        """Run the migrations' tasks."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    async def _run_job(self, job: MigrateJob) -> None:
        """Run a migration from connecting to its end."""
        try:
            job.reply = await self._transfer(job)
        except Exception:
            self.engine.statistics.unexpected += 1
            self._log.unexpected_error("a migration", traceback.format_exc())
        await wait_for_script(self.engine)
        self._finish_job(job)

    async def _transfer(self, job: MigrateJob) -> Reply:
        """Send all keys and read the replies. Return the client's reply.

        A cached connection may have been closed by the target long ago. So if a connection breaks
        before the target has answered for any key, there is a second attempt.
        """
        options = job.options
        transfer = job.transfer
        if job.in_sync is not None:
            if not await self._commit(job):
                return NOT_COMMITTED
            job.connection = self._take_idle(options)
            if job.connection is not None:
                transfer.begin(job.connection.selected, job.connection.valkey)
        reply = READ_FAILED
        while job.attempts_left:
            connection = job.connection
            job.connection = None
            if connection is None:
                try:
                    connection = await self._connect(options)
                except TargetError as error:
                    return error.reply
                transfer.begin(-1)
            try:
                await self._exchange(connection, job)
            except TargetError as error:
                await trio.aclose_forcefully(connection.stream)
                transfer.is_uncertain = True
                job.attempts_left -= 1
                job.unsent = []
                reply = error.reply
                if error.final or transfer.answered or transfer.error is not None:
                    break
            except BaseException:
                await trio.aclose_forcefully(connection.stream)
                raise
            else:
                return self._end_exchange(connection, transfer)
        return reply if transfer.error is None else _target_error(transfer.error)

    async def _commit(self, job: MigrateJob) -> bool:
        """Log the start of the transfer, and wait until all changes so far are committed.

        Return False after a timeout, or if another node has replaced this master.
        """
        await wait_for_script(self.engine)
        if self._is_deposed(job):
            return False
        for log in () if job.options.copy else self.transfer_logs:
            log.begin(job.transfer)
        with trio.move_on_after(max(job.options.timeout, MIN_COMMIT_TIMEOUT_SECONDS)):
            return await await_commit(self._sync)
        return False

    def _end_exchange(self, connection: TargetConnection, transfer: KeyTransfer) -> Reply:
        """Cache the connection after all requests have been answered. Return the client's reply."""
        connection.selected = transfer.target_db if transfer.error is None else -1
        connection.valkey = transfer.valkey
        self._release(connection)
        return OK if transfer.error is None else _target_error(transfer.error)

    async def _exchange(self, connection: TargetConnection, job: MigrateJob) -> None:
        """Send all keys and read all replies on ``connection``. Raises TargetError."""
        transfer = job.transfer
        for chunk in job.unsent:
            await connection.send(chunk)
        while not transfer.complete:
            await self._send(connection, transfer)
            began = trio.current_time()
            # If the target rejects a payload's format (Redis's or Valkey's), the outer loop repeats
            # and resends the key in the other format.
            while transfer.sent and not transfer.complete:
                await self._receive(connection, transfer)
            connection.is_fast = (
                connection.pollable and trio.current_time() - began < INLINE_TIMEOUT_MS / 1000
            )

    async def _send(self, connection: TargetConnection, transfer: KeyTransfer) -> None:
        """Send all keys that have not been sent. Raises TargetError."""
        engine = self.engine
        keyspace = engine.keyspace
        while not transfer.sent:
            await wait_for_script(engine)
            if keyspace.expiry_inhibitors & REPLICA_ROLE:
                # This node is now a replica. Its master could change a value during serialization.
                raise TargetError(READ_ONLY, final=True)
            engine.refresh()
            chunks = transfer.next_batch()
            if not chunks:
                await trio.lowlevel.checkpoint()
            for chunk in chunks:
                await connection.send(chunk)
            while transfer.in_flight > MAX_IN_FLIGHT_BYTES:
                await self._receive(connection, transfer)

    async def _receive(self, connection: TargetConnection, transfer: KeyTransfer) -> None:
        data = await connection.receive()
        try:
            transfer.receive(data)
        except InvalidReply:
            raise TargetError(READ_FAILED, final=True) from None

    # Connections.

    def _take_idle(self, options: MigrateOptions) -> TargetConnection | None:
        """Return an idle connection to the target, or None."""
        idle = self._idle.get((options.host, options.port, options.secret))
        if not idle:
            return None
        self._idle_count -= 1
        connection = idle.pop()
        connection.timeout = options.timeout
        return connection

    async def _connect(self, options: MigrateOptions) -> TargetConnection:
        """Open a connection. Raises TargetError."""
        try:
            with trio.fail_after(options.timeout):
                stream = await self._network.connect(options.host, options.port)
        except (OSError, trio.TooSlowError) as error:
            raise TargetError(_connect_error(error), final=True) from None
        try:
            with trio.fail_after(options.timeout):
                await log_in(stream, self._plan_login(options))
        except (OSError, trio.TooSlowError, trio.BrokenResourceError) as error:
            await trio.aclose_forcefully(stream)
            raise TargetError(_login_error(error), final=True) from None
        target = options.host, options.port, options.secret
        return TargetConnection(target, stream, options.timeout)

    def _plan_login(self, options: MigrateOptions) -> Steps:
        """Return the steps that prove the cluster secret. Without it, there are none."""
        cluster = self.engine.cluster
        node_id = cluster.find_node_id(options.host, options.port) if cluster else ""
        address = BoundAddress(options.host, options.port, node_id)
        return plan_login(address, Credentials(secret=options.secret))

    def _release(self, connection: TargetConnection) -> None:
        if self._idle_count >= MAX_IDLE_CONNECTIONS:
            self._close_soon(connection)
            return
        connection.last_used = trio.current_time()
        self._idle.setdefault(connection.address, []).append(connection)
        self._idle_count += 1

    def _close_soon(self, connection: TargetConnection) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(trio.aclose_forcefully, connection.stream)

    def _close_idle(self, until: float) -> None:
        """Close the connections that were last used at ``until`` or before (trio's clock)."""
        for address, connections in list(self._idle.items()):
            kept = [connection for connection in connections if connection.last_used > until]
            for connection in connections:
                if connection.last_used <= until:
                    self._idle_count -= 1
                    self._close_soon(connection)
            if kept:
                self._idle[address] = kept
            else:
                del self._idle[address]

    # The blocking variant of MIGRATE, which is used inside transactions.

    def _transfer_blocking(self, options: MigrateOptions, transfer: KeyTransfer) -> Reply:
        """Send all keys on a new connection while the server blocks. Return the client's reply."""
        try:
            sock = self._network.connect_blocking(options.host, options.port, options.timeout)
        except OSError as error:
            return _connect_error(error)
        reply: Reply = OK
        failed = WRITE_FAILED
        with sock:
            try:
                blocking.log_in(sock, self._plan_login(options))
            except OSError as error:
                return _login_error(error)
            transfer.begin(-1)
            try:
                while True:
                    failed = WRITE_FAILED
                    while not transfer.sent:
                        for chunk in transfer.next_batch():
                            for part in _split(chunk):
                                sock.sendall(part)
                    failed = READ_FAILED
                    if transfer.complete:
                        break
                    data = sock.recv(READ_CHUNK_BYTES)
                    if not data:
                        raise ConnectionResetError
                    transfer.receive(data)
            except OSError:
                reply = failed
        return reply if transfer.error is None else _target_error(transfer.error)


def _connect_error(error: Exception) -> Error:
    """Return the error reply for a failed attempt to connect to the target.

    A refused connection gets the error for a failed write, as in Redis, which connects
    asynchronously and so notices the refusal only when it writes.
    """
    refused = isinstance(error, OSError) and error.errno in (errno.ECONNREFUSED, errno.EHOSTUNREACH)
    return WRITE_FAILED if refused else CONNECT_FAILED


def _login_error(error: Exception) -> Error:
    if isinstance(error, Unreachable):
        return _target_error(encode_text(str(error)))
    return READ_FAILED


def _split(chunk: bytes) -> list[bytes | memoryview]:
    """Split ``chunk`` into parts, so that MIGRATE's timeout can apply to each part's write."""
    if len(chunk) <= WRITE_CHUNK_BYTES:
        return [chunk]
    whole = memoryview(chunk)
    return [whole[at : at + WRITE_CHUNK_BYTES] for at in range(0, len(chunk), WRITE_CHUNK_BYTES)]


def _target_error(text: bytes) -> Error:
    return Error(b"ERR Target instance replied with error: " + text)
