"""The cluster as this node knows it: its nodes, the owner of each slot, and the epochs.

Two invariants hold between calls, and :meth:`State.check` asserts them:

- A slot has at most one owner. :attr:`State.owners` and the owner's bitmap
  :attr:`ClusterNode.slots` agree. Only :meth:`State.assign`, :meth:`State.unassign` and
  :meth:`State.move` change them.
- A replica names its master as :attr:`ClusterNode.master`, and that master lists it in
  :attr:`ClusterNode.replicas`. Only :meth:`State.set_master`, :meth:`State.make_master` and
  :meth:`State.remove` change them.

All times are Unix milliseconds, taken from ``Machine.now``. 0 means never.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from random import Random
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.cluster.protocol.message import BITMAP_SIZE, NAME_LENGTH, NO_SLOTS, Address
from sentrio.cluster.protocol.slots import SlotRanges
from sentrio.node.protocol.client_addresses import UNIFORM, Audiences, ClientAddresses
from sentrio.node.protocol.slots import SLOTS, find_ranges, iterate_slots

# Flags of a node, with the bits that they have on the bus and the names in CLUSTER NODES.
MYSELF: Final = 1 << 4
MASTER: Final = 1 << 0
REPLICA: Final = 1 << 1
PFAIL: Final = 1 << 2
FAIL: Final = 1 << 3
HANDSHAKE: Final = 1 << 5
NOADDR: Final = 1 << 6
MEET: Final = 1 << 7
MIGRATE_TO: Final = 1 << 8  # a master to which replicas may migrate
NOFAILOVER: Final = 1 << 9
EXTENSIONS: Final = 1 << 10
VALKEY: Final = 1 << 11  # set by Valkey nodes, which accept messages with a shorter header
ADDRESSES: Final = 1 << 16  # learned from MFLAG_ADDRESSES; not a flag on the bus

NO_ADDRESS: Final[Address] = ("", 0, 0, 0)

FLAG_NAMES: Final = (
    (MYSELF, "myself"),
    (MASTER, "master"),
    (REPLICA, "slave"),
    (PFAIL, "fail?"),
    (FAIL, "fail"),
    (HANDSHAKE, "handshake"),
    (NOADDR, "noaddr"),
    (NOFAILOVER, "nofailover"),
)

# Cache of :meth:`ClusterNode.describe_flags`: flags to text.
_FLAG_TEXTS: Final[dict[int, str]] = {}


def random_name(random: Random) -> str:
    """Return a random name for a node or a shard: 40 hexadecimal digits."""
    return f"{random.getrandbits(4 * NAME_LENGTH):0{NAME_LENGTH}x}"


def slot_bits(bitmap: bytes) -> int:
    """Convert a bitmap of slots to a number whose bit n stands for slot n."""
    return int.from_bytes(bitmap, "little")


def slot_bitmap(bits: int) -> bytes:
    """Convert a number whose bit n stands for slot n to a bitmap."""
    return bits.to_bytes(BITMAP_SIZE, "little")


def _set_slots(node: ClusterNode, bits: int) -> None:
    node.slots = slot_bitmap(bits)
    node.slot_count = bits.bit_count()


def _flip_slot(node: ClusterNode, slot: int) -> None:
    slots = node.slots
    at = slot >> 3
    node.slots = slots[:at] + bytes((slots[at] ^ 1 << (slot & 7),)) + slots[at + 1 :]


class ClusterNode:
    """A node of the cluster, as this node knows it."""

    def __init__(self, name: str, flags: int, now: int) -> None:
        # 40 hexadecimal digits. Random during a handshake, until the node sends its name.
        self.name = name
        self.flags = flags  # a set of MYSELF, MASTER etc.; never both MASTER and REPLICA
        self.created = now
        # The name of the node's shard, which a master and its replicas share. The name is random
        # until the node announces one. Redis 7.0 never announces it.
        self.shard = ""

        # The address that other nodes and clients connect to. Empty and 0 while it is unknown.
        self.ip = ""
        self.port = 0
        self.bus_port = 0
        self.tls_port = 0  # 0: no TLS
        # The node's cluster-announce-hostname and cluster-announce-human-nodename.
        self.hostname = ""
        self.human_name = ""
        # The addresses that the node announces to clients (cluster-announce-for and
        # cluster-announce-client-*).
        self.client_addresses = UNIFORM
        # The releases and data formats of the node's modules, separated by commas. None until the
        # node has reported them.
        self.module_features: str | None = None

        # The epoch of a master's claim to its slots. Of two claims to a slot, the one with the
        # larger epoch wins. Meaningless for a replica.
        self.config_epoch = 0
        # The slots that are assigned to the node, as a bitmap. Each change replaces the object.
        self.slots = NO_SLOTS
        self.slot_count = 0  # the number of bits that are set in `slots`
        # The slots in the last claim received from or about the node as a master, as a bitmap. None
        # before the first claim. If a slot is in `slots` but not here, it has moved to a master
        # that is still unknown (see State.unclaimed), or the claim is outdated.
        self.claims: bytes | None = None
        # Slots, as bits, that a CLUSTER SETSLOT on the local node has assigned to this node, and
        # that this node has not claimed since.
        self.unconfirmed_slots = 0
        # Slots, as bits, that CLUSTER SETSLOT or a migration has moved from the node to the local
        # node, and that the node has kept claiming in every packet since. `transferred_at` is when
        # the last one moved.
        self.transferred_slots = 0
        self.transferred_at = 0
        # Cache of `slot_ranges`: the ranges of the bitmap `_cached_bitmap`.
        self._cached_bitmap = NO_SLOTS
        self._ranges = SlotRanges([])

        # The master of a replica. None for a master, and while a replica's master is unknown.
        self.master: ClusterNode | None = None
        self.replicas: list[ClusterNode] = []

        # When the oldest unanswered ping was sent, or connecting began. 0: no ping is pending.
        self.ping_sent = 0
        self.pong_received = 0  # when the node's last pong arrived, here or according to gossip
        self.data_received = 0  # when the last packet of any type was received
        self.dialed_at = 0  # when a connection to the node was last started or lost
        # When a packet other than a ping or pong was last sent on `link`; 0 after an answer to one.
        self.used_at = 0
        self.failed_at = 0  # when FAIL was last set
        self.voted_at = 0  # when the local node last voted for a replica of this master
        self.orphaned_at = 0  # when this master was found to be orphaned; 0: it is not
        # When a claim on the bus or CLUSTER SETSLOT last assigned slots to the node.
        self.gained_at = 0
        self.demoted_at = 0  # when the node last turned from a master into a replica
        self.offset = 0  # the node's last reported replication offset, in bytes
        # Masters that report the node as PFAIL or FAIL, and when each last did. Expired reports
        # stay until FailureDetector.count_reports removes them.
        self.reports: dict[ClusterNode, int] = {}

        # The link that this node opened, and the one that the other node opened. Either may be
        # None, and `link` may still be connecting (ClusterLink.open is False).
        self.link: ClusterLink | None = None
        self.inbound: ClusterLink | None = None

    def __repr__(self) -> str:
        return f"<{self.name[:8]} {self.describe_flags()}>"

    @property
    def is_master(self) -> bool:
        return self.flags & MASTER != 0

    @property
    def is_replica(self) -> bool:
        return self.flags & REPLICA != 0

    @property
    def failed(self) -> bool:
        """Whether the node is marked as FAIL, by a majority of the masters or by the sentinels."""
        return self.flags & FAIL != 0

    @property
    def suspect(self) -> bool:
        """Whether the local node cannot reach this node (PFAIL)."""
        return self.flags & PFAIL != 0

    @property
    def in_handshake(self) -> bool:
        return self.flags & HANDSHAKE != 0

    @property
    def has_address(self) -> bool:
        return not self.flags & NOADDR

    def claims_slot(self, slot: int) -> bool:
        """Return whether the node's last claim contains the slot, or no claim has been received."""
        return self.claims is None or self.claims[slot >> 3] & 1 << (slot & 7) != 0

    def note_claims(self, slots: bytes) -> None:
        """Record the slots, as a bitmap, that the node claims as a master."""
        self.claims = slots
        if self.unconfirmed_slots:
            self.unconfirmed_slots &= ~slot_bits(slots)

    def iterate_slots(self) -> Iterator[int]:
        """Iterate over the node's slots in order."""
        return iterate_slots(slot_bits(self.slots))

    @property
    def slot_ranges(self) -> SlotRanges:
        """The node's slots as ranges. The object is cached until the slots change."""
        if self._cached_bitmap is not self.slots:
            self._cached_bitmap = self.slots
            self._ranges = SlotRanges(find_ranges(slot_bits(self.slots)))
        return self._ranges

    @property
    def working_replicas(self) -> int:
        """The number of replicas that have not failed (``clusterCountNonFailingSlaves``)."""
        return sum(not replica.failed for replica in self.replicas)

    def describe_flags(self) -> str:
        """Return the flags as CLUSTER NODES names them, separated by commas."""
        text = _FLAG_TEXTS.get(self.flags)
        if text is None:
            text = ",".join([name for bit, name in FLAG_NAMES if self.flags & bit]) or "noflags"
            _FLAG_TEXTS[self.flags] = text
        return text

    def client_port(self, secure: bool) -> int:
        """Return the node's client port with or without TLS, or 0 if it has no such port."""
        return self.tls_port if secure else self.port

    @property
    def address(self) -> Address:
        return (self.ip, self.port, self.bus_port, self.tls_port)

    def move_to(self, address: Address) -> None:
        """Set the node's address."""
        self.ip, self.port, self.bus_port, self.tls_port = address


