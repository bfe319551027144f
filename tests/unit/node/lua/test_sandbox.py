"""The sealed Lua runtime of scripts: what they reach, and how hostile ones end."""

from __future__ import annotations

import pytest
from lupa import lua51

from sentrio.node.lua.sandbox import Sandbox
from tests.plugins.implementations import Implementation

GLOBALS = (
    "KEYS _G _VERSION assert bit cjson cmsgpack collectgarbage coroutine error gcinfo getmetatable "
    "ipairs load loadstring math next os pairs pcall rawequal rawget rawset select setmetatable "
    "string struct table tonumber tostring type unpack xpcall"
)

ABSENT = (
    *("debug", "dofile", "getfenv", "io", "loadfile", "module", "newproxy"),
    *("package", "print", "python", "require", "setfenv"),
)


@pytest.fixture
def sandbox(implementation: Implementation) -> Sandbox:
    """A sealed sandbox, with the libraries in C and with those in Lua."""
    sandbox = Sandbox(portable=not implementation.is_c)
    sandbox.seal({b"KEYS": sandbox.runtime.table(b"first")})
    return sandbox


def run(sandbox: Sandbox, text: str) -> object:
    """Return what a script returns, or the message of its error."""
    try:
        return sandbox.compile(text.encode(), b"@user_script")()
    except lua51.LuaError as error:
        return str(error)


def test_scripts_see_the_globals_of_redis_and_those_of_the_caller(sandbox: Sandbox) -> None:
    names = "local t = {} for k in pairs(_G) do t[#t + 1] = k end table.sort(t) return "
    assert run(sandbox, names + "table.concat(t, ' ')") == GLOBALS.encode()
    assert run(sandbox, "local t = {} for k in pairs(os) do t[#t + 1] = k end return #t, t[1]") == (
        1,
        b"clock",
    )


def test_caller_can_change_globals_after_sealing() -> None:
    sandbox = Sandbox()
    variables = sandbox.seal({})
    for value in (b"one", b"two"):
        variables[b"KEYS"] = sandbox.runtime.table(value)
        assert run(sandbox, "return KEYS[1]") == value


@pytest.mark.parametrize(
    "text",
    [
        "x = 1",
        "_G.x = 1",
        "string.len = nil",
        "getmetatable('').__index = nil",
        "getmetatable('').__index.len = nil",
        "getmetatable(_G).__index = nil",
        "rawset(_G, 'x', 1)",
        "table.insert(string, 1)",
        "setmetatable(_G, {})",
        "setmetatable(cjson, nil)",
        "select(2, pairs(string)).x = 1",
        "local _, t = pairs(_G) rawset(t, 'x', 1)",
        "KEYS = {}",
        "coroutine.wrap(function() x = 1 end)()",
        "loadstring('x = 1')()",
        "table.foreach(_G, function(_, v) if type(v) == 'table' then v.x = 1 end end)",
    ],
)
def test_globals_cannot_be_changed(sandbox: Sandbox, text: str) -> None:
    message = run(sandbox, text)
    assert isinstance(message, str)
    assert message.endswith("Attempt to modify a readonly table")
    assert run(sandbox, "return rawget(_G, 'x'), #string, ('x'):len()") == (None, 0, 1)


@pytest.mark.parametrize("name", ABSENT)
def test_unsafe_globals_are_absent(sandbox: Sandbox, name: str) -> None:
    expected = f"user_script:1: Script attempted to access nonexistent global variable '{name}'"
    assert run(sandbox, f"return {name}") == expected


def test_objects_of_python_have_no_attributes() -> None:
    sandbox = Sandbox()
    sandbox.seal({b"object": object()})
    for text in ("return object.__class__", "object.x = 1", "return object['__class__']"):
        with pytest.raises(AttributeError, match="no access to Python"):
            sandbox.compile(text.encode(), b"@user_script")()


def test_compiled_functions_are_refused(sandbox: Sandbox) -> None:
    refusal = b"""x:1: unexpected symbol near 'char(27)'"""
    text = "local code = string.dump(function() end) "
    assert run(sandbox, text + "return loadstring(code, '=x')") == (None, refusal)
    read = "local n = 0 return load(function() n = n + 1 return n == 1 and code or nil end, '=x')"
    assert run(sandbox, text + read) == (None, refusal)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("local function f() return f() + 1 end f()", "stack overflow"),
        ("local t = {} t[1] = t cjson.encode(t)", "excessive nesting (1001)"),
        ("local r = cjson.decode(('['):rep(1e5))", "too many nested data structures (1001)"),
        (
            "cjson.decode_max_depth(1e9) local r = cjson.decode(('{\"\":'):rep(1e5))",
            "too many nested data structures (4000)",
        ),
        ("local r = cmsgpack.unpack(('\\145'):rep(1e5))", "stack overflow"),
        ("local r = cmsgpack.unpack(('\\1'):rep(1e5))", "stack overflow"),
        ("local r = cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes in input."),
        ("local r = cmsgpack.unpack('\\219\\255\\255\\255\\255')", "Missing bytes in input."),
        ("local r = struct.unpack('c2147483647', '')", "data string too short"),
        ("local r = struct.unpack(('b'):rep(9000), ('b'):rep(9000))", "too many results"),
    ],
)
def test_hostile_input_ends_in_an_error(sandbox: Sandbox, text: str, message: str) -> None:
    result = run(sandbox, text)
    assert isinstance(result, str)
    assert message in result
    assert run(sandbox, "return cjson.encode({1, cmsgpack.unpack(cmsgpack.pack(2))})") == b"[1,2]"


def test_memory_is_bounded(sandbox: Sandbox) -> None:
    sandbox.runtime.set_max_memory(20_000_000)
    for text in (
        "return cjson.encode(('\\1'):rep(9e6))",
        "return cmsgpack.pack(('x'):rep(8e6), ('x'):rep(8e6))",
        "return struct.pack('c0c0', ('x'):rep(8e6), ('x'):rep(8e6))",
    ):
        with pytest.raises(lua51.LuaMemoryError):
            sandbox.compile(text.encode(), b"@user_script")()
        sandbox.runtime.gccollect()
    assert run(sandbox, "return 1") == 1


def test_unpack_gets_no_range_that_overflows(implementation: Implementation) -> None:
    """Another function takes the place of Lua's `unpack`, which would end the process."""
    sandbox = Sandbox(portable=not implementation.is_c)
    if sandbox.is_compiled:
        libraries = sandbox._load_compiled()
    else:
        libraries = sandbox.run_file(b"portable", sandbox.run_file)
    text = b"local guard = ... guard = guard.unpacking(rawequal) return pcall(guard, {}, %b)"
    for range_, expected in (
        (b"1, 2", (True, False)),
        (b"-2^31, 2^31 - 1", (False, b"too many results to unpack")),
        (b"0, 2^31 - 1", (False, b"too many results to unpack")),
        (b"-2^31", (False, b"too many results to unpack")),
    ):
        assert sandbox.runtime.execute(text % range_, libraries) == expected


def test_chunk_names_end_at_a_nul_byte(sandbox: Sandbox) -> None:
    text = "return select(2, loadstring('x x', 'a\\0b')), select(2, loadstring('x\\0 x')), "
    text += "select(2, load(function() return nil end, 'a')), select(2, loadstring('x x', 5))"
    assert run(sandbox, text) == (
        b"""[string "a"]:1: '=' expected near 'x'""",
        b"""[string "x"]:1: '=' expected""",
        None,
        b"""[string "5"]:1: '=' expected near 'x'""",
    )
