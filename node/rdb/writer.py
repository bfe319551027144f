"""Writes RDB files: the header, the opcodes around the values, and the checksum."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from librt.strings import BytesWriter, write_i64_le
from mypy_extensions import u8

from sentrio.node.rdb.codec import Codecs
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.dialects import FOR_ANY
from sentrio.node.rdb.format import (
    AUX,
    DEADLINE_MS,
    DEFAULT_VERSION,
    END,
    FREQUENCY,
    FUNCTION,
    IDLE,
    MAGIC,
    RESIZE,
    SELECT,
    STRING,
    VALKEY_MAGIC,
    VALKEY_VERSION,
    write_length,
)
from sentrio.node.rdb.output import take, write_string
from sentrio.node.structures.collection import Value

BUFFER_BYTES: Final = 65536
"""The number of bytes that are buffered before they are written."""


def write_metadata(
    out: BytesWriter, deadline: int | None, idle: int | None, freq: int | None
) -> None:
    """Write what precedes a key.

    `deadline` is the Unix time in milliseconds at which the key expires, `idle` the number of
    seconds since its last use, and `freq` its LFU counter (0 to 255). Each is omitted if None.
    """
    if deadline is not None:
        out.append(DEADLINE_MS)
        write_i64_le(out, deadline)
    if idle is not None:
        out.append(IDLE)
        write_length(out, idle)
    if freq is not None:
        out.append(FREQUENCY)
        out.append(u8(freq))


class RdbWriter:
    """Writes one RDB file by calling `write` with chunks of about BUFFER_BYTES bytes.

    Call the methods in the order of the file: `begin`; `function` for each library; for each
    database `select`, then `entry` for each key; `end`. Exceptions from `write` propagate, and
    leave the file unusable.
    """

    __slots__ = (
        "_codecs",
        "_written",
        "_write",
        "compress",
        "_checksum",
        "_crc",
        "_out",
        "_dialect",
    )

    def __init__(
        self, codecs: Codecs, write: Callable[[bytes], object], compress: bool, checksum: bool
    ) -> None:
        self._codecs = codecs
        self._written = 0
        self._write = write
        self.compress = compress  # whether long strings are compressed
        self._checksum = checksum
        self._crc = 0
        self._out = BytesWriter()
        self._dialect = FOR_ANY

    @property
    def size(self) -> int:
        """The size of the file so far in bytes, including the bytes that are still buffered."""
        return self._written + len(self._out)

    def begin(
        self, aux: dict[bytes, bytes], version: int = DEFAULT_VERSION, dialect: int = FOR_ANY
    ) -> None:
        """Write the header, and the auxiliary fields that describe the file's origin."""
        self._dialect = dialect
        head = VALKEY_MAGIC + b"%03d" if version == VALKEY_VERSION else MAGIC + b"%04d"
        self._out.write(head % version)
        for name, text in aux.items():
            self.aux(name, text)

    def aux(self, name: bytes, text: bytes) -> None:
        """Write an auxiliary field."""
        self._out.append(AUX)
        write_string(self._out, name, self.compress)
        write_string(self._out, text, self.compress)

    def cache(self, name: bytes, data: bytes) -> None:
        """Write a large auxiliary field. It is not compressed, so that it loads quickly."""
        self._out.append(AUX)
        write_string(self._out, name, False)
        write_string(self._out, data, False)
        self._flush_if_full()

    def function(self, code: bytes) -> None:
        """Write the source text of a function library."""
        self._out.append(FUNCTION)
        write_string(self._out, code, self.compress)
        self._flush_if_full()

    def select(self, db: int, keys: int, volatile: int) -> None:
        """Begin a database with `keys` keys, of which `volatile` have an expiry."""
        self.switch(db)
        out = self._out
        out.append(RESIZE)
        write_length(out, keys)
        write_length(out, volatile)

    def switch(self, db: int) -> None:
        """Return to a database that has been begun."""
        self._out.append(SELECT)
        write_length(self._out, db)

    def entry(
        self,
        key: bytes,
        value: Value,
        deadline: int | None,
        idle: int | None,
        freq: int | None,
    ) -> None:
        """Write a key with its value. :func:`write_metadata` explains the other arguments."""
        out = self._out
        compress = self.compress
        write_metadata(out, deadline, idle, freq)
        if type(value) is bytes:  # the most common case needs no generator
            out.append(STRING)
            write_string(out, key, compress)
            write_string(out, value, compress)
        else:
            codec = self._codecs.of(value)
            rdb_type = codec.choose_type(value, self._dialect)
            out.append(u8(rdb_type))
            write_string(out, key, compress)
            for _ in codec.save(out, value, rdb_type, compress):
                self._flush_if_full()
        self._flush_if_full()

    def end(self) -> None:
        """Write the end marker and the checksum (0 if disabled), and flush the buffer."""
        self._out.append(END)
        self.flush()
        crc = self._crc if self._checksum else 0
        self._checksum = False  # the checksum does not cover itself
        self._out.write(crc.to_bytes(8, "little"))
        self.flush()

    def _flush_if_full(self) -> None:
        """Flush the buffer if it is large enough."""
        if len(self._out) >= BUFFER_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write the contents of the buffer."""
        data = take(self._out)
        if data:
            if self._checksum:
                self._crc = crc64(data, self._crc)
            self._written += len(data)
            self._write(data)
