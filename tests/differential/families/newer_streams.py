"""Deletion with regard to groups, and idempotent producers: streams of Redis 8.2 to 8.8."""

from __future__ import annotations

from typing import Final

from tests.differential.grammar import (
    Command,
    among,
    either,
    integers,
    keys,
    mostly,
    optional,
    options,
    sequence,
    some,
)
from tests.differential.pair import Argv, Pair, compare, comparing, exact, plain
from tests.support.clients.wire import Map, Reply

# Almost every entry is added, and most IDs are found.
key = keys(b"x1")
new = mostly(among(b"5-*"), among(b"6-*", b"5-9", b"7"))
old = mostly(among(*[b"5-%d" % number for number in range(9)]), among(b"6-0", b"7", b"x", b""))
few = mostly(among(b"0", b"1", b"2", b"3", b"5"), integers)
limit = optional(b"LIMIT", mostly(among(b"0", b"2", b"4", b"7"), integers))
trimming = either(
    sequence(b"MAXLEN", few),
    sequence(b"MINID", old),
    sequence(b"MAXLEN", b"~", few, limit),
    sequence(b"MINID", b"~", old, limit),
    sequence(either(among(b"MAXLEN"), among(b"MINID")), b"=", few, limit),
)
group = among(b"g1", b"g1", b"g2")
policy = among(b"KEEPREF", b"DELREF", b"DELREF", b"ACKED", b"ACKED", b"acked")
count = among(b"1", b"2", b"3", b"8")

# Streams of producers. Their IDs are in the future, so that both servers choose the same ones, and
# nothing is forgotten.
produced = keys(b"p1", b"p2")
FUTURE: Final = b"9000000000000"
entry = among(*[b"%b-%d" % (FUTURE, number) for number in (0, 1, 2, 5)], b"x", b"5-1", b"")
producer = mostly(among(b"a", b"a", b"b"), among(b"", b"*"))
mark = mostly(among(b"1", b"2", b"3", b"4"), among(b"", b"*"))
once = either(sequence(b"IDMP", producer, mark), sequence(b"IDMPAUTO", producer))
fields = some(among(b"f", b"g", b"f" * 300), among(b"1", b"2", b"v" * 20))
limits = mostly(among(b"1", b"2", b"100", b"100"), either(integers, among(b"10000", b"86401")))

COMPARED: Final = (
    *(b"length", b"radix-tree-keys", b"last-generated-id", b"max-deleted-entry-id"),
    *(b"entries-added", b"recorded-first-entry-id", b"idmp-duration", b"idmp-maxsize"),
    *(b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates"),
)


def described(reply: Reply) -> object:
    """Return the fields of XINFO STREAM that concern entries and producers."""
    match reply:
        case Map(pairs):
            found = dict(pairs)
        case list():
            found = dict(zip(reply[::2], reply[1::2], strict=True))
        case _:
            return plain(reply)
    return [(name, found[name]) for name in COMPARED]


def ahead(pair: Pair, argv: Argv) -> None:
    """Check a command after an entry with an ID in the future."""
    if len(argv) > 1:
        exact(pair, [b"XADD", argv[1], FUTURE + b"-*", b"f", b"v"])
    compare(pair, *pair.run(argv), plain)


def referenced(pair: Pair, argv: Argv) -> None:
    """Check a command after more entries, some of which a group has read."""
    for words in (
        *[b"XADD x1 5-* a 1"] * 4,
        b"XGROUP CREATE x1 g1 0",
        b"XREADGROUP GROUP g1 c COUNT 3 STREAMS x1 >",
    ):
        exact(pair, words.split())
    compare(pair, *pair.run(argv), plain)


COMMANDS: Final = [
    Command("XADD", key, options(trimming, policy), new, b"a", b"1", check=referenced, weight=5),
    Command("XTRIM", key, trimming, policy, check=referenced, weight=8),
    Command("XTRIM", key, options(trimming, policy, once)),
    Command("XGROUP CREATE", key, b"g2", mostly(among(b"0", b"$"), old), weight=2),
    Command("XREADGROUP", b"GROUP", group, b"c", b"COUNT", count, b"STREAMS", key, b">", weight=3),
    Command("XACK", key, group, some(old), weight=4),
    Command("XDEL", key, some(old), weight=2),
    Command("XDELEX", key, policy, b"IDS", b"1", old, check=referenced),
    Command("XACKDEL", key, group, policy, b"IDS", b"2", old, old, check=referenced),
    Command("XPENDING", key, group, weight=2),
    Command("XRANGE", key, b"-", b"+"),
    Command("XADD", produced, once, b"*", fields, check=ahead, weight=10),
    Command(
        *("XADD", produced, options(trimming, policy, once, b"NOMKSTREAM"), b"*", fields),
        check=ahead,
        weight=4,
    ),
    Command("XADD", among(b"none"), b"NOMKSTREAM", once, b"*", fields),
    Command("XADD", produced, once, entry, fields),
    Command(
        "XCFGSET",
        produced,
        options(sequence(b"IDMP-DURATION", limits), sequence(b"IDMP-MAXSIZE", limits)),
        check=ahead,
        weight=2,
    ),
    Command("XIDMPRECORD", produced, producer, mark, entry, check=ahead, weight=2),
    Command("XIDMPRECORD", produced, producer, mark, entry),
    Command("XDEL", produced, entry),
    Command("XINFO STREAM", either(key, produced), check=comparing(described), weight=4),
    Command("COPY", produced, produced, optional(b"REPLACE")),
    Command("RENAME", produced, produced),
    Command("DEL", either(key, produced)),
]
