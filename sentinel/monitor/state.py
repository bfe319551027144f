"""The state of a sentinel: monitored masters and clusters, their replicas, the other sentinels.

This is plain data. Only :mod:`.machine` and its parts change it, once it has been loaded from the
config file. Unless a comment says otherwise, a time is a reading of the state machine's clock in
milliseconds, 0 means never, and a duration is in milliseconds, too. Fields and flags are named as
in ``sentinel.c`` of Redis 7.2, since SENTINEL MASTERS, REPLICAS and SENTINELS report them.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

from sentrio.catalog.acceptor import CatalogAcceptor
from sentrio.catalog.topology import CatalogTopology
from sentrio.node.client.address import Address
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.client_addresses import find_client
from sentrio.node.replication.sync.protocol.acceptor import Acceptor
from sentrio.node.replication.sync.protocol.messages import Runaway
from sentrio.node.replication.sync.protocol.record import Record
from sentrio.sentinel.monitor.router_choices import choose_router
from sentrio.sentinel.monitor.sync_status import SyncStatus
from sentrio.sentinel.monitor.translation import Translation

# Flags of an instance.
S_DOWN: Final = 1 << 0  # subjectively down: this sentinel considers the instance down
O_DOWN: Final = 1 << 1  # objectively down: a quorum of sentinels agrees (masters only)
MASTER_DOWN: Final = 1 << 2  # the peer reports that the master is down (peers only)
FAILOVER_IN_PROGRESS: Final = 1 << 3  # this sentinel is running a failover (masters only)
PROMOTED: Final = 1 << 4  # the replica that was selected to become the master
RECONF_SENT: Final = 1 << 5  # the replica was sent SLAVEOF with the new master's address
RECONF_INPROG: Final = 1 << 6  # the replica follows the new master, but has not synchronized
RECONF_DONE: Final = 1 << 7  # the replica has synchronized with the new master
FORCE_FAILOVER: Final = 1 << 8  # SENTINEL FAILOVER: the master need not be down
SCRIPT_KILL_SENT: Final = 1 << 9  # SCRIPT KILL was sent, since a script blocks the instance
MASTER_REBOOT: Final = 1 << 10  # the master restarted with another run ID, and may be loading
COORDINATED_FAILOVER: Final = 1 << 11  # SENTINEL FAILOVER COORDINATED: no write may be lost
HANDOVER: Final = 1 << 12  # the master has been asked to hand its role over (FAILOVER)
FAILOVER_FLAGS: Final = FAILOVER_IN_PROGRESS | FORCE_FAILOVER | COORDINATED_FAILOVER | HANDOVER

# States of a failover.
NONE: Final = 0
WAIT_START: Final = 1
SELECT_SLAVE: Final = 2
SEND_SLAVEOF_NOONE: Final = 3
WAIT_PROMOTION: Final = 4
RECONF_SLAVES: Final = 5
UPDATE_CONFIG: Final = 6
FAILOVER_STATE_NAMES: Final = (
    "none",
    "wait_start",
    "select_slave",
    "send_slaveof_noone",
    "wait_promotion",
    "reconf_slaves",
    "update_config",
)

DEFAULT_DOWN_AFTER_MS: Final = 30_000
DEFAULT_FAILOVER_TIMEOUT_MS: Final = 180_000
DEFAULT_PARALLEL_SYNCS: Final = 1
DEFAULT_REPLICA_PRIORITY: Final = 100
RUN_ID_LENGTH: Final = 40
SEPARATOR: Final = "/"  # separates the cluster's name from the shard's ID in a shard name
SHARD_NAME_DIGITS: Final = 12  # how much of a shard's ID is in its name


@lru_cache(maxsize=4096)
def is_ip(host: str) -> bool:
    """Return whether a host is an IPv4 or IPv6 address and not a name."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


