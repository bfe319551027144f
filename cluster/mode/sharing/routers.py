"""The routers of the cluster, so that tools and other routers can find them through any node.

A router announces itself to one node every few seconds, and that node shares the entry. The entry
of a dead router stays as long as no other router outlives it by :data:`RETENTION_MS`. So a cluster
whose only router has died keeps saying so, and routers that were replaced disappear.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from sentrio.cluster.machine.shared_table import (
    MAX_ROUTER_SILENCE_MS,
    NODE_BITS,
    ROUTER,
    SharedEntry,
    make_watermark,
)
from sentrio.cluster.mode.commands.family import ClusterFamily
from sentrio.node.engine.arguments import SYNTAX_ERROR, bounded_integer
from sentrio.node.engine.command import Group
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.resp import OK, Map, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.mode.component import ClusterMode
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session

GROUP: Final = Group("cluster")

RETENTION_MS: Final = 10 * 60 * 1000
# The values of an entry, which an empty one removes.
CONNECTED: Final = b"connected"
DISCONNECTED: Final = b"disconnected"


class RouterRegistry(ClusterFamily):
    """CLUSTER ROUTERS and CLUSTER ROUTER_ANNOUNCE."""

    def __init__(self, engine: Engine, cluster: ClusterMode | None) -> None:
        super().__init__(engine, cluster)
        self._announced: dict[Session, SharedEntry] = {}  # the last entry of each connection
        # When each entry arrived, in monotonic nanoseconds. Versions may be ahead of the clock.
        self._arrived_ns: dict[bytes, int] = {}
        if cluster is not None:
            cluster.machine.anti_entropy.on_entries.append(self._note_arrival)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def session_closed(self, session: Session) -> None:
        entry = self._announced.pop(session, None) if self._announced else None
        if entry is not None and entry in self._list_entries():
            # The version precedes the router's next announcement, wherever that arrives.
            self._publish(entry._replace(version=entry.version + 1, value=DISCONNECTED))

    @GROUP.command(
        "cluster|routers",
        -2,
        "admin noscript loading stale",
        since="7.4.0",
        complexity="O(N) where N is the number of routers",
        summary="Lists or forgets the cluster's routers. Only Sentrio has this command.",
        syntax="[forget=<FORGET [address]>]",
    )
    def routers(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return a map for each router: `address`, `state` (`ok` or `down`) and `silent-ms`.

        FORGET removes one router or all, until they announce themselves again.
        """
        action = argv[2].lower() if len(argv) > 2 else b""
        entries = self._list_entries()
        if action == b"forget" and len(argv) <= 4:
            for entry in entries:
                if entry.value and argv[3:] in ([], [entry.name]):
                    self._publish(self._make(entry.name, b""))
            return OK
        if len(argv) > 2:
            raise ReplyError(SYNTAX_ERROR)
        return self._describe_all()

    # It needs a right of its own, because routers send their clients' passwords to this address.
    @GROUP.command(
        "cluster|router_announce",
        4,
        "admin noscript loading stale",
        since="7.4.0",
        complexity="O(N) where N is the number of routers",
        summary="Adds a router, and lists all. Only Sentrio has this command.",
        syntax="host port:integer",
        doc_flags=("syscmd",),
    )
    def announce(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Reply like CLUSTER ROUTERS. An empty host stands for that of the connection."""
        self._announce(ctx, argv[2], bounded_integer(argv[3], 1, MAX_PORT))
        return self._describe_all()

    def _describe_all(self) -> Reply:
        return [self._describe(entry) for entry in sorted(self._list_entries()) if entry.value]

    def _announce(self, ctx: Session, host: bytes, port: int) -> None:
        peer = ctx.socket.address.rpartition(b":")[0].strip(b"[]")
        if not host or (_is_loopback(host) and not _is_loopback(peer)):
            host = peer
        entry = self._make((b"[%b]:%d" if b":" in host else b"%b:%d") % (host, port), CONNECTED)
        self._announced[ctx] = entry
        self._mode.machine.catalog.links.become_hub(self._mode.now())
        self._publish(entry)
        expired = entry.version - (RETENTION_MS * 1000 << NODE_BITS)
        if any(each.version <= expired for each in self._list_entries()):
            self._mode.machine.anti_entropy.publish([make_watermark(ROUTER, expired)])

    def _describe(self, entry: SharedEntry) -> Reply:
        waited_ms = (self.engine.clock.monotonic_ns() - self._arrived_ns[entry.name]) // 1_000_000
        silent_ms = max(waited_ms, self.engine.keyspace.now - entry.time_ms)
        is_up = entry.value == CONNECTED and silent_ms <= MAX_ROUTER_SILENCE_MS
        state = b"ok" if is_up else b"down"
        return Map([b"address", entry.name, b"state", state, b"silent-ms", silent_ms])

    def _list_entries(self) -> list[SharedEntry]:
        return self._mode.machine.anti_entropy.table.select(ROUTER)

    def _make(self, address: bytes, value: bytes) -> SharedEntry:
        table = self._mode.machine.anti_entropy.table
        version = table.next_version(int(self.engine.clock.wall() * 1_000_000))
        return SharedEntry(ROUTER, address, version, value)

    def _publish(self, entry: SharedEntry) -> None:
        self._mode.machine.anti_entropy.publish([entry])
        self._note_arrival([entry])

    def _note_arrival(self, entries: list[SharedEntry]) -> None:
        now_ns = self.engine.clock.monotonic_ns()
        arrived = {entry.name: now_ns for entry in entries if entry.kind == ROUTER}
        if arrived:
            known = self._arrived_ns | arrived
            self._arrived_ns = {entry.name: known[entry.name] for entry in self._list_entries()}


def _is_loopback(host: bytes) -> bool:
    try:
        return ip_address(host.decode()).is_loopback
    except ValueError:
        return host == b"localhost"
