"""Several clients of a router get the replies, pushes and data that one Redis 8.8 gives them.

Some block, track, watch or subscribe, while others send pipelines, transactions and scripts. Only
the differences in `docs/reference/router.md` are allowed. A seed determines all requests.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Final

import pytest

from sentrio.testing import RouterProcess, ServerProcess, wait_until
from tests.conftest import require_newest
from tests.differential.pair import Pair
from tests.differential.several_clients.requests import MULTI_KEY
from tests.differential.several_clients.turns import ClientTurns
from tests.plugins.suites import long
from tests.support.deployments.clusters import make_managed_cluster
from tests.support.deployments.servers import node_command

DIRECTIVES: Final = ("--enable-debug-command", "yes", "--notify-keyspace-events", "KA")
FIRST_SEED: Final = int(os.environ.get("FIRST_SEED", "0"))
SEEDS_IN_CI: Final = (4, 9, 14, 18)
SEEDS: Final = [n if n in SEEDS_IN_CI else long(n) for n in range(FIRST_SEED, FIRST_SEED + 72)]
TURNS: Final = 50

Connect = Callable[[str, int], Pair]


@pytest.fixture(scope="module")
def router() -> Iterator[ServerProcess]:
    """Provide a router to three shards, of the same build as the nodes."""
    command = [*node_command()[:-1], "router"]
    # A slot move would fail watches, and workers do not order each other's subscriptions.
    directives = ("--router-colocation", "no", "--router-workers", "1")
    with (
        make_managed_cluster(3, *DIRECTIVES, "--cluster-databases", "16") as cluster,
        RouterProcess(cluster.form(3).nodes, *directives, command=command) as process,
    ):
        yield process


@pytest.fixture(scope="module")
def redis() -> Iterator[ServerProcess]:
    with ServerProcess(require_newest(), *DIRECTIVES, name="newest") as process:
        yield process


@pytest.fixture
def connect(router: ServerProcess, redis: ServerProcess) -> Iterator[Connect]:
    transcript: list[str] = []
    wait_until(lambda: not router.call("PUBSUB", "CHANNELS"), "the end of the last seed's clients")
    with ExitStack() as stack:

        def open_pair(name: str, protocol: int) -> Pair:
            pair = Pair.connect(router, redis, protocol, transcript, name)
            return stack.enter_context(closing(pair))

        yield open_pair


@pytest.mark.parametrize("seed", SEEDS)
def test_several_clients_see_one_redis(connect: Connect, seed: int) -> None:
    ClientTurns(seed, connect).play(TURNS)


@pytest.mark.long_except("sinterstore")
@pytest.mark.parametrize("name", MULTI_KEY)
def test_the_sizes_of_values_change_no_result(connect: Connect, name: str) -> None:
    ClientTurns(FIRST_SEED + sum(name.encode()), connect).vary_sizes(name)