class InstanceAddress:
    """The address of an instance.

    ``host`` is the host as it was given, by name or by IP. ``ip`` is its IP, or "" if the name has
    not been resolved.

    >>> InstanceAddress("::1", 6379).name(by_host=False)
    '[::1]:6379'
    >>> InstanceAddress("db", 6379, "10.0.0.2").is_same(InstanceAddress("10.0.0.2", 6379))
    True
    """

    __slots__ = ("host", "ip", "port")

    def __init__(self, host: str, port: int, ip: str | None = None) -> None:
        self.host = host
        self.port = port
        self.ip = host if ip is None else ip

    def is_same(self, other: InstanceAddress) -> bool:
        """Return whether both have the same port, and the same IP or the same host name."""
        return self.port == other.port and (
            (self.ip != "" and self.ip == other.ip) or self.host.lower() == other.host.lower()
        )

    def name(self, by_host: bool) -> str:
        """Return the name of a replica at this address: "ip:port" or "host:port".

        ``by_host`` is the value of ``announce-hostnames``, and selects the host name.
        """
        host = self.host_for_display(by_host)
        return f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"

    def host_for_display(self, by_host: bool) -> str:
        """Return the host to announce to other processes: its name if ``by_host``, else its IP."""
        return self.host if by_host else self.ip or self.host

    def __repr__(self) -> str:
        return self.name(by_host=False)


class InstanceLink:
    """The connections to a process: one for commands, and one for messages of its hello channel.

    Each :class:`Master` and :class:`ReplicaInstance` has a link of its own. All :class:`Peer`
    records of one sentinel share a link, however many masters both sentinels monitor. Sockets are
    looked up by the link's ``id()``, so a link must never be copied.
    """

    def __init__(self, address: InstanceAddress, now: int, *, listens: bool) -> None:
        self.address = address
        self.has_direct_hello = False  # the sentinel at the other end has connected to this one
        self.listens = listens  # whether the link has a pub/sub connection; peers have none
        self.users: list[Instance] = []  # the instances that share the link; empty once released
        # At most one of "open" and "opening" is set for each connection.
        self.commands_open = False
        self.messages_open = False
        self.commands_opening = False
        self.messages_opening = False
        # The login of the last attempt to connect, and the expected server's ID, if known.
        self.login = Credentials()
        self.expected_server = ""
        self.login_fault = ""  # why the last proof of the secret has failed; "" after a success
        self.pending = 0  # the number of unanswered requests on the command connection
        # When the command connection was opened, or, while it is opening, when the attempt began.
        self.commands_since = 0
        self.messages_since = 0
        self.last_message = 0  # when the last message of the hello channel arrived
        self.last_available = now  # when the last valid reply to PING arrived
        # The start of the wait for a valid reply to PING, or 0 if no reply is missing. The wait
        # starts with the first PING that gets no valid reply, or when the connection is lost. The
        # instance is down once the wait exceeds down-after-milliseconds. A new link starts out
        # waiting, since the instance has not been reached yet.
        self.ping_sent = now
        self.last_ping = now  # when the last PING was sent
        self.last_pong = now  # when the last reply to PING arrived, valid or not
        self.is_busy = False  # whether the last reply to PING was BUSY
        self.refuses_ping = False  # whether it was BUSY or BEHIND, either of which may soon end
        self.last_attempt = 0  # the time of the last attempt to connect; 0 allows a retry at once
        self.has_reply = False  # whether any reply has arrived on the current command connection
        self.refused_at = 0  # when connections were first refused; reset to 0 by a reply to INFO
        # Whether a different cluster node or an unrelated server answers at the address. If so, its
        # replies to PING are not valid.
        self.reaches_other_node = False
        self.has_other_version = False  # the last greeting has found another protocol version

    @property
    def is_disconnected(self) -> bool:
        """Return whether a connection that the link needs is not open."""
        return not self.commands_open or (self.listens and not self.messages_open)


class MonitorOptions:
    """The options of a monitored master or cluster, which SENTINEL SET changes.

    Each shard of a cluster has options of its own, which begin as a copy of the cluster's.
    """

    def __init__(self, quorum: int) -> None:
        self.quorum = quorum  # the number of sentinels that must consider a master down
        self.down_after = DEFAULT_DOWN_AFTER_MS
        self.failover_timeout = DEFAULT_FAILOVER_TIMEOUT_MS
        self.parallel_syncs = DEFAULT_PARALLEL_SYNCS  # replicas to repoint at a time in a failover
        self.reboot_down_after = 0  # milliseconds; master-reboot-down-after-period
        self.auth_user = ""
        self.auth_pass = ""  # "" if the servers need no password
        # rename-command: maps a command's original name, in upper case, to its name on the servers.
        self.renamed_commands: dict[str, str] = {}
        self.notification_script = ""
        self.client_reconfig_script = ""

    def assign(self, other: MonitorOptions) -> None:
        """Copy all options from another master or cluster."""
        self.quorum, self.parallel_syncs = other.quorum, other.parallel_syncs
        self.down_after, self.reboot_down_after = other.down_after, other.reboot_down_after
        self.failover_timeout = other.failover_timeout
        self.auth_user, self.auth_pass = other.auth_user, other.auth_pass
        self.renamed_commands = dict(other.renamed_commands)
        self.notification_script = other.notification_script
        self.client_reconfig_script = other.client_reconfig_script


