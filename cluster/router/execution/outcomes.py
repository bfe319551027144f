"""Lets shards forget committed transactions, as soon as all participants have fsynced them.

The shards would find that out by asking each other, but only after a second, and with a connection
between each pair of them. A router needs two requests per shard for all its recent transactions.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.cluster.router.encoded import read_items, read_text
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.request import Callback, Receiver
from sentrio.cluster.transactions.protocol.messages import IS_COMMITTED, IS_PREPARED
from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS
from sentrio.cluster.transactions.protocol.steps import Round
from sentrio.node.protocol.replies import ERROR

STATUS: Final = [b"CLUSTER", b"TRANSACTION_STATUS"]
FORGET: Final = [b"CLUSTER", b"TRANSACTION_FORGET"]
# A question costs a shard an fsync, as a commit does. So the shards are not asked at every tick,
# but still well before they would ask each other.
INTERVAL_NS: Final = COORDINATOR_TIMEOUT_MS * 1_000_000 // 4


class _Committed:
    """A transaction of which ``missing`` participants have not confirmed a durable commit."""

    __slots__ = ("txid", "nodes", "missing")

    def __init__(self, txid: bytes, nodes: list[object]) -> None:
        self.txid = txid
        self.nodes = nodes
        self.missing = len(nodes)


class OutcomeCleanup:
    """The transactions of one router that its shards still remember.

    After any failure, a transaction is left to the shards. ``pool`` is not the pool of the running
    transactions, because the replies wait for an fsync.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.pool = dispatcher.open_pool()
        self.pool.is_recorded = False
        # What to ask each node next, with the slot that addresses its part.
        self.questions: dict[object, list[tuple[int, _Committed]]] = {}
        self._dispatcher = dispatcher
        self._asked_ns = 0

    def add(self, txid: bytes, commits: Round) -> None:
        """Note a transaction whose COMMITs have been sent."""
        committed = _Committed(txid, [message.node for message in commits])
        for message in commits:
            self.questions.setdefault(message.node, []).append((message.slot, committed))

    def tick(self, now_ns: int) -> None:
        """Ask the nodes whether their commits are durable, if that is due."""
        if not self.questions or now_ns - self._asked_ns < INTERVAL_NS:
            return
        self._asked_ns = now_ns
        questions, self.questions = self.questions, {}
        for node, asked in questions.items():
            words = [word for slot, each in asked for word in (b"%d" % slot, each.txid)]
            self._post(node, STATUS + words, Callback(partial(self._take, node, asked)))

    def _take(self, node: object, asked: list[tuple[int, _Committed]], wire: bytes) -> None:
        if wire[0] == ERROR:
            return
        durable: dict[object, list[bytes]] = {}
        for (slot, committed), item in zip(asked, read_items(wire), strict=True):
            state = read_text(item).decode()
            if state == IS_PREPARED:  # the question has overtaken the COMMIT
                self.questions.setdefault(node, []).append((slot, committed))
            elif state == IS_COMMITTED:
                committed.missing -= 1
                if not committed.missing:
                    for each in committed.nodes:
                        durable.setdefault(each, []).append(committed.txid)
        for each, txids in durable.items():
            self._post(each, FORGET + txids, None)

    def _post(self, node: object, argv: list[bytes], receiver: Receiver | None) -> None:
        assert isinstance(node, UpstreamNode)
        self._dispatcher.notify(self.pool.open(node), argv, receiver)
