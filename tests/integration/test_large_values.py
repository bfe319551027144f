"""Values of any size cross shards, with little memory at the router and no stall at a node."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import Cluster, ServerProcess
from tests.support.clients.wire import OK, Client
from tests.support.deployments import metered
from tests.support.deployments.clusters import CACHE

MEMBERS: Final = 800_000  # of 100 bytes each
TIMEOUT_SECONDS: Final = 300.0
MAX_ROUTER_GROWTH_KB: Final = 16 * 1024
MAX_RUN_MS: Final = 100.0  # of processor time. A chunk needs a few

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Two shards. The first has the key b and a replica, and the second has a."""
    with Cluster.of([metered.COMMAND] * 3, *CACHE).with_sentinels(
        1, down_after_ms=600_000
    ) as formed:
        yield formed.form(2, {2: 0})


def read_peak_kb(server: ServerProcess) -> int:
    return int(Path(f"/proc/{server.pid}/status").read_text().partition("VmHWM:")[2].split()[0])


def list_arguments(command: str, members: list[bytes]) -> list[bytes]:
    if command == "APPEND":
        return [b"".join(members)]
    if command == "ZADD":
        return [word for member in members for word in (b"1", member)]
    return [b"*", *members] if command == "XADD" else members


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize("command", ["SADD", "RPUSH", "APPEND", "HSET", "ZADD", "XADD"])
def test_a_value_of_80_mb_is_renamed(cluster: Cluster, command: str) -> None:
    with ExitStack() as stack:
        client, *nodes = (
            stack.enter_context(Client(server, timeout=TIMEOUT_SECONDS))
            for server in (cluster.router, *cluster.nodes)
        )
        target, source, replica = nodes
        assert client("FLUSHALL") == OK
        for at in range(0, MEMBERS, 1_000):
            members = [b"%0100d" % number for number in range(at, at + 1_000)]
            source(command, "a", *list_arguments(command, members))
        digest = source("DEBUG", "DIGEST-VALUE", "a")
        peak_kb = read_peak_kb(cluster.router)
        for node in nodes:
            metered.longest_run(node)
        assert client("RENAME", "a", "b") == OK
        assert target("SET", "{b}end", 1) == OK
        assert target("WAIT", 1, 0) == 1
        runs = [metered.longest_run(node) for node in nodes]
        growth_kb = read_peak_kb(cluster.router) - peak_kb
        print(f"The router has grown by {growth_kb} kB. The longest runs: {runs}")
        assert growth_kb < MAX_ROUTER_GROWTH_KB
        assert max(runs)[0] < MAX_RUN_MS
        for node in (target, replica):
            assert node("DEBUG", "DIGEST-VALUE", "b") == digest
        assert [node("DBSIZE") for node in nodes] == [2, 0, 2]


def test_a_script_writes_80_mb_to_each_of_two_shards(cluster: Cluster) -> None:
    script = """
        local text = string.rep('x', 100000)
        for _ = 1, 800 do
            for _, key in ipairs(KEYS) do redis.call('RPUSH', key, text) end
        end
    """
    with Client(cluster.router, timeout=TIMEOUT_SECONDS) as client:
        assert client("FLUSHALL") == OK
        client("EVAL", script, 2, "a", "b")
        assert [client("LLEN", key) for key in "ab"] == [800, 800]
