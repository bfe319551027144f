"""A multi-key command does the same across shards as within one slot.

Keys tagged b and c belong to the first shard, and those tagged a and d to the second.
"""

from __future__ import annotations

import json
import random
from collections.abc import Sequence
from typing import Final

import pytest

from sentrio.modules import Module
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from tests.simulation.contents import describe_data
from tests.simulation.everything import Node
from tests.simulation.routed import Scene, count_calls, play
from tests.support.engine.inprocess import LocalServer
from tests.support.samples.multi_key import XOR_NAMES, store_xor

MODULE: Final = "loadmodule tests.support.samples.multi_key"
CHUNKS: Final = ("cluster-transaction-chunk-size 2kb", "cluster-transaction-chunk-size 256kb")
# These lie on both sides of the limits for a compact encoding, the first fetch, a chunk and a copy.
SIZES: Final = (0, 1, 5, 60, 200, 600, 900)
SCORES: Final = ("0.1", "0.2", "0.3", "1e16", "-1e16", "inf", "-inf")
# Requests by the type of their values. Each K stands for any key.
REQUESTS: Final = {
    "string": (
        "MGET K K K; MSET K 1 K 2 K 3; MSET K 1 K; MSETNX K 1 K 2; MSETNX K 1 K; LCS K K LEN;"
        "MSETEX 2 K 1 K 2 XX KEEPTTL; MSETEX 2 K 1 K 2 NX; MSETEX 2 K 1 K 2; BITOP XOR K K K K;"
        "BITOP NOT K K; DEL K K K; UNLINK K K; EXISTS K K K; TOUCH K K K"
    ),
    "hyperloglog": "PFCOUNT K K K; PFMERGE K K K",
    "list": (
        "LMPOP 3 K K K LEFT COUNT 2; BLMPOP 0.01 2 K K RIGHT; BLPOP K K K 0.01; BRPOP K K 0.01;"
        "LMOVE K K LEFT RIGHT; BLMOVE K K LEFT LEFT 0.01; RPOPLPUSH K K; BRPOPLPUSH K K 0.01;"
        "LMOVEM K K LEFT LEFT COUNT 3 OBO; BLMOVEM K K RIGHT LEFT 0.01 COUNT 3 BULK;"
        "SORT K ALPHA STORE K; SORT K ALPHA STORE K STORE K; SORT_RO K ALPHA"
    ),
    "set": (
        "SINTER K K K; SUNION K K K; SDIFF K K K; SINTERCARD 3 K K K; SUNIONCARD 3 K K K;"
        "SDIFFCARD 3 K K K; SINTERSTORE K K K K; SUNIONSTORE K K K K; SDIFFSTORE K K K K;"
        "SMOVE K K member-number-3; SXOR K K K K; RENAME K K; RENAMENX K K; COPY K K;"
        "COPY K K REPLACE"
    ),
    "zset": (
        "ZINTER 3 K K K WITHSCORES; ZUNION 3 K K K WITHSCORES; ZDIFF 3 K K K WITHSCORES;"
        "ZINTERCARD 3 K K K; ZINTERSTORE K 3 K K K WEIGHTS 0 2 1 AGGREGATE MIN;"
        "ZINTERSTORE K 4 K K K K; ZUNIONSTORE K 3 K K K; ZDIFFSTORE K 3 K K K;"
        "ZRANGESTORE K K 2 -2; ZMPOP 2 K K MIN; BZMPOP 0.01 2 K K MAX; BZPOPMIN K K 0.01;"
        "BZPOPMAX K K 0.01"
    ),
    "geo": (
        "GEOSEARCHSTORE K K FROMLONLAT 0 1 BYRADIUS 500 km; GEORADIUS K 0 1 500 km STORE K;"
        "GEORADIUSBYMEMBER K member-number-3 500 km STORE K STOREDIST K STORE K"
    ),
    "stream": "XREAD COUNT 2 STREAMS K K K 0 1 2; XREADGROUP GROUP g c NOACK STREAMS K K > >",
    "json": "JSON.MGET K K K $[0]; JSON.MSET K $ [1] K $[0] 2 K $[0] 3; JSON.MSET K $ 1 K $",
    "sketch": "CMS.MERGE K 3 K K K WEIGHTS 1 2 3",
    "series": (
        "TS.MADD K 5000 1 K 5000 2 K 5001 3; TS.MADD K 1 1 K 2; TS.NRANGE 3 K K K - +;"
        "TS.NREVRANGE 2 K K - +; TS.DELETERULE K K; TS.CREATERULE K K AGGREGATION sum 10"
    ),
}

