"""What a shard remembers of expired keys, which an older transaction must not lock."""

from __future__ import annotations

from contextlib import closing

from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.cluster.transactions.shard.expirations import Expirations
from tests.support.engine.inprocess import LocalServer


def test_the_time_of_a_slow_transaction_is_not_a_clock_that_was_set_back() -> None:
    with closing(LocalServer()) as server:
        keyspace, locks = server.engine.keyspace, {key_lock(b"key"): True}
        expirations = Expirations(keyspace)
        expirations.deleted_automatically(keyspace.databases[0], [b"DEL", b"key"])
        keyspace.now -= 1000
        assert expirations.has_any_after(locks, keyspace.now)
        expirations.follow_clock()
        assert not expirations.has_any_after(locks, keyspace.now)
