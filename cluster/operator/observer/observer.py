"""Combines the answers of all nodes and sentinels into one survey per second."""

from __future__ import annotations

import contextlib
import datetime as dt
import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

import trio

from sentrio.cluster.operator.deployment.errors import Refused
from sentrio.cluster.operator.deployment.guarantees import STOPS, WAITING
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.deployment.routers import RouterReport, fetch_routers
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
from sentrio.cluster.operator.observer.owner import ProcessOwner
from sentrio.cluster.operator.observer.probes import get_integer, read_master
from sentrio.cluster.operator.observer.reading import (
    arrange,
    list_clock_problems,
    list_sync_problems,
    read_node,
    read_router,
    read_sentinel,
)
from sentrio.cluster.operator.observer.sentinels import SentinelTracker
from sentrio.cluster.operator.observer.survey import (
    FailoverEvent,
    LogEvent,
    NodeStatus,
    ServerRole,
    Severity,
    Survey,
)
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
SETTLING_TIME: Final = dt.timedelta(seconds=1)
REENTRY_INTERVAL_SECONDS: Final = 5.0
SENTINEL_DISCOVERY_TIMEOUT_SECONDS: Final = 1.5 * HELLO_INTERVAL_SECONDS
"""How long to wait for all sentinels' hello messages."""
MAX_FAILOVERS: Final = 50
MAX_EVENTS: Final = 200