class Instance:
    """A monitored process: a master, a replica or another sentinel.

    Replicas and peers share the options of their master. Another sentinel is represented by one
    :class:`Peer` for each master that it monitors.
    """

    kind = ""  # the instance type in events: "master", "slave" or "sentinel"

    def __init__(
        self,
        name: str,
        address: InstanceAddress,
        link: InstanceLink,
        now: int,
        options: MonitorOptions,
    ) -> None:
        self.name = name
        self.address = address
        self.options = options
        self.link = link
        link.users.append(self)
        self.run_id = ""  # 40 characters; "" until INFO has reported it
        self.group = ""  # the group ID in its last INFO; "" for Redis
        self.node_id = ""  # the cluster node ID, 40 characters; "" outside clusters
        self.flags = 0
        self.s_down_since = 0  # when SDOWN last began; kept when it ends
        self.o_down_since = 0  # when ODOWN last began; kept when it ends
        self.last_hello_sent = 0  # when the instance last accepted our hello; 0: send one now
        self.hello_pending = False  # a PUBLISH of a hello has no reply yet
        self.last_hello_received = now  # when the peer's last hello arrived (peers only)
        self.info = ""  # the last reply to INFO
        self.info_refreshed = 0  # when the last reply to INFO arrived
        self.info_pending = False  # an INFO has no reply yet
        # The role that INFO reports ("master" or "slave"), and since when. Until the first INFO it
        # is the role that the instance should have.
        self.role_reported = "master" if self.kind == "master" else "slave"
        self.role_reported_since = now
        # The synchronous replication status from INFO, and when its state last changed. The status
        # is None if the instance does not use synchronous replication, or has not answered yet.
        self.sync: SyncStatus | None = None
        self.sync_state_since = 0
        # Also from INFO: who has decided on synchronous replication, and `sync-sentinels`.
        self.setup = ""
        self.setup_sentinels: tuple[str, ...] = ()
        # Whether the last INFO shows keys of another deployment, which SLAVEOF would delete.
        self.has_foreign_keys = False

    def has(self, flags: int) -> bool:
        """Return whether any of the flags is set."""
        return bool(self.flags & flags)

    @property
    def is_identified(self) -> bool:
        """Whether an INFO on the current connection has come from the expected server."""
        link = self.link
        return self.info_refreshed >= link.commands_since and not link.reaches_other_node


class ReplicaInstance(Instance):
    """A replica of a monitored master, named "ip:port" or "host:port" as in Redis."""

    kind = "slave"

    def __init__(
        self, name: str, address: InstanceAddress, link: InstanceLink, now: int, master: Master
    ) -> None:
        super().__init__(name, address, link, now, master.options)
        self.master = master
        self.priority = DEFAULT_REPLICA_PRIORITY
        self.announced = True  # replica-announced: whether SENTINEL REPLICAS lists it
        self.reconf_sent_at = 0  # when RECONF_SENT was set
        self.promotion_sent_at = 0  # when the request to promote this replica was last sent
        self.repaired_at = 0  # when its wrong role or master was last corrected
        # With an in-sync set: when the replica was found to have a wrong role or master, and when
        # its promotion last failed.
        self.misdirected_since = 0
        self.promotion_failed_at = 0
        # From its INFO: the master that it follows, the state of its link to that master, and its
        # replication offset.
        self.master_host = ""
        self.master_port = 0
        self.master_link_up = False
        self.master_link_down_time = 0  # milliseconds; negative if the link has never been up
        self.master_lacks_history = False  # its master restarted and lacks the replica's data
        self.refuses_resync = False  # it keeps data that its master lacks, for whatever reason
        # Whether this is a former master that has not yet synchronized with the new master.
        self.is_outdated = False
        self.has_keys = False
        self.never_synced = False  # it has never synchronized, and holds no keys
        self.offset = 0  # the replication offset, in bytes
        self.conf_changed = now  # when it last changed its master or became a replica


