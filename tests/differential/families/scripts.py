"""Scripts and functions, which call commands of the other families and make values."""

from __future__ import annotations

import hashlib
from typing import Final

from hypothesis import strategies as st

from tests.differential.families import bitmaps, hashes, lists, sets, sorted_sets, strings
from tests.differential.grammar import (
    Command,
    Words,
    among,
    any_key,
    either,
    mostly,
    optional,
    sequence,
    some,
    values,
)
from tests.differential.pair import comparing, exact, kind, plain
from tests.support.clients.wire import Map, Reply

# A request whose reply is compared exactly, and needs no care.
REQUESTS: Final = [
    command
    for family in (strings, bitmaps, hashes, lists, sets, sorted_sets)
    for command in family.COMMANDS
    if command.check is exact and command.name not in ("BITCOUNT", "BITPOS")
]
request: Words = st.sampled_from(REQUESTS).flatmap(lambda command: command.argv)

# Programs that execute the request in ARGV.
CALLING: Final = (
    b"return redis.call(unpack(ARGV))",
    b"return redis.pcall(unpack(ARGV))",
    b"return {redis.pcall(unpack(ARGV)), redis.call('GET', 'a:string')}",
    b"redis.setresp(3) return redis.call(unpack(ARGV))",
    b"redis.setresp(3) return {redis.pcall(unpack(ARGV)), 1.5, true}",
    b"local succeeded, reply = pcall(redis.call, unpack(ARGV)) return {succeeded, reply}",
    b"redis.call(unpack(ARGV)) redis.call('SET', 's1', 'after') return redis.call('GET', 's1')",
    b"redis.set_repl(redis.REPL_NONE) return redis.call(unpack(ARGV))",
    b"local reply = redis.pcall(unpack(ARGV)) return {type(reply), #ARGV, reply}",
    b"#!lua flags=no-writes\nreturn redis.call(unpack(ARGV))",
    b"#!lua flags=allow-oom,allow-stale\nreturn redis.pcall(unpack(ARGV))",
)

# Expressions whose values become replies.
ATOMS: Final = (
    *("nil", "true", "false", "0", "-0", "3.99", "-3.99", "1e15", "1e300", "0/0", "-1/0", "2^53"),
    *("''", "'text'", "'1'", "'a\\0b'", "KEYS", "ARGV", "#KEYS", "KEYS[1]", "ARGV[1]", "ARGV[9]"),
    *("{err='CODE text'}", "{err='text'}", "{ok='fine'}", "{ok=1}", "{double=0.5}", "{double='x'}"),
    *("{big_number='12345678901234567890'}", "{verbatim_string={format='txt', string='text'}}"),
    *(
        "{verbatim_string={format='x', string='a'}}",
        "{verbatim_string={format='text', string='a'}}",
    ),
    *(
        "{verbatim_string={format='txt'}}",
        "{map=1}",
        "{ok='a\\r\\nb'}",
        "{err='A b\\r\\nc'}",
        "{set={2, 3}}",
    ),
    *("redis.error_reply('text')", "redis.error_reply('-CODE text')", "redis.status_reply('ok')"),
    *("redis.error_reply('CODE text')", "redis.sha1hex('x')", "redis.sha1hex(1)"),
    *("redis.LOG_WARNING", "redis.REPL_ALL", "type(redis.call)", "tostring(1e15)", "-nil"),
    *("redis.call('get', 'a:string')", "redis.call('get', 'a:list')", "redis.call()", "unknown"),
    *("redis.pcall('nosuch')", "redis.pcall('get')", "redis.pcall({})", "redis.call('get', nil)"),
    *("cjson.encode({1, 'a', true})", "cjson.decode('[1,null,{\"a\":2}]')", "bit.band(7, 5)"),
    *("struct.pack('>I2', 258)", "cmsgpack.unpack(cmsgpack.pack({1, 'b'}))", "string.rep('ab', 3)"),
    *("select('#', redis.call('ping'))", "redis.call('time')[3]", "redis.call('eval', '1', 0)"),
    *(
        "redis.call('set', 's2', 1/8) and redis.call('get', 's2')",
        "redis.acl_check_cmd('get', 'a')",
    ),
)
expressions: Final = st.recursive(
    st.sampled_from(ATOMS),
    lambda inner: st.one_of(
        st.lists(inner, max_size=4).map(lambda items: "{" + ", ".join(items) + "}"),
        inner.map(lambda item: "{map={a=" + item + "}}"),
        inner.map(lambda item: "{set={a=" + item + "}}"),
        inner.map(lambda item: "{1, nil, " + item + "}"),
        inner.map(lambda item: "(function(...) return ... end)(" + item + ")"),
    ),
    max_leaves=6,
)
programs: Words = st.tuples(
    st.sampled_from(["return ", "redis.setresp(3) return ", "\n\nlocal x = 1\nreturn "]),
    expressions,
).map(lambda parts: ["".join(parts).encode()])

