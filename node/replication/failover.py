"""FAILOVER: a master hands its role over to one of its replicas.

No write is lost, except with FORCE:

1. The master pauses clients' writes, so that its offset stays the same.
2. It waits until the target, or without a target any replica, has acknowledged this offset.
3. It becomes a replica of the target, and sends it ``PSYNC ... FAILOVER``. The target then promotes
   itself.
4. When the target has replied, the pause ends. Paused writes are then refused, since this server is
   a replica.

:attr:`Failover.state` is one of these:

- ``no-failover``;
- ``waiting-for-sync``: step 2. After the timeout, the failover is aborted, or continues regardless
  with FORCE.
- ``failover-in-progress``: step 3, until the target replies. If the failover is aborted, this
  server becomes the master again.

Behaviour follows ``failoverCommand`` and ``updateFailoverStatus`` in replication.c of Redis 7.2.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import SYNTAX_ERROR, integer
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import SLOW_TICK_SECONDS, Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.session import Session
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import OK, Reply, ReplyError
from sentrio.node.services.clients.pause import BY_FAILOVER, FOREVER, PAUSE_WRITE, Pause

if TYPE_CHECKING:
    from sentrio.node.replication.control import ReplicationControl
    from sentrio.node.replication.history import History
    from sentrio.node.replication.master_side import MasterSide
    from sentrio.node.replication.role import Role
    from sentrio.node.replication.sync.component import SyncReplication
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")

NONE: Final = "no-failover"
WAITING: Final = "waiting-for-sync"
IN_PROGRESS: Final = "failover-in-progress"


class FailoverOptions:
    """The options of FAILOVER."""

    __slots__ = ("target", "timeout", "force")

    def __init__(self, argv: list[bytes]) -> None:
        """Parse the command's arguments. Raises ReplyError."""
        self.target: tuple[str, int] | None = None  # host and port
        self.timeout = 0  # milliseconds; 0: none
        self.force = False
        args = ArgumentCursor(argv, 1)
        while args.remaining():
            option = args.take_keyword()
            if option == b"timeout" and not self.timeout:
                self.timeout = integer(args.take())
                if self.timeout <= 0:
                    raise ReplyError(b"ERR FAILOVER timeout must be greater than 0")
            elif option == b"to" and self.target is None:
                self.target = (args.take().decode(errors="replace"), integer(args.take()))
            elif option == b"force" and not self.force:
                self.force = True
            else:
                raise ReplyError(SYNTAX_ERROR)


