"""The libraries and globals of Lua scripts, compared with those of a real server.

A driver, the same text on both sides, runs many small programs and describes what they return.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final, cast

import pytest
from hypothesis import settings
from lupa import lua51

from sentrio.node.lua.sandbox import Sandbox
from sentrio.testing import ServerProcess
from tests.conftest import require_patched_oracle
from tests.differential.lua_programs import PROGRAMS
from tests.plugins.implementations import Implementation
from tests.support.clients.wire import Client

DRIVER: Final = rb"""
local function describe(value, depth)
    local kind = type(value)
    if kind == 'number' then
        return value == value and ('%.17g'):format(value) or 'nan'
    elseif kind == 'string' then
        return ('%q'):format(value)
    elseif kind ~= 'table' then
        return kind == 'boolean' and tostring(value) or kind
    elseif depth > 20 then
        return '{...}'
    end
    local fields = {}
    for key, element in pairs(value) do
        fields[#fields + 1] = describe(key, depth + 1) .. '=' .. describe(element, depth + 1)
    end
    table.sort(fields)
    return '{' .. table.concat(fields, ' ') .. '}'
end

local function describe_all(...)
    local words = {}
    for i = 1, select('#', ...) do
        words[i] = describe(select(i, ...), 0)
    end
    return table.concat(words, ' ')
end

local results = {}
for i, text in ipairs(ARGV) do
    results[i] = describe_all(pcall(assert(loadstring(text, '@user_script'))))
end
return results
"""

# A call whose result is returned at once. Libraries written in Lua do not know then who calls.
DIRECT: Final = "return {}"
INDIRECT: Final = "local function pass(...) return ... end return pass({})"

Run = Callable[[list[bytes]], list[bytes]]


def open_sandbox(portable: bool) -> Run:
    """Return a function that runs programs in a new sandbox."""
    sandbox = Sandbox(portable=portable)
    redis = sandbox.runtime.table()
    variables = sandbox.seal({b"redis": redis, b"KEYS": sandbox.runtime.table()})
    driver = sandbox.compile(DRIVER, b"@driver")

    def run(programs: list[bytes]) -> list[bytes]:
        variables[b"ARGV"] = sandbox.runtime.table(*programs)
        results = cast("lua51.LuaTable", driver())
        return [cast("bytes", results[i]) for i in range(1, len(programs) + 1)]

    return run


@pytest.fixture
def portable(implementation: Implementation) -> bool:
    """Run the test with the libraries in C, and with those in Lua."""
    return not implementation.is_c


def compare(run: Run, oracle: ServerProcess, programs: list[str]) -> None:
    """Check that all programs have the same result on both sides."""
    texts = [program.encode("latin-1") for program in programs]
    ours = run(texts)
    with Client(oracle) as client:
        theirs = client("EVAL", DRIVER, 0, *texts)
    assert isinstance(theirs, list), theirs
    for program, our, their in zip(programs, ours, theirs, strict=True):
        assert our == their, program


@pytest.mark.parametrize("library", PROGRAMS)
def test_calls_have_the_results_and_errors_of_redis(
    oracle: ServerProcess, portable: bool, library: str
) -> None:
    if library == "bit":
        require_patched_oracle()
    draw = Random(0 if settings().derandomize else None)
    run = open_sandbox(portable)
    form = INDIRECT if portable else DIRECT
    if library == "random":
        compare(run, oracle, ["return math.randomseed(0)"])
    for _ in range(settings().max_examples // 10):
        compare(run, oracle, [form.format(PROGRAMS[library](draw)) for _ in range(400)])


# Programs about the globals. With the libraries in Lua, only the error of a direct call differs.
GLOBALS: Final = """
return foo
foo = 1
return _G.foo, 1
_G.foo = 1
string.x = 1
string.len = nil
rawset(string, 'x', 1)
rawset(_G, 'x', 1)
return rawget(_G, 'x'), rawget(string, 'x')
return _G.string == string, _G._G == _G, #string, type(_G), type(string)
table.insert(string, 1)
table.insert(_G, 1)
return table.remove(string), table.sort(_G)
setmetatable(string, {})
setmetatable(_G, {})
return type(getmetatable(_G).__index), type(getmetatable(_G))
getmetatable(_G).__index = nil
getmetatable('').__index = nil
getmetatable('').__index.x = 1
getmetatable('').x = 1
return getmetatable('').x, getmetatable('').__index == string, getmetatable(string)
return getmetatable({}), getmetatable(setmetatable({}, {__metatable = 5}))
return type(next(string)), type(pairs(string)), select('#', pairs(string))
return _VERSION, collectgarbage('count') > 0, gcinfo() > 0, collectgarbage()
return 1, collectgarbage('x')
return type(load(function() return nil end)), type(loadstring('return 1'))
return loadstring(string.dump(function() return 1 end), '=x')
return loadstring('x ='), loadstring('x =', 'name'), loadstring('x =', '=name')
return 1, loadstring('x = 1', '=foo')()
return 1, loadstring('return x', '@foo')()
return 1, load()
return 1, loadstring()
return 1, loadstring({})
return 1, loadstring('return 1', {})
return string.foo, cjson.foo, redis.foo, bit.foo
return _G[1], 1
return _G[{}], 1
return _G[1.5], 1
_G[1] = 2
_G[{}] = 2
return debug, 1
return print, 1
return setfenv, 1
return newproxy, 1
require('x')
table.insert(nil, 1)
table.insert({}, 1, 2, 3)
table.insert({})
table.insert({}, 'x', 3)
local t = {1, 2} table.insert(t, 1, 3) table.insert(t, 4) return t
return 1, next(nil)
return next({}), next({5}), next({5}, 1)
return 1, pairs(nil)
return 1, pairs()
for k in pairs(nil) do end
return 1, rawget(nil, 1)
return 1, rawget({})
rawset({}, 1)
return rawset({}, 1, 2), rawget({5}, 1)
setmetatable(nil, 1)
setmetatable({}, 1)
return setmetatable({}, nil), setmetatable({}, {__index = {x = 1}}).x
setmetatable(setmetatable({}, {__metatable = 1}), {})
return table.foreach({5, 6}, function(k, v) if k == 2 then return v end end)
table.foreach(nil)
string.format = nil
return ('x'):upper(), ('%q'):format('a\\0')
coroutine.wrap(function() return foo, 1 end)()
coroutine.wrap(function() foo = 1 end)()
return pcall(function() return foo, 1 end)
return xpcall(function() return foo, 1 end, function(e) return 'E' .. e end)
return pcall(), pcall(nil), pcall(pcall), pcall(pcall, error, 'x')
return pcall(error, {err = 'x'}), pcall(error, {err = 5}), pcall(error, {err = {}})
return pcall(error, {x = 1})
return pcall(error), pcall(error, setmetatable({}, {__index = {err = 'y'}}))
return pcall(function(...) return ... end, 1, nil, 3)
return cjson.null == cjson.decode('null'), type(cjson.null)
return cjson._NAME, cjson._VERSION, cmsgpack._NAME, cmsgpack._VERSION, cmsgpack._COPYRIGHT
""".strip().splitlines()

NAMES: Final = (
    "local t = {{}} for k, v in pairs({}) do t[#t + 1] = k .. type(v) end table.sort(t) return t"
)


def test_globals_are_those_of_redis(oracle: ServerProcess, portable: bool) -> None:
    require_patched_oracle()
    libraries = "bit cjson cmsgpack coroutine math string struct table"
    compare(open_sandbox(portable), oracle, GLOBALS + list(map(NAMES.format, libraries.split())))
