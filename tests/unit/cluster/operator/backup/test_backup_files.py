"""What `restore --verify` makes of backups and RDB files, and how their keys are batched."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from sentrio.cluster.operator.backup import checkpoint, verification
from sentrio.cluster.operator.backup.batching import (
    BATCH_BYTES,
    MAX_WRITE_BYTES,
    BatchBuilder,
    KeyFilter,
    RecordBatch,
)
from sentrio.cluster.operator.backup.manifest import FileEntry, Manifest, ManifestEntry
from sentrio.node.protocol.resp import take_requests
from sentrio.node.protocol.slots import ALL_SLOTS, key_slot
from sentrio.node.rdb.payload import dump
from sentrio.node.rdb.reader import RdbReader, RdbRecord
from sentrio.node.structures.collection import Limits
from tests.support.deployments.clusters import Outcome, run_tool
from tests.support.engine.keyspaces import TYPES
from tests.support.operator.backups import expect
from tests.support.samples.rdb_files import entry, file, old_values, string
from tests.support.samples.search_records import module_key

A = 1 << key_slot(b"a")


def make_rdb(*keys: bytes) -> bytes:
    return file(10, *(entry(0, key, string(b"value")) for key in keys))


def write_backup(folder: Path, *shards: tuple[bytes, int, int]) -> None:
    """Write a backup of shards, each given as its file, its slots and its importing slots."""
    entries = []
    for number, (content, slots, importing) in enumerate(shards, 1):
        name = f"shard-{number}.rdb"
        (folder / name).write_bytes(content)
        entries.append(ManifestEntry(FileEntry.of(name, content), slots, importing, 0, "", ""))
    users = b"user default on nopass\n"
    (folder / "users.acl").write_bytes(users)
    manifest = Manifest("2026-01-01T00:00:00+00:00", entries, FileEntry.of("users.acl", users))
    (folder / "manifest.json").write_text(json.dumps(manifest.as_json()))


def verify(*paths: Path) -> Outcome:
    return run_tool("restore", "--verify", *map(str, paths), "--json")


def flip_last_bit(path: Path) -> None:
    content = path.read_bytes()
    path.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-12])


@pytest.mark.parametrize("damage", [flip_last_bit, truncate, Path.unlink])
@pytest.mark.parametrize("name", ["shard-2.rdb", "users.acl", "manifest.json"])
def test_a_damaged_file_is_named(name: str, damage: Callable[[Path], None], tmp_path: Path) -> None:
    write_backup(tmp_path, (make_rdb(b"a"), A, 0), (make_rdb(b"b"), ALL_SLOTS ^ A, 0))
    assert expect(verify(tmp_path)).document["keys"] == 2
    damage(tmp_path / name)
    expect(verify(tmp_path), 4, str(tmp_path / name))


def test_a_changed_slot_range_is_noticed(tmp_path: Path) -> None:
    write_backup(tmp_path, (make_rdb(b"a"), ALL_SLOTS, 0))
    path = tmp_path / "manifest.json"
    path.write_text(path.read_text().replace("0-16383", "0-12383"))
    expect(verify(tmp_path), 4, f"{path} is damaged")


@pytest.mark.parametrize("owner", ["shard-1.rdb", "shard-2.rdb"])
def test_the_owner_of_a_slot_has_the_valid_copy(owner: str, tmp_path: Path) -> None:
    shards = [(make_rdb(b"a", b"stray"), A, 0), (make_rdb(b"a"), ALL_SLOTS ^ A, A)]
    write_backup(tmp_path, *(shards if owner == "shard-1.rdb" else shards[::-1]))
    found = expect(verify(tmp_path), text="1 keys in slots that its master did not own").document
    assert found["keys"] == found["files"][str(tmp_path / owner)] == 1


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (make_rdb(b"a")[:-3], "Unexpected end"),
        (make_rdb(b"a").replace(b"value", b"valve"), "Wrong RDB checksum"),
        (make_rdb(b"a") + b"*1\r\n$8\r\nFLUSHALL\r\n", "append-only file"),
        (file(10, entry(50, b"vectors", b"")), "vectors"),
        (b"port 6379\nsave ''\n", "Wrong signature"),
        (b"", "Unexpected end"),
    ],
    ids=["truncated", "changed", "log", "unknown-type", "text", "empty"],
)
def test_error_names_the_bad_rdb_file(content: bytes, text: str, tmp_path: Path) -> None:
    (tmp_path / "dump.rdb").write_bytes(content)
    assert str(tmp_path / "dump.rdb") in expect(verify(tmp_path), 4, text).stderr


def test_plain_files_must_not_share_keys(tmp_path: Path) -> None:
    """They may be two versions of the same data, and deleted keys would come back."""
    expect(verify(tmp_path), 4, "neither")
    (tmp_path / "one.rdb").write_bytes(make_rdb(b"{a}1", b"b"))
    (tmp_path / "two.rdb").write_bytes(make_rdb(b"{a}2"))
    assert expect(verify(tmp_path)).document["keys"] == 3
    (tmp_path / "three.rdb").write_bytes(make_rdb(b"b"))
    expect(verify(tmp_path), 4, "both have the key 'b'")


def test_an_append_only_folder_is_not_taken_for_its_base_file(tmp_path: Path) -> None:
    base = tmp_path / "appendonly.aof.1.base.rdb"
    base.write_bytes(make_rdb(b"a"))
    (tmp_path / "appendonly.aof.1.incr.aof").write_bytes(b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n")
    expect(verify(tmp_path), 4, "append-only files")
    expect(verify(base))


def test_encodings_of_old_servers(tmp_path: Path) -> None:
    values = old_values()
    path = tmp_path / "dump.rdb"
    path.write_bytes(file(6, *(entry(kind, key, body) for key, kind, body in values)))
    assert expect(verify(path)).document["keys"] == len(values)


def build(records: list[RdbRecord], start: int = 0) -> list[RecordBatch]:
    builder = BatchBuilder(TYPES, KeyFilter(ALL_SLOTS), start)
    return builder.add(records) + builder.finish()


def list_requests(batches: list[RecordBatch]) -> list[list[bytes]]:
    requests: list[list[bytes]] = []
    for write in (write for batch in batches for write in batch.writes):
        take_requests(write.wire, len(write.wire), requests)
    return requests


def test_a_restore_can_continue_after_any_batch() -> None:
    value = bytes(BATCH_BYTES // 10)
    records = [RdbRecord(n // 15, b"%d" % n, value, None, None, None) for n in range(30)]
    batches = build(records)
    assert [(batch.database, batch.keys) for batch in batches] == [(0, 10), (0, 5), (1, 10), (1, 5)]
    for index, batch in enumerate(batches):
        assert list_requests(build(records, batch.end)) == list_requests(batches[index + 1 :])


def test_requests_stay_small_if_all_keys_share_a_slot() -> None:
    (batch,) = build(
        [RdbRecord(0, b"{a}%d" % n, bytes(100), None, None, None) for n in range(5000)]
    )
    assert sum(write.keys for write in batch.writes) == 5000
    assert max(len(write.wire) for write in batch.writes) < 2 * MAX_WRITE_BYTES


def test_expiry_time_of_zero_is_not_treated_as_persistent() -> None:
    batches = build([RdbRecord(0, b"key", b"value", 0, None, None)])
    assert list_requests(batches) == [[b"SET", b"key", b"value", b"PXAT", b"1"]]
    assert batches[0].persistent == 0


def test_an_old_checkpoint_is_not_continued(tmp_path: Path) -> None:
    file = checkpoint.CheckpointFile(tmp_path, "digest", {"node"})
    file.save(checkpoint.Checkpoint(["history"], keys=5))
    assert file.load() is not None
    then = file.path.stat().st_mtime - checkpoint.MAX_AGE_SECONDS
    os.utime(file.path, (then, then))
    assert file.load() is None


def test_opaque_values_keep_their_bytes_when_they_arrive_one_by_one() -> None:
    array = b"\x02\x01\x00" + b"\x00\x03\x01q" + b"\x07\x01" + bytes(8)
    with_float = module_key(b"m", "some-type", b"\x03\0\0\xc0\x3f\x05\xc0\x2a")
    codecs = verification.TYPES.codecs
    reader = RdbReader(codecs, Limits())
    data = file(14, entry(28, b"a", array), with_float)
    records = [record for byte in data for record in reader.feed(bytes([byte]))]
    payloads = [dump(codecs, record.value, False)[:-10] for record in records]
    assert payloads == [b"\x1c" + array, b"\x07" + with_float[3:]]
