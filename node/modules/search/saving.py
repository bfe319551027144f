"""The saved form of an index, which snapshots contain as a cache.

A restored index is only a starting point for the usual scan of all keys. That scan compares a
digest of each text and vector with the key's current value, and indexes whatever differs. So the
saved index need not match the saved keys, and it stays useful after the rest of a log is replayed.
"""

from __future__ import annotations

import sys
import unicodedata
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

from msgspec import Raw, msgpack

from sentrio.node.modules.search.index import Index
from sentrio.node.modules.search.records import RecordReader, encode_records, require

# Increase the version if the records of any field change, or the rules for splitting words or
# preparing vectors. The case of letters depends on the version of Unicode.
FORMAT: Final = [b"1", sys.byteorder.encode(), unicodedata.unidata_version.encode()]


def save_index(index: Index, definition: bytes) -> Iterator[bytes]:
    """Return the encoded records of an index, which was built from ``definition``."""
    return encode_records(chain([FORMAT, _split_statements(definition)], index.save()))


def restore_index(index: Index, definition: bytes, records: Sequence[bytes]) -> Iterator[None]:
    """Fill an empty index from saved records, and yield after each step.

    FT.ALTER may have extended ``definition`` since the index was saved. Raises ValueError if the
    records cannot be used, and the index must then be discarded.
    """
    reader = RecordReader(records)
    require(reader.read_strings() == FORMAT, "it has the format of another release or platform")
    saved, statements = reader.read_strings(), _split_statements(definition)
    require(saved and saved == statements[: len(saved)], "its definition differs")
    yield from index.restore(reader)


def _split_statements(definition: bytes) -> list[bytes]:
    """Return the encoded arguments of a definition's FT.CREATE, and of each FT.ALTER."""
    return [bytes(each) for each in msgpack.decode(definition, type=list[Raw])]
