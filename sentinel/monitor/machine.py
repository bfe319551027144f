"""A sentinel, as a state machine without I/O.

Theory of operation.  The caller reports each event by calling a method: a connection was opened or
lost, a reply or a message arrived, the deadline passed (:meth:`SentinelMachine.tick`), an operator
or another sentinel sent a command. The machine updates its :class:`.state.SentinelState` and acts
by calling its :class:`Driver`. It reads no clock, opens no socket, starts no task and looks up no
host name. Its random numbers come from the source that it is given. A test can therefore run a
whole group of sentinels in one process and in virtual time.

Two rules hold throughout:

1. State that must survive a crash is on disk before another process learns of it. A change to such
   state sets :attr:`SentinelMachine.unsaved`. Requests passed to the driver after that, and replies
   to clients, must not be sent before the config file has been written and flushed. So a sentinel
   never votes twice in an epoch, and never forgets an epoch that it has announced.
2. A sentinel starts nothing while its measurement of time may be wrong. After the process was
   suspended, or the clock jumped, every instance would seem to be down. The machine then enters
   TILT: it keeps monitoring, but does not act on what it finds. Masters with an in-sync set are
   exempt, since a mistaken promotion loses nothing. For these masters, the time for which this
   process did not run is added to the PING timeout instead.

The parts:

- :mod:`.links`: connections
- :mod:`.monitoring`: when PING, INFO and hellos are sent, and how the replies to PING are judged
- :mod:`.roles`: what INFO reports, and how wrong roles are corrected
- :mod:`.identity`: foreign servers at monitored addresses
- :mod:`.discovery`: a master's replicas and its other sentinels
- :mod:`.hello`: the messages that sentinels publish to each other
- :mod:`.master_switch`: changes of a master's address
- :mod:`.failure`: SDOWN and ODOWN
- :mod:`.election`: epochs and votes
- :mod:`.failover`: the steps of a failover
- :mod:`.handover`: a failover with the master's help
- :mod:`.clusters`: monitored clusters
- :mod:`.records`: masters and roles under synchronous replication

Behaviour follows ``sentinel.c`` of Redis 7.2 and the documentation of Redis Sentinel.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from ipaddress import ip_address
from random import Random
from typing import Final, Literal, Protocol

from sentrio.catalog.messages import CatalogRequest
from sentrio.node.protocol.pattern import matches
from sentrio.node.protocol.resp import Reply
from sentrio.node.replication.sync.protocol.messages import Runaway, VoteRequest
from sentrio.sentinel.monitor.clusters import ClusterMonitor
from sentrio.sentinel.monitor.discovery import InstanceDiscovery
from sentrio.sentinel.monitor.election import LeaderElection
from sentrio.sentinel.monitor.failover import FailoverLeader
from sentrio.sentinel.monitor.failure import DownDetector
from sentrio.sentinel.monitor.handover import can_hand_over
from sentrio.sentinel.monitor.hello import Hellos
from sentrio.sentinel.monitor.identity import Identities
from sentrio.sentinel.monitor.in_sync import has_in_sync_set
from sentrio.sentinel.monitor.links import HELLO_CHANNEL, InstanceLinks
from sentrio.sentinel.monitor.master_switch import MasterSwitch
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.records import RecordFollower
from sentrio.sentinel.monitor.roles import Roles
from sentrio.sentinel.monitor.router_choices import RouterChoices
from sentrio.sentinel.monitor.selection import may_have_candidate
from sentrio.sentinel.monitor.state import (
    COORDINATED_FAILOVER,
    DEFAULT_DOWN_AFTER_MS,
    DEFAULT_FAILOVER_TIMEOUT_MS,
    FAILOVER_IN_PROGRESS,
    FORCE_FAILOVER,
    NONE,
    S_DOWN,
    Instance,
    InstanceAddress,
    InstanceLink,
    Master,
    MonitoredCluster,
    Peer,
    ReplicaInstance,
    SentinelState,
)
from sentrio.sentinel.monitor.timing import TICK_MS

# With more masters than this, healthy masters are checked at most once per TICK_MS, even if a
# failover causes more frequent ticks.
MAX_MASTERS_PER_TICK: Final = 8
# A tick that is overdue by more than this means that the sentinel itself was stalled. Instances
# that seem silent are then not marked as down yet.
STALL_THRESHOLD_MS: Final = TICK_MS
TICK_AFTER_STALL_MS: Final = TICK_MS // 5  # the delay from an overdue tick to the next tick

ConnectionType = Literal["commands", "messages"]
ReplyHandler = Callable[[Reply], None]


class InstanceRequest:
    """A request on a link's command connection.

    ``instance`` is the instance for which the request was sent, since several instances may share a
    link. ``on_reply`` is called with the reply. Most requests wait until the sentinel's state is
    saved, but some, such as PING and INFO, may overtake them. If ``follows`` is set, the request
    must not overtake. If ``is_urgent`` is set, the request need not wait until the state is saved,
    because its effect does not depend on this sentinel's unsaved state. A promotion under
    synchronous replication is an example (:mod:`.records`).
    """

    __slots__ = ("argv", "follows", "instance", "is_urgent", "on_reply")

    def __init__(
        self,
        instance: Instance,
        argv: Sequence[bytes],
        on_reply: ReplyHandler | None = None,
        follows: bool = False,
        is_urgent: bool = False,
    ) -> None:
        self.instance = instance
        self.argv = argv
        self.on_reply = on_reply
        self.follows = follows
        self.is_urgent = is_urgent


class Driver(Protocol):
    """The interface through which :class:`SentinelMachine` does its I/O.

    The sentinel process implements it, and so do simulations. No method waits, and none may call
    back into the machine before it returns. A link has two types of connection: "commands" and
    "messages". Each is open at most once at a time.
    """

    def open(self, link: InstanceLink, connection_type: ConnectionType) -> None:
        """Begin to connect to ``link.address``.

        The driver reports the result by `SentinelMachine.opened` or `SentinelMachine.lost`. The
        machine itself then sends AUTH, CLIENT SETNAME and, on the connection for messages,
        SUBSCRIBE.
        """

    def close(self, link: InstanceLink, connection_type: ConnectionType) -> None:
        """Close a connection, and report nothing about it to the state machine from now on."""

    def send(self, link: InstanceLink, request: InstanceRequest) -> None:
        """Send a request, once any unsaved state that it depends on has been saved.

        The driver passes each reply to `SentinelMachine.process_reply`, in order. A request gets no
        reply if its connection is lost or closed.
        """

    def subscribe(self, link: InstanceLink, argv: Sequence[bytes]) -> None:
        """Send AUTH, CLIENT or SUBSCRIBE on the link's pub/sub connection.

        The driver drops the replies. It passes published messages to
        `SentinelMachine.process_message`.
        """

    def local_ip(self, link: InstanceLink) -> str:
        """Return the local IP of the link's command connection, or "" if it is not open."""

    def resolve(self, host: str) -> str:
        """Return the IP last found for a host name, or "" if there is none. Never waits.

        The driver repeats its look-ups in the background.
        """

    def emit_event(
        self, level: str, event: str, subject: Instance | MonitoredCluster | None, text: str
    ) -> None:
        """Log an event and publish it to the channel that has its name.

        ``event`` is named as in Redis, with its sign ("+sdown"), and ``text`` is its payload.
        ``level`` is "debug", "verbose", "notice" or "warning". Events of level "debug" are only
        logged. Those of level "warning" also run the notification script.
        """

    def redirect_clients(self, cluster: MonitoredCluster, former: RouterChoices) -> None:
        """Publish +switch-master to the clients whose router in ``former`` is no longer live."""

    def log(self, level: str, text: str) -> None:
        """Write a line to the log that is not an event."""

    def run_script(self, path: str, arguments: Sequence[str]) -> None:
        """Queue a run of the client-reconfig-script."""

    def crash(self) -> None:
        """Exit at once, without saving (SENTINEL SIMULATE-FAILURE)."""


