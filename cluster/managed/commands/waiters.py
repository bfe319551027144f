"""CLUSTER AWAIT_KEYS and its relatives, with which a router's clients wait at a node.

None of them blocks, so all waits of a router can share a connection. The router gives each wait an
ID, by which the node's push messages refer to it (`cluster/managed/waits/messages.py`). A
registration replaces an earlier one with the same ID, and ends with its connection.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.commands.family import refuse_unmanaged
from sentrio.cluster.managed.waits.departures import Departures
from sentrio.cluster.managed.waits.messages import report
from sentrio.cluster.managed.waits.queues import WaitQueues
from sentrio.cluster.managed.waits.waiter import RemoteWaiter
from sentrio.node.engine.arguments import SYNTAX_ERROR, bounded_integer, integer
from sentrio.node.engine.command import Command, Group, key, keys_counted
from sentrio.node.engine.component import SLOW_TICK_SECONDS, Component
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.reply_marks import ACCESS_WRITE
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import OK, Error, Reply, ReplyError
from sentrio.node.services.pop_returns import put_back

if TYPE_CHECKING:
    from sentrio.node.replication.acknowledgements import Acknowledgements, WaitCondition

GROUP: Final = Group("cluster")
FLAGS: Final = "admin noscript no_multi skip_monitor skip_slowlog"


class WaiterRegistry(Component):
    """Keeps the waits of routers' clients. On an unmanaged node, the optional parts are None."""

    def __init__(
        self,
        engine: Engine,
        queues: WaitQueues | None,
        departures: Departures | None,
        acks: Acknowledgements,
    ) -> None:
        super().__init__(engine)
        self._queues = queues
        self._departures = departures
        self._acks = acks
        # The waits for acknowledgements by connection and ID, each with its last reported counts.
        self._conditions: dict[tuple[Session, int], tuple[WaitCondition, list[int]]] = {}
        if queues is not None:
            acks.on_progress.append(self._report_acks)
            engine.blocking.remote_counters.append(self._count_waits)

    def _require_queues(self) -> WaitQueues:
        if self._queues is None:
            raise refuse_unmanaged(self.engine)
        return self._queues

    def _count_waits(self) -> int:
        return self._require_queues().count + len(self._conditions)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def tick(self, now_ns: int) -> None:
        if self._queues is not None:
            self._queues.check(now_ns)
        self._report_acks()

    def idle_time(self) -> float:
        has_queues = self._queues is not None and len(self._queues.queues) > 0
        return 0.0 if has_queues or self._conditions else SLOW_TICK_SECONDS

    def session_closed(self, session: Session) -> None:
        if self._queues is not None:
            self._queues.remove_all(session)
        for name in [name for name in self._conditions if name[0] is session]:
            del self._conditions[name]

    @GROUP.command(
        "cluster|await_keys",
        -5,
        f"readonly {FLAGS}",
        keys=[keys_counted("RO", 3)],
        traits="registers_wait",
        since="8.8.0",
        complexity="O(N) for N keys",
        summary="Serves or wakes a router's blocked client when one of its keys has data.",
        syntax="id:integer numkeys:integer key [key ...] arg [arg ...]",
        categories="-read",
        doc_flags=("syscmd",),
    )
    def await_keys(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Execute ``id numkeys key ... waited-us is-new <WAKE | AS identity ...> command ...``.

        With WAKE, the node only reports which of the keys has data. With ``AS user proof protocol
        modes``, it executes the command if it can. The keys are then all of the command's, so that
        no new client joins a queue while a transaction is changing one of them.

        The reply is an array: 1 if there is data for earlier clients only and otherwise 0, followed
        by XREAD's IDs with ``$`` resolved.
        """
        queues = self._require_queues()
        end = 4 + bounded_integer(argv[3], 1, len(argv) - 4)
        waiter = self._parse_waiter(ctx, integer(argv[2]), argv[end:])
        arguments = waiter.arguments
        if (arguments.keys if waiter.identity else arguments.awaited) != argv[4:end]:
            raise ReplyError(SYNTAX_ERROR)
        if waiter.may_run_here:
            # If the replicas do not confirm the reply, it must not turn into an error that says
            # that nothing has happened.
            ctx.marks.next |= ACCESS_WRITE
        reply: list[Reply] = [int(queues.add(waiter, argv[end + 1] == b"1"))]
        if not waiter.is_write:
            reply.extend(arguments.argv[arguments.ids_at :])
        return reply

    def _parse_waiter(self, ctx: Session, wait_id: int, words: list[bytes]) -> RemoteWaiter:
        if len(words) > 7 and words[2] == b"AS":
            identity, request = words[3:7], words[7:]
        elif len(words) > 3 and words[2] == b"WAKE":
            identity, request = [], words[3:]
        else:
            raise ReplyError(SYNTAX_ERROR)
        command = self.engine.table.find(request)
        if type(command) is not Command:
            assert type(command) is Error
            raise ReplyError(command.text)
        awaits = command.spec.awaits
        if awaits is None or not command.accepts(len(request)):
            raise ReplyError(SYNTAX_ERROR)
        # The router sends a duration, so the routers' clocks may differ.
        arrived_ns = self.engine.ended_ns - 1000 * integer(words[0])
        link = self._require_queues().hear_from(ctx)
        return RemoteWaiter(link, wait_id, arrived_ns, command, awaits(request, 0), identity)

    @GROUP.command(
        "cluster|await_cancel",
        -2,
        f"loading stale allow_busy {FLAGS}",
        since="8.8.0",
        complexity="O(N) for waits on N keys",
        summary="Ends the waits of a router's clients, and shows that the router is alive.",
        syntax="[id:integer [id:integer ...]]",
        doc_flags=("syscmd",),
    )
    def await_cancel(self, ctx: Session, argv: list[bytes]) -> Reply:
        """End waits. For a wait for keys, a push message tells whether it has been served."""
        queues = self._require_queues()
        link = queues.hear_from(ctx)
        for wait_id in [integer(word) for word in argv[2:]]:
            self._conditions.pop((ctx, wait_id), None)
            queues.expected.discard(wait_id)
            waiter = link.waiters.get(wait_id)
            if waiter is not None:
                queues.cancel(waiter)
        return OK

    @GROUP.command(
        "cluster|await_abandon",
        5,
        f"loading stale allow_busy {FLAGS}",
        since="8.8.0",
        complexity="O(1)",
        summary="Tells a node that a router's blocked client has left.",
        syntax="stream:string id:integer last-id:integer",
        doc_flags=("syscmd",),
    )
    def await_abandon(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Stop serving the wait ``id`` of a stream. ``last-id`` is the router's highest so far."""
        if self._departures is None:
            raise refuse_unmanaged(self.engine)
        self._departures.add(argv[2], integer(argv[3]), integer(argv[4]))
        return OK

    @GROUP.command(
        "cluster|await_return",
        -5,
        f"write {FLAGS}",
        keys=[key("RW insert", 2)],
        since="8.8.0",
        complexity="O(N) for N writes since the pop",
        summary="Puts back what was popped for a router's client that has left.",
        syntax="key id:integer element [element ...]",
        categories="-write",
        doc_flags=("syscmd",),
    )
    def await_return(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return 1 if the pop is undone, and else 0. A score follows each member of a sorted set.

        ``id`` is that of the wait if the node has served it, or 0 after an attempt by the router.
        """
        self._require_queues()
        pop = self.engine.pops.find_pop(ctx.db, argv[2], integer(argv[3]), argv[4:])
        return int(pop is not None and put_back(ctx, pop, argv[2], argv[4:]))

    @GROUP.command(
        "cluster|await_acks",
        -5,
        FLAGS,
        traits="syncs",
        since="8.8.0",
        complexity="O(1)",
        summary="Tells a router how many replicas have acknowledged the writes so far.",
        doc_flags=("syscmd",),
    )
    def await_acks(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Execute ``id [numlocal] numreplicas timeout``, like WAIT or WAITAOF.

        The node reports the numbers of that command's reply at once, and after each change until
        they suffice. The router handles the timeout.
        """
        self._require_queues()
        if len(argv) > 6:
            raise ReplyError(SYNTAX_ERROR)
        name = ctx, integer(argv[2])
        condition = self._acks.parse_condition(ctx, argv[3:])
        self._conditions[name] = condition, []
        self._report(ctx, name[1])
        if name in self._conditions:
            self._acks.hasten(condition)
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
