"""The outcome of an atomic slot migration in a plain cluster, by Valkey's rules.

After FAILOVER-GRANTED, the target alone decides. It must take the slots within
``GRANT_TIMEOUT_MS``, and claims them on the bus in a new epoch. The source postpones writes for at
least twice as long. It continues to serve the slots, in a new epoch, once it knows that the target
has not taken them. So no write is accepted by both.
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.plain.failure import FailureDetector
from sentrio.cluster.plain.ownership import Ownership
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.manual_failover import ManualFailover
from sentrio.cluster.protocol.message import PING
from sentrio.cluster.protocol.slot_moves import (
    ACK_INTERVAL_MS,
    GRANT_TIMEOUT_MS,
    GRANTED,
    SlotMigrationDriver,
    SlotMove,
    SlotMoves,
)
from sentrio.cluster.protocol.state import FAIL, PFAIL

CUT_OFF: Final = "The target was cut off from the cluster. Try again when its state is ok"
NOT_CLAIMED: Final = "The target has not claimed the slots in time"


class PlainMoves(SlotMoves):
    """Slot moves that claims and timeouts decide."""

    _health: FailureDetector

    def __init__(
        self,
        machine: MachineCore,
        driver: SlotMigrationDriver,
        health: FailureDetector,
        manual_failover: ManualFailover,
        ownership: Ownership,
    ) -> None:
        super().__init__(machine, driver, health, manual_failover)
        self._ownership = ownership

    def import_refusal_reason(self) -> str:
        return CUT_OFF if self._health.may_be_replaced else super().import_refusal_reason()

    def _grant(self, move: SlotMove) -> None:
        if target := self._state.find(move.target):
            # If these slots were once imported from the target, its claims to them are valid again.
            target.transferred_slots &= ~move.slots
        self._set_state(move, GRANTED)
        self.driver.send_message(move, "FAILOVER-GRANTED")

    def _use_grant(self, move: SlotMove) -> None:
        self._ownership.take_slots(move.slots, self._state.find(move.source))
        self._complete_import(move)

    def _await_outcome(self, move: SlotMove) -> None:
        if self._machine.now - move.updated > 2 * GRANT_TIMEOUT_MS:
            self._resolve_grant(move)
        elif self._machine.now - move.acked_at >= ACK_INTERVAL_MS:
            self._acknowledge(move)

    def _resolve_grant(self, move: SlotMove) -> None:
        """Keep the slots if the target has let FAILOVER-GRANTED expire without taking them.

        The target has certainly not taken them if it answers a ping sent after the grant expired,
        and does not claim them. The same is assumed if the target is unreachable while this node
        reaches a majority of masters, because those masters would have relayed a claim.
        """
        target = self._state.find(move.target)
        if target is None or (target.flags & (FAIL | PFAIL) and self._state.up):
            self._keep_slots(move)
        elif not move.probed_at:
            if target.link is not None and target.link.open:
                self._machine.ping(target.link, PING)
                move.probed_at = self._machine.now
        elif not target.ping_sent:
            self._keep_slots(move)

    def _keep_slots(self, move: SlotMove) -> None:
        """End an export whose target has not taken the slots, and serve the slots again."""
        self._machine.log(
            "warning",
            f"The target of slot migration {move.title} has not claimed the slots in time. This "
            "node keeps them.",
        )
        self._ownership.bump_epoch_past_next()
        self._end(move, NOT_CLAIMED)
