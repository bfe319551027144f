"""What the parts of cluster mode need from the component that owns the state machine.

That component (:mod:`.component`) creates the machine's drivers before the machine itself, so the
drivers cannot receive the machine through their constructors.
"""

from __future__ import annotations

from typing import Protocol

from sentrio.cluster.member.routing import Redirector
from sentrio.cluster.member.slot_contents import SlotContents
from sentrio.cluster.protocol.machine import Machine
from sentrio.cluster.protocol.state import State
from sentrio.node.replication.sync.component import SyncReplication


class ClusterContext(Protocol):
    """A node's cluster state machine, its clock, and what all parts of cluster mode share.

    ``machine`` does not exist yet while its drivers are being constructed.
    """

    state: State
    redirector: Redirector
    contents: SlotContents
    sync: SyncReplication

    @property
    def machine(self) -> Machine:
        """The state machine."""

    def now(self) -> int:
        """Return the current time for the cluster state machine, in Unix milliseconds."""

    def settle(self) -> None:
        """Let the state machine make its pending decisions. Call this after each of its events."""
