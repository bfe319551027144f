"""The section of INFO about a node's waits for its disk, its replicas and its locks."""

from __future__ import annotations

from collections.abc import Sequence

from sentrio.node.engine.command import SKIP_SLOWLOG, Command
from sentrio.node.engine.component import Component
from sentrio.node.engine.durations import SLOW_NS
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply
from sentrio.node.services.diagnostics.request_times import WAITS_SECTION, collect_node_times


class WaitStatistics(Component):
    """Adds the section Waits, which INFO shows only on request, and counts slow commands for it."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)
        engine.observers.observe_slow(self._count_slow_command, SLOW_NS)

    def _count_slow_command(
        self, session: Session, command: Command, argv: list[bytes], duration_ns: int, reply: Reply
    ) -> None:
        # As in the slow log, a transaction is known by its commands, and a script as a whole.
        if not command.flags & SKIP_SLOWLOG and session.caller is None:
            self.engine.times.note_slow_command(duration_ns, self.engine.ended_ns, command.name)

    def sections(self) -> Sequence[Section]:
        return (Section(WAITS_SECTION, self._collect, default=False),)

    def _collect(self) -> Fields:
        return collect_node_times(self.engine.times, self.engine.clock.monotonic_ns())
