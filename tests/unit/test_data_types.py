"""The registry of data types, their codecs for modules, ACL categories, and observers."""

from __future__ import annotations

from collections.abc import Iterable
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
from sentrio.node.rdb.module import SavedFields, module_codec
from sentrio.node.rdb.payload import dump, load
from sentrio.node.rdb.reader import RdbReader
from sentrio.node.rdb.writer import RdbWriter
from sentrio.node.structures.collection import Collection, Limits
from tests.inprocess import LocalServer
from tests.keyspaces import CODECS
from tests.tally.registration import TALLY_TYPE

ROOT = Path(__file__).resolve().parents[2]
FIELDS = (-(2**63), 2**64 - 1, 0.1, b"x" * 100)


class Row(Collection):
    def __init__(self, fields: Iterable[object]) -> None:
        super().__init__(Limits())
        self.fields = tuple(fields)

    def __len__(self) -> int:
        return 1


def load_row(fields: SavedFields, limits: Limits) -> Row:
    return Row(
        [fields.read_integer(), fields.read_integer(), fields.read_float(), fields.read_string()]
    )


def load_list(fields: SavedFields, limits: Limits) -> Row:
    fields.read_integer()
    return Row([0] * fields.read_integer())


def make_codecs(version: int) -> Codecs:
    return Codecs({Row: module_codec("test-rows", version, lambda row: row.fields, load_row)})


def test_module_values_are_read_as_their_bytes_arrive() -> None:
    chunks: list[bytes] = []
    writer = RdbWriter(make_codecs(1), chunks.append, True, True)
    writer.begin({})
    writer.entry(b"k", Row(FIELDS), None, None, None)
    writer.end()
    reader = RdbReader(make_codecs(2), Limits())
    (record,) = [record for byte in b"".join(chunks) for record in reader.feed(bytes([byte]))]
    assert isinstance(record.value, Row)
    assert record.value.fields == FIELDS


@pytest.mark.parametrize(
    ("fields", "codecs", "error"),
    [
        (FIELDS, CODECS, "no matching module type 'test-rows'"),
        (FIELDS, make_codecs(0), "version 1 of module type 'test-rows'"),
        (FIELDS[:-1], make_codecs(1), "too few fields"),
        ((*FIELDS, 1), make_codecs(1), "too many fields"),
        (FIELDS, Codecs({Row: module_codec("test-rows", 1, iter, load_list)}), "out of range"),
        (FIELDS[::-1], make_codecs(1), "in place of an integer"),
    ],
)
def test_module_values_are_refused(fields: Iterable[object], codecs: Codecs, error: str) -> None:
    with pytest.raises(RdbError, match=error):
        load(codecs, dump(make_codecs(1), Row(fields), False), Limits())


def test_mistakes_in_a_registration_are_errors() -> None:
    with pytest.raises(ValueError, match="use 9 letters"):
        module_codec("short", 0, iter, load_row)
    with pytest.raises(TypeError, match="cannot save"):
        dump(make_codecs(0), Row([2**64]), False)
    with pytest.raises(ValueError, match="both have the name 'tally'"):
        TypeRegistry([*DATA_TYPES, TALLY_TYPE, TALLY_TYPE])
    with pytest.raises(ValueError, match="invalid ACL category 'Rows'"):
        Group("rows", category="Rows")
    declare = Group("rows").command("row", 1, since="1.0.0", summary="", categories="rwos")
    with pytest.raises(ValueError, match="row has the unknown ACL category 'rwos'"):
        declare(lambda ctx, argv: OK)


def test_contributing_shows_the_tested_type() -> None:
    guide = (ROOT / "CONTRIBUTING.md").read_text()
    for name in ("value", "commands", "codec", "registration"):
        assert (ROOT / f"tests/tally/{name}.py").read_text() in guide, name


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
