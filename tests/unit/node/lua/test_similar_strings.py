"""Long strings that differ in few bytes, and so share a bucket in Lua's table of strings."""

from __future__ import annotations

import random
import time
from typing import Any

import pytest

from sentrio.node.lua.conversion import RAISING, Value
from sentrio.node.lua.interpreter import Interpreter

pytestmark = pytest.mark.needs_c

LENGTH = 320  # Lua hashes every eleventh byte, and none of the first ten
COUNT = 10_000


def make_similar(number: int) -> bytes:
    return b"%09d" % number + b"x" * (LENGTH - 9)


def make_distinct(number: int) -> bytes:
    return random.Random(number).randbytes(LENGTH // 2).hex().encode()


def start(texts: list[bytes]) -> Interpreter:
    """Return an interpreter in which `redis.call(i)` returns a text, and `redis.call()` all."""

    def call(arguments: list[Any]) -> Value:
        return texts[int(arguments[0]) - 1] if arguments else list(texts)

    return Interpreter({b"call": (call, RAISING)}, {}, lambda: None)


def run(interpreter: Interpreter, text: str, *words: bytes) -> object:
    number = interpreter.compile(text.encode(), b"@script")
    return interpreter.machine.run(number, [], list(words), False)


def fill(expression: str) -> str:
    return f"local t = {{}} for i = 1, {COUNT} do t[i] = {expression} end return #t"


def measure(source: str, texts: list[bytes]) -> float:
    """Return the processor time for getting the texts from a source into Lua."""
    packed = b"".join(b"\xda" + LENGTH.to_bytes(2) + text for text in texts)
    scripts: dict[str, tuple[str, *tuple[bytes, ...]]] = {
        "one reply": ("return #redis.call()",),
        "the same again": ("local kept = redis.call() return #redis.call()",),
        "many replies": (fill("redis.call(i)"),),
        "arguments": ("return #ARGV", *texts),
        "cjson.decode": ("return #cjson.decode(ARGV[1])", b'["%b"]' % b'","'.join(texts)),
        "cmsgpack.unpack": (
            "return #cmsgpack.unpack(ARGV[1])",
            b"\xdc" + COUNT.to_bytes(2) + packed,
        ),
        "struct.unpack": (
            fill(f"struct.unpack('c{LENGTH}', ARGV[1], (i - 1) * {LENGTH} + 1)"),
            b"".join(texts),
        ),
        "cjson.encode": (fill("cjson.encode(redis.call(i))"),),
    }
    script, *words = scripts[source]
    interpreter = start(texts)
    began = time.thread_time()
    assert run(interpreter, script, *words) == COUNT
    return time.thread_time() - began


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    [
        *("one reply", "the same again", "many replies", "arguments"),
        *("cjson.decode", "cmsgpack.unpack", "struct.unpack", "cjson.encode"),
    ],
)
def test_similar_strings_cost_about_as_much_as_others(source: str) -> None:
    costs = []
    for make in (make_similar, make_distinct):
        texts = [make(number) for number in range(COUNT)]
        costs.append(min(measure(source, texts) for _ in range(3)))
    assert costs[0] < 10 * costs[1]


# Keeps and drops strings from both sources, in phases that make Lua's table grow and shrink. Lua
# compares strings by address, so one that exists twice differs from itself.
CHURN = f"""
collectgarbage('setpause', ARGV[1])
local tail, kept = string.rep('x', {LENGTH - 9}), {{}}
local function build(i) return string.format('%09d', i - 1) .. tail end
local read = coroutine.wrap(function(i)
    while true do i = coroutine.yield(redis.call(i)) end
end)
local sources = {{build, redis.call, read}}
for _, size in ipairs({{20, 1500, 5, 300, 1500, 40}}) do
    for _ = 1, 4 * size + 500 do
        local i = math.random(size)
        local text = sources[math.random(3)](i)
        if tonumber(text:sub(1, 9)) ~= i - 1 or (kept[i] or text) ~= text then return i end
        kept[i] = math.random(3) > 1 and text or nil
        if math.random(50) == 1 then collectgarbage('step') end
    end
    kept = {{}}
end
return 0
"""


@pytest.mark.parametrize("pause", [b"0", b"100", b"200"])
def test_each_string_exists_once(pause: bytes) -> None:
    interpreter = start([make_similar(number) for number in range(1500)])
    assert run(interpreter, CHURN, pause) == 0


def test_strings_are_still_found_after_memory_has_run_out() -> None:
    interpreter = start([make_similar(number) for number in range(COUNT)])
    interpreter.machine.limit = interpreter.machine.used + 500_000
    script = """
        local kept, count = {}, 0
        for i = 1, 5000 do kept[i] = false end
        local function keep(i) kept[i] = redis.call(i) end
        while pcall(keep, count + 1) do count = count + 1 end
        for i = 1, count do
            if redis.call(i) ~= kept[i] then return -i end
        end
        return count
    """
    count = run(interpreter, script)
    assert isinstance(count, int)
    assert 500 < count < 2000


def test_the_memory_of_the_index_is_counted_and_returned() -> None:
    growth = []
    for make in (make_similar, make_distinct):
        interpreter = start([make(number) for number in range(COUNT)])
        interpreter.collect()
        before = interpreter.machine.used
        assert run(interpreter, "collectgarbage('stop') return #redis.call()") == COUNT
        growth.append(interpreter.machine.used - before)
        for _ in range(8):  # each halves Lua's table
            interpreter.collect()
        assert interpreter.machine.used - before < 20_000
    assert growth[0] - growth[1] > 16 * COUNT
