"""A small request cannot make a server buffer far more than the clients' limits allow."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.protocol import refusals
from sentrio.testing import Cluster, RouterProcess, ServerProcess, wait_until
from tests.support.clients.wire import OK, Client, Error, call, encode, info
from tests.support.deployments.clusters import make_managed_cluster

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads the peak from /proc")

LIMITS: Final = (
    *("--client-output-buffer-limit", "normal 16mb 0 0"),
    *("--maxmemory-clients", "32mb", "--client-query-buffer-limit", "16mb"),
)
VALUE: Final = b"x" * 500_000
COUNT: Final = 600  # so many values take 300 MB
MAX_GROWTH_MB: Final = 80
LINK_MB: Final = 128  # what a node may buffer for a router, however low the clients' limits are
REPEAT: Final = (
    "local v = redis.call('GET', KEYS[1]) redis.call('GET', KEYS[2]) "
    "local t = {} for i = 1, ARGV[1] do t[i] = v end return t"
)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Two masters. The key b belongs to the first one, and a to the second."""
    with make_managed_cluster(2, *LIMITS) as formed:
        yield formed.form(2)


@pytest.fixture(scope="module")
def router(cluster: Cluster) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes, *LIMITS) as running, Client(running) as client:
        assert client("MSET", "a", VALUE, "b", VALUE) == OK
        assert client("FT.CREATE", "i", "PREFIX", 1, "{a}", "SCHEMA", "t", "TAG") == OK
        yield running


def read_megabytes(server: ServerProcess, field: str) -> int:
    found = re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())
    assert found is not None
    return int(found[1]) // 1024


def read_field(server: ServerProcess, name: str) -> str:
    with Client(server) as client:
        return info(client)[name]


@contextmanager
def stays_small(*servers: ServerProcess, allowed_mb: int = 0) -> Iterator[None]:
    for server in servers:
        Path(f"/proc/{server.pid}/clear_refs").write_text("5")  # resets the peak
    before = [read_megabytes(server, "VmRSS") for server in servers]
    yield
    peaks = [read_megabytes(server, "VmHWM") for server in servers]
    growth = max(peak - size for peak, size in zip(peaks, before, strict=True))
    assert growth < MAX_GROWTH_MB + allowed_mb


@pytest.mark.parametrize("second", ["a", "b"], ids=["at a node", "at the router"])
def test_a_script_that_repeats_a_value(
    cluster: Cluster, router: RouterProcess, second: str
) -> None:
    with Client(router) as client, stays_small(cluster[1], router):
        reply = client("EVAL", REPEAT, 2, "a", second, COUNT)
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"NOREPLY")
    assert call(router, "EVAL", REPEAT, 2, "a", second, 3) == [VALUE] * 3


@pytest.mark.parametrize("is_routed", [False, True])
def test_a_message_that_matches_many_patterns(
    cluster: Cluster, router: RouterProcess, is_routed: bool
) -> None:
    server = router if is_routed else cluster[1]
    with Client(server) as subscriber:
        subscriber.send("PSUBSCRIBE", *(f"[c{number}]" for number in range(COUNT)))
        for _ in range(COUNT):
            subscriber.read()
        with stays_small(server):
            call(server, "PUBLISH", "c", VALUE)
            wait_until(lambda: call(server, "PUBSUB", "NUMPAT") == 0, "the disconnection")


@pytest.mark.parametrize(
    "head", [("FT.SEARCH", "i", "*", "RETURN"), ("FT.AGGREGATE", "i", "*", "LOAD")]
)
def test_a_search_that_repeats_a_field(
    cluster: Cluster, router: RouterProcess, head: tuple[str, ...]
) -> None:
    call(router, "HSET", "{a}hash", "f", VALUE)
    fields = [word for number in range(COUNT) for word in ("f", "AS", f"f{number}")]
    with Client(router) as client, stays_small(*cluster.nodes, router):
        reply = client(*head, len(fields), *fields)
    assert reply == Error(b"The result exceeds 128 MiB. Use LIMIT, or load fewer fields")


def test_a_pipeline_of_reads_across_shards(router: RouterProcess) -> None:
    field = "client_output_buffer_limit_disconnections"
    before = read_field(router, field)
    with Client(router) as client, stays_small(router):
        client.socket.sendall(encode([b"MGET", b"a", b"b"]) * 200)
        wait_until(lambda: read_field(router, field) != before, "the disconnection")
        assert call(router, "EXISTS", "a", "b") == 2


def test_short_requests_behind_a_blocked_one(cluster: Cluster) -> None:
    node = cluster[1]
    with Client(node) as client, stays_small(node):
        client.send("BLPOP", "{a}list", 0)
        with suppress(ConnectionError):
            client.socket.sendall(b"PING\r\n" * 3_000_000)
        wait_until(lambda: read_field(node, "blocked_clients") == "0", "the disconnection")


