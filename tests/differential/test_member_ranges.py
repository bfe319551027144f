"""Ranges of members in sorted sets whose scores differ.

Redis documents no result, but a listpack always has the same one. In a skiplist it depends on
random numbers, unless the range is open at the end where the walk begins, or members and scores
ascend together.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest

from sentrio.testing import ServerProcess
from tests.differential.pair import Argv, Pair

NAMES = [b"", b"a", b"aa", b"b", b"c", b"ca", b"d", b"e", b"\xff"]
KEY = b"z"


def draw_bound(rng: Random, names: list[bytes], open_end: bytes) -> bytes:
    """Return an end of a range of members."""
    return rng.choice([open_end, b"[" + rng.choice(names), b"(" + rng.choice(names)])


def draw_request(rng: Random, low: bytes, high: bytes, reverse: bool) -> Argv:
    """Return a command that reads, stores or removes the range."""
    limit = [b"LIMIT", b"%d" % rng.randrange(-1, 5), b"%d" % rng.randrange(-1, 5)]
    options = limit if rng.random() < 0.5 else []
    if reverse:
        return rng.choice(
            [
                [b"ZREVRANGEBYLEX", KEY, high, low, *options],
                [b"ZRANGE", KEY, high, low, b"BYLEX", b"REV", *options],
                [b"ZRANGESTORE", b"other", KEY, high, low, b"BYLEX", b"REV", *options],
            ]
        )
    return rng.choice(
        [
            [b"ZRANGEBYLEX", KEY, low, high, *options],
            [b"ZRANGE", KEY, low, high, b"BYLEX", *options],
            [b"ZRANGESTORE", b"other", KEY, low, high, b"BYLEX", *options],
            [b"ZREMRANGEBYLEX", KEY, low, high],
        ]
    )


def in_listpack(rng: Random) -> list[Argv]:
    """Return requests for a few members with any scores."""
    members = rng.sample(NAMES, rng.randrange(1, len(NAMES)))
    low, high = draw_bound(rng, NAMES, b"-"), draw_bound(rng, NAMES, b"+")
    if rng.random() < 0.1:
        low, high = high, low
    return [
        [b"ZADD", KEY, *(word for name in members for word in (b"%d" % rng.randrange(4), name))],
        [b"ZLEXCOUNT", KEY, low, high],
        draw_request(rng, low, high, rng.random() < 0.5),
    ]


def in_skiplist(rng: Random) -> list[Argv]:
    """Return requests for many members with any scores. The walk begins at an open end."""
    names = [b"%02x" % number for number in range(200)]
    reverse = rng.random() < 0.5
    low = b"-" if not reverse else draw_bound(rng, names, b"-")
    high = b"+" if reverse else draw_bound(rng, names, b"+")
    scores = [b"%d" % rng.choice([0, 0, 0, rng.randrange(4)]) for _ in names]
    return [
        [b"ZADD", KEY, *(word for pair in zip(scores, names, strict=True) for word in pair)],
        [b"ZLEXCOUNT", KEY, b"-", b"+"],
        draw_request(rng, low, high, reverse),
    ]


def ascending(rng: Random) -> list[Argv]:
    """Return requests for many members that have the same order as their scores."""
    names = [b"%03d" % number for number in range(300)]
    low, high = draw_bound(rng, names, b"-"), draw_bound(rng, names, b"+")
    return [
        [
            b"ZADD",
            KEY,
            *(word for i, name in enumerate(names) for word in (b"%d" % (i // 3), name)),
        ],
        [b"ZLEXCOUNT", KEY, low, high],
        draw_request(rng, low, high, rng.random() < 0.5),
    ]


@pytest.mark.long_except("in_listpack")
@pytest.mark.parametrize("make", [in_listpack, in_skiplist, ascending])
def test_ranges_where_scores_differ(
    node: ServerProcess, oracle: ServerProcess, make: Callable[[Random], list[Argv]]
) -> None:
    rng = Random(1)
    pair = Pair.connect(node, oracle, 2)
    requests: list[Argv] = []
    for _ in range(2000 if make is in_listpack else 300):
        requests += [[b"DEL", KEY, b"other"], *make(rng)]
        requests += [[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"] for key in (KEY, b"other")]
    ours = pair.ours.pipeline(requests)
    theirs = pair.theirs.pipeline(requests)
    for at, (mine, real) in enumerate(zip(ours, theirs, strict=True)):
        assert mine == real, requests[at - at % 6 : at + 1]
    pair.close()
