"""Sends a request to all masters or all nodes, and merges their replies."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.cluster.mode.sharing.scope import runs_at_one_node
from sentrio.cluster.router.call import NO_SLOT, Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.execution.collector import ReplyCollector
from sentrio.cluster.router.planning.broadcasts import (
    Broadcasts,
    changes_settings,
    concerns_all_nodes,
    is_best_effort,
)
from sentrio.cluster.router.planning.merging import Merge
from sentrio.cluster.router.upstream.connector import URGENT
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import SKIPPED, UNBOUND, UNCERTAIN
from sentrio.cluster.router.upstream.identity import Identity
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.request import Callback, ChunkCallback
from sentrio.node.engine.command import READONLY, Command
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, Reply
from sentrio.node.protocol.retries import NOT_EXECUTED

NOT_SENTRIO: Final = b"-" + refusals.NOT_A_SENTRIO_NODE.partition(b"%")[0]
# Commands that also need the keys of a master that owns no slot yet.
KEY_REPORTS: Final = frozenset((b"dbsize", b"info", b"keys", b"randomkey"))


class Broadcasting:
    """Routes the requests that concern all masters or all nodes.

    ``reply_filters`` take a broadcast's arguments and merged reply, and return the client's reply.
    ``observers`` get the client, too, once its reply is queued. ``own_parts`` return what the
    router itself adds to the nodes' replies.
    """

    def __init__(self, handlers: Handlers, dispatcher: Dispatcher, broadcasts: Broadcasts) -> None:
        self.broadcasts = broadcasts
        self.observers: dict[bytes, Callable[[Client, list[bytes], bytes], None]] = {}
        self.own_parts: dict[bytes, Callable[[Client, list[bytes]], bytes]] = {}
        self.reply_filters: dict[bytes, Callable[[list[bytes], bytes], bytes]] = {}
        self._dispatcher = dispatcher
        handlers |= dict.fromkeys(broadcasts.names, self.broadcast)

    def broadcast(self, client: Client, call: Call) -> Reply:
        """Send a request to all masters that own slots, or to all nodes."""
        if client.try_fence(call, call.command.name not in URGENT):
            self._send(client, call)
        return NO_REPLY

    def _send(self, client: Client, call: Call) -> None:
        command, argv = call.command, call.argv
        is_urgent = command.name in URGENT
        parts, merge = self.broadcasts.fan_out(command, argv)
        if not parts:
            client.forward(call, NO_SLOT)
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
        slotless_nodes = dispatcher.slotless_nodes if concerns_all_nodes(command, argv) else []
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
            request.is_optional = is_best_effort(command)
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
            self.broadcasts.warn_missed(command, owner)
        take(wire)

    def _filter_slotless_reply(
        self, command: Command, target: UpstreamNode, take: Callable[[bytes], None], wire: bytes
    ) -> None:
        """Pass on the reply of a node without slots, or skip the node if it is down.

        A replica that runs Redis or Valkey is skipped, too.

        Its other errors matter only for commands that change settings, because a node that has just
        joined may not know the user yet. One whose keys are needed is never skipped.
        """
        if command.name in KEY_REPORTS and not is_best_effort(command):
            wire = UNBOUND if wire.startswith((*NOT_EXECUTED, UNCERTAIN)) else wire
        elif wire.startswith((*NOT_EXECUTED, UNCERTAIN, NOT_SENTRIO)):
            self.broadcasts.warn_missed(command, target)
            wire = SKIPPED
        elif wire[0] == ERROR and not changes_settings(command):
            wire = SKIPPED
        take(wire)


def _add_part(merge: Merge, make_part: Callable[[], bytes], parts: list[bytes]) -> bytes:
    return merge([*parts, make_part()])