class Peer(Instance):
    """Another sentinel that monitors the same master, named by its run ID.

    Its votes come from its replies to SENTINEL IS-MASTER-DOWN-BY-ADDR.
    """

    kind = "sentinel"

    def __init__(
        self, name: str, address: InstanceAddress, link: InstanceLink, now: int, master: Master
    ) -> None:
        super().__init__(name, address, link, now, master.options)
        self.master = master
        self.run_id = name
        self.leader = ""  # the run ID of the sentinel that it voted for; "" if unknown
        self.leader_epoch = 0  # the epoch of that vote
        self.last_master_down_reply = now  # when it last reported whether the master is down
        self.asked_at = 0  # when it was last asked whether the master is down
        self.ask_pending = False  # an IS-MASTER-DOWN-BY-ADDR request has no reply yet
        self.refused_epoch = 0  # the last epoch in which it refused this sentinel its vote


def count_sentinels(peers: Iterable[Peer]) -> int:
    """Return the number of distinct addresses among these peers.

    If a sentinel has moved to another sentinel's former address, two `Peer` objects reach the same
    process. That process must be counted only once.
    """
    return len(
        {(peer.address.host_for_display(by_host=False), peer.address.port) for peer in peers}
    )


class Master(Instance):
    """A monitored master, with its replicas and its other sentinels.

    No epoch ever decreases, except that the config epoch of a shard follows the cluster's.
    """

    kind = "master"

    def __init__(
        self, name: str, address: InstanceAddress, link: InstanceLink, now: int, quorum: int
    ) -> None:
        super().__init__(name, address, link, now, MonitorOptions(quorum))
        self.replicas: dict[str, ReplicaInstance] = {}  # by name
        self.peers: dict[str, Peer] = {}  # by run ID
        # The run IDs and replication IDs of the master and its replicas, from least to most
        # recently reported.
        self.known_ids: dict[str, None] = {}
        self.known_groups: dict[str, None] = {}  # likewise, their group IDs
        # By address, how the last server of the group that answered there was installed.
        self.installations: dict[str, dict[str, str]] = {}
        self.reboot_since = 0  # when MASTER_REBOOT was last set
        # The epoch of the failover that produced the current master address. If two sentinels
        # disagree, the configuration with the greater epoch wins.
        self.config_epoch = 0
        # This sentinel's last vote on a failover of this master. ``leader`` is the run ID that it
        # voted for, or "" after a reset. The next vote requires an epoch above ``leader_epoch``.
        self.leader = ""
        self.leader_epoch = 0
        # The epoch of the last failover that this sentinel tried to lead.
        self.failover_epoch = 0
        self.failover_epoch_since = 0  # when the election for that epoch began
        self.failover_state = NONE  # other than NONE only while FAILOVER_IN_PROGRESS is set
        self.failover_state_since = 0
        # When this sentinel last began a failover or voted for another sentinel. The next attempt
        # is delayed from this time; 0 allows an attempt at any time.
        self.failover_start = 0
        self.failover_delay_logged = 0  # the ``failover_start`` for which the delay was logged
        self.promoted: ReplicaInstance | None = None  # the replica with the flag PROMOTED
        self.handover_state = ""  # master_failover_state from INFO; "" if FAILOVER is unsupported
        self.handover_accepted = False  # FAILOVER was answered with OK; valid during HANDOVER
        # Whether requests were sent after the promotion, whose replies must arrive before the
        # failover ends.
        self.awaits_replies = False
        # When INFO showed that the FAILOVER command had ended without a swap of roles, or 0.
        self.handover_ended_at = 0
        self.cluster: MonitoredCluster | None = None  # the cluster whose shard the master leads
        self.slots = 0  # the shard's slots; bit n stands for slot n
        self.last_failover: FailoverRecord | None = None  # shards only
        # The state for the next failover attempt: when it is this sentinel's turn to start an
        # election (0 if not decided yet), the number of consecutive lost elections, and why the
        # last attempt ended (a constant of :mod:`.election`).
        self.turn_at = 0
        self.lost_elections = 0
        self.abort_reason = ""
        # The state for synchronous replication (:mod:`.records`). A shard's record names its master
        # and its in-sync set. Except for ``promotion_recorded_at``, these fields are kept when the
        # master's address changes.
        self.sync_shard = ""  # the shard's name in synchronous replication; "" if it is unknown
        # This sentinel's copy of the shard's record, which names its master and in-sync set.
        self.record: Record | None = None
        # Whether any node has acted as the shard's recorded master since this sentinel started.
        self.has_served = False
        # When ``record`` changed to a new master that INFO has not confirmed yet; otherwise 0.
        self.promotion_recorded_at = 0
        self.rewrite_at = 0  # when to send CONFIG REWRITE to the master and its replicas
        # The epoch and the time of the last reachability probe. The master is probed when it
        # proposes to be the only member of the in-sync set.
        self.probed_epoch = 0
        self.probed_at = 0
        self.settled_at = 0  # when the master last polled, if its shard was settled then
        self.executing_at = 0  # when the master last reported being busy with a long request
        # The last request in which the master reported being stuck (SYNC-STALL RUNAWAY).
        self.runaway: Runaway | None = None

    @property
    def current_address(self) -> InstanceAddress:
        """The address that clients are given (``sentinelGetCurrentMasterAddress``).

        During a failover, this is the promoted replica's address as soon as that replica has
        confirmed its promotion.
        """
        if (
            self.has(FAILOVER_IN_PROGRESS)
            and self.promoted is not None
            and self.failover_state >= RECONF_SLAVES
        ):
            return self.promoted.address
        return self.address

    def check(self) -> None:
        """Assert that the flags and the selected replica agree with the state of the failover."""
        if self.failover_state == NONE:
            assert not self.flags & FAILOVER_FLAGS, "an ended failover leaves no flags"
        else:
            assert self.flags & FAILOVER_IN_PROGRESS
        promoted = self.promoted
        assert (promoted is not None) == (self.failover_state >= SEND_SLAVEOF_NOONE)
        if promoted is not None:
            assert promoted.flags & PROMOTED
            assert self.replicas.get(promoted.name) is promoted, "only a replica is promoted"

    def instances(self) -> Iterator[Instance]:
        """Iterate over the master, its replicas and its other sentinels."""
        yield self
        yield from self.replicas.values()
        yield from self.peers.values()


