"""Answers the questions that a node's other components have about the cluster."""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.member.endpoints import find_internal_address
from sentrio.node.engine.proxies import serves_router
from sentrio.node.protocol.slots import key_slot

if TYPE_CHECKING:
    from sentrio.cluster.member.component import ClusterMode
    from sentrio.node.engine.session import Session


class NodeView:
    """Implements :class:`sentrio.node.engine.cluster_view.ClusterView`."""

    def __init__(self, cluster: ClusterMode) -> None:
        self._cluster = cluster
        self._state = cluster.state
        self._redirector = cluster.redirector

    @property
    def node_id(self) -> str:
        return self._state.myself.name

    def find_slot(self, key: bytes, /) -> int:
        return key_slot(key)

    def owns_slot(self, slot: int) -> bool:
        return self._state.owners[slot] is self._state.myself

    def is_slot_open(self, slot: int) -> bool:
        return slot in self._state.migrating or slot in self._state.importing

    def serves_all_keys(self) -> bool:
        return self._redirector.serves_all_keys()

    def list_shard_slots(self) -> list[tuple[int, int]]:
        myself = self._state.myself
        return (myself.master or myself).slot_ranges.pairs

    def is_foreign(self, key: bytes) -> bool:
        owner = self._state.owners[key_slot(key)]
        myself = self._state.myself
        return owner is not myself and owner is not myself.master

    def find_address(self, session: Session, host: str, port: int) -> tuple[str, int]:
        return find_internal_address(self._state, session, host, port)

    def find_node_id(self, host: str, port: int) -> str:
        found = [
            node.name
            for node in self._state.nodes.values()
            if host in (node.ip, node.hostname) and port in (node.port, node.tls_port)
        ]
        return found[0] if len(found) == 1 else ""

    def publish(self, argv: list[bytes], is_sharded: bool) -> bool:
        if len(self._state.nodes) == 1:
            return False
        cluster = self._cluster
        # This is `cluster.now()`, without the interpreted call.
        now = cluster.epoch_ms + cluster.engine.clock.monotonic_ns() // 1_000_000
        if not is_sharded and cluster.machine.forwarder.is_unwanted(argv[1], now):
            return False
        cluster.publish(argv[1], argv[2], is_sharded)
        return True

    def count_receivers(self, publisher: Session, channel: bytes) -> int:
        if len(self._state.nodes) == 1 or not serves_router(publisher):
            return 0
        return self._cluster.machine.forwarder.count_subscribers(channel)

    def count_links(self) -> int:
        # As Redis counts them: one link in each direction to each other node.
        return 2 * (len(self._state.nodes) - 1)

    def measure_links(self) -> int:
        return self._cluster.bus.memory
