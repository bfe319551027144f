"""PFADD, PFCOUNT, PFMERGE, and PFDEBUG. Semantics follow Redis's ``hyperloglog.c``."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import cut_at_nul
from sentrio.node.engine.command import Group, key
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_STRING, REPLICA_ROLE, Database
from sentrio.node.protocol.resp import OK, Reply, ReplyError, Status
from sentrio.node.types.string.bitwise import add_dense, read_estimate
from sentrio.node.types.string.hyperloglog import (
    DENSE,
    EMPTY,
    HEADER_BYTES,
    REGISTERS,
    CorruptHllError,
    HllEditor,
    estimate,
    estimate_string,
    is_dense,
    locate,
    merge,
)
from sentrio.node.types.string.value import find_string, find_string_for_write

GROUP: Final = Group("hyperloglog")

NOT_VALID: Final = b"WRONGTYPE Key is not a valid HyperLogLog string value."
CORRUPT: Final = b"INVALIDOBJ Corrupted HLL object detected"

INVALID: Final = -2  # the result of read_estimate for an invalid header or size


def _check(value: bytes | bytearray | None) -> bytes | bytearray | None:
    if value is not None and read_estimate(value) == INVALID:
        raise ReplyError(NOT_VALID)
    return value


def _merge(registers: bytearray, value: bytes | bytearray) -> None:
    try:
        merge(registers, value)
    except CorruptHllError:
        raise ReplyError(CORRUPT) from None


def _edit(ctx: Session, value: bytes | bytearray | None) -> HllEditor:
    if type(value) is bytearray:
        ctx.db.keep_bytes(value, 0, len(value))
    limit = ctx.db.keyspace.limits.hll_sparse_max_bytes
    return HllEditor(EMPTY if value is None else value, limit)


def _store(db: Database, name: bytes, old: bytes | bytearray | None, editor: HllEditor) -> None:
    value = editor.value
    if old is None:
        db.put(name, value)
    elif value is not old:
        db.replace(name, value)


@GROUP.command(
    "pfadd",
    -2,
    "write denyoom fast",
    keys=[key("RW insert")],
    since="2.8.9",
    complexity="O(N) for N elements. While the encoding is sparse, each of them searches the "
    "string",
    summary="Records elements in a HyperLogLog, which is created if necessary.",
    syntax="key [element [element ...]]",
)
def pfadd(ctx: Session, argv: list[bytes]) -> Reply:
    name = argv[1]
    db = ctx.db
    value = find_string_for_write(db, name)
    if value is not None and is_dense(value):
        return _add_to_dense(db, argv, value)
    editor = _edit(ctx, _check(value))
    changes = 1 if value is None else 0
    try:
        for at in range(2, len(argv)):
            index, count = locate(argv[at])
            changes += editor.update_register(index, count)
    except CorruptHllError:
        raise ReplyError(CORRUPT) from None
    if not changes:
        return 0
    editor.invalidate_cache()
    _store(db, name, value, editor)
    db.changed(name, None, EVENT_STRING, b"pfadd", changes)
    return 1


def _add_to_dense(db: Database, argv: list[bytes], value: bytes | bytearray) -> int:
    if type(value) is bytearray:
        target = value
        db.keep_bytes(target, 0, len(target))
    else:
        target = bytearray(value)  # store a bytearray, so that later calls can change it in place
        db.replace(argv[1], target)
    changes = 0
    for at in range(2, len(argv)):
        if add_dense(target, argv[at]):
            changes += 1
    if not changes:
        return 0
    target[15] |= 0x80  # invalidate the cached cardinality
    db.changed(argv[1], None, EVENT_STRING, b"pfadd", changes)
    return 1


@GROUP.command(
    "pfcount",
    -2,
    "readonly may_replicate",
    keys=[
        key(
            "RW access",
            last=-1,
            notes="Counts as a write, since a new estimate is cached in the value and replicated",
        )
    ],
    since="2.8.9",
    complexity="O(1) for one key whose estimate is cached. Otherwise O(N) for N keys, with 16,384 "
    "registers each",
    summary="Estimates how many distinct elements some HyperLogLogs have recorded together.",
    syntax="key [key ...]",
)
def pfcount(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    if len(argv) > 2:
        registers = bytearray(REGISTERS)
        for name in argv[1:]:
            value = _check(find_string(db, name))
            if value is not None:
                _merge(registers, value)
        return estimate(registers)
    name = argv[1]
    value = find_string(db, name)
    if value is None:
        return 0
    found = read_estimate(value)
    if found == INVALID:
        raise ReplyError(NOT_VALID)
    if found < 0:
        try:
            found = estimate_string(value)
        except CorruptHllError:
            raise ReplyError(CORRUPT) from None
        if ctx.engine.keyspace.expiry_inhibitors & REPLICA_ROLE and not ctx.is_replaying:
            return found  # do not cache it: a replica's bytes must match its master's
        target = bytearray(value)
        target[8:HEADER_BYTES] = found.to_bytes(8, "little")
        db.replace(name, target)
        # Marking the key as changed propagates PFCOUNT, so that replicas cache the estimate too.
        db.changed(name, None, 0, b"")
    return found


@GROUP.command(
    "pfmerge",
    -2,
    "write denyoom",
    keys=[key("RW access insert"), key("RO access", 2, last=-1)],
    since="2.8.9",
    complexity="O(N) for N keys, with 16,384 registers each",
    summary="Stores the union of some HyperLogLogs and the destination.",
    syntax="destkey [sourcekey [sourcekey ...]]",
)
def pfmerge(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    registers = bytearray(REGISTERS)
    is_dense = False
    for name in argv[1:]:
        value = _check(find_string(db, name))
        if value is not None:
            is_dense = is_dense or value[4] == DENSE
            _merge(registers, value)
    name = argv[1]
    old = _check(find_string_for_write(db, name))
    editor = _edit(ctx, old)
    if is_dense:
        editor.make_dense()
    # mypyc cannot iterate over a bytearray.
    for index in range(len(registers)):
        if registers[index]:
            editor.update_register(index, registers[index])
    editor.invalidate_cache()
    _store(db, name, old, editor)
    db.changed(name, None, EVENT_STRING, b"pfadd")
    return OK


@GROUP.command(
    "pfdebug",
    3,
    "write denyoom admin",
    keys=[key("RW access", 2)],
    since="2.8.9",
    complexity="N/A",
    summary="Shows or converts the encoding of a HyperLogLog, for tests.",
    syntax="subcommand key",
    doc_flags=["syscmd"],
)
def pfdebug(ctx: Session, argv: list[bytes]) -> Reply:
    db = ctx.db
    value = find_string_for_write(db, argv[2])
    if value is None:
        raise ReplyError(b"ERR The specified key does not exist")
    _check(value)
    name = argv[1].lower()
    if name == b"encoding":
        return Status(b"dense" if value[4] == DENSE else b"sparse")
    if name == b"decode":
        if value[4] == DENSE:
            raise ReplyError(b"ERR HLL encoding is not sparse")
        return _describe_runs(value)
    if name not in (b"getreg", b"todense"):
        raise ReplyError(b"ERR Unknown PFDEBUG subcommand '%b'" % cut_at_nul(argv[1]))
    was_dense = value[4] == DENSE
    editor = _edit(ctx, value)
    try:
        editor.make_dense()
    except CorruptHllError:
        raise ReplyError(CORRUPT) from None
    if not was_dense:
        db.replace(argv[2], editor.value)
        # Propagate the conversion, but do not trigger WATCH: the content is unchanged.
        db.keyspace.dirty += 1
        db.keyspace.pending = True
    if name == b"todense":
        return int(not was_dense)
    registers = bytearray(REGISTERS)
    _merge(registers, editor.value)
    return list(registers)


def _describe_runs(value: bytes | bytearray) -> bytes:
    """Return the runs of a sparse HyperLogLog as text."""
    words = []
    at = HEADER_BYTES
    while at < len(value):
        code = value[at]
        if code & 0x80:
            words.append(b"v:%d,%d" % ((code >> 2 & 31) + 1, (code & 3) + 1))
        elif code & 0x40 and at + 1 < len(value):
            at += 1
            words.append(b"Z:%d" % (((code & 0x3F) << 8 | value[at]) + 1))
        else:
            words.append(b"z:%d" % (code + 1))
        at += 1
    return b" ".join(words)


@GROUP.command(
    "pfselftest",
    1,
    "admin",
    across_shards="one_master",
    since="2.8.9",
    complexity="N/A",
    summary="Checks the registers and the accuracy of HyperLogLogs, for tests.",
    doc_flags=["syscmd"],
)
def pfselftest(ctx: Session, argv: list[bytes]) -> Reply:
    """Check that estimates stay within the expected error, in the sparse and dense encodings."""
    editor = HllEditor(EMPTY, 3000)
    expected_error = 1.04 / REGISTERS**0.5
    for number in range(1, 10_001):
        editor.update_register(*locate(b"%d" % number))
        if number in (10, 100, 1000, 10_000):
            found = estimate_string(editor.value)
            if abs(found - number) > max(1, number * expected_error * 6):
                raise ReplyError(b"ERR TESTFAILED Too big error. card:%d" % number)
    return OK