class Seed(Instance):
    """The node named in SENTINEL MONITOR-CLUSTER. Its ``info_`` fields refer to CLUSTER INFO."""

    kind = "cluster"

    def __init__(self, cluster: MonitoredCluster, now: int) -> None:
        link = InstanceLink(cluster.address, now, listens=False)
        super().__init__(cluster.name, cluster.address, link, now, cluster.options)
        self.cluster = cluster


class FailoverRecord:
    """The last failover of a shard.

    ``old`` and ``new`` are the node IDs of the masters before and after it. ``epoch`` is the new
    master's config epoch in the cluster. ``led`` says whether this sentinel led the failover.
    """

    __slots__ = ("at", "epoch", "led", "new", "old")

    def __init__(self, at: int, old: str, new: str, epoch: int, led: bool) -> None:
        self.at = at
        self.old = old
        self.new = new
        self.epoch = epoch
        self.led = led


class MonitoredCluster:
    """A monitored cluster.

    The masters of its shards are in ``SentinelState.masters`` under the shards' names, with
    ``Master.cluster`` set. ``address`` is that of the seed: the node that was named in
    SENTINEL MONITOR-CLUSTER.
    """

    def __init__(self, name: str, address: InstanceAddress, quorum: int) -> None:
        self.name = name
        self.address = address
        self.options = MonitorOptions(quorum)
        self.catalog = ""  # the ID of the cluster's catalog; once set, it never changes
        self.seed: Seed | None = None  # only while ``catalog`` is unknown
        self.problem = ""  # why ``catalog`` is unknown, and the remedy
        self.topology = CatalogTopology()  # shared with the stored catalog
        self.shards: dict[str, Master] = {}  # by shard ID, in the order of their slots
        self.announced_epoch = 0  # the last catalog epoch that was announced to the nodes
        self.announced_at = 0
        self.is_epoch_broadcast = False  # a node has announced the catalog's epoch on the bus
        self.hellos_sent = 0  # when the cluster's hello was last published
        # The routers that clients get when they ask for a master with the cluster's name.
        self.routers: list[Address] = []
        self.routers_due = 0  # when a node is next asked for the cluster's routers

    def choose_router(self, client: bytes) -> InstanceAddress | None:
        """Return the router for a client (``ip:port``), or None if none is known."""
        if not self.routers:
            return None
        router = choose_router(self.routers, client)
        return InstanceAddress(router.host, router.port)

    def name_shard(self, shard: str) -> str:
        """Return the name of the shard with this ID, which is the same on all sentinels."""
        return f"{self.name}{SEPARATOR}{shard[:SHARD_NAME_DIGITS]}"

    def masters(self) -> list[Master]:
        """Return the monitored masters of the cluster, in the order of their slots."""
        return list(self.shards.values())

    def instances(self) -> Iterator[Master | ReplicaInstance]:
        """Iterate over the monitored nodes, each master before its replicas."""
        for master in self.shards.values():
            yield master
            yield from master.replicas.values()


