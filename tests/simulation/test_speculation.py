"""A script that runs ahead of its replies saves round trips, and behaves as on one server.

All scenarios run whole servers in virtual time. Keys tagged b and c belong to the first shard, and
those tagged a and d to the second.
"""

from __future__ import annotations

import random
from typing import Final

import pytest
import trio

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.info import parse_info
from tests.simulation.everything import Helper
from tests.simulation.routed import Scene, count_calls, play
from tests.simulation.transaction_steps import count_requests

# Logs a job in both shards, and returns the length of the log.
LOG_JOB: Final = """
for _ = 1, ARGV[1] do
    redis.call('XADD', KEYS[1], '*', 'event', 'added')
    redis.call('HINCRBY', KEYS[2], 'jobs', 1)
end
return redis.call('XLEN', KEYS[1])
"""
# Does something that must not happen unless KEYS[1] exists.
GUARDED: Final = """
local found = redis.call('EXISTS', KEYS[1])
if found == 1 then %s end
redis.call('INCR', KEYS[2])
return found
"""


async def count_mispredictions(client: AsyncConnection) -> int:
    return int(parse_info(await client.call("INFO", "router"))["router_script_mispredictions"])


async def teach_existence(client: AsyncConnection, script: str, *arguments: Word) -> None:
    """Let the router see that the guard's key exists, and then delete the key."""
    await client.call("SET", "{b}guard", 1)
    assert await client.call("EVAL", script, 2, "{b}guard", "{a}runs", *arguments) == 1
    await client.call("DEL", "{b}guard")


@pytest.mark.parametrize("count", [10, 3_000])
def test_calls_whose_replies_are_ignored_share_round_trips(count: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        assert await client.call("EVAL", LOG_JOB, 2, "{b}log", "{a}counts", 2) == 2
        before = count_requests(scene)
        assert await client.call("EVAL", LOG_JOB, 2, "{b}log", "{a}counts", count) == count + 2
        assert count_requests(scene) - before <= 3 + count // 100
        assert await client.call("HGET", "{a}counts", "jobs") == b"%d" % (count + 2)
        assert await count_mispredictions(client) == 0

    play(scenario)


def test_a_call_with_two_keys_in_one_slot_takes_one_round_trip() -> None:
    script = "redis.call('SET', KEYS[2], redis.call('RPOPLPUSH', KEYS[1], KEYS[1]))"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("RPUSH", "{b}jobs", *range(9))
        for _ in range(2):  # the router learns that it cannot predict the element
            await client.call("EVAL", script, 2, "{b}jobs", "{a}last")
        before = count_requests(scene)
        await client.call("EVAL", script, 2, "{b}jobs", "{a}last")
        assert count_requests(scene) - before == 1
        assert await client.call("GET", "{a}last") == b"6"

    play(scenario)


def test_the_scripts_of_a_batch_fetch_their_text_once() -> None:
    script = "redis.call('INCR', KEYS[2]) --" + "." * 50_000

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        digest = await client.call("SCRIPT", "LOAD", script)
        await client.call("CONFIG", "RESETSTAT")
        await client.pipeline([("EVALSHA", digest, 2, "{b}", "{a}")] * 12)
        info = parse_info(await scene.cluster.call(scene.master, "INFO", "stats"))
        assert int(info["total_net_output_bytes"]) < 4 * len(script)

    play(scenario)


def test_a_script_that_has_read_much_still_shares_round_trips() -> None:
    """Laravel reads all due jobs, and makes a call for each while it holds the queue's lock."""
    script = "redis.call('GET', '{b}due')" + LOG_JOB

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SETRANGE", "{b}due", 9 * 1024 * 1024, "x")
        before = count_requests(scene)
        assert await client.call("EVAL", script, 2, "{b}log", "{a}counts", 300) == 300
        assert count_requests(scene) - before <= 20

    play(scenario)


def test_a_wrong_prediction_leaves_no_trace(capsys: pytest.CaptureFixture[str]) -> None:
    script = GUARDED % (
        "redis.call('INCR', '{c}writes') redis.call('PUBLISH', 'news', ARGV[1]) "
        "redis.log(redis.LOG_WARNING, 'guard passed in run ' .. ARGV[1])"
    )

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.master) as subscriber:
            await subscriber.call("SUBSCRIBE", "news")
            await teach_existence(client, script, 1)
            assert await client.call("EVAL", script, 2, "{b}guard", "{a}runs", 2) == 0
            assert await client.call("MGET", "{c}writes", "{a}runs") == [b"1", b"2"]
            assert await count_mispredictions(client) == 1
            await trio.sleep(0.5)
            # Each call returns the next message, or else the reply to a PING.
            assert [(await subscriber.call("PING"))[-1] for _ in range(2)] == [b"1", b""]

    play(scenario)
    log = capsys.readouterr().out
    assert (log.count("guard passed in run 1"), log.count("guard passed in run 2")) == (1, 0)


