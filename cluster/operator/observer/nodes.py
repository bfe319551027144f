"""Discovers nodes from the reports of other nodes, and runs a probe for each."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import Final

import trio

from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.observer.failovers import NodeObservation, find_orphans
from sentrio.cluster.operator.observer.probes import NodeProbe, read_master
from sentrio.node.client.address import Address
from sentrio.node.client.info import list_replicas
from sentrio.node.client.topology import NodeLine
from sentrio.node.protocol.slots import SLOTS

PROBE_INTERVAL_SECONDS: Final = 1.0
"""The normal interval between polls of a node."""
MAX_FAST_POLL_SECONDS: Final = 60.0
"""How long the replicas of a failed master are polled at the fast interval."""
FORGET_AFTER_SECONDS: Final = 300.0
"""Seconds after which an unreachable standalone node is dropped, if no other node reports it."""


class NodeTracker:
    """Tracks all nodes of a deployment, with one polling task (:class:`NodeProbe`) for each.

    ``lines`` is the CLUSTER NODES output of one up-to-date node, or empty without cluster mode.
    ``members`` are the nodes that the servers report now. Others are polled only in case they
    return: for a while, or for as long as ``is_kept`` returns true for them.
    """

    def __init__(
        self, pool: NodePool, is_kept: Callable[[Address], bool], on_change: Callable[[], None]
    ) -> None:
        self.probes: dict[Address, NodeProbe] = {}
        self.lines: Sequence[NodeLine] = ()
        self.members: list[Address] = []
        self._pool = pool
        self._is_kept = is_kept
        self._on_change = on_change
        self._view_source: NodeProbe | None = None
        self._reporter = Address("", 0)  # the node that ``lines`` came from
        # Maps a node's other addresses, as replicas or the cluster report them, to the address at
        # which the node is polled.
        self._aliases: dict[Address, Address] = {}
        # The same for the addresses at which replicas follow their masters, if the cluster
        # announces other ones to this program. It is rebuilt each time, since masters change.
        self._internal: dict[Address, Address] = {}

    def resolve(self, address: Address) -> Address:
        """Return the address at which a node is polled, given any of its addresses."""
        return self._internal.get(address) or self._aliases.get(address, address)

    def locate(self, line: NodeLine) -> Address:
        """Return the address at which the node of a CLUSTER NODES line is polled."""
        # For the reporting node's own line, use the address at which that node was reached. A new
        # node may not know its own address yet.
        is_own = "myself" in line.flags
        return self.resolve(self._reporter if is_own else Address(line.host, line.port))

    def names(self) -> dict[str, Address]:
        """Return the addresses of the cluster's nodes by ID."""
        return {line.id: self.locate(line) for line in self.lines}

    def find_successor(self, master: NodeLine) -> Address | None:
        """Return a replica of ``master`` whose promotion ``lines`` does not show yet, or None."""
        replicas = {self.locate(line) for line in self.lines if line.master == master.id}
        promoted = (each for each in self.answering() if self.probes[each].role == "master")
        return next((each for each in promoted if each in replicas), None)

    def is_followed(self, address: Address) -> bool:
        """Return whether a node that answers replicates the node at ``address``."""
        masters = (read_master(self.probes[each].info) for each in self.answering())
        return any(self.resolve(each) == address for each in masters if each is not None)

    def answering(self) -> list[Address]:
        """Return the addresses of the nodes that answer."""
        return [a for a, probe in self.probes.items() if probe.has_answered and not probe.fault]

    def add(self, address: Address, nursery: trio.Nursery) -> None:
        """Start polling the node at ``address``, unless it is already being polled."""
        address = self.resolve(address)
        if address not in self.probes and address.host and address.port:
            connection = self._pool.open(address, self._pool.timeout)
            probe = self.probes[address] = NodeProbe(
                connection, PROBE_INTERVAL_SECONDS, self._on_change
            )
            # Until a source is chosen, each poll must bring a view, since it replaces the last one.
            probe.is_view_source = self._view_source is None
            nursery.start_soon(probe.run)

    def clear(self) -> None:
        """Forget all nodes."""
        for address in list(self.probes):
            self._remove(address)
        self._aliases.clear()
        self._internal.clear()
        self.lines = ()

    def discover(self, nursery: trio.Nursery, now: float, named: Iterable[Address] = ()) -> None:
        """Add the nodes that other servers report, and remove the nodes that have left.

        ``named`` are the nodes that the sentinels report. A cluster's own list overrides them.
        """
        self._internal.clear()
        self._merge()
        self._choose_view_source()
        reported = {self.resolve(address) for address in self._list(named)}
        for address in reported:
            self.add(address, nursery)
        for address, probe in list(self.probes.items()):
            if reported and address not in reported and not self._is_kept(address):
                if self.lines or (probe.measure_silence(now) or 0.0) > FORGET_AFTER_SECONDS:
                    self._remove(address)
        self.members = [each for each in self.probes if each in reported] or list(self.probes)
        self._internal = dict(self._match_masters())
        # While no node answers, the list may be outdated: they may all have changed their places.
        ids = {address: name for name, address in self.names().items()} if self.answering() else {}
        for address, probe in self.probes.items():
            probe.expect(ids.get(address, ""))

    def _match_masters(self) -> Iterator[tuple[Address, Address]]:
        """Yield each unknown address that a replica follows, and where its master is polled."""
        names = {node: address for node, address in self.names().items() if address in self.probes}
        for line in self.lines:
            if line.id in names and line.master in names:
                followed = read_master(self.probes[names[line.id]].info)
                if followed is not None and self.resolve(followed) not in self.probes:
                    yield followed, names[line.master]

    def _list(self, named: Iterable[Address]) -> Iterator[Address]:
        """Yield the addresses of all nodes that the cluster knows, or that other nodes report."""
        for line in self.lines:
            if line.is_member:
                yield self.locate(line)
        if self.lines:
            return
        yield from named
        for address in self.answering():
            probe = self.probes[address]
            yield address
            master = read_master(probe.info)
            if master is not None:
                yield master
            yield from list_replicas(probe.info)

    def _merge(self) -> None:
        """Keep only one :class:`NodeProbe` for each node that is known by several addresses.

        Prefer the address that other nodes report, since the address that the operator gave may
        belong to a load balancer. Fall back to the operator's address if the reported address is
        unreachable from here.
        """
        known: dict[str, Address] = {}
        for address, probe in list(self.probes.items()):
            run_id = probe.server.get("run_id", "")
            if run_id and not probe.fault:
                if run_id in known:
                    self._alias(known[run_id], address)
                known[run_id] = address
        for address, probe in list(self.probes.items()):
            if probe.own is not None and probe.own.has_address:
                reported = self.probes.get(Address(probe.own.host, probe.own.port))
                if reported is not None and reported.fault and not reported.has_answered:
                    self._alias(reported.address, address)

    def _alias(self, other: Address, address: Address) -> None:
        if other != address:
            self._aliases[other] = address
            if other in self.probes:
                self._remove(other)

    def _remove(self, address: Address) -> None:
        probe = self.probes.pop(address)
        probe.scope.cancel()
        if probe is self._view_source:
            self._view_source = None

    def _choose_view_source(self) -> None:
        """Choose the node whose view of the cluster is used.

        Avoid nodes that may be cut off from the others. Such a node has an old epoch, reports the
        cluster as down, or reports some slots as failing.
        """
        candidates = [self.probes[a] for a in self.answering() if self.probes[a].is_cluster]
        if not candidates:
            return

        def rank(probe: NodeProbe) -> tuple[bool, bool, int, bool]:
            epoch = int(probe.cluster.get("cluster_current_epoch", 0))
            is_up = probe.cluster.get("cluster_state") == "ok"
            reaches_all = probe.cluster.get("cluster_slots_ok") == str(SLOTS)
            return is_up, reaches_all, epoch, probe is self._view_source

        best = max(candidates, key=rank)
        if best is not self._view_source:
            for probe in self.probes.values():
                probe.is_view_source = probe is best
            if not best.lines:
                best.poll_now()
            self._view_source = best
        if best.lines:
            self.lines = best.lines
            self._reporter = best.address

    def collect_observations(self, now: float) -> dict[Address, NodeObservation]:
        """Return the failover detector's input for each node that has ever answered."""
        observations = {}
        for address, probe in self.probes.items():
            if probe.has_answered:
                silence = probe.measure_silence(now)
                master = read_master(probe.info)
                observations[address] = NodeObservation(
                    address,
                    is_master=probe.role == "master",
                    master=None if master is None else self.resolve(master),
                    is_master_down=probe.is_master_down,
                    polled_at=probe.polled_at,
                    has_exited=probe.has_exited,
                    master_since=probe.master_since,
                    silent_since=None if silence is None else now - silence,
                    writable_since=probe.writable_since,
                )
        return observations

    def poll_fast(self, now: float, expected: Container[Address]) -> None:
        """Poll failover candidates at the fast interval, to time a failover accurately.

        The candidates are the replicas of failed masters, and of the masters in ``expected``.
        """
        seen = self.collect_observations(now).values()
        orphans = find_orphans(
            (
                s
                for s in seen
                if s.silent_since is None or now - s.silent_since < MAX_FAST_POLL_SECONDS
            ),
            expected,
        )
        for address, probe in self.probes.items():
            if address in orphans:
                probe.poll_fast()
            else:
                probe.is_fast_polling = False
