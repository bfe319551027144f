"""The entries of the catalog that describe the cluster's nodes and shards.

=================== ==========================================================================
key                 value
=================== ==========================================================================
``node/<ID>``       a :class:`NodeEntry`
``shard/<ID>``      a :class:`ShardEntry`
``inventory/<ID>``  an :class:`InventoryEntry`, while a shard's log and the catalog disagree
``failed/<ID>``     empty; a majority of the sentinels has found the node to be down
``removed/<ID>``    empty; an operator has removed the node, which must not add itself again
``dissolved/<ID>``  empty; the shard has lost its last node, whose files may still be restored
=================== ==========================================================================

The invariant: **no slot is in two shards.** :meth:`TopologyDraft.assign` upholds it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from sentrio.catalog.contents import Batch, Changes
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.protocol.slots import format_slots, parse_slots
from sentrio.node.system.assertions import fatal

NODE: Final = "node"
SHARD: Final = "shard"
INVENTORY: Final = "inventory"
FAILED: Final = "failed"
REMOVED: Final = "removed"
DISSOLVED: Final = "dissolved"
MAX_MESHED_NODES: Final = 16
"""The default of `cluster-mesh-limit`: larger clusters do not link every pair of nodes."""
MAX_REMOVED_NODES: Final = 200  # beyond this many `removed` entries, the oldest are dropped
MAX_DISSOLVED_SHARDS: Final = 200  # the same for `dissolved` entries

_ID: Final = "[0-9A-Za-z]{40}"
_HOST: Final = r"[\w.:%-]*"
_KEY: Final = re.compile(rf"(\w+)/({_ID})", re.ASCII)
_PORT: Final = r"(\d{1,5})"
_NODE: Final = re.compile(
    rf"({_HOST}) {_PORT} {_PORT} {_PORT} (\S*) (\S*) (\S*) ({_ID}) ({_ID}|) (\d{{1,18}})", re.ASCII
)
_SHARD: Final = re.compile(rf"({_ID}) (\d{{1,18}}) (\d{{1,18}}) (\d{{1,20}}) (\S*)", re.ASCII)
_INVENTORY: Final = re.compile(r"(\d{1,18}) (\d{1,18})" + r" (\S*)" * 5, re.ASCII)


class NodeEntry(NamedTuple):
    """A member of the cluster.

    ``ip`` is "" until another node has connected to the node. For a replica, ``master`` is the ID
    of its master when the entry was written (see :meth:`CatalogTopology.find_master`). For a
    master, it is "". ``offset`` is a replication offset that a replica has reached at some time,
    and is 0 until the replica has its master's data.
    """

    ip: str
    port: int
    bus_port: int
    tls_port: int
    hostname: str
    human_name: str
    client_addresses: str
    shard: str
    master: str
    offset: int

    @property
    def address(self) -> tuple[str, int, int, int]:
        """The IP address, the port, the bus port and the TLS port."""
        return self.ip, self.port, self.bus_port, self.tls_port


class ShardEntry(NamedTuple):
    """The catalog's entry for a shard.

    master        the ID of the node that was promoted in ``master_epoch`` of the shard's record
    master_epoch  0 from CLUSTER BOOTSTRAP until the master enters its promotion
    fence         a catalog epoch; if the shard granted slots to another shard before this epoch,
                  that grant is void
    config_epoch  unique among the shards; clients and tools compare views by it
    slots         a bitmap in which bit n stands for slot n
    """

    master: str
    master_epoch: int
    fence: int
    config_epoch: int
    slots: int


class InventoryEntry(NamedTuple):
    """What a shard's log says about the slots that are in doubt. Sets of slots are bitmaps.

    epoch       the catalog epoch in which the shard's master wrote this entry
    asked_at    the epoch in which it last asked the other shards about further slots
    retained    the slots of other shards whose keys this shard has
    missing     the slots of this shard whose import its log lacks, and which it does not serve
    complete    of the slots that other shards retain, those that this shard has imported
    incomplete  of the slots that other shards retain, those that it serves without their import
    importing   of the slots that other shards miss, those that it is importing key by key
    """

    epoch: int
    asked_at: int
    retained: int
    missing: int
    complete: int
    incomplete: int
    importing: int


class CatalogTopology:
    """The catalog's parsed entries, by ID. ``slots`` is the union of all shards' slots."""

    def __init__(self) -> None:
        self.nodes: dict[str, NodeEntry] = {}
        self.shards: dict[str, ShardEntry] = {}
        self.inventories: dict[str, InventoryEntry] = {}
        self.failed: dict[str, None] = {}
        self.removed: dict[str, None] = {}
        self.dissolved: dict[str, None] = {}
        self.slots = 0

    @property
    def has_departures(self) -> bool:
        """Whether a node or a shard has left, so that files outside the cluster may have keys."""
        return bool(self.removed or self.dissolved)

    def apply(self, changes: Mapping[str, str | None]) -> list[tuple[str, str]]:
        """Apply changes of the catalog, and return the kind and the ID of each changed entry.

        Entries of other kinds are skipped, and malformed ones count as deleted.
        """
        changed = []
        for key, value in changes.items():
            if found := _KEY.fullmatch(key):
                self._set(found[1], found[2], value)
                changed.append((found[1], found[2]))
        if changed:
            self.slots = 0
            for shard in self.shards.values():
                self.slots |= shard.slots
        return changed

    def _set(self, kind: str, name: str, value: str | None) -> None:
        if kind == NODE:
            self.nodes.pop(name, None)
            if node := parse_node(value or ""):
                self.nodes[name] = node
        elif kind == SHARD:
            self.shards.pop(name, None)
            if shard := _parse_shard(value or ""):
                self.shards[name] = shard
        elif kind == INVENTORY:
            self.inventories.pop(name, None)
            if inventory := _parse_inventory(value or ""):
                self.inventories[name] = inventory
        elif kind in (FAILED, REMOVED, DISSOLVED):
            marks = {FAILED: self.failed, REMOVED: self.removed, DISSOLVED: self.dissolved}[kind]
            marks.pop(name, None)
            if value is not None:
                marks[name] = None

    def find_master(self, name: str, node: NodeEntry) -> str:
        """Return the ID of the master that a node follows, or "" if it follows none.

        A failover updates only the shard's entry, so the shard's entry overrides the node's entry.
        """
        shard = self.shards.get(node.shard)
        if shard is None or not node.master:
            return node.master
        return node.master if shard.master == name else shard.master


class TopologyDraft:
    """An editable copy of a topology, from which the changes to propose are computed."""

    def __init__(self, topology: CatalogTopology) -> None:
        self.nodes = dict(topology.nodes)
        self.shards = dict(topology.shards)
        self.inventories = dict(topology.inventories)
        self.failed = dict(topology.failed)
        self.removed = dict(topology.removed)
        self._base = topology

    def add_node(self, name: str, node: NodeEntry) -> None:
        """Add or update a node, even one that was removed."""
        self.nodes[name] = node
        self.removed.pop(name, None)

    def remove_node(self, name: str) -> None:
        """Delete a node's entries, and keep the node from adding itself again."""
        self.nodes.pop(name, None)
        self.failed.pop(name, None)
        self.removed[name] = None
        if len(self.removed) > MAX_REMOVED_NODES:
            del self.removed[next(iter(self.removed))]

    def assign(self, slots: int, shard: str) -> None:
        """Move slots from their owners to ``shard``. If ``shard`` is "", leave them unassigned."""
        for name, entry in self.shards.items():
            if name != shard and entry.slots & slots:
                self.shards[name] = entry._replace(slots=entry.slots & ~slots)
        if shard:
            entry = self.shards[shard]
            self.shards[shard] = entry._replace(slots=entry.slots | slots)

    def list_changes(self) -> Changes:
        """Return the changes of the catalog's entries. A shard is deleted with its last node."""
        base = self._base
        emptied = {node.shard for node in base.nodes.values()}
        emptied -= {node.shard for node in self.nodes.values()}
        shards = {name: entry for name, entry in self.shards.items() if name not in emptied}
        self._check(shards)
        changes: Changes = {}
        for name in _find_differences(base.nodes, self.nodes):
            node = self.nodes.get(name)
            changes[f"{NODE}/{name}"] = node and format_node(node)
        for name in _find_differences(base.shards, shards):
            shard = shards.get(name)
            changes[f"{SHARD}/{name}"] = shard and _format_shard(shard)
        inventories = {name: each for name, each in self.inventories.items() if name in shards}
        for name in _find_differences(base.inventories, inventories):
            inventory = inventories.get(name)
            changes[f"{INVENTORY}/{name}"] = inventory and _format_inventory(inventory)
        for name in _find_differences(base.failed, self.failed):
            changes[f"{FAILED}/{name}"] = "" if name in self.failed else None
        for name in _find_differences(base.removed, self.removed):
            changes[f"{REMOVED}/{name}"] = "" if name in self.removed else None
        gone = [name for name in (*base.dissolved, *base.shards) if name not in shards]
        dissolved = dict.fromkeys(gone[-MAX_DISSOLVED_SHARDS:])
        for name in _find_differences(base.dissolved, dissolved):
            changes[f"{DISSOLVED}/{name}"] = "" if name in dissolved else None
        return changes

    def _check(self, shards: Mapping[str, ShardEntry]) -> None:
        """Assert that the draft adds no fault. Its base is input, and may have been forged."""
        base = self._base
        for name in self.removed.keys() & self.nodes.keys():
            was_both = name in base.removed and name in base.nodes
            assert was_both, fatal("a removed node is a member")
        if shared := _find_shared_slots(shards):
            assert not shared & ~_find_shared_slots(base.shards), fatal("a slot is in two shards")
        for name, entry in shards.items():
            old = base.shards.get(name, entry)
            assert entry.fence >= old.fence, fatal("a revoked grant becomes valid again")
            if entry.master_epoch:
                assert entry.master_epoch >= old.master_epoch, fatal("a deposed master returns")
                assert entry.config_epoch >= old.config_epoch, fatal("a config epoch goes back")
            if (entry.master, entry.master_epoch) != (old.master, old.master_epoch):
                assert entry.fence > old.fence, fatal("a promotion leaves earlier grants valid")


