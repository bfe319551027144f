"""Manual failover (CLUSTER FAILOVER), which loses no acknowledged write.

1. The replica asks its master to pause (MFSTART).
2. The master pauses its clients' writes, lets a running script end and its replicas confirm the
   last writes, and sends its replication offset.
3. When the replica is connected and has reached that offset, it asks for its promotion: by an
   election in a plain cluster, and through the sentinels in a managed one.
4. The replica takes over the slots. The old master becomes its replica and ends the pause, and the
   paused clients are redirected.

If this takes longer than ``cluster-manual-failover-timeout``, both sides give up.

(``clusterHandleManualFailover``, ``resetManualFailover`` in cluster.c.)
"""

from __future__ import annotations

from typing import Final

from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.state import ClusterNode

PAUSE_FACTOR: Final = 2  # a master's pause lasts at most this many failover timeouts

UNKNOWN: Final = -1


class ManualFailover:
    """The state of a manual failover, on the replica or on the master."""

    def __init__(self, machine: MachineCore) -> None:
        self._machine = machine
        self._deadline = 0  # when this node gives up; 0: no manual failover is under way
        # On the replica: the offset of the paused master. UNKNOWN until the master sends it.
        self._offset = UNKNOWN
        # On the master: the replica that has requested the failover.
        self._successor: ClusterNode | None = None
        self._is_offset_final = False  # on the master: the pause has taken effect
        self.may_start = False  # on the replica: whether it may ask for its promotion

    @property
    def in_progress(self) -> bool:
        return self._deadline != 0

    @property
    def is_planned(self) -> bool:
        """Whether this node is a replica for which its master has paused."""
        return self._offset != UNKNOWN

    @property
    def is_pausing(self) -> bool:
        """Whether this node is a master that is paused for one of its replicas."""
        return self._is_offset_final and self._machine.myself.is_master

    @property
    def has_successor(self) -> bool:
        """Whether one of this master's replicas has requested a manual failover."""
        return self._successor is not None

    def is_paused_for(self, node: ClusterNode) -> bool:
        """Return whether this master has paused its writes for a manual failover to ``node``."""
        return self._successor is node

    # The replica's side of a manual failover.

    def begin(self, now: int, *, force: bool = False) -> None:
        """Start a manual failover (CLUSTER FAILOVER). With ``force``, do not involve the master."""
        machine = self._machine
        machine.now = now
        self.reset()
        self._deadline = now + machine.settings.manual_failover_timeout
        if force:
            machine.log("notice", "Forced failover user request accepted.")
            self.may_start = True
            return
        machine.log("notice", "Manual failover user request accepted.")
        if not machine.driver.is_connected_to_master():
            machine.log("notice", "The manual failover waits for the link to the master.")
        master = machine.myself.master
        assert master is not None
        machine.send(master.link, machine.packet(message.MFSTART))

    def learn_offset(self, sender: ClusterNode, offset: int) -> None:
        """Note the offset at which the master is paused."""
        machine = self._machine
        if self._deadline and sender is machine.myself.master and self._offset == UNKNOWN:
            self._offset = offset
            machine.log(
                "notice",
                f"Received replication offset for paused master manual failover: {offset}",
            )

    def advance(self) -> None:
        """Let the promotion start once this replica has reached the master's offset."""
        machine = self._machine
        if not self._deadline or self.may_start or self._offset == UNKNOWN:
            return
        # Require a connection to the master. Without one, equal offsets prove nothing, because
        # writes do not advance the offset of a master that has no replicas connected.
        driver = machine.driver
        if driver.is_connected_to_master() and driver.replication_offset() == self._offset:
            self.may_start = True
            machine.log(
                "notice",
                "All master replication stream processed, manual failover can start.",
            )

    # The master's side of a manual failover.

    def pause_for(self, replica: ClusterNode) -> None:
        """Process an MFSTART: pause writes until the replica has taken over or the time is up."""
        machine = self._machine
        if replica.master is not machine.myself:
            return
        self.reset()
        limit = machine.settings.manual_failover_timeout
        self._deadline = machine.now + limit
        self._successor = replica
        machine.driver.pause_writes(machine.now + limit * PAUSE_FACTOR)
        machine.log(
            "notice",
            f"Manual failover requested by replica {replica.name} ({replica.human_name}).",
        )
        self.announce_pause()

    def announce_pause(self) -> None:
        """Send the paused offset to the replica, once no running script can advance it."""
        machine = self._machine
        if self._successor is None or self._is_offset_final or machine.driver.is_busy():
            return
        if machine.driver.has_unconfirmed_writes():
            return  # the replica's last acknowledgement could be lost when it closes its link
        self._is_offset_final = True
        machine.ping(self._successor.link, message.PING)

    # Timeout and cleanup, on both sides.

    def check_timeout(self) -> None:
        """Give up if the failover takes too long."""
        if self._deadline and self._machine.now > self._deadline:
            self._machine.log("warning", "Manual failover timed out.")
            self.reset()

    def reset(self) -> None:
        """End the manual failover, if any, and resume writes if this master has paused them."""
        if self._successor is not None:
            self._successor = None
            self._machine.driver.resume_writes()
        self._deadline = 0
        self._is_offset_final = False
        self._offset = UNKNOWN
        self.may_start = False
