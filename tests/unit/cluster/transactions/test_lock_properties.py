"""The lock table against a model that compares every pair of locks, for operations from seeds."""

from itertools import product
from random import Random

import pytest

from sentrio.cluster.protocol.slots import slot_tag
from sentrio.cluster.transactions.protocol.locks import (
    FILTER_BITS,
    WHOLE_SHARD,
    LockTable,
    key_lock,
)
from sentrio.node.protocol.slots import key_slot

# Two of the slots share a bit of the filter.
SLOTS = (0, 1, 1 + FILTER_BITS, 16383)
KEYS = [b"{%b}%d" % (slot_tag(slot), number) for slot in SLOTS for number in range(2)]
# The keys that each lock covers.
COVERED = {
    WHOLE_SHARD: set(KEYS),
    **{slot: {key for key in KEYS if key_slot(key) == slot} for slot in SLOTS},
    **{key_lock(key): {key} for key in KEYS},
}


def conflict(one, other):
    return any(
        (one[first] or other[second]) and COVERED[first] & COVERED[second]
        for first, second in product(one, other)
    )


def draw_locks(draw):
    return {lock: draw.random() < 0.5 for lock in draw.sample([*COVERED], draw.randint(1, 2))}


def check_queries(table, held):
    for key, is_exclusive in product(KEYS, (False, True)):
        wanted = {key_lock(key): is_exclusive}
        holders = {txid for txid, locks in held.items() if conflict(locks, wanted)}
        assert table.find_key_holder(key, is_exclusive) in (holders or {b""})
    locked = {key for locks in held.values() for lock in locks for key in COVERED[lock]}
    for slot in SLOTS:
        assert table.is_any_held(1 << slot) == bool(locked & COVERED[slot])
    assert table.has_holders() == bool(held)
    assert table.is_shard_exclusive() == any(each.get(WHOLE_SHARD) for each in held.values())


@pytest.mark.parametrize("seed", range(20))
def test_locks_are_granted_exactly_if_no_holder_and_no_earlier_waiter_conflicts(seed):
    draw, table = Random(seed), LockTable()
    held, waiting = {}, {}
    tickets = draw.sample(range(1, 1000), 150)

    def is_free(txid, locks):
        ticket = waiting[txid][0] if txid in waiting else float("inf")
        earlier = [each for at, each in waiting.values() if at < ticket and txid not in held]
        others = [each for name, each in held.items() if name != txid]
        return not any(conflict(each, locks) for each in others + earlier)

    for ticket in tickets:
        txid = b"%d" % draw.randrange(5)
        locks = waiting[txid][1] if txid in waiting else draw_locks(draw)
        if draw.random() < 0.35:
            table.release(txid)
            held.pop(txid, None)
            waiting.pop(txid, None)
        elif is_free(txid, locks):
            assert table.acquire(txid, locks)
            waiting.pop(txid, None)
            old = held.get(txid, {})
            held[txid] = old | {lock: mode or old.get(lock, False) for lock, mode in locks.items()}
        else:
            assert not table.acquire(txid, locks)
            if txid not in held and txid not in waiting:
                table.enqueue(txid, locks, ticket)
                waiting[txid] = ticket, locks
        table.grant()
        for name, (_, wanted) in waiting.items():
            assert table.waiting[name].is_granted or not is_free(name, wanted)
        table.check()
        check_queries(table, held)
