"""Scripts that take long, eat memory or fail halfway, and what other clients see of them."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from sentrio.testing import ServerProcess, wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import OK, PONG, Client, Error, Map, Push, Simple, info
from tests.support.deployments.replicas import digest, wait_for_equality, wait_for_link
from tests.support.deployments.servers import node_command

ENDLESS = "while true do end"
# Counts in a loop for about as many milliseconds of processor time.
COUNTING = """
local began = os.clock()
while os.clock() - began < ARGV[1] / 1000 do redis.call('INCR', 'counter') end
return redis.call('GET', 'counter')
"""
BUSY = b"BUSY Redis is busy running a script. You can only call %b KILL or SHUTDOWN NOSAVE."
NOT_BUSY = Error(b"NOTBUSY No scripts in execution right now.")


def await_busy(client: Client, kind: bytes = b"SCRIPT") -> None:
    """Wait until the server refuses requests because of a script."""
    wait_until(lambda: client("GET", "x") == Error(BUSY % kind), "the server is not busy")


def await_script(client: Client) -> None:
    """Wait until a script is running."""

    def is_running() -> bool:
        stats = client("FUNCTION", "STATS")
        return isinstance(stats, list) and isinstance(stats[1], list)

    wait_until(is_running, "no script is running")


@contextmanager
def running(server: ServerProcess, *request: str | int) -> Iterator[Client]:
    """Run a script on another connection."""
    with Client(server) as client:
        client.send(*request)
        yield client


@pytest.fixture
def server(start_node: StartServer) -> ServerProcess:
    """A node that soon reports a script as busy."""
    return start_node("--busy-reply-threshold", "100", "--save", "")


@pytest.fixture(scope="module")
def small() -> Iterator[ServerProcess]:
    """A node with little memory, whose scripts may use as much."""
    with ServerProcess(node_command(), "--maxmemory", "64mb", "--save", "") as server:
        yield server


def test_busy_script_is_killed(server: ServerProcess) -> None:
    with Client(server) as client, running(server, "EVAL", ENDLESS, 0) as caller:
        await_busy(client)
        assert client("PING") == Error(BUSY % b"SCRIPT")
        assert client("FUNCTION", "KILL") == Error(BUSY % b"SCRIPT")
        assert client("SHUTDOWN") == Error(BUSY % b"SCRIPT")
        assert client("MULTI") == OK
        assert client("GET", "x") == Error(BUSY % b"SCRIPT")
        assert client("DISCARD") == OK
        assert client("SCRIPT", "KILL") == OK
        error = caller.read()
        assert isinstance(error, Error)
        assert error.text.startswith(b"ERR Script killed by user with SCRIPT KILL.")
        assert error.text.endswith(b"on @user_script:1.")
        assert client("SCRIPT", "KILL") == NOT_BUSY
        assert client("GET", "x") != Error(BUSY % b"SCRIPT")
    assert "Slow script detected: still in execution after" in server.log


@pytest.mark.parametrize(
    "text",
    [
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() error('x') end, function() while true do end end) end",
        "while true do coroutine.wrap(function() while true do end end)() end",
        "while true do redis.pcall('nosuch') end",
        "while true do pcall(redis.call, 'GET') end",
        "while true do pcall(string.rep, 'x', -1) end",
    ],
)
def test_script_that_catches_errors_is_killed(server: ServerProcess, text: str) -> None:
    with Client(server) as client, running(server, "EVAL", text, 0) as caller:
        await_busy(client)
        assert client("SCRIPT", "KILL") == OK
        assert isinstance(caller.read(), Error)
        assert client("PING") == PONG


def test_killed_script_changes_nothing(server: ServerProcess) -> None:
    text = """
    repeat local seen = redis.call('INFO', 'commandstats') until seen:find('script|kill', 1, true)
    redis.call('SET', 'x', 1)
    """
    with Client(server) as client, running(server, "EVAL", text, 0) as caller:
        await_busy(client)
        assert client("SCRIPT", "KILL") == OK
        assert isinstance(caller.read(), Error)
        assert client("EXISTS", "x") == 0


def test_requests_wait_for_a_shorter_script(node: ServerProcess) -> None:
    with Client(node) as client, running(node, "EVAL", COUNTING, 0, 300) as caller:
        await_script(client)
        seen = client("GET", "counter")
        assert seen == caller.read()


@pytest.mark.long_except("words0")
@pytest.mark.parametrize("words", [[], ["NOSAVE"], ["NOW"]])
def test_shutdown_waits_for_a_shorter_script(start_node: StartServer, words: list[str]) -> None:
    server = start_node("--appendonly", "yes", "--save", "")
    with Client(server) as client, running(server, "EVAL", COUNTING, 0, 300) as caller:
        await_script(client)
        client.send("SHUTDOWN", *words)
        assert client.read_rest() == b""
        reply = caller.read()
    assert server.wait_for_exit() == 0
    server.start()
    with Client(server) as client:
        assert client("GET", "counter") == reply


def test_no_request_is_refused_without_a_threshold(start_node: StartServer) -> None:
    server = start_node("--busy-reply-threshold", "0")
    with Client(server) as client, running(server, "EVAL", COUNTING, 0, 300) as caller:
        await_script(client)
        assert client("GET", "counter") == caller.read()


def test_script_that_has_written_is_not_killed(start_node: StartServer) -> None:
    server = start_node("--busy-reply-threshold", "50", "--appendonly", "yes", "--save", "")
    with Client(server) as client:
        assert client("SET", "before", 1) == OK
        text = "redis.call('SET', 'half', 1) while true do end"
        with running(server, "EVAL", text, 0) as caller:
            await_busy(client)
            error = client("SCRIPT", "KILL")
            assert isinstance(error, Error)
            assert error.text.startswith(b"UNKILLABLE Sorry the script already executed write")
            client.send("SHUTDOWN", "NOSAVE")
            assert client.read_rest() == b""
            error = caller.read()
            assert isinstance(error, Error)
            assert error.text.startswith(b"NOREPLY The server exits.")
    assert server.wait_for_exit() == 0
    server.start()
    with Client(server) as client:
        assert client("GET", "before") == b"1"
        assert client("EXISTS", "half") == 0, "the log contains half a script"


@pytest.mark.long_except("False")
@pytest.mark.parametrize("writes", [False, True])
def test_signal_ends_the_server_after_the_script(start_node: StartServer, writes: bool) -> None:
    server = start_node("--busy-reply-threshold", "50", "--appendonly", "yes")
    text = COUNTING if writes else ENDLESS
    with Client(server) as client, running(server, "EVAL", text, 0, 1000) as caller:
        await_busy(client)
        os.kill(server.pid, signal.SIGTERM)
        reply = caller.read() if writes else None
    assert server.wait_for_exit() == 0
    if writes:
        assert isinstance(reply, bytes)
        server.start()
        with Client(server) as client:
            assert client("GET", "counter") == reply


def test_forced_shutdown_saves_no_partial_script(start_node: StartServer) -> None:
    server = start_node("--shutdown-on-sigterm", "save force")
    with Client(server) as client, running(server, "EVAL", COUNTING, 0, 500) as caller:
        await_script(client)
        os.kill(server.pid, signal.SIGTERM)
        reply = caller.read()
    assert server.wait_for_exit() == 0
    server.start()
    with Client(server) as client:
        assert client("GET", "counter") == reply


@pytest.mark.long
def test_signal_is_not_forgotten_if_replicas_lag(start_node: StartServer) -> None:
    master = start_node("--shutdown-timeout", "1")
    host, port = master.address
    replica = start_node("--replicaof", f"{host} {port}")
    with Client(master) as client, Client(replica) as onlooker:
        wait_for_link(onlooker)
        os.kill(replica.pid, signal.SIGSTOP)
        assert client("SET", "x", 1) == OK
        with running(master, "EVAL", COUNTING, 0, 2000) as caller:
            await_script(client)
            os.kill(master.pid, signal.SIGTERM)
            assert isinstance(caller.read(), bytes)
        assert master.wait_for_exit() == 0
        os.kill(replica.pid, signal.SIGCONT)


def test_functions_are_described_and_killed(server: ServerProcess) -> None:
    library = "#!lua name=lib\nredis.register_function('loop', function() while true do end end)"
    with Client(server, 3) as client:
        assert client("FUNCTION", "LOAD", library) == b"lib"
        with running(server, "FCALL", "loop", 1, "key") as caller:
            await_busy(client, b"FUNCTION")
            stats = client("FUNCTION", "STATS")
            assert isinstance(stats, Map)
            script = stats.pairs[0][1]
            assert isinstance(script, Map)
            (_, name), (_, command), (_, taken) = script.pairs
            assert (name, command) == (b"loop", [b"FCALL", b"loop", b"1", b"key"])
            assert isinstance(taken, int)
            assert taken >= 100
            assert client("SCRIPT", "KILL") == Error(BUSY % b"FUNCTION")
            assert client("FUNCTION", "KILL") == OK
            assert isinstance(caller.read(), Error)


def test_transaction_with_a_long_script(server: ServerProcess) -> None:
    with Client(server) as client, Client(server) as caller:
        assert caller("MULTI") == OK
        for request in (["SET", "a", 1], ["EVAL", ENDLESS, 0], ["INCR", "a"], ["GET", "a"]):
            caller(*request)
        caller.send("EXEC")
        await_busy(client)
        assert client("SCRIPT", "KILL") == OK
        reply = caller.read()
        assert isinstance(reply, list)
        assert reply[0] == OK
        assert isinstance(reply[1], Error)
        assert reply[2:] == [2, b"2"]
        assert caller("PING") == PONG


def test_own_messages_follow_the_reply(server: ServerProcess) -> None:
    text = """
    local began = os.clock()
    redis.call('PUBLISH', 'channel', 'first')
    while os.clock() - began < 0.1 do end
    redis.call('PUBLISH', 'channel', 'second')
    return 'reply'
    """
    with Client(server, 3) as client:
        client("SUBSCRIBE", "channel")
        assert client("EVAL", text, 0) == b"reply"
        for message in (b"first", b"second"):
            assert client.read() == Push([b"message", b"channel", message])


@pytest.mark.parametrize("pipelined", [1, 3])
def test_long_scripts_do_not_overtake_a_waiting_request(
    node: ServerProcess, pipelined: int
) -> None:
    script = ("EVAL", "local began = os.clock() while os.clock() - began < 0.03 do end", 0)
    with Client(node) as first, Client(node) as second, Client(node) as waiting:
        for client in (first, second):
            for _ in range(pipelined):
                client.send(*script)
        waiting.send("ECHO", "served")
        for client in (first, second, first):
            client.read()
            client.send(*script)
        assert waiting.has_input()


def test_script_goes_on_without_its_client(server: ServerProcess) -> None:
    with Client(server) as client:
        with running(server, "EVAL", COUNTING, 0, 300):
            await_busy(client)
        wait_until(lambda: isinstance(client("GET", "counter"), bytes), "it is still busy")
        assert client("PING") == PONG


@pytest.mark.long
def test_replica_catches_up_after_its_own_busy_script_is_killed(start_node: StartServer) -> None:
    debugging = ["--enable-debug-command", "yes"]
    master = start_node(*debugging)
    host, port = master.address
    following = ["--replicaof", f"{host} {port}"]
    replica = start_node("--busy-reply-threshold", "50", *following, *debugging)
    with Client(master) as client, Client(replica) as onlooker:
        wait_for_link(onlooker)
        with running(replica, "EVAL", ENDLESS, 0) as caller:
            await_busy(onlooker)
            assert client("EVAL", COUNTING, 0, 50) == client("GET", "counter")
            assert onlooker("SCRIPT", "KILL") == OK
            assert isinstance(caller.read(), Error)
        wait_for_equality(client, onlooker)
        assert digest(client) == digest(onlooker)


@pytest.mark.parametrize(
    "text",
    [
        "local s = 'x' while true do s = s .. s end",
        "local t = {} while true do t[#t + 1] = {} end",
        "return string.rep('x', 2 ^ 31)",
        "local t = {} for i = 1, 100 do t[i] = string.rep('x', 2 ^ 20) end return table.concat(t)",
        "while true do redis.call('ECHO', string.rep('x', 2 ^ 30)) end",
        "local function f() return 1 + f() end return f()",
        "local t = {} t[1] = t return cjson.encode(t)",
        "local t = {} t[1] = t return cmsgpack.pack(t)",
        "return ('x'):rep(1000):gsub('x', ('y'):rep(2 ^ 20))",
        "return loadstring(('('):rep(2 ^ 20))",
        "local s = ('x'):rep(1024) return load(function() return s end)",
        "return unpack({}, 1, 2 ^ 26)",
        "return assert(loadstring(('return (function() '):rep(300)))",
        "return string.format('%99999d', 1)",
        "local function f() return coroutine.wrap(f)() end return f()",
    ],
)
def test_hostile_script_fails_alone(small: ServerProcess, text: str) -> None:
    with Client(small) as client:
        client("EVAL", text, 0)
        assert client("PING") == PONG
        assert int(info(client, "memory")["used_memory_vm_eval"]) < 64 * 2**20


def test_script_adds_no_more_data_than_maxmemory(small: ServerProcess) -> None:
    text = "local s = ('x'):rep(2 ^ 20) for i = 1, 200 do redis.call('SET', i, s) end"
    with Client(small) as client:
        reply = client("EVAL", text, 0)
        count = client("DBSIZE")
        client("FLUSHALL", "SYNC")
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"OOM ")
    assert count == 64


def test_script_runs_with_the_largest_maxmemory(small: ServerProcess) -> None:
    with Client(small) as client:
        client("CONFIG", "SET", "maxmemory", 2**64 - 1)
        reply = client("EVAL", "return #redis.call('MGET', 'missing')", 0)
        client("CONFIG", "SET", "maxmemory", "64mb")
    assert reply == 1


def test_greedy_scripts_leave_nothing_behind(small: ServerProcess) -> None:
    with Client(small) as client:
        for number in range(20):
            reply = client("EVAL", f"local s = 'x' while true do s = s .. s end -- {number}", 0)
            assert isinstance(reply, Error)
        assert int(info(client, "memory")["used_memory_vm_eval"]) < 8 * 2**20


def test_monitor_and_slow_log_show_what_the_real_ones_do(
    start_node: StartServer, start_oracle: StartServer
) -> None:
    """MONITOR shows a script and then its commands; the slow log, commandstats and errors agree."""
    text = "redis.call('SET', KEYS[1], 'x') redis.pcall('INCR', KEYS[1]) return redis.call('GET')"
    seen = []
    for start in (start_node, start_oracle):
        server = start("--slowlog-log-slower-than", "0")
        with Client(server) as client, Client(server) as monitor:
            assert monitor("MONITOR") == OK
            client("EVAL", text, 1, "key")
            client("EVAL", "return {err='MINE text'}", 0)
            client("EVAL", "error('text')", 0)
            client("EVAL", "return redis.pcall('INCR')", 0)
            client("EVALSHA", "0" * 40, 0)
            client("PING")
            lines: list[bytes] = []
            while not lines or b"PING" not in lines[-1]:
                line = monitor.read()
                assert isinstance(line, Simple)
                lines.append(re.sub(rb"^[\d.]+ |127.0.0.1:\d+", b"", line.text))
            slow = client("SLOWLOG", "GET", -1)
            assert isinstance(slow, list)
            slow_requests = [entry[3] for entry in slow if isinstance(entry, list)]
            statistics = info(client, "commandstats", "errorstats")
            # Of a failed script, the real server counts more errors than one.
            calls = {
                name: re.sub(r"usec\w*=[\d.]+,?|failed_calls.*", "", value)
                for name, value in statistics.items()
            }
            seen.append((lines, slow_requests, calls))
    for ours, real in zip(*seen, strict=True):
        assert ours == real


def test_script_is_shown(node: ServerProcess) -> None:
    """SCRIPT SHOW, which Valkey has."""
    with Client(node) as client:
        digest = client("SCRIPT", "LOAD", "return 7")
        assert isinstance(digest, bytes)
        assert client("SCRIPT", "SHOW", digest) == b"return 7"
        error = client("SCRIPT", "SHOW", "0" * 40)
        assert isinstance(error, Error)
        assert error.text.startswith(b"NOSCRIPT")
