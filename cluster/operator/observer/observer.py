"""Combines the answers of all nodes and sentinels into one survey per second."""

from __future__ import annotations

import contextlib
import datetime as dt
import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final

import trio

from sentrio.cluster.managed.commands.routers import MAX_ROUTER_SILENCE_MS
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.guarantees import MISSING_SLOTS, NO_SPARE, STOPS, WAITING
from sentrio.cluster.operator.model.node_pool import FAILED_NODE_TIMEOUT_SECONDS, NodePool
from sentrio.cluster.operator.model.remedies import is_deployed
from sentrio.cluster.operator.model.routers import RouterReport, fetch_routers, is_router_expected
from sentrio.cluster.operator.model.users import UserFinding, diagnose_users, fetch_user_reports
from sentrio.cluster.operator.observer.changes import compare
from sentrio.cluster.operator.observer.failovers import (
    DetectedFailover,
    FailoverDetector,
    Milestone,
)
from sentrio.cluster.operator.observer.full_shards import FullShards
from sentrio.cluster.operator.observer.hello import HELLO_CHANNEL, HELLO_INTERVAL_SECONDS
from sentrio.cluster.operator.observer.monitoring import read_masters
from sentrio.cluster.operator.observer.nodes import PROBE_INTERVAL_SECONDS, NodeTracker
from sentrio.cluster.operator.observer.obstacles import list_obstacles, predict_failover
from sentrio.cluster.operator.observer.probes import NodeProbe, get_integer, read_master
from sentrio.cluster.operator.observer.reading import (
    arrange,
    count_missing_slots,
    is_joining,
    list_clock_problems,
    list_echoes,
    list_notes,
    list_refusals,
    list_sync_problems,
    read_node,
    read_router,
    read_sentinel,
    soften_router_faults,
)
from sentrio.cluster.operator.observer.sentinels import SentinelTracker
from sentrio.cluster.operator.observer.slowdowns import explain_slowdowns
from sentrio.cluster.operator.observer.supervised import SupervisedProcesses
from sentrio.cluster.operator.observer.survey import (
    JOINING,
    FailoverEvent,
    LogEvent,
    NodeStatus,
    ServerRole,
    Severity,
    Survey,
)
from sentrio.cluster.operator.observer.versions import find_version_conflict, list_version_notes
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.client.topology import NodeLine, parse_view
from sentrio.node.system.network import Connector

DEBOUNCE_SECONDS: Final = 0.05
"""How long to wait for more replies after a poll or a change, before building a :class:`Survey`."""
IDLE_INTERVAL_SECONDS: Final = 15.0
"""The interval between polls while no browser shows the console. Process exits and sentinel events
are still seen at once.
"""
ALERT_SECONDS: Final = 20.0
"""How long after a change the nodes are polled at the normal interval, even if no browser shows the
console.
"""
REENTRY_INTERVAL_SECONDS: Final = 5.0
USERS_INTERVAL_SECONDS: Final = 5.0
"""The interval between requests for CLUSTER USERS, for which each node reads its ACL file."""
SENTINEL_DISCOVERY_TIMEOUT_SECONDS: Final = 1.5 * HELLO_INTERVAL_SECONDS
"""How long to wait for all sentinels' hello messages."""
MAX_FAILOVERS: Final = 50
MAX_EVENTS: Final = 200


