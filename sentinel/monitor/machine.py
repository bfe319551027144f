"""A sentinel, as a state machine without I/O.

Theory of operation.  The caller reports each event by calling a method: a connection was opened or
lost, a reply or a message arrived, the deadline passed (:meth:`SentinelMachine.tick`), an operator
or another sentinel sent a command. The machine updates its :class:`.state.SentinelState` and acts
by calling its :class:`Driver`. It reads no clock, opens no socket, starts no task and looks up no
host name. Its random numbers come from the source that it is given. A test can therefore run a
whole group of sentinels in one process and in virtual time.

Two rules hold throughout:

1. State that must survive a crash is on disk before another process learns of it. A change to such
   state sets ``MonitorContext.unsaved``. Requests passed to the driver after that, and replies
   to clients, must not be sent before the config file has been written and flushed. So a sentinel
   never votes twice in an epoch, and never forgets an epoch that it has announced.
2. A sentinel starts nothing while its measurement of time may be wrong. After the process was
   suspended, or the clock jumped, every instance would seem to be down. The machine then enters
   TILT: it keeps monitoring, but does not act on what it finds. Masters with an in-sync set are
   exempt, since a mistaken promotion loses nothing. For these masters, the time for which this
   process did not run is added to the PING timeout instead.

The parts share a :mod:`.context`, and each calls only those that are listed before it. Events enter
here, so a part can send INFO without knowing who acts on the reply.

- :mod:`.links`: connections
- :mod:`.hello`: the messages that sentinels publish to each other
- :mod:`.monitoring`: when PING, INFO and hellos are sent, and how the replies to PING are judged
- :mod:`.discovery`: a master's replicas and its other sentinels
- :mod:`.identity`: foreign servers at monitored addresses
- :mod:`.failure`: SDOWN and ODOWN
- :mod:`.election`: epochs and votes
- :mod:`.promotion`, :mod:`.handover`, :mod:`.takeover`: the three ways to promote a replica
- :mod:`.master_switch`: changes of a master's address
- :mod:`.failover`: the steps of a failover
- :mod:`.records`: masters and roles under synchronous replication
- :mod:`.roles`: what INFO reports, and how wrong roles are corrected
- :mod:`.sync_setup`: turns synchronous replication on
- :mod:`.shard_follower`, :mod:`.seeds`, :mod:`.clusters`: monitored clusters
- :mod:`.hello_receiver`: what the hellos of other sentinels change

Behaviour follows ``sentinel.c`` of Redis 7.2 and the documentation of Redis Sentinel.
"""

# Compiled by mypyc.
from __future__ import annotations

from random import Random
from typing import Final

from sentrio.catalog.messages import CatalogRequest
from sentrio.node.protocol.pattern import matches
from sentrio.node.protocol.resp import Reply
from sentrio.node.replication.sync.protocol.messages import Runaway, VoteRequest
from sentrio.sentinel.monitor.clusters import ClusterMonitor
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.discovery import InstanceDiscovery
from sentrio.sentinel.monitor.driver import ConnectionType, Driver, InstanceRequest
from sentrio.sentinel.monitor.election import LeaderElection
from sentrio.sentinel.monitor.failover import FailoverLeader
from sentrio.sentinel.monitor.failure import DownDetector
from sentrio.sentinel.monitor.handover import can_hand_over
from sentrio.sentinel.monitor.hello import HelloPublisher
from sentrio.sentinel.monitor.hello_receiver import HelloReceiver
from sentrio.sentinel.monitor.identity import Identities, forget_identity
from sentrio.sentinel.monitor.links import HELLO_CHANNEL, InstanceLinks
from sentrio.sentinel.monitor.master_switch import MasterSwitch
from sentrio.sentinel.monitor.monitoring import Monitoring
from sentrio.sentinel.monitor.promotion import Promotion
from sentrio.sentinel.monitor.records import RecordFollower
from sentrio.sentinel.monitor.roles import Roles
from sentrio.sentinel.monitor.seeds import CatalogFinder
from sentrio.sentinel.monitor.selection import may_have_candidate
from sentrio.sentinel.monitor.shard_follower import ShardFollower
from sentrio.sentinel.monitor.state import (
    COORDINATED_FAILOVER,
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
    Seed,
    SentinelState,
)
from sentrio.sentinel.monitor.sync_setup import SyncInstaller
from sentrio.sentinel.monitor.timing import TICK_MS, Timings

# With more masters than this, healthy masters are checked at most once per TICK_MS, even if a
# failover causes more frequent ticks.
MAX_MASTERS_PER_TICK: Final = 8
# A tick that is overdue by more than this means that the sentinel itself was stalled. Instances
# that seem silent are then not marked as down yet.
STALL_THRESHOLD_MS: Final = TICK_MS
TICK_AFTER_STALL_MS: Final = TICK_MS // 5  # the delay from an overdue tick to the next tick


