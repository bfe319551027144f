"""Topology discovery: fetches the slot map, and verifies which node is at an address.

An address may be reused by a node of another cluster. The router therefore sticks to the first
cluster that it reached, and recognizes it by the ID of its catalog.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.upstream.dispatcher import RETRY_DELAY_NS, Dispatcher
from sentrio.cluster.router.upstream.errors import NO_ACCESS, PLAIN_CLUSTER
from sentrio.cluster.router.upstream.node import ServerInstance, UpstreamNode
from sentrio.cluster.router.upstream.probe import (
    ForeignNode,
    LoginDenied,
    PlainNode,
    UpstreamProbe,
)
from sentrio.cluster.router.upstream.successors import Successors
from sentrio.node.client.address import NODE, Address, BoundAddress
from sentrio.node.client.codec import Reply
from sentrio.node.client.errors import OtherVersion, Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.client.topology import NodeLine, View, parse_slot_map
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import encode_error
from sentrio.node.protocol.slots import SLOTS

if TYPE_CHECKING:
    from sentrio.node.system.log import Log
    from sentrio.node.system.network import Connector

# The normal interval between slot map refreshes, and the minimum interval. The minimum does not
# apply while a request is waiting for a refresh.
REFRESH_INTERVAL_SECONDS: Final = 5.0
MIN_REFRESH_INTERVAL_SECONDS: Final = 0.05
# The interval while slots lack an owner, or nodes have just joined, as when a cluster is formed.
FORMING_INTERVAL_SECONDS: Final = 0.5
# After a quiet period, this many refreshes may follow at the shorter BURST_INTERVAL_SECONDS. That
# is enough to last through a failover.
BURST_REFRESHES: Final = 25
BURST_INTERVAL_SECONDS: Final = RETRY_DELAY_NS / 1e9  # so that each retry finds a newer map
# Each refresh parses a line per node, so a large cluster is refreshed less often.
REFRESH_SECONDS_PER_NODE: Final = 0.001
QUIET_SECONDS: Final = 0.25
# The minimum interval between checks of whether the nodes require a password.
AUTH_CHECK_INTERVAL_SECONDS: Final = 1.0
LOGIN_REMEDY: Final = (
    "Restart the router with the nodes' cluster-secret. If they have none, give it their password "
    "as requirepass, or a user that has all rights as masteruser and masterauth."
)


class Discovery:
    """Keeps the dispatcher's slot map up to date.

    The map comes from CLUSTER SLOTS, which gives the same addresses as MOVED and ASK do. So the map
    and redirections lead to the same connections.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        network: Connector,
        log: Log,
        seeds: Iterable[Address],
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._dispatcher = dispatcher
        self._network = network
        self._log = log
        self._start = start
        self._seeds = [dispatcher.slots.find_target(*address) for address in seeds]
        self.credentials = Credentials()
        # The probes, in the order in which their nodes are asked for the slot map.
        self._probes: dict[UpstreamNode, UpstreamProbe] = {}
        self._catalog_id = ""  # empty until a node of a formed cluster has answered
        self._lines: list[NodeLine] = []  # the CLUSTER NODES lines that came with the slot map
        # The masters with slots and their replicas, without those that are flagged FAIL.
        self.live_nodes: list[UpstreamNode] = []
        # No node has answered the last refresh. They may all have exchanged their addresses.
        self._is_map_lost = False
        self._refresh_requested = trio.Event()
        self._logged_errors: dict[UpstreamNode, str] = {}  # what was last logged about each node
        self.known = trio.Event()  # set once the cluster has answered
        # Awaited with the node that has answered, before its slot map lets the first request pass.
        self.on_first_contact: list[Callable[[UpstreamNode], Awaitable[object]]] = []
        # Called with whether the nodes require a password of new clients.
        self.on_password_check: list[Callable[[bool], None]] = []
        # Called with a node, and the version of the users in its copy of the catalog.
        self.on_users_version: list[Callable[[UpstreamNode, int], None]] = []
        # Called after a refresh, other than the first, has found more nodes than the one before.
        self.on_growth: list[Callable[[], None]] = []
        self._auth_check_due = -math.inf
        self.successors = Successors(dispatcher, self.find_probe, start)
        dispatcher.slots.on_stale.append(self.refresh_soon)

    def refresh_soon(self) -> None:
        """Schedule an early refresh, because a redirect or failure suggests a stale slot map."""
        self._refresh_requested.set()
        self.successors.search()

    def log_in(self, credentials: Credentials) -> None:
        """Use new credentials for the probes from now on."""
        self.credentials = credentials
        for target in list(self._probes):
            self._forget(target)
        self.refresh_soon()

    def find_address(self, target: UpstreamNode) -> Address:
        """Return the address at which a login means the node that the slot map has there."""
        node_id = "" if self._is_map_lost else target.node_id
        return BoundAddress(target.host, target.port, node_id or NODE)

    def find_probe(self, target: UpstreamNode) -> UpstreamProbe:
        """Return the router's own connection to a node."""
        probe = self._probes.get(target)
        if probe is None:
            clock = self._dispatcher.engine.clock
            probe = UpstreamProbe(
                target, self._network, self.credentials, clock, self._is_ours, self.find_address
            )
            self._probes[target] = probe
        return probe

    async def identify(self, target: UpstreamNode) -> ServerInstance:
        """Return the server at an address.

        Raises Unreachable if it does not answer, or does not belong to this router's cluster.
        """
        try:
            return await self.find_probe(target).identify()
        except Unreachable as error:
            self._log_error(target, error)
            raise

    async def call_verified(
        self, target: UpstreamNode, make_request: Callable[[], Sequence[str]]
    ) -> Reply:
        """Send a repeatable request to a node of this cluster. Raises as :meth:`identify` does."""
        if replies := await self.find_probe(target).call_if_identified(make_request()):
            return replies[0]
        await self.identify(target)
        return await self.find_probe(target).call(make_request())

    def _is_ours(self, catalog_id: str) -> bool:
        return self._catalog_id in ("", catalog_id)

    async def run(self) -> None:
        """Refresh the slot map periodically and on demand."""
        dispatcher = self._dispatcher
        burst = 0  # the number of refreshes since the last quiet period
        try:
            while True:
                self._refresh_requested = trio.Event()
                waiting = len(dispatcher.slots.refresh_waiters)
                former_size = self._count_nodes()
                await self._refresh()
                has_grown = 0 < former_size < self._count_nodes()
                for notify in self.on_growth if has_grown else ():
                    notify()
                # During a burst of refreshes, look for masters that are importing their first slot
                # only if a request is waiting or such a master is already known. After a failover,
                # the search would wait for the unreachable former master.
                if waiting or not burst or dispatcher.slots.list_importers():
                    await self._find_importers()
                dispatcher.slots.finish_refresh(waiting)
                dispatcher.flush()
                ended = trio.current_time()
                is_forming = has_grown or None in dispatcher.slots.owners
                period = FORMING_INTERVAL_SECONDS if is_forming else REFRESH_INTERVAL_SECONDS
                with trio.move_on_after(period):
                    await self._refresh_requested.wait()
                burst = 0 if trio.current_time() - ended > QUIET_SECONDS else burst + 1
                if burst and burst % BURST_REFRESHES == 0:
                    self._ask_another_first()
                if not dispatcher.slots.refresh_waiters:
                    self._refresh_requested = trio.Event()
                    is_burst = burst < BURST_REFRESHES
                    interval = BURST_INTERVAL_SECONDS if is_burst else MIN_REFRESH_INTERVAL_SECONDS
                    interval = max(interval, len(self._lines) * REFRESH_SECONDS_PER_NODE)
                    await self._pause(ended + interval)
        finally:
            for probe in self._probes.values():
                probe.close()

    def _count_nodes(self) -> int:
        return sum(line.is_usable for line in self._lines)

    def _ask_another_first(self) -> None:
        """Move the first node to the end of the order in which nodes are asked.

        This is called when refreshes are still being requested although that node has answered many
        of them. The node may be partitioned without knowing it, and have a stale slot map.
        """
        for target in list(self._probes)[:1]:
            self._probes[target] = self._probes.pop(target)

    async def _pause(self, deadline: float) -> None:
        """Wait until the deadline, or until a request is waiting for a refresh."""
        with trio.move_on_at(deadline):
            while not self._dispatcher.slots.refresh_waiters:
                await self._refresh_requested.wait()
                self._refresh_requested = trio.Event()

    async def _refresh(self) -> None:
        """Refresh the slot map from the first node that answers and is in a healthy majority.

        If there is no such node, use the node that knows of the latest promotions and slot moves.

        Once a node has timed out, the others are asked in the order in which they answer a PING.
        Many addresses can vanish together, and each of them would cost another timeout.
        """
        for target in self._seeds:
            self.find_probe(target)
        fallbacks: list[tuple[UpstreamNode, View, Reply]] = []
        refusal = b""
        pending = sorted(self._probes.values(), key=lambda probe: probe.target.silent_since_ns)
        pinged: trio.MemoryReceiveChannel[UpstreamProbe] | None = None
        while pending:
            if fallbacks and all(each.target.silent_since_ns for each in pending):
                break
            probe = pending[0] if pinged is None else await pinged.receive()
            pending.remove(probe)
            target = probe.target
            if target.silent_since_ns and (fallbacks or pinged is not None):
                continue
            if self._probes.get(target) is not probe:
                continue  # the credentials have changed
            try:
                view, slots, info = await probe.refresh()
            except Unreachable as error:
                self._log_error(target, error)
                if isinstance(error, LoginDenied):
                    refusal = NO_ACCESS
                    await self._check_auth(probe)
                elif isinstance(error, PlainNode) and not self._catalog_id:
                    refusal = PLAIN_CLUSTER
                    await self._check_auth(probe)
                elif isinstance(error, OtherVersion):
                    refusal = encode_error(refusals.REFUSED + str(error).encode())
                elif target.silent_since_ns and pinged is None:
                    pinged = self._ping_all(pending)
            else:
                self._catalog_id = info["cluster_catalog_id"]
                self._is_map_lost = False
                await self._check_auth(probe)
                for listener in () if self.known.is_set() else self.on_first_contact:
                    await listener(target)
                self._dispatcher.slots.sharing = info["cluster_catalog_sharing"]
                for notify in self.on_users_version:
                    notify(target, int(info.get("cluster_users_version", -1)))
                if info.get("cluster_state") == "ok" and view.has_majority():
                    self._apply_view(target, view, slots)
                    return
                fallbacks.append((target, view, slots))
            if target in self._probes:
                self._probes[target] = self._probes.pop(target)  # ask this node last next time
        if fallbacks:
            answering = {view.own.id for _, view, _ in fallbacks}
            self._apply_view(*max(fallbacks, key=lambda each: _sum_epochs(each[1])), answering)
        else:
            self._is_map_lost = True
            self._dispatcher.slots.refusal = refusal
            self.refresh_soon()

    def _ping_all(self, probes: list[UpstreamProbe]) -> trio.MemoryReceiveChannel[UpstreamProbe]:
        """Ping nodes in the background. The channel receives each probe once its PING ends."""
        sender, receiver = trio.open_memory_channel[UpstreamProbe](len(probes))

        async def ping(probe: UpstreamProbe) -> None:
            try:
                await self.find_probe(probe.target).call(["PING"])
            except Unreachable as error:
                self._log_error(probe.target, error)
            finally:
                sender.send_nowait(probe)

        for probe in probes:
            self._start(partial(ping, probe))
        return receiver

    async def _find_importers(self) -> None:
        """Ask each master without slots whether it is importing keys.

        Only the importing node's own CLUSTER NODES shows the slots that it is importing. Having
        keys is not enough to count as an importer, because a master that has been replaced still
        has its shard's keys.
        """
        masters = self._dispatcher.slots.slotless_masters

        async def ask(target: UpstreamNode) -> None:
            with contextlib.suppress(Unreachable):
                own = (await self.find_probe(target).refresh())[0].own
                # The importer is the first to know that a move has ended. It then claims the slot
                # with a higher epoch than the owner in the router's view.
                former = [line.epoch for line in self._lines if line.slots & own.slots]
                masters[target] = own.epoch > max(former) if former else bool(own.importing)

        if masters:
            async with trio.open_nursery() as nursery:
                for target in masters:
                    nursery.start_soon(ask, target)

    async def _check_auth(self, probe: UpstreamProbe) -> None:
        """Check whether the nodes require a password, unless that was checked recently."""
        if trio.current_time() < self._auth_check_due:
            return
        self._auth_check_due = trio.current_time() + AUTH_CHECK_INTERVAL_SECONDS
        with contextlib.suppress(Unreachable):
            is_required = await probe.requires_password()
            for notify in self.on_password_check:
                notify(is_required)

    def _log_error(self, target: UpstreamNode, error: Unreachable) -> None:
        """Log an error once. After startup, a node that is merely down is not logged."""
        is_refusal = isinstance(error, LoginDenied | ForeignNode | PlainNode | OtherVersion)
        if is_refusal or not self.known.is_set():
            if self._logged_errors.get(target) != str(error):
                self._logged_errors[target] = str(error)
                text = str(error)
                if isinstance(error, LoginDenied):
                    text = f"{text.rstrip('.')}. {LOGIN_REMEDY}"
                self._log.warning(f"Cannot ask the cluster: {text}")

    def _forget(self, target: UpstreamNode) -> None:
        probe = self._probes.pop(target)
        self._logged_errors.pop(target, None)
        if not probe.is_busy:
            probe.close()

    def _apply_view(
        self, asked: UpstreamNode, view: View, reply: Reply, answering: Collection[str] = ()
    ) -> None:
        """Apply a node's replies to CLUSTER NODES and CLUSTER SLOTS.

        A minority of the masters cannot declare a node failed. So if the asked node reaches only
        such a minority, a node that is flagged PFAIL counts as failed unless it is among
        ``answering``, the IDs of the nodes that the router reaches.
        """
        dispatcher = self._dispatcher
        lines = self._lines = list(view.lines.values())
        masters = {line.id for line in lines if line.slots}
        members = masters | {line.id for line in lines if line.master in masters}
        failed = {line.id for line in lines if "fail" in line.flags}
        live = members - failed
        if not view.has_majority():
            failed |= {line.id for line in lines if line.is_failing and line.id not in answering}
        # A node that has lost its files shares its name with its former self, which has failed.
        dispatcher.slots.ips = {
            (line.hostname, line.port): line.host
            for line in sorted(lines, key=lambda line: not line.is_failing)
            if line.hostname and line.host
        }
        found: dict[str, UpstreamNode] = {}  # by node ID
        ranges: list[tuple[int, int, UpstreamNode]] = []
        for first, last, nodes in parse_slot_map(reply, asked.host):
            for address in nodes:
                if not address.port:
                    continue
                target = dispatcher.slots.find_target(*address)
                target.node_id = address.node_id
                target.set_failed(address.node_id in failed, dispatcher.engine.clock.monotonic_ns())
                found[address.node_id] = target
                self.find_probe(target)
                if address is nodes[0]:
                    ranges.append((first, last, target))
        self.successors.note_view(lines, found)
        owners: list[UpstreamNode | None] = [None] * SLOTS
        for first, last, target in ranges:
            owners[first : last + 1] = [self.successors.resolve(target)] * (last + 1 - first)
        unlisted = self._find_unlisted(asked, view, found, failed)
        dispatcher.slots.slotless_masters = {
            target: dispatcher.slots.slotless_masters.get(target, False)
            for target, line in sorted(unlisted.items(), key=lambda item: item[1].id)
            if line.is_master and not line.is_failing
        }
        listed = {*found.values(), *dispatcher.slots.slotless_masters}
        for target, probe in list(self._probes.items()):
            if not (target in listed or target in self._seeds or probe.is_busy):
                self._forget(target)
        dispatcher.slots.refusal = b""
        owning = set(owners)
        everyone = dict.fromkeys([*found.values(), *unlisted])
        dispatcher.slots.slotless_nodes = [target for target in everyone if target not in owning]
        self.live_nodes = [target for target in everyone if target.node_id in live]
        dispatcher.slots.assign(owners)
        dispatcher.flush()
        if not self.known.is_set():
            self.known.set()
            self._log.notice(f"The cluster has {len(owning - {None})} masters with slots")

    def _find_unlisted(
        self, asked: UpstreamNode, view: View, found: dict[str, UpstreamNode], failed: set[str]
    ) -> dict[UpstreamNode, NodeLine]:
        """Return the nodes that CLUSTER SLOTS omits. ``found`` maps IDs to the listed nodes.

        CLUSTER SLOTS omits masters without slots, and replicas that have failed or have no data
        yet.
        """
        lines = view.lines.values()
        listed = set(found.values())
        unlisted: dict[UpstreamNode, NodeLine] = {}
        # Process failed nodes first. If a live node has taken a failed node's address, the live
        # node's state then overwrites the failed node's.
        for line in sorted(lines, key=lambda line: line.id not in failed):
            if line.id in found or not line.is_usable:
                continue
            target = self._dispatcher.slots.find_target(line.host or asked.host, line.port)
            if target not in listed:
                target.set_failed(line.id in failed, self._dispatcher.engine.clock.monotonic_ns())
                target.node_id = line.id
                unlisted[target] = line
        return unlisted


def _sum_epochs(view: View) -> int:
    """Return the sum of all slots' config epochs, which each promotion and slot move increases."""
    return sum(line.epoch * line.slots.bit_count() for line in view.lines.values())