def test_mispredicted_call_is_not_predicted_again_for_a_while() -> None:
    script = "redis.call('SET', KEYS[2], redis.call('INCR', KEYS[1])) return 1"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for _ in range(20):
            await client.call("EVAL", script, 2, "{b}counter", "{a}copy")
        assert await client.call("GET", "{a}copy") == b"20"
        assert await count_mispredictions(client) == 1

    play(scenario)


def test_a_loop_on_a_predicted_reply_ends() -> None:
    script = """
    local count = 0
    while redis.call('LPOP', KEYS[1]) and count < tonumber(ARGV[1]) do count = count + 1 end
    return count
    """

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("RPUSH", "{b}queue", *["job"] * 10)
        assert await client.call("EVAL", script, 2, "{b}queue", "{a}", 3) == 3
        assert await client.call("EVAL", script, 2, "{b}queue", "{a}", 10**9) == 6

    play(scenario)


def test_a_wrong_prediction_does_not_make_a_script_wait_for_a_dead_shard() -> None:
    script = "if redis.call('EXISTS', KEYS[1]) == 1 then redis.call('INCR', '{a}') end return 1"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("SET", "{b}guard", 1)
        await client.call("EVAL", script, 1, "{b}guard")
        await client.call("DEL", "{b}guard")
        for node in scene.cluster.second:
            node.crash(power=False)
        with trio.fail_after(3):
            assert await client.call("EVAL", script, 1, "{b}guard") == 1

    play(scenario, "cluster-require-full-coverage no")


def test_a_wrong_prediction_does_not_make_a_script_fail_for_lack_of_rights() -> None:
    script = GUARDED % "redis.call('INCR', ARGV[1])"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("ACL", "SETUSER", "app", "on", ">secret", "+@all", "~{*")
        await client.call("AUTH", "app", "secret")
        await teach_existence(client, script, "{c}allowed")
        assert await client.call("EVAL", script, 2, "{b}guard", "{a}runs", "forbidden") == 0

    play(scenario)


def test_a_wrong_prediction_does_not_fail_a_watch() -> None:
    script = GUARDED % "redis.call('INCR', '{c}writes')"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await teach_existence(client, script)
        await client.call("WATCH", "{d}unchanged")
        run = ("EVAL", script, 2, "{b}guard", "{a}runs")
        assert (await client.pipeline([("MULTI",), run, ("EXEC",)]))[-1] == [0]

    play(scenario)


@pytest.mark.parametrize("command", ["EVAL", "FCALL", "MULTI"])
def test_concurrent_scripts_draw_different_random_numbers(command: str) -> None:
    body = "redis.call('SET', KEYS[2], redis.call('INCR', KEYS[1])) return math.random(1e9)"
    library = f"#!lua name=l\nredis.register_function('draw', function(KEYS) {body} end)"
    start = ("FCALL", "draw") if command == "FCALL" else ("EVAL", body)
    runs: list[list[Word]] = [[*start, 2, f"{{a}}{at}", f"{{b}}{at}"] for at in range(40)]

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("FUNCTION", "LOAD", library)
        if command == "MULTI":
            *_, numbers = await client.pipeline([["MULTI"], *runs, ["EXEC"]])
        else:
            numbers = await client.pipeline(runs)
        assert len(set(numbers)) == len(runs)

    play(scenario)


