"""Sends a request to all masters or all nodes, and merges their replies.

Which requests are broadcast, and how replies are merged, follows from the command's tips, which
COMMAND shows: ``request_policy`` and ``response_policy``.

The nodes pass changes of settings on to each other (`cluster/mode/sharing/`), so one that is down
misses nothing. Those changes that must run only once go to just one node.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.cluster.mode.sharing.scope import CONFIRMED, runs_at_one_node
from sentrio.cluster.router import reports
from sentrio.cluster.router.dispatcher import SKIPPED, UNBOUND, UNCERTAIN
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
    merge_max,
    merge_min,
    merge_patterns,
    merge_subscribers,
    merge_union,
    take_first,
)
from sentrio.cluster.router.upstream import (
    NOT_EXECUTED,
    Callback,
    ChunkCallback,
    Identity,
    UpstreamNode,
)
from sentrio.node.engine.command import READONLY, Command
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, Reply

NOT_SENTRIO: Final = b"-" + refusals.NOT_A_SENTRIO_NODE.partition(b"%")[0]
ALL_NODES: Final = "request_policy:all_nodes"
ALL_SHARDS: Final = "request_policy:all_shards"
# Broadcast commands that masters accept even while a script is running.
URGENT: Final = frozenset((b"script|kill", b"function|kill", b"function|stats"))
# Commands for all masters that are not about their data, so that failed ones can be left out.
BEST_EFFORT: Final = frozenset((b"info", b"pubsub", b"script"))
# Commands that also need the keys of a master that owns no slot yet.
KEY_REPORTS: Final = frozenset((b"dbsize", b"info", b"keys", b"randomkey"))
# Settings of each node, although the tips do not say so.
NODE_SETTINGS: Final = frozenset((b"acl|load", b"config|resetstat", b"config|rewrite"))
# Reports about the clients' requests. Those of replicas would repeat their masters' writes.
MASTER_REPORTS: Final = frozenset(
    (
        *(b"acl|log", b"commandlog|get", b"commandlog|len", b"slowlog|get", b"slowlog|len"),
        *(b"latency|doctor", b"latency|graph", b"latency|histogram", b"latency|history"),
        b"latency|latest",
    )
)
TEXT_REPORTS: Final = frozenset(
    (b"latency|doctor", b"latency|graph", b"memory|doctor", b"memory|malloc-stats")
)
# Commands whose tips do not say how to merge their replies, or not for one server.
SPECIAL_MERGES: Final[dict[bytes, Merge]] = {
    b"randomkey": choose_any,
    b"pubsub|channels": merge_union,
    b"pubsub|shardchannels": merge_union,
    b"pubsub|numsub": merge_subscribers,
    b"pubsub|shardnumsub": merge_counts,
    b"pubsub|numpat": merge_patterns,
    b"acl|deluser": merge_max,
    b"function|stats": reports.merge_function_stats,
    b"latency|histogram": reports.merge_latency_histogram,
    b"latency|history": reports.merge_latency_history,
    b"latency|latest": reports.merge_latency_latest,
    b"latency|reset": merge_max,
    b"memory|stats": reports.merge_memory_stats,
    b"lastsave": merge_min,
    **dict.fromkeys((b"save", b"bgrewriteaof", *NODE_SETTINGS), take_first),
}
# The same, where the result depends on the request's arguments.
ARGUMENT_MERGES: Final[dict[bytes, Callable[[list[bytes], list[bytes]], bytes]]] = {
    b"acl|log": reports.merge_acl_log,
    b"commandlog|get": reports.merge_slow_log,
    b"slowlog|get": reports.merge_slow_log,
}


class Broadcasting:
    """Routes the requests that concern all masters or all nodes.

    ``reply_filters`` take a broadcast's arguments and merged reply, and return the client's reply.
    ``observers`` get the client, too, once its reply is queued. ``own_parts`` return what the
    router itself adds to the nodes' replies.
    """

    def __init__(self, guard: RouterGuard) -> None:
        self.observers: dict[bytes, Callable[[Client, list[bytes], bytes], None]] = {}
        self.own_parts: dict[bytes, Callable[[Client, list[bytes]], bytes]] = {}
        self.reply_filters: dict[bytes, Callable[[list[bytes], bytes], bytes]] = {}
        self._guard = guard
        self._dispatcher = guard.dispatcher
        guard.handlers |= dict.fromkeys([*SPECIAL_MERGES, *ARGUMENT_MERGES], self.broadcast)

    def is_broadcast(self, command: Command) -> bool:
        """Return whether a command needs all masters."""
        if command.name in self._guard.local:
            return False
        if command.name in SPECIAL_MERGES or command.name in ARGUMENT_MERGES:
            return True
        return ALL_SHARDS in command.spec.tips or ALL_NODES in command.spec.tips

    def broadcast(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Send a request to all masters that own slots, or to all nodes."""
        if self._guard.fence(client, command, argv, command.name not in URGENT):
            self._send(client, command, argv)
        return NO_REPLY

    def _send(self, client: Client, command: Command, argv: list[bytes]) -> None:
        is_urgent = command.name in URGENT
        parts, merge = self.fan_out(command, argv)
        if not parts:
            self._guard.forward(client, command, argv, NO_SLOT)
            return
        if command.name in self.own_parts:
            merge = partial(_add_part, merge, partial(self.own_parts[command.name], client, argv))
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
            if command.name in self.observers:
                self.observers[command.name](client, argv, wire)

        tips = command.spec.tips
        slotless_nodes = dispatcher.slotless_nodes if _concerns_all_nodes(command, argv) else []
        if command.name in KEY_REPORTS:
            slotless_nodes = dispatcher.list_importers()
        if runs_at_one_node(command, argv):
            slotless_nodes = []
        collector = ReplyCollector(client, len(parts) + len(slotless_nodes), merge, end)
        collector.one_success_suffices = (
            "response_policy:one_succeeded" in tips or command.name == b"latency|graph"
        )
        if command.name == b"keys":
            collector.on_chunks = partial(batch.fulfill_chunks, index)
        for number, (slot, _) in enumerate(parts):
            request = dispatcher.make(argv, slot, bool(command.flags & READONLY), client)
            request.is_optional = _is_best_effort(command)
            take = partial(collector.take, number)
            request.receiver = ChunkCallback(
                partial(self._note_skipped, command, slot, take),
                partial(collector.take_chunks, number),
            )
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

        A replica that runs Redis or Valkey is skipped, too.

        Its other errors matter only for commands that change settings, because a node that has just
        joined may not know the user yet. One whose keys are needed is never skipped.
        """
        if command.name in KEY_REPORTS and not _is_best_effort(command):
            wire = UNBOUND if wire.startswith((*NOT_EXECUTED, UNCERTAIN)) else wire
        elif wire.startswith((*NOT_EXECUTED, UNCERTAIN, NOT_SENTRIO)):
            self._warn(command, target)
            wire = SKIPPED
        elif wire[0] == ERROR and not _changes_settings(command):
            wire = SKIPPED
        take(wire)

    def _warn(self, command: Command, target: UpstreamNode) -> None:
        """Log that a node has missed a change of settings."""
        is_shared = command.name in (b"config|set", *CONFIRMED)
        if _changes_settings(command) and not is_shared:
            self._dispatcher.engine.log.warning(
                f"'{command.name.decode()}' has not reached {target}, which is down or does not "
                "run Sentrio. Repeat it at that node."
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
        if runs_at_one_node(command, argv):
            masters.sort(key=lambda each: self._dispatcher.find_live_slot(each[0]) != each[0])
            del masters[1:]
        return [(slot, argv) for slot, _ in masters], self.find_merge(command, argv)

    def find_merge(self, command: Command, argv: list[bytes]) -> Merge:
        """Return the function that merges the masters' replies to a broadcast."""
        masters = [target for _, target in self._dispatcher.masters() if not target.is_failed]
        if command.name == b"info":
            hosts = [target.host for target in masters + self._dispatcher.list_importers()]
            return partial(merge_info, self._dispatcher.engine, argv, hosts)
        if command.name in TEXT_REPORTS:
            return partial(reports.merge_texts, list(map(str, masters)))
        if command.name in ARGUMENT_MERGES:
            return partial(ARGUMENT_MERGES[command.name], argv)
        if command.name == b"debug" and argv[1].lower() == b"digest":
            return reports.merge_digests
        return SPECIAL_MERGES.get(command.name) or find_merge(command, concatenate)


def _add_part(merge: Merge, make_part: Callable[[], bytes], parts: list[bytes]) -> bytes:
    return merge([*parts, make_part()])


def _concerns_all_nodes(command: Command, argv: list[bytes]) -> bool:
    """Return whether a broadcast also goes to replicas, and to masters without slots."""
    if command.name in MASTER_REPORTS:
        return command.name == b"acl|log" and argv[-1].lower() == b"reset"
    return ALL_NODES in command.spec.tips or command.name in NODE_SETTINGS


def _is_best_effort(command: Command) -> bool:
    """Return whether a request for all masters can do without those that have failed."""
    if command.name in NODE_SETTINGS or command.name in MASTER_REPORTS:
        return True
    return (command.container or command).name in BEST_EFFORT or ALL_NODES in command.spec.tips


def _changes_settings(command: Command) -> bool:
    """Return whether a broadcast changes node settings. Clients reload missing scripts."""
    if command.name in NODE_SETTINGS:
        return True
    tips = command.spec.tips
    is_report = "nondeterministic_output" in tips
    return ALL_NODES in tips and not is_report and not command.name.startswith(b"script|")
