"""DUMP and RESTORE: serialized values. Semantics follow cluster.c of Redis."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import NO_SUCH_KEY, SYNTAX_ERROR, integer
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.offloading import LIST_NS, offload, offload_elements
from sentrio.node.engine.options import expiry_error
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_GENERIC
from sentrio.node.keyspace.key_table import CLOCK_MASK
from sentrio.node.protocol import refusals
from sentrio.node.protocol.number import MAX_INTEGER
from sentrio.node.protocol.resp import OK, Reply, ReplyError, Status
from sentrio.node.protocol.words import quote
from sentrio.node.rdb.format import RdbError, UnsupportedValue
from sentrio.node.rdb.omissions import MAX_NAME_BYTES
from sentrio.node.rdb.payload import DumpError, dump, is_portable, load, serialized_size
from sentrio.node.structures.collection import Collection, Value
from sentrio.node.structures.module_value import ModuleValue

GROUP: Final = Group("generic")

BUSY_KEY: Final = b"BUSYKEY Target key name already exists."
BAD_PAYLOAD: Final = b"ERR DUMP payload version or checksum are wrong"
BAD_DATA: Final = b"ERR Bad data format"

COMPRESSION_NS: Final = 4  # the estimated time that DUMP needs for each byte of a string
SERIALIZATION_NS: Final = 10  # the same for each byte of memory that a module's value takes
# Redis's LRU clock has 24 bits. An idle time that exceeds the clock's current value is replaced by
# half of the clock's range.
CLAMPED_IDLE_SECONDS: Final = 1 << 23


@GROUP.command(
    "dump",
    2,
    "readonly",
    keys=[key("RO access")],
    since="2.6.0",
    complexity="O(N), N being the bytes of the value",
    summary="Returns the value of a key, serialized for RESTORE.",
    syntax="key",
    tips=["nondeterministic_output"],
)
def dump_key(ctx: Session, argv: list[bytes]) -> Reply:
    value = ctx.db.find(argv[1])
    if value is None:
        return None
    if isinstance(value, ModuleValue):
        offload(ctx, value.memory * SERIALIZATION_NS)
    elif isinstance(value, Collection):
        offload_elements(ctx, value, len(value), LIST_NS)
    else:
        offload(ctx, len(value) * COMPRESSION_NS)
    return dump(ctx.db.keyspace.types.codecs, value, ctx.engine.config.boolean("rdbcompression"))


class _RestoreOptions:
    """The options of RESTORE; idle time and frequency are None if absent."""

    __slots__ = ("replace", "absolute", "idle", "frequency")

    def __init__(self, argv: list[bytes]) -> None:
        self.replace = False
        self.absolute = False
        self.idle: int | None = None
        self.frequency: int | None = None
        args = ArgumentCursor(argv, 4)
        while args.remaining():
            option = args.take_keyword()
            if option == b"replace":
                self.replace = True
            elif option == b"absttl":
                self.absolute = True
            elif option == b"idletime" and self.frequency is None:
                self.idle = integer(args.take())
                if self.idle < 0:
                    raise ReplyError(b"ERR Invalid IDLETIME value, must be >= 0")
            elif option == b"freq" and self.idle is None:
                self.frequency = integer(args.take())
                if not 0 <= self.frequency <= 255:
                    raise ReplyError(b"ERR Invalid FREQ value, must be >= 0 and <= 255")
            else:
                raise ReplyError(SYNTAX_ERROR)


_COMPLEXITY: Final = "O(N), N being the bytes of the value, O(N*log(N)) for a sorted set"
_SYNTAX: Final = (
    "key ttl:integer serialized-value:string [REPLACE@3.0.0] [ABSTTL@5.0.0]"
    " [IDLETIME seconds]@5.0.0 [FREQ frequency:integer]@5.0.0"
)
_HISTORY: Final = [
    ("3.0.0", "New option `REPLACE`."),
    ("5.0.0", "New option `ABSTTL`."),
    ("5.0.0", "New options `IDLETIME` and `FREQ`."),
]


@GROUP.command(
    "restore",
    -4,
    "write denyoom",
    keys=[key("OW update")],
    traits="restores",
    categories="dangerous",
    since="2.6.0",
    complexity=_COMPLEXITY,
    summary="Creates a key from a value that DUMP has serialized.",
    syntax=_SYNTAX,
    history=_HISTORY,
)
@GROUP.command(
    "restore-asking",
    -4,
    "write denyoom asking",
    keys=[key("OW update")],
    traits="restores",
    categories="keyspace dangerous",
    group="server",
    intercepted_by="migration_fence",
    since="3.0.0",
    complexity=_COMPLEXITY,
    summary="Creates a key in a slot that is being imported. Used by MIGRATE.",
    syntax=_SYNTAX,
    history=_HISTORY,
    doc_flags=["syscmd"],
)
def restore(ctx: Session, argv: list[bytes]) -> Reply:
    options = _RestoreOptions(argv)
    name = argv[1]
    db = ctx.db
    if not options.replace and db.find_for_write(name) is not None:
        raise ReplyError(BUSY_KEY)
    deadline = integer(argv[2])
    if deadline < 0:
        raise ReplyError(b"ERR Invalid TTL value, must be >= 0")
    if not options.absolute and deadline + ctx.now > MAX_INTEGER:
        raise expiry_error(ctx)
    try:
        value = load(
            db.keyspace.types.codecs,
            argv[3],
            db.keyspace.limits,
            verify_checksum=not ctx.engine.skips_checksums,
        )
    except DumpError:
        raise ReplyError(BAD_PAYLOAD) from None
    except UnsupportedValue as unsupported:  # mypyc gives each name of a function only one type.
        words = quote(name[:MAX_NAME_BYTES]), unsupported.feature.encode()
        raise ReplyError(refusals.UNSUPPORTED_VALUE % words) from None
    except RdbError as error:
        ctx.engine.log.warning(f"RESTORE refused: {error}")
        raise ReplyError(BAD_DATA) from None
    old_type = db.find_old_type(name)
    existed = options.replace and db.delete(name)
    if deadline:
        if not options.absolute:
            deadline += ctx.now
        if deadline <= ctx.now and db.keyspace.expiring:
            if existed:
                lazy = ctx.engine.config.boolean("lazyfree-lazy-server-del")
                ctx.propagate([b"UNLINK" if lazy else b"DEL", name])
                db.changed(name, None, EVENT_GENERIC, b"del")
            return OK
    db.put(name, value)
    if deadline:
        db.set_deadline(name, deadline)
    extra = [b"ABSTTL"] if deadline and not options.absolute else []
    if not is_portable(argv[3]):
        _propagate_portable(ctx, [*argv, *extra], deadline, value)
    elif extra:
        ctx.propagate([*argv[:2], b"%d" % deadline, *argv[3:], *extra])
    db.changed(name, None, EVENT_GENERIC, b"restore")
    db.notify_overwritten(name, old_type, value)
    ctx.engine.report_placement(ctx, argv, db, name, value)
    # Apply IDLETIME or FREQ last, because `changed` resets the key's clock under the LRM (least
    # recently modified) eviction policies.
    _set_clock(ctx, name, options)
    return OK


def _propagate_portable(ctx: Session, argv: list[bytes], deadline: int, value: Value) -> None:
    """Propagate a RESTORE of a newer payload version in a form that every replica can read.

    Whatever the portable payload cannot hold, such as field deadlines, follows as separate
    commands.
    """
    if not ctx.engine.command_log.readers:
        return
    name = argv[1]
    types = ctx.db.keyspace.types
    portable, requests = types.of(value).make_portable(name, value)
    ctx.propagate([argv[0], name, b"%d" % deadline, dump(types.codecs, portable, False), *argv[4:]])
    for request in requests:
        ctx.propagate(request)


def describe_object(ctx: Session, argv: list[bytes]) -> Reply:
    """Return what DEBUG OBJECT says about a key's value, including its serialized length."""
    db = ctx.db
    name = argv[2]
    value = db.stored(name)
    if value is None:
        raise ReplyError(NO_SUCH_KEY)
    used = db.clock(name)
    encoding = db.keyspace.types.of(value).encoding(value)
    size = serialized_size(
        db.keyspace.types.codecs, value, ctx.engine.config.boolean("rdbcompression")
    )
    text = (
        f"Value at:0x{id(value):x} refcount:1 encoding:{encoding} serializedlength:{size} "
        f"lru:{used & CLOCK_MASK} lru_seconds_idle:{(db.keyspace.clock - used) & CLOCK_MASK}"
    )
    return Status(text.encode())


def _set_clock(ctx: Session, name: bytes, options: _RestoreOptions) -> None:
    """Set the key's LRU or LFU clock from the options IDLETIME or FREQ."""
    keyspace = ctx.engine.keyspace
    if keyspace.lfu:
        if options.frequency is not None:
            counter = keyspace.lfu_initial() & ~255 | options.frequency
            ctx.db.set_clock(name, counter)
    elif options.idle is not None:
        idle = options.idle
        if idle > keyspace.clock:
            idle = CLAMPED_IDLE_SECONDS
        ctx.db.set_clock(name, keyspace.clock - idle & CLOCK_MASK)
