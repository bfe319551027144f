"""Sends a request to all masters or all nodes, and merges their replies.

A request that counts or lists keys is repeated unless the masters' replies cover each slot once
(:mod:`..planning.coverage`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from sentrio.cluster.router.call import NO_SLOT, Call
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.encoded import read_items, write_items
from sentrio.cluster.router.execution.collector import ReplyCollector
from sentrio.cluster.router.planning.broadcasts import (
    Broadcasts,
    changes_nodes,
    concerns_all_nodes,
    is_best_effort,
)
from sentrio.cluster.router.planning.coverage import Coverage
from sentrio.cluster.router.planning.merging import Merge, Parts
from sentrio.cluster.router.sessions.unsupported import find_refusal
from sentrio.cluster.router.upstream.catalog import await_catalog
from sentrio.cluster.router.upstream.discovery import Discovery
from sentrio.cluster.router.upstream.dispatcher import RETRY_DELAY_NS, Dispatcher
from sentrio.cluster.router.upstream.errors import DISPUTED, SKIPPED, UNBOUND, UNCERTAIN
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.pool import Pool
from sentrio.cluster.router.upstream.request import Callback, ChunkCallback, Request
from sentrio.node.engine.command import READONLY, Command
from sentrio.node.engine.promises import ReplyBatch
from sentrio.node.engine.transaction import QueuedCommand
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, Reply, encode, encode_error
from sentrio.node.protocol.retries import NOT_EXECUTED

# The minimum time for retrying a broadcast whose replies do not cover each slot exactly once. After
# this time, INFO is answered with inexact counts, since INFO is needed most during faults.
MIN_TIMEOUT_NS: Final = 1_000_000_000
MASTERS_DIFFER: Final = b"-" + refusals.MASTERS_DIFFER.partition(b"%b")[0]


@dataclass(frozen=True, slots=True)
class _Broadcast:
    """A client's broadcast request, with the place of its reply (``batch``, ``index``).

    ``began_ns`` is the monotonic time of the first attempt. ``is_shared`` means that the request
    goes to only one node, which records the change in the catalog.
    """

    client: Client
    call: Call
    batch: ReplyBatch
    index: int
    began_ns: int
    is_shared: bool


class Broadcasting:
    """Routes the requests that concern all masters or all nodes.

    Other components register callbacks by command name:

    - ``reply_filters`` take the arguments and the merged reply, and return the client's reply.
    - ``relays`` then take the client, too, and involve the router's other processes.
    - ``user_filters`` take the client and the final reply, and adapt it to what the user may see.
    - ``observers`` get the client, the arguments and the merged reply, once the reply is queued.
    - ``own_parts`` return the router's own contribution, which is merged with the nodes' replies.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        discovery: Discovery,
        broadcasts: Broadcasts,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self.broadcasts = broadcasts
        self.observers: dict[bytes, Callable[[Client, list[bytes], bytes], None]] = {}
        self.own_parts: dict[bytes, Callable[[Client, list[bytes]], bytes]] = {}
        self.reply_filters: dict[bytes, Callable[[list[bytes], bytes], bytes]] = {}
        self.relays: dict[bytes, Callable[[Client, list[bytes], bytes], Awaitable[bytes]]] = {}
        self.user_filters: dict[bytes, Callable[[Client, bytes], bytes]] = {}
        self._dispatcher = dispatcher
        self._discovery = discovery
        self._start = start

    def broadcast(self, client: Client, call: Call) -> Reply:
        """Send a request to all masters that own slots, or to all nodes."""
        refusal = find_refusal(call.command, call.argv)
        if refusal is not None:
            return refusal
        if client.try_fence(call, not call.command.traits & traits.URGENT):
            is_shared = self.broadcasts.is_shared(call.command, call.argv)
            parts, merge = self.broadcasts.fan_out(call.command, call.argv, is_shared)
            if not parts:
                return client.forward(call, NO_SLOT)
            now_ns = self._dispatcher.engine.ended_ns
            self._send(_Broadcast(client, call, *client.add(), now_ns, is_shared), parts, merge)
        return NO_REPLY

    def answer_locally(self, client: Client, call: Call, reply: Reply) -> Reply:
        """Answer a request without the nodes, but with its callbacks. Return NO_REPLY."""
        wire = encode(reply, client.session.protocol)
        self._reply(_Broadcast(client, call, *client.add(), 0, False), wire)
        return NO_REPLY

    def _send(self, broadcast: _Broadcast, parts: Parts, merge: Merge) -> None:
        client, command, argv = broadcast.client, broadcast.call.command, broadcast.call.argv
        merge = self._add_own_part(client, command, argv, merge)
        dispatcher = self._dispatcher
        pool = dispatcher.control if command.traits & traits.URGENT else dispatcher.shared
        slotless_nodes = [] if broadcast.is_shared else self._list_slotless_nodes(command, argv)
        coverage = Coverage(command, argv)
        end = partial(self._end, broadcast, coverage)
        end_in_chunks = partial(self._end_in_chunks, broadcast, coverage)
        count = len(parts) + len(slotless_nodes)
        collector = ReplyCollector(client, count, merge, end, end_in_chunks)
        collector.one_success_suffices = command.spec.merge == "one_succeeded"
        is_harmless = bool(command.traits & traits.HARMLESS)
        is_retryable = is_harmless or bool(command.flags & READONLY)
        for number, (slot, _) in enumerate(parts):
            request = dispatcher.make(argv, slot, is_retryable, client)
            coverage.add(request)
            # Applications read settings when they start, and should not wait for a dead shard.
            request.any_node = is_harmless and not concerns_all_nodes(command, argv)
            request.is_optional = is_best_effort(command, argv) and not broadcast.is_shared
            take = partial(collector.take, number)
            request.receiver = ChunkCallback(
                partial(self._note_skipped, broadcast.call, slot, take),
                partial(collector.take_chunks, number),
            )
            dispatcher.send(pool, request)
        for number, target in enumerate(slotless_nodes, len(parts)):
            request = dispatcher.make(argv, 0, False, client)
            coverage.add(request)
            take = partial(collector.take, number)
            take = partial(self._filter_slotless_reply, command, argv, target, take)
            self._post(pool, request, target, take)

    def _post(
        self, pool: Pool, request: Request, target: UpstreamNode, take: Callable[[bytes], None]
    ) -> None:
        """Send a request to a node without slots."""
        request.pinned = True
        request.receiver = Callback(take)
        if target.is_failed:
            request.answer(SKIPPED)
        else:
            pool.open(target).post(request)

    def _list_slotless_nodes(self, command: Command, argv: list[bytes]) -> list[UpstreamNode]:
        """Return the nodes without slots that must also get this request.

        A command that counts or lists keys goes to the masters that are importing their first slot,
        because they may already have keys.
        """
        if command.traits & traits.ALL_KEYS:
            return self._dispatcher.slots.list_importers()
        if concerns_all_nodes(command, argv):
            return self._dispatcher.slots.slotless_nodes
        return []

    def _end(self, broadcast: _Broadcast, coverage: Coverage, wire: bytes) -> None:
        waited_ns = self._dispatcher.engine.ended_ns - broadcast.began_ns
        if wire[0] != ERROR and broadcast.is_shared:
            self._start(partial(self._reply_when_followed, broadcast, wire))
        elif wire.startswith(MASTERS_DIFFER) and waited_ns < MIN_TIMEOUT_NS:
            # Another client's CONFIG SET may not have reached all masters yet.
            self._start(partial(self._repeat_later, broadcast, max(RETRY_DELAY_NS, waited_ns // 2)))
        elif wire[0] == ERROR or self._accept(broadcast, coverage):
            self._reply(broadcast, wire)

    async def _reply_when_followed(self, broadcast: _Broadcast, wire: bytes) -> None:
        # Wait for all nodes to apply the change from the catalog of shared settings. If a node is
        # too slow, report an error only for a change of function libraries. Any other change is
        # already stored, because the node that executed it has waited for the sentinels before
        # replying.
        if (
            not await self._await_nodes()
            and broadcast.call.command.traits & traits.CHANGES_LIBRARIES
        ):
            wire = encode_error(refusals.CATALOG_UNCONFIRMED)
        self._reply(broadcast, wire)
        self._dispatcher.flush()

    def complete_settings(
        self,
        client: Client,
        settings: dict[int, QueuedCommand],
        wire: bytes,
        fulfill: Callable[[bytes], None],
    ) -> None:
        """Propagate a transaction's changes of settings to all nodes, then call ``fulfill``.

        ``settings`` maps positions in the transaction to commands, and ``wire`` is the reply to
        EXEC. Each command's callbacks in ``reply_filters`` and ``observers`` run as they do outside
        a transaction.
        """
        requests = {at: (each.command, each.argv) for at, each in settings.items()}
        shared = [at for at, request in requests.items() if self.broadcasts.is_shared(*request)]

        async def complete() -> None:
            if shared:
                await self._await_nodes()
            items = read_items(wire)
            for at, (command, argv) in requests.items():
                if at not in shared and concerns_all_nodes(command, argv) and items[at][0] != ERROR:
                    items[at] = await self._extend(client, command, argv, items[at])
            self._finish(client, requests, items, lambda replies: fulfill(write_items(replies)))
            self._dispatcher.flush()

        self._dispatcher.slots.expire_topology()
        self._start(complete)

    async def _extend(
        self, client: Client, command: Command, argv: list[bytes], wire: bytes
    ) -> bytes:
        """Send a request to the nodes without slots, and merge their replies with the masters'."""
        dispatcher = self._dispatcher
        targets = dispatcher.slots.slotless_nodes
        merge = self._add_own_part(
            client, command, argv, self.broadcasts.choose_merge(command, argv)
        )
        sender, receiver = trio.open_memory_channel[bytes](1)
        collector = ReplyCollector(client, 1 + len(targets), merge, sender.send_nowait)
        collector.take(0, wire)
        for number, target in enumerate(targets, 1):
            take = partial(collector.take, number)
            take = partial(self._filter_slotless_reply, command, argv, target, take)
            self._post(dispatcher.shared, dispatcher.make(argv, 0, False, client), target, take)
        dispatcher.flush()
        return await receiver.receive()

    def _add_own_part(
        self, client: Client, command: Command, argv: list[bytes], merge: Merge
    ) -> Merge:
        make_part = self.own_parts.get(command.name)
        if make_part is None:
            return merge
        return lambda parts: merge([*parts, make_part(client, argv)])

    async def _await_nodes(self) -> bool:
        """Wait for the nodes to apply the shared settings. Return whether all did so in time."""
        lagging = await await_catalog(self._discovery, self._dispatcher.slots.list_nodes())
        if lagging:
            self._dispatcher.engine.log.warning(
                f"A change has not reached {', '.join(map(str, lagging))} in time. Check that they "
                "reach their sync-sentinels."
            )
        return not lagging

    def _reply(self, broadcast: _Broadcast, wire: bytes) -> None:
        command, argv = broadcast.call.command, broadcast.call.argv
        if changes_nodes(command, argv):
            self._dispatcher.slots.expire_topology()
        fulfill = partial(broadcast.batch.fulfill, broadcast.index)
        self._finish(broadcast.client, {0: (command, argv)}, [wire], lambda items: fulfill(*items))

    def _finish(
        self,
        client: Client,
        requests: dict[int, tuple[Command, list[bytes]]],
        merged: list[bytes],
        fulfill: Callable[[list[bytes]], None],
    ) -> None:
        """Run the callbacks of ``requests``, whose keys are positions in the replies ``merged``."""
        replies = list(merged)
        for at, (command, argv) in requests.items():
            if command.name in self.reply_filters:
                replies[at] = self.reply_filters[command.name](argv, merged[at])

        def reply() -> None:
            for at, (command, _) in requests.items():
                if command.name in self.user_filters:
                    replies[at] = self.user_filters[command.name](client, replies[at])
            fulfill(replies)
            for at, (command, argv) in requests.items():
                if command.name in self.observers:
                    self.observers[command.name](client, argv, merged[at])

        async def relay() -> None:
            for at, (command, argv) in requests.items():
                if command.name in self.relays:
                    replies[at] = await self.relays[command.name](client, argv, replies[at])
            reply()
            self._dispatcher.flush()

        if any(command.name in self.relays for command, _ in requests.values()):
            self._start(relay)
        else:
            reply()

    def _end_in_chunks(
        self, broadcast: _Broadcast, coverage: Coverage, chunks: list[bytes]
    ) -> None:
        if self._accept(broadcast, coverage):
            broadcast.batch.fulfill_chunks(broadcast.index, chunks)

    def _accept(self, broadcast: _Broadcast, coverage: Coverage) -> bool:
        """Return whether the client gets the merged reply. If not, repeat or fail its request.

        The reply is accepted if the nodes' replies cover each slot exactly once. A best-effort
        command also accepts an inexact reply after MIN_TIMEOUT_NS, or while a master has failed.
        """
        if coverage.is_exact():
            return True
        dispatcher = self._dispatcher
        waited_ns = dispatcher.engine.ended_ns - broadcast.began_ns
        if is_best_effort(broadcast.call.command, broadcast.call.argv):
            if waited_ns > MIN_TIMEOUT_NS or any(
                node.is_failed for _, node in dispatcher.slots.masters()
            ):
                return True
        elif waited_ns > max(dispatcher.timeout_ns, MIN_TIMEOUT_NS):
            broadcast.batch.fulfill(broadcast.index, DISPUTED)
            return False
        self._start(partial(self._repeat_later, broadcast, max(RETRY_DELAY_NS, waited_ns // 2)))
        return False

    async def _repeat_later(self, broadcast: _Broadcast, delay_ns: int) -> None:
        await trio.sleep(delay_ns / 1e9)
        self._dispatcher.slots.refresh(
            partial(self._repeat, broadcast)
        )  # a new master may have appeared

    def _repeat(self, broadcast: _Broadcast) -> None:
        parts, merge = self.broadcasts.fan_out(broadcast.call.command, broadcast.call.argv, False)
        if parts and not broadcast.client.connection.closed:
            self._send(broadcast, parts, merge)
        else:
            broadcast.batch.fulfill(broadcast.index, UNBOUND)

    def _note_skipped(
        self, call: Call, slot: int, take: Callable[[bytes], None], wire: bytes
    ) -> None:
        """Pass on a master's reply, with a warning if the master was skipped as failed."""
        owner = self._dispatcher.slots.owners[slot]
        if wire == SKIPPED and owner is not None:
            self.broadcasts.warn_missed(call.command, call.argv, owner)
        take(wire)

    def _filter_slotless_reply(
        self,
        command: Command,
        argv: list[bytes],
        target: UpstreamNode,
        take: Callable[[bytes], None],
        wire: bytes,
    ) -> None:
        """Pass on the reply of a node without slots, or skip the node if it is down.

        Other errors are passed on only for commands that change the node, because a node that has
        just joined may not know the user yet. A master that is importing its first slot is never
        skipped if the command must count or list all keys.
        """
        if command.traits & traits.ALL_KEYS and not is_best_effort(command, argv):
            wire = UNBOUND if wire.startswith((*NOT_EXECUTED, UNCERTAIN)) else wire
        elif wire == SKIPPED or wire.startswith((*NOT_EXECUTED, UNCERTAIN)):
            self.broadcasts.warn_missed(command, argv, target)
            wire = SKIPPED
        elif wire[0] == ERROR and not changes_nodes(command, argv):
            wire = SKIPPED
        take(wire)