def test_a_replay_does_not_draw_again() -> None:
    """Otherwise a rare branch would have to be drawn twice in a row."""
    script = "if math.random() < 0.1 then redis.call('INCR', KEYS[2]) end return 1"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for _ in range(300):
            await client.call("EVAL", script, 2, "{a}", "{b}")
        assert await count_mispredictions(client) == 0
        assert 15 < int(await client.call("GET", "{b}")) < 45

    play(scenario)


def test_a_script_that_cannot_be_replayed_is_no_longer_predicted() -> None:
    script = "redis.call('SET', KEYS[2], os.clock() .. tostring({})) redis.call('INCR', KEYS[1])"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for _ in range(20):
            assert await client.call("EVAL", script, 2, "{a}", "{b}") is None
        assert await count_mispredictions(client) == 1

    play(scenario)


class StepTimer(trio.abc.Instrument):
    """Makes each reading of a server's clock take 0.1 ms, and finds its longest run in one task."""

    def __init__(self, server: Helper, monkeypatch: pytest.MonkeyPatch) -> None:
        self.longest_seconds = self._seconds = 0.0
        read = server.clock.monotonic_ns

        def read_slowly() -> int:
            server.clock.spend(0.0001)
            self._seconds += 0.0001
            return read()

        monkeypatch.setattr(server.clock, "monotonic_ns", read_slowly)

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self.longest_seconds = max(self.longest_seconds, self._seconds)
        self._seconds = 0.0


def test_a_script_that_waits_for_no_reply_still_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("EVAL", LOG_JOB, 2, "{b}log", "{a}counts", 2)
        assert isinstance(scene.router, Helper)
        timer = StepTimer(scene.router, monkeypatch)
        trio.lowlevel.add_instrument(timer)
        assert await client.call("EVAL", LOG_JOB, 2, "{b}log", "{a}counts", 250) == 252
        assert timer.longest_seconds < 0.02

    play(scenario)


def test_no_script_overtakes_one_that_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """That would abort the attempt, and each script would run again."""
    script = """
    for _ = 1, ARGV[1] do redis.call('EXISTS', KEYS[2]) end
    return redis.call('INCRBY', KEYS[1], 1)
    """

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        await client.call("EVAL", script, 2, "{b}count", "{a}missing", 2)
        assert isinstance(scene.router, Helper)
        StepTimer(scene.router, monkeypatch)
        before = count_calls(scene.master, b"incrby")
        requests = [("EVAL", script, 2, "{b}count", "{a}missing", count) for count in (50, 1)]
        assert await client.pipeline(requests) == [2, 3]
        assert count_calls(scene.master, b"incrby") - before == 2

    play(scenario)


def test_script_kill_ends_the_oldest_script_of_a_batch_and_no_other_request() -> None:
    endless = "while redis.call('INCR', KEYS[1]) do redis.call('PING') end"
    brief = "repeat redis.call('PING') until redis.call('TIME')[1] + 0 > ARGV[1] + 0 return 1"

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        async def kill() -> None:
            await trio.sleep(0.3)
            with scene.connect() as other:
                assert await other.call("SCRIPT", "KILL") == b"OK"

        now, _ = await client.call("TIME")
        requests: list[list[Word]] = [
            ["MSET", "{a}", 1, "{b}", 1],
            ["EVAL", endless, 2, "{a}", "{b}"],
            ["EVAL", brief, 2, "{c}", "{d}", now],
        ]
        with trio.fail_after(3):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(kill)
                stored, killed, other = await client.pipeline(requests)
        assert (stored, other, await client.call("GET", "{a}")) == (b"OK", 1, b"1")
        assert "Script killed" in killed.text

    play(scenario)


