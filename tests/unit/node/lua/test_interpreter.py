"""Scripts that call Python, in C and in the version for installations without a compiler."""

from __future__ import annotations

import time
from typing import Any

import pytest

from sentrio.node.lua.conversion import (
    PLAIN,
    RAISING,
    REGISTERING,
    SILENT,
    CompileError,
    Value,
    make_error,
)
from sentrio.node.lua.interpreter import NEVER, Interpreter
from sentrio.node.protocol.resp import Reply, encode
from tests.plugins.implementations import Implementation


class Calls:
    """The functions of `redis`, which record their arguments."""

    def __init__(self) -> None:
        self.arguments: list[list[Any]] = []
        self.pauses = 0

    def call(self, arguments: list[Any]) -> Value:
        self.arguments.append(arguments)
        if arguments[:1] == [b"fail"]:
            return make_error(b"CODE failed")
        return {b"ok": b"fine"}

    def note(self, arguments: list[Any]) -> Value:
        self.arguments.append(arguments)
        return None

    def pause(self) -> bytes | None:
        self.pauses += 1
        return b"ERR enough" if self.pauses > 3 else None


@pytest.fixture
def calls() -> Calls:
    return Calls()


@pytest.fixture
def interpreter(implementation: Implementation, calls: Calls) -> Interpreter:
    functions = {
        b"call": (calls.call, RAISING),
        b"pcall": (calls.call, PLAIN),
        b"note": (calls.note, REGISTERING),
        b"tell": (calls.note, SILENT),
        b"register_function": (calls.note, SILENT),
    }
    return Interpreter(
        functions,
        {b"NUMBER": 7},
        calls.pause,
        library=[b"register_function", b"NUMBER"],
        portable=not implementation.is_c,
    )


def run(interpreter: Interpreter, text: str, *words: bytes, passing: bool = False) -> Reply:
    """Run a script with one key and further arguments. Return its reply in RESP3, or a failure."""
    number = interpreter.compile(text.encode(), b"@script")
    reply = interpreter.machine.run(number, [b"key"], list(words), passing)
    return reply if isinstance(reply, tuple) else encode(reply, 3)


@pytest.mark.parametrize(
    ("text", "wire"),
    [
        ("return 1.9", b":1\r\n"),
        ("return -1.9", b":-1\r\n"),
        ("return 1e300", b":-9223372036854775808\r\n"),
        ("return 'a\\0b'", b"$3\r\na\0b\r\n"),
        ("return true", b":1\r\n"),
        ("return false", b"_\r\n"),
        ("return nil", b"_\r\n"),
        ("return print_nothing_at_all == nil", None),
        ("return {1, 'x', nil, 2}", b"*2\r\n:1\r\n$1\r\nx\r\n"),
        ("return {KEYS[1], ARGV[1], #ARGV}", b"*3\r\n$3\r\nkey\r\n$1\r\na\r\n:2\r\n"),
        ("return {ok='fine'}", b"+fine\r\n"),
        ("return {err='CODE text'}", b"-CODE text\r\n"),
        ("return {double=0.5}", b",0.5\r\n"),
        ("return {map={a=1}}", b"%1\r\n$1\r\na\r\n:1\r\n"),
        ("return {set={a=true}}", b"~1\r\n$1\r\na\r\n"),
        ("return {big_number='12'}", b"(12\r\n"),
        ("return {verbatim_string={format='txt', string='x'}}", b"=5\r\ntxt:x\r\n"),
        ("return {verbatim_string={}}", b"*0\r\n"),
        ("return redis.NUMBER + server.NUMBER", b":14\r\n"),
        ("return redis.call('x').ok", b"$4\r\nfine\r\n"),
        ("return redis.pcall('fail')", b"-CODE failed\r\n"),
        ("return {pcall(redis.call, 'fail')}", b"*2\r\n_\r\n$11\r\nCODE failed\r\n"),
        ("return select('#', redis.note()) .. select('#', redis.tell())", b"$2\r\n10\r\n"),
    ],
)
def test_replies(interpreter: Interpreter, text: str, wire: bytes | None) -> None:
    reply = run(interpreter, text, b"a", b"b")
    if wire is None:
        text = "script:1: Script attempted to access nonexistent global variable"
        assert reply[0].startswith(f"ERR {text}".encode())
        assert reply[1:] == (False, b"@script", 1)
    else:
        assert reply == wire


