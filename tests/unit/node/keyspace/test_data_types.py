"""The registry of data types, their codecs for modules, ACL categories, and observers."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.node.composition import DATA_TYPES
from sentrio.node.engine.command import Group
from sentrio.node.keyspace.data_type import TypeRegistry
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.observer import KeyspaceObserver
from sentrio.node.protocol.resp import OK
from sentrio.node.rdb.codec import Codecs
from sentrio.node.rdb.format import RdbError
from sentrio.node.rdb.module import VERSION_MASK, SavedField, module_codec
from sentrio.node.rdb.payload import dump, load
from sentrio.node.rdb.reader import RdbReader
from sentrio.node.rdb.writer import RdbWriter
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.module_value import ModuleValue
from tests.support.engine.inprocess import LocalServer
from tests.support.engine.keyspaces import CODECS

ROW = ModuleValue(Limits(), "test-rows", [2**64 - 1, 0.5, b"x" * 100])


def make_codecs(version: int) -> Codecs:
    def load_row(fields: list[SavedField], type_id: int, limits: Limits) -> ModuleValue:
        return ModuleValue(limits, ROW.type_name, (fields, type_id & VERSION_MASK))

    codecs = Codecs()
    codecs.add(module_codec(ROW.type_name, version, lambda row: row.content, load_row), ())
    return codecs


def test_module_values_are_read_as_their_bytes_arrive() -> None:
    chunks: list[bytes] = []
    writer = RdbWriter(make_codecs(1), chunks.append, True, True)
    writer.begin({})
    writer.entry(b"k", ROW, None, None, None)
    writer.end()
    reader = RdbReader(make_codecs(2), Limits())
    (record,) = [record for byte in b"".join(chunks) for record in reader.feed(bytes([byte]))]
    assert isinstance(record.value, ModuleValue)
    assert record.value.content == (ROW.content, 1)


def test_module_values_are_refused() -> None:
    payload = dump(make_codecs(1), ROW, False)
    with pytest.raises(RdbError, match="no matching module type 'test-rows'"):
        load(CODECS, payload, Limits())
    with_float = payload.replace(b"xx\0", b"xx\3abcd\0")
    with pytest.raises(RdbError, match="Unexpected field in version 1 of module type 'test-rows'"):
        load(make_codecs(1), with_float, Limits(), verify_checksum=False)


def test_mistakes_in_a_registration_are_errors() -> None:
    with pytest.raises(ValueError, match="both have the name 'string'"):
        TypeRegistry([*DATA_TYPES, *DATA_TYPES])
    with pytest.raises(ValueError, match="invalid ACL category 'Rows'"):
        Group("rows", category="Rows")
    declare = Group("rows").command("row", 1, since="1.0.0", summary="", categories="rwos")
    with pytest.raises(ValueError, match="row has the unknown ACL category 'rwos'"):
        declare(lambda ctx, argv: OK)


class Recorder(KeyspaceObserver):
    def __init__(self) -> None:
        super().__init__(observes_keys=True)
        self.seen: list[object] = []

    def key_changed(self, db: Database, key: bytes) -> None:
        self.seen.append((db.index, key))

    def flushed(self, databases: list[Database]) -> None:
        self.seen.append(("flushed", len(databases)))

    def erased(self) -> None:
        self.seen.append("erased")

    def swapped(self, first: Database, second: Database) -> None:
        self.seen.append(("swapped", first.index, second.index))

    def loaded(self) -> None:
        self.seen.append("loaded")


def test_observers_see_changes_swaps_loads_and_flushes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with LocalServer("--enable-debug-command", "yes") as server:
        client = server.connect()
        first, second = Recorder(), Recorder()
        server.keyspace.observe(first)
        server.keyspace.observe(second)
        for request in ("SET k v", "SWAPDB 0 1", "DEBUG RELOAD", "FLUSHDB", "FLUSHALL"):
            client(*request.split())
        server.keyspace.unobserve(first)
        server.keyspace.unobserve(second)
        assert not any(db.has_observers for db in server.keyspace.databases)
        client("SET", "k", "v")
    assert first.seen == second.seen
    assert first.seen == [
        *((0, b"k"), ("swapped", 0, 1), ("flushed", 16), "loaded"),
        *(("flushed", 1), ("flushed", 16), "erased"),
    ]
