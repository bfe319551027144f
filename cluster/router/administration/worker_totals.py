"""Collects the workers' statistics in the main process, where they outlast a worker.

Each worker reports every second, and before a client or a scrape reads the totals. The main process
adds the commands to its own engine's counters and logs, as if it had served them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.administration.command_logs import LOG_COMMANDS, answer_from_logs
from sentrio.cluster.router.administration.info import (
    ROUTER_SECTION,
    NodeCounts,
    RouterInfo,
    Sections,
    parse_sections,
)
from sentrio.cluster.router.execution.key_patterns import KeyPatterns, PatternCounts
from sentrio.cluster.router.workers.table import MAIN
from sentrio.node.engine.component import find_component
from sentrio.node.engine.statistics import MAX_ERROR_CODES
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import encode_error
from sentrio.node.services.diagnostics.request_times import BUSY_FIELD
from sentrio.node.services.diagnostics.slowlog import SlowLog, SlowLogEntry

if TYPE_CHECKING:
    from sentrio.cluster.router.client import Client
    from sentrio.cluster.router.sessions.broadcasting import Broadcasting
    from sentrio.cluster.router.workers.siblings import Siblings
    from sentrio.node.engine.information import Fields

REPORT_INTERVAL_SECONDS: Final = 1.0
SUMMED_SECTIONS: Final = ("Clients", "Stats", "CPU", ROUTER_SECTION)


@dataclass(frozen=True, slots=True)
class WorkerReport:
    """A worker's SUMMED_SECTIONS, and what it has counted and logged since its last report.

    ``commands`` has the nanoseconds, rejected calls, failed calls and histogram of each command.
    ``times`` has the tally and the source of each of ``RequestTimes.list_histograms``.
    """

    id_base: int
    sections: Sections
    commands: dict[bytes, tuple[int, int, int, list[int]]]
    errors: dict[bytes, int]
    logs: list[list[SlowLogEntry]]
    node_counts: NodeCounts
    patterns: PatternCounts
    times: list[tuple[list[int], str]]


class WorkerTotals:
    """Both sides of the reports. A worker that does not answer counts with its last one."""

    def __init__(
        self,
        siblings: Siblings,
        broadcasting: Broadcasting,
        info: RouterInfo,
        patterns: KeyPatterns,
    ) -> None:
        self._siblings = siblings
        self._engine = siblings.engine
        self._info = info
        self._patterns = patterns
        self._sections: dict[int, Sections] = {}  # by the base of the worker's client IDs
        self._of_exited: Sections = {}  # the counters of the workers that have exited
        broadcasting.relays |= dict.fromkeys(LOG_COMMANDS, self._read_logs)
        broadcasting.relays[b"info"] = self._complete_info
        siblings.procedures |= {
            "report": self._report,
            "add_report": self._add_report,
            "find_totals": self._find_totals,
            "answer_from_logs": lambda argv, wire: answer_from_logs(self._engine, argv, [wire]),
        }

    async def run(self) -> None:
        """In the main process, ask for reports, and pass on the totals for INFO in scripts."""
        while self._siblings.number == MAIN:
            await trio.sleep(REPORT_INTERVAL_SECONDS)
            await self._siblings.call_all("report", self._find_totals())

    async def collect(self) -> Fields:
        """Return the sums over all processes, for the metrics of the main process."""
        await self.gather()
        sections = self._add_up().values()
        return [(name, value) for fields in sections for name in fields for value in fields[name]]

    def clear(self) -> None:
        """Forget the reports (CONFIG RESETSTAT)."""
        self._sections, self._of_exited = {}, {}

    async def gather(self) -> None:
        """Have all workers report to the main process now."""
        await self._report()
        await self._siblings.call_all("report")

    # In a worker.

    async def _complete_info(self, client: Client, argv: list[bytes], wire: bytes) -> bytes:
        if wire[0] == ERROR:
            return wire
        await self.gather()
        self._info.totals = await self._siblings.call(MAIN, "find_totals") or self._info.totals
        return self._info.insert_own(wire)

    async def _read_logs(self, client: Client, argv: list[bytes], wire: bytes) -> bytes:
        if wire[0] == ERROR:
            return wire
        await self.gather()
        reply = await self._siblings.call(MAIN, "answer_from_logs", argv, wire)
        return reply or encode_error(refusals.WORKER_SILENT)

    async def _report(self, totals: Sections | None = None) -> None:
        siblings, engine, info = self._siblings, self._engine, self._info
        if siblings.number == MAIN:
            return
        info.totals = totals or info.totals
        used, logs = engine.table.find_used(), find_component(engine.components, SlowLog).logs
        patterns = self._patterns.take_counts()  # only the main process can rank them
        report = WorkerReport(
            siblings.table.id_bases[siblings.number],
            parse_sections(info.print(SUMMED_SECTIONS)),
            {c.name: (c.nanoseconds, c.rejected, c.failed, list(c.histogram)) for c in used},
            engine.statistics.error_counts,
            [list(log.entries) for log in logs],
            info.node_counts,
            patterns,
            [(each.tally, each.source) for each in engine.times.list_histograms()],
        )
        for histogram in engine.times.list_histograms():
            histogram.clear()
        for command in used:
            command.reset_stats()
        for log in logs:
            log.entries.clear()
        engine.statistics.error_counts, info.node_counts = {}, {}
        await siblings.call(MAIN, "add_report", report)

    # In the main process.

    def _add_report(self, report: WorkerReport) -> None:
        engine = self._engine
        if self._siblings.find_owner(report.id_base):
            self._sections[report.id_base] = report.sections
        for command in engine.table.walk() if report.commands else ():
            if command.name in report.commands:
                command.add_stats(*report.commands[command.name])
        errors = engine.statistics.error_counts
        for code, count in report.errors.items():
            if code in errors or len(errors) < MAX_ERROR_CODES:
                errors[code] = errors.get(code, 0) + count
        logs = find_component(engine.components, SlowLog).logs
        for log, entries in zip(logs, report.logs, strict=True):
            log.adopt(entries)
        self._info.add_node_counts(report.node_counts)
        self._patterns.add_counts(report.patterns)
        now_ns = engine.clock.monotonic_ns()
        for histogram, counted in zip(engine.times.list_histograms(), report.times, strict=True):
            histogram.merge(*counted, now_ns)

    def measure_busy_percent(self) -> int:
        """Return the recent load of the busiest process."""
        return int(self._add_up()[ROUTER_SECTION][BUSY_FIELD][0])

    def _find_totals(self) -> Sections:
        return self._info.read_own(self._add_up())

    def _add_up(self) -> Sections:
        info = self._info
        for base in [base for base in self._sections if not self._siblings.find_owner(base)]:
            counters = info.select(self._sections.pop(base), lambda field: field.is_cumulative)
            self._of_exited = info.merge_sections([self._of_exited, counters])
        own = parse_sections(info.print(SUMMED_SECTIONS))
        return info.merge_sections([own, self._of_exited, *self._sections.values()])