# Interpreted subclasses must be allowed, because `cluster.member.bus` subclasses this class and is
# not compiled.
@mypyc_attr(allow_interpreted_subclasses=True)
class ClusterLink:
    """A connection to or from another node's bus."""

    def __init__(self, node: ClusterNode | None, inbound: bool, now: int) -> None:
        # The node at the other end. None for an inbound link until its sender is identified.
        self.node = node
        self.inbound = inbound  # opened by the other node
        self.created = now  # when connecting began, in Unix milliseconds
        self.open = False  # whether packets can be sent
        # The IP addresses of the other end and of this end, as this node sees them.
        self.peer = ""
        self.local = ""
        self.is_authenticated = False  # whether both ends have proved that they know the secret


class State:
    """Everything that this node knows about the cluster, including itself."""

    def __init__(self, myself: ClusterNode) -> None:
        self.myself = myself
        # All known nodes by name, this one included, in the order of CLUSTER NODES.
        self.nodes: dict[str, ClusterNode] = {myself.name: myself}

        # The owner of each slot. None: the slot is unassigned.
        self.owners: list[ClusterNode | None] = [None] * SLOTS
        self.assigned = 0  # the number of slots that have an owner
        # Assigned slots, as bits, that their owner no longer claims, while their new owner is
        # unknown. Any master's claim to them is accepted, whatever its epoch.
        self.unclaimed = 0

        # Slots, as bits, that this master has lost to another node. Any keys that it still has in
        # these slots, even from an old file, are stale and must be deleted. A bit is cleared when
        # this master gets the slot back or imports it again. A promoted replica does not know which
        # keys are stale, so it deletes none.
        self.stale_slots = 0

        # Open slots of this node (CLUSTER SETSLOT): the target of each slot that is being
        # migrated, and the source of each slot that is being imported.
        self.migrating: dict[int, ClusterNode] = {}
        self.importing: dict[int, ClusterNode] = {}

        # Whether nodes connect to each other with TLS (tls-cluster). If so, a node's TLS port comes
        # first in packets and in nodes.conf, and its plain port second.
        self.tls = False

        # Groups clients by the addresses announced to them. None if all get the same addresses.
        self.audiences: Audiences | None = None

        # The largest epoch that this node has received or taken. Only a hard reset lowers it.
        self.current_epoch = 0
        # The epoch in which this node last voted. It votes once in an epoch.
        self.last_vote_epoch = 0

        # The ID of the catalog in which the sentinels describe this cluster, or "".
        self.catalog = ""

        # Names of removed nodes, and until when gossip about them is ignored.
        self.forgotten: dict[str, int] = {}

        # Whether the cluster is up. Set by ClusterHealth.update_cluster_state.
        self.up = False
        # Whether this master has just loaded its data, and a replica may yet report more data.
        self.awaits_replicas = False
        self.size = 0  # the number of masters with slots; the quorum is a majority of them

        # The slots, as bits, whose owner has changed since this field was last read and reset.
        self.moved = 0

    # Nodes.

    def find(self, name: str) -> ClusterNode | None:
        return self.nodes.get(name)

    def add(self, node: ClusterNode) -> None:
        assert node.name not in self.nodes
        self.nodes[node.name] = node

    def rename(self, node: ClusterNode, name: str) -> None:
        """Give a node another name, as when a handshake reveals the real one."""
        assert name not in self.nodes
        # Rebuild the dictionary to keep the order of the nodes.
        self.nodes = {name if n is node else key: n for key, n in self.nodes.items()}
        node.name = name

    def remove(self, node: ClusterNode) -> None:
        """Remove a node, its slots, and all references to it (``clusterDelNode``)."""
        assert node is not self.myself
        self.unassign_all(node)
        for table in (self.migrating, self.importing):
            for slot in [slot for slot, other in table.items() if other is node]:
                del table[slot]
        for other in self.nodes.values():
            other.reports.pop(node, None)
        if node.master is not None:
            self._leave_master(node)
        for replica in list(node.replicas):
            self._leave_master(replica)
        del self.nodes[node.name]
        if node.client_addresses.text:
            self.update_audiences()

    def set_client_addresses(self, node: ClusterNode, addresses: ClientAddresses) -> None:
        """Set the addresses that a node announces to clients."""
        node.client_addresses = addresses
        self.update_audiences()

    def update_audiences(self) -> None:
        """Recompute :attr:`audiences` after nodes or their client addresses have changed."""
        self.audiences = None
        announced = [other.client_addresses for other in self.nodes.values()]
        if any(each.text for each in announced):
            self.audiences = Audiences(announced)

    def others(self) -> list[ClusterNode]:
        """Return all nodes but this one."""
        return [node for node in self.nodes.values() if node is not self.myself]

    def masters(self) -> list[ClusterNode]:
        return [node for node in self.nodes.values() if node.is_master]

    def find_assigned(self) -> int:
        """Return the slots that have an owner, as bits."""
        slots = 0
        for node in self.nodes.values():
            slots |= slot_bits(node.slots)
        return slots

    def count_failing(self) -> tuple[int, int]:
        """Return how many slots have an owner marked FAIL, and how many an owner marked PFAIL."""
        failed = suspect = 0
        for node in self.nodes.values():
            if node.flags & FAIL:
                failed += node.slot_count
            elif node.flags & PFAIL:
                suspect += node.slot_count
        return failed, suspect

    def shard_of(self, node: ClusterNode) -> list[ClusterNode]:
        """Return the master of the node's shard, followed by its replicas."""
        head = node.master or node
        return [head, *head.replicas]

    # Roles.

    def make_master(self, node: ClusterNode) -> None:
        """Turn a node into a master (``clusterSetNodeAsMaster``). Its slots do not change."""
        if node.is_master:
            return
        if node.master is not None:
            self._leave_master(node)
            if node is not self.myself:
                node.flags |= MIGRATE_TO
        node.flags = node.flags & ~REPLICA | MASTER

    def set_master(self, node: ClusterNode, master: ClusterNode) -> None:
        """Make a node a replica of ``master``. Its slots, if any, stay assigned to it."""
        assert node is not master
        node.flags = node.flags & ~(MASTER | MIGRATE_TO) | REPLICA
        if node.master is master:
            return
        if node.master is not None:
            self._leave_master(node)
        node.master = master
        master.replicas.append(node)
        master.flags |= MIGRATE_TO
        node.shard = master.shard

    def _leave_master(self, node: ClusterNode) -> None:
        master = node.master
        assert master is not None
        master.replicas.remove(node)
        if not master.replicas:
            master.flags &= ~MIGRATE_TO
        node.master = None

    # Slots.

    def assign(self, slot: int, node: ClusterNode) -> None:
        """Assign an unassigned slot to ``node``."""
        assert self.owners[slot] is None
        self.owners[slot] = node
        if node is self.myself:
            self.stale_slots &= ~(1 << slot)
        _flip_slot(node, slot)
        node.slot_count += 1
        self.assigned += 1
        if node.slot_count == 1 and any(master.replicas for master in self.masters()):
            node.flags |= MIGRATE_TO
        self.moved |= 1 << slot

    def unassign(self, slot: int) -> None:
        """Unassign a slot, if it has an owner."""
        node = self.owners[slot]
        if node is None:
            return
        self.owners[slot] = None
        _flip_slot(node, slot)
        node.slot_count -= 1
        self.assigned -= 1
        bit = 1 << slot
        self.unclaimed &= ~bit
        self.moved |= bit

    def move(self, bits: int, node: ClusterNode) -> None:
        """Assign slots, as bits, to ``node``, whether or not they have another owner.

        This is much faster for many slots than calling :meth:`assign` for each, because each node's
        bitmap is rebuilt only once.
        """
        self.unclaimed &= ~bits
        if node is self.myself:
            self.stale_slots &= ~bits
        bits &= ~slot_bits(node.slots)
        if not bits:
            return
        rest = bits
        for owner in self.nodes.values():
            if owner.slot_count:
                slots = slot_bits(owner.slots)
                if slots & rest:
                    _set_slots(owner, slots & ~rest)
                    rest &= ~slots
        for first, last in find_ranges(bits):
            self.owners[first : last + 1] = [node] * (last + 1 - first)
        had_none = not node.slot_count
        _set_slots(node, slot_bits(node.slots) | bits)
        self.assigned += rest.bit_count()
        self.moved |= bits
        if had_none and any(master.replicas for master in self.masters()):
            node.flags |= MIGRATE_TO

    def unassign_all(self, node: ClusterNode) -> int:
        """Unassign all slots of a node. Return their number."""
        slots = list(node.iterate_slots())
        for slot in slots:
            self.unassign(slot)
        return len(slots)

    def release(self, bits: int) -> None:
        """Unassign slots, as bits."""
        for slot in iterate_slots(bits):
            self.unassign(slot)

    def close_all_slots(self) -> None:
        """Clear the MIGRATING and IMPORTING states (CLUSTER SETSLOT) of all slots."""
        self.migrating.clear()
        self.importing.clear()

    # Epochs.

    @property
    def max_epoch(self) -> int:
        """The largest epoch known, config epochs included."""
        return max(self.current_epoch, *(node.config_epoch for node in self.nodes.values()))

    # Forgotten nodes.

    def forget_name(self, name: str, until: int) -> None:
        """Ignore gossip about the node of that name until ``until``."""
        self.forgotten[name] = until

    def is_forgotten(self, name: str, now: int) -> bool:
        until = self.forgotten.get(name)
        if until is None:
            return False
        if until > now:
            return True
        del self.forgotten[name]
        return False

    # Invariants.

    def check(self) -> None:
        """Assert the invariants of the state. For tests and simulations."""
        owned: dict[str, int] = {}
        first = 0
        for owner, run in groupby(self.owners):
            length = len(list(run))
            if owner is not None:
                assert self.nodes.get(owner.name) is owner, (first, owner)
                owned[owner.name] = owned.get(owner.name, 0) | ((1 << length) - 1) << first
            first += length
        assert self.assigned == sum(bits.bit_count() for bits in owned.values())
        for name, node in self.nodes.items():
            assert node.name == name
            bits = slot_bits(node.slots)
            assert bits == owned.get(name, 0), node
            assert node.slot_count == bits.bit_count(), node
            assert not (node.is_master and node.is_replica), node
            assert node.master is None or node.is_replica, node
            assert node.master is None or node in node.master.replicas, node
            for replica in node.replicas:
                assert replica.master is node, (node, replica)
        assert self.myself.flags & MYSELF
        assert not self.stale_slots & slot_bits(self.myself.slots)
        assert not self.stale_slots or self.myself.is_master
        for node in self.others():
            assert not node.flags & MYSELF, node