# Programs that fail in various ways.
FAILING: Final = (
    *(b"error('text')", b"error('text', 0)", b"\nerror('text', 2)", b"error({err='CODE text'})"),
    *(
        b"return x",
        b"x = 1",
        b"return nil .. 1",
        b"return redis.nosuch()",
        b"if",
        b"return 'a",
        b"",
    ),
    *(b"#!lua", b"#!python\nreturn 1", b"#!lua flags=nosuch\nreturn 1", b"#!lua x\nreturn 1"),
    *(
        b"local function f() error('deep') end\nf()",
        b"return redis.setresp(1)",
        b"redis.set_repl()",
    ),
    *(b"redis.set_repl(9)", b"redis.log()", b"redis.log(9, 'x')", b"redis.log('x', 'x')"),
    *(b"return redis.call('config', 'nosuch')", b"return redis.call('select', 1)"),
    b"assert(false)",
    b"assert(false, 'text')",
    b"coroutine.wrap(function() redis.call('nosuch') end)()",
    b"return redis.call('subscribe', 'x')",
    # Text that is a number is one.
    *(b"return redis.setresp('3')", b"return redis.log('0', 'x')", b"return redis.set_repl('1')"),
    *(b"return redis.setresp('x')", b"return redis.log('4', 'x')", b"return redis.set_repl('4')"),
    *(b"return redis.call('publish', 'x', 'y')", b"return redis.breakpoint()"),
    b"local error = redis.pcall('get') error.err = 'NEW text' return error",
    b"return {pcall(error, {err='CODE text'})}",
    b"return {xpcall(function() redis.call('get') end, function(error) return error.err end)}",
)

STORED: Final = tuple(hashlib.sha1(program).hexdigest().encode() for program in CALLING[:3])
digest: Words = either(among(*STORED), among(*[each.upper() for each in STORED], b"x", b"0" * 40))

LIBRARY: Final = b"""#!lua name=%b
local calls = 0
redis.register_function('%b', function(keys, arguments)
    calls = calls + 1
    return {calls, keys, arguments}
end)
redis.register_function{
    function_name='run_%b', callback=function(keys, arguments)
        return redis.call(unpack(arguments))
    end
}
redis.register_function{
    function_name='read_%b', flags={'no-writes'}, description='reads',
    callback=function(keys, arguments) return redis.call('get', keys[1]) end
}
"""
REGISTRATIONS: Final = (
    b"('three', function() return type(redis.breakpoint) end)",
    b"('three', function() return redis.acl_check_cmd('get', 'a') end)",
    b"{function_name='three', callback=function() end, flags={'no-writes', nil, 'x'}}",
    b"{function_name='three', callback=function() end, flags={x='y'}}",
    b"{function_name='three', callback=function() end, flags={'x'}}",
    b"{function_name='three', callback=function() end, other=1}",
    b"{function_name='three'}",
    b"('three', 1)",
    b"('one', function() end)",
    b"('o n e', function() end)",
)
LIBRARIES: Final = [
    LIBRARY % names
    for names in (
        (b"one", b"one", b"one", b"one"),
        (b"two", b"two", b"two", b"two"),
        (b"two", b"one", b"two", b"two"),
    )
]
library: Words = mostly(
    among(*LIBRARIES),
    among(
        *(b"#!lua name=three\nreturn 1", b"return 1", b"#!lua\nreturn 1", b"#!lua name=one\nif"),
        *[b"#!lua name=three\nredis.register_function" + text for text in REGISTRATIONS],
    ),
)
function: Words = among(
    *(b"one", b"two", b"run_one", b"run_two", b"read_one", b"read_two", b"ONE", b"three", b"nosuch")
)
call: Words = sequence(
    function, either(sequence(b"0", request), sequence(b"1", any_key), sequence(b"0", some(values)))
)


def as_inventory(reply: Reply) -> object:
    """Normalise the order of libraries and functions."""
    match reply:
        case list():
            return sorted(repr(as_inventory(item)) for item in reply)
        case Map(pairs):
            return {repr(key): as_inventory(value) for key, value in pairs}
        case _:
            return plain(reply)


COMMANDS: Final = [
    Command("EVAL", among(*CALLING), b"0", request, weight=10),
    Command("EVAL", programs, b"2", b"k1", b"k2", b"a1", weight=10),
    Command("EVAL", among(*FAILING), b"0", weight=2),
    Command("EVAL_RO", among(*CALLING), b"0", request, weight=2),
    Command("EVAL_RO", among(*FAILING), b"0"),
    Command("EVALSHA", digest, b"0", request, weight=3),
    Command("EVALSHA_RO", digest, b"0", request),
    Command("SCRIPT LOAD", among(*CALLING[:3], *FAILING), weight=2),
    Command("SCRIPT EXISTS", some(digest)),
    Command("SCRIPT FLUSH", optional(among(b"SYNC", b"ASYNC", b"x"))),
    Command("SCRIPT KILL"),
    Command("SCRIPT HELP", check=kind),
    Command("SCRIPT DEBUG", among(b"NO", b"x")),
    Command("FUNCTION LOAD", optional(b"REPLACE"), library, weight=6),
    Command("FUNCTION DELETE", among(b"one", b"two", b"nosuch")),
    Command("FUNCTION FLUSH", optional(among(b"SYNC", b"ASYNC", b"x"))),
    Command(
        "FUNCTION LIST",
        optional(b"LIBRARYNAME", among(b"one", b"T*", b"nosuch", b"[")),
        check=comparing(as_inventory),
    ),
    Command("FUNCTION RESTORE", among(b"", b"x", b"\\n\\0"), optional(among(b"FLUSH", b"x"))),
    Command("FUNCTION KILL"),
    Command("FUNCTION HELP", check=kind),
    Command("FUNCTION DUMP", check=kind),
    Command("FUNCTION STATS"),
    Command("FCALL", call, weight=6),
    Command("FCALL_RO", call, weight=2),
]
