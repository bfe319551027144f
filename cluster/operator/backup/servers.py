"""Finds the current masters of a cluster or of a single server, which counts as one shard."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from sentrio.cluster.operator.backup.attempts import Unavailable, gather
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.guarantees import (
    DISK,
    MEMORY,
    REPLICAS,
    UNAVAILABLE_STATES,
    read_sync_report,
)
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.ranges import format_ranges
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, Unreachable, WrongPassword
from sentrio.node.client.info import count_keys, list_replicas, parse_info, parse_subfields
from sentrio.node.protocol.slots import ALL_SLOTS, iterate_slots

MAX_RANGES_SHOWN: Final = 5
NO_HISTORY: Final = "0" * 40  # `master_replid2` of a server that was never promoted
# The product names by INFO field. The order matters, because the others also report a
# `redis_version`.
PRODUCTS: Final = {
    "sentrio_version": "Sentrio",
    "valkey_version": "Valkey",
    "kvrocks_version": "Kvrocks",
    "redis_version": "Redis",
}


@dataclass(frozen=True, slots=True)
class ShardMaster:
    """The server that has a shard's data, with its INFO.

    ``member`` describes the server as a cluster node, and is None for a standalone server.
    """

    address: Address
    info: Mapping[str, str]
    member: Member | None = None

    @property
    def name(self) -> str:
        """The server's display name."""
        return self.member.name if self.member else str(self.address)

    @property
    def node_id(self) -> str:
        """The server's node ID, or "" outside a cluster."""
        return self.member.id if self.member else ""

    @property
    def slots(self) -> int:
        """The slots that the server owns, as a bitmask."""
        return self.member.me.slots if self.member else ALL_SLOTS

    @property
    def importing(self) -> int:
        """The slots that are moving to the server key by key, as a bitmask."""
        return sum(1 << slot for slot in self.member.me.importing) if self.member else 0

    @property
    def keys(self) -> int:
        """The number of keys in all databases."""
        return sum(count_keys(self.info).values())

    @property
    def persistent_keys(self) -> int:
        """The number of keys without a TTL."""
        databases = [parse_subfields(self.info[f"db{number}"]) for number in count_keys(self.info)]
        return self.keys - sum(int(fields.get("expires", 0)) for fields in databases)

    @property
    def memory_limit(self) -> int:
        """The server's `maxmemory` in bytes, or 0 if it has none."""
        return int(self.info.get("maxmemory", 0))

    @property
    def evicted_keys(self) -> int:
        """The number of keys that the server has evicted since it started."""
        return int(self.info.get("evicted_keys", 0))

    @property
    def history(self) -> str:
        """The server's replication ID, which changes on a promotion or a restart."""
        return self.info.get("master_replid", "")

    @property
    def identities(self) -> set[str]:
        """The node ID, run ID and replication IDs, which no unrelated server has."""
        names = "run_id", "master_replid", "master_replid2"
        return {self.node_id, *(self.info.get(name, "") for name in names)} - {"", NO_HISTORY}

    @property
    def is_sentrio(self) -> bool:
        return "sentrio_version" in self.info

    @property
    def is_managed(self) -> bool:
        """Whether the server is a node of a managed cluster."""
        return self.info.get("cluster_enabled") == "1" and read_sync_report(self.info).takes_part

    @property
    def takes_definitions(self) -> bool:
        """Whether the server can be given the definitions of modules, such as search indexes."""
        return self.is_managed if self.member else self.is_sentrio

    @property
    def is_replica(self) -> bool:
        """Whether the server is a replica, as when the user names a standalone replica."""
        return self.info.get("role") != "master"

    @property
    def has_all_acknowledged_writes(self) -> bool:
        """Whether sync replication guarantees that no write of an earlier master was lost."""
        report = read_sync_report(self.info)
        return report.guarantee in (REPLICAS, DISK, MEMORY) and not report.last_loss

    @property
    def product(self) -> str:
        """The server's product name and version, such as "Valkey 9.1.0"."""
        names = (f"{name} {self.info[key]}" for key, name in PRODUCTS.items() if key in self.info)
        return next(names, "unknown")


