"""Consumer groups of streams, and the commands that read streams.

Since 7.2, every command that names a consumer creates it, and is an attempt to interact. So each
consumer exists beforehand here.
"""

from __future__ import annotations

from typing import Final

from tests.differential.draws import encoding
from tests.differential.families.streams import end as range_end
from tests.differential.families.streams import new, old, start, strange
from tests.differential.grammar import (
    Command,
    among,
    counts,
    either,
    integers,
    keys,
    mostly,
    optional,
    options,
    sequence,
    some,
)
from tests.differential.pair import (
    Argv,
    Check,
    Pair,
    compare,
    comparing,
    in_transaction,
    kind,
    plain,
)
from tests.support.clients.wire import Error, Map, Reply

key = keys(b"x1", b"x2")
group = mostly(among(b"g1", b"g1", b"g2"), among(b"", b"none"))
consumer = among(b"c1", b"c2", b"c3")
since = mostly(either(old, among(b"0", b"$")), strange)
read = optional(b"ENTRIESREAD", mostly(among(b"0", b"1", b"3", b"-1"), integers))
# All entries were delivered just now, or decades ago.
idle = mostly(among(b"0", b"0", b"100000000"), among(b"-1", b"x", b""))
times = either(
    sequence(b"TIME", among(b"1000", b"5000", b"-1", b"x")),
    sequence(b"IDLE", among(b"0", b"200000000", b"-5", b"x")),
)
claiming = options(
    times, sequence(b"RETRYCOUNT", integers), b"FORCE", b"JUSTID", sequence(b"LASTID", old), most=4
)
position = mostly(among(b">", b">", b">", b"0", b"1", b"5-1"), strange)
count = options(sequence(b"COUNT", counts), most=1)
newest = mostly(either(old, among(b"0", b"$")), strange)
timeout = among(b"0", b"1", b"1000", b"-1", b"x")

NEWER: Final = (
    *(b"active-time", b"inactive"),  # of 7.2
    # of 8.6
    *(b"idmp-duration", b"idmp-maxsize"),
    *(b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates"),
    b"nacked-count",  # of 8.8
)
"""Fields that newer versions have added."""
YEARS: Final = 10**12
"""Greater numbers of milliseconds are times of this test."""


def timeless(reply: Reply) -> object:
    """Normalise a description of consumers or pending entries: leave out what is relative to now.

    The number of radix tree nodes is a detail of the implementation. A group's progress is counted
    differently since 7.4, and compared in `stream_claims.py`.
    """
    match reply:
        case int():
            return "now" if reply > YEARS else reply
        case Map(pairs):
            flat: list[Reply] = [item for pair in pairs for item in pair]
            return (Map, timeless(flat))
        case [bytes(identifier), bytes(owner), int(), int(deliveries)] if b"-" in identifier:
            return [identifier, owner, deliveries]
        case list() if reply and reply[0] in (b"name", b"length"):
            found: list[object] = []
            for name, value in zip(reply[::2], reply[1::2], strict=True):
                if name not in NEWER:
                    hidden = name in (b"idle", b"radix-tree-nodes", b"lag", b"entries-read")
                    found += (name, None if hidden else timeless(value))
            return found
        case list():
            return [timeless(item) for item in reply]
        case _:
            return plain(reply)


def known_consumer(at: int, group_at: int, key_at: int) -> Check:
    """Return a check that first creates the consumer, whose name and group are these words.

    A negative index counts from the end.
    """

    def check(pair: Pair, argv: Argv) -> None:
        if len(argv) > max(at, group_at):
            words = [argv[key_at], argv[group_at], argv[at]]
            pair.setup([b"XGROUP", b"CREATECONSUMER", *words])
        ours, theirs = pair.run(argv)
        if isinstance(ours, Error) and b"The + ID is meaningless" in ours.text:
            return
        compare(pair, ours, theirs, plain)

    return check


def reading(pair: Pair, argv: Argv) -> None:
    """Check XREAD, whose ID "+" is new in 7.4. 7.2 refuses timeouts that end after all times."""
    if b"+" not in argv and b"9223372036854775807" not in argv:
        in_transaction(plain)(pair, argv)


COMMANDS: Final = [
    Command("XADD", key, new, b"a", b"1", weight=10),
    Command("XGROUP CREATE", key, group, since, optional(b"MKSTREAM"), read, weight=5),
    Command("XGROUP SETID", key, group, since, read),
    Command("XGROUP DESTROY", key, group),
    Command("XGROUP CREATECONSUMER", key, group, consumer),
    Command("XGROUP DELCONSUMER", key, group, consumer),
    Command(
        "XREADGROUP",
        b"GROUP",
        group,
        consumer,
        count,
        optional(b"NOACK"),
        b"STREAMS",
        key,
        position,
        check=known_consumer(3, 2, -2),
        weight=10,
    ),
    Command("XACK", key, group, some(old), weight=3),
    Command("XDEL", key, some(old), weight=2),
    Command("XTRIM", key, b"MAXLEN", among(b"0", b"1", b"3")),
    Command("XPENDING", key, group),
    Command(
        "XPENDING",
        key,
        group,
        optional(b"IDLE", idle),
        start,
        range_end,
        counts,
        optional(consumer),
        check=comparing(timeless),
        weight=2,
    ),
    Command(
        "XCLAIM",
        key,
        group,
        consumer,
        idle,
        some(old),
        claiming,
        check=known_consumer(3, 2, 1),
        weight=5,
    ),
    Command(
        "XAUTOCLAIM",
        key,
        group,
        consumer,
        idle,
        start,
        options(sequence(b"COUNT", counts), b"JUSTID", most=2),
        check=known_consumer(3, 2, 1),
        weight=4,
    ),
    Command("XREAD", count, optional(b"BLOCK", timeout), b"STREAMS", key, newest, check=reading),
    Command("XREAD", b"STREAMS", key, key, newest, newest, check=reading),
    Command("XINFO STREAM", key, check=comparing(timeless)),
    Command(
        "XINFO STREAM",
        key,
        b"FULL",
        optional(b"COUNT", integers),
        check=comparing(timeless),
        weight=4,
    ),
    Command("XINFO GROUPS", key, check=comparing(timeless)),
    Command("XINFO CONSUMERS", key, group, check=comparing(timeless)),
    Command("XGROUP HELP", check=kind),
    Command("XINFO HELP", check=kind),
    Command("COPY", key, key, optional(b"REPLACE")),
    Command("DEL", key),
    Command("OBJECT ENCODING", key, check=encoding),
]
