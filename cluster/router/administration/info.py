"""INFO through a router: merges the masters' replies and the router's figures into one reply.

Each field's declaration says whose values count, and how they are merged
(`node/telemetry/catalogue.py`).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.encoded import read_text, write_text
from sentrio.cluster.router.execution.key_patterns import FIELD_PREFIX
from sentrio.node.acl.selector import READ
from sentrio.node.engine.component import find_component
from sentrio.node.module_api.component import Modules
from sentrio.node.protocol.replies import ERROR
from sentrio.node.services.diagnostics.info import Information
from sentrio.node.telemetry.catalogue import FIELDS, SECTION_FIELDS
from sentrio.node.telemetry.fields import InfoField, Reporter, Values

if TYPE_CHECKING:
    from sentrio.cluster.router.client import Client
    from sentrio.node.engine.engine import Engine

# Parsed INFO replies: section name -> field name -> the value from each server that has the field.
Sections = dict[str, Values]
# The values of NODE_COUNTERS by `stats_id`, which changes when a node's counters start over.
NodeCounts = dict[str, dict[str, int]]

ROUTER_SECTION: Final = "Router"
KEY_PATTERNS: Final = re.compile(rb"(?m)^%b.*\n" % FIELD_PREFIX.encode())
DEFAULT_REQUESTS: Final = frozenset((b"default", b"all", b"everything"))
# The sections that come from the router alone. They are appended after the merged sections.
ADDED_SECTIONS: Final = ("TLS", ROUTER_SECTION)
# The counters that are summed over the router and all masters that it has seen, so they never fall.
NODE_COUNTERS: Final = frozenset(
    name for name, each in FIELDS.items() if each.is_cumulative and each.reporter is Reporter.BOTH
)


class RouterInfo:
    """Makes the replies to INFO. In a worker, ``totals`` has the figures of the whole router."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.node_counts: NodeCounts = {}
        self.totals: Sections | None = None

    def merge(self, argv: list[bytes], parts: list[bytes]) -> bytes:
        """Merge the masters' replies ``parts`` into the reply to ``argv``."""
        reports = [parse_sections(read_text(part)) for part in parts]
        for report in reports:
            stats = report.get("Stats", {})
            for stats_id in stats.get("stats_id", ()):
                counts = {name: int(stats[name][0]) for name in stats.keys() & NODE_COUNTERS}
                self.add_node_counts({stats_id: counts})
        own = self.totals or self.read_own({})
        shared = self.select(own, lambda field: field.reporter is Reporter.BOTH)
        reports.append({title: shared[title] for title in shared if title in reports[0]})
        sections = self.merge_sections(reports)
        if databases := sections.get("Keyspace"):
            sections["Keyspace"] = dict(sorted(databases.items(), key=lambda db: int(db[0][2:])))
        requests = {word.lower() for word in argv[1:]} or DEFAULT_REQUESTS
        for title in ADDED_SECTIONS:
            sections.pop(title, None)
            if title in own and requests & {title.lower().encode(), *DEFAULT_REQUESTS}:
                sections[title] = {}
        return write_text(KEY_PATTERNS.sub(b"", self._format_with_own(sections, own)), parts[0])

    def adapt_to_user(self, client: Client, wire: bytes) -> bytes:
        """Return a reply to INFO with key patterns only if the client's user may read all keys.

        :meth:`merge` leaves them out, since its result also reaches transactions and scripts.
        """
        if wire[0] == ERROR:
            return wire
        text = KEY_PATTERNS.sub(b"", read_text(wire))
        if f"# {ROUTER_SECTION}\r\n".encode() in text and _may_read_all_keys(client):
            own = self.totals or parse_sections(self.print([ROUTER_SECTION]))
            lines = self._format_with_own({ROUTER_SECTION: {}}, own)
            text += b"".join(KEY_PATTERNS.findall(lines))  # that section is the last one
        return write_text(text, wire)

    def insert_own(self, wire: bytes) -> bytes:
        """Return an encoded reply to INFO with the router's current figures."""
        sections = parse_sections(read_text(wire))
        return write_text(self._format_with_own(sections, self.totals or self.read_own({})), wire)

    def _format_with_own(self, sections: Sections, own: Sections) -> bytes:
        """Return the text of ``sections``, with the router's fields as they are in ``own``."""
        texts = []
        for title, fields in sections.items():
            lines = []
            own_fields = own.get(title, {})
            for name in fields | own_fields:
                if title in ADDED_SECTIONS:
                    source = own_fields if name in own_fields else fields
                elif name in NODE_COUNTERS or self._find(title, name).reporter is Reporter.ROUTER:
                    source = own_fields
                else:
                    source = fields
                lines += [f"{name}:{value}\r\n" for value in source.get(name, ())]
            texts.append(f"# {title}\r\n{''.join(lines)}")
        return "\r\n".join(texts).encode("latin-1")

    def merge_sections(self, reports: list[Sections]) -> Sections:
        """Merge the INFO of several masters, or of the router's processes, field by field."""
        sections: Sections = {}
        for report in reports:
            for title, fields in report.items():
                section = sections.setdefault(title, {})
                for name, values in fields.items():
                    section.setdefault(name, []).extend(values)
        return {
            title: {name: self._find(title, name).merge(fields[name], fields) for name in fields}
            for title, fields in sections.items()
        }

    def select(self, sections: Sections, is_wanted: Callable[[InfoField], bool]) -> Sections:
        """Return the fields whose declarations pass a test."""
        return {
            title: {name: fields[name] for name in fields if is_wanted(self._find(title, name))}
            for title, fields in sections.items()
        }

    def _find(self, title: str, name: str) -> InfoField:
        return (
            FIELDS.get(name)
            or SECTION_FIELDS.get(title)
            or find_component(self._engine.components, Modules).find_info_field(name)
        )

    def add_node_counts(self, counts: NodeCounts) -> None:
        """Keep the highest value that has been seen of each counter."""
        for stats_id, values in counts.items():
            known = self.node_counts.setdefault(stats_id, {})
            known |= {name: max(value, known.get(name, 0)) for name, value in values.items()}

    def read_own(self, sums: Sections) -> Sections:
        """Return the router's figures: the sections in ``sums``, and else those of this process."""
        own = parse_sections(self.print(["all"])) | sums
        own["Replication"] = {"master_replid": own["Server"]["run_id"]}
        stats = own["Stats"]
        for name in NODE_COUNTERS:
            at_nodes = sum(values.get(name, 0) for values in self.node_counts.values())
            stats[name] = [str(sum(map(int, stats.get(name, ()))) + at_nodes)]
        return own

    def print(self, titles: Sequence[str]) -> bytes:
        """Return sections of this process's own INFO."""
        information = find_component(self._engine.components, Information)
        return information.print([title.lower() for title in titles])


def _may_read_all_keys(client: Client) -> bool:
    user = client.confirmed_user
    return client.login.is_operator or (
        user is not None
        and any(each.databases is None and each.allows_all_keys(READ) for each in user.selectors)
    )


def parse_sections(text: bytes) -> Sections:
    """Parse the INFO of one process."""
    sections: Sections = {}
    fields: Values = {}
    for line in text.decode("latin-1").split("\r\n"):
        if line.startswith("#"):
            fields = sections.setdefault(line[2:], {})
        elif line:
            name, _, value = line.partition(":")
            fields.setdefault(name, []).append(value)
    return sections
