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
from sentrio.cluster.transactions.protocol.messages import IS_COMMITTED, IS_COMMITTING, IS_PREPARED
from sentrio.cluster.transactions.protocol.participant import COORDINATOR_TIMEOUT_MS
from sentrio.cluster.transactions.protocol.steps import Round
from sentrio.node.protocol.replies import ERROR

STATUS: Final = [b"CLUSTER", b"TRANSACTION_STATUS"]
FORGET: Final = [b"CLUSTER", b"TRANSACTION_FORGET"]
# A question costs a shard an fsync, unless a later transaction has asked for one. So a commit is
# left alone for one interval, which is still well before the shards would ask each other.
INTERVAL_NS: Final = COORDINATOR_TIMEOUT_MS * 1_000_000 // 4
# How often one transaction's questions are repeated for shards that are still syncing.
MAX_REPETITIONS: Final = 16


class _Committed:
    """A transaction of which ``missing`` participants have not confirmed a durable commit."""

    __slots__ = ("txid", "nodes", "missing", "repetitions")

    def __init__(self, txid: bytes, nodes: list[object]) -> None:
        self.txid = txid
        self.nodes = nodes
        self.missing = len(nodes)
        self.repetitions = 0


class OutcomeCleanup:
    """The transactions of one router that its shards still remember.

    After any failure, a transaction is left to the shards. ``pool`` is not the pool of the running
    transactions, because the replies wait for an fsync.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.pool = dispatcher.open_pool()
        self.pool.is_recorded = False
        # What to ask each node next, and in the interval after that, with the slot of its part.
        self._due: dict[object, list[tuple[int, _Committed]]] = {}
        self._recent: dict[object, list[tuple[int, _Committed]]] = {}
        # What each node may forget. Sending that after each reply would take a message for each
        # pair of nodes.
        self._durable: dict[object, list[bytes]] = {}
        self._dispatcher = dispatcher
        self._asked_ns = 0

    @property
    def has_questions(self) -> bool:
        """Whether :meth:`tick` has anything to do."""
        return len(self._due) > 0 or len(self._recent) > 0 or len(self._durable) > 0

    def add(self, txid: bytes, commits: Round) -> None:
        """Note a transaction whose COMMITs have been sent."""
        committed = _Committed(txid, [message.node for message in commits])
        for message in commits:
            self._recent.setdefault(message.node, []).append((message.slot, committed))

    def tick(self, now_ns: int) -> None:
        """Pass on the last answers, and ask whether more commits are durable, if that is due."""
        while self._durable:
            node, txids = self._durable.popitem()
            self._post(node, FORGET + txids, None)
        if not self.has_questions or now_ns - self._asked_ns < INTERVAL_NS:
            return
        self._asked_ns = now_ns
        questions, self._due, self._recent = self._due, self._recent, {}
        for node, asked in questions.items():
            words = [word for slot, each in asked for word in (b"%d" % slot, each.txid)]
            self._post(node, STATUS + words, Callback(partial(self._take, node, asked)))

    def _take(self, node: object, asked: list[tuple[int, _Committed]], wire: bytes) -> None:
        if wire[0] == ERROR:
            return
        for (slot, committed), item in zip(asked, read_items(wire), strict=True):
            state = read_text(item).decode()
            if state == IS_PREPARED:  # the question has overtaken the COMMIT
                self._due.setdefault(node, []).append((slot, committed))
            elif state == IS_COMMITTING and committed.repetitions < MAX_REPETITIONS:
                committed.repetitions += 1
                self._due.setdefault(node, []).append((slot, committed))
            elif state == IS_COMMITTED:
                committed.missing -= 1
                if not committed.missing:
                    for each in committed.nodes:
                        self._durable.setdefault(each, []).append(committed.txid)

    def _post(self, node: object, argv: list[bytes], receiver: Receiver | None) -> None:
        assert isinstance(node, UpstreamNode)
        self._dispatcher.notify(self.pool.open(node), argv, receiver)
