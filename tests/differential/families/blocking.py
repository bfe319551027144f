"""Commands that block, and those with which other clients wake them."""

from __future__ import annotations

from tests.differential.grammar import (
    Command,
    among,
    either,
    integers,
    members,
    optional,
    patterns,
    some,
    values,
)
from tests.differential.pair import scores

some_key = among(b"k", b"l", b"m")
forever = among(b"0")
end = among(b"LEFT", b"RIGHT")
extreme = among(b"MIN", b"MAX")

# Each waits for one key. Since 7.2, a command runs again as a whole when one of its keys appears.
# Before, it was served from that key. So with several keys, the replies may differ.
BLOCKING = [
    Command("BLPOP", some_key, forever, mangle=False, weight=2),
    Command("BRPOP", some_key, forever, mangle=False),
    Command("BLMOVE", some_key, some_key, end, end, forever, mangle=False, weight=2),
    Command("BRPOPLPUSH", some_key, some_key, forever, mangle=False),
    Command("BLMPOP", forever, b"1", some_key, end, optional(b"COUNT", b"2"), mangle=False),
    Command("BZPOPMIN", some_key, forever, mangle=False, weight=2),
    Command("BZPOPMAX", some_key, forever, mangle=False),
    Command("BZMPOP", forever, b"1", some_key, extreme, optional(b"COUNT", b"2"), mangle=False),
    Command(
        "XREAD",
        b"BLOCK",
        b"0",
        b"STREAMS",
        some_key,
        among(b"0", b"5", b"$"),
        mangle=False,
        weight=3,
    ),
]
WAKING = [
    Command("RPUSH", some_key, some(values), mangle=False, weight=4),
    Command("LPUSH", some_key, some(values), mangle=False, weight=2),
    Command("ZADD", some_key, some(integers, members), mangle=False, weight=3),
    Command(
        "XADD", some_key, among(b"1", b"5-*", b"6-*", b"7"), b"a", b"b", mangle=False, weight=3
    ),
    Command("SET", some_key, values, mangle=False),
    Command("DEL", some(some_key), mangle=False, weight=2),
    Command("LPOP", some_key, mangle=False),
    Command("RENAME", some_key, some_key, mangle=False),
    Command("COPY", some_key, some_key, b"REPLACE", mangle=False),
    Command("LMOVE", some_key, some_key, end, end, mangle=False),
    Command("SORT", b"a:list", b"ALPHA", b"STORE", some_key, mangle=False),
    Command("ZUNIONSTORE", some_key, b"1", b"a:zset", mangle=False),
    Command("MULTI", mangle=False),
    Command("EXEC", mangle=False, weight=2, check=scores),
    Command("SELECT", among(b"0", b"1"), mangle=False),
    Command("MOVE", some_key, b"1", mangle=False),
    Command("SWAPDB", b"0", b"1", mangle=False),
    Command("FLUSHALL", mangle=False),
    Command("PEXPIREAT", some_key, b"1", mangle=False),
    Command("RPUSH", some_key, b"a", b"b", b"c", b"d", mangle=False),
    Command("UNBLOCK", either(b"TIMEOUT", b"ERROR"), mangle=False),
    Command("GET", patterns, mangle=False),
]
