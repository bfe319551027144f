"""A node serves a router's blocked client within the write, and exactly once.

All scenarios run whole servers in virtual time. The tags {b} and {c} belong to the first shard, and
{a} to the second.
"""

from __future__ import annotations

from typing import Final

import pytest
import trio

from sentrio.cluster.managed.waits.messages import FIRST_WAIT_INDEX, MAX_SILENCE_NS
from sentrio.cluster.router.router import Router
from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.resp import encode_request
from sentrio.old_formats.logs import COMPLETION
from tests.plugins.suites import long
from tests.simulation.blocked_clients import (
    SETTLE_SECONDS,
    WARM_UP,
    Workers,
    count_blocked,
    parse,
    play_with_workers,
    send,
    stall_transaction,
    start_other_router,
)
from tests.simulation.everything import Helper
from tests.simulation.routed import Scene
from tests.simulation.two_shards import get_participant
from tests.workload.platform import Process

POP: Final = "BLPOP {b}q 0"
MOVE: Final = "BLMOVE {b}q {c}taken LEFT RIGHT 0"
PUSH: Final = "RPUSH {b}q job"
JOB: Final = [b"{b}q", b"job"]
ENTRY: Final = [[b"{b}q", [[b"1-1", [b"text", b"first"]]]]]
ADD: Final = "XADD {b}q 1-1 text first"
CREATE_GROUP: Final = "XGROUP CREATE {b}q g $ MKSTREAM"
TRANSACTION: Final = f"MULTI; INCR {{a}}x; {PUSH}; EXEC"
# The first request holds the others in the router, until all have arrived and can share a batch.
BATCH: Final = "BLPOP {c}nothing 0.01; SET {a}x 1; %s; SET {a}x 2"


async def read_blocked_id(client: AsyncConnection) -> bytes:
    lines = (await client.call("CLIENT", "LIST")).splitlines()
    return bytes(next(line for line in lines if b" flags=b " in line).split()[0][len("id=") :])


@pytest.mark.parametrize("frame", ["%s", BATCH], ids=["node", "transaction"])
def test_a_client_is_served_before_the_next_request_of_a_pipeline(frame: str) -> None:
    cases: list[tuple[str, str, Reply, Reply]] = [
        ("XREAD BLOCK 0 STREAMS {b}q $", f"{ADD}; DEL {{b}}q", ENTRY, 1),
        (f"{CREATE_GROUP}; XREADGROUP GROUP g me BLOCK 0 STREAMS {{b}}q >",
         f"{ADD}; XACK {{b}}q g 1-1", ENTRY, 1),
        ("XREAD BLOCK 0 STREAMS {b}q +",
         f"MULTI; XADD {{b}}q 1-0 text old; {ADD}; EXEC; DEL {{b}}q", ENTRY, 1),
        (POP, f"{PUSH}; SETNX {{b}}q done", JOB, 1),
        ("BLMPOP 0 2 {c}q {b}q LEFT COUNT 5", f"{PUSH}; {PUSH}", [b"{b}q", [b"job"]], 1),
        (POP, f"{PUSH}; RPUSHX {{b}}q other", JOB, 0),
        (POP, f"{PUSH}; ZADD {{b}}q 1 other", JOB, 1),
        (POP, f"{PUSH}; EVAL return(redis.call('LLEN','{{b}}q')) 1 {{b}}x", JOB, 0),
        ("BZPOPMIN {b}q 0", "ZADD {b}q 2 job; ZADD {b}q XX CH 1 job", [*JOB, b"2"], 0),
        ("BZPOPMIN {b}q 0", "ZADD {b}q 2 job; ZADD {b}q 1 job", [*JOB, b"2"], 1),
        (MOVE, f"{PUSH}; LPOP {{c}}taken", b"job", b"job"),
        (POP, "RPUSH {a}q job; RENAME {a}q {b}q; EXISTS {b}q", JOB, 0),
    ]  # fmt: skip

    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        for number, (request, pipeline, expected, last) in enumerate(cases):
            await workers.add(request)
            replies = await client.pipeline(parse(frame % pipeline))
            await send(client, "DEL {b}q")
            assert workers.replies.get(number) == expected, request
            assert replies[-1 if frame == "%s" else -2] == last, request

    play_with_workers(scenario)


def test_no_client_is_served_in_the_middle_of_a_transaction() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP)
        replies = await client.pipeline(parse(TRANSACTION.replace("EXEC", "LPOP {b}q; EXEC")))
        assert replies[-1] == [1, 1, b"job"]
        assert await count_blocked(client) == 1

    play_with_workers(scenario)


