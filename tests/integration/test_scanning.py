"""SCAN's guarantee: it returns all elements that exist from the start to the end of an iteration.

Between two calls, the test adds or removes other elements, so that the tables grow and shrink
several times during one iteration.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from sentrio.testing import ServerProcess
from tests.support.clients.wire import Client, Reply

# More than a hash keeps in one listpack, which a call returns whole.
STABLE = 700
MAX_OTHERS = 20_000
LIMIT_OF_CALLS = 100_000


@dataclass(frozen=True)
class Collection:
    """How to add, remove and scan elements; `key` is empty for the keyspace itself."""

    scan: str
    add: Callable[[Client, list[str]], Reply]
    remove: Callable[[Client, list[str]], Reply]
    pairs: bool = False
    key: str = ""


COLLECTIONS = [
    Collection(
        "SCAN",
        lambda client, names: client("MSET", *[w for name in names for w in (name, "v")]),
        lambda client, names: client("DEL", *names),
    ),
    Collection(
        "SSCAN",
        lambda client, names: client("SADD", "set", *names),
        lambda client, names: client("SREM", "set", *names),
        key="set",
    ),
    Collection(
        "HSCAN",
        lambda client, names: client("HSET", "hash", *[w for name in names for w in (name, "v")]),
        lambda client, names: client("HDEL", "hash", *names),
        pairs=True,
        key="hash",
    ),
    Collection(
        "ZSCAN",
        lambda client, names: client("ZADD", "zset", *[w for name in names for w in (1, name)]),
        lambda client, names: client("ZREM", "zset", *names),
        pairs=True,
        key="zset",
    ),
]


@pytest.mark.long_except("*-0")
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("collection", COLLECTIONS, ids=lambda each: each.scan)
def test_scan_returns_all_stable_elements_despite_changes(
    node: ServerProcess, collection: Collection, seed: int
) -> None:
    chance = random.Random(f"{collection.scan} {seed}")
    stable = {f"stable:{n}" for n in range(STABLE)}
    key = [collection.key] if collection.key else []
    with Client(node) as client:
        collection.add(client, sorted(stable))
        others = 0
        growing = True
        found: set[str] = set()
        cursor = b"0"
        for call in range(LIMIT_OF_CALLS):
            count = chance.choice([1, 5, 10, 100])
            reply = client(collection.scan, *key, cursor, "COUNT", count)
            assert isinstance(reply, list)
            cursor, items = reply  # type: ignore[assignment]
            assert isinstance(items, list)
            names = items[::2] if collection.pairs else items
            assert len(names) <= 10 * count + 100, "a call returned far more than COUNT elements"
            found.update(name.decode() for name in names if isinstance(name, bytes))
            if cursor == b"0":
                break
            # Grow about as fast as the scan proceeds. The iteration ends only if the growth does.
            step = chance.randint(1, 40) * count
            if growing and others < MAX_OTHERS and call < 500:
                collection.add(client, [f"other:{n}" for n in range(others, others + step)])
                others += step
            elif others:
                first = max(others - 3 * step, 0)
                collection.remove(client, [f"other:{n}" for n in range(first, others)])
                others = first
            if chance.random() < 0.1:
                growing = not growing
        assert cursor == b"0", "the iteration did not end"
        assert stable <= found
