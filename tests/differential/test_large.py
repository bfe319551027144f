"""Long random runs on large lists and hashes: replies and data must match the real server's."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator

import pytest

from sentrio.testing import ServerProcess
from tests.differential.pair import Argv, Pair, as_multiset, as_pairs, compare, plain
from tests.support.samples.large_requests import hash_request, list_request

ROUNDS = 20
BATCH = 100


UNORDERED = {b"HKEYS": as_multiset, b"HVALS": as_multiset, b"HGETALL": as_pairs}


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def pair(
    node: ServerProcess, oracle: ServerProcess, request: pytest.FixtureRequest
) -> Iterator[Pair]:
    """Connections to both servers, which are empty."""
    pair = Pair.connect(node, oracle, request.param)
    yield pair
    pair.close()


@pytest.mark.parametrize("make", [list_request, hash_request])
@pytest.mark.parametrize("seed", range(3))
def test_large(pair: Pair, make: Callable[[random.Random], Argv], seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(ROUNDS):
        requests = [make(rng) for _ in range(BATCH)]
        ours = pair.ours.pipeline(requests)
        theirs = pair.theirs.pipeline(requests)
        for argv, mine, real in zip(requests, ours, theirs, strict=True):
            if mine != real:
                pair.note(argv, mine, real)
                compare(pair, mine, real, UNORDERED.get(argv[0], plain))
        pair.compare_data()
