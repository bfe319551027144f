"""Requests for two slots of one shard, after one of them has left it unnoticed by the router.

All scenarios run whole servers in virtual time. Keys tagged b move to the second shard, and those
tagged c stay.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import pytest
import trio

from sentrio.cluster.router.upstream import discovery
from sentrio.node.client.codec import Reply
from tests.plugins.suites import long
from tests.simulation.move_steps import open_slot
from tests.simulation.routed import Scene
from tests.simulation.two_shards import TwoShards, run_scenario

ADD: Final = "return{redis.call('INCR',KEYS[1]),redis.call('INCR',KEYS[2]or(ARGV[1]))}"


@dataclass(frozen=True)
class Case:
    """Requests after the move, their last reply, and then the values of {b}n and {c}n.

    These keys begin as 10 and 20. The client sends ``before`` ahead of the move, and another one
    sends ``other`` right after it. Semicolons separate requests.
    """

    requests: str
    reply: Reply
    values: tuple[bytes | None, bytes | None] = (b"10", b"20")
    before: str = "PING"
    other: str = "PING"


ADDED: Final = (b"11", b"21")
WATCH_NEW: Final = ("WATCH {b}new", "SET {b}new 1")
CASES: Final = {
    "multi": Case("MULTI; INCR {c}n; INCR {b}n; EXEC", [21, 11], ADDED),
    "moved key first": Case("MULTI; INCR {b}n; INCR {c}n; EXEC", [11, 21], ADDED),
    "queued mget": Case("MULTI; GET {c}n; MGET {c}n {b}n; EXEC", [b"20", [b"20", b"10"]]),
    "queued script": Case(f"MULTI; EVAL {ADD} 1 {{c}}n {{b}}n; EXEC", [[21, 11]], ADDED),
    "mget": Case("MGET {c}n {b}n", [b"20", b"10"]),
    "rename": Case("RENAME {c}n {b}n", b"OK", (b"20", None)),
    "script": Case(f"EVAL {ADD} 2 {{c}}n {{b}}n", [21, 11], ADDED),
    "undeclared moves": Case(f"EVAL {ADD} 1 {{c}}n {{b}}n", [21, 11], ADDED),
    "undeclared stays": Case(f"EVAL {ADD} 1 {{b}}n {{c}}n", [11, 21], ADDED),
    "blpop": Case("BLPOP {c}list {b}list 9", [b"{b}list", b"job"], other="RPUSH {b}list job"),
    "blmove": Case("BLMOVE {c}list {b}list LEFT LEFT 9", b"job", other="RPUSH {c}list job"),
    "sort": Case("SORT {c}list BY nosort GET {b}*", [b"10"], before="RPUSH {c}list n"),
    "watched key moves": Case(
        "MULTI; INCR {c}n; EXEC", None, (b"11", b"20"), "WATCH {c}n {b}n", "INCR {b}n"
    ),
    "watched key stays": Case(
        "MULTI; INCR {b}n; EXEC", None, (b"10", b"21"), "WATCH {c}n", "INCR {c}n"
    ),
    "watched key is created": Case("MULTI; INCR {c}n; EXEC", None, (b"10", b"20"), *WATCH_NEW),
    "watch without queued keys": Case("MULTI; PING; EXEC", None, (b"10", b"20"), *WATCH_NEW),
    "watch and plan": Case("MULTI; INCR {c}n; GET {a}; EXEC", None, (b"10", b"20"), *WATCH_NEW),
}


def parse(text: str) -> list[list[str]]:
    return [request.split() for request in text.split(";")]


@pytest.mark.parametrize(
    "name", [name if name in ("multi", "watched key is created") else long(name) for name in CASES]
)
@pytest.mark.parametrize("move", ["atomic", "left open", long("key by key")])
def test_a_request_is_executed_as_on_one_server(
    move: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    case = CASES[name]
    monkeypatch.setattr(discovery, "REFRESH_INTERVAL_SECONDS", 600)

    async def scenario(cluster: TwoShards) -> None:
        scene = Scene(cluster)
        scene.router.start()
        await cluster.order(scene.router, "MSET", "{b}n", 10, "{c}n", 20)
        with scene.connect() as client:
            await client.pipeline(parse(f"MULTI; EXEC; {case.before}"))
            await trio.sleep(0.5)
            if move == "left open":
                await cluster.call(scene.master, *await open_slot(cluster), "{b}n")
            else:
                await cluster.move(cluster.second, key_by_key=move == "key by key")
            await cluster.route(scene.master, *case.other.split())
            assert (await client.pipeline(parse(case.requests)))[-1] == case.reply
            assert await client.call("MGET", "{b}n", "{c}n") == list(case.values)
            if case.reply is None:
                # A client that tries again succeeds. Its WATCH may first discover the move.
                again = parse(f"{case.before}; {case.requests}")
                assert [(await client.pipeline(again))[-1] for _ in range(2)][-1] is not None

    run_scenario(scenario)
