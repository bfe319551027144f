"""Adds the figures of a router's other processes to its INFO and its metrics."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.administration.info import (
    COUNTED_FIELDS,
    COUNTED_SECTIONS,
    OWN_FIELDS,
    ROUTER_SECTION,
    Sections,
    merge_field,
    parse_sections,
)
from sentrio.cluster.router.encoded import read_text, write_text
from sentrio.cluster.router.execution.key_patterns import FIELD_PREFIX, MAX_SHOWN
from sentrio.cluster.router.workers.table import MAIN
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.replies import ERROR
from sentrio.node.services.diagnostics.info import Information

if TYPE_CHECKING:
    from sentrio.cluster.router.client import Client
    from sentrio.cluster.router.workers.siblings import Siblings
    from sentrio.node.engine.information import Fields

SUMMED_SECTIONS: Final = ("Clients", "Stats", *COUNTED_SECTIONS, ROUTER_SECTION)
# The fields that describe the router as a whole, and so come from its main process.
MAIN_FIELDS: Final = frozenset(
    (
        *("process_id", "run_id", "uptime_in_seconds", "uptime_in_days", "maxclients"),
        *("router_state", "router_workers"),
    )
)


class WorkerTotals:
    """Collects the processes' own INFO. One that does not answer counts with its last figures."""

    def __init__(self, siblings: Siblings) -> None:
        self._siblings = siblings
        self._reports: dict[int, Sections] = {}
        siblings.procedures["print_info"] = self._print

    async def complete_info(self, client: Client, argv: list[bytes], wire: bytes) -> bytes:
        """Add the other processes to a worker's encoded reply to INFO."""
        if wire[0] == ERROR:
            return wire
        sections = parse_sections([read_text(wire)])
        titles: list[str] = [title for title in ("Server", *SUMMED_SECTIONS) if title in sections]
        if not titles and "Replication" not in sections:
            return wire
        for number, report in (await self._gather(["Server", *titles])).items():
            for title in titles:
                for name, values in report.get(title, {}).items():
                    if name in MAIN_FIELDS and number == MAIN:
                        sections[title][name] = values
                    elif _is_summed(title, name):
                        sections[title].setdefault(name, []).extend(values)
            if number == MAIN and "Replication" in sections:
                sections["Replication"]["master_replid"] = report["Server"]["run_id"]
        texts = []
        for title, fields in sections.items():
            lines = _add_up(fields) if title in titles else _list_lines(fields)
            texts.append(f"# {title}\r\n" + "".join(f"{name}:{text}\r\n" for name, text in lines))
        return write_text("\r\n".join(texts).encode("latin-1"), wire)

    async def collect(self) -> Fields:
        """Return the sums over all processes, for the metrics of the main process."""
        titles = [*SUMMED_SECTIONS, "CPU"]
        reports = await self._gather(titles)
        totals: dict[str, list[str]] = {}
        for report in (parse_sections([self._print(titles)]), *reports.values()):
            for fields in report.values():
                for name in fields.keys() - MAIN_FIELDS:
                    totals.setdefault(name, []).extend(fields[name])
        return _add_up(totals)

    async def _gather(self, titles: list[str]) -> dict[int, Sections]:
        texts = await self._siblings.call_all("print_info", titles)
        for number, text in texts.items():
            if text is not None:
                self._reports.setdefault(number, {}).update(parse_sections([text]))
        return {number: self._reports[number] for number in texts if number in self._reports}

    def _print(self, titles: list[str]) -> bytes:
        information = find_component(self._siblings.engine.components, Information)
        return information.print([title.lower() for title in titles])


def _is_summed(title: str, name: str) -> bool:
    if title == "Stats":
        return name in OWN_FIELDS or name in COUNTED_FIELDS
    return title in SUMMED_SECTIONS and name not in MAIN_FIELDS


def _list_lines(fields: dict[str, list[str]]) -> Fields:
    return [(name, value) for name, values in fields.items() for value in values]


def _add_up(fields: dict[str, list[str]]) -> Fields:
    """Merge the values of each field. Key patterns are added up by their text, and ranked again."""
    merged: Fields = []
    patterns: Counter[tuple[str, str]] = Counter()
    for name, values in fields.items():
        if name.startswith(FIELD_PREFIX):
            for keys, requests, tag in (value.split(",") for value in values):
                patterns[keys, tag] += int(requests.partition("=")[2])
        else:
            merged.append((name, merge_field(name, values) if values[1:] else values[0]))
    for rank, ((keys, tag), count) in enumerate(patterns.most_common(MAX_SHOWN)):
        merged.append((f"{FIELD_PREFIX}{rank}", f"{keys},requests={count},{tag}"))
    return merged