class CommandRefused(Exception):
    """A SENTINEL command cannot be carried out. The message is the error reply ("ERR ...")."""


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
        self.context = context = MonitorContext(state, timings, driver, random)
        self._ticked = 0  # when the last tick ran; 0 before the first
        self._scanned = 0  # when the last tick that checked all masters ran
        # Each part receives the parts that it calls, so calls only go from later to earlier ones.
        self.links = InstanceLinks(context)
        self.hellos = HelloPublisher(context)
        self.monitoring = Monitoring(context, self.links, self.hellos)
        self.discovery = InstanceDiscovery(context, self.links)
        self.identities = Identities(context, self.monitoring)
        self.failures = DownDetector(context, self.links, self.monitoring)
        self.election = LeaderElection(context, self.monitoring, self.failures)
        self.promotion = Promotion(context, self.monitoring)
        self.master_switch = MasterSwitch(context, self.links, self.discovery, self.promotion)
        self.failover = FailoverLeader(
            context, self.hellos, self.monitoring, self.election, self.promotion, self.master_switch
        )
        self.records = RecordFollower(
            context,
            self.links,
            self.hellos,
            self.monitoring,
            self.promotion,
            self.master_switch,
            self.failover,
        )
        self.roles = Roles(
            context,
            self.monitoring,
            self.discovery,
            self.identities,
            self.promotion,
            self.failover,
            self.records,
        )
        self.installer = SyncInstaller(context, self.monitoring)
        self.shards = ShardFollower(context, self.discovery, self.master_switch, self.failover)
        self.finder = CatalogFinder(context, self.links, self.monitoring, self.shards)
        self.cluster_monitor = ClusterMonitor(
            context, self.links, self.hellos, self.discovery, self.shards, self.finder
        )
        self.hello_receiver = HelloReceiver(
            context,
            self.hellos,
            self.discovery,
            self.identities,
            self.master_switch,
            self.cluster_monitor,
        )

    @property
    def deadline(self) -> int:
        """When the next :meth:`tick` is due."""
        return self.context.deadline

    # Events.

    def tick(self, now: int) -> None:
        """Do all work that is due (``sentinelTimer``). May be called before the deadline, too."""
        context = self.context
        context.stalled = False
        self._enter(now)
        period = self.timings.ping_period
        # Align the next tick to a multiple of the PING period, so that the processes on one host
        # wake up together.
        delay = TICK_AFTER_STALL_MS if context.stalled else period - now % period
        context.reset_deadline(now + delay)
        self._ticked = now
        masters = list(self.state.masters.values())
        if len(masters) > MAX_MASTERS_PER_TICK and 0 <= now - self._scanned < TICK_MS:
            # A failover requests ticks every few milliseconds. Skip the healthy masters in these
            # extra ticks.
            masters = [each for each in masters if each.flags or not each.link.commands_open]
            context.wake_at(self._scanned + TICK_MS)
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
                if not context.is_tilted(master):
                    self.links.drop_unresponsive(instance)
                    self.failures.check_subjectively_down(instance)
            self._advance(master)
            if master.cluster is None and not context.is_tilted(master):
                self.installer.advance(master)
        context.steady = self._scanned == now and self._is_steady()
        if not context.steady:
            context.wake_soon()

    def _is_steady(self) -> bool:
        """Return whether all is healthy, so that no tick is needed until the next PING is due."""
        return not self.context.tilt and all(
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
        context = self.context
        passed, gap = now - self._ticked, now - context.now
        is_late = 0 < context.deadline < now - STALL_THRESHOLD_MS
        late = now - max(self._ticked, context.deadline - TICK_MS)
        if self._ticked and (passed < 0 or late > self.timings.tilt_trigger):
            if passed < 0:
                self.state.shift_times(passed)
                context.reset_deadline(now)
            self._ticked = now
            context.now = now
            context.enter_tilt()
        context.now = now
        if is_late:
            context.stalled = True
            if gap > STALL_THRESHOLD_MS:
                self.failures.discount_stall(gap - STALL_THRESHOLD_MS)
        if context.tilt and now - context.tilt_since >= self.timings.tilt_period:
            context.tilt = False
            context.driver.emit_event("warning", "-tilt", None, "#tilt mode exited")

    def _advance(self, master: Master) -> None:
        """Take every step that is possible now for a master: SDOWN, ODOWN, election, failover."""
        master.check()
        self.records.advance(master)
        if self.context.is_tilted(master):
            return
        self.failures.check_subjectively_down(master)
        self.failures.check_objectively_down(master)
        self.election.start_if_needed(master)
        self.failover.advance(master)
        self.failures.ask(master)
        self.failover.finish(master)

    def _advance_masters(self, link: InstanceLink) -> None:
        """Advance failure detection and failover for all masters that use a link."""
        for master in self._masters_of(link):
            self._advance(master)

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

    def report_clock_jump(self, now: int) -> None:
        """Enter TILT, or extend it, because the wall clock has jumped."""
        self._enter(now)
        self.context.enter_tilt()

    def opened(self, link: InstanceLink, connection_type: ConnectionType, now: int) -> None:
        """Record that a connection begun by :meth:`Driver.open` is open."""
        self._enter(now)
        self.links.opened(link, connection_type)
        if connection_type == "commands":
            instance = link.users[0]
            if isinstance(instance, Seed):
                self.finder.ask(instance)
            else:
                self.monitoring.send_first(link)
        self._advance_masters(link)

    def lost(
        self, link: InstanceLink, connection_type: ConnectionType, reason: str, now: int
    ) -> None:
        """Record that a connection was lost or could not be opened.

        Its outstanding requests get no reply. If it could not be opened, ``reason`` contains the
        system's text for the error.
        """
        self._enter(now)
        if self.links.lost(link, connection_type, reason):
            self.failures.note_refusal(link.users[0])
        self.links.maintain(link.users[0])
        self.context.wake_at(now + TICK_MS)
        for instance in link.users:
            # The loss may have started the down-after-milliseconds countdown.
            self.context.wake_at(link.ping_sent + instance.options.down_after + 1)

    def process_reply(
        self, link: InstanceLink, request: InstanceRequest, reply: Reply, now: int
    ) -> None:
        """Process the reply to a request.

        ``reply`` is decoded: bytes (also for simple strings), int, list, None or `Error`.
        """
        self._enter(now)
        link.pending = max(0, link.pending - 1)
        link.has_reply = True
        if request.kind == "command":
            if request.on_reply is not None:
                request.on_reply(reply)
        elif request.kind == "ping":
            # The reply applies to all instances that share the link, even if the one for which it
            # was sent has been removed.
            self.monitoring.process_ping_reply(link, reply)
            # A routine reply changes nothing, and a peer's link is shared by all masters.
            if not self.context.steady or link.ping_sent or any(user.flags for user in link.users):
                self._advance_masters(link)
        elif request.instance in link.users:
            self._process_answer(link, request, reply)

    def _process_answer(self, link: InstanceLink, request: InstanceRequest, reply: Reply) -> None:
        """Process the reply to INFO or to a question, and take the steps that it makes possible."""
        instance = request.instance
        if request.kind == "info":
            self.roles.process_info_reply(instance, reply)
        elif request.on_reply is not None:
            request.on_reply(reply)
        if not isinstance(instance, Peer):
            self._advance_masters(link)
        elif self.state.masters.get(instance.master.name) is instance.master:
            # The link to a peer is shared, so advance only the master that the reply is about.
            self._advance(instance.master)

    def process_message(self, link: InstanceLink, channel: bytes, payload: bytes, now: int) -> None:
        """Process a message that arrived on a link's pub/sub connection."""
        self._enter(now)
        link.last_message = now
        if channel == HELLO_CHANNEL:
            self.hello_receiver.process(payload, link)

    def process_hello(self, payload: bytes, now: int) -> None:
        """Process a hello that another sentinel has sent to this one by PUBLISH."""
        self._enter(now)
        self.hello_receiver.process(payload)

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
                self.context.emit_event("warning", "+runaway-request", master)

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
        self.context.emit_event("warning", "+monitor", master, f" quorum {quorum}")
        self.context.save()
        self.context.wake()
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
            self.context.emit_event(
                "warning", "+monitor", master, f" quorum {master.options.quorum}"
            )
        for cluster in self.state.clusters.values():
            self.shards.follow(cluster)
        self.context.wake()

    def remove(self, name: str, now: int) -> None:
        """Stop monitoring a master or a cluster (SENTINEL REMOVE); emits -monitor.

        Raises KeyError if there is none of that name.
        """
        self._enter(now)
        if name in self.state.clusters:
            self.cluster_monitor.remove(name)
        else:
            self.discovery.forget_master(self.state.masters[name])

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
                forget_identity(master)
                self.context.emit_event("warning", "+reset-master", master)
                count += 1
        for cluster in self.state.clusters.values():
            self.shards.follow(cluster)
        if count:
            self.context.save()
            self.context.wake()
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
        self.context.log("notice", f"Executing user requested FAILOVER of '{name}'")
        self.election.start(master)
        master.flags |= FORCE_FAILOVER | (COORDINATED_FAILOVER if coordinated else 0)
        self._advance(master)
        self.context.wake()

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
        candidate = master.peers.get(run_id)
        if candidate is not None and candidate.link.has_other_version:
            return False, "*", 0
        if run_id != "*":
            self.election.record_candidate(master, run_id)
            self.election.vote(master, epoch, run_id)
        self._advance(master)
        down = (
            master.has(S_DOWN)
            and not self.context.is_tilted(master)
            and master.address.is_same(place)
        )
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
        self.context.save()
        self.context.wake()

    def credentials_changed(self, now: int) -> None:
        """Reconnect to the other sentinels, since the credentials for them have changed.

        (SENTINEL CONFIG SET sentinel-user or sentinel-pass.)
        """
        self._enter(now)
        for master in self.state.masters.values():
            for peer in master.peers.values():
                self.links.renew(peer.link)
        self.context.save()
        self.context.wake()
