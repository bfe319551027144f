"""A client's state between its requests.

A session has no socket. The connection's owner (the :class:`EventLoop`, or the link to a master)
passes requests to the engine and takes the replies from ``Session.out``.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.node.acl.control import CONTROL
from sentrio.node.engine.impersonation import Impersonation
from sentrio.node.engine.reply_marks import ACCESS_MESSAGE, ReplyMarks
from sentrio.node.engine.session_parts import (
    ClientAccount,
    ClientInfo,
    ClientModes,
    ClientSocket,
    ClientSubscriptions,
)
from sentrio.node.keyspace.watches import WatchedKeys

if TYPE_CHECKING:
    from sentrio.node.acl.user import User
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.callbacks import ClientCallback
    from sentrio.node.engine.command import Command
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.late_replies import LateReplies
    from sentrio.node.engine.pop_journal import UnsentPop
    from sentrio.node.engine.promises import Promises
    from sentrio.node.engine.recording import RecordedStream
    from sentrio.node.engine.tracker import TrackingClient
    from sentrio.node.engine.transaction import Transaction
    from sentrio.node.keyspace.database import Database

# Reasons to check every request of a session before it runs (``Session.gate``).
GATE_UNAUTHENTICATED: Final = 1 << 0  # the client has not authenticated
GATE_MULTI: Final = 1 << 1  # commands are queued for EXEC
GATE_SUBSCRIBED: Final = 1 << 2  # in RESP2, only pub/sub commands are allowed
GATE_REPLY: Final = 1 << 3  # some replies are suppressed: CLIENT REPLY, or the client is a replica
GATE_NO_TOUCH: Final = 1 << 4  # commands do not update access clocks (CLIENT NO-TOUCH)

GATE_NO_KEYSPACE: Final = 1 << 5  # no access to the keyspace (MONITOR, replicas)
GATE_LARGE: Final = 1 << 6  # a request may be large, see :mod:`.meter`
# The client may be sent invalidations, which must follow its replies. The bit stays set until the
# client disconnects.
GATE_PUSHED: Final = 1 << 7
GATE_READS: Final = 1 << 8  # the keys that the client reads are tracked for client-side caching
GATE_CACHING: Final = 1 << 9  # CLIENT CACHING has inverted GATE_READS for one command
GATE_RESTRICTED: Final = 1 << 10  # the user does not have all rights
GATE_IMPORT: Final = 1 << 11  # the client is another node that moves its slots to this one
GATE_STOPPED: Final = 1 << 12  # a proxy must retry a refused request (:mod:`.proxies`)
GATE_STREAM: Final = 1 << 13  # the replies are recorded for a router, see :mod:`.recording`

CLASS_NORMAL: Final = 0
CLASS_REPLICA: Final = 1
CLASS_PUBSUB: Final = 2

# Reply modes (CLIENT REPLY).
REPLY_ON: Final = 0
REPLY_OFF: Final = 1
REPLY_SKIP: Final = 2  # suppress the next reply
REPLY_SKIP_NEXT: Final = 3  # suppress the next two: CLIENT REPLY SKIP itself has no reply either
REPLY_NEVER: Final = 4  # for replicas, which would mistake a reply for stream data
# Replies are not sent, but errors go to `EngineObservers.import_errors`.
REPLY_ERRORS_OBSERVED: Final = 5

# Up to this size, in bytes, replies do not count towards the output limits
# (PROTO_REPLY_CHUNK_BYTES).
LARGE_REPLY: Final = 16 * 1024
MESSAGE_CHECK_BYTES: Final = 1 << 20  # a client may exceed its limit by so many bytes of messages

# The address of the sessions in which modules call commands.
MODULE_ADDRESS: Final = b"module"

# The fixed memory of a client in bytes: session, connection, parser and socket objects.
SESSION_MEMORY: Final = 4096
# The additional memory of a TLS client: OpenSSL's state, and a buffer of about one record in each
# direction.
TLS_MEMORY: Final = 64 * 1024


class Session:
    """The state of one client, like ``struct client`` in Redis. Handlers receive it as ``ctx``.

    A handler typically uses ``db`` (the selected database), :attr:`now`, ``protocol`` and
    :meth:`propagate`. It returns its reply instead of writing to ``out``.

    Most sessions belong to a connection, and come from ``Engine.open_session``. Internal sessions,
    which run the commands of scripts or of the append-only file, have the ID 0 and are not in
    ``Engine.sessions``. A session whose ``wake`` is None cannot block.

    Invariants:

    - ``gate`` has a GATE_... bit for each reason to take the slow path through :mod:`.admission`.
      It is 0 for an ordinary client. Code that changes the underlying state must update the bit.
    - ``out`` holds encoded replies and messages in the order in which they must be sent.
    - While ``blocked`` is set, no further request of this client is executed.

    Fields that are read for every request are attributes of the session itself. The rest is grouped
    by subject (:mod:`.session_parts`), or allocated on demand.

    Example::

        def expire(ctx: Session, argv: list[bytes]) -> Reply:
            deadline = ctx.now + 1000 * integer(argv[2])
            ...
            # Log an absolute time, so that a replay has the same result.
            ctx.propagate([b"PEXPIREAT", argv[1], b"%d" % deadline])
            return 1
    """

    __slots__ = (
        "engine",
        "db",
        "id",
        "protocol",
        "gate",
        "running",
        "last_command",
        "blocked",
        "resumed",
        "effects",
        "out",
        "has_large_parts",
        "promises",
        "marks",
        "late",
        "unsent_pops",
        "stream",
        "deferred",
        "defers_messages",
        "reply_mode",
        "socket",
        "wake",
        "close",
        "retry",
        "backlog_length",
        "marked_requests",
        "mark",
        "on_drained",
        "closing",
        "killed",
        "transaction",
        "in_exec",
        "exec_length",
        "exec_size",
        "caller",
        "tracker",
        "watched",
        "subscriptions",
        "client_class",
        "from_master",
        "monitor",
        "user",
        "authenticated",
        "info",
        "modes",
        "asking",
        "is_proxy",
        "impersonation",
        "is_congested",
        "created",
        "active",
        "last_read_ms",
        "query_size",
        "query_reserved",
        "out_size",
        "_unchecked",
        "account",
    )

    def __init__(self, engine: Engine, id: int, db: Database) -> None:
        # Execution. The connection's owner must hold back further requests while `blocked` is set.
        self.engine = engine
        self.db = db  # the selected database
        self.id = id  # unique; 0 for internal sessions
        self.protocol = 2  # version of RESP, 2 or 3
        self.gate = 0  # a set of GATE_... bits; 0 for nearly all clients
        self.running: Command | None = None  # the command whose handler is running
        self.last_command: Command | None = None  # the most recently requested valid command
        self.blocked: Wait | None = None  # what the client is blocked on
        self.resumed = False  # the running command is being run again, after it was blocked
        # What is logged instead of the running command (see :meth:`propagate`). None: the command
        # itself, if it changes data. An empty list: nothing.
        self.effects: list[list[bytes]] | None = None

        # Replies.
        self.out: list[bytes] = []  # encoded replies that the connection has not taken yet
        self.has_large_parts = False  # `out` has large strings as separate items
        # Replies that wait for another server, or for synchronous replication. None until the first
        # reply has to wait.
        self.promises: Promises | None = None
        self.marks = ReplyMarks()
        self.late: LateReplies | None = None  # set if a router takes replies out of order
        # The blocking pops whose replies have not been sent, by the `id` of the encoded reply.
        self.unsent_pops: dict[int, UnsentPop] | None = None
        # The replies that are recorded for a router. Not None exactly if GATE_STREAM is set.
        self.stream: RecordedStream | None = None
        # Messages that the running command has caused for this client. They follow its reply.
        self.deferred: list[bytes] = []
        self._unchecked = 0  # bytes of messages since the output limits were last checked for them
        self.defers_messages = False  # defer messages while a forked child runs the client's read
        self.reply_mode = REPLY_ON  # GATE_REPLY is set unless this is REPLY_ON

        # The connection. The `EventLoop`, which does all client I/O, sets these fields when a
        # client connects. The link to a master sets only `close` and `socket`.
        self.socket = ClientSocket()
        # Tells the event loop to serve this client, after a message was queued or the client was
        # unblocked.
        self.wake: ClientCallback[Callable[[], None]] = None
        # Disconnects the client at once.
        self.close: ClientCallback[Callable[[], None]] = None
        # Executes a postponed request once no command is running, ahead of the client's later
        # requests.
        self.retry: ClientCallback[Callable[[list[bytes]], None]] = None
        # Called when the client's output buffer is empty. Replication sets it to send more data.
        self.on_drained: ClientCallback[Callable[[], None]] = None
        self.closing = False  # execute nothing more, and disconnect when all replies are sent
        self.killed = False  # disconnect without waiting for unsent replies

        # Transactions and scripts.
        # `transaction` is None outside MULTI. GATE_MULTI is set exactly while it is not None.
        self.transaction: Transaction | None = None
        self.in_exec = False  # EXEC is running the queued commands
        self.exec_length = 0  # the number of commands of the last transaction
        # The bytes of the transaction's replies so far. Counted only while `SizeMeter` measures
        # every command.
        self.exec_size = 0
        # In the internal session of scripts: the client whose script is running.
        self.caller: Session | None = None
        self.watched = WatchedKeys()

        # Client-side caching and pub/sub.
        self.tracker: TrackingClient | None = None  # None before the first CLIENT TRACKING ON
        self.subscriptions = ClientSubscriptions()

        # What kind of client it is.
        self.client_class = CLASS_NORMAL  # CLASS_REPLICA for replicas; CLASS_PUBSUB only for feeds
        self.from_master = False  # the session executes the stream of this server's master
        self.monitor = False  # the client has sent MONITOR
        # GATE_RESTRICTED is set if the client's requests must be checked against the user's rights.
        self.user: User = engine.users.default
        self.authenticated = True  # if not, GATE_UNAUTHENTICATED is set
        self.info = ClientInfo()

        # Connection modes.
        self.modes = ClientModes()
        self.asking = False  # ASKING: applies to the next command or transaction
        self.is_proxy = False  # the client has sent HELLO with PROXY, see :mod:`.proxies`
        self.impersonation: Impersonation | None = None  # set if a router acts for its clients
        self.is_congested = False  # a proxy's next requests wait until its replies are sent

        # Times, by the wall clock.
        self.created = 0.0  # when the client connected, in Unix seconds
        self.active = 0  # the last traffic in either direction, in Unix milliseconds
        self.last_read_ms = 0  # when the client last sent anything, in Unix milliseconds

        # Limits and accounting. The `EventLoop` keeps the sizes up to date.
        self.backlog_length = 0  # the requests behind the last one taken from the backlog
        # A guard may note in `mark` by when the whole backlog had arrived. The mark applies to the
        # running request as long as further marked requests are behind it.
        self.marked_requests = 0
        self.mark = 0
        self.query_size = 0  # bytes of requests that are incomplete or held back
        # Bytes allocated beyond `query_size`: for the rest of a large argument, and for the objects
        # of parsed requests.
        self.query_reserved = 0
        self.out_size = 0  # bytes of replies that the connection has taken but not sent
        self.account = ClientAccount()

    # The interface for command handlers.

    @property
    def now(self) -> int:
        """The time in Unix milliseconds. It is constant while a command runs."""
        return self.engine.keyspace.now

    @property
    def deny_blocking(self) -> bool:
        """True if a blocking command must not block, but reply as if it had timed out."""
        return self.in_exec or self.wake is None

    @property
    def is_replaying(self) -> bool:
        """True if the commands come from a master or the append-only file.

        Such commands have already been accepted once, so local limits must not reject them.
        """
        if self.caller is not None:
            return self.caller.is_replaying
        return self.from_master or self.id == 0

    def lacks_secret(self, level: int) -> bool:
        """Return whether requests of this level need the cluster secret, and the client lacks it.

        The levels are those of `acl/control.py`. Sessions that replay a master's commands or the
        append-only file are exempt. The source of a slot move is not, since it is a client.
        """
        users = self.engine.users
        if level < users.reserved_from or self.user is users.operator:
            return False
        return not self.is_replaying or (self.caller or self).gate & GATE_IMPORT != 0

    @property
    def is_application(self) -> bool:
        """True if `protected-control` is on, and the client lacks the cluster secret."""
        return self.lacks_secret(CONTROL)

    @property
    def principal(self) -> User:
        """The user that has logged in. On a router's connection, ``user`` is the current client."""
        return self.user if self.impersonation is None else self.impersonation.principal

    def may_disturb(self, other: Session) -> bool:
        """Return whether this client may kill, unblock or redirect invalidations to ``other``.

        With `protected-control`, an ordinary client must not interfere with the connection of an
        operator or of another server (see :attr:`is_application`).
        """
        return not self.is_application or (other.is_application and other.impersonation is None)

    @property
    def is_routed(self) -> bool:
        """True if the client's requests are forwarded to other servers."""
        return self.promises is not None and self.promises.is_routed

    @property
    def no_pending_replies(self) -> bool:
        """True if no reply waits for another server or for replication (:mod:`.promises`).

        A reply that has just arrived or been confirmed is still pending until it is moved to
        ``out``.
        """
        if self.late is not None and self.late.batches:
            return False
        return self.promises is None or not (self.promises.count or self.promises.batches)

    def propagate(self, argv: list[bytes]) -> None:
        """Log ``argv`` in place of the running command. The list must not change afterwards.

        If this is called several times, all commands are logged in order, as one transaction.
        """
        engine = self.engine
        if not engine.command_log.readers:
            return
        if self.effects is None:
            self.effects = []
            engine.keyspace.pending = True
        self.effects.append(argv)

    def propagate_nothing(self) -> None:
        """Keep the running command out of the command log, whatever it has changed."""
        engine = self.engine
        if engine.command_log.readers:
            self.effects = []
            engine.keyspace.pending = True

    def send(self, wire: bytes) -> None:
        """Queue a message that is not a reply (pub/sub, MONITOR) and wake the connection.

        A message that a command causes for its own client is deferred until after the command's
        reply. The engine sends deferred messages only if ``gate`` is not 0, so every client that
        may receive messages must have a bit set (GATE_SUBSCRIBED, GATE_NO_KEYSPACE, GATE_PUSHED).
        """
        # One command or script can cause any number of messages before the connection sends them.
        self._unchecked += len(wire)
        if self._unchecked > MESSAGE_CHECK_BYTES:
            self._unchecked = 0
            self.engine.output_limits.check_messages(self)
        if self.killed:
            if self.wake is not None:
                self.wake()  # only the end of the connection tells the client of the gap
            return
        if self.running is not None or self.defers_messages:
            self.deferred.append(wire)
            return
        if self.closing:
            return
        self.out.append(wire)
        if self.engine.marks_replies:
            self.marks.add(ACCESS_MESSAGE, len(self.out) - 1, len(self.out))
        if self.wake is not None:
            self.wake()

    def send_deferred(self) -> None:
        """Send the messages that were deferred until the command's reply was queued."""
        deferred = self.deferred
        self.deferred = []
        for wire in deferred:
            self.send(wire)

    # Transactions.

    @property
    def queued_flags(self) -> int:
        """The flags of all commands that are queued for EXEC, combined. 0 outside MULTI."""
        return 0 if self.transaction is None else self.transaction.flags

    @property
    def queued_memory(self) -> int:
        """The bytes of the commands that are queued for EXEC. 0 outside MULTI."""
        return 0 if self.transaction is None else self.transaction.memory

    def discard_transaction(self) -> None:
        """Leave MULTI, discard the queued commands, and remove all watches."""
        if self.transaction is not None:
            self.exec_length = len(self.transaction.queue)
            self.exec_size = 0
        self.transaction = None
        self.set_gate(GATE_MULTI, False)
        self.watched.reset()

    def end_caching(self, command: Command | None) -> None:
        """Reset CLIENT CACHING after the one command or transaction that it applies to."""
        if self.transaction is None:
            container = None if command is None else command.container
            if container is None or container.name != b"client":
                self.gate ^= GATE_CACHING | GATE_READS

    def set_gate(self, bit: int, on: bool) -> None:
        """Set or clear one or more GATE_... bits."""
        if on:
            self.gate |= bit
        else:
            self.gate &= ~bit

    @property
    def memory(self) -> int:
        """The client's memory in bytes.

        It consists of pending requests, queued commands, unsent and recorded replies, the names of
        the client, its watched keys and its subscriptions, and a fixed part.
        """
        size = SESSION_MEMORY + self.query_size + self.query_reserved + self.queued_memory
        if self.blocked is not None:
            size += self.blocked.size
        if self.promises is not None:
            size += self.promises.request_size + self.promises.reply_size
        if self.late is not None:
            size += self.late.size
        if self.stream is not None:
            size += self.stream.memory
        info = self.info
        size += len(info.name) + len(info.library_name) + len(info.library_version)
        if self.socket.is_tls:
            size += TLS_MEMORY
        return size + self.watched.memory + self.subscriptions.memory + self.out_size
