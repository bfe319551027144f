"""Starting from files of Redis Stack and Redis 8 that have data which Sentrio cannot take."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.node.protocol.resp import encode_request
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.format import module_id
from sentrio.node.server.server import LoadFailed
from tests.support.samples import rdb_files
from tests.support.samples.search_records import (
    TEMPORARY,
    auxiliary,
    make_stack_snapshot,
    module_key,
)
from tests.unit.node.persistence.logged import LoggedNode, put_log, snapshot_of, wire

EXPIRED = b"\xfc" + (1).to_bytes(8, "little")
BASE = make_stack_snapshot(
    *(module_key(b"top:%d" % number, "TopK-TYPE") for number in range(12)),
    auxiliary("GearsType", 1, [1, b"library"]),
    EXPIRED + module_key(b"times", "TDIS-TYPE"),
    indexes=[TEMPORARY],
)
IN_BASE = [
    '12 keys of the type TopK-TYPE: "top:0", "top:1"',
    '"top:9" and 2 more',
    '1 key of the type TDIS-TYPE: "times"',
    "the search index brief",
    "the auxiliary data of the module type GearsType",
]
IN_LOG = ["the unknown command TOPK.ADD", "the command FT._CREATEIFNX bare (ASYNC", '"restored"']


def put_files(folder: Path, has_log: bool) -> list[str]:
    """Write the files, and return the texts that the server's log must have."""
    if not has_log:
        (folder / "dump.rdb").write_bytes(BASE[:-8] + bytes(8))  # as with `rdbchecksum no`
        return IN_BASE
    payload = module_key(b"", "vectorset").replace(b"\x07\0", b"\x07", 1) + b"\x0a\0"
    payload += crc64(payload).to_bytes(8, "little")
    commands = [
        wire("TOPK.ADD", "top:1", "tea"),
        wire("FT._CREATEIFNX", "bare", "ASYNC", "SCHEMA", "kind", "TAG"),
        encode_request([b"RESTORE", b"restored", b"0", payload]),
        wire("SET", "torn", "write")[:-3],
    ]
    put_log(folder, ("b", BASE), ("i", b"".join(commands)))
    return IN_BASE + IN_LOG


@pytest.mark.needs_search
@pytest.mark.parametrize("has_log", [False, True])
def test_everything_unsupported_is_named_and_no_file_changes(folder: Path, has_log: bool) -> None:
    texts = put_files(folder, has_log)
    before = snapshot_of(folder) if has_log else {}
    appendonly = "yes" if has_log else "no"
    made = LoggedNode("--appendonly", appendonly, "--accept-damaged-files", "yes", load=False)
    with pytest.raises(LoadFailed):
        made.load()
    made.close()
    assert [text for text in [*texts, "skip-unsupported-data yes"] if text not in made.log] == []
    assert snapshot_of(folder) == before if has_log else (folder / "dump.rdb").exists()


@pytest.mark.needs_search
@pytest.mark.parametrize("has_log", [False, True])
def test_the_rest_loads_on_request(folder: Path, has_log: bool) -> None:
    texts = put_files(folder, has_log)
    made = LoggedNode("--appendonly", "yes" if has_log else "no", "--skip-unsupported-data", "yes")
    client = made.client
    assert [text for text in texts if made.log.count(text) != 1] == []
    assert (client("DBSIZE"), client("TTL", "boat:2"), client("FT._LIST")) == (2, -1, [b"boats"])
    assert client("FT.SEARCH", "ships", "@kind:{kayak}", "NOCONTENT") == [1, b"boat:2"]
    made.close()


@pytest.mark.needs_search
def test_debug_reload_keeps_the_data_if_it_refuses_the_file(folder: Path) -> None:
    made = LoggedNode("--appendonly", "no", "--enable-debug-command", "yes")
    made.client("SET", "own", "key")
    texts = put_files(folder, False)
    assert "Error trying to load" in repr(made.client("DEBUG", "RELOAD", "NOSAVE"))
    assert [text for text in texts if text not in made.log] == []
    assert (made.client("KEYS", "*"), made.client("FT._LIST")) == ([b"own"], [])
    made.close()


