"""What the cluster's state machine needs from its environment: settings, and a driver."""

from __future__ import annotations

from sentrio.cluster.protocol.state import ClusterLink, ClusterNode


class Settings:
    """The ``cluster-*`` directives that :class:`Machine` reads. Times are in milliseconds."""

    def __init__(self) -> None:
        self.node_timeout = 15_000
        self.ping_interval = 1_000
        self.mesh_limit = 16  # the largest number of nodes that still form a full mesh
        self.replica_validity_factor = 10  # times the node timeout; 0: data is never too old
        self.replica_no_failover = False
        self.replica_ping_period = 10_000  # repl-ping-replica-period
        self.manual_failover_timeout = 5_000
        self.blacklist_ttl = 60_000  # how long gossip about a removed node is ignored
        self.migration_barrier = 1  # how many working replicas a master must keep
        self.allow_replica_migration = True
        self.require_full_coverage = True
        self.announce_ip = ""  # "": other nodes use the address that they see


class ClusterDriver:
    """The state machine's interface to its environment: a server, or a simulation.

    Methods do not block. Results that take time, such as that of a connection attempt, are reported
    later as events of the :class:`Machine`. Sets of slots are integers in which bit n stands for
    slot n.
    """

    def open_link(self, node: ClusterNode) -> ClusterLink:
        """Begin to connect to a node's bus.

        :meth:`Machine.link_opened` or :meth:`Machine.link_lost` reports the result.
        """
        raise NotImplementedError

    def send(self, link: ClusterLink, data: bytes) -> None:
        """Send a packet, but not before all state that is unsaved now is on disk."""
        raise NotImplementedError

    def close_link(self, link: ClusterLink) -> None:
        """Close a link. No further events for it may be reported to the :class:`Machine`."""
        raise NotImplementedError

    def follow(self, master: ClusterNode) -> None:
        """Replicate ``master`` from now on."""
        raise NotImplementedError

    def leave_shard(self) -> None:
        """Note that this node is moving to another shard, and still holds the old shard's data."""

    def promote(self) -> None:
        """Become a master, and keep the data."""
        raise NotImplementedError

    def is_following(self, master: ClusterNode) -> bool:
        """Return whether the server replicates ``master`` from its current address.

        Also true while the server still receives the stream from an earlier address.
        """
        raise NotImplementedError

    def replication_offset(self) -> int:
        """Return this node's replication offset in bytes."""
        raise NotImplementedError

    def replication_silence(self) -> int:
        """Return the milliseconds since this replica last received data from its master."""
        raise NotImplementedError

    def is_busy(self) -> bool:
        """Return whether the server is in the middle of a script, which may have unlogged writes.

        Pauses and role changes wait for the script. When it ends, the driver calls
        :meth:`Machine.settle`.
        """
        return False

    def has_unconfirmed_writes(self) -> bool:
        """Return whether the reply to a write is waiting for the in-sync replicas."""
        return False

    def is_ahead_of_master(self) -> bool:
        """Return whether the master has restarted and lost data that this replica still has."""
        return False

    def has_diverged(self) -> bool:
        """Return whether replicated commands have failed on this replica."""
        return False

    def lacks_data(self) -> bool:
        """Return whether this replica has yet to get the data of its shard."""
        return False

    def is_connected_to_master(self) -> bool:
        """Return whether this replica receives its master's stream."""
        return True

    def is_withholding_data(self) -> bool:
        """Return whether this master has restarted and lost data that a replica still has."""
        return False

    def pause_writes(self, until: int) -> None:
        """Pause all changes of data until ``until``, in order to freeze the replication offset."""
        raise NotImplementedError

    def resume_writes(self) -> None:
        """End the pause that :meth:`pause_writes` began."""
        raise NotImplementedError

    def find_nonempty_slots(self, slots: int) -> int:
        """Return the subset of ``slots`` in which this node has keys."""
        raise NotImplementedError

    def delete_keys(self, slots: int) -> None:
        """Delete all keys in ``slots``, which other nodes now own."""
        raise NotImplementedError

    def deliver(self, channel: bytes, message: bytes, sharded: bool) -> None:
        """Deliver a message that was published on another node to this node's subscribers."""
        raise NotImplementedError

    def log(self, level: str, text: str) -> None:
        """Log a line. ``level`` is ``debug``, ``verbose``, ``notice`` or ``warning``."""
        raise NotImplementedError
