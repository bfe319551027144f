"""Commands about the server as a whole: TIME, SHUTDOWN and LOLWUT.

Behaviour follows ``timeCommand``, ``shutdownCommand`` and lolwut.c in Redis.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import SYNTAX_ERROR, integer
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply, ReplyError, Verbatim
from sentrio.node.server.server import SHUTDOWN_FAILED, ShutdownRefused, ShutdownRequest
from sentrio.node.services.admin.lolwut import MAX_HEIGHT, MAX_WIDTH, draw_hills, draw_maze
from sentrio.node.system.version import SENTRIO_VERSION

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")


class ServerCommands(Component):
    """TIME, LOLWUT and SHUTDOWN."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._server = server

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "time",
        1,
        "loading stale fast",
        traits="local batchable reads_clock",
        since="2.6.0",
        complexity="O(1)",
        summary="Returns the server's time.",
        tips=["nondeterministic_output"],
    )
    def time(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the Unix time in seconds, and the microseconds of the current second."""
        seconds, microseconds = divmod(int(self.engine.clock.wall() * 1_000_000), 1_000_000)
        return [b"%d" % seconds, b"%d" % microseconds]

    @GROUP.command(
        "lolwut",
        -1,
        "readonly fast",
        traits="local",
        since="5.0.0",
        summary="Draws a picture, and names the server's version.",
        syntax="[VERSION version]",
    )
    def lolwut(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the picture of the given version and size, and the server's version.

        An unknown version has no picture.
        """
        random = self.engine.keyspace.random
        picture = ""
        if len(argv) > 2 and argv[1].lower() == b"version":
            version = integer(argv[2])
            sizes = [integer(argument) for argument in argv[3:]]
            if version == 5:
                picture = draw_maze(random, *_size(sizes, 66, 12))
            elif version == 6:
                picture = draw_hills(random, *_size(sizes, 80, 20))
        else:
            picture = draw_hills(random, 80, 20)
        reported = self.engine.config.text("redis-version")
        footer = f"Redis ver. {reported} (Sentrio {SENTRIO_VERSION})\n"
        return Verbatim((picture + footer).encode())

    @GROUP.command(
        "shutdown",
        -1,
        "admin noscript loading stale no_multi allow_busy",
        traits="single_node",
        since="1.0.0",
        complexity="O(N) if it saves a dataset of size N, and otherwise O(1)",
        summary="Shuts down the server.",
        syntax="[NOSAVE | SAVE] [NOW]@7.0.0 [FORCE]@7.0.0 [ABORT]@7.0.0 [SAFE]@9.0.0 "
        "[FAILOVER]@9.0.0",
        history=[("7.0.0", "Added the options `NOW`, `FORCE` and `ABORT`.")],
    )
    def shutdown(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Shut down. There is no reply: the connection is closed, unless the shutdown fails."""
        words = [argument.lower() for argument in argv[1:]]
        if not set(words) <= {b"nosave", b"save", b"now", b"force", b"safe", b"abort", b"failover"}:
            raise ReplyError(SYNTAX_ERROR)
        if b"abort" in words:
            if set(words) != {b"abort"}:
                raise ReplyError(SYNTAX_ERROR)
            if not self._server.abort_shutdown():
                raise ReplyError(b"ERR No shutdown in progress.")
            return OK
        if b"save" in words and b"nosave" in words:
            raise ReplyError(SYNTAX_ERROR)
        if b"failover" in words and not self._server.config.boolean("cluster-enabled"):
            raise ReplyError(b"ERR SHUTDOWN FAILOVER is only supported in cluster mode.")
        suspension = self.engine.suspension
        if suspension.is_active and b"nosave" not in words:
            return suspension.refusal
        if b"now" not in words and ctx.deny_blocking:
            raise ReplyError(
                b"ERR SHUTDOWN without NOW or ABORT isn't allowed for DENY BLOCKING client"
            )
        try:
            ended = self._server.shut_down(ShutdownRequest([word.decode() for word in words]))
        except ShutdownRefused:
            raise ReplyError(SHUTDOWN_FAILED) from None
        if ended:
            ctx.closing = True
        else:
            wait = self.engine.blocking.wait(ctx, argv, 0, NO_REPLY)
            wait.unblockable = False
        return NO_REPLY


def _size(given: list[int], width: int, height: int) -> tuple[int, int]:
    """Return columns and rows: the given values or the defaults, clamped to the limits."""
    if given:
        width = given[0]
    if len(given) > 1:
        height = given[1]
    return min(max(width, 1), MAX_WIDTH), min(max(height, 1), MAX_HEIGHT)