def test_arguments(interpreter: Interpreter, calls: Calls) -> None:
    run(interpreter, "redis.call('a', 1, 0.1, true, {}) redis.note('a', 1, true, nil, {x={1}})")
    assert calls.arguments == [
        [b"a", 1.0, 0.1, True, None],
        [b"a", 1.0, True, None, {b"x": {1.0: 1.0}}],
    ]


def test_functions_are_arguments_that_can_run(interpreter: Interpreter, calls: Calls) -> None:
    run(interpreter, "redis.note(function(keys, arguments) return {keys, arguments} end)")
    ((number,),) = calls.arguments
    assert interpreter.machine.run(number, [b"k"], [b"a"], True) == [[b"k"], [b"a"]]
    interpreter.forget(number)


def test_failures_say_where_they_happened(interpreter: Interpreter) -> None:
    assert run(interpreter, "\nlocal x = redis.call('fail')") == (
        *(b"CODE failed", True),
        *(b"@script", 2),
    )
    assert run(interpreter, "\n\nerror('text')") == (b"ERR script:3: text", False, b"@script", 3)
    with pytest.raises(CompileError) as raised:
        run(interpreter, "if")
    assert raised.value.text.startswith(b"script:1: unexpected symbol")


@pytest.mark.parametrize(
    "text",
    [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do coroutine.wrap(function() while true do end end)() end",
    ],
)
def test_endless_script_ends(interpreter: Interpreter, calls: Calls, text: str) -> None:
    interpreter.machine.pause_at = 0
    assert run(interpreter, text)[0] == b"ERR enough"
    assert calls.pauses >= 4
    interpreter.machine.pause_at = NEVER
    assert run(interpreter, "return 1") == b":1\r\n"


@pytest.mark.parametrize("hours", [-8, 8])
def test_deadlines_are_times_of_pythons_monotonic_clock(
    request: pytest.FixtureRequest, implementation: Implementation, calls: Calls, hours: int
) -> None:
    """On macOS, that clock stops while the machine sleeps, and CLOCK_MONOTONIC of C does not."""
    now = time.monotonic_ns() + hours * 3600 * 10**9
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "monotonic_ns", lambda: now)
        interpreter = request.getfixturevalue("interpreter")
    text = "for i = 1, 1000000 do end return 1"
    interpreter.machine.pause_at = now + 1
    assert run(interpreter, text) == b":1\r\n"
    assert calls.pauses == 0
    interpreter.machine.pause_at = now
    assert run(interpreter, text)[0] == b"ERR enough"


def test_memory_is_limited_while_a_script_runs(interpreter: Interpreter) -> None:
    interpreter.machine.limit = 20_000_000
    for _ in range(3):
        failure = run(interpreter, "local s = 'x' while true do s = s .. s end")
        assert b"not enough memory" in failure[0]
    interpreter.collect()
    assert interpreter.machine.used < 4_000_000
    assert run(interpreter, "return 1") == b":1\r\n"


def test_a_script_stops_the_collector_only_for_itself(interpreter: Interpreter) -> None:
    run(interpreter, "collectgarbage('stop')")
    text = "for i = 1, 200000 do local t = {i} end return collectgarbage('count') < 4000"
    assert run(interpreter, text) == b":1\r\n"


def test_globals_are_restricted_while_a_library_loads(interpreter: Interpreter) -> None:
    def load(text: bytes) -> Reply:
        return interpreter.load(interpreter.compile(text, b"@library"))

    assert load(b"return redis.NUMBER") == 7
    for text, name in ((b"return string", b"string"), (b"return redis.call", b"call")):
        failure = load(text)
        assert failure[0].endswith(b"nonexistent global variable '%b'" % name)
    assert run(interpreter, "return type(string) .. type(redis.register_function)") == (
        b"$8\r\ntablenil\r\n"
    )
