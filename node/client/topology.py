"""Parses what a node reports about its cluster: CLUSTER NODES and CLUSTER SLOTS.

The text of CLUSTER NODES is accepted as Redis 3.0 and later, Valkey and Sentrio write it.
nodes.conf has the same lines.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from mypy_extensions import mypyc_attr

from sentrio.node.client.address import Address, NodeAddress, parse_address
from sentrio.node.client.errors import ErrorReply
from sentrio.node.protocol.ports import BUS_PORT_OFFSET, MAX_PORT
from sentrio.node.protocol.slots import SLOTS, iterate_slots, parse_range

MAX_NODES: Final = 16384

_FIELDS: Final = 8
_MAX_EPOCH: Final = (1 << 64) - 1
_NO_SLOTS: Final[Mapping[int, str]] = {}


class NotClusterNodes(ValueError):
    """The input is not a valid reply to CLUSTER NODES."""


class NodeLine:
    """One line of CLUSTER NODES: what a node reports about another node, or about itself.

    A replica's line shows the config epoch of its master.
    """

    __slots__ = (
        "id",
        "host",
        "port",
        "bus_port",
        "hostname",
        "fields",
        "flags",
        "master",
        "epoch",
        "is_connected",
        "slots",
        "migrating",
        "importing",
        "_slot_set",
    )

    def __init__(self, id: str) -> None:
        self.id = id
        self.host = ""  # "" if the address is unknown
        self.port = 0
        self.bus_port = 0
        self.hostname = ""
        self.fields: list[str] = []  # auxiliary name=value fields of newer Redis versions
        self.flags: frozenset[str] = frozenset()
        self.master = ""  # the master's id, "" for masters
        self.epoch = 0
        self.is_connected = False
        self.slots = 0  # bit n is set if the node claims slot n
        # The slots that the reporting node is migrating or importing, each with the peer's ID.
        self.migrating = _NO_SLOTS
        self.importing = _NO_SLOTS
        self._slot_set: frozenset[int] | None = None

    @property
    def address(self) -> Address:
        """The address for clients. It is usable only if :attr:`has_address` is true."""
        return Address(self.host, self.port)

    @property
    def slot_set(self) -> frozenset[int]:
        """The slot numbers in the bitmap ``slots``, computed on first use."""
        if self._slot_set is None:
            self._slot_set = frozenset(iterate_slots(self.slots))
        return self._slot_set

    @property
    def is_master(self) -> bool:
        return "master" in self.flags

    @property
    def is_member(self) -> bool:
        """True if the handshake with the node is complete."""
        return "handshake" not in self.flags

    @property
    def is_failing(self) -> bool:
        """True if the reporting node cannot reach the node (PFAIL or FAIL)."""
        return "fail" in self.flags or "fail?" in self.flags

    @property
    def is_usable(self) -> bool:
        """True if the handshake with the node is complete, and its port is known."""
        return self.is_member and self.port > 0 and "noaddr" not in self.flags

    @property
    def has_address(self) -> bool:
        return self.host != "" and self.port > 0 and "noaddr" not in self.flags


@mypyc_attr(allow_interpreted_subclasses=True)
class View:
    """One node's view of its cluster.

    ``lines`` has all lines of the node's CLUSTER NODES by node ID, in the order of the reply.
    ``own`` is the node's line about itself, which is the only line that lists migrating and
    importing slots.
    """

    def __init__(self, own: NodeLine, lines: dict[str, NodeLine]) -> None:
        self.own = own
        self.lines = lines

    def members(self) -> dict[str, NodeLine]:
        """Return the lines of the nodes whose handshake is complete."""
        return {line.id: line for line in self.lines.values() if line.is_member}

    def owner(self, slot: int) -> str:
        """Return the ID of the slot's owner, or "" if it has none."""
        for line in self.lines.values():
            if line.slots >> slot & 1:
                return line.id
        return ""

    def has_majority(self) -> bool:
        """Return whether the node reaches a majority of the masters with slots.

        Otherwise its view may be outdated, even if it reports `cluster_state:ok`.
        """
        owners = [line for line in self.lines.values() if line.slots]
        return 2 * sum(not line.is_failing for line in owners) > len(owners)

    def ownership(self) -> frozenset[tuple[str, int]]:
        """Return (node ID, slot bitmap) of each owner. Views that agree return equal sets."""
        return frozenset((line.id, line.slots) for line in self.lines.values() if line.slots)


