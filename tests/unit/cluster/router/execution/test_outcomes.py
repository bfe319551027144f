"""How many messages a router needs to let the shards forget their transactions."""

from __future__ import annotations

from itertools import combinations
from unittest.mock import Mock

import pytest

from sentrio.cluster.router.execution.outcomes import FORGET, INTERVAL_NS, STATUS, OutcomeCleanup
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.transactions.protocol.messages import IS_COMMITTED
from sentrio.cluster.transactions.protocol.steps import Message


@pytest.mark.interpreted
def test_each_shard_forgets_its_transactions_with_one_message() -> None:
    """Each pair of shards has a transaction, so almost every reply completes some."""
    nodes = [Mock(UpstreamNode) for _ in range(4)]
    pairs = {b"tx%d" % at: pair for at, pair in enumerate(combinations(nodes, 2))}
    sent: list[tuple[Mock, list[bytes], Mock]] = []
    dispatcher = Mock(notify=lambda *arguments: sent.append(arguments))
    dispatcher.open_pool().open = lambda node: node
    cleanup = OutcomeCleanup(dispatcher)
    for txid, pair in pairs.items():
        cleanup.add(txid, [Message(0, node, 0, []) for node in pair])
    cleanup.tick(INTERVAL_NS)
    cleanup.tick(2 * INTERVAL_NS)
    assert [argv[:2] for _, argv, _ in sent] == [STATUS] * len(nodes)

    for _ in nodes:
        sent.pop(0)[2].take(None, b"*3\r\n" + b"+%b\r\n" % IS_COMMITTED.encode() * 3)
    assert cleanup.has_questions, "an idle router would not tick"
    cleanup.tick(2 * INTERVAL_NS + 1)
    assert len(sent) == len(nodes)
    for node, argv, _ in sent:
        assert argv[:2] == FORGET
        assert sorted(argv[2:]) == [txid for txid, pair in pairs.items() if node in pair]
    assert not cleanup.has_questions
