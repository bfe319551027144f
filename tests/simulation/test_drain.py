"""Where a stopping router ends its connections. That depends on timing, which is exact here."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import pytest
import trio

from sentrio.cluster.router.router import Router
from sentrio.node.client.codec import Reply, encode_requests
from sentrio.node.client.errors import ErrorReply
from sentrio.node.engine.component import find_component
from tests.simulation.everything import Helper, Node
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.workload.clients import Disconnected, Link
from tests.workload.platform import Process

COUNTER: Final = "{b}counter"
INCREMENT: Final = ("INCR", COUNTER)
POP: Final = ("BLPOP", "{b}empty", "0")
TIMEOUT_SECONDS: Final = 8


async def start_router(cluster: TwoShards) -> tuple[Helper, Link]:
    """Return a new router, and a connection to it."""
    port = cluster.platform.port
    lines = [
        f"cluster {cluster.first[0].host}:{port}",
        f"router-drain-timeout {TIMEOUT_SECONDS}000",
    ]
    router = cluster.create("r", "router", lines)
    assert isinstance(router, Helper)
    router.start()
    await cluster.order(router, "SET", COUNTER, 0)
    link = Link("client", router.host, await cluster.platform.connector.connect(router.host, port))
    assert await call(link, "PING") == b"PONG"
    return router, link


async def call(link: Link, *words: str) -> Reply:
    await link.send([words])
    return await link.read()


async def read_rest(link: Link) -> list[Reply]:
    replies = []
    with suppress(Disconnected):
        while True:
            replies.append(await link.read())
    return replies


def is_blocked(server: Process, *commands: bytes) -> bool:
    """Return whether a client of a server is blocked in one of these commands."""
    assert isinstance(server, Helper | Node)
    assert server.server is not None
    waits = [session.blocked for session in server.server.engine.sessions.values()]
    return any(wait is not None and wait.argv[0] in commands for wait in waits)


async def await_blocked(cluster: TwoShards, router: Helper) -> None:
    """Wait until a command has found nothing, and is registered with the nodes."""
    assert router.server is not None
    awaited = find_component(router.server.engine.components, Router).blocking.registry.awaited
    await cluster.wait_until(lambda: bool(awaited))


async def read_counter(cluster: TwoShards, router: Helper) -> int:
    """Return the counter once the router has ended."""
    await cluster.wait_until(lambda: not router.is_running)
    return int(await cluster.route(cluster.first[0], "GET", COUNTER))


@pytest.mark.parametrize("parts", [5, 40])
def test_a_pipeline_that_arrives_in_parts_is_answered_whole(parts: int) -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        router.terminate()
        for _ in range(parts):
            await link.send([INCREMENT])
            await trio.sleep(0.04)
        assert await read_rest(link) == list(range(1, parts + 1))
        assert await read_counter(cluster, router) == parts

    run_scenario(scenario)


def test_a_busy_client_is_closed_after_a_reply_and_its_next_request_is_not_executed() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        router.terminate()
        began, last = trio.current_time(), 0
        with suppress(Disconnected):
            while True:
                last = await call(link, *INCREMENT)
        assert trio.current_time() < began + 1
        assert await read_counter(cluster, router) == last > 0

    run_scenario(scenario)


def test_nonstop_client_gets_a_reply_for_every_executed_request() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)

        async def send() -> None:
            with suppress(Disconnected):
                while True:
                    await link.send([INCREMENT])
                    await trio.sleep(0.02)

        router.terminate()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            replies = await read_rest(link)
        assert replies == list(range(1, await read_counter(cluster, router) + 1))
        assert len(replies) > 100

    run_scenario(scenario)


def test_a_slow_transaction_ends_before_its_connection() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        assert await call(link, "WATCH", COUNTER) == b"OK"
        router.terminate()
        for request in (["GET", COUNTER], ["MULTI"], INCREMENT):
            await trio.sleep(TIMEOUT_SECONDS / 7)
            await call(link, *request)
        await trio.sleep(TIMEOUT_SECONDS / 7)
        await link.send([["EXEC"]])
        assert await read_rest(link) == [[1]]

    run_scenario(scenario)


def test_a_transaction_that_stays_open_does_not_keep_the_router_running() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        await link.send([["MULTI"], INCREMENT])
        router.terminate()
        with trio.fail_after(TIMEOUT_SECONDS):
            assert await read_rest(link) == [b"OK", b"QUEUED"]
            assert await read_counter(cluster, router) == 0

    run_scenario(scenario)


def test_a_request_waits_for_a_failover() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        cluster.first[0].crash(power=True)
        await link.send([INCREMENT])
        router.terminate()
        assert await read_rest(link) == [1]

    run_scenario(scenario)


def test_requests_get_an_error_at_the_deadline() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        assert await call(link, *INCREMENT) == 1  # or the PING would wait for the admission
        for node in cluster.first:
            node.freeze(True)
        requests: list[Sequence[str]] = [INCREMENT, ["PING"], ["BLPOP", "{b}jobs", "0"], INCREMENT]
        await link.send(requests)
        router.terminate()
        began = trio.current_time()
        replies = await read_rest(link)
        cluster.repair()
        assert trio.current_time() < began + TIMEOUT_SECONDS + 1
        codes = [each.code if isinstance(each, ErrorReply) else each for each in replies]
        assert codes == ["UNCONFIRMED", b"PONG", "UNCONFIRMED", "UNCONFIRMED"]

    run_scenario(scenario)


def test_an_element_that_a_node_has_just_popped_is_delivered() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        master, replica = cluster.first
        await link.send([["BLPOP", "{b}jobs", "0"]])
        await await_blocked(cluster, router)
        assert isinstance(master, Node)
        assert master.server is not None
        pop = master.server.engine.table.lookup[b"blpop"]
        calls = pop.calls
        replica.freeze(True)  # the master holds its replies until the replica has the pop
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.call, master, "RPUSH", "{b}jobs", "job")
            await cluster.wait_until(lambda: pop.calls > calls)
            router.terminate()
            await trio.sleep(0.1)
            replica.freeze(False)
        assert await read_rest(link) == [[b"{b}jobs", b"job"]]

    run_scenario(scenario)


@pytest.mark.parametrize(
    "last",
    [
        POP,
        ("BLPOP", "{a}empty", "{b}empty", "0"),
        ("XREAD", "BLOCK", "0", "STREAMS", "{b}empty", "$"),
    ],
    ids=["one shard", "two shards", "XREAD"],
)
def test_a_command_that_blocks_behind_a_served_one_times_out(last: Sequence[str]) -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        assert await call(link, "RPUSH", "{b}jobs", "job") == 1
        await link.send([INCREMENT, ["BLPOP", "{b}jobs", "0"], last, last])
        await await_blocked(cluster, router)
        router.terminate()
        assert await read_rest(link) == [1, [b"{b}jobs", b"job"], None, None]

    run_scenario(scenario)


@pytest.mark.parametrize("first", [("GET", COUNTER), ("ECHO", "0")], ids=["forwarded", "local"])
@pytest.mark.parametrize("late_bytes", [0, 5])
def test_a_command_that_blocks_behind_a_sent_reply_times_out(
    first: Sequence[str], late_bytes: int
) -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        data = encode_requests([first, POP])
        await link.stream.send_all(data[: len(data) - late_bytes])
        assert await link.read() == b"0"
        if late_bytes:
            await link.stream.send_all(data[-late_bytes:])
        await await_blocked(cluster, router)
        router.terminate()
        assert await read_rest(link) == [None]

    run_scenario(scenario)


def test_a_command_that_blocks_behind_a_held_reply_times_out() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        router.terminate()
        for request in (INCREMENT, INCREMENT, POP):
            await trio.sleep(0.05)
            await link.send([request])
        assert await read_rest(link) == [1, 2, None]

    run_scenario(scenario)


def test_a_command_that_blocks_after_a_finished_pipeline_is_left_unanswered() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        await link.send([INCREMENT, INCREMENT])
        assert [await link.read(), await link.read()] == [1, 2]
        await trio.sleep(0.2)
        await link.send([POP, INCREMENT])
        await await_blocked(cluster, router)
        router.terminate()
        assert await read_rest(link) == []
        assert await read_counter(cluster, router) == 2

    run_scenario(scenario)


def test_a_wait_for_replicas_in_a_pipeline_is_answered() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        assert await call(link, "RPUSH", "{b}jobs", "job") == 1
        await link.send([["BLPOP", "{b}jobs", "0"], ["WAIT", "9", "0"]])
        await cluster.wait_until(lambda: is_blocked(router, b"WAIT"))
        router.terminate()
        popped, error = await read_rest(link)
        assert popped == [b"{b}jobs", b"job"]
        assert isinstance(error, ErrorReply)
        assert error.code == "UNCONFIRMED"

    run_scenario(scenario)


def test_a_replaced_router_keeps_its_clients_until_the_timeout() -> None:
    async def scenario(cluster: TwoShards) -> None:
        router, link = await start_router(cluster)
        assert router.server is not None
        router.server.replaced.set()
        await trio.sleep(TIMEOUT_SECONDS - 1)
        assert await call(link, *INCREMENT) == 1
        with trio.fail_after(2):
            assert await read_rest(link) == []
        assert await read_counter(cluster, router) == 1

    run_scenario(scenario)
