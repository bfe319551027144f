"""MIGRATE: moves keys to another server without blocking this one.

Redis serves no clients until the target has replied. Here only the client that sent MIGRATE waits,
while a task exchanges data with the target (:mod:`.shipment` implements the protocol). To all
clients, a migration looks like one atomic step at the moment when it ends:

- While keys are being moved, a guard postpones every request that accesses one of them, even to
  read, and EXEC of a transaction with such a request. It also postpones commands that affect all
  keys (FLUSHALL, FLUSHDB, SWAPDB) and SHUTDOWN. Postponed requests are executed afterwards, in
  order, and pass all checks again. Without a migration there is no guard.
- A key that expires or is evicted in the meantime is deleted here, and its deletion is logged. Its
  copy at the target remains. At the end, a key is deleted only if the target has confirmed it and
  it still has the very value that was sent.
- The deletions are logged as one DEL. While clients are paused for a failover, the data must not
  change, so the end of the migration is postponed as well.
- A server that becomes a replica in the meantime deletes nothing, since only its master may change
  its data. The client receives the READONLY error.
- If the client disconnects, the migration continues, as in Redis.

Most migrations move a few small keys to a target that replies at once. If there is a cached
connection to the target, such a migration completes within the command itself: the keys are sent,
and the server waits for the reply for at most one turn of the hub. If there is no reply by then, a
task continues.

In a transaction nothing can be postponed. There MIGRATE blocks the server, for at most its timeout
in each step. (``migrateCommand`` in Redis's cluster.c.)
"""

from __future__ import annotations

import errno
import os
import select
import traceback
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.client.errors import InvalidReply
from sentrio.node.engine.arguments import SYNTAX_ERROR, integer
from sentrio.node.engine.command import Command, Group, KeySpec, key
from sentrio.node.engine.component import MAX_IDLE_SECONDS, Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.guards import STAGE_MIGRATION
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import CLIENTS_PAUSED, REPLICA_ROLE, Database
from sentrio.node.migration.shipment import Shipment, find_present
from sentrio.node.protocol.resp import NO_REPLY, OK, Error, Reply, ReplyError, Status
from sentrio.node.replication.replica_restrictions import READ_ONLY
from sentrio.node.server.waiting import wait_for_script

if TYPE_CHECKING:
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.server.server import Server

GROUP: Final = Group("generic")

NO_KEY: Final = Status(b"NOKEY")
MISPLACED_KEY: Final = (
    b"ERR When using MIGRATE KEYS option, the key argument must be set to the empty string"
)
CONNECT_FAILED: Final = Error(b"IOERR error or timeout connecting to the client")
WRITE_FAILED: Final = Error(b"IOERR error or timeout writing to target instance")
READ_FAILED: Final = Error(b"IOERR error or timeout reading to target instance")
BROKEN: Final = Error(b"ERR internal error in 'migrate', see the server's log")

USUAL_TIMEOUT: Final = 1000  # milliseconds, if the given timeout is not positive
# Unacknowledged bytes beyond which the task waits for replies before it sends more.
WINDOW: Final = 1 << 20
# Bytes written at a time. The timeout applies to each such write.
SLICE: Final = 64 * 1024
READ_SIZE: Final = 64 * 1024

# How long the server may block while it waits for the target's reply, in milliseconds.
PATIENCE: Final = 2

# Results of `Line.hurry`: all requests have been answered, replies are missing, or the connection
# is broken.
ANSWERED: Final = 0
UNANSWERED: Final = 1
LOST: Final = 2

# Idle connections are cached for the next migration to the same target.
IDLE_SECONDS: Final = 10.0
MOST_IDLE: Final = 64

# Commands that affect all keys, or shut down the server.
SWEEPING: Final = frozenset((b"flushall", b"flushdb", b"swapdb", b"shutdown"))
# The options that log in to the target, with the number of their arguments.
AUTH_OPTIONS: Final = {b"auth": 1, b"auth2": 2}


class Failure(Exception):
    """The connection to the target is unusable. With ``final``, a retry would not help.

    ``reply`` is the client's error if there is no retry.
    """

    def __init__(self, reply: Error, *, final: bool) -> None:
        super().__init__(reply.text)
        self.reply = reply
        self.final = final


