"""Pending entries that are claimed by reading, and given back: XREADGROUP CLAIM and XNACK."""

from __future__ import annotations

from typing import Final

from tests.differential.families.stream_groups import (
    claiming,
    consumer,
    count,
    idle,
    position,
    read,
    since,
    timeless,
)
from tests.differential.families.streams import end, new, old, start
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
from tests.differential.pair import Argv, Check, Normalise, Pair, compare, plain
from tests.support.clients.wire import Map, Reply

# Most keys, groups and entries exist.
key = mostly(among(b"x1"), keys(b"x2"))
group = mostly(among(b"g1"), among(b"g2", b"none"))
mode = mostly(among(b"SILENT", b"FAIL", b"FATAL", b"fail"), among(b"FORCE", b""))
entry = mostly(among(b"1-1", b"1-3", b"2-0", b"5-0", b"20-1"), old)
released = mostly(
    either(sequence(b"IDS", b"1", entry), sequence(b"IDS", b"2", entry, entry)),
    sequence(b"IDS", counts, some(entry)),
)
retries = mostly(among(b"0", b"3", b"9223372036854775807"), integers)
releasing = options(sequence(b"RETRYCOUNT", retries), b"FORCE", most=2)

STOCK: Final[list[Argv]] = [
    *[[b"XADD", b"x1", name, b"a", b"1"] for name in (b"1-1", b"1-3", b"2-0", b"5-0", b"20-1")],
    [b"XGROUP", b"CREATE", b"x1", b"g1", b"0"],
    [b"XREADGROUP", b"GROUP", b"g1", b"c1", b"COUNT", b"3", b"STREAMS", b"x1", b">"],
    [b"XREADGROUP", b"GROUP", b"g1", b"c2", b"COUNT", b"1", b"STREAMS", b"x1", b">"],
]


def stocked(normalise: Normalise = plain) -> Check:
    """Return a check that first creates a stream with pending entries if there is none."""

    def check(pair: Pair, argv: Argv) -> None:
        if pair.run([b"EXISTS", b"x1"]) == (0, 0):
            pair.setup(*STOCK)
        compare(pair, *pair.run(argv), normalise)

    return check


def ageless(reply: Reply) -> object:
    """Normalise a reply of XREADGROUP CLAIM: leave out for how long entries have been pending."""
    match reply:
        case Map(pairs):
            return (Map, [[name, ageless(value)] for name, value in pairs])
        case [bytes(identifier), list(words), int(age), int(deliveries)]:
            return [identifier, words, age > 10**12, deliveries]
        case list():
            return [ageless(item) for item in reply]
        case _:
            return timeless(reply)


def fields_of(reply: Reply) -> dict[Reply, Reply]:
    """Return the fields of a description, which is a flat list in RESP2."""
    if isinstance(reply, Map):
        return {name: value for name, value in reply.pairs if isinstance(name, bytes)}
    assert isinstance(reply, list)
    return dict(zip(reply[::2], reply[1::2], strict=True))


def comparable(groups: Reply) -> object:
    """Normalise descriptions of groups."""
    assert isinstance(groups, list)
    found: list[object] = []
    for group in groups:
        fields = fields_of(group)
        found.append([(name, timeless(value)) for name, value in fields.items()])
    return found


def groups_only(reply: Reply) -> object:
    """Normalise XINFO STREAM FULL: keep the groups."""
    return comparable(fields_of(reply)[b"groups"])


COMMANDS: Final = [
    Command("XADD", key, new, b"a", b"1", check=stocked(), weight=10),
    Command(
        "XGROUP CREATE", key, group, since, optional(b"MKSTREAM"), read, check=stocked(), weight=5
    ),
    Command("XGROUP SETID", key, group, since, read, check=stocked()),
    Command("XGROUP DELCONSUMER", key, group, consumer, check=stocked()),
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
        check=stocked(ageless),
        weight=8,
    ),
    Command(
        "XREADGROUP",
        b"GROUP",
        group,
        consumer,
        options(sequence(b"CLAIM", idle), sequence(b"COUNT", counts), b"NOACK", most=3),
        b"STREAMS",
        key,
        position,
        check=stocked(ageless),
        weight=8,
    ),
    Command("XNACK", key, group, mode, released, releasing, check=stocked(), weight=8),
    Command("XNACK", key, group, mode, releasing, released, check=stocked()),
    Command("XACK", key, group, some(entry), check=stocked(), weight=3),
    Command("XDEL", key, some(entry), check=stocked(), weight=2),
    Command("XTRIM", key, b"MAXLEN", among(b"0", b"1", b"3"), check=stocked(), weight=2),
    Command("XDELEX", key, among(b"ACKED", b"DELREF"), b"IDS", b"1", entry, check=stocked()),
    Command("XCLAIM", key, group, consumer, idle, some(entry), claiming, check=stocked(), weight=3),
    Command(
        "XAUTOCLAIM",
        key,
        group,
        consumer,
        idle,
        start,
        options(sequence(b"COUNT", counts), b"JUSTID", most=2),
        check=stocked(),
        weight=3,
    ),
    Command("XPENDING", key, group, check=stocked()),
    Command(
        "XPENDING",
        key,
        group,
        optional(b"IDLE", idle),
        start,
        end,
        counts,
        optional(consumer),
        check=stocked(timeless),
        weight=4,
    ),
    Command("XREAD", count, optional(b"CLAIM", idle), b"STREAMS", key, b"0", check=stocked()),
    Command("XINFO STREAM", key, b"FULL", check=stocked(groups_only), mangle=False, weight=3),
    Command("XINFO GROUPS", key, check=stocked(comparable)),
    Command("XINFO CONSUMERS", key, group, check=stocked(timeless)),
    Command("COPY", key, key, optional(b"REPLACE"), check=stocked(), weight=2),
    Command("DEL", key, check=stocked()),
]
