"""The CONFIG command: reads and changes directives while the server runs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.acl.control import NEEDS_CLUSTER_SECRET, SECRET
from sentrio.node.config import LoadingError, SetError
from sentrio.node.config.directives import ENCODINGS, MEMORY, MONITORING
from sentrio.node.config.rewriting import rewrite_file
from sentrio.node.config.syntax import decode
from sentrio.node.disk.errors import explain
from sentrio.node.engine.arguments import SYNTAX_ERROR
from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.proxies import serves_router
from sentrio.node.engine.session import Session
from sentrio.node.protocol import pattern
from sentrio.node.protocol.resp import OK, Encoded, Map, Reply, ReplyError, Status, encode

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")
GROUP.container(
    "config", since="2.0.0", summary="Groups the commands that read and change directives."
)

# Limits of the cache for replies of CONFIG GET: the number of replies, and the bytes of a reply and
# its request together.
MAX_CACHED_REPLIES: Final = 64
MAX_CACHED_REPLY_BYTES: Final = 32 * 1024

# The only directives that a non-operator may set under `protected-control`. `busy-reply-threshold`
# and `maxmemory-clients` are excluded, because they decide whether a busy server answers sentinels,
# and whether it disconnects them. `masterauth` is ignored under `protected-control`, but is allowed
# because the usual procedures for changing a Redis password set it.
APPLICATION_DIRECTIVES: Final = frozenset(
    ("requirepass", "masterauth", *(each.name for each in (*MEMORY, *ENCODINGS, *MONITORING)))
) - {"busy-reply-threshold", "maxmemory-clients"}

HELP: Final = (
    "CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET <pattern> [<pattern> ...]",
    "    Return the directives that match any of the glob patterns, with their values.",
    "SET <directive> <value> [<directive> <value> ...]",
    "    Set directives: all of them, or none if one is rejected.",
    "RESETSTAT",
    "    Reset the statistics that INFO reports.",
    "REWRITE",
    "    Rewrite the configuration file with the current configuration.",
    "HELP",
    "    Print this help.",
)


class Configuration(Component):
    """The CONFIG command for the engine's configuration.

    RESETSTAT resets the counters of commands and errors, and those of every component.
    """

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self._server = server
        # Cached replies of CONFIG GET by protocol, kind of user and patterns. They are valid only
        # for the configuration in `_cached_snapshot`.
        self._replies: dict[tuple[int, bool, bool, bool, tuple[bytes, ...]], Encoded] = {}
        self._cached_snapshot: object = None

    def groups(self) -> Sequence[Group]:
        """Return the group of CONFIG and its subcommands."""
        return (GROUP,)

    @GROUP.command(
        "config|get",
        -3,
        "admin noscript loading stale",
        across_shards="live_masters",
        traits="harmless reads_directives",
        since="2.0.0",
        complexity="O(N*D) for N patterns and D directives",
        summary="Returns the values of directives.",
        syntax="parameter [parameter ...]",
        history=[("7.0.0", "Accepts several patterns in one call.")],
    )
    def get(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the names and values of the directives that match the patterns."""
        config = self.engine.config
        if self._cached_snapshot is not config.snapshot or len(self._replies) >= MAX_CACHED_REPLIES:
            self._cached_snapshot = config.snapshot
            self._replies = {}
        is_application, lacks_secret = ctx.is_application, ctx.lacks_secret(SECRET)
        is_routed = serves_router(ctx)
        cache_key = (ctx.protocol, is_application, lacks_secret, is_routed, tuple(argv[2:]))
        reply = self._replies.get(cache_key)
        if reply is None:
            found = config.get(argv[2:], _compile)
            if lacks_secret:
                found = {
                    n: v for n, v in found.items() if not self._is_hidden(n, v, is_application)
                }
            if is_routed:  # a router presents the cluster as a single server
                found |= {name: b"no" for name in found if name.lower() == b"cluster-enabled"}
            items = [part for pair in found.items() for part in pair]
            reply = Encoded(encode(Map(items), ctx.protocol))
            if sum(map(len, argv)) + len(reply.wire) <= MAX_CACHED_REPLY_BYTES:
                self._replies[cache_key] = reply
        return reply

    def _is_hidden(self, name: bytes, value: bytes, is_application: bool) -> bool:
        """Return whether a directive is hidden from a client that lacks the cluster secret."""
        directive = self.engine.config.find(decode(name))
        if directive is None or not directive.sensitive or directive.name == "requirepass":
            return False
        return is_application or directive.needs_secret or self.engine.users.operator.accepts(value)

    @GROUP.command(
        "config|set",
        -4,
        "admin noscript loading stale",
        traits="peer sets_directives",
        intercepted_by="shared_users shared_settings",
        since="2.0.0",
        complexity="O(N) for N directives, plus the work that their new values cause",
        summary="Sets directives while the server runs.",
        syntax="parameter value [parameter value ...]",
        history=[("7.0.0", "Accepts several directives in one call.")],
        tips=["request_policy:all_nodes", "response_policy:all_succeeded"],
    )
    def set(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Set all of the directives, or none if one is rejected."""
        if len(argv) % 2:
            raise ReplyError(SYNTAX_ERROR)
        config = self.engine.config
        pairs: list[tuple[str, str]] = []
        args = ArgumentCursor(argv, 2)
        while args.remaining():
            name = decode(args.take())
            pairs.append((name, decode(args.take())))
        for directive in filter(None, (config.find(name) for name, _ in pairs)):
            is_reserved = ctx.is_application and directive.name not in APPLICATION_DIRECTIVES
            if is_reserved or (directive.needs_secret and ctx.lacks_secret(SECRET)):
                subject = b"The directive '%b'" % directive.name.encode()
                raise ReplyError(NEEDS_CLUSTER_SECRET % subject)
        try:
            config.set(pairs, local=ctx.socket.is_local, loading=self._server.loading)
        except LoadingError as error:
            raise ReplyError(f"LOADING {error}".encode()) from None
        except SetError as error:
            raise ReplyError(f"ERR {error}".encode(errors="surrogateescape")) from None
        return OK

    @GROUP.command(
        "config|rewrite",
        2,
        "admin noscript loading stale",
        across_shards="live_nodes",
        intercepted_by="shared_settings",
        since="2.8.0",
        complexity="O(1)",
        summary="Rewrites the configuration file with the current configuration.",
    )
    def rewrite(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Rewrite the configuration file."""
        config, log = self.engine.config, self.engine.log
        if not config.file:
            raise ReplyError(b"ERR The server is running without a config file")
        try:
            with self._server.disk.blocking():
                rewrite_file(config, self._server.disk.files)
        except OSError as error:
            log.warning(f"CONFIG REWRITE failed: {config.file}: {explain(error)}")
            reason = error.strerror or str(error)
            raise ReplyError(f"ERR Rewriting config file: {reason}".encode()) from None
        log.notice("CONFIG REWRITE executed with success.")
        return OK

    @GROUP.command(
        "config|resetstat",
        2,
        "admin noscript loading stale",
        across_shards="live_nodes",
        since="2.0.0",
        complexity="O(1)",
        summary="Sets the counters of INFO back to zero.",
    )
    def reset_stat(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Reset all counters."""
        self.engine.reset_statistics()
        return OK

    @GROUP.command(
        "config|help",
        2,
        "loading stale",
        since="5.0.0",
        complexity="O(1)",
        summary="Lists the subcommands of CONFIG.",
    )
    def help(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return the lines of HELP."""
        return [Status(line.encode()) for line in HELP]


def _compile(glob: bytes) -> pattern.Matcher:
    return pattern.compile(glob, nocase=True)
