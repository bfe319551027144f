"""Sends a request to all masters or all nodes, and merges their replies.

Which requests are broadcast, and how replies are merged, follows from the command's tips, which
COMMAND shows: ``request_policy`` and ``response_policy``.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.cluster.router.dispatcher import SKIPPED, UNCERTAIN
from sentrio.cluster.router.guard import NO_SLOT, Client, RouterGuard
from sentrio.cluster.router.info import merge_info
from sentrio.cluster.router.merging import (
    Merge,
    Parts,
    ReplyCollector,
    choose_any,
    concatenate,
    find_merge,
    merge_counts,
    merge_sum,
    merge_union,
)
from sentrio.cluster.router.upstream import (
    NOT_EXECUTED,
    Callback,
    Identity,
    UpstreamNode,
)
from sentrio.node.engine.command import READONLY, Command
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, Reply

ALL_NODES: Final = "request_policy:all_nodes"
ALL_SHARDS: Final = "request_policy:all_shards"
# Broadcast commands that masters accept even while a script is running.
URGENT: Final = frozenset((b"script|kill", b"function|kill", b"function|stats"))
# Commands for all masters that are not about their data, so that failed ones can be left out.
BEST_EFFORT: Final = frozenset((b"info", b"pubsub", b"script"))
# Commands whose tips do not say how to merge their replies.
SPECIAL_MERGES: Final[dict[bytes, Merge]] = {
    b"info": merge_info,
    b"randomkey": choose_any,
    b"pubsub|channels": merge_union,
    b"pubsub|shardchannels": merge_union,
    b"pubsub|numsub": merge_counts,
    b"pubsub|shardnumsub": merge_counts,
    b"pubsub|numpat": merge_sum,
}


class Broadcasting:
    """Routes the requests that concern all masters or all nodes.

    ``reply_filters`` take a broadcast's arguments and merged reply, and return the client's reply.
    """

    def __init__(self, guard: RouterGuard) -> None:
        self.reply_filters: dict[bytes, Callable[[list[bytes], bytes], bytes]] = {}
        self._guard = guard
        self._dispatcher = guard.dispatcher
        guard.handlers |= dict.fromkeys(SPECIAL_MERGES, self.broadcast)

    def is_broadcast(self, command: Command) -> bool:
        """Return whether a command needs all masters."""
        if command.name in self._guard.local:
            return False
        if command.name in SPECIAL_MERGES:
            return True
        return ALL_SHARDS in command.spec.tips or ALL_NODES in command.spec.tips

    def broadcast(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Send a request to all masters that own slots, or to all nodes."""
        is_urgent = command.name in URGENT
        if not self._guard.fence(client, command, argv, not is_urgent):
            return NO_REPLY
        parts, merge = self.fan_out(command, argv)
        if not parts:
            self._guard.forward(client, command, argv, NO_SLOT)
            return NO_REPLY
        dispatcher = self._dispatcher
        pool = client.pool
        if is_urgent:
            # A shared connection may be stuck behind the script. Use database 0, because a busy
            # node refuses SELECT.
            identity = Identity(client.user, client.password, client.session.protocol, 0)
            pool = dispatcher.open_pool(identity)
        batch, index = client.add()

        def end(wire: bytes) -> None:
            if is_urgent:
                dispatcher.close_pool(pool)
            rewrite_reply = self.reply_filters.get(command.name)
            batch.fulfill(index, wire if rewrite_reply is None else rewrite_reply(argv, wire))

        tips = command.spec.tips
        slotless_nodes = dispatcher.slotless_nodes if ALL_NODES in tips else []
        collector = ReplyCollector(client, len(parts) + len(slotless_nodes), merge, end)
        collector.one_success_suffices = "response_policy:one_succeeded" in tips
        for number, (slot, _) in enumerate(parts):
            request = dispatcher.make(argv, slot, bool(command.flags & READONLY), client)
            request.is_optional = _is_best_effort(command)
            take = partial(collector.take, number)
            request.receiver = Callback(partial(self._note_skipped, command, slot, take))
            dispatcher.send(pool, request)
        for number, target in enumerate(slotless_nodes, len(parts)):
            request = dispatcher.make(argv, 0, False)
            request.pinned = True
            take = partial(collector.take, number)
            request.receiver = Callback(partial(self._filter_slotless_reply, command, target, take))
            if target.is_failed:
                request.answer(SKIPPED)
            else:
                pool.open(target).post(request)
        return NO_REPLY

    def _note_skipped(
        self, command: Command, slot: int, take: Callable[[bytes], None], wire: bytes
    ) -> None:
        """Pass on the reply of a slot's owner, which may have failed since the request was made."""
        owner = self._dispatcher.owners[slot]
        if wire == SKIPPED and owner is not None:
            self._warn(command, owner)
        take(wire)

    def _filter_slotless_reply(
        self, command: Command, target: UpstreamNode, take: Callable[[bytes], None], wire: bytes
    ) -> None:
        """Pass on the reply of a node without slots, or skip the node if it is down.

        Its other errors matter only for commands that change settings, because a node that has just
        joined may not know the user yet.
        """
        if wire.startswith((*NOT_EXECUTED, UNCERTAIN)):
            self._warn(command, target)
            wire = SKIPPED
        elif wire[0] == ERROR and not _changes_settings(command):
            wire = SKIPPED
        take(wire)

    def _warn(self, command: Command, target: UpstreamNode) -> None:
        """Log that a node has missed a change of settings."""
        if _changes_settings(command):
            self._dispatcher.engine.log.warning(
                f"'{command.name.decode()}' has not reached {target}, which is down. Repeat it "
                "when the node is back."
            )

    def fan_out(self, command: Command, argv: list[bytes]) -> tuple[Parts, Merge]:
        """Return a request for each master, with its first slot, and how to merge their replies.

        Masters that have failed are left out if the request does not need their data. Without any
        parts, one node has to report the error.
        """
        masters = self._dispatcher.masters()
        alive = [(slot, target) for slot, target in masters if not target.is_failed]
        if alive and _is_best_effort(command):
            for _, target in masters:
                if target.is_failed:
                    self._warn(command, target)
            masters = alive
        return [(slot, argv) for slot, _ in masters], self.find_merge(command, argv)

    def find_merge(self, command: Command, argv: list[bytes]) -> Merge:
        """Return the function that merges the masters' replies to a broadcast."""
        return SPECIAL_MERGES.get(command.name) or find_merge(command, concatenate)


def _is_best_effort(command: Command) -> bool:
    """Return whether a request for all masters can do without those that have failed."""
    return (command.container or command).name in BEST_EFFORT or ALL_NODES in command.spec.tips


def _changes_settings(command: Command) -> bool:
    """Return whether a broadcast changes node settings. Clients reload missing scripts."""
    tips = command.spec.tips
    is_report = "nondeterministic_output" in tips
    return ALL_NODES in tips and not is_report and not command.name.startswith(b"script|")