def test_a_script_that_publishes_one_message_to_many_channels(
    cluster: Cluster, router: RouterProcess
) -> None:
    script = "for i = 1, ARGV[2] do redis.call('PUBLISH', 'c' .. i, ARGV[1]) end return 1"
    with stays_small(cluster[1]):
        assert call(router, "EVAL", script, 1, "a", VALUE, COUNT) == 1


def test_a_script_that_publishes_too_much(cluster: Cluster, router: RouterProcess) -> None:
    script = "for i = 1, ARGV[2] do redis.call('PUBLISH', 'c', ARGV[1] .. i) end return 1"
    with Client(router) as client, stays_small(cluster[1], allowed_mb=LINK_MB):
        reply = client("EVAL", script, 1, "a", VALUE, COUNT)
        assert client("EVAL", script, 1, "a", VALUE, 2) == 1
    assert isinstance(reply, Error)
    assert b"Publish less" in reply.text


@pytest.mark.parametrize(
    "read",
    [
        ("JSON.MGET", *["{a}json", "{b}json"] * COUNT, "$.f"),
        ("XREAD", "STREAMS", *["{a}stream"] * COUNT, *["0"] * COUNT),
    ],
    ids=lambda read: read[0],
)
def test_a_step_of_a_transaction_that_repeats_a_value(
    cluster: Cluster, router: RouterProcess, read: tuple[str, ...]
) -> None:
    with Client(router) as client:
        for tag in ("{a}", "{b}"):
            client("JSON.SET", f"{tag}json", "$", b'{"f":"%b"}' % VALUE)
            client("XADD", f"{tag}stream", "1-1", "f", VALUE)
        requests = [("MULTI",), ("INCR", "{b}count"), read]
        for request in requests:
            client(*request)
        with stays_small(*cluster.nodes, allowed_mb=LINK_MB):
            _, reply = client("EXEC")
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"NOREPLY")


def test_the_replies_of_a_transaction_that_writes(cluster: Cluster, router: RouterProcess) -> None:
    writes = [[b"SET", b"{a}refused", b"1"], [b"SET", b"{b}refused", b"1"]]
    with Client(router) as client, stays_small(*cluster.nodes, router):
        *_, reply = client.pipeline([[b"MULTI"], *writes, *[[b"GET", b"a"]] * 240, [b"EXEC"]])
    assert isinstance(reply, Error)
    assert b"client-output-buffer-limit" in reply.text
    assert call(router, "EXISTS", "{a}refused", "{b}refused") == 0


@pytest.mark.parametrize("count", [COUNT // 4, COUNT])
@pytest.mark.parametrize("publish", ["PUBLISH", "SPUBLISH"])
def test_a_script_across_shards_that_publishes_too_much(
    cluster: Cluster, router: RouterProcess, publish: str, count: int
) -> None:
    script = (
        "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) "
        "for i = 1, ARGV[3] do redis.call(ARGV[1], 'c', ARGV[2]) end return 1"
    )
    keys = "{a}published", "{b}published"
    with Client(router) as client:
        client("DEL", *keys)
        with stays_small(*cluster.nodes, router):
            reply = client("EVAL", script, 2, *keys, publish, VALUE, count)
        assert reply == Error(refusals.TOO_MUCH_PUBLISHED)
        assert client("EXISTS", *keys) == 0
        with stays_small(*cluster.nodes, router, allowed_mb=LINK_MB // 2):
            assert client("EVAL", script, 2, *keys, publish, VALUE, 32) == 1


@pytest.mark.parametrize(
    "statement",
    ["redis.call('SISMEMBER', KEYS[1], ARGV[1])", "redis.log(redis.LOG_DEBUG, ARGV[1])"],
    ids=["commands", "log lines"],
)
def test_what_a_script_leaves_for_later_while_its_replies_are_predicted(
    cluster: Cluster, router: RouterProcess, statement: str
) -> None:
    script = (
        "redis.call('EXISTS', KEYS[1]) redis.call('EXISTS', KEYS[2]) "
        f"for i = 1, ARGV[2] do {statement} end return 1"
    )
    with Client(router) as client:
        assert client("EVAL", script, 2, "{a}none", "{b}none", "short", 2) == 1
        # The router also records the calls, within a limit of its own.
        with stays_small(*cluster.nodes), stays_small(router, allowed_mb=50):
            count = 100 if "call" in statement else COUNT
            assert client("EVAL", script, 2, "{a}none", "{b}none", 2 * VALUE, count) == 1


def test_the_keys_of_a_script_that_the_router_samples(cluster: Cluster) -> None:
    script = (
        "redis.call('EXISTS', KEYS[1]) redis.call('EXISTS', KEYS[2]) "
        "for i = 1, ARGV[2] do redis.call('EXISTS', ARGV[1]) end return 1"
    )
    library = f"#!lua name=keys\nredis.register_function('f', function(KEYS, ARGV) {script} end)"
    with RouterProcess(cluster.nodes, *LIMITS) as router, Client(router) as client:
        assert client("FUNCTION", "LOAD", library) == b"keys"
        with stays_small(router):
            assert client("FCALL", "f", 2, "a", "b", VALUE, COUNT) == 1
