"""The event classes and the settings that Redis 8 has added, at a node and through a router."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.testing import Cluster, ServerProcess
from tests.conftest import require_newest
from tests.support.clients.wire import Client, Error, Reply
from tests.support.deployments.servers import node_command

# The keys a and d belong to one shard, and b and c to the other.
OVERWRITES = """
SET a 1 | SET a 1 KEEPTTL | SET a 1 XX GET | SETEX a 99 1 | GETSET a 1 | SETNX a 1 | INCR a
MSET a 1 b 2 a 3 | MSETEX 2 a 1 b 2 EX 99 | MSETEX 2 a 1 b 2 KEEPTTL | APPEND a 1 | SETBIT a 1 1
RENAME b a | RENAME a b | RENAME c a | RENAME d a | RENAMENX b a | COPY b a REPLACE | COPY b a
COPY c a REPLACE | SUNIONSTORE a b | SUNIONSTORE a c | SINTERSTORE a b c | SDIFFSTORE a b b
ZUNIONSTORE a 1 b | ZRANGESTORE a z 0 -1 | SORT b STORE a | BITOP NOT a d | INCRBYFLOAT a 1
GEOSEARCHSTORE a z FROMMEMBER m BYRADIUS 1 m | SPOP c 1999 | RESTORE a 0 DUMPED REPLACE
"""
FIELDS = """
HSET a f 1 | HSET a f 1 n 2 f 3 | HMSET a n 1 | HSETNX a n 1 | HSETNX a f 1 | HINCRBY a f 1
HINCRBYFLOAT a f 1 | HDEL a f n f | HDEL a f g | HEXPIRE a 99 FIELDS 3 f n f
HGETDEL a FIELDS 2 n f | HEXPIRE a 0 FIELDS 3 f n f
HPERSIST a FIELDS 2 f g | HGETEX a PERSIST FIELDS 2 f g
HGETEX a EX 99 FIELDS 3 f n f | HGETEX a PXAT 1 FIELDS 2 f f | HSETEX a EX 99 FIELDS 2 n 1 n 2
HSETEX a PXAT 1 FIELDS 2 n 1 n 2 | EVAL redis.call('HSET','a','n',redis.call('SCARD','b')) 2 a b
"""
LARGE = " ".join(f"m{number}" for number in range(2000))
SOURCES = ["FLUSHALL", "SADD b 1 2", f"SADD c 1 {LARGE}", "SET d 1", "GEOADD z 1 1 m"]


@pytest.fixture(scope="module")
def oracle() -> Iterator[ServerProcess]:
    with ServerProcess(require_newest(), name="oracle") as oracle:
        yield oracle


@pytest.fixture(scope="module", params=["node", "router"])
def server(request: pytest.FixtureRequest) -> Iterator[ServerProcess]:
    if request.param == "node":
        with ServerProcess(node_command(), name="node") as node:
            yield node
    else:
        with Cluster(shards=2, replicas=0, sentinels=1) as cluster:
            cluster.router.call("CONFIG", "SET", "cluster-transaction-chunk-size", "8kb")
            yield cluster.router


def hear(server: ServerProcess, classes: str, setup: list[str], script: str) -> dict[str, Reply]:
    """Return the events of the key `a` for each command of a script, each run after ``setup``."""
    heard: dict[str, Reply] = {}
    with Client(server) as client, Client(server) as listener:
        client("CONFIG", "SET", "notify-keyspace-events", classes)
        for pattern in ("__keyspace@0__:a", "__keyspace@0__:{a}end", "__subkey*"):
            listener("PSUBSCRIBE", pattern)
        client("SET", "d", 1)
        dumped = client("DUMP", "d")
        assert isinstance(dumped, bytes)
        for line in script.strip().replace("\n", " | ").split(" | "):
            client.pipeline([each.encode().split() for each in setup])
            client(*[dumped if word == "DUMPED" else word for word in line.split()])
            client("SET", "{a}end", 1)
            heard[line] = events = list[Reply]()
            while True:
                message = listener.read()
                assert isinstance(message, list)
                if message[2:] == [b"__keyspace@0__:{a}end", b"set"]:
                    break
                events.append(message[2:])
    return heard


@pytest.mark.parametrize(
    ("classes", "target"),
    [("KAnoc", "SET a 1"), ("KAnoc", "SADD a 1"), ("KAnoc", "DEL a"), ("K$c", "SADD a 1")],
)
def test_overwritten_keys(
    oracle: ServerProcess, server: ServerProcess, classes: str, target: str
) -> None:
    scenario = classes, [*SOURCES, target], OVERWRITES
    assert hear(server, *scenario) == hear(oracle, *scenario)


@pytest.mark.parametrize("classes", ["KASTIV", "K$hT", "K$S"])
@pytest.mark.parametrize("setup", [[], ["HSET a f 1 g 2", "HEXPIRE a 99 FIELDS 1 g"]])
def test_changed_fields(
    oracle: ServerProcess, server: ServerProcess, classes: str, setup: list[str]
) -> None:
    scenario = classes, ["FLUSHALL", *setup], FIELDS
    assert hear(server, *scenario) == hear(oracle, *scenario)


def test_expired_fields(oracle: ServerProcess, server: ServerProcess) -> None:
    heard = []
    for each in (oracle, server):
        with Client(each) as client, Client(each) as listener:
            client("CONFIG", "SET", "notify-keyspace-events", "hIV")
            listener("PSUBSCRIBE", "__*key*")
            client("HSETEX", "{a}\n", "PX", 20, "FIELDS", 1, "f", 1)
            heard.append([listener.read() for _ in ("hset", "hexpire", "hexpired")])
    assert heard[0] == heard[1]


@pytest.mark.parametrize(
    "line",
    [
        "CONFIG SET notify-keyspace-events VITSKEmcona",
        "CONFIG SET repl-diskless-load flushdb",
        "ACL SETUSER shop +@all -@array",
    ],
)
def test_settings(oracle: ServerProcess, server: ServerProcess, line: str) -> None:
    with Client(server) as ours, Client(oracle) as theirs:
        for words in (line.split(), ["CONFIG", "GET", line.split()[2]]):
            reply = theirs(*words)
            assert not isinstance(reply, Error)
            assert ours(*words) == reply
