"""Scripts that call functions of Python: how they end, and what they leave behind."""

from __future__ import annotations

from typing import Any

import pytest

from sentrio.node.lua.conversion import RAISING, Function, Value
from sentrio.node.lua.interpreter import NEVER, Interpreter
from tests.plugins.implementations import Implementation

REPLY = [b"text", [1, {b"ok": b"OK"}]]
# Scripts that allocate in different ways: while they run, for their result, and for their errors.
ALLOCATING = (
    b"return {1, {'x', {ok = 'fine'}}, {map = {a = {1}}}, {set = {a = true}}}",
    b"return {redis.call('GET'), redis.call('GET')}",
    b"return coroutine.wrap(function() return redis.call('GET') end)()",
    b"return (('x'):rep(50):gsub('x', function() return redis.call('GET')[1] end))",
    b"for i = 1, 99 do redis.note(function() end, {}, 'x') end return #KEYS",
    b"error({err = 'MINE text'})",
    b"local t = {} for i = 1, 99 do t[i] = 'k' .. i end table.sort(t) return t",
)


def reply(arguments: list[Any]) -> Value:
    return REPLY


class Stage:
    """An interpreter, and what its scripts have done."""

    def __init__(self, portable: bool) -> None:
        self.notes: list[Any] = []
        self.problem: bytes | None = None  # the error that ends the script
        functions: dict[bytes, tuple[Function, int]] = {
            b"call": (reply, RAISING),
            b"note": (self.notes.append, 0),
            b"stop": (self.stop, 0),
        }
        self.interpreter = Interpreter(functions, {}, lambda: self.problem, portable=portable)
        self.machine = self.interpreter.machine

    def stop(self, arguments: list[Any]) -> Value:
        """Ask the running script to end."""
        self.problem = b"ERR stopped"
        self.machine.pause_at = 0
        return None

    def run(self, text: bytes) -> object:
        self.machine.pause_at = NEVER
        number = self.interpreter.compile(text, b"@user_script")
        try:
            return self.machine.run(number, [b"key"], [], False)
        finally:
            self.interpreter.forget(number)


@pytest.fixture
def compiled() -> Stage:
    """A stage with machine.c."""
    return Stage(portable=False)


@pytest.fixture
def stage(implementation: Implementation) -> Stage:
    return Stage(portable=not implementation.is_c)


@pytest.mark.needs_c
def test_scripts_survive_running_out_of_memory_at_any_point(compiled: Stage) -> None:
    interpreter, machine = compiled.interpreter, compiled.machine
    numbers = [interpreter.compile(text, b"@user_script") for text in ALLOCATING]

    def run_all() -> list[str]:
        return [repr(machine.run(number, [b"key"], [], False)) for number in numbers]

    def strip(results: list[str]) -> list[str]:
        return [result.partition(" object at ")[0] for result in results]

    expected = strip(run_all())
    for number in numbers:
        least = machine.used
        for more in range(0, 20_000, 40):
            machine.limit = least + more
            machine.run(number, [b"key"], [], False)
        machine.limit = 0
    assert strip(run_all()) == expected


@pytest.mark.parametrize("more", [500, 1000, 2000, 3000])
@pytest.mark.needs_c
def test_no_script_is_lost_when_memory_runs_out(compiled: Stage, more: int) -> None:
    """Lua's table of functions must not be half changed: other scripts would run in their place."""
    interpreter, machine = compiled.interpreter, compiled.machine
    greedy = interpreter.compile(b"while true do redis.note(function() end) end", b"@user_script")
    numbers: list[int] = []
    for count in range(10):
        numbers.append(interpreter.compile(b"return %d" % count, b"@user_script"))
        machine.limit = machine.used + more
        assert isinstance(machine.run(greedy, [], [], False), tuple)
        machine.limit = 0
        results = [machine.run(number, [], [], False) for number in numbers]
        assert results == list(range(count + 1))


