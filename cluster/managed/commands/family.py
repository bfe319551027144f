"""The common base of the commands that only a managed cluster has."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.node.engine.component import Component
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.proxies import CLUSTER_DISABLED
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.managed.component import ManagedCluster


class ManagedFamily(Component):
    """A family of commands. ``cluster`` is None unless the node is in a managed cluster."""

    def __init__(self, engine: Engine, cluster: ManagedCluster | None) -> None:
        super().__init__(engine)
        self._cluster = cluster

    @property
    def _mode(self) -> ManagedCluster:
        """The server's :class:`ManagedCluster`. Raises ReplyError if it has none."""
        if self._cluster is None:
            raise refuse_unmanaged(self.engine)
        return self._cluster


def refuse_unmanaged(engine: Engine) -> ReplyError:
    """Return the error of a standalone node, or of a node in a plain cluster."""
    is_standalone = engine.cluster is None
    return ReplyError(CLUSTER_DISABLED if is_standalone else refusals.NEEDS_MANAGED_CLUSTER)
