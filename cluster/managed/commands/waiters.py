"""CLUSTER AWAIT_KEYS and AWAIT_ACKS, with which a router registers what its clients wait for.

Neither command blocks, so all waits of a router can share a connection. The router gives each wait
an ID, and the node reports on it with the push message ``wait <id> [<number> ...]``. A registration
replaces an earlier one with the same ID, and ends with its connection.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.commands.family import ManagedFamily, refuse_unmanaged
from sentrio.cluster.managed.wait_queues import STREAM, TYPES, RemoteWaiter, WaitQueues, report
from sentrio.node.engine.arguments import SYNTAX_ERROR, bounded_integer, integer, positive_integer
from sentrio.node.engine.command import Group, keys_counted
from sentrio.node.engine.component import SLOW_TICK_SECONDS
from sentrio.node.protocol.resp import OK, Reply, ReplyError
from sentrio.node.protocol.slots import key_slot
from sentrio.node.types.stream.entry_id import parse_id

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session
    from sentrio.node.keyspace.database import Database
    from sentrio.node.replication.acknowledgements import Acknowledgements, WaitCondition

GROUP: Final = Group("cluster")
FLAGS: Final = "admin noscript no_multi skip_monitor skip_slowlog"


class WaiterRegistry(ManagedFamily):
    """Keeps the waits of routers' clients, and reports when they can end."""

    def __init__(
        self, engine: Engine, cluster: ManagedCluster | None, acks: Acknowledgements
    ) -> None:
        super().__init__(engine, cluster)
        self._queues = WaitQueues(engine, self._is_served)
        self._acks = acks
        # The waits for acknowledgements by connection and ID, each with its last reported counts.
        self._conditions: dict[tuple[Session, int], tuple[WaitCondition, list[int]]] = {}
        if cluster is not None:
            acks.on_progress.append(self._report_acks)
            engine.blocking.remote_counters.append(self._count_waits)

    def _count_waits(self) -> int:
        return self._queues.count + len(self._conditions)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def tick(self, now_ns: int) -> None:
        self._queues.check(now_ns)
        self._report_acks()

    def idle_time(self) -> float:
        return 0.0 if self._queues.queues or self._conditions else SLOW_TICK_SECONDS

    def session_closed(self, session: Session) -> None:
        self._queues.remove_all(session)
        for name in [name for name in self._conditions if name[0] is session]:
            del self._conditions[name]

    @GROUP.command(
        "cluster|await_keys",
        -5,
        f"readonly {FLAGS}",
        keys=[keys_counted("RO", 3)],
        since="8.8.0",
        complexity="O(N) where N is the number of keys",
        summary="Tells a router when a key has data for one of its blocked clients.",
        syntax="id:integer numkeys:integer key [key ...] [arg [arg ...]]",
        categories="-read",
        doc_flags=("syscmd",),
    )
    def await_keys(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Execute ``id numkeys key ... [waited-us is-new kind group min-idle demand need ...]``.

        Each key has a ``need``: the least number of elements, or XREAD's ID. The node reports once,
        with the position of a key that is ready. The reply is an array: 1 if there is data for
        earlier clients only and otherwise 0, followed by XREAD's IDs with ``$`` resolved.

        Without the optional part, the request ends the wait. Its key then only routes it.
        """
        if self._cluster is None:
            raise refuse_unmanaged(self.engine)
        wait_id, end = integer(argv[2]), 4 + bounded_integer(argv[3], 1, len(argv) - 4)
        released = self._queues.remove(ctx, wait_id)
        reply: Reply = OK
        if end < len(argv):
            reply = self._add(ctx, wait_id, argv[4:end], argv[end:])
        else:
            ctx.marks.next = 0  # a reply that waited for replicas would hold up later reports
        if released is not None:
            self._queues.serve(released.name, None)
        return reply

    def _add(self, ctx: Session, wait_id: int, keys: list[bytes], words: list[bytes]) -> Reply:
        if len(words) != 6 + len(keys) or words[2] not in TYPES:
            raise ReplyError(SYNTAX_ERROR)
        waited_us, is_new, kind, group, min_idle, demand, *needs = words
        # The router sends a duration, so the routers' clocks may differ.
        arrived_ns = self.engine.ended_ns - 1000 * integer(waited_us)
        waiter = RemoteWaiter(ctx, wait_id, arrived_ns, positive_integer(demand))
        min_idle_ms = integer(min_idle)
        minimums = [] if kind == STREAM else [integer(need) for need in needs]
        queues = [self._queues.find((ctx.db, key, kind, group, min_idle_ms)) for key in keys]
        ids: list[bytes] = []
        if kind == STREAM:
            ids = [queue.resolve_id(need) for queue, need in zip(queues, needs, strict=True)]
            # `+` and invalid IDs need nothing, since the command has its reply at once.
            minimums = [0 if (last := parse_id(each, 0)) is None else last + 1 for each in ids]
        places = list(zip(queues, minimums, strict=True))
        return [int(self._queues.add(waiter, places, is_new == b"1")), *ids]

    def _is_served(self, db: Database, key: bytes) -> bool:
        state, slot = self._mode.state, key_slot(key)
        if state.owners[slot] is not state.myself:
            return slot in state.importing
        return slot not in state.migrating or key in db.table

    @GROUP.command(
        "cluster|await_acks",
        -3,
        FLAGS,
        since="8.8.0",
        complexity="O(1)",
        summary="Tells a router how many replicas have acknowledged the writes so far.",
        doc_flags=("syscmd",),
    )
    def await_acks(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Execute ``id [[numlocal] numreplicas timeout]``, like WAIT or WAITAOF.

        The node reports the numbers of that command's reply at once, and after each change until
        they suffice. The router handles the timeout, and ends the wait by sending only its ID.
        """
        if self._cluster is None:
            raise refuse_unmanaged(self.engine)
        if len(argv) not in (3, 5, 6):
            raise ReplyError(SYNTAX_ERROR)
        name = ctx, integer(argv[2])
        self._conditions.pop(name, None)
        if len(argv) > 3:
            self._conditions[name] = self._acks.parse_condition(argv[3:]), []
            self._report(ctx, name[1])
        if name in self._conditions:
            self._acks.request_acks()
        return OK

    def _report_acks(self) -> None:
        if self._conditions:
            for session, wait_id in list(self._conditions):
                self._report(session, wait_id)

    def _report(self, session: Session, wait_id: int) -> None:
        condition, reported = self._conditions.pop((session, wait_id))
        if not self._acks.is_reachable(condition):
            report(session, wait_id, [])
            return
        counts = self._acks.list_counts(condition)
        if counts != reported:
            report(session, wait_id, counts)
        if not self._acks.is_reached(condition):
            self._conditions[session, wait_id] = condition, counts
