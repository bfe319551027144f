"""Commands for keys of any type: existence, deletion, renaming, iteration, databases, OBJECT.

Semantics follow Redis's ``db.c`` and ``object.c``. Every deletion is lazy here: the key is removed
at once, but a large value is freed in steps afterwards. So DEL and UNLINK differ only in name.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sentrio.node.engine.arguments import (
    INT_MAX,
    INT_MIN,
    NO_SUCH_KEY,
    SYNTAX_ERROR,
    bounded_integer,
    find_untouched,
    help_reply,
    max_reply_items,
)
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.offloading import LIST_NS, LOOKUP_NS, UNKNOWN_COUNT, BatchedArray, offload
from sentrio.node.engine.options import ScanOptions, scan_cursor, scan_options, scan_reply
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_GENERIC, KEYS_PER_BATCH, Database
from sentrio.node.keyspace.listing import count_listed, random_listed_key, select_listed
from sentrio.node.protocol import pattern
from sentrio.node.protocol.number import parse_integer
from sentrio.node.protocol.resp import OK, Reply, ReplyError, Status
from sentrio.node.structures.collection import Value
from sentrio.node.structures.module_value import ModuleValue

GROUP: Final = Group("generic")

KEYS_PER_CHUNK: Final = 1024  # how many keys the forked child of a slow KEYS encodes at once

BAD_DATABASE: Final = b"ERR DB index is out of range"
SAME_OBJECT: Final = b"ERR source and destination objects are the same"

# Redis shares the objects of integers below this limit, and reports SHARED_REFCOUNT for them.
SHARED_INTEGERS: Final = 10000
SHARED_REFCOUNT: Final = (1 << 31) - 1

_NONE: Final = Status(b"none")


def _database(ctx: Session, argument: bytes, error: bytes | None = None) -> Database:
    """Return the database whose number is ``argument``. Raises ReplyError."""
    index = bounded_integer(argument, INT_MIN, INT_MAX, error)
    databases = ctx.engine.keyspace.databases
    if not 0 <= index < len(databases):
        raise ReplyError(BAD_DATABASE)
    return databases[index]


# Existence.


@GROUP.command(
    "exists",
    -2,
    "readonly fast",
    keys=[key("RO", last=-1)],
    across_shards="split",
    since="1.0.0",
    complexity="O(N), N being the number of keys",
    summary="Returns how many of the keys exist; a key given twice counts twice.",
    syntax="key [key ...]",
    history=[("3.0.3", "Takes several keys.")],
    tips=["request_policy:multi_shard", "response_policy:agg_sum"],
)
def exists(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    found = 0
    for name in argv[1:]:
        if db.exists(name):
            found += 1
    return found


@GROUP.command(
    "touch",
    -2,
    "readonly fast",
    keys=[key("RO", last=-1)],
    across_shards="split",
    since="3.2.1",
    complexity="O(N), N being the number of keys",
    summary="Marks keys as used and returns how many of them exist.",
    syntax="key [key ...]",
    tips=["request_policy:multi_shard", "response_policy:agg_sum"],
)
def touch(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    keyspace = db.keyspace
    touches_keys, keyspace.touches_keys = keyspace.touches_keys, True  # despite CLIENT NO-TOUCH
    found = 0
    for name in argv[1:]:
        if db.view(name) is not None:
            found += 1
    keyspace.touches_keys = touches_keys
    return found


@GROUP.command(
    "type",
    2,
    "readonly fast",
    keys=[key("RO")],
    since="1.0.0",
    complexity="O(1)",
    summary="Returns the type of the value at a key.",
    syntax="key",
)
def type_command(ctx: Session, argv: list[bytes]) -> Reply:
    value = find_untouched(ctx.db, argv[1])
    return _NONE if value is None else ctx.db.keyspace.types.of(value).type_reply


# Deletion.


def _delete(ctx: Session, names: list[bytes]) -> int:
    db = ctx.db
    deleted = 0
    for name in names:
        # An expired key does not count as deleted.
        if (db.volatile == 0 or db.peek(name) is not None) and db.delete(name):
            db.changed(name, None, EVENT_GENERIC, b"del")
            deleted += 1
    return deleted


@GROUP.command(
    "del",
    -2,
    "write",
    keys=[key("RM delete", last=-1)],
    across_shards="split",
    since="1.0.0",
    complexity="O(N), N being the number of keys; large values are freed afterwards, in steps",
    summary="Deletes keys.",
    syntax="key [key ...]",
    tips=["request_policy:multi_shard", "response_policy:agg_sum"],
)
def delete(ctx: Session, argv: list[bytes]) -> Reply:
    return _delete(ctx, argv[1:])


@GROUP.command(
    "unlink",
    -2,
    "write fast",
    keys=[key("RM delete", last=-1)],
    across_shards="split",
    since="4.0.0",
    complexity="O(N), N being the number of keys; large values are freed afterwards, in steps",
    summary="Deletes keys and frees their values in the background.",
    syntax="key [key ...]",
    tips=["request_policy:multi_shard", "response_policy:agg_sum"],
)
def unlink(ctx: Session, argv: list[bytes]) -> Reply:
    return _delete(ctx, argv[1:])


# Renaming, moving, copying.


def _move_value(source: Database, name: bytes, target: Database, new: bytes) -> Value:
    """Move a value with its expiry time and its LRU or LFU clock to ``new``, and return it."""
    clock = source.clock(name)
    deadline = source.deadline(name)
    value = source.take(name)
    assert value is not None
    target.put(new, value)
    target.set_clock(new, clock)
    if deadline is not None:
        target.set_deadline(new, deadline)
    return value


def _rename(ctx: Session, argv: list[bytes]) -> None:
    """Rename a key, overwriting the target. The two names must differ."""
    name = argv[1]
    new = argv[2]
    db = ctx.db
    if isinstance(db.stored(name), ModuleValue):
        ctx.engine.links.prepare_rename(ctx, argv)
    old_type = db.find_old_type(new)
    db.delete(new)
    value = _move_value(db, name, db, new)
    db.changed(name, None, EVENT_GENERIC, b"rename_from")
    db.changed(new, None, EVENT_GENERIC, b"rename_to", 0)
    db.notify_overwritten(new, old_type, value)
    ctx.engine.report_placement(ctx, argv, db, new, value)


@GROUP.command(
    "rename",
    3,
    "write follows_links carries_value",
    keys=[key("RW access delete"), key("OW update", 2)],
    across_shards="rename",
    since="1.0.0",
    complexity="O(1)",
    summary="Renames a key, overwriting the target if it exists.",
    syntax="key newkey",
    history=[("3.2.0", "Both names may be the same.")],
)
def rename(ctx: Session, argv: list[bytes]) -> Reply:
    if ctx.db.find_for_write(argv[1]) is None:
        raise ReplyError(NO_SUCH_KEY)
    if argv[1] != argv[2]:
        ctx.db.find_for_write(argv[2])
        _rename(ctx, argv)
    return OK


@GROUP.command(
    "renamenx",
    3,
    "write fast follows_links carries_value",
    keys=[key("RW access delete"), key("OW insert", 2)],
    across_shards="rename",
    since="1.0.0",
    complexity="O(1)",
    summary="Renames a key only if the target does not exist.",
    syntax="key newkey",
    history=[("3.2.0", "Both names may be the same.")],
)
def rename_if_free(ctx: Session, argv: list[bytes]) -> Reply:
    if ctx.db.find_for_write(argv[1]) is None:
        raise ReplyError(NO_SUCH_KEY)
    if argv[1] == argv[2] or ctx.db.find_for_write(argv[2]) is not None:
        return 0
    _rename(ctx, argv)
    return 1


@GROUP.command(
    "move",
    3,
    "write fast carries_value",
    keys=[key("RW access update")],
    traits="other_databases",
    intercepted_by="cluster_limits",
    since="1.0.0",
    complexity="O(1)",
    summary="Moves a key to another database, unless the key exists there.",
    syntax="key db",
)
def move(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    db = ctx.db
    target = _database(ctx, argv[2])
    if target is db:
        raise ReplyError(SAME_OBJECT)
    if db.find_for_write(name) is None or target.find_for_write(name) is not None:
        return 0
    _move_value(db, name, target, name)
    db.changed(name, None, EVENT_GENERIC, b"move_from")
    target.changed(name, None, EVENT_GENERIC, b"move_to", 0)
    return 1


@GROUP.command(
    "copy",
    -3,
    "write denyoom carries_value",
    keys=[key("RO access"), key("OW update", 2)],
    across_shards="copy",
    traits="other_databases",
    intercepted_by="cluster_limits",
    since="6.2.0",
    complexity="O(N), N being the number of elements of the value; O(1) for strings",
    summary="Duplicates a key under another name.",
    syntax="source destination [DB destination-db] [REPLACE]",
)
def copy(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    new = argv[2]
    db = target = ctx.db
    replace = False
    args = ArgumentCursor(argv, 3)
    while args.remaining():
        option = args.take_keyword()
        if option == b"replace":
            replace = True
        elif option == b"db":
            target = _database(ctx, args.take())
        else:
            raise ReplyError(SYNTAX_ERROR)
    if target is db and name == new:
        raise ReplyError(SAME_OBJECT)
    value = db.find(name)
    if value is None:
        return 0
    old_type = target.find_old_type(new)
    if target.find_for_write(new) is not None:
        if not replace:
            return 0
        target.delete(new)
    deadline = db.deadline(name)
    target.put(new, db.keyspace.types.of(value).copy(value))
    if deadline is not None:
        target.set_deadline(new, deadline)
    target.changed(new, None, EVENT_GENERIC, b"copy_to")
    target.notify_overwritten(new, old_type, value)
    ctx.engine.report_placement(ctx, argv, target, new, value)
    return 1


# Iteration.


@GROUP.command(
    "keys",
    2,
    "readonly",
    across_shards="read_all",
    traits="all_keys snapshot",
    intercepted_by="direct_key_scan coverage_check",
    since="1.0.0",
    complexity="O(N) for a database with N keys, however few match",
    summary="Returns all keys that match a pattern.",
    syntax="pattern",
    categories="dangerous",
    tips=["request_policy:all_shards", "nondeterministic_output_order"],
)
def list_keys(ctx: Session, argv: list[bytes]) -> Reply:
    selector = None if argv[1] == b"*" else pattern.compile_selector(argv[1])
    db = ctx.db
    if offload(ctx, db.count * LIST_NS):
        count = count_listed(db) if selector is None and not db.volatile else UNKNOWN_COUNT
        return BatchedArray(_find_matches(db, selector, KEYS_PER_CHUNK), count)
    max_keys = max_reply_items(ctx)
    found: list[bytes] = []
    for names in _find_matches(db, selector, KEYS_PER_BATCH):
        found += names
        if len(found) >= max_keys:
            break
    return found


def _find_matches(
    db: Database, selector: pattern.GlobFilter | None, count: int
) -> Iterator[list[bytes]]:
    """Yield lists of matching, unexpired keys. About ``count`` keys are examined per list."""
    slot = 0
    while slot < db.table.size:
        slot, names = db.table.keys(slot, count)
        names = select_listed(db, names if selector is None else selector.select(names))
        yield [name for name in names if not db.is_expired(name)] if db.volatile else names


@GROUP.command(
    "scan",
    -2,
    "readonly touches_arbitrary_keys",
    across_shards="scan",
    traits="all_keys",
    intercepted_by="direct_key_scan routed_key_scan",
    since="2.8.0",
    complexity="O(C) for a page of COUNT C, and O(N) for all pages over N keys",
    summary="Iterates over the keys of the database.",
    syntax="cursor [MATCH pattern] [COUNT count] [TYPE type@6.0.0]",
    history=[("6.0.0", "New option `TYPE`.")],
    tips=["nondeterministic_output", "request_policy:special", "response_policy:special"],
)
def scan(ctx: Session, argv: list[bytes]) -> Reply:
    cursor = scan_cursor(argv[1])
    options = scan_options(argv, 2, takes_type=True)
    offload(ctx, min(options.count, ctx.db.count) * LOOKUP_NS)
    cursor, found = ctx.db.table.scan(cursor, options.count)
    return scan_reply(cursor, choose_keys(ctx.db, found, options))


def choose_keys(db: Database, found: list[bytes], options: ScanOptions) -> list[bytes]:
    """Return the keys that have not expired and match the options of a scan."""
    found = select_listed(db, found)
    if options.match is not None:
        found = list(filter(options.match, found))
    kind = options.kind
    if kind is None:
        if not db.volatile:
            return found
        return [name for name in found if not db.is_expired(name) or db.peek(name) is not None]
    types = db.keyspace.types
    type_name = kind.decode("latin-1")
    chosen: list[bytes] = []
    for name in found:
        value = db.peek(name)
        if value is not None and types.of(value).name == type_name:
            chosen.append(name)
    return chosen


@GROUP.command(
    "randomkey",
    1,
    "readonly touches_arbitrary_keys",
    across_shards="read_all",
    merge="any",
    traits="all_keys",
    intercepted_by="coverage_check",
    since="1.0.0",
    complexity="O(1)",
    summary="Returns a random key of the database.",
    tips=["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
)
def random_key_command(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    tries = 100
    while True:
        name = random_listed_key(db)
        if name is None or db.peek(name) is not None:
            return name
        # The lookup has deleted the expired key, unless expiry is inhibited, as on a replica. If
        # all keys there are expired, the loop would never end. So after many tries, return an
        # expired key.
        tries -= 1
        if tries <= 0 and not db.may_expire(name):
            return name


# Databases.


@GROUP.command(
    "select",
    2,
    "loading stale fast",
    traits="selects_database",
    group="connection",
    intercepted_by="cluster_limits",
    since="1.0.0",
    complexity="O(1)",
    summary="Selects the database for the connection.",
    syntax="index",
)
def select(ctx: Session, argv: list[bytes]) -> Reply:
    ctx.db = _database(ctx, argv[1])
    return OK


@GROUP.command(
    "swapdb",
    3,
    "write fast",
    traits="swaps_databases",
    group="server",
    categories="keyspace dangerous",
    intercepted_by="cluster_limits",
    since="4.0.0",
    complexity="O(N), N being the number of keys in both databases that clients watch or wait for",
    summary="Swaps two databases for all clients.",
    syntax="index1 index2",
)
def swap(ctx: Session, argv: list[bytes]) -> Reply:
    first = bounded_integer(argv[1], INT_MIN, INT_MAX, b"ERR invalid first DB index")
    second = bounded_integer(argv[2], INT_MIN, INT_MAX, b"ERR invalid second DB index")
    keyspace = ctx.engine.keyspace
    count = len(keyspace.databases)
    if not (0 <= first < count and 0 <= second < count):
        raise ReplyError(BAD_DATABASE)
    keyspace.swap(first, second)
    keyspace.dirty += 1
    keyspace.pending = True
    return OK


@GROUP.command(
    "dbsize",
    1,
    "readonly fast",
    across_shards="read_all",
    traits="all_keys snapshot",
    group="server",
    categories="keyspace",
    intercepted_by="coverage_check",
    since="1.0.0",
    complexity="O(1)",
    summary="Counts the selected database's keys.",
    tips=["request_policy:all_shards", "response_policy:agg_sum"],
)
def count_keys(ctx: Session, argv: list[bytes]) -> Reply:
    return count_listed(ctx.db)


def parse_flush_mode(argv: list[bytes]) -> bytes | None:
    """Return SYNC or ASYNC for a FLUSHDB or FLUSHALL request, or None if it is malformed."""
    mode = argv[1].upper() if len(argv) == 2 else b"ASYNC"
    return mode if len(argv) <= 2 and mode in (b"SYNC", b"ASYNC") else None


def _flush(ctx: Session, argv: list[bytes], databases: list[Database]) -> Reply:
    """Empty ``databases``. SYNC frees the memory at once, ASYNC in steps."""
    mode = parse_flush_mode(argv)
    if mode is None:
        raise ReplyError(SYNTAX_ERROR)
    keyspace = ctx.engine.keyspace
    for notify in ctx.engine.observers.flushes:
        notify(ctx, databases)
    keyspace.dirty += keyspace.flush(databases)
    if mode == b"SYNC":
        while not keyspace.trash.drain(4096):
            pass
    # Propagate the flush even if there were no keys, since a replica may have some.
    keyspace.pending = True
    ctx.propagate(argv)
    return OK


@GROUP.command(
    "flushdb",
    -1,
    "write",
    across_shards="flush",
    traits="all_keys",
    group="server",
    categories="keyspace dangerous",
    since="1.0.0",
    complexity="O(1), or with SYNC O(N) for a database with N keys",
    summary="Deletes all keys of the database.",
    syntax="[ASYNC@4.0.0 | SYNC@6.2.0]",
    history=[
        ("4.0.0", "New option `ASYNC`."),
        ("6.2.0", "New option `SYNC`."),
    ],
    tips=["request_policy:all_shards", "response_policy:all_succeeded"],
)
def flush(ctx: Session, argv: list[bytes]) -> Reply:
    return _flush(ctx, argv, [ctx.db])


@GROUP.command(
    "flushall",
    -1,
    "write",
    across_shards="flush",
    traits="all_keys other_databases",
    group="server",
    categories="keyspace dangerous",
    since="1.0.0",
    complexity="O(1), or with SYNC O(N) for N keys in all databases",
    summary="Deletes all keys of all databases.",
    syntax="[ASYNC@4.0.0 | SYNC@6.2.0]",
    history=[
        ("4.0.0", "New option `ASYNC`."),
        ("6.2.0", "New option `SYNC`."),
    ],
    tips=["request_policy:all_shards", "response_policy:all_succeeded"],
)
def flush_all(ctx: Session, argv: list[bytes]) -> Reply:
    keyspace = ctx.engine.keyspace
    reply = _flush(ctx, argv, keyspace.databases)
    keyspace.report_erased()
    return reply


# OBJECT.

GROUP.container(
    "object", since="2.2.3", summary="Contains the commands that inspect a value's representation."
)


def _inspect(ctx: Session, name: bytes) -> Value | None:
    """Return the value at ``name``, counting a hit or a miss, without marking the key as used."""
    value = ctx.db.peek(name)
    statistics = ctx.engine.keyspace.statistics
    if value is None:
        statistics.misses += 1
    else:
        statistics.hits += 1
    return value


@GROUP.command(
    "object|encoding",
    3,
    "readonly",
    keys=[key("RO", 2)],
    since="2.2.3",
    complexity="O(1)",
    summary="Returns the internal encoding of the value at a key.",
    syntax="key",
    tips=["nondeterministic_output"],
)
def object_encoding(ctx: Session, argv: list[bytes]) -> Reply:
    value = _inspect(ctx, argv[2])
    if value is None:
        return None
    return ctx.db.keyspace.types.of(value).encoding(value).encode()


@GROUP.command(
    "object|freq",
    3,
    "readonly",
    keys=[key("RO", 2)],
    since="4.0.0",
    complexity="O(1)",
    summary="Returns the logarithmic access counter of a key.",
    syntax="key",
    tips=["nondeterministic_output"],
)
def object_freq(ctx: Session, argv: list[bytes]) -> Reply:
    if _inspect(ctx, argv[2]) is None:
        return None
    keyspace = ctx.engine.keyspace
    if not keyspace.lfu:
        raise ReplyError(
            b"ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please "
            b"note that when switching between policies at runtime LRU and LFU data will take some "
            b"time to adjust."
        )
    return keyspace.lfu_decayed(ctx.db.clock(argv[2]))


@GROUP.command(
    "object|idletime",
    3,
    "readonly",
    keys=[key("RO", 2)],
    since="2.2.3",
    complexity="O(1)",
    summary="Returns the number of seconds since a key was last used.",
    syntax="key",
    tips=["nondeterministic_output"],
)
def object_idletime(ctx: Session, argv: list[bytes]) -> Reply:
    if _inspect(ctx, argv[2]) is None:
        return None
    keyspace = ctx.engine.keyspace
    if keyspace.lfu:
        raise ReplyError(
            b"ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that "
            b"when switching between policies at runtime LRU and LFU data will take some time to "
            b"adjust."
        )
    return keyspace.clock - ctx.db.clock(argv[2]) & 0xFFFFFF


@GROUP.command(
    "object|refcount",
    3,
    "readonly",
    keys=[key("RO", 2)],
    since="2.2.3",
    complexity="O(1)",
    summary="Returns the number of references to the value at a key.",
    syntax="key",
    tips=["nondeterministic_output"],
)
def object_refcount(ctx: Session, argv: list[bytes]) -> Reply:
    value = _inspect(ctx, argv[2])
    if value is None:
        return None
    if type(value) is bytes and len(value) < 5:
        number = parse_integer(value)
        if number is not None and 0 <= number < SHARED_INTEGERS and _shares_integers(ctx):
            return SHARED_REFCOUNT
    return 1


def _shares_integers(ctx: Session) -> bool:
    """Return whether Redis would share small integers.

    Redis does not share them under an LRU or LFU policy, where each value needs its own access
    clock.
    """
    config = ctx.engine.config
    if config.integer("maxmemory") == 0:
        return True
    return not config.text("maxmemory-policy").endswith(("lru", "lfu"))


@GROUP.command(
    "object|help",
    2,
    "loading stale",
    since="6.2.0",
    complexity="O(1)",
    summary="Lists the subcommands of OBJECT.",
)
def object_help(ctx: Session, argv: list[bytes]) -> Reply:
    return help_reply(
        "object",
        (
            "ENCODING <key>",
            "    Return the internal encoding of the value at <key>.",
            "FREQ <key>",
            "    Return the access counter of <key>, which grows logarithmically. Available",
            "    only with an LFU policy.",
            "IDLETIME <key>",
            "    Return the seconds since <key> was last used. Not available with an LFU policy.",
            "REFCOUNT <key>",
            "    Return the number of references to the value at <key>.",
        ),
    )