def make_metadata(flags):
    description = module_id("note00000", 0) >> 40 << 8 | flags
    return b"\xf3\x01" + description.to_bytes(4, "little") + b"\x02\x05\x00"


OLD_JSON = rdb_files.entry(7, b"doc", rdb_files.length(module_id("ReJSON-RL", 0)) + b"\x02\x08\x00")


def load_snapshot(folder, record, skips):
    plain = rdb_files.entry(0, b"key", rdb_files.string(b"value"))
    (folder / "dump.rdb").write_bytes(rdb_files.file(13, rdb_files.SELECT_0, record, plain))
    return LoggedNode("--appendonly", "no", "--skip-unsupported-data", skips, load=False)


@pytest.mark.parametrize(
    ("record", "text"),
    [
        (OLD_JSON, '1 key of the type ReJSON-RL in its encoding 0: "doc"'),
        (make_metadata(1), "the optional metadata 'note'"),
    ],
    ids=["old JSON", "metadata"],
)
def test_old_values_of_modules_and_optional_metadata_can_be_skipped(folder, record, text):
    made = load_snapshot(folder, record, "no")
    with pytest.raises(LoadFailed):
        made.load()
    made.close()
    assert text in made.log
    made = load_snapshot(folder, record, "yes")
    made.load()
    assert (made.client("GET", "key"), made.client("DBSIZE")) == (b"value", 1)
    assert text in made.log
    made.close()


def refuse_type_6(folder: Path, version: int, rest: bytes, *options: str) -> str:
    """Return the log of a node that refuses a file without a checksum, and leaves it as it is."""
    data = rdb_files.file(version, rdb_files.SELECT_0, rdb_files.entry(6, b"doc", rest))
    data = data[:-8] + bytes(8)
    (folder / "dump.rdb").write_bytes(data)
    made = LoggedNode("--appendonly", "no", *options, load=False)
    with pytest.raises(LoadFailed):
        made.load()
    made.close()
    assert (folder / "dump.rdb").read_bytes() == data
    return made.log


PRE_RELEASE_VALUE = rdb_files.length(module_id("ReJSON-RL", 0)) + rdb_files.string(b"{}")


@pytest.mark.parametrize("lenient", ["yes", "no"])
def test_a_pre_release_value_of_a_module_is_unsupported(folder, lenient):
    options = "--skip-unsupported-data", lenient, "--accept-damaged-files", lenient
    log = refuse_type_6(folder, 9, PRE_RELEASE_VALUE, *options)
    texts = ["'doc'", "ReJSON-RL", "not supported and cannot be skipped", "SAVE"]
    assert [text for text in texts if text not in log] == []
    assert "damaged" not in log
    assert "Bad file format" not in log


@pytest.mark.parametrize(("version", "rest"), [(10, PRE_RELEASE_VALUE), (9, b"\x01x")])
def test_damage_is_not_mistaken_for_a_pre_release_value(folder, version, rest):
    assert "--accept-damaged-files" in refuse_type_6(folder, version, rest)


def test_metadata_that_a_key_needs_are_never_skipped(folder):
    made = load_snapshot(folder, make_metadata(0), "yes")
    with pytest.raises(LoadFailed):
        made.load()
    made.close()
    assert "needs the metadata 'note'" in made.log


@pytest.mark.parametrize("stored", [0, 1, 9])
def test_a_stream_with_a_wrong_stored_length_gets_the_counted_one(folder, stored):
    made = LoggedNode(
        "--appendonly", "no", "--rdbcompression", "no", "--enable-debug-command", "yes"
    )
    for number in (41, 42):
        made.client("XADD", "s", number, "n", "v")
    made.client("SAVE")
    content = (folder / "dump.rdb").read_bytes()[:-8]
    counters = bytes([42, 0, 41, 0])  # the last and the first ID, which follow the length
    assert content.count(b"\x02" + counters) == 1
    content = content.replace(b"\x02" + counters, bytes([stored]) + counters)
    (folder / "dump.rdb").write_bytes(content + crc64(content).to_bytes(8, "little"))
    assert "OK" in repr(made.client("DEBUG", "RELOAD", "NOSAVE"))
    assert made.client("XLEN", "s") == 2
    made.close()