@pytest.mark.parametrize(
    ("request_", "push", "counts"),
    [(POP, PUSH, [1, 1, 1, 1, 1, 2]), ("BZPOPMIN {b}q 0", "ZADD {b}q 0 job", [1, 1, 1, 1, 1, 0])],
    ids=["list", "sorted set"],
)
def test_producers_share_a_transaction_although_workers_are_blocked(
    request_: str, push: str, counts: list[int]
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(request_, 4)
        participant = get_participant(scene.master)
        before = participant.committed
        replies = await client.pipeline(parse(BATCH % "; ".join([push] * 6)))
        await send(client)
        assert replies[2:-1] == counts
        assert [reply[:2] for reply in workers.replies.values()] == [JOB] * 4
        assert (participant.committed - before, participant.aborted) == (1, 0)

    play_with_workers(scenario)


@pytest.mark.parametrize("fails_over", [False, True])
@pytest.mark.parametrize(
    ("request_", "pushes", "expected"),
    [
        (POP, "LPUSH {b}q 1; LPUSH {b}q 2 3", [[b"{b}q", b"1"], [b"{b}q", b"3"]]),
        ("BLPOP {c}q {b}q 0", "LPUSH {b}q 1; LPUSH {c}q 2", [[b"{b}q", b"1"], [b"{c}q", b"2"]]),
        ("BLMPOP 0 1 {b}q LEFT COUNT 5", f"{PUSH}; {PUSH}", [[b"{b}q", [b"job"]]] * 2),
        ("BZPOPMIN {b}q 0", "ZADD {b}q 2 job; ZADD {b}q 2 job", [[*JOB, b"2"]] * 2),
        long("BZPOPMIN {b}q 0", "ZADD {b}q 2 job; ZADD {b}q 1 a",
             [[*JOB, b"2"], [b"{b}q", b"a", b"1"]]),
        long(MOVE, "LPUSH {b}q 1; LPUSH {b}q 2", [b"1", b"2"]),
        ("XREAD BLOCK 0 STREAMS {b}q $", f"{ADD}; XADD {{b}}q MAXLEN 1 2 a b", [ENTRY] * 2),
    ],
)  # fmt: skip
def test_each_client_gets_the_element_that_redis_would_give_it(
    request_: str, pushes: str, expected: list[Reply], fails_over: bool
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        await workers.add(request_, 2)
        async with stall_transaction(scene, client, BATCH % pushes):
            if fails_over:
                scene.kill()
        await send(client, "EXISTS {b}q")
        assert workers.replies == dict(enumerate(expected))

    play_with_workers(scenario)


def test_the_next_client_does_not_move_an_element_into_a_key_that_the_batch_deletes() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP, "RPUSH {c}taken old")
        await workers.add(POP)
        await workers.add(MOVE)
        pipeline = BATCH % f"{PUSH}; RPOP {{c}}taken"
        async with stall_transaction(scene, client, pipeline):
            await workers.disconnect(0)
        await send(client)
        assert await client.call("LRANGE", "{c}taken", 0, -1) == [b"job"]

    play_with_workers(scenario)


@pytest.mark.parametrize(
    ("classes", "events"), [("Kl", "rpush lpop rpush"), ("Kn", "new new")], ids=["list", "new"]
)
def test_the_events_of_a_pop_precede_those_of_the_next_push(classes: str, events: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP)
        heard: list[Reply] = []
        with scene.connect() as subscriber:
            await subscriber.call("SUBSCRIBE", "__keyspace@0__:{b}q")
            await client.pipeline(parse(BATCH % f"{PUSH}; {PUSH}"))
            await send(client)
            with trio.move_on_after(SETTLE_SECONDS):
                await subscriber.listen(("PING",), heard.append)
        assert [each[2].decode() for each in heard if each[0] == b"message"] == events.split()

    play_with_workers(scenario, f"notify-keyspace-events {classes}")


def test_a_successor_delivers_the_pop_that_an_older_build_has_prepared() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        await workers.add(POP)
        assert isinstance(scene.router, Helper)
        assert scene.router.server is not None
        router = find_component(scene.router.server.engine.components, Router)
        (registration,) = router.blocking.registry.active.values()
        upstream = registration.find_upstream()
        assert upstream is not None
        record = [upstream.stream.split(b":")[2], b"%d" % (FIRST_WAIT_INDEX + registration.id)]
        async with stall_transaction(scene, client, TRANSACTION.replace("EXEC", "LPOP {b}q; EXEC")):
            (prepared,) = get_participant(scene.replica).prepared.values()
            prepared[6] += encode_request([COMPLETION, b"0", b"2", *record, encode_request(JOB)])
            scene.kill()
            await trio.sleep(2 * SETTLE_SECONDS)
        await send(client, "EXISTS {b}q")
        assert workers.replies == {0: JOB}

    play_with_workers(scenario)


@pytest.mark.parametrize(
    ("requests", "pipeline", "last"),
    [
        (["BLPOP {b}q {c}q 0"], (f"MULTI; INCR {{a}}x; RPUSH {{c}}q low; {PUSH}; EXEC; "
         "LPOP {b}q"), None),
        (["BLPOP {c}q 0", POP], (f"{PUSH}; MULTI; INCR {{a}}x; RPOPLPUSH {{c}}q {{a}}q; "
         "DEL {b}q; EXEC"), [2, None, 0]),
        (["BLMOVE {b}q {b}x LEFT LEFT 0", MOVE], f"{PUSH}; LLEN {{c}}taken", 1),
    ],
    ids=["two keys with data", "steps out of order", "a move that fails"],
)  # fmt: skip
def test_a_batch_is_split_if_its_pops_are_hard_to_foresee(
    requests: list[str], pipeline: str, last: Reply
) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        for request in requests:
            await workers.add(request)
        assert (await client.pipeline(parse(BATCH % pipeline)))[-2] == last
        await send(client)
        assert workers.replies[len(requests) - 1] in (JOB, b"job")

    play_with_workers(scenario)


def test_queues_are_served_in_the_order_of_the_pushes_although_one_has_run_early() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP)
        await workers.add("BLMOVE {c}q {b}q LEFT LEFT 0")
        # The router needs to look at `{c}q` for the move, so it sends the second push first.
        await client.pipeline(
            parse(f"MULTI; {PUSH}; RPUSH {{c}}q 2; RPOPLPUSH {{a}}q {{c}}q; EXEC")
        )
        await send(client)
        assert workers.replies == {0: JOB, 1: b"2"}

    play_with_workers(scenario)


