"""Connects the state machine of a plain cluster with the server."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.cluster.member.authority import Authority
from sentrio.cluster.member.component import ClusterMode
from sentrio.cluster.plain.machine import PlainMachine
from sentrio.cluster.protocol.driver import Settings
from sentrio.cluster.protocol.state import ClusterNode, State, slot_bits
from sentrio.node.composition import NodeComponents
from sentrio.node.engine.session import Session
from sentrio.node.protocol.slots import iterate_slots

MESSAGE_OVERHEAD_BYTES: Final = 512


class LocalChanges(Authority):
    """Applies an operator's changes to this node's state, from which gossip spreads them."""

    def __init__(self, machine: PlainMachine, now: Callable[[], int]) -> None:
        self._machine = machine
        self._state = machine.state
        self._now = now

    def check_master(self) -> None:
        pass

    def check_meeting(self, session: Session) -> None:
        pass

    def prepare(self, session: Session, *, gains_slots: bool = False) -> bool:
        return True

    def confirm_change(self, session: Session) -> None:
        pass

    def confirm_keys(self, session: Session, slot: int) -> None:
        pass

    def find_endangered_slots(self, slots: int, *, is_forced: bool) -> int:
        endangered = 0
        for node in self._state.others():
            is_up = [not (each.failed or each.suspect) for each in (node, *node.replicas)]
            if node.slot_count and not is_up[0] and any(is_up):
                endangered |= slots & slot_bits(node.slots)
        return endangered

    def may_be_last_copy(self, node: ClusterNode) -> bool:
        return False  # a forgotten node keeps its keys, and can meet the others again

    def find_busy_slots(self) -> int:
        return self._state.find_assigned()

    def add_slots(self, session: Session, argv: list[bytes], slots: int) -> None:
        for slot in iterate_slots(slots):
            self._state.importing.pop(slot, None)
        self._state.move(slots, self._state.myself)

    def delete_slots(self, session: Session, argv: list[bytes], slots: int) -> None:
        self._state.release(slots)

    def set_slot(self, session: Session, argv: list[bytes], slot: int, owner: ClusterNode) -> None:
        self._machine.ownership.set_slot(slot, owner, self._now())

    def forget(self, session: Session, argv: list[bytes], node: ClusterNode) -> None:
        self._machine.forget(node, self._now())


class PlainCluster(ClusterMode):
    """Makes this node a member of a plain cluster."""

    def _explain_wrong_kind(self, state: State) -> str:
        if not state.catalog:
            return ""
        return (
            "belongs to a managed cluster, so this node needs its sync-sentinels. To get a plain "
            "cluster, create one, and copy the data with `sentrio migrate`."
        )

    def _create_machine(self, node: NodeComponents) -> None:
        random = self.engine.keyspace.random
        self.machine = machine = PlainMachine(
            self.state, Settings(), self, self.slot_migration, random
        )
        self.changes = LocalChanges(machine, self.now)

    def _has_locks(self) -> bool:
        return False

    def _may_start_election(self) -> bool:
        return not self._config.boolean("cluster-replica-no-failover")

    def publish(self, channel: bytes, text: bytes, is_sharded: bool) -> None:
        def forward() -> None:
            self.machine.forward(channel, text, is_sharded, self.now())

        # The message may reveal a write that a power cut could still take back.
        size = len(channel) + len(text) + MESSAGE_OVERHEAD_BYTES
        self.sync.local_replies.call_when_durable(forward, size)
        self._server.loop.schedule_barriers()

    def _check_data(self) -> None:
        self.machine.verify_with_data(self.contents.used() & ~self.machine.slot_moves.imported)
        super()._check_data()