class CommandRefused(Exception):
    """A SENTINEL command cannot be carried out. The message is the error reply ("ERR ...")."""


class Timings:
    """The periods and timeouts that SENTINEL DEBUG can change, in milliseconds.

    SENTINEL DEBUG spells the names with hyphens, and does not expose ``election_turn``. The
    ``script_`` values are used by the script queue.
    """

    def __init__(self) -> None:
        self.info_period = 10_000
        self.ping_period = 1_000
        self.ask_period = 1_000
        self.publish_period = 2_000
        self.default_down_after = DEFAULT_DOWN_AFTER_MS
        self.default_failover_timeout = DEFAULT_FAILOVER_TIMEOUT_MS
        self.tilt_trigger = 2_000
        self.tilt_period = 30_000
        self.slave_reconf_timeout = 10_000
        self.min_link_reconnect_period = 15_000
        self.election_timeout = 10_000
        self.election_turn = 100  # the delay between two sentinels' turns to start an election
        self.script_max_runtime = 60_000
        self.script_retry_delay = 30_000


class SentinelMachine:
    """The state machine of one sentinel.

    All times are milliseconds. Every ``now`` is a reading of a monotonic clock with any origin, but
    greater than 0. The caller must call :meth:`tick` as soon as ``now`` reaches :attr:`deadline`.
    Every call may move the deadline.

    A tick is normally due every ``TICK_MS``, as in Redis. At that rate, an idle sentinel would
    spend most of its CPU time on waking up. So while all instances are healthy, the machine is
    *steady*, and the next tick is not due until the next PING. Requests that are due a little later
    are sent early, in the same tick.

    Example::

        machine = SentinelMachine(SentinelState(my_id), Timings(), driver, Random())
        machine.monitor("cache", InstanceAddress("10.0.0.2", 6379), quorum=2, now=now)
        machine.tick(now)                      # calls driver.open() for both connections
        machine.opened(link, "commands", now)  # calls driver.send() with PING and INFO
        machine.process_reply(link, request, b"PONG", now)
    """

    def __init__(
        self, state: SentinelState, timings: Timings, driver: Driver, random: Random
    ) -> None:
        self.state = state
        self.timings = timings
        self.driver = driver
        self.random = random
        self.now = 0  # the time of the last event
        self.deadline = 0  # when the next tick is due
        self._planned = 0  # like ``deadline``, but ignoring the ticks that `check_at` requested
        # Set by every change that must survive a crash. The driver clears this flag before it
        # formats the state for the config file.
        self.unsaved = False
        self.tilt = False
        self.tilt_since = 0  # when TILT last began; valid while ``tilt`` is set
        # Set when an event comes more than STALL_THRESHOLD_MS after the deadline, and cleared by
        # the next tick that is on time. After a stall, replies may be waiting that the caller has
        # not passed on yet, so a missing reply does not mean that an instance is down.
        self.stalled = False
        self.steady = False  # all instances were healthy at the last tick
        # SENTINEL SIMULATE-FAILURE: crash at these points of a failover that this sentinel leads.
        self.crash_after_election = False
        self.crash_after_promotion = False
        self._ticked = 0  # when the last tick ran; 0 before the first
        self._scanned = 0  # when the last tick that checked all masters ran
        self.links = InstanceLinks(self)
        self.monitoring = Monitoring(self)
        self.roles = Roles(self)
        self.identities = Identities(self)
        self.discovery = InstanceDiscovery(self)
        self.hello = Hellos(self)
        self.master_switch = MasterSwitch(self)
        self.failures = DownDetector(self)
        self.election = LeaderElection(self)
        self.failover = FailoverLeader(self)
        self.cluster_monitor = ClusterMonitor(self)
        self.records = RecordFollower(self)

    # Events.

    def tick(self, now: int) -> None:
        """Do all work that is due (``sentinelTimer``). May be called before the deadline, too."""
        self.stalled = False
        self._enter(now)
        period = self.timings.ping_period
        # Align the next tick to a multiple of the PING period, so that the processes on one host
        # wake up together.
        self._planned = now + (TICK_AFTER_STALL_MS if self.stalled else period - now % period)
        self.deadline = self._planned
        self._ticked = now
        masters = list(self.state.masters.values())
        if len(masters) > MAX_MASTERS_PER_TICK and 0 <= now - self._scanned < TICK_MS:
            # A failover requests ticks every few milliseconds. Skip the healthy masters in these
            # extra ticks.
            masters = [each for each in masters if each.flags or not each.link.commands_open]
            self.wake_at(self._scanned + TICK_MS)
        else:
            self._scanned = now
            self.cluster_monitor.tick()
            masters = list(self.state.masters.values())
        for master in masters:
            for peer in master.peers.values():
                self.links.drop_if_moved(peer)
            for instance in list(master.instances()):
                self.links.maintain(instance)
                self.monitoring.send_periodic(instance)
                if not self.is_tilted(master):
                    self.links.drop_unresponsive(instance)
                    self.failures.check_subjectively_down(instance)
            self._advance(master)
        self.steady = self._scanned == now and self._is_steady()
        if not self.steady:
            self.wake_soon()

    @property
    def early_send_ms(self) -> int:
        """How many milliseconds early a periodic request may be sent, to avoid an extra wakeup."""
        period = self.timings.ping_period
        return period * 3 // 4 if self.steady and self.now % period < TICK_MS else 0

    def _is_steady(self) -> bool:
        """Return whether all is healthy, so that no tick is needed until the next PING is due."""
        return not self.tilt and all(
            master.failover_state == NONE and all(map(self._is_healthy, master.instances()))
            for master in self.state.masters.values()
        )

    def _is_healthy(self, instance: Instance) -> bool:
        return (
            not instance.flags
            and not instance.link.is_disconnected
            and instance.options.down_after >= self.timings.ping_period
            and self.monitoring.has_default_info_period(instance)
        )

    def _enter(self, now: int) -> None:
        """Set the time, and enter or leave TILT (``sentinelCheckTiltCondition``).

        Every event calls this first, not only ticks, since any event may be the first one after the
        process was suspended.
        """
        passed, gap = now - self._ticked, now - self.now
        is_late = 0 < self.deadline < now - STALL_THRESHOLD_MS
        late = now - max(self._ticked, self.deadline - TICK_MS)
        if self._ticked and (passed < 0 or late > self.timings.tilt_trigger):
            if passed < 0:
                self.state.shift_times(passed)
                self.deadline = self._planned = now
            self._ticked = now
            self.now = now
            self._tilt()
        self.now = now
        if is_late:
            self.stalled = True
            if gap > STALL_THRESHOLD_MS:
                self.failures.discount_stall(gap - STALL_THRESHOLD_MS)
        if self.tilt and now - self.tilt_since >= self.timings.tilt_period:
            self.tilt = False
            self.driver.emit_event("warning", "-tilt", None, "#tilt mode exited")

    def _advance(self, master: Master) -> None:
        """Take every step that is possible now for a master: SDOWN, ODOWN, election, failover."""
        master.check()
        self.records.advance(master)
        if self.is_tilted(master):
            return
        self.failures.check_subjectively_down(master)
        self.failures.check_objectively_down(master)
        self.election.start_if_needed(master)
        self.failover.advance(master)
        self.failures.ask(master)
        self.failover.finish(master)

    def report_clock_jump(self, now: int) -> None:
        """Enter TILT, or extend it, because the wall clock has jumped."""
        self._enter(now)
        self._tilt()

    def is_tilted(self, master: Master) -> bool:
        """Return whether TILT forbids acting on a master and its replicas."""
        return self.tilt and not has_in_sync_set(master)

    def _tilt(self) -> None:
        masters = self.state.masters.values()
        if (masters or self.state.clusters) and all(map(has_in_sync_set, masters)):
            return
        self.tilt = True
        self.tilt_since = self.now
        self.driver.emit_event("warning", "+tilt", None, "#tilt mode entered")

    def opened(self, link: InstanceLink, connection_type: ConnectionType, now: int) -> None:
        """Record that a connection begun by :meth:`Driver.open` is open."""
        self._enter(now)
        self.links.opened(link, connection_type)
        self.advance_masters(link)

    def lost(
        self, link: InstanceLink, connection_type: ConnectionType, reason: str, now: int
    ) -> None:
        """Record that a connection was lost or could not be opened.

        Its outstanding requests get no reply. If it could not be opened, ``reason`` contains the
        system's text for the error.
        """
        self._enter(now)
        self.links.lost(link, connection_type, reason)
        self.links.maintain(link.users[0])
        self.wake_at(now + TICK_MS)
        for instance in link.users:
            # The loss may have started the down-after-milliseconds countdown.
            self.wake_at(link.ping_sent + instance.options.down_after + 1)

    def process_reply(
        self, link: InstanceLink, request: InstanceRequest, reply: Reply, now: int
    ) -> None:
        """Process the reply to a request.

        ``reply`` is decoded: bytes (also for simple strings), int, list, None or `Error`.
        """
        self._enter(now)
        link.pending = max(0, link.pending - 1)
        link.has_reply = True
        if request.on_reply is not None:
            request.on_reply(reply)

    def process_message(self, link: InstanceLink, channel: bytes, payload: bytes, now: int) -> None:
        """Process a message that arrived on a link's pub/sub connection."""
        self._enter(now)
        link.last_message = now
        if channel == HELLO_CHANNEL:
            self.hello.process(payload, link)

    def process_hello(self, payload: bytes, now: int) -> None:
        """Process a hello that another sentinel has sent to this one by PUBLISH."""
        self._enter(now)
        self.hello.process(payload)

    def admit_ballot(self, request: VoteRequest, now: int) -> bool:
        """Return whether to vote on a node's request to change its shard's in-sync set.

        See :meth:`.records.RecordFollower.admit_ballot`.
        """
        self._enter(now)
        return self.records.admit_ballot(request)

    def process_vote(self, shard: str, now: int, *, is_new_client: bool = False) -> None:
        """React to a node's SYNC-VOTE request, which may have changed its shard's in-sync set.

        This sentinel's Paxos acceptor has already handled the request. ``is_new_client`` says
        whether this was the first request on the node's connection.
        """
        self._enter(now)
        self.records.process_vote(shard, is_new_client=is_new_client)

    def process_catalog_request(
        self, request: CatalogRequest, has_changed: bool, now: int
    ) -> tuple[str, ...]:
        """React to a node's SYNC-CATALOG request, which may have changed its cluster's topology.

        This sentinel's Paxos acceptor has already handled the request. Return the IDs of the
        cluster's nodes that are down.
        """
        self._enter(now)
        return self.cluster_monitor.process_catalog_request(request, has_changed)

    def note_stall(self, run_id: str, runaway: Runaway | None, now: int) -> None:
        """Record a master's SYNC-STALL report that a long request keeps it from answering.

        ``runaway`` identifies the request if the master is stuck in it, and is None otherwise.
        """
        self._enter(now)
        for master in self.state.masters.values():
            if master.run_id == run_id and runaway is None:
                master.executing_at = now
            elif master.run_id == run_id and runaway != master.runaway:
                master.runaway = runaway
                self.emit_event("warning", "+runaway-request", master)

    # Commands from operators and from other sentinels.

    def monitor(self, name: str, address: InstanceAddress, quorum: int, now: int) -> Master:
        """Start to monitor a master (SENTINEL MONITOR); emits +monitor, sets ``unsaved``.

        The caller has checked name, port and quorum. Raises :exc:`CommandRefused` if the name is
        taken. Masters of the config file are added by `SentinelState.add_master` instead, and
        started by :meth:`begin`.
        """
        self._enter(now)
        try:
            if name in self.state.clusters:
                raise ValueError("Duplicate master name.")
            master = self.state.add_master(name, address, quorum, now)
        except ValueError as error:
            raise CommandRefused(f"ERR {error}") from None
        master.options.down_after = self.timings.default_down_after
        master.options.failover_timeout = self.timings.default_failover_timeout
        # The master may have been monitored before and then removed. This sentinel may have voted
        # on its failover in any epoch up to the current epoch, and must not vote twice.
        master.leader_epoch = self.state.current_epoch
        self.emit_event("warning", "+monitor", master, f" quorum {quorum}")
        self.save()
        self.wake()
        return master

    def monitor_cluster(
        self, name: str, address: InstanceAddress, quorum: int, now: int
    ) -> MonitoredCluster:
        """Start to monitor a cluster; emits +monitor-cluster.

        ``address`` is that of any node. Raises :exc:`CommandRefused` if the name is taken or
        invalid.
        """
        self._enter(now)
        try:
            return self.cluster_monitor.monitor(name, address, quorum)
        except ValueError as error:
            raise CommandRefused(f"ERR {error}") from None

    def begin(self, now: int) -> None:
        """Start monitoring once the state is loaded; emits an event for each master and cluster.

        (``sentinelIsRunning``.)
        """
        self._enter(now)
        for cluster in self.state.clusters.values():
            self.cluster_monitor.emit_event(
                cluster, "+monitor-cluster", f" quorum {cluster.options.quorum}"
            )
        for master in self.state.masters.values():
            self.emit_event("warning", "+monitor", master, f" quorum {master.options.quorum}")
        for cluster in self.state.clusters.values():
            self.cluster_monitor.follow(cluster)
        self.wake()

    def remove(self, name: str, now: int) -> None:
        """Stop monitoring a master or a cluster (SENTINEL REMOVE); emits -monitor.

        Raises KeyError if there is none of that name.
        """
        self._enter(now)
        if name in self.state.clusters:
            self.cluster_monitor.remove(name)
            return
        master = self.state.masters[name]
        assert master.cluster is None or master.sync_shard not in master.cluster.shards
        self.emit_event("warning", "-monitor", master)
        del self.state.masters[name]
        for instance in list(master.instances()):
            self.links.release(instance)
        self.save()

    def reset(self, pattern: str, now: int) -> int:
        """Discard what was discovered about the masters whose names match (SENTINEL RESET).

        Return the number of these masters.
        """
        self._enter(now)
        count = 0
        for master in self.state.masters.values():
            if matches(pattern.encode(), master.name.encode(), nocase=True):
                if not master.current_address.is_same(master.address):
                    # Complete the failover first, because this sentinel has already announced the
                    # new master and its config epoch.
                    self.failover.end(master)
                for peer in list(master.peers.values()):
                    self.discovery.forget_peer(peer)
                self.master_switch.forget(master)
                master.known_ids.clear()
                self.emit_event("warning", "+reset-master", master)
                count += 1
        for cluster in self.state.clusters.values():
            self.cluster_monitor.follow(cluster)
        if count:
            self.save()
            self.wake()
        return count

    def force_failover(self, name: str, now: int, *, coordinated: bool = False) -> None:
        """Begin a failover without the agreement of other sentinels (SENTINEL FAILOVER).

        A ``coordinated`` failover is aborted if the master cannot hand its role over. Raises
        :exc:`CommandRefused` if a failover is in progress or impossible, and KeyError if there is
        no such master.
        """
        self._enter(now)
        master = self.state.masters[name]
        if master.has(FAILOVER_IN_PROGRESS):
            raise CommandRefused("INPROG Failover already in progress")
        if not may_have_candidate(master, self.timings, now):
            raise CommandRefused("NOGOODSLAVE No suitable replica to promote")
        if coordinated and master.cluster is None and not can_hand_over(master):
            raise CommandRefused("NOGOODPRIMARY Primary does not support FAILOVER command")
        self.log("notice", f"Executing user requested FAILOVER of '{name}'")
        self.election.start(master)
        master.flags |= FORCE_FAILOVER | (COORDINATED_FAILOVER if coordinated else 0)
        self._advance(master)
        self.wake()

    def is_master_down(
        self, ip: str, port: int, epoch: int, run_id: str, now: int
    ) -> tuple[bool, str, int]:
        """Answer another sentinel's SENTINEL IS-MASTER-DOWN-BY-ADDR.

        Unless ``run_id`` is "*", the sender is a candidate that asks for a vote. Return whether the
        master is down, the run ID that this sentinel voted for ("*" if none), and the epoch of that
        vote. The reply must not be sent until the state has been saved.
        """
        self._enter(now)
        place = InstanceAddress(ip, port)
        for master in self.state.masters.values():
            if master.address.is_same(place):
                break
        else:
            return False, "*", 0
        if run_id != "*":
            self.election.record_candidate(master, run_id)
            self.election.vote(master, epoch, run_id)
        self._advance(master)
        down = master.has(S_DOWN) and not self.is_tilted(master) and master.address.is_same(place)
        if run_id == "*":
            return down, "*", 0
        return down, master.leader or "*", master.leader_epoch

    def check_quorum(self, master: Master) -> tuple[int, bool, bool]:
        """Return how many sentinels are usable, and whether they reach quorum and majority.

        The number includes this sentinel. (SENTINEL CKQUORUM.)
        """
        usable = 1 + sum(not peer.has(S_DOWN) for peer in master.peers.values())
        return usable, usable >= master.options.quorum, usable >= (len(master.peers) + 1) // 2 + 1

    def changed(self, master: Master, now: int, *, credentials: bool = False) -> None:
        """Apply options of a master that SENTINEL SET has changed; sets ``unsaved``.

        If ``credentials`` have changed, reconnect to the master and its replicas.
        """
        self._enter(now)
        if credentials:
            for instance in master.instances():
                self.links.renew(instance.link)
        self.save()
        self.wake()

    def credentials_changed(self, now: int) -> None:
        """Reconnect to the other sentinels, since the credentials for them have changed.

        (SENTINEL CONFIG SET sentinel-user or sentinel-pass.)
        """
        self._enter(now)
        for master in self.state.masters.values():
            for peer in master.peers.values():
                self.links.renew(peer.link)
        self.save()
        self.wake()

    def _masters_of(self, link: InstanceLink) -> list[Master]:
        """Return the monitored masters of the instances that share a link."""
        masters: dict[Master, None] = {}
        for instance in link.users:
            master = instance if isinstance(instance, Master) else None
            if isinstance(instance, ReplicaInstance | Peer):
                master = instance.master
            if master is not None and self.state.masters.get(master.name) is master:
                masters[master] = None
        return list(masters)

    # Helpers that the state machine's components (links, election, failover and so on) call.

    def save(self) -> None:
        """Mark the state as unsaved: it has changed in a way that must survive a crash."""
        self.unsaved = True

    def wake(self) -> None:
        """Request a call of :meth:`tick` at once."""
        self._plan(self.now)

    def wake_soon(self) -> None:
        """Request a call of :meth:`tick` within ``TICK_MS``."""
        self._plan(self.now + TICK_MS)

    def wake_at(self, when: int) -> None:
        """Request a call of :meth:`tick` no later than ``when``."""
        self._plan(max(when, self.now + 1))

    def _plan(self, when: int) -> None:
        self._planned = min(self._planned, when)
        self.deadline = min(self.deadline, when)

    def check_at(self, when: int) -> None:
        """Request a tick no later than ``when``, unless all PINGs have been answered by then."""
        self.deadline = min(self.deadline, max(when, self.now + 1))

    def end_checks(self) -> None:
        """Cancel the ticks that :meth:`check_at` requested, if no PING is awaiting a reply."""
        if self.deadline < self._planned and not any(
            instance.link.ping_sent
            for master in self.state.masters.values()
            for instance in master.instances()
        ):
            self.deadline = self._planned

    def log(self, level: str, text: str) -> None:
        """Write a line to the log that is not an event."""
        self.driver.log(level, text)

    def emit_event(self, level: str, event: str, instance: Instance, more: str = "") -> None:
        """Emit an event whose payload names the instance as Redis does, followed by ``more``."""
        show = self.state.announced_host
        address = instance.address
        text = f"{instance.kind} {instance.name} {show(address)} {address.port}"
        self.wake_soon()
        if isinstance(instance, ReplicaInstance | Peer):
            master = instance.master
            text += f" @ {master.name} {show(master.address)} {master.address.port}"
        self.driver.emit_event(level, event, instance, text + more)

    def emit_raw_event(
        self, level: str, event: str, subject: Instance | MonitoredCluster, text: str
    ) -> None:
        """Emit an event whose payload is ``text`` alone."""
        self.wake_soon()
        self.driver.emit_event(level, event, subject, text)

    def learn_epoch(self, master: Master, epoch: int) -> None:
        """Adopt another sentinel's epoch if it is greater than the current one."""
        if epoch > self.state.current_epoch:
            self.state.current_epoch = epoch
            self.save()
            self.emit_raw_event("warning", "+new-epoch", master, f"{epoch}")

    def command(self, instance: Instance, name: str) -> bytes:
        """Return the command name after rename-command (``sentinelInstanceMapCommand``)."""
        if isinstance(instance, Peer):
            return name.encode()
        return instance.options.renamed_commands.get(name, name).encode()

    def request(
        self,
        instance: Instance,
        argv: Sequence[bytes],
        on_reply: ReplyHandler | None = None,
        *,
        is_urgent: bool = False,
    ) -> None:
        """Send a request to an instance. Its command connection must be open."""
        instance.link.pending += 1
        self.driver.send(
            instance.link, InstanceRequest(instance, argv, on_reply, is_urgent=is_urgent)
        )

    def ask(
        self,
        instance: Instance,
        argv: Sequence[bytes],
        on_reply: ReplyHandler,
        *,
        follows: bool = False,
        is_urgent: bool = False,
    ) -> None:
        """Send a request. After its reply, advance the master's failure detection and failover.

        The reply is ignored if the instance no longer uses the link by the time it arrives.
        """
        link = instance.link

        def process(reply: Reply) -> None:
            if instance in link.users:
                on_reply(reply)
                if not isinstance(instance, Peer):
                    self.advance_masters(link)
                elif self.state.masters.get(instance.master.name) is instance.master:
                    # Advance only the master that the reply is about. The link to a peer is shared,
                    # so `advance_masters` would advance every master.
                    self._advance(instance.master)

        link.pending += 1
        self.driver.send(link, InstanceRequest(instance, argv, process, follows, is_urgent))

    def advance_masters(self, link: InstanceLink) -> None:
        """Advance failure detection and failover for all masters that use a link."""
        for master in self._masters_of(link):
            self._advance(master)

    # Addresses.

    def resolve(self, host: str) -> str:
        """Return the IP of a host; "" if it is unknown, or if host names are not to be resolved."""
        if is_ip(host):
            return host
        return self.driver.resolve(host) if self.state.resolve_hostnames else ""

    def locate(self, host: str, port: int) -> InstanceAddress | None:
        """Make an address of a host and port that another process has reported.

        Return None if the host is a name and names are not to be resolved.
        """
        ip = self.resolve(host)
        if not ip and not self.state.resolve_hostnames:
            return None
        return InstanceAddress(host, port, ip)

    def is_host(self, address: InstanceAddress, host: str) -> bool:
        """Return whether an address is on that host (``sentinelAddrEqualsHostname``)."""
        if not host:
            return False
        ip = self.resolve(host)
        if ip and ip == address.ip:
            return True
        return host.lower() == address.host.lower()


@lru_cache(maxsize=4096)
def is_ip(host: str) -> bool:
    """Return whether a host is an IPv4 or IPv6 address and not a name."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