def parse_view(reply: object) -> View:
    """Parse the reply to CLUSTER NODES, as bytes or text. Raises NotClusterNodes.

    >>> view = parse_view(b"a1 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-99")
    >>> view.owner(99), str(view.own.address)
    ('a1', '10.0.0.1:7000')
    """
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else reply
    rows = text.splitlines() if isinstance(text, str) else []
    if len(rows) > MAX_NODES:
        raise NotClusterNodes(f"CLUSTER NODES of more than {MAX_NODES} nodes")
    own: NodeLine | None = None
    lines: dict[str, NodeLine] = {}
    for row in rows:
        if not row:
            continue
        try:
            line = parse_line(row.split(" "))
        except ValueError as error:
            reason = f"not a line of CLUSTER NODES: {row[:200]!r} ({error})"
            raise NotClusterNodes(reason) from None
        lines[line.id] = line
        if "myself" in line.flags:
            if own is not None:
                raise NotClusterNodes("CLUSTER NODES with two lines of the node itself")
            own = line
    if own is None or not own.is_member:
        raise NotClusterNodes("CLUSTER NODES without a line of the node itself")
    return View(own, lines)


def parse_slot_map(reply: Any, host: str) -> list[tuple[int, int, list[NodeAddress]]]:
    """Parse the reply to CLUSTER SLOTS of the node at ``host``.

    Return each range of slots as its first slot, its last slot, and its nodes, the master first. A
    node that is listed without a host is on ``host``. An unknown address has the port 0.
    """
    ranges = []
    for row in reply:
        nodes = []
        for node in row[2:]:
            name = node[0].decode() if node[0] else host
            nodes.append(NodeAddress(name, 0 if name == "?" else node[1], node[2].decode()))
        ranges.append((row[0], row[1], nodes))
    return ranges


def parse_line(words: list[str]) -> NodeLine:
    """Parse one line of CLUSTER NODES, already split into words. Raises ValueError."""
    if len(words) < _FIELDS:
        raise ValueError("fewer than eight fields")
    if not words[0]:
        raise ValueError("no node ID")
    line = NodeLine(words[0])
    _parse_address(line, words[1])
    line.flags = frozenset(words[2].split(","))
    line.master = "" if words[3] == "-" else words[3]
    line.epoch = parse_number(words[6], _MAX_EPOCH)
    line.is_connected = words[7] == "connected"
    if len(words) > _FIELDS:
        _parse_claims(line, words[_FIELDS:])
    return line


def _parse_address(line: NodeLine, text: str) -> None:
    """Parse ``host:port@bus-port,hostname,name=value...``. Older versions omit the later parts."""
    fields = text.split(",")
    address, _, bus_port = fields[0].partition("@")
    host, _, port = address.rpartition(":")
    line.host = host.strip("[]")
    line.port = parse_number(port or "0", MAX_PORT)
    if bus_port:
        line.bus_port = parse_number(bus_port, MAX_PORT)
    else:
        line.bus_port = line.port + BUS_PORT_OFFSET
        if line.bus_port > MAX_PORT:
            raise ValueError(f"port {line.port} leaves no room for the bus port")
    if len(fields) > 1:
        line.hostname = fields[1]
        line.fields = fields[2:]


def _parse_claims(line: NodeLine, words: list[str]) -> None:
    """Parse slots, ranges, and migrating (``[7->-id]``) or importing (``[7-<-id]``) ones."""
    slots = count = 0
    migrating: dict[int, str] = {}
    importing: dict[int, str] = {}
    for word in words:
        if word.startswith("["):
            number, _, other = word.strip("[]").partition("-")
            slot = int(number)
            if not 0 <= slot < SLOTS or other[:2] not in (">-", "<-"):
                raise ValueError(f"invalid slot '{word}'")
            (migrating if other[0] == ">" else importing)[slot] = other[2:]
        elif word:
            first, last = parse_range(word)
            length = last - first + 1
            slots |= ((1 << length) - 1) << first
            count += length
    line.slots = slots
    if slots.bit_count() != count:
        raise ValueError("duplicate slot")
    if migrating:
        line.migrating = migrating
    if importing:
        line.importing = importing


def parse_number(word: str, maximum: int) -> int:
    """Parse a number from 0 to ``maximum``. Raises ValueError."""
    number = int(word)
    if not 0 <= number <= maximum:
        raise ValueError(f"invalid number '{word}'")
    return number


def read_redirect(error: ErrorReply, sender: Address) -> Address:
    """Return the address in a MOVED or ASK error. An empty host means the sender's host.

    Raises IndexError or ValueError if the error has no address.
    """
    return parse_address(error.text.split()[2].removeprefix(":")).on(sender.host)