class DeploymentObserver:
    """Observes a cluster, or masters with their replicas, and their sentinels.

    ``entries`` are the addresses of some nodes, or of a sentinel. All other nodes and sentinels are
    discovered. ``survey`` is the latest :class:`Survey`, a snapshot of the state of all servers.
    The attribute ``sentinels`` is the minimum number of sentinels expected, and
    ``has_loaded_history`` is true once their past failovers have been read. ``owner`` is ignored
    unless it has started the first entry.
    """

    def __init__(
        self,
        network: Connector,
        entries: Sequence[Address],
        credentials: Credentials,
        timeout: float,
        owner: SupervisedProcesses | None = None,
    ) -> None:
        self.survey = Survey(())
        self.sentinels = 0
        self.has_loaded_history = False
        self._has_no_sentinel = False  # true if the hello channel has no subscribers
        self._entries = list(entries)
        self._is_entry_sentinel = False
        self._owner = owner
        self._pool = NodePool(network, entries[0], credentials, timeout)
        self._anonymous_pool = NodePool(network, entries[0], Credentials(), timeout)
        self._nodes = NodeTracker(self._pool, self._is_owned, self._wake)
        self._sentinels = SentinelTracker(
            self._pool, self._anonymous_pool, self._wake, self._emit, self._note_milestone
        )
        self._full_shards = FullShards(self._pool, self._wake)
        self._watched_until = math.inf
        self._changed_at = -math.inf
        self._interval = PROBE_INTERVAL_SECONDS
        self._routers: list[RouterReport] | None = None  # None until the nodes were first asked
        self._users: list[UserFinding] = []
        self._users_due = -math.inf
        self._detector = FailoverDetector()
        self._failovers: deque[FailoverEvent] = deque(maxlen=MAX_FAILOVERS)
        self._events: deque[LogEvent] = deque(maxlen=MAX_EVENTS)
        self._listeners: list[Callable[[LogEvent], None]] = []
        self._changed = trio.Event()
        self._has_polled_all = trio.Event()  # set once all nodes are discovered, and have a result
        self.has_surveyed = trio.Event()  # set when the first survey is ready

    @property
    def timeout(self) -> float:
        """How many seconds a server may take to answer."""
        return self._pool.timeout

    @property
    def is_undecided(self) -> bool:
        """Whether a silent server may still answer in time, or a full shard is being examined."""
        probes = (*self._nodes.probes.values(), *self._sentinels.probes.values())
        now = trio.current_time()
        return self._full_shards.is_examining or any(probe.is_undecided(now) for probe in probes)

    def is_sentinel(self, address: Address) -> bool:
        """Return whether a sentinel has this address, even if no survey has listed it yet."""
        return address in self._sentinels.probes

    async def call(self, address: Address, *words: Word) -> Reply:
        """Send a request to a node or a sentinel. Raises ErrorReply, Unreachable."""
        if self.is_sentinel(address):
            return await self._sentinels.call(address, *words)
        return await self._pool.call(address, *words)

    def find_monitor(self, master: Address) -> tuple[Address, str] | None:
        """Return a sentinel that answers and monitors this master, and the master's name."""
        for address, probe in self._sentinels.probes.items():
            for monitored in () if probe.fault else probe.masters:
                if self._nodes.resolve(monitored.address) == master:
                    return address, monitored.name
        return None

    def find_node(self, address: Address) -> Address | None:
        """Return the address at which a node is polled, or None if the node is unknown.

        ``address`` is the IP address or host name, with the port, by which the cluster refers to
        the node.
        """
        for line in self._nodes.lines:
            if line.hostname and address == (line.hostname, line.port):
                return self._nodes.locate(line)
        address = self._nodes.resolve(address)
        return address if address in self._nodes.probes else None

    def expect_failover(self, master: Address) -> None:
        """Record that the operator has requested a failover of ``master``, to time it from now."""
        self._detector.expect(master, trio.current_time())
        self._wake()

    def poll_normally_for(self, seconds: float) -> None:
        """Poll at the normal interval for ``seconds``, and then at the cheaper idle interval.

        If this is never called, the normal interval is always used.
        """
        self._watched_until = trio.current_time() + seconds
        if seconds and self._interval > PROBE_INTERVAL_SECONDS:
            self._changed.set()

    async def enter(self) -> None:
        """Determine whether the first entry is a node or a sentinel, and count the sentinels.

        Raises Unreachable, Refused.
        """
        entry = self._entries[0]
        try:
            info = parse_info(await self._pool.call(entry, "INFO", "server"))
            # The field is `redis_mode`, or `server_mode` in Valkey.
            if "sentinel" not in (info.get("redis_mode"), info.get("server_mode")):
                # The user's ACL may forbid PUBSUB.
                with contextlib.suppress(ErrorReply):
                    self.sentinels = await self._count_sentinels(entry)
                    self._has_no_sentinel = not self.sentinels
                return
            masters = read_masters(await self._pool.call(entry, "SENTINEL", "MASTERS"))
        except ErrorReply as error:
            hint = " Use --askpass, or set SENTRIO_AUTH." if error.code == "NOAUTH" else ""
            raise Unreachable(f"{entry}: {error.text}{hint}") from None
        finally:
            self._pool.close()
        if not masters:
            raise Refused(f"The sentinel {entry} does not monitor any master.")
        self.sentinels = 1
        self._is_entry_sentinel = True
        self._entries = [master.address for master in masters]

    async def _count_sentinels(self, node: Address) -> int:
        """Return how many sentinels are subscribed to the hello channel of ``node``.

        If there are none, count them on a master instead. In a cluster, sentinels may not subscribe
        on replicas and on masters without slots.
        """
        request = ("PUBSUB", "NUMSUB", HELLO_CHANNEL)
        count = int((await self._pool.call(node, *request))[1])
        for master in [] if count else await self._find_masters(node):
            with contextlib.suppress(Unreachable):
                return int((await self._pool.call(master, *request))[1])
        return count

    async def _find_masters(self, node: Address) -> list[Address]:
        """Return the working masters with slots of a node's cluster, or else the node's master."""
        info, nodes = await self._pool.pipeline(
            node, [("INFO", "replication"), ("CLUSTER", "NODES")]
        )
        if isinstance(nodes, ErrorReply):
            master = read_master(parse_info(info))
            return [] if master is None else [master]
        lines = parse_view(nodes).lines.values()
        return [line.address for line in lines if line.slots and line.host and not line.is_failing]

    async def run(
        self,
        on_survey: Callable[[Survey], None] | None = None,
        on_event: Callable[[LogEvent], None] | None = None,
    ) -> None:
        """Poll the servers and build surveys until cancelled.

        ``on_survey`` receives each survey, and ``on_event`` each event. The surveys also list the
        events.
        """
        if on_event is not None:
            self._listeners.append(on_event)
        if self._owner is not None:
            await self._owner.update()
            if not self._owner.owns(self._entries[0]):
                self._owner = None
        try:
            async with trio.open_nursery() as nursery:
                for address in self._entries:
                    self._nodes.add(address, nursery)
                for address in self._list_owned_sentinels():
                    self._sentinels.add(address, "", nursery)
                nursery.start_soon(self._sentinels.find, self._nodes.answering, nursery)
                nursery.start_soon(self._reenter, nursery)
                nursery.start_soon(self._load_history)
                nursery.start_soon(self._poll_routers)
                nursery.start_soon(self._recount_sentinels)
                while True:
                    turn = math.floor(trio.current_time() / self._interval + 1)
                    with trio.move_on_at(turn * self._interval + DEBOUNCE_SECONDS):
                        await self._changed.wait()
                        # Wait for further changes, since several servers often change at once.
                        await trio.sleep(DEBOUNCE_SECONDS)
                    self._changed = trio.Event()
                    self._update(nursery, on_survey)
        finally:
            self.close()

    def close(self) -> None:
        """Close the connections that :meth:`call` has opened."""
        self._pool.close()
        self._anonymous_pool.close()

    async def _reenter(self, nursery: trio.Nursery) -> None:
        """Restart discovery from an entry address whenever it answers but no known node does.

        The entry may be a host name that now resolves to new addresses.
        """
        while True:
            await trio.sleep(REENTRY_INTERVAL_SECONDS)
            for entry in self._entries:
                with contextlib.suppress(ErrorReply, Unreachable):
                    if not self._nodes.answering() and entry not in self._nodes.probes:
                        await self._pool.call(entry, "INFO", "server")
                        # Give the known nodes time to answer a poll, before forgetting them.
                        await trio.sleep(2 * PROBE_INTERVAL_SECONDS)
                        if not self._nodes.answering():
                            self._nodes.clear()
                            self._nodes.add(entry, nursery)

    async def _load_history(self) -> None:
        """Add the failovers that the sentinels recorded before this program started."""
        await self.has_surveyed.wait()
        found = await self._sentinels.fetch_history(self._nodes.names)
        known = {(failover.old, failover.new) for failover in self._failovers}
        found = [failover for failover in found if (failover.old, failover.new) not in known]
        self._failovers.extend(sorted(found, key=lambda failover: failover.at, reverse=True))
        self.has_loaded_history = True
        self._wake()

    def _list_owned_sentinels(self) -> list[Address]:
        return [] if self._owner is None else self._owner.sentinels

    async def _recount_sentinels(self) -> None:
        """While no sentinel is known, keep checking whether the nodes have any."""
        while True:
            await trio.sleep(max(self._interval, HELLO_INTERVAL_SECONDS))
            if not self.survey.sentinels and (nodes := self._nodes.answering()):
                with contextlib.suppress(ErrorReply, Unreachable):
                    self._has_no_sentinel = not await self._count_sentinels(nodes[0])

    async def _poll_routers(self) -> None:
        """Keep asking a managed cluster for its routers and users, and the owner for exits."""
        await self._has_polled_all.wait()  # the entry may be the one node that knows no router
        while True:
            now = trio.current_time()
            probes = self._nodes.probes
            nodes = [
                address
                for address, probe in probes.items()
                if probe.is_managed and probe.measure_silence(now) is None
            ]
            if not nodes and not all(probe.has_result(now) for probe in probes.values()):
                await trio.sleep(DEBOUNCE_SECONDS)
                continue
            # Nodes forget a dead router when they restart, so the oldest one knows the most.
            nodes.sort(key=lambda each: -get_integer(probes[each].info, "uptime_in_seconds"))
            others = [each for each in nodes[1:] if _expects_router(probes[each])]
            is_first = self._routers is None
            if nodes and now >= self._users_due:
                self._users_due = now + USERS_INTERVAL_SECONDS
                with trio.move_on_after(FAILED_NODE_TIMEOUT_SECONDS):
                    self._users = diagnose_users(await fetch_user_reports(self._pool, nodes))
            # Ask the others only if the oldest node lists no router, as just after it has joined.
            found = await fetch_routers(self._pool, nodes[:1])
            self._routers = found or await fetch_routers(self._pool, others)
            if is_first:
                self._wake()
            while trio.current_time() < now + self._interval:  # noqa: ASYNC110 (it may shrink)
                await trio.sleep(PROBE_INTERVAL_SECONDS)
            if self._owner is not None:
                await self._owner.update()

    def _wake(self) -> None:
        """Have :meth:`run` build a new :class:`Survey` now, because something has changed."""
        self._changed_at = trio.current_time()
        self._changed.set()

    def _note_milestone(self, milestone: Milestone, master: Address, timeout: float) -> None:
        master = self._nodes.resolve(master)
        self._detector.note(milestone, master, trio.current_time(), timeout)
        for probe in self._nodes.probes.values():
            followed = read_master(probe.info)
            if followed is not None and self._nodes.resolve(followed) == master:
                probe.poll_now()
        self._wake()

    def _set_interval(self, now: float) -> None:
        is_idle = now > max(self._watched_until, self._changed_at + ALERT_SECONDS)
        self._interval = IDLE_INTERVAL_SECONDS if is_idle else PROBE_INTERVAL_SECONDS
        for probe in self._nodes.probes.values():
            if probe.interval > self._interval:
                probe.poll_now()
            probe.interval = self._interval

    def _emit(self, event: LogEvent) -> None:
        self._events.appendleft(event)
        for listener in self._listeners:
            listener(event)

    def _update(self, nursery: trio.Nursery, on_survey: Callable[[Survey], None] | None) -> None:
        """Discover servers, recognize failovers, and publish a survey once all nodes are polled."""
        now = trio.current_time()
        down = self._sentinels.find_down_replicas(self._nodes.resolve)
        self._nodes.discover(nursery, now, self._list_monitored(down))
        self._set_interval(now)
        self._nodes.poll_fast(now, self._detector.expected)
        self._sentinels.discover(nursery)
        for promotion in self._detector.observe(self._nodes.collect_observations(now), now):
            self._report(promotion)
        if not all(probe.has_result(now) for probe in self._nodes.probes.values()):
            return
        self._has_polled_all.set()
        if self._routers is None:
            return
        before, after = self.survey, self._combine(down, now)
        if before.nodes:
            for text, level in compare(before, after, _now()):
                self._emit(LogEvent(_now(), text, level))
        for text in after.warnings:
            if text not in before.warnings:
                self._emit(LogEvent(_now(), text, Severity.TRANSIENT))
        overfull = self._full_shards.update_remedies(after, self._nodes.probes, nursery)
        self.survey = replace(after, events=tuple(self._events), overfull=overfull)
        self.has_surveyed.set()
        if on_survey is not None:
            on_survey(self.survey)

    def _list_monitored(self, down: Mapping[Address, Address]) -> list[Address]:
        """Return the nodes that only the sentinels may report. ``down`` is as in `_combine`."""
        nodes = [node for node, master in down.items() if master in self._nodes.probes]
        if self._is_entry_sentinel:
            probes = [each for each in self._sentinels.probes.values() if not each.fault]
            nodes += [each.address for probe in probes for each in probe.masters] or self._entries
        return nodes

    def _report(self, promotion: DetectedFailover) -> None:
        old, new = str(promotion.old), str(promotion.new)
        failover = FailoverEvent(_now(), old, new, promotion.cause, promotion.phases)
        self._failovers.appendleft(failover)
        took = "" if failover.seconds is None else f" after {failover.seconds:.2f} s"
        self._emit(LogEvent(failover.at, f"{new} replaced {old}{took}"))

    def _combine(self, down: Mapping[Address, Address], now: float) -> Survey:
        """Return the present state of all servers.

        ``down`` has the master of each replica or former master that the sentinels cannot reach.
        """
        lines = {self._nodes.locate(line): line for line in self._nodes.lines}
        nodes = arrange(
            [self._read(each, lines.get(each), down.get(each), now) for each in self._nodes.members]
        )
        masters = [node.address for node in nodes if node.role is ServerRole.MASTER]
        probes = self._sentinels.select_current(self._list_owned_sentinels(), now)
        if self._is_entry_sentinel:  # The operator has said that there should be sentinels.
            probes = probes or list(self._sentinels.probes.values())
        sentinels = [
            read_sentinel(probe.address, probe, masters, now, self._describe_end(probe.address))
            for probe in probes
        ]
        routers = self._list_routers()
        problems = list_sync_problems(nodes, self._nodes.probes)
        skews = tuple(list_clock_problems(self._nodes.probes.values(), routers))
        faults = tuple(each.text for each in self._users if each.is_fault)
        polled = (*(self._nodes.probes[node.address] for node in nodes), *probes)
        infos = {probe.address: probe.server for probe in polled if not probe.fault}
        survey = Survey(
            routers=tuple(soften_router_faults([self._read_router(r, nodes) for r in routers])),
            nodes=tuple(nodes),
            sentinels=tuple(sorted(sentinels, key=lambda node: node.address)),
            failovers=tuple(self._failovers),
            is_cluster=bool(lines),
            is_deployed=any(is_deployed(each.server) for each in self._nodes.probes.values()),
            expects_router=any(map(_expects_router, self._nodes.probes.values())),
            outages=tuple(
                each.text for each in problems if each.kind in (*STOPS, WAITING, MISSING_SLOTS)
            ),
            missing_slots=sum(count_missing_slots(node, self._nodes.probes) for node in nodes),
            echoes=tuple(list_echoes(problems, nodes, sentinels)),
            warnings=tuple(list_refusals(nodes, self._nodes.probes))
            + tuple(each.text for each in problems if each.kind != NO_SPARE)
            + skews
            + faults,
            notes=(
                *list_notes(nodes, self._nodes.probes, problems),
                *(each.text for each in self._users if not each.is_fault),
                *self._sentinels.list_foreign_notes(),
                *list_version_notes(infos),
            ),
            version_conflict=find_version_conflict(infos),
            skews=skews,
        )
        found = probes if probes or self._has_no_sentinel else None
        obstacles = list_obstacles(survey, self._nodes.probes, found, self._nodes.resolve)
        predictions = {
            master.address: predict_failover(
                master, survey, self._nodes.probes, probes, self._nodes.resolve
            )
            for master in survey.nodes
            if master.role is ServerRole.MASTER and not master.is_reachable
            if master.slots or not survey.is_cluster
        }
        commands = {} if self._owner is None else self._owner.list_start_commands()
        # A node that was removed from the cluster need not be started.
        commands = {address: text for address, text in commands.items() if survey.find(address)}
        return replace(
            survey,
            obstacles=tuple(obstacles),
            predictions=predictions,
            start_commands=commands,
            slowdowns=tuple(explain_slowdowns(survey)),
        )

    def _list_routers(self) -> list[RouterReport]:
        """Return the routers that the nodes know, and the owner's even if they do not."""
        routers = self._routers or []
        own = None if self._owner is None else self._owner.router
        if own is None or any(each.address == own for each in routers):
            return routers
        # No node lists this router, so it has been silent since they started. A running process
        # counts as up only until its announcement is overdue, because it may hang.
        waiting = filter(_expects_router, self._nodes.probes.values())
        silent = max((get_integer(each.info, "uptime_in_seconds") for each in waiting), default=0)
        is_up = not self._describe_end(own) and 1000 * silent <= MAX_ROUTER_SILENCE_MS
        return [*routers, RouterReport(own, is_up, silent)]

    def _read_router(self, report: RouterReport, nodes: Sequence[NodeStatus]) -> NodeStatus:
        named = set(map(self._nodes.resolve, report.unreached))
        masters = [n.address for n in nodes if n.slots and n.is_sound and n.address in named]
        # The router's report may be older than a node's start.
        uptimes = {m: get_integer(self._nodes.probes[m].info, "uptime_in_seconds") for m in masters}
        unreached = [m for m in masters if 1000 * uptimes[m] > MAX_ROUTER_SILENCE_MS]
        return read_router(report, self._describe_end(report.address), unreached)

    def _read(
        self, address: Address, line: NodeLine | None, shard_master: Address | None, now: float
    ) -> NodeStatus:
        """Return a node's status. ``shard_master`` is its master according to the sentinels.

        The role of a silent node comes from other servers, and never from its own last reply.
        """
        nodes, probe = self._nodes, self._nodes.probes[address]
        master = offset = None
        if probe.role and probe.measure_silence(now) is None:
            role = ServerRole.MASTER if probe.role == "master" else ServerRole.REPLICA
            if (followed := read_master(probe.info)) is not None:
                master = nodes.resolve(followed)
                source = nodes.probes.get(master)
                if source is not None and source.measure_silence(now) is None:
                    offset = get_integer(source.info, "master_repl_offset")
        elif line is None:
            master = shard_master
            is_master = master is None and nodes.is_followed(address)
            role = ServerRole.MASTER if is_master else ServerRole.UNKNOWN
        elif line.is_master:
            master = shard_master or nodes.find_successor(line)
            role = ServerRole.MASTER if master is None else ServerRole.UNKNOWN
        else:
            role, master = ServerRole.REPLICA, nodes.names().get(line.master)
        end = self._describe_end(address)
        node = read_node(address, probe, line, role, master, offset, now, end)
        has_live_master = offset is not None
        if has_live_master and is_joining(node, probe.info, is_missed=shard_master is not None):
            return replace(node, state=JOINING, level=Severity.TRANSIENT)
        return node

    def _is_owned(self, address: Address) -> bool:
        return self._owner is not None and self._owner.owns(address)

    def _describe_end(self, address: Address) -> str:
        return "" if self._owner is None else self._owner.describe_end(address)


async def observe_once(observer: DeploymentObserver) -> Survey:
    """Return the first survey that has all nodes, and all sentinels if they answer in time.

    A continuous display marks a server as unresponsive after a second of silence, and can correct
    that later. This survey is never corrected, so each server gets the full timeout.
    """
    with trio.CancelScope() as scope:

        def examine(survey: Survey) -> None:
            is_complete = len(survey.sentinels) >= observer.sentinels and not observer.is_undecided
            has_history = any(each.is_reachable and each.monitored for each in survey.sentinels)
            if is_complete and (observer.has_loaded_history or not has_history):
                scope.cancel()
            elif scope.deadline == math.inf:
                limit = SENTINEL_DISCOVERY_TIMEOUT_SECONDS + observer.timeout
                scope.deadline = trio.current_time() + limit

        await observer.run(examine)
    return observer.survey


def _expects_router(probe: NodeProbe) -> bool:
    return not probe.fault and is_router_expected(probe.info)


def _now() -> dt.datetime:
    return dt.datetime.now().astimezone()