class Line:
    """A connection to a target.

    ``selected`` is its current database, -1 if unknown. ``valkey``: the target is known to read
    Valkey's payloads. ``timeout`` (seconds) applies to each step.
    ``quick`` is true while the target replies within ``PATIENCE``, so that :meth:`hurry` is worth
    trying.
    """

    __slots__ = (
        "address",
        "stream",
        "timeout",
        "selected",
        "valkey",
        "used",
        "pollable",
        "quick",
        "_poll",
        "_fd",
    )

    def __init__(self, address: tuple[str, int], stream: trio.abc.Stream, timeout: float) -> None:
        self.address = address
        self.stream = stream
        self.timeout = timeout
        self.selected = -1
        self.valkey = False
        self.used = 0.0  # trio's clock, in seconds
        self._fd = -1
        if isinstance(stream, trio.SocketStream):
            self._fd = stream.socket.fileno()
            self._poll = select.poll()
            self._poll.register(self._fd, select.POLLIN)
        self.pollable = self._fd >= 0
        self.quick = self.pollable

    def hurry(self, shipment: Shipment, unsent: list[bytes]) -> int:
        """Send a portion and briefly wait for its replies. Return ANSWERED, UNANSWERED or LOST.

        ``unsent`` receives the part of the portion that could not be sent.
        """
        try:
            unsent += shipment.load()
            while unsent:
                sent = os.write(self._fd, unsent[0])
                unsent[0] = unsent[0][sent:]
                if unsent[0]:
                    return UNANSWERED
                del unsent[0]
            while shipment.sent and not shipment.complete:
                if not self._poll.poll(PATIENCE):
                    self.quick = False
                    return UNANSWERED
                data = os.read(self._fd, READ_SIZE)
                if not data:
                    return LOST
                shipment.receive(data)
        except BlockingIOError:
            return UNANSWERED
        except OSError:
            return LOST
        return ANSWERED if shipment.complete else UNANSWERED

    async def send(self, piece: bytes) -> None:
        """Send ``piece``. Raises Failure."""
        for part in _cut(piece):
            try:
                with trio.fail_after(self.timeout):
                    await self.stream.send_all(part)
            except trio.TooSlowError:
                raise Failure(WRITE_FAILED, final=True) from None
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                raise Failure(WRITE_FAILED, final=False) from None

    async def receive(self) -> bytes:
        """Return the next bytes from the target. Raises Failure."""
        try:
            with trio.fail_after(self.timeout):
                data = await self.stream.receive_some(READ_SIZE)
        except trio.TooSlowError:
            raise Failure(READ_FAILED, final=True) from None
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise Failure(READ_FAILED, final=False) from None
        if not data:
            raise Failure(READ_FAILED, final=False)
        return bytes(data)


class Order:
    """The arguments of a MIGRATE other than the keys. Raises ReplyError.

    Passwords in ``argv`` are redacted, since the slow log and MONITOR may show it.
    """

    __slots__ = ("host", "port", "timeout", "target_db", "copy", "replace", "credentials", "names")

    def __init__(self, argv: list[bytes]) -> None:
        self.copy = False
        self.replace = False
        self.credentials: list[bytes] = []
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
                args.redact(len(self.credentials))
            elif option == b"keys":
                if argv[3]:
                    raise ReplyError(MISPLACED_KEY)
                self.names = args.take_rest()
            else:
                raise ReplyError(SYNTAX_ERROR)
        timeout = integer(argv[5])
        self.target_db = integer(argv[4])
        self.timeout = (timeout if timeout > 0 else USUAL_TIMEOUT) / 1000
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