class SentinelState:
    """The whole state of one sentinel. The config file holds the part that must survive a crash.

    That part is the ID, the epochs, the options, the votes and catalogs, and the addresses of
    standalone masters, their replicas and other sentinels.
    """

    def __init__(self, my_id: str) -> None:
        self.my_id = my_id  # this sentinel's run ID, 40 characters, the same after a restart
        self.port = 0  # the port on which this sentinel listens
        self.uses_tls = False  # whether outgoing connections use TLS
        self.current_epoch = 0  # the greatest epoch seen; it never decreases
        self.masters: dict[str, Master] = {}  # by name, the masters of shards included
        self.clusters: dict[str, MonitoredCluster] = {}  # by name; no master has the same name
        self.acceptor = Acceptor()  # the in-sync sets of shards with synchronous replication
        # The catalogs of clusters, by catalog ID.
        self.catalogs: dict[str, CatalogAcceptor] = {}
        # Options of SENTINEL CONFIG. If announce_ip is "", hellos contain the local IP of the
        # connection. If announce_port is 0, they contain ``port``.
        self.announce_ip = ""
        self.announce_port = 0
        self.resolve_hostnames = False
        self.announce_hostnames = False
        # The credentials for other sentinels. Without a sentinel_pass, requirepass is used.
        self.sentinel_user = ""
        self.sentinel_pass = ""
        self.requirepass = ""
        self.control_secret = ""  # if set, the secret for all servers and sentinels
        self.cluster_secret = ""  # if set, the secret for the nodes and sentinels of clusters
        self.is_secret_common = False  # all servers of those clusters are known to have it
        self.deny_scripts_reconfig = True
        self.translations: list[Translation] = []  # the announce-for rules, most specific first

    def announced_host(self, address: InstanceAddress) -> str:
        """Return the host to announce for an address: its name or IP, per announce-hostnames."""
        return address.host_for_display(self.announce_hostnames)

    def announced_address_for(self, client: bytes, address: InstanceAddress) -> tuple[str, int]:
        """Return the host and the port at which a client (``ip:port``) can reach a server."""
        shown = self.announced_host(address)
        if self.translations:
            source = find_client(client.rpartition(b":")[0])
            for each in self.translations:
                if each.applies(source, (address.host, address.ip), address.port):
                    return each.host or shown, each.port or address.port
        return shown, address.port

    def translate(self, translations: Iterable[Translation]) -> None:
        """Set the announce-for rules, which translate addresses for clients in other networks."""
        latest = {" ".join(each.words[:3]): each for each in translations}
        self.translations = sorted(latest.values(), key=lambda each: each.rank)

    def has_catalog(self, catalog: str) -> bool:
        """Return whether this sentinel stores a decided epoch of the catalog with this ID."""
        return catalog in self.catalogs and self.catalogs[catalog].catalog.epoch > 0

    def find_catalog(self, cluster: MonitoredCluster, shard_name: str) -> str:
        """Return the ID of the only catalog that has a shard of this name, or else ""."""
        found = [
            catalog
            for catalog, acceptor in self.catalogs.items()
            if shard_name in map(cluster.name_shard, acceptor.topology.shards)
        ]
        return found[0] if len(found) == 1 else ""

    # The methods below build the state, for the config file's reader and for the state machine.
    # Host names must have been looked up before. The methods emit no events and do not mark the
    # state as unsaved.

    def add_master(self, name: str, address: InstanceAddress, quorum: int, now: int) -> Master:
        """Add a master. Raises ValueError if the name is taken."""
        if name in self.masters:
            raise ValueError("Duplicate master name.")
        master = Master(name, address, InstanceLink(address, now, listens=True), now, quorum)
        self.masters[name] = master
        return master

    def add_cluster(self, name: str, address: InstanceAddress, quorum: int) -> MonitoredCluster:
        """Add a cluster without shards. Raises ValueError if the name is taken or invalid."""
        if SEPARATOR in name:
            raise ValueError(f"The name of a cluster cannot contain '{SEPARATOR}'.")
        if name in self.clusters or name in self.masters:
            raise ValueError("Duplicate master name.")
        cluster = MonitoredCluster(name, address, quorum)
        self.clusters[name] = cluster
        return cluster

    def add_shard(
        self, cluster: MonitoredCluster, shard: str, address: InstanceAddress, now: int
    ) -> Master:
        """Add the shard with this ID in the cluster's topology. ``address`` is its master's."""
        assert shard not in cluster.shards, "a shard has one monitored master"
        name = cluster.name_shard(shard)
        if name in self.masters:
            name += shard[SHARD_NAME_DIGITS:]
        master = cluster.shards[shard] = self.add_master(name, address, cluster.options.quorum, now)
        entry = cluster.topology.shards[shard]
        master.cluster, master.sync_shard = cluster, shard
        master.node_id, master.slots = entry.master, entry.slots
        master.options.assign(cluster.options)
        # This sentinel may have monitored the shard before, and must not vote twice in an epoch.
        master.leader_epoch = self.current_epoch
        return master

    def add_replica(self, master: Master, address: InstanceAddress, now: int) -> ReplicaInstance:
        """Add a replica to a master. Raises ValueError if the master has one of that name."""
        name = address.name(self.announce_hostnames)
        if name in master.replicas:
            raise ValueError("Duplicate hostname and port for replica.")
        # A replica in a cluster needs no pub/sub connection, because hellos that are published at
        # any node also reach the subscription at its master.
        listens = master.cluster is None
        replica = ReplicaInstance(
            name, address, InstanceLink(address, now, listens=listens), now, master
        )
        master.replicas[name] = replica
        return replica

    def add_peer(self, master: Master, run_id: str, address: InstanceAddress, now: int) -> Peer:
        """Add another sentinel to a master, reusing any existing link to that sentinel.

        Raises ValueError if the master already has that sentinel, or if ``run_id`` is our own.
        """
        if run_id in master.peers or run_id == self.my_id:
            raise ValueError("Duplicate runid for sentinel.")
        link = None
        for other in self.masters.values():
            known = other.peers.get(run_id)
            if known is not None and known.address.is_same(address):
                link = known.link
                break
        peer = Peer(run_id, address, link or InstanceLink(address, now, listens=False), now, master)
        master.peers[run_id] = peer
        return peer

    def shift_times(self, delta: int) -> None:
        """Add ``delta`` milliseconds to all recorded times, because the clock was set back."""
        links: dict[InstanceLink, None] = {}
        for master in self.masters.values():
            for instance in master.instances():
                links[instance.link] = None
                for name in _TIMES.get(type(instance), ()):
                    _shift(instance, name, delta)
        for link in links:
            for name in _LINK_TIMES:
                _shift(link, name, delta)


