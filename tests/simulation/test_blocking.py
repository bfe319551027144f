"""Clients that block behind a router: one element wakes one of them, and waiting costs nothing.

All scenarios run whole servers in virtual time. The tags {b} and {c} belong to the first shard, and
{a} to the second.
"""

from __future__ import annotations

from contextlib import ExitStack
from typing import Final

import pytest
import trio

from sentrio.cluster.managed.waits.queues import MAX_RESERVATION_NS
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.engine.component import MAX_IDLE_SECONDS
from tests.plugins.suites import long
from tests.simulation.blocked_clients import (
    SETTLE_SECONDS,
    Workers,
    count_blocked,
    play_with_workers,
    read_counter,
    send,
    start_other_router,
)
from tests.simulation.routed import Scene, count_calls, play

POP: Final = "BRPOP {a}urgent {b}jobs {a}low 0"
PUSH: Final = "LPUSH {b}jobs job"
READ_GROUP: Final = "XREADGROUP GROUP g me COUNT 1 BLOCK 0 STREAMS {a}urgent {b}jobs > >"


async def create_groups(client: AsyncConnection) -> None:
    await send(client, *(f"XGROUP CREATE {key} g $ MKSTREAM" for key in ("{a}urgent", "{b}jobs")))


@pytest.mark.parametrize(
    ("request_", "write"),
    [
        (POP, PUSH),
        long("BZMPOP 0 2 {a}urgent {b}jobs MIN", "ZADD {b}jobs 1 job"),
        long("BLMOVE {b}jobs {a}working LEFT RIGHT 0", PUSH),
        (READ_GROUP, "XADD {b}jobs * field value"),
    ],
)
def test_each_element_wakes_only_the_client_that_has_waited_longest(
    request_: str, write: str
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        if request_ == READ_GROUP:
            await create_groups(client)
        await workers.add(request_, 6)
        before = await read_counter(client)
        for count in (1, 2, 3):
            await send(client, write)
            assert list(workers.replies) == list(range(count))
        assert await read_counter(client) - before == 3

    play_with_workers(scenario)


@pytest.mark.parametrize(
    ("spanning", "local"),
    [
        (POP, "BRPOP {b}jobs 0"),
        ("BLMOVE {b}jobs {a}working LEFT RIGHT 0", "BLMOVE {b}jobs {c}working LEFT RIGHT 0"),
    ],
)
def test_a_command_for_one_node_keeps_its_place_among_others(spanning: str, local: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        for request in (local, spanning, local, spanning, local):
            await workers.add(request)
        for _ in range(4):
            await send(client, PUSH)
        await workers.add(local)
        await send(client, PUSH)
        await send(client, PUSH)
        assert list(workers.replies) == list(range(6))

    play_with_workers(scenario)


@pytest.mark.long_except("BLPOP {b}%d 0")
@pytest.mark.parametrize(
    "request_",
    ["BLPOP {b}%d 0", "XREAD BLOCK 0 STREAMS {a}room {b}%d $ $", "WAIT 1%d 0"],
)
def test_more_blocked_clients_need_no_more_connections(request_: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        links = []
        for numbers in (range(2), range(2, 8)):
            for number in numbers:
                await workers.add(request_ % number)
                assert await count_blocked(client) == number + 1
            await trio.sleep(2 * MAX_IDLE_SECONDS)  # the router counts its links at each tick
            links.append(await read_counter(client, "router_links"))
        assert links[1] <= links[0] + 1  # a refresh of the slot map may ask another node
        assert await client.call("WAIT", 1, 0) >= 1

    play_with_workers(scenario)


def test_a_reader_that_counts_as_blocked_misses_no_entry() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        rooms = [f"{{{tag}}}{number}" for tag in "ab" for number in range(50)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(workers.add, f"XREAD BLOCK 0 STREAMS {' '.join(rooms)}" + " $" * 100)
            while not await count_blocked(client):
                pass
            await send(client, f"XADD {rooms[-1]} 1-1 text hello")
        assert workers.replies == {0: [[rooms[-1].encode(), [[b"1-1", [b"text", b"hello"]]]]]}

    play_with_workers(scenario)


@pytest.mark.long
def test_a_blocked_client_is_served_before_the_next_request_of_the_pusher() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add("BRPOP {b}jobs 0")
        await client.call(*PUSH.split())
        assert await client.call("RPOP", "{b}jobs") is None

    play_with_workers(scenario)


@pytest.mark.long
def test_a_client_keeps_its_place_if_its_element_is_taken_away() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP, 2)
        await client.pipeline([PUSH.split(), ["DEL", "{b}jobs"]])
        await send(client, PUSH)
        assert list(workers.replies) == [0]

    play_with_workers(scenario)


@pytest.mark.parametrize("keys", [["{b}jobs"], ["{b}jobs", "{a}low"]], ids=["delegated", "attempt"])
@pytest.mark.parametrize("role", ["master", "replica"])
def test_unblocking_a_client_loses_no_element_that_is_on_its_way(keys, role):
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        frozen = getattr(scene, role)

        async def unblock(client_id: int) -> None:
            await trio.sleep(SETTLE_SECONDS)
            await client.call("CLIENT", "UNBLOCK", client_id)
            frozen.freeze(False)

        with scene.connect() as worker:
            client_id, _ = await worker.pipeline([["CLIENT", "ID"], PUSH.split()])
            frozen.freeze(True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(unblock, client_id)
                assert await worker.call("BRPOP", *keys, 0) == [b"{b}jobs", b"job"]

    play(scenario)


def test_a_pop_that_times_out_during_a_failover_takes_nothing_later() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await send(client, PUSH)
        scene.kill()
        await trio.sleep(0.01)
        reply = await client.call("BRPOP", "{b}jobs", "0.01")
        assert await client.call("LLEN", "{b}jobs") == (reply is None)

    play(scenario)


@pytest.mark.long
def test_several_elements_go_to_the_first_clients_in_one_transaction() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP, 5)
        tests = count_calls(scene.cluster.second[0], b"exists")
        await send(client, "LPUSH {b}jobs 0 1 2")
        assert workers.replies == {number: [b"{b}jobs", b"%d" % number] for number in range(3)}
        assert count_calls(scene.cluster.second[0], b"exists") - tests == 1

    play_with_workers(scenario)


def test_a_pop_sees_an_earlier_key_that_its_transaction_has_created() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        pop = ("BLPOP", "{a}urgent", "{b}jobs", 0)
        await client.call("RPUSH", "{b}jobs", 1, 2, 3)
        push = ("RPUSH", "{a}urgent", "now")
        *_, replies = await client.pipeline([("MULTI",), pop, pop, push, pop, pop, ("EXEC",)])
        assert [reply[1] for reply in replies if reply != 1] == [b"1", b"2", b"now", b"3"]

    play(scenario)


@pytest.mark.long
def test_idle_workers_with_a_timeout_cause_no_pops_and_no_transactions() -> None:
    async def work(client: AsyncConnection) -> None:
        for _ in range(3):
            assert await client.call("BRPOP", "{a}urgent", "{b}jobs", 1) is None

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with ExitStack() as stack:
            async with trio.open_nursery() as nursery:
                for _ in range(20):
                    nursery.start_soon(work, stack.enter_context(scene.connect()))
                    await trio.sleep(0.05)
        masters = (scene.master, scene.cluster.second[0])
        assert sum(count_calls(node, b"brpop") for node in masters) == 1  # for 60 commands
        assert await read_counter(client) == 0
        await trio.sleep(SETTLE_SECONDS)
        assert await read_counter(client, "router_awaited_keys") == 0

    play(scenario)


def test_a_short_timeout_does_not_miss_an_element_behind_other_clients() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add("BLPOP {a}urgent {b}jobs 0")
        _, reply = await client.pipeline(
            [("RPUSH", "{b}jobs", 1, 2), ("BLPOP", "{a}urgent", "{b}jobs", "0.001")]
        )
        assert reply == [b"{b}jobs", b"2"]

    play_with_workers(scenario)


@pytest.mark.long
def test_clients_that_leave_or_need_more_do_not_hold_up_the_queue() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add("BLMOVEM {b}jobs {a}working LEFT RIGHT 0 EXACTLY 2 BULK")
        await workers.add("BRPOP {a}urgent {b}jobs 0.3")
        await workers.add(POP)
        await send(client, PUSH)
        assert workers.replies == {1: None, 2: [b"{b}jobs", b"job"]}
        await send(client, "RPUSH {b}jobs 1 2")
        assert workers.replies[0] == [b"1", b"2"]

    play_with_workers(scenario)


@pytest.mark.long
def test_only_a_new_client_gets_the_error_for_a_key_of_another_type() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP)
        await send(client, "SET {a}low text")
        with pytest.raises(ErrorReply, match="WRONGTYPE"):
            await client.call(*POP.split())
        await send(client, PUSH)
        assert workers.replies == {0: [b"{b}jobs", b"job"]}

    play_with_workers(scenario)


@pytest.mark.long
def test_an_entry_wakes_the_readers_that_it_is_new_to() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, "XADD {b}jobs 1-1 field old")
        for last_id in ("$", "5", "1-1"):
            await workers.add(f"XREAD BLOCK 0 STREAMS {{a}}urgent {{b}}jobs $ {last_id}")
        await send(client, "XADD {b}jobs 2-1 field new")
        entries = [[b"{b}jobs", [[b"2-1", [b"field", b"new"]]]]]
        assert workers.replies == {0: entries, 2: entries}

    play_with_workers(scenario)


@pytest.mark.long
def test_all_consumers_get_an_error_when_their_group_is_destroyed() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await create_groups(client)
        await workers.add(READ_GROUP, 2)
        await send(client, "XGROUP DESTROY {b}jobs g")
        await scene.cluster.wait_until(lambda: len(workers.replies) == 2)
        assert [reply.code for reply in workers.replies.values()] == ["NOGROUP"] * 2

    play_with_workers(scenario)


@pytest.mark.long
def test_a_consumer_claims_an_entry_that_becomes_idle() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await create_groups(client)
        await send(client, "XADD {b}jobs 1-1 field value", READ_GROUP)
        await workers.add(READ_GROUP.replace("me", "other CLAIM 2000"))
        assert not workers.replies
        await scene.cluster.wait_until(lambda: bool(workers.replies))
        assert await read_counter(client) <= 4  # the router does not poll
        assert workers.replies[0][0][1][0][0] == b"1-1"

    play_with_workers(scenario)


def test_users_and_databases_share_no_rights_and_no_elements() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, "ACL SETUSER worker on nopass ~* +brpop +ping")
        await workers.add(f"SELECT 1; {POP}")
        await workers.add(f"AUTH worker any; {POP}", 2)
        await workers.add(POP)
        await send(client, PUSH)
        assert workers.replies == {1: [b"{b}jobs", b"job"]}
        await send(client, "ACL SETUSER worker -brpop", PUSH)
        assert workers.replies[2].code == "NOPERM"
        assert workers.replies[3] == [b"{b}jobs", b"job"]
        await send(client, "SELECT 1", PUSH)
        assert workers.replies[0] == [b"{b}jobs", b"job"]

    play_with_workers(scenario, "cluster-databases 2")


