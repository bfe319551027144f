"""DEBUG subcommands that inject cluster bus faults, for failover tests.

They have the behaviour of cluster_legacy.c in Redis 8.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.engine.arguments import INT_MAX, bounded_integer, subcommand_error
from sentrio.node.protocol.resp import OK, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.cluster.member.component import ClusterMode
    from sentrio.node.engine.session import Session
    from sentrio.node.services.diagnostics.debugging import Debugging

LINK_HELP: Final = (
    "CLUSTERLINK KILL <TO|FROM|ALL> <node-id>",
    "    Disconnect the cluster bus's link to a node, the one from it, or both.",
)
FILTER_HELP: Final = (
    "DROP-CLUSTER-PACKET-FILTER <type>",
    "    Ignore packets of a type (0 to 10) that arrive on the cluster bus. -1: ignore none.",
)
MOVE_HELP: Final = (
    "SLOTMIGRATION <PREVENT-PAUSE|PREVENT-FAILOVER> <0|1>",
    "    Let slot migrations from this node, or to it, stop before their owner changes.",
)


class BusDebugging:
    """The DEBUG subcommands that inject faults. ``cluster`` is None without cluster mode."""

    def __init__(self, debugging: Debugging, cluster: ClusterMode | None) -> None:
        self._cluster = cluster
        debugging.add(b"clusterlink", 5, 5, self.kill_link, LINK_HELP)
        debugging.add(b"drop-cluster-packet-filter", 3, 3, self.drop_packets, FILTER_HELP)
        debugging.add(b"slotmigration", 4, 4, self.hold_moves, MOVE_HELP)

    def kill_link(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Disconnect links. They are opened again as after any other failure."""
        if argv[2].lower() != b"kill":
            raise subcommand_error(argv)
        cluster = self._cluster
        if cluster is None:
            raise ReplyError(b"ERR Debug option only available for cluster mode enabled setup!")
        node = cluster.state.find(argv[4].decode(errors="replace"))
        if node is None:
            raise ReplyError(b"ERR Unknown node " + argv[4])
        direction = argv[3].lower()
        if direction not in (b"to", b"from", b"all"):
            raise ReplyError(b"ERR Unknown direction " + argv[3])
        if direction != b"from":
            cluster.machine.drop_link(node.link)
        if direction != b"to":
            cluster.machine.drop_link(node.inbound)
        cluster.settle()
        return OK

    def drop_packets(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Ignore packets of a type from now on."""
        kind = bounded_integer(argv[2], -INT_MAX - 1, INT_MAX)
        if self._cluster is not None:
            self._cluster.machine.dropped_type = kind
        return OK

    def hold_moves(self, ctx: Session, argv: list[bytes]) -> Reply:
        """Stop migrations before the source pauses writes, or before the target takes the slots."""
        on = bounded_integer(argv[3], 0, 1) == 1
        what = argv[2].lower()
        if what not in (b"prevent-pause", b"prevent-failover"):
            raise subcommand_error(argv)
        if self._cluster is not None:
            moves = self._cluster.machine.slot_moves
            if what == b"prevent-pause":
                moves.prevents_pause = on
            else:
                moves.prevents_failover = on
        return OK
