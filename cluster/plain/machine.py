"""The state machine of a node in a plain cluster. No I/O.

- :mod:`.gossip`: what nodes report about each other
- :mod:`.failure`: which nodes have failed
- :mod:`.election`: which replica replaces a failed master
- :mod:`.ownership`: which claim to a slot wins
- :mod:`.slot_moves`: how an atomic slot migration ends
"""

from __future__ import annotations

from random import Random

from sentrio.cluster.plain.election import Election
from sentrio.cluster.plain.failure import FailureDetector
from sentrio.cluster.plain.gossip import Gossip
from sentrio.cluster.plain.ownership import Ownership
from sentrio.cluster.plain.slot_moves import PlainMoves
from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.driver import ClusterDriver, Settings
from sentrio.cluster.protocol.machine import Machine
from sentrio.cluster.protocol.message import Packet
from sentrio.cluster.protocol.slot_moves import GRANTED, SlotMigrationDriver
from sentrio.cluster.protocol.state import ClusterLink, ClusterNode, State


class PlainMachine(Machine):
    """Decides on members, failures and slots as a node of Redis does."""

    peers: Gossip
    health: FailureDetector

    def __init__(
        self,
        state: State,
        settings: Settings,
        driver: ClusterDriver,
        migration_driver: SlotMigrationDriver,
        random: Random,
    ) -> None:
        super().__init__(state, settings, driver, random)
        manual = self.manual_failover
        self.health = FailureDetector(self)
        self.election = Election(self, manual)
        self.ownership = Ownership(self, self.election, self._find_granted)
        self.peers = Gossip(self, manual, self.health, self.ownership)
        self.slot_moves = PlainMoves(self, migration_driver, self.health, manual, self.ownership)

    def _find_granted(self, target: ClusterNode) -> int:
        """Return the slots, as bits, that an export allows ``target`` to take."""
        slots = 0
        for move in self.slot_moves.all:
            if move.is_export and move.state == GRANTED and move.target == target.name:
                slots |= move.slots
        return slots

    def fail_over(self, now: int, *, force: bool = False) -> None:
        self.election.reset()
        super().fail_over(now, force=force)

    def take_over(self, now: int) -> None:
        self.now = now
        self.bump_epoch()
        self.election.take_over()

    def _process(self, link: ClusterLink, sender: ClusterNode, packet: Packet) -> None:
        if packet.type == message.FAIL:
            self.health.process_fail(sender, packet.subject)
        elif packet.type == message.FAILOVER_AUTH_REQUEST:
            self.election.vote(sender, packet)
        elif packet.type == message.FAILOVER_AUTH_ACK:
            self.election.count_vote(sender, packet)
        elif packet.type == message.UPDATE:
            about = self.state.find(packet.subject)
            if about is not None and about is not self.myself:
                self.ownership.process_update(about, packet.subject_epoch, packet.subject_slots)
        else:
            super()._process(link, sender, packet)

    def _scan_nodes(self) -> None:
        self.peers.connect_all()
        self._send_pings()
        for node in self.health.mark_unresponsive():
            self.health.mark_failed_if_agreed(node)
        if self.myself.is_replica:
            self.replica_migration.migrate_if_needed()

    def _advance_failover(self) -> None:
        self.election.advance()

    def _review_slots(self) -> None:
        self.slot_moves.review()