@pytest.mark.parametrize(
    ("request_", "write"), [(POP, PUSH), long(READ_GROUP, "XADD {b}jobs * field value")]
)
def test_the_longest_waiting_client_of_two_routers_is_served(request_: str, write: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        if request_ == READ_GROUP:
            await create_groups(client)
        other = await start_other_router(scene)
        routers = (other, None, None, other, other, None, other, None)
        for router in routers:
            await workers.add(request_, 1, router)
        for count in range(1, len(routers) + 1):
            await client.call(*write.split())
            await trio.sleep(MAX_RESERVATION_NS / 10e9)
            assert list(workers.replies) == list(range(count))

    play_with_workers(scenario)


@pytest.mark.long
def test_a_client_that_has_left_another_router_delays_no_element() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        other = await start_other_router(scene)
        for router in (None, other):
            await workers.add("BRPOP {a}urgent {b}jobs 1.5", 1, router)
        for router in (other, None):
            await workers.add(POP, 1, router)
        while len(workers.replies) < 2:  # noqa: ASYNC110 time is virtual
            await trio.sleep(0.01)
        for count in (3, 4):
            await client.call(*PUSH.split())
            await trio.sleep(MAX_RESERVATION_NS / 10e9)
            assert list(workers.replies) == list(range(count))

    play_with_workers(scenario)


def test_a_frozen_router_delays_an_element_only_briefly() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        other = await start_other_router(scene)
        await workers.add(POP, 5, other)
        await workers.add(POP)
        other.freeze(True)
        await send(client, PUSH)
        await trio.sleep(MAX_RESERVATION_NS / 1e9)
        assert list(workers.replies) == [5]

    play_with_workers(scenario)


@pytest.mark.long_except("0.0001")
@pytest.mark.parametrize("timeout", ["0.0001", "0.02"])
def test_pop_takes_an_element_left_to_a_frozen_router_before_timing_out(
    timeout: str,
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        other = await start_other_router(scene)
        await workers.add(POP, 1, other)
        other.freeze(True)
        await client.call(*PUSH.split())
        assert await client.call("BRPOP", "{a}urgent", "{b}jobs", timeout) == [b"{b}jobs", b"job"]

    play_with_workers(scenario)


def test_clients_keep_their_places_through_a_failover() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP, 3)
        scene.kill()
        await send(client, PUSH)
        assert workers.replies == {0: [b"{b}jobs", b"job"]}

    play_with_workers(scenario)


@pytest.mark.long
@pytest.mark.parametrize("key_by_key", [False, True])
def test_clients_follow_a_slot_that_moves_unnoticed(key_by_key: bool) -> None:
    """The second client's keys are on one shard before the move, and on two afterwards."""

    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP)
        await workers.add("BRPOP {c}urgent {b}jobs 0")
        cluster = scene.cluster
        await cluster.move(cluster.second, key_by_key=key_by_key)
        await cluster.call(cluster.second[0], "LPUSH", "{b}jobs", "job", "job")
        await cluster.wait_until(lambda: len(workers.replies) == 2)
        assert workers.replies == {number: [b"{b}jobs", b"job"] for number in (0, 1)}

    play_with_workers(scenario)


@pytest.mark.long
def test_a_pop_that_finds_an_element_at_its_first_node_needs_no_transaction() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("RPUSH", "{c}jobs", "first", "second")
        for request in ("BLPOP {b}urgent {c}jobs {a}low 0", "BLPOP {b}urgent {c}jobs 0"):
            assert (await client.call(*request.split()))[0] == b"{c}jobs"
        assert await read_counter(client) == 0

    play(scenario)
