"""CLUSTER COVERAGE, with which a router checks that it counts the keys of each slot once.

The masters answer DBSIZE at different moments. If a slot changes its owner in between, both count
its keys or neither does. So a router sends this command right before each of ``KEY_REPORTS``, and
compares the masters' replies (`cluster/router/sessions/broadcasting.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.cluster.managed.commands.family import ManagedFamily
from sentrio.cluster.member.slot_keys import ForeignSlots
from sentrio.cluster.protocol.state import slot_bitmap, slot_bits
from sentrio.node.engine.command import Command, Group, Handler
from sentrio.node.engine.interception import Interception
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Error, Reply
from sentrio.node.protocol.slots import SLOTS

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster
    from sentrio.node.engine.engine import Engine

GROUP: Final = Group("cluster")

ALL_SLOTS: Final = (1 << SLOTS) - 1
OUTDATED: Final = Error(b"TRYAGAIN A slot has changed its owner since CLUSTER COVERAGE")


class CoverageCommand(ManagedFamily):
    """Implements CLUSTER COVERAGE.

    It also checks that the reply is still valid when the client sends its next DBSIZE, INFO, KEYS
    or RANDOMKEY.
    """

    def __init__(self, engine: Engine, cluster: ManagedCluster | None) -> None:
        super().__init__(engine, cluster)
        self._promised: dict[Session, tuple[int, int]] = {}
        if cluster is not None:
            engine.table.intercept(Interception.COVERAGE_CHECK, self._report)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    def session_closed(self, session: Session) -> None:
        self._promised.pop(session, None)

    @GROUP.command(
        "cluster|coverage",
        2,
        "noscript loading stale skip_monitor skip_slowlog no_multi allow_busy",
        traits="precedes_count",
        since="8.8.0",
        complexity="O(N) for N nodes",
        summary="Tells a router which slots the next DBSIZE, KEYS, RANDOMKEY or INFO covers.",
        doc_flags=("syscmd",),
    )
    def coverage(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Return two bitmaps: the slots whose keys this node counts, and those of other shards.

        Unassigned slots, and slots that are being imported key by key, are in neither bitmap. Slots
        whose keys this master lacks are in the second, so that no count passes without them.
        """
        self._promised[ctx] = coverage = self._find_coverage()
        return [slot_bitmap(slots) for slots in coverage]

    def _find_coverage(self) -> tuple[int, int]:
        state, hidden = self._mode.state, self._mode.hidden_slots.bits
        own = slot_bits((state.myself.master or state.myself).slots)
        elsewhere = hidden | self._mode.machine.shard.missing
        return own & ~hidden, ForeignSlots(state).select(ALL_SLOTS) | elsewhere

    def _report(self, command: Command, handler: Handler, ctx: Session, argv: list[bytes]) -> Reply:
        """Run a command of ``KEY_REPORTS``, unless a slot has moved since CLUSTER COVERAGE.

        A slot can move in between if the command arrives late or is postponed. The reply is then
        TRYAGAIN.
        """
        promised = self._promised.pop(ctx, None)
        if promised is not None and not ctx.in_exec:
            if promised != self._find_coverage():
                return OUTDATED
            # Hide the uncommitted writes of open transactions. `LockGuard` does that for other
            # commands but not for INFO, whose keyspace section would otherwise count the writes.
            self.engine.keyspace.hide_uncommitted()
        return handler(ctx, argv)
