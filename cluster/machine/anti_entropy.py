"""Keeps the nodes' copies of the shared table (:mod:`.shared_table`) equal.

A node sends its own changes to all others at once, and they acknowledge them. Whatever is lost is
repaired by anti-entropy (Demers et al., 1987): pings carry the table's digest, and a node that
sees another digest than its own sends a summary of its versions, and gets the newer entries back.
So a node that starts, joins or was cut off catches up with its first ping.

Only Sentrio's nodes take part. The messages are the payload of MODULE packets, and travel only
on the links that a :class:`LinkPolicy` trusts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from sentrio.cluster.machine import message
from sentrio.cluster.machine.shared_table import (
    SharedEntry,
    SharedTable,
    decode_entries,
    encode_entries,
)
from sentrio.cluster.machine.state import ADDRESSES, ClusterLink, ClusterNode

if TYPE_CHECKING:
    from sentrio.cluster.machine.machine import Machine

# The first byte of a message. Entries follow.
PUSH: Final = b"P"  # new entries
CONFIRMED_PUSH: Final = b"C"  # the same, to be acknowledged
ACKNOWLEDGEMENT: Final = b"A"  # the last entry of that push, without its value
SUMMARY: Final = b"S"  # all entries, without their values
PARTIAL_REPAIR: Final = b"M"  # some of the entries that a summary lacked
REPAIR: Final = b"R"  # the rest of them

MAX_REPAIR_BYTES: Final = 256 * 1024  # in one packet, unless a single entry is larger
MIN_SUMMARY_INTERVAL_MS: Final = 500  # for each link


class LinkPolicy:
    """Says who may read and write the table. This base class trusts everyone."""

    def trusts(self, link: ClusterLink) -> bool:
        """Return whether entries may be sent and received on a link."""
        return True


class AntiEntropy:
    """One node's side of the exchange.

    on_entries          called with the entries that other nodes have brought
    on_acknowledgement  called with a node's name, and the last version of a confirmed push
    on_caught_up        called whenever this node has all that another one has
    """

    def __init__(self, machine: Machine) -> None:
        self.table = SharedTable(machine.myself.name)
        self.on_entries: list[Callable[[list[SharedEntry]], None]] = []
        self.on_acknowledgement: list[Callable[[str, int], None]] = []
        self.on_caught_up: list[Callable[[], None]] = []
        self.policy = LinkPolicy()
        self._machine = machine
        self._summarized: WeakKeyDictionary[ClusterLink, int] = WeakKeyDictionary()
        # The confirmed pushes that wait for a link to open.
        self._queued: WeakKeyDictionary[ClusterLink, list[list[SharedEntry]]] = WeakKeyDictionary()

    def publish(self, entries: Sequence[SharedEntry], is_confirmed: bool = False) -> set[str]:
        """Store and send this node's changes. Return the names of the nodes that should answer."""
        stored = [entry for entry in entries if self.table.merge(entry)]
        if not stored:
            return set()
        peers = self._list_trusted()
        packet = self._make_packet(CONFIRMED_PUSH if is_confirmed else PUSH, stored)
        self._machine.multicast(packet, peers)
        reached = {node.name for node in peers if _is_reachable(node)}
        return reached | self._queue_for_new_links(stored) if is_confirmed else reached

    def _queue_for_new_links(self, entries: list[SharedEntry]) -> set[str]:
        """In a cluster without a full mesh, link to the other nodes. Return their names."""
        machine = self._machine
        links = machine.catalog.links
        if not links.is_sparse:
            return set()
        links.become_hub(machine.now)
        names = set()
        for node in machine.state.others():
            link = node.link
            if (
                link is not None
                and not node.failed
                and not (link.open and self.policy.trusts(link))
            ):
                self._queued.setdefault(link, []).append(entries)
                names.add(node.name)
        return names

    def compare(self, link: ClusterLink, digest: int) -> None:
        """Handle the digest in a ping of another node."""
        now = self._machine.now
        if not self.policy.trusts(link):
            return
        if link in self._queued:
            for entries in self._queued.pop(link):
                self._send(link, CONFIRMED_PUSH, entries)
        if digest == self.table.digest:
            self._report_caught_up()
        elif (
            link not in self._summarized or now - self._summarized[link] >= MIN_SUMMARY_INTERVAL_MS
        ):
            self._send_summary(link)

    def process(self, link: ClusterLink, sender: ClusterNode, payload: bytes) -> None:
        """Handle a message of a known node."""
        kind = payload[:1]
        # The push that sets the first password ends the trust in plain links, but is answered.
        if kind != ACKNOWLEDGEMENT and not self.policy.trusts(link):
            return
        try:
            entries = decode_entries(payload[1:])
        except message.Malformed:
            self._machine.counts.malformed += 1
            return
        if kind == SUMMARY:
            self._repair(link, entries)
        elif kind == ACKNOWLEDGEMENT and entries:
            for acknowledge in self.on_acknowledgement:
                acknowledge(sender.name, entries[0].version)
        elif kind in (PUSH, CONFIRMED_PUSH, PARTIAL_REPAIR, REPAIR):
            stored = [entry for entry in entries if self.table.merge(entry)]
            # This comes first, because a new password among the entries ends the trust in links.
            if stored and self._machine.catalog.links.is_hub:
                self._relay(stored, sender)
            for notify in self.on_entries if stored else ():
                notify(stored)
            if kind == CONFIRMED_PUSH:
                self._send(link, ACKNOWLEDGEMENT, _strip(entries[-1:]))
            elif kind == PARTIAL_REPAIR and stored:
                self._send_summary(link)
            elif kind == REPAIR:
                self._report_caught_up()

    def _relay(self, entries: list[SharedEntry], sender: ClusterNode) -> None:
        """Pass entries on, since their sender may have no links to the other nodes."""
        peers = [node for node in self._list_trusted() if node is not sender]
        self._machine.multicast(self._make_packet(PUSH, entries), peers)

    def _list_trusted(self) -> list[ClusterNode]:
        return [
            node
            for node in self._machine.state.others()
            if node.flags & ADDRESSES and node.link is not None and self.policy.trusts(node.link)
        ]

    def _report_caught_up(self) -> None:
        for notify in self.on_caught_up:
            notify()

    def _send_summary(self, link: ClusterLink) -> None:
        self._summarized[link] = self._machine.now
        self._send(link, SUMMARY, _strip(self.table.select()))

    def _repair(self, link: ClusterLink, summary: list[SharedEntry]) -> None:
        """Send the entries that are newer than those of a summary."""
        versions = {(entry.kind, entry.name): entry.version for entry in summary}
        newer: list[SharedEntry] = []
        size = 0
        for entry in self.table.select():
            if entry.version > versions.get((entry.kind, entry.name), 0):
                size += entry.size
                if newer and size > MAX_REPAIR_BYTES:
                    self._send(link, PARTIAL_REPAIR, newer)
                    return
                newer.append(entry)
        self._send(link, REPAIR, newer)

    def _send(self, link: ClusterLink, kind: bytes, entries: Sequence[SharedEntry]) -> None:
        self._machine.send(link, self._make_packet(kind, entries))

    def _make_packet(self, kind: bytes, entries: Sequence[SharedEntry]) -> message.Packet:
        packet = self._machine.gossip.packet(message.MODULE)
        packet.message = kind + encode_entries(entries)
        return packet


def _strip(entries: Sequence[SharedEntry]) -> list[SharedEntry]:
    return [entry._replace(value=b"") for entry in entries]


def _is_reachable(node: ClusterNode) -> bool:
    is_connected = node.link is not None and node.link.open
    return is_connected and not (node.suspect or node.failed or node.in_handshake)
