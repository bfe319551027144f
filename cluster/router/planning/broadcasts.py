"""Chooses the nodes that get a broadcast request, and how their replies are merged.

Both follow from the command's tips, which COMMAND shows: ``request_policy`` and
``response_policy``.

A change of settings, users or libraries goes to just one node if that node records the change in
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
from sentrio.cluster.router.planning.merging import (
    Merge,
    Parts,
    choose_any,
    concatenate,
    find_merge,
    merge_max,
    merge_min,
    merge_patterns,
    merge_subscribers,
    merge_union,
    take_first,
)
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.node.engine.command import Command

ALL_NODES: Final = "request_policy:all_nodes"
ALL_SHARDS: Final = "request_policy:all_shards"
# Broadcast commands that do not concern the masters' data, so failed masters can be skipped.
BEST_EFFORT: Final = frozenset((b"info", b"pubsub", b"script"))
# Commands that must reach every node, although their tips do not say so.
NODE_SETTINGS: Final = frozenset((b"acl|load", b"config|resetstat", b"config|rewrite"))
# The reports that the router makes itself, after one master has accepted the request.
OWN_REPORTS: Final = frozenset(
    (b"commandlog|get", b"commandlog|len", b"slowlog|get", b"slowlog|len", b"latency|histogram")
)
# Reports about client requests. Only masters are asked, because a replica's report would repeat its
# master's writes.
MASTER_REPORTS: Final = OWN_REPORTS | frozenset(
    (b"acl|log", b"latency|doctor", b"latency|graph", b"latency|history", b"latency|latest")
)
# The merge functions for commands whose tips give no response policy, or a policy that would not
# produce the reply of a single server.
SPECIAL_MERGES: Final[dict[bytes, Merge]] = {
    b"randomkey": choose_any,
    b"pubsub|channels": merge_union,
    b"pubsub|shardchannels": merge_union,
    b"pubsub|numsub": merge_subscribers,
    b"pubsub|shardnumsub": merge_subscribers,
    b"pubsub|numpat": merge_patterns,
    b"acl|deluser": merge_max,
    b"script|exists": merge_max,  # one master suffices: the router copies scripts to the others
    b"latency|reset": merge_max,
    b"lastsave": merge_min,
    **dict.fromkeys(
        (b"save", b"bgrewriteaof", b"scrub", b"config|get", *NODE_SETTINGS), take_first
    ),
}

ReportMerge = Callable[[list[bytes], list[bytes]], bytes]
"""Merges the masters' replies into one reply. Takes the request and the encoded replies."""


class Broadcasts:
    """Plans broadcast requests. ``report_merges`` maps command names to merge functions."""

    def __init__(self, dispatcher: Dispatcher, report_merges: dict[bytes, ReportMerge]) -> None:
        self._dispatcher = dispatcher
        self._report_merges = report_merges
        # The commands that are broadcast whatever their tips say. DEBUG depends on its arguments.
        self.names = frozenset([*SPECIAL_MERGES, *report_merges]) - {b"debug"}

    def is_broadcast(self, command: Command) -> bool:
        """Return whether a command needs all masters."""
        if is_local(command):
            return False
        tips = command.spec.tips
        return command.name in self.names or ALL_SHARDS in tips or ALL_NODES in tips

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
        masters = self._dispatcher.slots.masters()
        alive = [(slot, target) for slot, target in masters if not target.is_failed]
        if to_one or command.name in OWN_REPORTS or command.name == b"config|get":
            masters.sort(key=lambda each: self._dispatcher.slots.find_live_slot(each[0]) != each[0])
            del masters[1:]
        elif alive and is_best_effort(command):
            for _, target in masters:
                if target.is_failed:
                    self.warn_missed(command, target)
            masters = alive
        return [(slot, argv) for slot, _ in masters], self._find_merge(command, argv)

    def _find_merge(self, command: Command, argv: list[bytes]) -> Merge:
        if command.name in self._report_merges:
            return partial(self._report_merges[command.name], argv)
        return SPECIAL_MERGES.get(command.name) or find_merge(command, concatenate)

    def warn_missed(self, command: Command, target: UpstreamNode) -> None:
        """Log that a node has missed a change of settings."""
        if changes_settings(command):
            self._dispatcher.engine.log.warning(
                f"'{command.name.decode()}' has not reached {target}, which is down. "
                "Repeat it at that node."
            )


def concerns_all_nodes(command: Command, argv: list[bytes]) -> bool:
    """Return whether a broadcast also goes to replicas, and to masters without slots."""
    if command.name in MASTER_REPORTS:
        return command.name == b"acl|log" and argv[-1].lower() == b"reset"
    return ALL_NODES in command.spec.tips or command.name in NODE_SETTINGS


def is_best_effort(command: Command) -> bool:
    """Return whether a broadcast may skip the masters that have failed."""
    if command.name in NODE_SETTINGS or command.name in MASTER_REPORTS:
        return True
    return (command.container or command).name in BEST_EFFORT or ALL_NODES in command.spec.tips


def changes_settings(command: Command) -> bool:
    """Return whether a broadcast changes node settings.

    SCRIPT subcommands do not count, because clients reload missing scripts.
    """
    if command.name in NODE_SETTINGS:
        return True
    tips = command.spec.tips
    is_report = "nondeterministic_output" in tips
    return ALL_NODES in tips and not is_report and not command.name.startswith(b"script|")