Value = tuple[str, range]
"""A key's type, and the numbers of its elements."""


def fill(key: str, kind: str, numbers: range) -> list[Sequence[Word]]:
    """Return the requests that create a key."""
    names = {n: f"member-number-{n}" for n in numbers}
    draw = random.Random(len(numbers))
    requests: dict[str, list[Sequence[Word]]] = {
        "string": [("SET", key, "".join(name[-5:] for name in names.values()))],
        "hyperloglog": [("PFADD", key, *numbers)],
        "list": [("RPUSH", key, *names.values())],
        "set": [("SADD", key, *names.values())],
        "zset": [("ZADD", key, *(w for n in numbers for w in (draw.choice(SCORES), names[n])))],
        "geo": [("GEOADD", key, *(w for n in numbers for w in (str(n / 100), "1", names[n])))],
        "stream": [
            *(("XADD", key, n + 1, "field", n) for n in numbers[:5]),
            ("XGROUP", "CREATE", key, "g", 0),
        ],
        "json": [("JSON.SET", key, "$", json.dumps([*names.values()]))],
        "sketch": [("CMS.INITBYDIM", key, 600, 2), ("CMS.INCRBY", key, "item", len(numbers))],
        "series": [
            ("TS.CREATE", key),
            ("TS.MADD", *(w for n in numbers for w in (key, str(n + 1), str(n)))),
        ],
    }
    return [*requests[kind], ("PEXPIREAT", key, 4_000_000_000_000)] if numbers else []


async def observe(
    scene: Scene, client: AsyncConnection, values: dict[str, Value], request: str, prefix: str
) -> tuple[Reply, list[dict[str, object]]]:
    """Return a request's reply, and the data that it leaves on the masters and on the replicas."""
    setup = [each for key, value in values.items() for each in fill(prefix + key, *value)]
    await client.pipeline([("FLUSHALL",), *setup])
    words = request.replace("{", prefix + "{").split()
    (reply,) = await client.pipeline([words])
    if words[0] in ("SINTER", "SUNION", "SDIFF") and not isinstance(reply, ErrorReply):
        reply = sorted(reply)
    found = await client.pipeline([("DBSIZE",), *(("TYPE", prefix + key) for key in values)])
    copies: list[dict[str, object]] = [{}, {}]
    if request.startswith("TS."):  # the digest of a series depends on its key's name
        found += await client.pipeline([("TS.RANGE", prefix + key, "-", "+") for key in values])
        return repr([reply, found]).replace(prefix, ""), []
    for shard in scene.cluster.shards:
        for copy, node in zip(copies, shard, strict=True):
            assert isinstance(node, Node)
            copy |= {k.replace(prefix, ""): v for k, v in describe_data(node.keyspace).items()}
    return repr([reply, found]).replace(prefix, ""), copies


def compare(cases: Sequence[tuple[dict[str, Value], str]], chunks: str) -> None:
    """Run each request on its values, first within one slot and then across the shards."""
    different = []

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for values, request in cases:
            expected = await observe(scene, client, values, request, "{one}")
            if await observe(scene, client, values, request, "spread:") != expected:
                different.append(f"{request} on {values}")

    play(scenario, MODULE, chunks, router_line=f"{MODULE}\nrouter-colocation no")
    assert not different, "\n".join(different)


