"""Chooses the nodes that get a broadcast request, and how their replies are merged.

Both follow from the command's declaration: its :class:`Strategy`, and ``merge``.

A change of settings or libraries goes to just one node if that node records the change in
the shared catalog (`cluster/managed/sharing/`). The other nodes take the change from the catalog,
even if they are down at the time.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.cluster.managed.sharing.scope import is_shared
from sentrio.cluster.router.call import is_local
from sentrio.cluster.router.planning.merging import Merge, Parts, concatenate, find_merge
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.node.engine.command import Command
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import traits
from sentrio.node.protocol.slots import key_slot

BEST_EFFORT: Final = (Strategy.ONE_MASTER, Strategy.LIVE_MASTERS, Strategy.LIVE_NODES)
NEEDS_ALL_DATA: Final = (Strategy.MASTERS, Strategy.ALL_COPIES, Strategy.READ_ALL, Strategy.FLUSH)

ReportMerge = Callable[[list[bytes], list[bytes]], bytes]
"""Merges the masters' replies into one reply. Takes the request and the encoded replies."""


class Broadcasts:
    """Plans broadcast requests. ``report_merges`` has the router's own reports, by command."""

    def __init__(self, dispatcher: Dispatcher, report_merges: dict[bytes, ReportMerge]) -> None:
        self._dispatcher = dispatcher
        self._report_merges = report_merges

    def is_broadcast(self, command: Command) -> bool:
        """Return whether a command declares which nodes get it."""
        strategy = command.strategy
        return (strategy in BEST_EFFORT or strategy in NEEDS_ALL_DATA) and not is_local(command)

    def is_shared(self, command: Command, argv: list[bytes]) -> bool:
        """Return whether a request needs only one node, which shares the change with the rest."""
        return is_shared(command, argv, self._dispatcher.slots.sharing)

    def fan_out(self, command: Command, argv: list[bytes], to_one: bool) -> tuple[Parts, Merge]:
        """Return a (first slot, request) pair for each master, and the replies' merge function.

        The first slot of a master serves to address it. Failed masters are left out if the request
        does not need their data. If no master is known, the list is empty, and the caller must
        forward the request to any node to get an error reply. With ``to_one``, only the first live
        master is returned.
        """
        strategy = command.find_strategy(argv)
        if strategy is Strategy.KEY_OWNER and len(argv) > 2:
            return [(key_slot(argv[2]), argv)], self.choose_merge(command, argv)
        masters = self._dispatcher.slots.masters()
        alive = [(slot, target) for slot, target in masters if not target.is_failed]
        if to_one or strategy is Strategy.ONE_MASTER:
            masters.sort(key=lambda each: self._dispatcher.slots.find_live_slot(each[0]) != each[0])
            del masters[1:]
        elif alive and strategy in BEST_EFFORT:
            for _, target in masters:
                if target.is_failed:
                    self.warn_missed(command, argv, target)
            masters = alive
        return [(slot, argv) for slot, _ in masters], self.choose_merge(command, argv)

    def choose_merge(self, command: Command, argv: list[bytes]) -> Merge:
        """Return the function that merges the replies to a request."""
        if command.name in self._report_merges:
            return partial(self._report_merges[command.name], argv)
        return find_merge(command, concatenate)

    def warn_missed(self, command: Command, argv: list[bytes], target: UpstreamNode) -> None:
        """Log that a node has missed a change."""
        if changes_nodes(command, argv):
            self._dispatcher.engine.log.warning(
                f"'{command.name.decode()}' has not reached {target}, which is down. "
                "Repeat it at that node."
            )


def concerns_all_nodes(command: Command, argv: list[bytes]) -> bool:
    """Return whether a broadcast also goes to replicas, and to masters without slots."""
    return command.find_strategy(argv) in (Strategy.ALL_COPIES, Strategy.LIVE_NODES)


def is_best_effort(command: Command, argv: list[bytes]) -> bool:
    """Return whether a broadcast may skip the masters that have failed."""
    return command.find_strategy(argv) in BEST_EFFORT


def changes_nodes(command: Command, argv: list[bytes]) -> bool:
    """Return whether a broadcast has an effect that no node should miss."""
    return concerns_all_nodes(command, argv) and not command.traits & traits.HARMLESS