class Failover(Component):
    """Executes FAILOVER, and tracks the failover in progress."""

    def __init__(
        self,
        server: Server,
        role: Role,
        history: History,
        master_side: MasterSide,
        pause: Pause,
        sync: SyncReplication,
        control: ReplicationControl,
    ) -> None:
        super().__init__(server.engine)
        # NONE, WAITING or IN_PROGRESS.
        self.state = NONE
        self._role = role
        self._history = history
        self._master_side = master_side
        self._pause = pause
        self._sync = sync
        self._control = control
        self._log = server.log
        # The address of the target replica. If FAILOVER names no target, the address is None until
        # the first replica has caught up.
        self._target: tuple[str, int] | None = None
        self._force = False  # hand over after the timeout even if the target lacks data
        self._end = 0  # end of the timeout, Unix milliseconds; 0: none

    def groups(self) -> tuple[Group]:
        return (GROUP,)

    @property
    def in_progress(self) -> bool:
        """Whether this server has stepped down, and waits for the target to take over."""
        return self.state == IN_PROGRESS

    @GROUP.command(
        "failover",
        -1,
        "admin noscript stale",
        traits="single_node",
        since="6.2.0",
        complexity="O(1)",
        summary="Hands the master's role over to a replica.",
        syntax="[TO target=<host port [FORCE]>] [ABORT] [TIMEOUT milliseconds] [ACCEPT-LOSS]",
    )
    def failover(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return OK at once; ``master_failover_state`` in INFO shows the progress.

        ACCEPT-LOSS is a Sentrio extension. It makes this node the master of a shard with
        synchronous replication, even if the node is not in the in-sync set. It returns OK once the
        sentinels have recorded the promotion.
        """
        if len(argv) == 2 and argv[1].lower() == b"accept-loss":
            return self._sync.accept_loss(ctx, argv)
        if self._role.clustered:
            raise ReplyError(
                b"ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."
            )
        if len(argv) == 2 and argv[1].lower() == b"abort":
            if self.state == NONE:
                raise ReplyError(b"ERR No failover in progress.")
            self.abort("Failover manually aborted")
            return OK
        request = FailoverOptions(argv)
        self._verify(request)
        self._target = request.target
        self._force = request.force
        self._end = ctx.now + request.timeout if request.timeout else 0
        self.state = WAITING
        self._master_side.acknowledgements.ack_listeners[self._check] = None
        self._log.notice(f"FAILOVER requested to {self._describe_target()}.")
        # Request ACKs now, or writes would stay paused for up to a second, until the next periodic
        # ACK.
        self._master_side.acknowledgements.request_acks()
        self._pause.begin(PAUSE_WRITE, FOREVER, BY_FAILOVER)
        return OK

    def _verify(self, request: FailoverOptions) -> None:
        """Check whether the failover is possible. Raises ReplyError."""
        replicas = self._master_side.replicas
        if self.state != NONE:
            raise ReplyError(b"ERR FAILOVER already in progress.")
        if self._role.is_replica:
            raise ReplyError(b"ERR FAILOVER is not valid when server is a replica.")
        if not replicas:
            raise ReplyError(b"ERR FAILOVER requires connected replicas.")
        if request.force and not (request.timeout and request.target):
            raise ReplyError(
                b"ERR FAILOVER with force option requires both a timeout and target HOST and IP."
            )
        if request.target is not None:
            replicas = [replica for replica in replicas if replica.is_at(*request.target)]
            if not replicas:
                raise ReplyError(b"ERR FAILOVER target HOST and PORT is not a replica.")
            if not replicas[0].streaming:
                raise ReplyError(b"ERR FAILOVER target replica is not online.")
        if all(replica.has_diverged for replica in replicas):
            raise ReplyError(refusals.REPLICA_DIVERGED)
        if not set(replicas).intersection(self._master_side.list_successors()):
            raise ReplyError(refusals.NO_SUCCESSOR)
        self._sync.check_handover()

    def _describe_target(self) -> str:
        return "any replica" if self._target is None else f"{self._target[0]}:{self._target[1]}"

    # Advancing and ending the failover.

    def tick(self, now_ns: int) -> None:
        self._check()

    def idle_time(self) -> float:
        return SLOW_TICK_SECONDS if self.state == NONE else 0.0

    def _check(self) -> None:
        """Hand over once the target has caught up. On timeout, abort or force the failover."""
        if self.state != WAITING:
            return
        if self._end and self.engine.keyspace.now >= self._end:
            if self._force:
                self._log.notice(
                    f"Failover to {self._describe_target()} time out exceeded, failing over."
                )
                self._hand_over()
            else:
                self.abort("Replica never caught up before timeout")
            return
        if self._master_side.members.is_holding_replies:
            return
        candidates = self._master_side.list_successors()
        if self._target is not None:
            candidates = [replica for replica in candidates if replica.is_at(*self._target)]
        for replica in candidates:
            if replica.offset == self._history.offset and replica.streaming:
                self._target = (replica.host, replica.port)
                self._log.notice(
                    f"Failover target {self._describe_target()} is synced, failing over."
                )
                self._hand_over()
                return

    def _hand_over(self) -> None:
        """Become a replica of the target, and ask it to take over."""
        assert self._target is not None
        self.state = IN_PROGRESS
        self._control.follow(*self._target)

    def succeed(self) -> None:
        """End the failover, since the target has become the master."""
        self._clear()

    def abort(self, reason: str) -> None:
        """End the failover, and remain or become the master."""
        self._log.warning(f"FAILOVER to {self._describe_target()} aborted: {reason}")
        if self.state == IN_PROGRESS:
            self._control.promote()
        self._clear()

    def _clear(self) -> None:
        self.state = NONE
        self._master_side.acknowledgements.ack_listeners.pop(self._check, None)
        self._target = None
        self._force = False
        self._end = 0
        self._pause.end(BY_FAILOVER)