def draw_statement(draw: random.Random, depth: int) -> str:
    """Return Lua whose calls and control flow may depend on earlier replies."""
    text, items = (f"KEYS[{draw.choice(keys)}]" for keys in ((1, 2, 3), (4, 5, 6)))
    word = draw.choice(["ARGV[1]", "#found", "type(last) == 'string' and last or 'none'"])
    call = draw.choice(
        [
            f"'GET', {text}",
            f"'SET', {text}, {word}",
            f"'INCR', {text}",  # fails for some values
            f"'DEL', {text}, {items}",
            f"'EXISTS', {items}",
            f"'RPUSH', {items}, {word}",
            f"'LPOP', {items}",
            f"'LLEN', {draw.choice([text, items])}",  # fails for a string
            f"'RPOPLPUSH', {items}, KEYS[{draw.choice((4, 5, 6))}]",
            f"'MGET', KEYS[1], {text}",
            f"'RENAME', {text}, KEYS[2]",
            "'ECHO', 'without keys'",
        ]
    )
    kind = draw.randrange(8 if depth else 6)
    if kind < 2:
        return f"redis.pcall({call})"
    if kind < 5:
        return f"last = redis.pcall({call}) found[#found + 1] = last"
    if kind == 5:
        return f"last = redis.call({call})"
    body = " ".join(draw_statement(draw, depth - 1) for _ in range(2))
    if kind == 6:
        return f"if last and last ~= 0 then {body} else {draw_statement(draw, depth - 1)} end"
    return f"for _ = 1, math.min(redis.call('LLEN', {items}), 3) do {body} end"


@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(3))
def test_random_scripts_equal_those_on_one_node(seed: int) -> None:
    draw = random.Random(seed)
    bodies = [
        " ".join(draw_statement(draw, 2) for _ in range(draw.randint(1, 6))) for _ in range(25)
    ]
    scripts = [f"local found, last = {{}}, false {body} return found" for body in bodies]
    spread = [f"{{{tag}}}spread{at}" for at, tag in enumerate("abcdba")]
    together = [f"{{b}}together{at}" for at in range(6)]

    async def run(client: AsyncConnection, keys: list[str], runs: list[tuple[str, int]]) -> str:
        requests: list[list[Word]] = [["EVAL", script, 6, *keys, word] for script, word in runs]
        requests += [["MGET", *keys[:3]]]
        requests += [["LRANGE", key, 0, -1] for key in keys[3:]]
        return repr(describe(await client.pipeline(requests)))

    def describe(reply: Reply) -> object:
        if isinstance(reply, list):
            return [describe(each) for each in reply]
        return reply.text if isinstance(reply, ErrorReply) else reply

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        with scene.connect(scene.master) as direct:
            for _ in range(60):
                chosen = draw.choices(draw.sample(scripts, 2), k=draw.choice([1, 1, 6]))
                runs = [(script, draw.randrange(3)) for script in chosen]
                assert await run(client, spread, runs) == await run(direct, together, runs), runs
        assert await count_mispredictions(client) > 3

    play(scenario)


def test_a_call_without_keys_that_would_wait_for_the_commit_gets_an_error() -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        for call, code in [
            ("'ZUNIONSTORE', 'a', 'x', 'b'", "ERR"),
            ("'FT.ALIASDEL', 1", "REFUSED"),
        ]:
            script = "EVAL", f"return redis.pcall({call})", 2, "{a}", "{b}"
            assert [error.code for error in await client.pipeline([script] * 3)] == [code] * 3
        with scene.connect(scene.master) as direct:
            text = "#!lua\nreturn redis.pcall('ZUNIONSTORE', 'a', 'x', 'b')"
            (error,) = await direct.pipeline([("EVAL", text, 0)])
            assert error.text.startswith("ERR value is not an integer")

    play(scenario)
