"""CLUSTER WAIT_RANK, with which routers agree on which blocked client gets the next element.

A client whose keys are on several shards waits in its router. Each router tells a key's node how
long its first client has been waiting, and learns how many routers have an earlier client. Only the
node's clock is used, so the routers' clocks may differ.

The entries are only hints, so they are neither logged nor migrated. A router updates its entry
whenever it reads the key, which it does after each change of the key. Until then the entry may name
a client that has left. Such a stale entry can make another router wait, so the node notifies that
router when the entry is updated.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from sentrio.cluster.managed.commands.family import ManagedFamily, refuse_unmanaged
from sentrio.node.engine.arguments import integer
from sentrio.node.engine.command import Group, key
from sentrio.node.protocol.resp import Reply, encode_request
from sentrio.node.services.tracking.invalidations import PUSH

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session

GROUP: Final = Group("cluster")

# Older entries are ignored. A router reads the key, and so updates its entry, once a second.
MAX_ENTRY_AGE_NS: Final = 3_000_000_000
# WAIT_RANK replies null while only one router uses it. After calls from two different connections,
# it replies with ranks for this long.
SHARED_USE_NS: Final = 600_000_000_000

QueueName = tuple[int, bytes, bytes]
"""The database, the key, and the consumer group."""


class _Entry(NamedTuple):
    """When a router's first waiting client arrived, and when the router last reported that.

    Both are times of the monotonic clock.
    """

    arrived_ns: int
    updated_ns: int


class WaiterRegistry(ManagedFamily):
    """Implements CLUSTER WAIT_RANK, and tracks which routers have clients waiting for a key."""

    def __init__(self, engine: Engine, cluster: ManagedCluster | None) -> None:
        super().__init__(engine, cluster)
        # The entries of each queue by session ID. The least recently updated queue comes first.
        self._queues: dict[QueueName, dict[int, _Entry]] = {}
        self._last_session = 0
        self._shared_until_ns = 0

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "cluster|wait_rank",
        5,
        "readonly admin noscript no_multi skip_monitor skip_slowlog",
        keys=[key("RO", 2)],
        since="7.4.0",
        complexity="O(N) where N is the number of routers",
        summary="Orders the clients that wait for a key in several routers.",
        syntax="key group:string microseconds:integer",
        categories="-read",
        doc_flags=("syscmd",),
    )
    def wait_rank(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Record how long a router's oldest blocked client has waited, and return its rank.

        The rank is the number of other routers with a client that has waited longer for the key. A
        wait of 0 removes the router's entry. The reply is null if no other router uses the command.
        In that case the router need not remove its entry. A router whose rank has just improved
        gets an invalidation message, if the key exists.
        """
        if self._cluster is None:
            raise refuse_unmanaged(self.engine)
        waited_us, now_ns = integer(argv[4]), self.engine.ended_ns
        arrived_ns = now_ns - waited_us * 1000
        if self._last_session not in (0, ctx.id):
            self._shared_until_ns = now_ns + SHARED_USE_NS
        self._last_session = ctx.id
        name = (ctx.db.index, argv[2], argv[3])
        entries = self._take_entries(name)
        old = entries.pop(ctx.id, None)
        if old is not None and entries and ctx.db.stored(argv[2]) is not None:
            for session_id, entry in entries.items():
                if old.arrived_ns < entry.arrived_ns <= arrived_ns:
                    self.engine.sessions[session_id].send(PUSH + encode_request([argv[2]]))
        earlier = sum(entry.arrived_ns < arrived_ns for entry in entries.values())
        if waited_us > 0:
            entries[ctx.id] = _Entry(arrived_ns, now_ns)
        if entries:
            self._queues[name] = entries
        self._drop_abandoned_queues()
        return earlier if now_ns < self._shared_until_ns else None

    def _take_entries(self, name: QueueName) -> dict[int, _Entry]:
        """Remove a queue, and return its entries that are recent and still have a connection."""
        oldest_ns = self.engine.ended_ns - MAX_ENTRY_AGE_NS
        return {
            session_id: entry
            for session_id, entry in self._queues.pop(name, {}).items()
            if entry.updated_ns > oldest_ns and session_id in self.engine.sessions
        }

    def _drop_abandoned_queues(self) -> None:
        """Drop up to two of the per-key queues of waiting routers whose entries have all expired.

        A request adds at most one queue, so abandoned queues cannot pile up.
        """
        oldest_ns = self.engine.ended_ns - MAX_ENTRY_AGE_NS
        for name, entries in list(islice(self._queues.items(), 2)):
            if all(entry.updated_ns <= oldest_ns for entry in entries.values()):
                del self._queues[name]
