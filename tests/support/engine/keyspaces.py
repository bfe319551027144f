"""The built-in data types for tests that run no server, and a recorder of keyspace changes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.composition import DATA_TYPES
from sentrio.node.keyspace.data_type import TypeRegistry
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.observer import KeyspaceEvent, KeyspaceObserver
from sentrio.node.protocol.resp import encode_request
from sentrio.node.rdb.dialects import FOR_ANY
from sentrio.node.structures.collection import Value
from sentrio.node.types.hash.expiry import ExpiringHashes
from sentrio.node.types.hash.value import Hash

TYPES: Final = TypeRegistry(DATA_TYPES)
CODECS: Final = TYPES.codecs


def encode_value(value: Value, compress: bool) -> tuple[int, bytes]:
    """Return the RDB type of a value, and the encoded value."""
    codec = CODECS.of(value)
    rdb_type = codec.choose_type(value, FOR_ANY)
    return rdb_type, b"".join(codec.encode(value, rdb_type, compress))


def encode_key(key: bytes, value: Value) -> list[bytes]:
    """Return the encoded requests that recreate a key."""
    return [encode_request(argv) for argv in TYPES.of(value).rewrite(key, value)]


def expiring_hashes(db: Database) -> dict[bytes, float]:
    """Return when the next field of each hash expires, according to the index."""
    index = db.value_indexes.get(Hash)
    return dict(index.keys.items()) if isinstance(index, ExpiringHashes) else {}


class _EventObserver(KeyspaceObserver):
    def __init__(self, event_classes: int, report: Callable[[bytes, bytes], object]) -> None:
        super().__init__(event_classes=event_classes)
        self._report = report

    def event_emitted(self, event: KeyspaceEvent) -> None:
        self._report(event.name, event.key)


def observe_events(
    keyspace: Keyspace, event_classes: int, report: Callable[[bytes, bytes], object]
) -> None:
    """Call ``report`` with the name and the key of each event of these classes."""
    keyspace.observe(_EventObserver(event_classes, report))
