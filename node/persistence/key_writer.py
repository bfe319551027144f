"""Writes keys as the commands that recreate them.

Each key is written as one or more requests of at most 64 elements each, followed by PEXPIREAT if
the key expires (``rewriteAppendOnlyFileRio`` in aof.c of Redis).
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.keyspace.data_type import MAX_ELEMENTS_PER_REQUEST, TypeRegistry
from sentrio.node.keyspace.database import Database
from sentrio.node.protocol.resp import encode_request
from sentrio.node.structures.collection import Value

MAX_MSET_VALUE_BYTES: Final = 1024
"""Longer strings get a SET of their own instead of being batched into an MSET."""
BUFFER_BYTES: Final = 65536
"""Bytes that are buffered before each write."""


class KeyWriter:
    """Writes keys as commands, in chunks of about BUFFER_BYTES bytes."""

    __slots__ = ("_types", "_write", "_parts", "_buffered")

    def __init__(self, types: TypeRegistry, write: Callable[[bytes], object]) -> None:
        self._types = types
        self._write = write
        self._parts: list[bytes] = []
        self._buffered = 0

    def request(self, wire: bytes) -> None:
        """Write an encoded request. Exceptions from the ``write`` callback propagate."""
        self._parts.append(wire)
        self._buffered += len(wire)
        if self._buffered >= BUFFER_BYTES:
            self.flush()

    def entry(self, key: bytes, value: Value, deadline: int | None) -> None:
        """Write the requests that recreate a key. The deadline is in Unix milliseconds."""
        if type(value) is bytes:
            self.request(
                b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
                % (len(key), key, len(value), value)
            )
        else:
            for argv in self._types.of(value).rewrite(key, value):
                self.request(encode_request(argv))
        if deadline is not None:
            self.request(encode_request([b"PEXPIREAT", key, b"%d" % deadline]))

    def slot(self, db: Database, keys: list[bytes]) -> None:
        """Write the keys of one hash slot of ``db``, to be sent to another cluster node.

        Small strings without an expiry are batched into MSETs, because one command per key would
        cost the receiving node several times as much as storing the key.
        """
        mset: list[bytes] = []
        has_deadlines = db.volatile > 0
        for key in keys:
            value = db.table.view(key)
            deadline = db.deadline(key) if has_deadlines else None
            if type(value) is not bytes:
                self.entry(key, value, deadline)
            elif deadline is not None:
                self.request(encode_request([b"SET", key, value, b"PXAT", b"%d" % deadline]))
            elif len(value) > MAX_MSET_VALUE_BYTES:
                self.entry(key, value, None)
            else:
                if not mset:
                    mset.append(b"MSET")
                mset.append(key)
                mset.append(value)
                if len(mset) > 2 * MAX_ELEMENTS_PER_REQUEST:
                    self.request(encode_request(mset))
                    mset = []
        if mset:
            self.request(encode_request(mset))

    def flush(self) -> None:
        """Write what is buffered."""
        if self._parts:
            self._write(b"".join(self._parts))
            self._parts.clear()
            self._buffered = 0