def test_arguments_are_not_kept(stage: Stage) -> None:
    text = b"for i = 1, 10000 do redis.note(function() return i end, {function() end}) end"
    used = []
    for _ in range(3):
        stage.run(text)
        assert stage.notes == [[None, None]] * 10000
        stage.notes.clear()
        stage.interpreter.collect()
        used.append(stage.machine.used)
    assert used[2] < used[0] + 10_000


def test_call_takes_as_many_arguments_as_unpack_returns(stage: Stage) -> None:
    fill = b"local t = {} for i = 1, 7999 do t[i] = i end "
    assert stage.run(fill + b"return redis.call('RPUSH', 'k', unpack(t))[1]") == b"text"


@pytest.mark.parametrize("name", ["find", "match", "gmatch", "gsub"])
def test_patterns_are_limited_by_the_c_stack(stage: Stage, name: str) -> None:
    text = b"local s = 'ab' s:%b(('x?'):rep(100), 1) return 1" % name.encode()
    assert stage.run(text) == 1
    stage.machine.stack_limit = 20_000
    failure = stage.run(text)
    assert isinstance(failure, tuple)
    assert failure[0] == b"ERR user_script:1: pattern too complex"
    assert stage.run(b"return (('?'):rep(100):find(('?'):rep(100), 1, true))") == 1


@pytest.mark.needs_c
@pytest.mark.parametrize(
    ("text", "error"),
    [
        (b"cjson.decode(('['):rep(900) .. (']'):rep(900))", b"too many nested"),
        (b"local t = {} for i = 1, 900 do t = {t} end cjson.encode(t)", b"excessive nesting"),
        (b"cmsgpack.unpack(('\\145'):rep(900) .. '\\1')", b"C stack overflow"),
        (
            b"local function f(s) if #s < 50 then (s .. 1):gsub('.+', f) end end f('x')",
            b"C stack overflow",
        ),
    ],
)
def test_nesting_is_limited_by_the_c_stack(compiled: Stage, text: bytes, error: bytes) -> None:
    assert compiled.run(text) is None
    compiled.machine.stack_limit = 10_000
    failure = compiled.run(text)
    assert isinstance(failure, tuple)
    assert error in failure[0]


@pytest.mark.parametrize(
    "use",
    [
        b"return t",
        b"for i = 1, 100 do t[i] = {ok = s} end return t",
        b"t = {} for i = 1, 16 do t = {t, t} end return t",
        b"redis.note(unpack(t))",
    ],
)
def test_copies_for_python_are_limited(stage: Stage, use: bytes) -> None:
    """Lua holds a value once, however many tables refer to it."""
    stage.machine.limit = 500_000
    fill = b"local s, t = ('x'):rep(10000), {} for i = 1, 100 do t[i] = s end "
    failure = stage.run(fill + use)
    assert isinstance(failure, tuple)
    assert failure[0].endswith(b"not enough memory")
    assert stage.run(fill + b"return {unpack(t, 1, 40)}") == [b"x" * 10000] * 40


def test_metamethods_of_errors_are_not_called(stage: Stage) -> None:
    text = (
        b"error(setmetatable({err = 'MINE text'}, {__index = function(_, name) return name end}))"
    )
    assert stage.run(text) == (b"MINE text", False, b"@user_script", 1)


@pytest.mark.parametrize(
    "text",
    [
        b"redis.stop() redis.note()",
        b"pcall(redis.stop) redis.note()",
        b"pcall(function() redis.stop() end) redis.note()",
        b"coroutine.resume(coroutine.create(function() redis.stop() end)) redis.note()",
        b"return (('ab'):gsub('.', function(c) redis[c == 'a' and 'stop' or 'note']() end))",
        b"return (('ab'):gsub('.', function(c) pcall(redis[c == 'a' and 'stop' or 'note']) end))",
    ],
)
def test_stopped_script_calls_no_more_functions(stage: Stage, text: bytes) -> None:
    result = stage.run(text)
    assert isinstance(result, tuple)
    assert result[0].endswith(b"ERR stopped")
    assert stage.notes == []