_LINK_TIMES: Final = (
    "commands_since",
    "messages_since",
    "last_message",
    "last_available",
    "ping_sent",
    "last_ping",
    "last_pong",
    "last_attempt",
    "refused_at",
)
_INSTANCE_TIMES: Final = (
    "s_down_since",
    "o_down_since",
    "last_hello_sent",
    "last_hello_received",
    "info_refreshed",
    "role_reported_since",
    "sync_state_since",
)
_TIMES: Final[dict[type[Instance], tuple[str, ...]]] = {
    ReplicaInstance: (
        *_INSTANCE_TIMES,
        "reconf_sent_at",
        "promotion_sent_at",
        "repaired_at",
        "misdirected_since",
        "promotion_failed_at",
        "conf_changed",
    ),
    Peer: (*_INSTANCE_TIMES, "last_master_down_reply", "asked_at"),
    Master: (
        *_INSTANCE_TIMES,
        "reboot_since",
        "failover_epoch_since",
        "failover_state_since",
        "failover_start",
        "failover_delay_logged",
        "handover_ended_at",
        "turn_at",
        "promotion_recorded_at",
        "rewrite_at",
        "probed_at",
        "executing_at",
        "settled_at",
    ),
}


def _shift(record: object, name: str, delta: int) -> None:
    value = getattr(record, name)
    if value:
        setattr(record, name, max(1, value + delta))
