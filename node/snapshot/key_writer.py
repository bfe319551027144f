"""Writes keys as the commands that recreate them.

Each key is written as one or more requests of at most 64 elements each, followed by PEXPIREAT if
the key expires (``rewriteAppendOnlyFileRio`` in aof.c of Redis).
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable

from sentrio.node.keyspace.data_type import TypeRegistry
from sentrio.node.protocol.resp import encode_request
from sentrio.node.structures.collection import Value


class KeyWriter:
    """Writes keys as commands, by calling ``request`` with each."""

    __slots__ = ("_types", "_request")

    def __init__(self, types: TypeRegistry, request: Callable[[bytes], object]) -> None:
        self._types = types
        self._request = request

    def entry(self, key: bytes, value: Value, deadline: int | None) -> None:
        """Write the requests that recreate a key. The deadline is in Unix milliseconds."""
        if type(value) is bytes:
            self._request(
                b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
                % (len(key), key, len(value), value)
            )
        else:
            for argv in self._types.of(value).rewrite(key, value):
                self._request(encode_request(argv))
        if deadline is not None:
            self._request(encode_request([b"PEXPIREAT", key, b"%d" % deadline]))