class DeploymentObserver:
    """Observes a cluster, or masters with their replicas, and their sentinels.

    ``entries`` are the addresses of some nodes, or of a sentinel. All other nodes and sentinels are
    discovered. ``survey`` is the latest :class:`Survey`, a snapshot of the state of all servers.
    The attribute ``sentinels`` is the minimum number of sentinels expected, and
    ``has_loaded_history`` is true once their past failovers have been read.
    """

    def __init__(
        self,
        network: Connector,
        entries: Sequence[Address],
        credentials: Credentials,
        timeout: float,
        owner: ProcessOwner | None = None,
        sentinels: Sequence[Address] = (),
    ) -> None:
        self.survey = Survey(())
        self.sentinels = len(sentinels)
        self.has_loaded_history = False
        self._has_no_sentinel = False  # true if the hello channel had no subscribers at startup
        self._entries = list(entries)
        self._owner = owner
        self._known_sentinels = sentinels
        self._pool = NodePool(network, entries[0], credentials, timeout)
        self._anonymous_pool = NodePool(network, entries[0], Credentials(), timeout)
        is_kept = owner.owns if owner is not None else lambda _: False
        self._nodes = NodeTracker(self._pool, is_kept, self._wake)
        self._sentinels = SentinelTracker(
            self._pool, self._anonymous_pool, self._wake, self._emit, self._note_milestone
        )
        self._full_shards = FullShards(self._pool, self._wake)
        self._watched_until = math.inf
        self._changed_at = -math.inf
        self._interval = PROBE_INTERVAL_SECONDS
        self._routers: list[RouterReport] | None = None  # None until the nodes were first asked
        self._detector = FailoverDetector()
        self._failovers: deque[FailoverEvent] = deque(maxlen=MAX_FAILOVERS)
        self._events: deque[LogEvent] = deque(maxlen=MAX_EVENTS)
        self._listeners: list[Callable[[LogEvent], None]] = []
        self._changed = trio.Event()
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
        try:
            async with trio.open_nursery() as nursery:
                for address in self._entries:
                    self._nodes.add(address, nursery)
                for address in self._known_sentinels:
                    self._sentinels.add(address, "", nursery)
                nursery.start_soon(self._sentinels.find, self._nodes.answering, nursery)
                nursery.start_soon(self._reenter, nursery)
                nursery.start_soon(self._load_history)
                nursery.start_soon(self._poll_routers)
                while True:
                    turn = math.floor(trio.current_time() / self._interval + 1)
                    with trio.move_on_at(turn * self._interval + DEBOUNCE_SECONDS):
                        await self._changed.wait()
                        # Wait for further changes, since several servers often change at once.
                        await trio.sleep(DEBOUNCE_SECONDS)
                    self._changed = trio.Event()
                    self._update(nursery, on_survey)
        finally:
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
        found = await self._sentinels.fetch_history(self._nodes.names)
        known = {(failover.old, failover.new) for failover in self._failovers}
        found = [failover for failover in found if (failover.old, failover.new) not in known]
        self._failovers.extend(sorted(found, key=lambda failover: failover.at, reverse=True))
        self.has_loaded_history = True
        self._wake()

    async def _poll_routers(self) -> None:
        """Keep asking a node of a managed cluster for the list of routers."""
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
            found = await fetch_routers(self._pool, nodes)
            is_first = self._routers is None
            known = self._routers or []
            if found is not None:
                # Keep listing routers whose process has ended, since they can still be started.
                # Nodes forget such routers when they restart.
                reported = {each.address for each in found}
                ended = [each for each in known if self._describe_end(each.address)]
                known = found + [each for each in ended if each.address not in reported]
            self._routers = known
            if is_first:
                self._wake()
            while trio.current_time() < now + self._interval:  # noqa: ASYNC110 (it may shrink)
                await trio.sleep(PROBE_INTERVAL_SECONDS)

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
        self._nodes.discover(nursery, now)
        self._set_interval(now)
        self._nodes.poll_fast(now, self._detector.expected)
        self._sentinels.discover(nursery)
        for promotion in self._detector.observe(self._nodes.collect_observations(now), now):
            self._report(promotion)
        if not all(probe.has_result(now) for probe in self._nodes.probes.values()):
            return
        if self._routers is None:
            return
        before, after = self.survey, self._combine(now)
        if before.nodes:
            for text, level in compare(before, after, _now()):
                self._emit(LogEvent(_now(), text, level))
        for text in after.warnings:
            if text not in before.warnings:
                self._emit(LogEvent(_now(), text, Severity.TRANSIENT))
        overfull = self._full_shards.list_remedies(after, self._nodes.probes, nursery)
        self.survey = replace(after, events=tuple(self._events), overfull=overfull)
        self.has_surveyed.set()
        if on_survey is not None:
            on_survey(self.survey)

    def _report(self, promotion: DetectedFailover) -> None:
        old, new = str(promotion.old), str(promotion.new)
        failover = FailoverEvent(_now(), old, new, promotion.cause, promotion.phases)
        self._failovers.appendleft(failover)
        took = "" if failover.seconds is None else f" after {failover.seconds:.2f} s"
        self._emit(LogEvent(failover.at, f"{new} replaced {old}{took}"))

    def _combine(self, now: float) -> Survey:
        """Return the present state of all servers."""
        lines = {self._nodes.locate(line): line for line in self._nodes.lines}
        nodes = [self._read(address, lines.get(address), now) for address in self._nodes.probes]
        masters = [node.address for node in nodes if node.role is ServerRole.MASTER]
        sentinels = [
            read_sentinel(address, probe, masters, now, self._describe_end(address))
            for address, probe in self._sentinels.probes.items()
        ]
        routers = self._routers or []
        # Leave newly promoted masters out of the warnings. They report missing sentinels and
        # replicas until those connections are established.
        promoted = {each.new for each in self._failovers if _now() - each.at < SETTLING_TIME}
        settled = [node for node in nodes if str(node.address) not in promoted]
        is_any_up = any(each.is_up and not self._describe_end(each.address) for each in routers)
        problems = list_sync_problems(settled, self._nodes.probes)
        skews = tuple(list_clock_problems(self._nodes.probes.values(), routers))
        survey = Survey(
            routers=tuple(
                read_router(each, is_any_up, self._describe_end(each.address)) for each in routers
            ),
            nodes=tuple(arrange(nodes)),
            sentinels=tuple(sorted(sentinels, key=lambda node: node.address)),
            failovers=tuple(self._failovers),
            is_cluster=bool(lines),
            outages=tuple(each.text for each in problems if each.kind in (*STOPS, WAITING)),
            warnings=tuple(problem.text for problem in problems) + skews,
            skews=skews,
        )
        probes = self._sentinels.probes
        is_complete = len(probes) >= max(self.sentinels, 1) or self._has_no_sentinel
        obstacles = list_obstacles(
            replace(survey, nodes=tuple(settled)),
            self._nodes.probes,
            probes.values() if is_complete else None,
            self._nodes.resolve,
        )
        predictions = {
            master.address: predict_failover(
                master, survey, self._nodes.probes, probes.values(), self._nodes.resolve
            )
            for master in survey.nodes
            if master.role is ServerRole.MASTER and not master.is_reachable
            if master.slots or not survey.is_cluster
        }
        return replace(survey, obstacles=tuple(obstacles), predictions=predictions)

    def _read(self, address: Address, line: NodeLine | None, now: float) -> NodeStatus:
        probe = self._nodes.probes[address]
        master = self._detector.successors.get(address)
        offset = None
        followed = read_master(probe.info)
        if master is None and followed is not None:
            master = self._nodes.resolve(followed)
            source = self._nodes.probes.get(master)
            if source is not None and source.measure_silence(now) is None:
                offset = get_integer(source.info, "master_repl_offset")
        elif master is None and line is not None and not probe.has_answered:
            master = self._nodes.names().get(line.master) or self._nodes.find_successor(line)
        return read_node(address, probe, line, master, offset, now, self._describe_end(address))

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
            if is_complete and (observer.has_loaded_history or not survey.sentinels):
                scope.cancel()
            elif scope.deadline == math.inf:
                limit = SENTINEL_DISCOVERY_TIMEOUT_SECONDS + observer.timeout
                scope.deadline = trio.current_time() + limit

        await observer.run(examine)
    return observer.survey


def _now() -> dt.datetime:
    return dt.datetime.now().astimezone()
