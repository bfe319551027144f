"""WATCH over shared connections (`cluster/router/sessions/`).

A client's watched keys have a name, under which the nodes keep them until the router releases it.
EXEC does not end a watch at a node, so a refused transaction can be retried like any other.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Final

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client, ClientWatch
from sentrio.cluster.router.execution.collector import ReplyCollector
from sentrio.cluster.router.execution.masters import Masters
from sentrio.cluster.router.planning.merging import take_first
from sentrio.cluster.router.upstream.request import Callback
from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.cluster.transactions.protocol.messages import WATCHED
from sentrio.cluster.transactions.protocol.steps import Execution, Round
from sentrio.node.keyspace.watches import WATCH_MEMORY
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply
from sentrio.node.protocol.slots import key_slot

UNWATCH: Final = [b"CLUSTER", b"SESSIONS", b"UNWATCH"]
UNCHANGED: Final = b":0\r\n"


class Watches:
    """Sets and releases the clients' watches at the nodes.

    ``ended`` has the names of the watches that have ended. The next tick tells the nodes.
    """

    def __init__(self, masters: Masters) -> None:
        self.ended: list[bytes] = []
        self._masters = masters
        self._dispatcher = masters.dispatcher

    def add(self, client: Client, call: Call) -> Reply:
        """Watch keys at their nodes (WATCH)."""
        session = client.session
        if session.transaction is not None:
            return None  # the engine refuses it
        watch = client.watch = client.watch or ClientWatch(self._masters.make_id())
        by_slot: dict[int, list[bytes]] = {}
        for key in call.argv[1:]:
            # Watching a key again would hide that its node has lost the first watch.
            if (session.db.index, key) not in watch.keys:
                slot = watch.keys[session.db.index, key] = key_slot(key)
                by_slot.setdefault(slot, []).append(key)
                session.watched.memory += len(key) + WATCH_MEMORY
        if not by_slot:
            return OK
        batch, index = client.add()
        collector = ReplyCollector(client, len(by_slot), take_first, partial(batch.fulfill, index))
        identity = client.make_identity(watch.name)
        for number, (slot, keys) in enumerate(by_slot.items()):
            request = self._dispatcher.make([call.argv[0], *keys], slot, True, client)
            request.identity = identity
            take = partial(collector.take, number)
            request.receiver = Callback(partial(self._confirm, client, watch, take))
            self._dispatcher.send(self._dispatcher.shared, request)
        return NO_REPLY

    def _confirm(
        self, client: Client, watch: ClientWatch, take: Callable[[bytes], None], wire: bytes
    ) -> None:
        if client.watch is not watch:
            self.ended.append(watch.name)  # the client has left, perhaps before the last tick
        take(wire)

    def end(self, client: Client) -> None:
        """End the client's watch, if it has one."""
        if client.watch is not None:
            self.ended.append(client.watch.name)
            client.watch = None

    def tick(self) -> None:
        """Release the ended watches at all nodes, since redirects may have led to any of them."""
        if self.ended:
            argv, self.ended = UNWATCH + self.ended, []
            for upstream in list(self._dispatcher.shared.upstreams.values()):
                self._dispatcher.notify(upstream, argv)


def check_watch(execution: Execution, watch: ClientWatch) -> Generator[Round, None, bool]:
    """Lock the watched keys for a transaction, and return whether none of them has changed."""
    by_shard: dict[object, list[int]] = {}
    for (_, key), slot in watch.keys.items():
        execution.lock(key_lock(key), False)
        by_shard.setdefault(execution.group(slot), []).append(slot)
    steps = [
        execution.make(WATCHED, [watch.name, b"%d" % len(slots)], slots[0], False)
        for slots in by_shard.values()
    ]
    yield from execution.run(steps)
    return all(step.reply == UNCHANGED for step in steps)