@pytest.mark.long
@pytest.mark.parametrize("chunks", CHUNKS)
def test_sending_only_a_part_of_a_large_input_changes_no_result(chunks: str) -> None:
    def make(kind: str, few: range) -> dict[str, Value]:
        return {"{a}mid": (kind, range(300)), "{b}big": (kind, range(900)), "{c}few": (kind, few)}

    apart, within = range(1000, 1001), range(260, 330)
    cases = [
        # The destination is an input, of which no member remains.
        (make("set", apart), "SINTERSTORE {a}mid {a}mid {b}big {c}few"),
        (make("zset", apart), "ZINTERSTORE {a}mid 3 {a}mid {b}big {c}few"),
        (make("set", range(800, 801)), "SDIFFSTORE {a}mid {c}few {a}mid {b}big"),
        (make("zset", range(800, 801)), "ZDIFFSTORE {a}mid 3 {c}few {a}mid {b}big"),
        # Rounding and infinite scores make the result depend on the order of the inputs' lengths.
        (make("zset", within), "ZINTER 3 {a}mid {b}big {c}few WEIGHTS 1 1 0 WITHSCORES"),
        (make("zset", within), "ZINTER 3 {a}mid {b}big {c}few WEIGHTS 0 1 1 WITHSCORES"),
        (make("zset", range(70)), "ZINTER 3 {a}mid {b}big {c}few WEIGHTS 0 0 1 WITHSCORES"),
        # The syntax error takes priority over the wrong type.
        (make("zset", within), "SINTERCARD 3 {a}mid {b}big {c}few LIMIT -1"),
        (make("zset", within), "SINTERCARD 3 {a}mid {b}big {c}few"),
    ]
    cases += [(make("set", within), name + " {c}few {a}mid {b}big") for name in XOR_NAMES]
    compare(cases, chunks)


def test_the_last_of_several_destinations_is_written_at_its_own_shard() -> None:
    values = {"{a}from": ("geo", range(5)), "{b}last": ("set", range(1))}
    stores = ("STORE {a}first STORE {b}last", "STOREDIST {c}first STOREDIST {b}last")
    compare([(values, "GEORADIUS {a}from 0 1 500 km " + each) for each in stores], CHUNKS[0])


def test_a_module_command_that_is_split_joins_its_replies_and_moves_no_value() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.pipeline([("SADD", "{a}", 1, 2), ("SADD", "{b}", 1)])
        assert await client.call("CARDS", "{a}", "{b}", "{d}", "{a}") == [2, 1, 0, 2]
        assert [count_calls(master, b"scard") for master, _ in scene.cluster.shards] == [1, 3]
        with pytest.raises(ErrorReply, match="one element for each key"):
            await client.call("MISDECLARED", "{a}", "{b}")

    play(scenario, MODULE, router_line=MODULE)


def test_a_command_with_a_destination_cannot_be_declared_as_split() -> None:
    with pytest.raises(TypeError, match="cannot have across_shards='split'"):
        Module("other").command("xor", write=True, across_shards="split")(store_xor)


@pytest.mark.long
@pytest.mark.parametrize("chunks", CHUNKS)
@pytest.mark.parametrize("kind", REQUESTS)
def test_repeated_keys_of_any_size_give_the_results_of_one_slot(kind: str, chunks: str) -> None:
    draw = random.Random(kind + chunks)
    keys = ["{a}", "{b}", "{c}", "{d}"]
    cases = []
    for request in REQUESTS[kind].split(";") * 6:
        values = {}
        for key in keys:
            start = draw.choice((0, 0, 3, 500))
            size = draw.choice(SIZES[:4] if "LCS" in request else SIZES)
            values[key] = (kind if draw.random() < 0.9 else "set", range(start, start + size))
        words = [draw.choice(keys) if word == "K" else word for word in request.split()]
        cases.append((values, " ".join(words)))
    compare(cases, chunks)


def test_every_multi_key_command_has_a_request() -> None:
    with LocalServer() as local:
        declared = {
            command.spec.name
            for command in local.server.engine.table.walk()
            if any(keys.is_key for keys in command.spec.keys) and not command.only_key
            if command.spec.group not in ("scripting", "transactions", "cluster")
        }
    tested = {each.split()[0].lower() for text in REQUESTS.values() for each in text.split(";")}
    assert declared - tested == {"migrate"}  # which is refused across slots
