"""The common base of the command families of cluster mode."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.cluster.protocol.state import ClusterNode
from sentrio.node.engine.component import Component
from sentrio.node.engine.proxies import CLUSTER_DISABLED
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.protocol.slots import SLOTS

if TYPE_CHECKING:
    from sentrio.cluster.member.component import ClusterMode
    from sentrio.node.engine.engine import Engine

BAD_SLOT: Final = b"ERR Invalid or out of range slot"


class ClusterFamily(Component):
    """A family of commands. ``cluster`` is None without cluster mode.

    The commands are then refused before their handlers run (``Interception.CLUSTER_SUPPORT``).
    """

    def __init__(self, engine: Engine, cluster: ClusterMode | None) -> None:
        super().__init__(engine)
        self._cluster = cluster

    @property
    def _mode(self) -> ClusterMode:
        """The server's :class:`ClusterMode`. Raises ReplyError without cluster mode."""
        if self._cluster is None:
            raise ReplyError(CLUSTER_DISABLED)
        return self._cluster

    def _find(self, name: bytes, text: bytes = b"ERR Unknown node %b") -> ClusterNode:
        """Return the node with that name. Raises ReplyError with ``text`` if it is unknown."""
        node = self._mode.state.find(name.decode("latin-1"))
        if node is None:
            raise ReplyError(text % name)
        return node


def parse_slot(argument: bytes) -> int:
    """Return the slot that an argument names. Raises ReplyError."""
    slot = parse_integer(argument)
    if slot is None or not 0 <= slot < SLOTS:
        raise ReplyError(BAD_SLOT)
    return slot


def expand_ranges(bounds: list[bytes]) -> list[int]:
    """Expand pairs of first and last slots into a list of all slots. Raises ReplyError."""
    slots: list[int] = []
    for i in range(0, len(bounds), 2):
        first = parse_slot(bounds[i])
        last = parse_slot(bounds[i + 1])
        if first > last:
            raise ReplyError(
                b"ERR start slot number %d is greater than end slot number %d" % (first, last)
            )
        slots += range(first, last + 1)
        if len(slots) > 2 * SLOTS:
            break  # there must be duplicates, which the caller reports
    return slots