class Servers:
    """The cluster or standalone deployment at the address that the user gave (``pool.entry``).

    Create an instance with :meth:`connect`.

    :meth:`find_masters` updates these attributes:

    - ``reachable``: the addresses of all masters and replicas that may answer.
    - ``absent``: the names of the cluster nodes that do not answer.
    - ``ids``: the node IDs or replication IDs that identify the deployment across failovers.
    """

    def __init__(self, pool: NodePool, entry: ShardMaster) -> None:
        self.pool = pool
        self.is_cluster = entry.info.get("cluster_enabled") == "1"
        self.reachable = [entry.address]
        self.absent: list[str] = []
        self.ids: set[str] = set()
        self.entry = entry
        self._current = entry  # the master that was found last; used only outside a cluster

    @classmethod
    async def connect(cls, pool: NodePool) -> Servers:
        """Read INFO from the entry address. Raises Unreachable, or Refused for a sentinel."""
        try:
            info = parse_info(await pool.call(pool.entry, "INFO"))
        except ErrorReply as error:
            kind = WrongPassword if error.code == "NOAUTH" else Unreachable
            raise kind(f"{pool.entry}: {error.text}") from None
        if "sentinel_masters" in info:
            raise Refused(f"{pool.entry} is a sentinel, which has no data. Name a node instead.")
        return cls(pool, ShardMaster(pool.entry, info))

    async def find_masters(self) -> list[ShardMaster]:
        """Return all masters, including those without slots, ordered by their first slot.

        Raises Unavailable unless each assigned slot has exactly one master. Can also raise
        Unreachable.
        """
        if not self.is_cluster:
            return [await self._find_single_master()]
        topology = await self.pool.survey()
        _check_owners(topology)
        self.reachable = [member.address for member in topology.in_order()]
        self.absent = [topology.name(node_id) for node_id in topology.absent]
        self.ids = {*topology.members, *topology.absent}

        async def describe(member: Member) -> ShardMaster:
            info = parse_info(await self.pool.call(member.address, "INFO"))
            return ShardMaster(member.address, info, member)

        masters = await gather(describe, topology.masters())
        return sorted(masters, key=lambda master: master.slots & -master.slots)

    async def _find_single_master(self) -> ShardMaster:
        """Return the previously found standalone master, or the replica that has replaced it."""
        candidates = [each for each in await gather(self._ask, self.reachable) if each]
        unchanged = [each for each in candidates if each.history == self._current.history]
        promoted = [each for each in candidates if each.info.get("master_replid2") in self.ids]
        restarted = [each for each in candidates if each.address == self._current.address]
        # After two failovers, the replication IDs no longer match, and only the synchronous
        # replication shard name (`sync_shard`) identifies the new master.
        shard = self._current.info.get("sync_shard")
        recorded = [each for each in candidates if shard and each.info.get("sync_shard") == shard]
        found = next(iter(unchanged + promoted + restarted + recorded), None)
        if found is None:
            raise Unavailable(f"{self._current.address} is down, and no replica has replaced it")
        self._current = found
        replicas = [] if found.is_replica else list_replicas(found.info)
        self.reachable = list(dict.fromkeys([found.address, *replicas, *self.reachable]))
        self.ids |= {found.history, found.info.get("master_replid2", NO_HISTORY)} - {NO_HISTORY}
        return found

    async def _ask(self, address: Address) -> ShardMaster | None:
        """Return the server at an address if it can act as the master."""
        with suppress(ErrorReply, Unreachable):
            server = ShardMaster(address, parse_info(await self.pool.call(address, "INFO")))
            if self.entry.is_replica:
                return server if address == self.entry.address else None
            if not server.is_replica and server.info.get("sync_state") not in UNAVAILABLE_STATES:
                return server
        return None


def format_slots(slots: int) -> str:
    """Format a bitmask of slots as ranges, for a message."""
    return format_ranges(iterate_slots(slots), MAX_RANGES_SHOWN)


def _check_owners(topology: Topology) -> None:
    assigned = claimed = 0
    for member in topology.members.values():
        for line in member.view.lines.values():
            assigned |= line.slots
    for master in topology.masters():
        if twice := claimed & master.me.slots:
            raise Unavailable(f"Two masters claim the slots {format_slots(twice)}")
        if master.me.slots and master.sync.state in UNAVAILABLE_STATES:
            raise Unavailable(f"{master.name} does not serve: sync_state is {master.sync.state}")
        if missing := master.sync.missing_slots:
            raise Unavailable(
                f"{master.name} lacks the keys of the slots {format_slots(missing)}. "
                "`sentrio status` names the remedy"
            )
        claimed |= master.me.slots
    if orphaned := assigned & ~claimed:
        raise Unavailable(f"The slots {format_slots(orphaned)} have no reachable master")
