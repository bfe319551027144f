"""Compares a snapshot with the data that a node has loaded from its log.

This is the only evidence about the files of another program. A snapshot that has only some of the
log's keys does not pass, because the others may have been deleted after the log was left.
"""

from __future__ import annotations

from enum import Enum, auto

from sentrio.node.disk.disk import Disk
from sentrio.node.disk.reader import FileReader
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.persistence.loading import READ_CHUNK_BYTES, Loading
from sentrio.node.rdb.format import RdbError
from sentrio.node.rdb.payload import dump
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.module_value import ModuleValue


class SnapshotContent(Enum):
    """How a snapshot relates to the data in memory."""

    SAME = auto()
    DIFFERENT = auto()
    DAMAGED = auto()


async def compare_snapshot(loading: Loading, disk: Disk, path: str) -> SnapshotContent:
    """Read the whole snapshot, without changing the keyspace."""
    keyspace = loading.engine.keyspace
    reader, _ = loading.open_reader()
    is_same, count = True, 0
    try:
        with await FileReader.open(disk, path) as source:
            loading.begin(source.size)
            while data := await source.read(READ_CHUNK_BYTES):
                records = reader.feed(data)
                count += len(records)
                is_same = is_same and all(_is_loaded(keyspace, each) for each in records)
                await loading.report_progress(reader.offset)
        omissions = loading.end_reading(reader)
    except (RdbError, OSError) as error:
        is_damaged = await loading.diagnose(path, reader, error) is not None
        return SnapshotContent.DAMAGED if is_damaged else SnapshotContent.DIFFERENT
    is_same = is_same and not omissions and count == keyspace.count
    has_functions = sorted(reader.functions) == sorted(keyspace.libraries)
    return SnapshotContent.SAME if is_same and has_functions else SnapshotContent.DIFFERENT


def _is_loaded(keyspace: Keyspace, record: RdbRecord) -> bool:
    if record.db >= len(keyspace.databases):
        return False
    db, types = keyspace.databases[record.db], keyspace.types
    value = db.stored(record.key)
    if value is None or db.deadline(record.key) != record.deadline:
        return False
    # A digest ignores the encoding, but also consumer groups, and whatever a module leaves out.
    if isinstance(value, ModuleValue) or types.of(value).name == "stream":
        return dump(types.codecs, value, False) == dump(types.codecs, record.value, False)
    return types.value_digest(value) == types.value_digest(record.value)
