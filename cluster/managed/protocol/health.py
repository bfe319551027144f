"""When a node of a managed cluster refuses clients because it is cut off."""

from __future__ import annotations

from sentrio.cluster.managed.protocol.view import CatalogView
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.health import ClusterHealth
from sentrio.cluster.protocol.state import FAIL, PFAIL


class ManagedHealth(ClusterHealth):
    """Needs no majority of masters, since the shard's record keeps a deposed master silent."""

    def __init__(self, machine: MachineCore, view: CatalogView) -> None:
        super().__init__(machine)
        self._view = view

    def _explain_isolation(self) -> str:
        if self._view.is_removed:
            return "this node has been removed. Send it CLUSTER RESET, or CLUSTER MEET to return."
        master = self._state.myself.master
        if master is not None and master.flags & (FAIL | PFAIL) and not self._view.is_current:
            # The shard may have a new master, so this replica's data may be ever more outdated.
            return "this replica reaches neither its master nor a majority of the sentinels."
        return ""
