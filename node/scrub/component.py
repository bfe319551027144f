"""Runs the scrub's jobs repeatedly, within a configured share of the processor's time."""

from __future__ import annotations

import re
import traceback
from collections.abc import Awaitable, Callable, Sequence
from math import inf
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.engine.command import Group
from sentrio.node.engine.component import Component
from sentrio.node.engine.information import Fields, Section
from sentrio.node.protocol.resp import Reply, Status

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server

GROUP: Final = Group("server")

PACE: Final = "scrub-cpu-permille"
REQUESTED_PERMILLE: Final = 250  # the minimum CPU share of a pass started by the SCRUB command
# The maximum working time that is counted for one step of a job. A step takes longer only if the
# process has stalled, and counting that time would make the scrub sleep for too long afterwards.
MAX_STEP_NS: Final = 50_000_000
SLICE_NS: Final = 1_000_000  # the working time between two pauses
# The minimum working time that is counted for one step of a job. It covers unmeasured costs, such
# as handing work to a thread or sending checksums to a replica.
MIN_STEP_NS: Final = 250_000
# Before each pass, the scrub sleeps as if it had worked for this long. With `scrub-cpu-permille 1`,
# passes are thus a minute apart.
PASS_NS: Final = 60_000_000
QUOTED_KEY: Final = re.compile(r"""\bkey b?["'].*["']""", re.DOTALL)


class Scrub(Component):
    """Runs the background integrity checks at a limited rate, and records what they find.

    A pass runs each of ``jobs``. The jobs call :meth:`pause` after each step.
    """

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self.server = server
        self.jobs: list[Callable[[], Awaitable[None]]] = []
        self.compared_parts = 0
        self._passes = 0
        self._damaged_files = 0
        self._divergences = 0
        self._last_finding = ""
        self._found_at = 0.0  # in Unix seconds
        self._is_requested = False
        self._is_running = False
        self._spent_ns = 0  # the working time since the last pause
        self._scope = trio.CancelScope()  # cancels the current pass, or the pause before it
        server.log.on_damage.append(self.note_damage)
        server.config.on_change(PACE, self._restart)

    def groups(self) -> Sequence[Group]:
        return (GROUP,)

    @GROUP.command(
        "scrub",
        1,
        "admin noscript",
        across_shards="all_copies",
        since="8.8.0",
        complexity="O(1)",
        summary="Verifies the server's files and its replicas' data in the background, now.",
    )
    def scrub(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Start a full check in the background. INFO's ``scrub_in_progress`` is 0 once it ends."""
        self._is_requested = True
        self._restart()
        return Status(b"Background scrub started")

    def _restart(self) -> None:
        self._scope.cancel()

    async def run(self) -> None:
        while True:
            with trio.CancelScope() as self._scope:
                self._is_running = False
                if not self._is_requested:
                    await self._sleep(PASS_NS)
                self._is_running = True
                for job in self.jobs:
                    await self._run_job(job)
                await trio.lowlevel.checkpoint()  # SCRUB may have been called during the last step
                self._passes += 1
                self._is_requested = False

    async def _run_job(self, job: Callable[[], Awaitable[None]]) -> None:
        try:
            if not self.server.loading:
                await job()
        except Exception:
            # A bug in the scrub must not end the server.
            self.engine.statistics.unexpected += 1
            self.server.log.unexpected_error("the scrub", traceback.format_exc())

    async def pause(self, began_ns: int) -> None:
        """Account for a step that began at ``began_ns``, and sleep to stay within the CPU share."""
        taken = self.engine.clock.monotonic_ns() - began_ns
        self._spent_ns += min(max(MIN_STEP_NS, taken), MAX_STEP_NS)
        if self._spent_ns >= SLICE_NS:
            spent, self._spent_ns = self._spent_ns, 0
            await self._sleep(spent)

    async def _sleep(self, spent_ns: int) -> None:
        pace = max(self.server.config.integer(PACE), REQUESTED_PERMILLE * self._is_requested)
        await trio.sleep(spent_ns / 1e9 * (1000 - pace) / pace if pace else inf)

    # Recording and reporting what the scrub has found.

    def note_damage(self, text: str) -> None:
        """Count a damaged file. The caller logs it. ``text`` names the file and the fault."""
        self._damaged_files += 1
        self._note(text)

    def note_divergence(self, text: str) -> None:
        """Count a difference from the master's data. The caller logs it."""
        self._divergences += 1
        self._note(text)

    def _note(self, text: str) -> None:
        # INFO must not name a key, since its reader may have no right to that key.
        self._last_finding = QUOTED_KEY.sub("key (named in the log)", text)
        self._found_at = self.engine.clock.wall()

    def sections(self) -> Sequence[Section]:
        return (Section("Stats", self._collect),)

    def _collect(self) -> Fields:
        fields: Fields = [
            ("scrub_in_progress", int(self._is_running or self._is_requested)),
            ("scrub_passes", self._passes),
            ("scrub_compared_parts", self.compared_parts),
            ("scrub_damaged_files", self._damaged_files),
            ("scrub_divergences", self._divergences),
        ]
        if self._last_finding:
            age = max(0, int(self.engine.clock.wall() - self._found_at))
            fields.append(("scrub_last_finding", self._last_finding))
            fields.append(("scrub_last_finding_seconds_ago", age))
        return fields

    def reset_statistics(self) -> None:
        self._passes = self.compared_parts = self._damaged_files = self._divergences = 0
        self._last_finding = ""
