"""The records of which a saved index consists: arrays of numbers, and lists of strings.

A record's last four bytes are a CRC-32 that continues the CRC of the previous record, so that a
missing or misplaced record is noticed too. Arrays are raw memory, and lists are MessagePack.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, TypeAlias
from zlib import crc32

import numpy as np
from msgspec import msgpack
from numpy.typing import DTypeLike, NDArray

Record: TypeAlias = NDArray[Any] | list[bytes]

CHECKSUM_BYTES: Final = 4
STRINGS_PER_RECORD: Final = 4096


def encode_records(records: Iterable[Record]) -> Iterator[bytes]:
    """Yield the bytes of each record, with its checksum."""
    checksum = 0
    for record in records:
        data = msgpack.encode(record) if isinstance(record, list) else record.tobytes()
        checksum = crc32(data, checksum)
        yield data + checksum.to_bytes(CHECKSUM_BYTES, "little")


def split_strings(strings: list[bytes]) -> Iterator[Record]:
    """Yield a list of any length as records, for :meth:`RecordReader.read_batches`."""
    for start in range(0, len(strings), STRINGS_PER_RECORD):
        yield strings[start : start + STRINGS_PER_RECORD]
    yield []


def require(condition: object, fault: str) -> None:
    """Raise ValueError with the text ``fault`` unless ``condition`` is true."""
    if not condition:
        raise ValueError(fault)


class RecordReader:
    """Reads records in order. Each method raises ValueError for a missing or damaged record.

    >>> reader = RecordReader(list(encode_records([[b"a"], np.arange(2, dtype=np.int32)])))
    >>> reader.read_strings(), reader.read_array(np.int32).tolist()
    ([b'a'], [0, 1])
    """

    def __init__(self, records: Sequence[bytes]) -> None:
        self._records = iter(records)
        self._checksum = 0

    def _read(self) -> memoryview:
        record = memoryview(next(self._records, b""))
        require(len(record) >= CHECKSUM_BYTES, "a record is missing")
        data, expected = record[:-CHECKSUM_BYTES], record[-CHECKSUM_BYTES:]
        self._checksum = crc32(data, self._checksum)
        require(self._checksum == int.from_bytes(expected, "little"), "a checksum is wrong")
        return data

    def read_array(self, dtype: DTypeLike, length: int | None = None) -> NDArray[Any]:
        """Return a read-only array of one dimension. It must have ``length`` elements, if given."""
        array = np.frombuffer(self._read(), dtype)
        require(length is None or len(array) == length, "an array has the wrong length")
        return array

    def read_strings(self) -> list[bytes]:
        """Return a list of strings."""
        return msgpack.decode(self._read(), type=list[bytes])

    def read_batches(self) -> Iterator[list[bytes]]:
        """Yield lists of strings until an empty list follows."""
        while strings := self.read_strings():
            yield strings
