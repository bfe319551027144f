"""The formats of a snapshot: an RDB file, or the commands that recreate the keys.

An encoder is created at the cut, and takes all state other than keys at that moment.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from librt.strings import BytesWriter

from sentrio.node.keyspace.key_table import CLOCK_MASK
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.logged_state import encode_entry
from sentrio.node.protocol.resp import CRLF, encode_request
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.dialects import FOR_ANY
from sentrio.node.rdb.format import (
    CHECKSUM_FIELD,
    DEFAULT_VERSION,
    END,
    STRING,
)
from sentrio.node.rdb.output import PIECE_BYTES, take, write_long_string, write_string
from sentrio.node.rdb.writer import RdbWriter, write_metadata
from sentrio.node.snapshot.key_writer import KeyWriter
from sentrio.node.structures.collection import Value, expand
from sentrio.node.structures.module_value import ModuleValue
from sentrio.node.system.version import REDIS_VERSION

if TYPE_CHECKING:
    from sentrio.node.config import Config
    from sentrio.node.native.key_table import Batch, KeyTable, Row, Span


class Encoder:
    """Turns the parts of a snapshot into bytes. The caller joins them, and then seals them."""

    __slots__ = ()

    def begin(self) -> bytes:
        """Return what precedes the keys."""
        raise NotImplementedError

    def select(self, db: int, sizes: tuple[int, int] | None) -> bytes:
        """Switch to a database. The first time, ``sizes`` counts its keys and its deadlines."""
        raise NotImplementedError

    def take(self, table: KeyTable, span: Span) -> Batch:
        """Take the keys of a span, and let the table encode those that it can."""
        raise NotImplementedError

    def encode_rows(self, rows: list[Row]) -> bytes:
        """Encode keys with small values."""
        raise NotImplementedError

    def encode_metadata(self, deadline: int | None, clock: int) -> bytes:
        """Return what precedes :meth:`encode_large`, and depends on the time of the call."""
        raise NotImplementedError

    def encode_large(self, key: bytes, value: Value, deadline: int | None) -> Iterator[bytes]:
        """Encode a key in chunks, which may be empty.

        The value must not change meanwhile, except that a module's value may after the first chunk.
        The copy of any other value gives the same bytes as its original.
        """
        raise NotImplementedError

    def end(self) -> Iterator[bytes]:
        """Yield what follows the keys."""
        return iter([])

    def seal(self, data: bytes, is_last: bool) -> bytes:
        """Return the next part of the output, with any checksum that belongs to it."""
        raise NotImplementedError


class RdbEncoder(Encoder):
    """Encodes an RDB file, with these auxiliary fields besides the usual ones.

    ``data`` and ``functions`` say whether to include the keys and the function libraries.
    ``dialect`` says what is known about the reader. ``base`` says that the file is the base of an
    append-only file.
    """

    __slots__ = (
        *("_keyspace", "_parts", "_writer", "_head", "_caches", "_dialect"),
        *("_has_recency", "_has_frequency", "_has_checksum", "_crc"),
    )

    def __init__(
        self,
        keyspace: Keyspace,
        config: Config,
        aux: dict[bytes, bytes],
        *,
        data: bool = True,
        functions: bool = True,
        dialect: int = FOR_ANY,
        base: bool = False,
    ) -> None:
        keyspace.hide_uncommitted()
        policy = config.text("maxmemory-policy")
        version = find_version(keyspace, dialect) if data else DEFAULT_VERSION
        self._keyspace = keyspace
        self._dialect = dialect
        self._has_recency = policy.endswith(("lru", "lrm"))
        self._has_frequency = policy.endswith("lfu")
        self._has_checksum = config.boolean("rdbchecksum")
        self._crc = 0
        self._parts: list[bytes] = []
        compress = config.boolean("rdbcompression")
        self._writer = RdbWriter(keyspace.types.codecs, self._parts.append, compress, False)
        self._writer.begin(
            {**make_aux_fields(keyspace, base, self._has_checksum), **aux}, version, dialect
        )
        if functions:
            for library in keyspace.libraries:
                self._writer.function(library)
        self._head = self._take_output()
        self._caches = [take_caches() for take_caches in keyspace.cache_sources if data]

    def _take_output(self) -> bytes:
        self._writer.flush()
        data = b"".join(self._parts)
        self._parts.clear()
        return data

    def begin(self) -> bytes:
        return self._head

    def select(self, db: int, sizes: tuple[int, int] | None) -> bytes:
        if sizes is None:
            self._writer.switch(db)
        else:
            self._writer.select(db, sizes[0], sizes[1])
        return self._take_output()

    def take(self, table: KeyTable, span: Span) -> Batch:
        if self._has_frequency:
            return table.take_rows(span)
        clock = self._keyspace.clock if self._has_recency else -1
        return table.records(span, clock, self._writer.compress)

    def _find_idle(self, clock: int) -> int | None:
        return (self._keyspace.clock - clock) & CLOCK_MASK if self._has_recency else None

    def _find_frequency(self, clock: int) -> int | None:
        return self._keyspace.lfu_decayed(clock) if self._has_frequency else None

    def encode_rows(self, rows: list[Row]) -> bytes:
        for key, value, deadline, clock in rows:
            idle, frequency = self._find_idle(clock), self._find_frequency(clock)
            self._writer.entry(key, expand(value), deadline, idle, frequency)
        return self._take_output()

    def encode_metadata(self, deadline: int | None, clock: int) -> bytes:
        out = BytesWriter()
        write_metadata(out, deadline, self._find_idle(clock), self._find_frequency(clock))
        return out.getvalue()

    def encode_large(self, key: bytes, value: Value, deadline: int | None) -> Iterator[bytes]:
        out, compress = BytesWriter(), self._writer.compress
        if isinstance(value, (bytes, bytearray)):
            rdb_type, steps = STRING, write_long_string(out, value, compress)
        else:
            codec = self._keyspace.types.codecs.of(value)
            rdb_type = codec.choose_type(value, self._dialect)
            steps = codec.save(out, value, rdb_type, compress)
        out.write(bytes([rdb_type]))
        write_string(out, key, compress)
        for _ in steps:
            yield take(out)
        yield take(out)

    def end(self) -> Iterator[bytes]:
        while self._caches:
            for name, data in self._caches.pop(0):
                self._writer.cache(name, data)
                yield self._take_output()
        yield bytes([END])

    def seal(self, data: bytes, is_last: bool) -> bytes:
        if self._has_checksum:
            self._crc = crc64(data, self._crc)
        return data + self._crc.to_bytes(8, "little") if is_last else data


class CommandEncoder(Encoder):
    """Encodes all data as commands, after ``head``. ``seal_batch`` adds a checksum to commands."""

    __slots__ = ("_keyspace", "_parts", "_writer", "_head", "_seal_batch")

    def __init__(
        self, keyspace: Keyspace, head: bytes, seal_batch: Callable[[bytes], bytes]
    ) -> None:
        self._keyspace = keyspace
        self._parts: list[bytes] = []
        self._writer = KeyWriter(keyspace.types, self._parts.append)
        self._head = head
        self._seal_batch = seal_batch

    def begin(self) -> bytes:
        return self._head

    def select(self, db: int, sizes: tuple[int, int] | None) -> bytes:
        return encode_request([b"SELECT", b"%d" % db])

    def take(self, table: KeyTable, span: Span) -> Batch:
        return table.requests(span)

    def _take_output(self) -> bytes:
        data = b"".join(self._parts)
        self._parts.clear()
        return data

    def encode_rows(self, rows: list[Row]) -> bytes:
        for key, value, deadline, _ in rows:
            self._writer.entry(key, value, deadline)
        return self._take_output()

    def encode_metadata(self, deadline: int | None, clock: int) -> bytes:
        return b""

    def encode_large(self, key: bytes, value: Value, deadline: int | None) -> Iterator[bytes]:
        requests = self._keyspace.types.of(value).rewrite(key, value)
        for argv in list(requests) if isinstance(value, ModuleValue) else requests:
            yield encode_request(argv)
        if deadline is not None:
            yield encode_request([b"PEXPIREAT", key, b"%d" % deadline])

    def seal(self, data: bytes, is_last: bool) -> bytes:
        return self._seal_batch(data) if data else data


class SlotEncoder(CommandEncoder):
    """Encodes keys as commands for another node."""

    __slots__ = ()

    def __init__(self, keyspace: Keyspace) -> None:
        super().__init__(keyspace, b"", bytes)

    def encode_large(self, key: bytes, value: Value, deadline: int | None) -> Iterator[bytes]:
        if isinstance(value, (bytes, bytearray)):
            return _split_string(key, value, deadline)
        return super().encode_large(key, value, deadline)


def _split_string(key: bytes, value: bytes | bytearray, deadline: int | None) -> Iterator[bytes]:
    """Yield a SET in pieces, since a copy of the whole string would stall the server."""
    yield b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n" % (len(key), key, len(value))
    for start in range(0, len(value), PIECE_BYTES):
        yield bytes(value[start : start + PIECE_BYTES])
    yield CRLF
    if deadline is not None:
        yield encode_request([b"PEXPIREAT", key, b"%d" % deadline])


def encode_state(keyspace: Keyspace) -> bytes:
    """Return the commands that recreate the logged states and the function libraries."""
    keyspace.hide_uncommitted()
    requests = [encode_entry(name, entry) for name, entry in dump_logged_states(keyspace).items()]
    requests += [[b"FUNCTION", b"LOAD", text] for text in keyspace.libraries]
    return b"".join([encode_request(argv) for argv in requests])


def make_aux_fields(keyspace: Keyspace, base: bool, has_checksum: bool) -> dict[bytes, bytes]:
    """Return the auxiliary fields at the head of a file: version, time, memory used."""
    return {
        b"redis-ver": REDIS_VERSION.encode(),
        b"redis-bits": b"64",
        b"ctime": b"%d" % (keyspace.now // 1000),
        b"used-mem": b"%d" % keyspace.used_memory,
        b"aof-base": b"1" if base else b"0",
        **({CHECKSUM_FIELD: b"1"} if has_checksum else {}),
        **dump_logged_states(keyspace),
    }


def dump_logged_states(keyspace: Keyspace) -> dict[bytes, bytes]:
    """Return the serialized form of each non-empty ``LoggedState`` of the keyspace, by name."""
    entries = {name: state.dump() for name, state in keyspace.logged_states.items()}
    return {name: entry for name, entry in entries.items() if entry}


def find_version(keyspace: Keyspace, dialect: int = FOR_ANY) -> int:
    """Return the RDB version that a snapshot of all databases needs for this reader.

    Streams with pending entries that XNACK has released have a newer RDB type, but do not raise the
    version. Finding them would require a scan of all keys, and servers that do not support that
    type reject the file anyway.
    """
    version = DEFAULT_VERSION
    for db in keyspace.databases:
        for index in db.value_indexes.values():
            version = max(version, index.find_rdb_version(db, dialect))
    return version


def depends_on_dialect(keyspace: Keyspace) -> bool:
    """Return whether different readers may need different snapshots."""
    return any(db.value_indexes for db in keyspace.databases)