def validate_shards(batch: Batch) -> None:
    """Raise ValueError if a batch gives a slot to two shards, or has a fence from a later epoch."""
    topology = CatalogTopology()
    topology.apply({key: value for key, value in batch.changes.items() if key.startswith(SHARD)})
    if _find_shared_slots(topology.shards):
        raise ValueError("a batch gives a slot to two shards")
    if any(entry.fence > batch.epoch for entry in topology.shards.values()):
        raise ValueError("a batch has a fence from a later epoch")


def _find_shared_slots(shards: Mapping[str, ShardEntry]) -> int:
    """Return the slots, as bits, that are in more than one shard."""
    assigned = shared = 0
    for entry in shards.values():
        shared |= assigned & entry.slots
        assigned |= entry.slots
    return shared


def _find_differences(old: Mapping[str, object], new: Mapping[str, object]) -> list[str]:
    deleted = [name for name in old if name not in new]
    return deleted + [name for name, entry in new.items() if name not in old or old[name] != entry]


def format_node(node: NodeEntry) -> str:
    """Return the value of a node's entry."""
    return " ".join(map(str, node))


def parse_node(text: str) -> NodeEntry | None:
    """Return the entry that a value describes, or None if it is malformed."""
    found = _NODE.fullmatch(text)
    if found is None or "," in found[5] + found[6]:
        return None
    ip, port, bus_port, tls_port, hostname, name, addresses, shard, master, offset = found.groups()
    ports = int(port), int(bus_port), int(tls_port)
    entry = NodeEntry(ip, *ports, hostname, name, addresses, shard, master, int(offset))
    return entry if max(ports) <= MAX_PORT else None


def _format_shard(shard: ShardEntry) -> str:
    return " ".join([*map(str, shard[:-1]), format_slots(shard.slots)])


def _parse_shard(text: str) -> ShardEntry | None:
    found = _SHARD.fullmatch(text)
    if found is None:
        return None
    try:
        slots = parse_slots(found[5])
    except ValueError:
        return None
    return ShardEntry(found[1], int(found[2]), int(found[3]), int(found[4]), slots)


def _format_inventory(inventory: InventoryEntry) -> str:
    return " ".join([*map(str, inventory[:2]), *map(format_slots, inventory[2:])])


def _parse_inventory(text: str) -> InventoryEntry | None:
    found = _INVENTORY.fullmatch(text)
    if found is None:
        return None
    try:
        return InventoryEntry(int(found[1]), int(found[2]), *map(parse_slots, found.groups()[2:]))
    except ValueError:
        return None