def test_a_batch_sees_the_end_of_a_chain_of_moves() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(MOVE)
        await workers.add("BLMOVE {c}taken {c}done LEFT RIGHT 0")
        pipeline = parse(BATCH % f"{PUSH}; LLEN {{c}}done")
        assert (await client.pipeline(pipeline))[-2] == 1

    play_with_workers(scenario)


def test_a_push_is_not_acknowledged_before_the_move_that_it_causes() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        await workers.add(MOVE)
        scene.simulation.delay(scene.router.host, scene.master.host, 0.03)
        await client.pipeline(parse(TRANSACTION))
        assert await scene.cluster.call(scene.master, "LLEN", "{c}taken") == 1

    play_with_workers(scenario)


@pytest.mark.long_except("failover", "handover")
@pytest.mark.parametrize("delay", ["failover", "handover", "dead router", "timeout"])
def test_a_successor_commits_once_the_waits_are_back(delay: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        other = await start_other_router(scene)
        await workers.add("BLPOP {b}q 0.6" if delay == "timeout" else POP, 1, other)
        expires = delay in ("failover", "handover")
        ending = "PEXPIRE {b}q 10; EXEC" if expires else "EXEC"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(resume_later, scene, other, delay != "dead router")
            async with stall_transaction(scene, client, TRANSACTION.replace("EXEC", ending)):
                other.freeze(True)
                if delay == "handover":
                    await scene.cluster.call(scene.replica, "CLUSTER", "FAILOVER")
                    await trio.sleep(SETTLE_SECONDS)
                else:
                    scene.simulation.reset(scene.master.host, other.host)
                    scene.kill()
        assert await client.call("LLEN", "{b}q") == (not expires)
        await send(client)
        assert workers.replies.get(0) == (JOB if expires else None)

    async def resume_later(scene: Scene, router: Process, resumes: bool) -> None:
        successor = get_participant(scene.replica)
        await scene.cluster.wait_until(lambda: successor.is_active)
        await trio.sleep(1)
        if resumes:
            router.freeze(False)
            await trio.sleep(0.6)
            assert not successor.prepared

    play_with_workers(scenario)


def test_a_commit_serves_its_clients_although_writes_are_paused() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        await workers.add(POP)
        async with stall_transaction(scene, client, TRANSACTION):
            await scene.cluster.call(scene.master, "CLIENT", "PAUSE", 60_000, "WRITE")
        await send(client)
        assert workers.replies == {0: JOB}

    play_with_workers(scenario)


def test_interleaved_scripts_see_no_pop_between_their_commands() -> None:
    script = """
        local before = redis.call('LLEN', KEYS[2])
        redis.call('RPUSH', KEYS[2], redis.call('INCR', KEYS[1]))
        redis.call('INCR', KEYS[1])
        return redis.call('LLEN', KEYS[2]) - before
    """

    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        for queue in ("{b}q", "{c}q"):
            await workers.add(f"BLPOP {queue} 0")
        calls = [("EVAL", script, 2, "{a}x", "{b}q"), ("EVAL", script, 2, "{d}x", "{c}q")]
        assert await client.pipeline(calls) == [1, 1]
        await send(client)
        assert len(workers.replies) == 2

    play_with_workers(scenario)


def test_a_served_move_invalidates_the_elements_that_the_router_has_read_ahead() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(MOVE)
        await send(client, "RPUSH {c}taken 1 2 3")
        take = "LMOVE {c}taken {a}done RIGHT RIGHT"
        await client.pipeline(parse(f"{take}; {take}; {PUSH}; {take}; {take}"))
        assert await client.call("LRANGE", "{a}done", 0, -1) == [b"3", b"2", b"job", b"1"]

    play_with_workers(scenario)


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_signal_that_expires_during_a_slow_commit_is_delivered(fails_over: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        await workers.add(POP, 2)
        release = TRANSACTION.replace("EXEC", "PEXPIRE {b}q 10; EXEC")
        async with stall_transaction(scene, client, release):
            assert not workers.replies
            if fails_over:
                scene.kill()
        await scene.cluster.wait_until(lambda: bool(workers.replies))
        await send(client, "RPUSH {b}q next")
        assert workers.replies == {0: JOB, 1: [b"{b}q", b"next"]}

    play_with_workers(scenario)


def test_a_client_keeps_its_place_if_the_transaction_aborts() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        await workers.add(POP, 2)
        await scene.cluster.call(scene.cluster.second[0], "CONFIG", "SET", "maxmemory", 1)
        await client.pipeline(parse(TRANSACTION))
        await send(client, "RPUSH {b}q next")
        assert get_participant(scene.master).aborted
        assert workers.replies == {0: [b"{b}q", b"next"]}

    play_with_workers(scenario)


@pytest.mark.parametrize("request_", [POP, long(MOVE)])
@pytest.mark.parametrize("loss", ["lose_replies", "lose_writes"])
def test_a_failover_neither_loses_nor_doubles_an_element(loss: str, request_: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(request_, 2)
        getattr(scene, loss)()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scene.send_and_kill, client, parse(PUSH))
            await trio.sleep(SETTLE_SECONDS)
            assert not workers.replies
        await send(client)
        assert workers.replies == {0: JOB if request_ == POP else b"job"}
        assert await client.call("LLEN", "{b}q") == 0
        assert await client.call("LLEN", "{c}taken") == (request_ == MOVE)

    play_with_workers(scenario)


@pytest.mark.parametrize("end", ["timeout", "unblock"])
def test_a_pop_wins_against_a_later_end_of_the_wait(end: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        async def unblock() -> None:
            with scene.connect() as admin:
                assert await admin.call("CLIENT", "UNBLOCK", blocked) == 0

        await send(client, WARM_UP)
        await workers.add("BLPOP {b}q 0.4" if end == "timeout" else POP)
        blocked = await read_blocked_id(client)
        scene.replica.freeze(True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.pipeline, parse(PUSH))
            await trio.sleep(0.05)
            if end == "unblock":
                nursery.start_soon(unblock)
            await trio.sleep(0.2)
            assert not workers.replies
            scene.replica.freeze(False)
        await send(client)
        assert workers.replies == {0: JOB}

    play_with_workers(scenario)


def test_a_push_does_not_wait_for_the_locked_destination_of_a_move() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, WARM_UP)
        await workers.add(MOVE)
        await workers.add("BLPOP {c}taken {b}other 0")
        async with stall_transaction(scene, client, "MULTI; INCR {a}x; DEL {c}taken; EXEC"):
            with scene.connect() as producer:
                pushes = parse(f"RPUSH {{b}}other job; DEL {{b}}other; {PUSH}")
                assert await producer.pipeline(pushes) == [1, 0, 1]
            assert get_participant(scene.master).prepared
            assert 0 not in workers.replies
        await send(client)
        assert workers.replies == {0: b"job", 1: [b"{b}other", b"job"]}

    play_with_workers(scenario)


def test_nothing_is_popped_for_a_silent_router() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        other = await start_other_router(scene)
        await workers.add(POP, 1, other)
        await workers.add(POP)
        other.freeze(True)
        await trio.sleep(MAX_SILENCE_NS / 1e9 + SETTLE_SECONDS)
        assert await client.pipeline(parse(f"{PUSH}; {PUSH}")) == [1, 1]
        await send(client)
        assert workers.replies == {1: JOB}
        assert await client.call("LLEN", "{b}q") == 1
        other.freeze(False)
        await scene.cluster.wait_until(lambda: 0 in workers.replies)

    play_with_workers(scenario)


@pytest.mark.parametrize("pipeline", [PUSH, TRANSACTION])
def test_the_command_runs_with_the_current_rights_of_its_client(pipeline: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, "ACL SETUSER worker on >secret ~* +blpop +ping")
        await workers.add(f"AUTH worker secret; {POP}")
        await workers.add(POP)
        await send(client, "ACL SETUSER worker -blpop")
        await client.pipeline(parse(pipeline))
        await send(client)
        assert (workers.replies[0].code, workers.replies[1]) == ("NOPERM", JOB)

    play_with_workers(scenario)


def test_nothing_is_popped_while_the_node_pauses_writes() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await send(client, PUSH)
        await scene.cluster.call(scene.master, "CLIENT", "PAUSE", 60_000, "WRITE")
        await workers.add(POP)
        assert await scene.cluster.call(scene.master, "LLEN", "{b}q") == 1
        await scene.cluster.call(scene.master, "CLIENT", "UNPAUSE")
        await send(client)
        assert workers.replies == {0: JOB}

    play_with_workers(scenario)


def test_a_router_is_not_silent_while_the_node_postpones_its_heartbeats() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        scene.replica.freeze(True)  # otherwise it would replace the paused master
        await send(client, WARM_UP)
        await workers.add(POP)
        with scene.connect(scene.master) as direct:
            pause = f"CLIENT PAUSE {MAX_SILENCE_NS // 1_000_000 + 200} ALL"
            assert await direct.pipeline(parse(f"{pause}; {PUSH}; DEL {{b}}q")) == [b"OK", 1, 0]

    play_with_workers(scenario)


@pytest.mark.parametrize("change", ["failover", "handover", "move"])
def test_the_new_owner_of_the_keys_serves_the_client_within_the_write(change: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        await workers.add(POP if change == "move" else "BLPOP {c}q {b}q 0")
        if change == "move":
            await scene.cluster.move(scene.cluster.second, key_by_key=False)
        elif change == "handover":
            await scene.cluster.call(scene.replica, "CLUSTER", "FAILOVER")
        else:
            scene.kill()
        await send(client, "DEL {b}q")
        await trio.sleep(2)
        assert await client.pipeline(parse(f"{PUSH}; DEL {{b}}q")) == [1, 0]
        await send(client)
        assert workers.replies == {0: JOB}

    play_with_workers(scenario)


def test_nothing_is_popped_for_a_client_that_has_just_left() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        scene.simulation.set_latency(0.0005)
        with scene.connect(scene.master) as direct:
            for seconds in (0.13, 0.26, 0.39):
                await direct.call("DEL", "{b}q")
                with scene.connect() as worker, trio.move_on_after(seconds):
                    await worker.call(*POP.split())
                await trio.sleep(0.005)
                assert await direct.pipeline(parse(f"{PUSH}; LLEN {{b}}q")) == [1, 1]

    play_with_workers(scenario)


def test_a_new_pop_is_refused_like_any_write_although_it_finds_nothing() -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        spanning = "BLPOP {a}q {b}q 0.1"
        await send(client, spanning, "CONFIG SET min-replicas-to-write 5")
        replies = await client.pipeline(parse(f"BLPOP {{b}}q 0.1; {spanning}"))
        assert [reply and reply.code for reply in replies] == ["NOREPLICAS"] * 2

    play_with_workers(scenario)


@pytest.mark.long_except("move-node", "failover-transaction")
@pytest.mark.parametrize("frame", ["%s", "INCR {c}x; %s; INCR {c}x"], ids=["node", "transaction"])
@pytest.mark.parametrize("change", ["move", "failover"])
def test_no_request_overtakes_a_wait_on_its_way_to_a_new_master(change: str, frame: str) -> None:
    async def scenario(scene: Scene, client: AsyncConnection, workers: Workers) -> None:
        async def change_owner() -> None:
            if change == "move":
                await scene.cluster.move(scene.cluster.second, key_by_key=False)
            else:
                scene.kill()
            is_changed.set()

        is_changed = trio.Event()
        await workers.add(POP, 40)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(change_owner)
            for _ in range(40):
                replies = await client.pipeline(parse(frame % f"{PUSH}; DEL {{b}}q"))
                assert replies[-1 if frame == "%s" else -2] == 0
                await trio.sleep(0.01)
            assert is_changed.is_set()

    play_with_workers(scenario)