class Job:
    """A migration in progress.

    ``wait`` is the record of its blocked client, or None if there is none or it has disconnected.
    ``on_end`` is called with the reply. ``line`` is the connection on which the migration has
    begun, if any; ``unsent`` has to be sent on it first. ``tries`` is the number of attempts left.
    """

    __slots__ = ("order", "shipment", "wait", "on_end", "reply", "line", "unsent", "tries")

    def __init__(self, order: Order, shipment: Shipment, wait: Wait | None = None) -> None:
        self.order = order
        self.shipment = shipment
        self.wait = wait
        self.on_end: Callable[[Reply], None] | None = None
        self.reply: Reply = BROKEN
        self.line: Line | None = None
        self.unsent: list[bytes] = []
        self.tries = 2
        if wait is not None:
            wait.unblockable = False
            wait.on_end = self.forget_client

    def forget_client(self, wait: Wait) -> None:
        """Forget the client, which no longer waits."""
        self.wait = None


class Migration(Component):
    """The MIGRATE command and the migrations in progress.

    ``asking``: the target is a cluster node that imports the slot (RESTORE-ASKING).
    """

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._network = server.tls.to_nodes
        self._hub = server.hub
        self._log = server.log
        self.asking = server.config.boolean("cluster-enabled")
        self._nursery: trio.Nursery | None = None
        self._jobs: dict[Job, None] = {}
        # Migrations that end after the current pause of clients.
        self._held: list[Job] = []
        self._under_way: dict[bytes, None] = {}  # keys being moved, in any database
        self._idle: dict[tuple[str, int], list[Line]] = {}  # cached connections by address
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

    def is_under_way(self, name: bytes) -> bool:
        """Return whether a key is being moved, in any database. It exists here until the end."""
        return name in self._under_way

    def list_under_way(self) -> list[bytes]:
        """Return all keys that are being moved."""
        return list(self._under_way)

    # The command.

    @GROUP.command(
        "migrate",
        -6,
        "write",
        keys=[
            key("RW access delete", 3),
            KeySpec("RW access delete incomplete", keyword=b"KEYS", start=-2, last=-1),
        ],
        key_finder=find_keys,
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
        order = Order(argv)
        if self.engine.cluster is not None:
            order.host, order.port = self.engine.cluster.find_address(ctx, order.host, order.port)
        names = find_present(ctx.db, order.names)
        if not names:
            return NO_KEY
        shipment = self._pack(ctx.db, names, order)
        if ctx.deny_blocking or self._nursery is None:
            return self._settle(ctx, order, shipment, self._deliver_at_once(order, shipment))
        line = self._take_idle(order)
        unsent: list[bytes] = []
        outcome = UNANSWERED
        if line is not None:
            shipment.begin(line.selected, line.valkey)
            if line.quick:
                outcome = line.hurry(shipment, unsent)
                if outcome == ANSWERED:
                    return self._settle(ctx, order, shipment, self._end_exchange(line, shipment))
        job = Job(order, shipment, self.engine.blocking.wait(ctx, argv, 0, NO_REPLY))
        if outcome == UNANSWERED:
            job.line = line
            job.unsent = unsent
        elif line is not None:
            self._close_soon(line)
            job.tries -= 1
            if shipment.answered or shipment.error is not None:
                job.tries = 0
        self._begin(job)
        return NO_REPLY

    def move(self, db: Database, argv: list[bytes], on_end: Callable[[Reply], None]) -> bool:
        """Execute a MIGRATE that no client has sent, for keys of a database.

        ``on_end`` is called with the reply when the keys have moved, before postponed requests are
        executed. Return False if none of the keys exists, or no task can run.
        """
        order = Order(argv)
        names = find_present(db, order.names)
        if not names or self._nursery is None:
            return False
        job = Job(order, self._pack(db, names, order))
        job.on_end = on_end
        self._begin(job)
        return True

    def _pack(self, db: Database, names: list[bytes], order: Order) -> Shipment:
        return Shipment(
            db,
            names,
            order.target_db,
            credentials=order.credentials,
            replace=order.replace,
            asking=self.asking,
        )

    def _begin(self, job: Job) -> None:
        """Start the task of a migration, and guard its keys."""
        if not self._jobs:
            self.engine.guards.add(STAGE_MIGRATION, self.guard)
            self._hub.urgent.add(self)
        self._jobs[job] = None
        for name in job.shipment.keys:
            self._under_way[name] = None
        assert self._nursery is not None
        self._nursery.start_soon(self._carry, job)

    def _settle(self, ctx: Session, order: Order, shipment: Shipment, reply: Reply) -> Reply:
        """Finish a migration within its command. Raises ReplyError."""
        moved = [] if order.copy else shipment.remove_moved()
        if moved:
            ctx.propagate(b"DEL", *moved)
        if type(reply) is Error:
            raise ReplyError(reply.text)
        return reply

    # The guard while keys are being moved.

    def guard(self, session: Session, command: Command, argv: list[bytes]) -> Reply:
        """Postpone requests that access keys being moved, unless the client cannot wait."""
        return self.engine.blocking.postpone_if(session, command, argv, self._touches)

    def _touches(self, command: Command, argv: list[bytes]) -> bool:
        if command.name in SWEEPING:
            return True
        try:
            positions = command.key_positions(argv)
        except ValueError:
            return False  # the handler will reject its arguments
        return any(argv[at] in self._under_way for at in positions)

    # The end of a migration.

    def _conclude(self, job: Job) -> None:
        """Delete the moved keys, reply to the client, and resume postponed requests."""
        engine = self.engine
        still = engine.keyspace.expiry_inhibitors
        if still & CLIENTS_PAUSED:
            self._held.append(job)
            return
        engine.refresh()
        reply = job.reply
        if not job.order.copy and still & REPLICA_ROLE:
            reply = READ_ONLY
        else:
            moved = [] if job.order.copy else job.shipment.remove_moved()
            if moved:
                engine.propagation.log_background(job.shipment.db, [b"DEL", *moved])
        del self._jobs[job]
        for name in job.shipment.keys:
            self._under_way.pop(name, None)
        if not self._jobs:
            engine.guards.remove(self.guard)
            self._hub.urgent.discard(self)
        if job.wait is not None:
            engine.blocking.finish(job.wait, reply)
        if job.on_end is not None:
            job.on_end(reply)
        engine.blocking.resume_postponed()

    def tick(self, now_ns: int) -> None:
        held = self._held
        if held and not self.engine.keyspace.expiry_inhibitors & CLIENTS_PAUSED:
            self._held = []
            for job in held:
                self._conclude(job)
        if self._idle:
            self._close_idle(trio.current_time() - IDLE_SECONDS)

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

    async def _carry(self, job: Job) -> None:
        """Run a migration from connecting to its end."""
        try:
            job.reply = await self._deliver(job)
        except Exception:
            self.engine.statistics.unexpected += 1
            self._log.warning(f"Unexpected error in a migration:\n{traceback.format_exc()}")
        await wait_for_script(self.engine)
        self._conclude(job)

    async def _deliver(self, job: Job) -> Reply:
        """Send all keys and read the replies. Return the client's reply.

        A cached connection may have been closed by the target long ago. So if a connection breaks
        before the target has answered for any key, there is a second attempt.
        """
        order = job.order
        shipment = job.shipment
        reply = READ_FAILED
        while job.tries:
            line = job.line
            job.line = None
            if line is None:
                try:
                    line = await self._connect(order)
                except Failure as failure:
                    return failure.reply
                shipment.begin(-1)
            try:
                await self._exchange(line, job)
            except Failure as failure:
                await trio.aclose_forcefully(line.stream)
                job.tries -= 1
                job.unsent = []
                reply = failure.reply
                if failure.final or shipment.answered or shipment.error is not None:
                    break
            except BaseException:
                await trio.aclose_forcefully(line.stream)
                raise
            else:
                return self._end_exchange(line, shipment)
        return reply if shipment.error is None else _target_error(shipment.error)

    def _end_exchange(self, line: Line, shipment: Shipment) -> Reply:
        """Cache the connection after all requests have been answered. Return the client's reply."""
        line.selected = shipment.target_db if shipment.error is None else -1
        line.valkey = shipment.valkey
        self._put_back(line)
        return OK if shipment.error is None else _target_error(shipment.error)

    async def _exchange(self, line: Line, job: Job) -> None:
        """Send all keys and read all replies on ``line``. Raises Failure."""
        shipment = job.shipment
        for piece in job.unsent:
            await line.send(piece)
        while not shipment.complete:
            await self._send(line, shipment)
            began = trio.current_time()
            # A reply may lead to further requests.
            while shipment.sent and not shipment.complete:
                await self._receive(line, shipment)
            line.quick = line.pollable and trio.current_time() - began < PATIENCE / 1000

    async def _send(self, line: Line, shipment: Shipment) -> None:
        """Send all keys that have not been sent. Raises Failure."""
        engine = self.engine
        keyspace = engine.keyspace
        while not shipment.sent:
            await wait_for_script(engine)
            if keyspace.expiry_inhibitors & REPLICA_ROLE:
                # The master's stream may change a value while it is being serialized.
                raise Failure(READ_ONLY, final=True)
            engine.refresh()
            pieces = shipment.load()
            if not pieces:
                await trio.lowlevel.checkpoint()
            for piece in pieces:
                await line.send(piece)
            while shipment.in_flight > WINDOW:
                await self._receive(line, shipment)

    async def _receive(self, line: Line, shipment: Shipment) -> None:
        data = await line.receive()
        try:
            shipment.receive(data)
        except InvalidReply:
            raise Failure(READ_FAILED, final=True) from None

    # Connections.

    def _take_idle(self, order: Order) -> Line | None:
        """Return an idle connection to the target, or None."""
        idle = self._idle.get((order.host, order.port))
        if not idle:
            return None
        self._idle_count -= 1
        line = idle.pop()
        line.timeout = order.timeout
        return line

    async def _connect(self, order: Order) -> Line:
        """Open a connection. Raises Failure."""
        address = order.host, order.port
        try:
            with trio.fail_after(order.timeout):
                stream = await self._network.connect(*address)
        except (OSError, trio.TooSlowError) as error:
            raise Failure(_connect_error(error), final=True) from None
        return Line(address, stream, order.timeout)

    def _put_back(self, line: Line) -> None:
        if self._idle_count >= MOST_IDLE:
            self._close_soon(line)
            return
        line.used = trio.current_time()
        self._idle.setdefault(line.address, []).append(line)
        self._idle_count += 1

    def _close_soon(self, line: Line) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(trio.aclose_forcefully, line.stream)

    def _close_idle(self, until: float) -> None:
        """Close the connections that were last used at ``until`` or before (trio's clock)."""
        for address, lines in list(self._idle.items()):
            kept = [line for line in lines if line.used > until]
            for line in lines:
                if line.used <= until:
                    self._idle_count -= 1
                    self._close_soon(line)
            if kept:
                self._idle[address] = kept
            else:
                del self._idle[address]

    # The blocking form, for transactions.

    def _deliver_at_once(self, order: Order, shipment: Shipment) -> Reply:
        """Do the same as :meth:`_deliver` on a new connection, while the server is blocked."""
        try:
            sock = self._network.connect_blocking(order.host, order.port, order.timeout)
        except OSError as error:
            return _connect_error(error)
        reply: Reply = OK
        failed = WRITE_FAILED
        with sock:
            shipment.begin(-1)
            try:
                while True:
                    failed = WRITE_FAILED
                    while not shipment.sent:
                        for piece in shipment.load():
                            for part in _cut(piece):
                                sock.sendall(part)
                    failed = READ_FAILED
                    if shipment.complete:
                        break
                    data = sock.recv(READ_SIZE)
                    if not data:
                        raise ConnectionResetError
                    shipment.receive(data)
            except OSError:
                reply = failed
        return reply if shipment.error is None else _target_error(shipment.error)


def _connect_error(error: Exception) -> Error:
    """Return the client's error if the connection fails.

    Redis connects asynchronously and detects a refused connection only when it writes.
    """
    refused = isinstance(error, OSError) and error.errno in (errno.ECONNREFUSED, errno.EHOSTUNREACH)
    return WRITE_FAILED if refused else CONNECT_FAILED


def _cut(piece: bytes) -> list[bytes | memoryview]:
    """Split ``piece`` into parts, each of which has to be written within the timeout."""
    if len(piece) <= SLICE:
        return [piece]
    whole = memoryview(piece)
    return [whole[at : at + SLICE] for at in range(0, len(piece), SLICE)]


def _target_error(text: bytes) -> Error:
    return Error(b"ERR Target instance replied with error: " + text)
