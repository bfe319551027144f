"""The files and payloads of newer servers are judged by their content, not by their version."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.node.protocol.resp import encode_request
from sentrio.node.rdb.format import RdbError, UnsupportedValue
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.rdb.reader import RdbReader
from sentrio.node.server.server import LoadFailed
from sentrio.node.structures.collection import Limits
from tests.support.clients.wire import OK, Error
from tests.support.engine.inprocess import LocalServer
from tests.support.engine.keyspaces import CODECS
from tests.support.samples.newer_servers import (
    BLESSED_KEY,
    LACKING,
    PLAIN_HASH,
    REDIS,
    TEMPLATE,
    TIME,
    VALKEY,
    compress,
    make_key,
    make_payload,
    make_snapshot,
    pack,
)
from tests.unit.node.persistence.logged import LoggedNode, put_log, wire

PLACES = ["snapshot", "base", "preamble"]
VERSIONS = [15, 16, REDIS, 79, 80, VALKEY, 99]


def put_snapshot(folder: Path, place: str, data: bytes) -> tuple[str, str]:
    """Write a snapshot to one of PLACES, and return the option that makes a node load it."""
    if place == "snapshot":
        (folder / "dump.rdb").write_bytes(data)
    else:
        put_log(folder, ("b", data + wire("SET", "key", "value") * (place == "preamble")))
    return "--appendonly", "no" if place == "snapshot" else "yes"


def read_files(folder: Path) -> dict[Path, bytes]:
    """Return the contents of all files but the server's log."""
    paths = [path for path in folder.rglob("*") if path.is_file() and path.name != "log"]
    return {path: path.read_bytes() for path in paths}


def expect_refusal(folder: Path, *options: str) -> str:
    """Return the log of a node that must neither start nor change a file, even if damaged."""
    before = read_files(folder)
    made = LoggedNode(*options, "--accept-damaged-files", "yes", load=False)
    with pytest.raises(LoadFailed):
        made.load()
    made.close()
    assert read_files(folder) == before
    return made.log


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("place", PLACES)
def test_a_file_loads(folder: Path, place: str, version: int) -> None:
    made = LoggedNode(*put_snapshot(folder, place, make_snapshot(version=version)))
    assert (made.client("GET", "key"), made.client("HGET", "user", "name")) == (b"value", b"Ada")
    made.close()


def test_the_written_versions_are_older(folder: Path) -> None:
    made = LoggedNode(*put_snapshot(folder, "snapshot", make_snapshot()))
    for key, version in (("user", 10), ("events", 14)):
        if key == "events":
            made.client("XADD", key, "IDMP", "producer", "id", "*", "field", "value")
        assert made.client("SAVE") == OK
        assert (folder / "dump.rdb").read_bytes().startswith(b"REDIS%04d" % version)
        payload = made.client("DUMP", key)
        assert isinstance(payload, bytes)
        assert payload[-10:-8] == version.to_bytes(2, "little")
    made.close()


@pytest.mark.parametrize("version", VERSIONS)
def test_a_payload_is_restored_and_logged_in_an_older_version(version: int) -> None:
    node = LocalServer()
    client = node.connect()
    logged: list[bytes] = []
    node.engine.command_log.attach(logged.append)
    assert client("RESTORE", "user", 0, make_payload(PLAIN_HASH, version=version)) == OK
    assert client("HGETALL", "user") == [b"name", b"Ada"]
    payload = client("DUMP", "user")
    assert isinstance(payload, bytes)
    assert payload in b"".join(logged)


@pytest.mark.parametrize("codec", ["lz4", "zstd"])
@pytest.mark.parametrize("place", PLACES)
def test_a_compressed_file_loads(folder: Path, place: str, codec: str) -> None:
    made = LoggedNode(*put_snapshot(folder, place, compress(make_snapshot(version=VALKEY), codec)))
    assert (made.client("GET", "key"), made.client("HGET", "user", "name")) == (b"value", b"Ada")
    made.close()


def test_a_compressed_file_that_does_not_fit_the_settings_is_not_damaged(folder: Path) -> None:
    data = compress(make_snapshot(b"\xfe\x20", version=VALKEY), "lz4")  # selects database 32
    assert "databases" in expect_refusal(folder, *put_snapshot(folder, "snapshot", data))


def test_hashes_with_a_template_load(folder: Path) -> None:
    packed = make_key(b"packed", b"\x1e" + pack(b"7", b"36", b"Ada"))
    array = make_key(b"array", b"\x20\x07\x0236\x03Ada")
    data = make_snapshot(TEMPLATE, packed, array)
    made = LoggedNode(*put_snapshot(folder, "snapshot", data))
    for key in ("packed", "array"):
        assert made.client("HGETALL", key) == [b"age", b"36", b"name", b"Ada"]
    made.close()
    reader = RdbReader(CODECS, Limits())
    assert sum(len(reader.feed(data[at : at + 1])) for at in range(len(data))) == 4


@pytest.mark.parametrize("value", [b"\x20\x08\x0236\x03Ada", b"\x1e" + pack(b"7", b"36")])
def test_a_hash_must_match_a_template(value: bytes) -> None:
    with pytest.raises(RdbError, match="template"):
        RdbReader(CODECS, Limits()).feed(make_snapshot(TEMPLATE, make_key(b"odd", value)))


@pytest.mark.parametrize("has_checksum", [True, False])
@pytest.mark.parametrize("fields", [b"\x00" + pack(b"age", b"name"), b"\x01\x02\x03age\x04name"])
@pytest.mark.parametrize(
    ("rdb_type", "values"), [(b"\x1d", pack(b"7", b"36", b"Ada")), (b"\x1f", b"\x0236\x03Ada")]
)
def test_a_payload_with_a_template_loads(
    rdb_type: bytes, fields: bytes, values: bytes, has_checksum: bool
) -> None:
    client = LocalServer().connect()
    payload = make_payload(rdb_type + fields + values, has_checksum=has_checksum)
    assert client("RESTORE", "user", 0, payload) == OK
    assert client("HGETALL", "user") == [b"age", b"36", b"name", b"Ada"]


def test_a_set_whose_ttls_are_gone_loads(folder: Path) -> None:
    value = b"\x22" + TIME + pack(b"a", b"0", b"b", b"0")
    made = LoggedNode(*put_snapshot(folder, "snapshot", make_snapshot(make_key(b"tags", value))))
    assert made.client("RESTORE", "copy", 0, make_payload(value)) == OK
    assert made.client("SMEMBERS", "tags") == made.client("SMEMBERS", "copy") == [b"a", b"b"]
    made.close()


@pytest.mark.parametrize("kind", LACKING)
@pytest.mark.parametrize("place", PLACES)
def test_a_lacking_type_is_refused_by_name_or_skipped(folder: Path, place: str, kind: str) -> None:
    version, value, remedy = LACKING[kind]
    keys = b"\xfc" + TIME + make_key(b"odd\n", value), make_key(b"other", value)
    options = put_snapshot(folder, place, make_snapshot(*keys, version=version))
    log = expect_refusal(folder, *options)
    assert (r'"odd\n", "other"' in log, remedy in log) == (True, True)
    made = LoggedNode(*options, "--skip-unsupported-data", "yes")
    assert (made.client("DBSIZE"), made.client("TTL", "user")) == (2, -1)
    made.close()


@pytest.mark.parametrize("kind", LACKING)
def test_a_lacking_type_is_skipped_in_any_chunks(kind: str) -> None:
    version, value, _ = LACKING[kind]
    data = make_snapshot(make_key(b"odd", value), version=version)
    with pytest.raises(UnsupportedValue, match="odd"):
        RdbReader(CODECS, Limits()).feed(data)
    reader = RdbReader(CODECS, Limits())
    reader.omissions = Omissions()
    keys = [record.key for at in range(len(data)) for record in reader.feed(data[at : at + 1])]
    assert (keys, reader.omissions.key_counts.total()) == ([b"key", b"user"], 1)


@pytest.mark.parametrize("place", PLACES)
def test_a_blessed_key_is_refused_by_name_or_loses_its_flag(folder: Path, place: str) -> None:
    # The keys before it fill the first chunk, after which the C code loads strings.
    strings = [make_key(b"k%d" % number, b"\x00\x3f" + bytes(63)) for number in range(1500)]
    options = put_snapshot(folder, place, make_snapshot(*strings, BLESSED_KEY))
    log = expect_refusal(folder, *options)
    assert 'the BLESS flag of 1 key: "session" (on the source, remove it with BLESS CLEAR' in log
    made = LoggedNode(*options, "--skip-unsupported-data", "yes")
    assert made.client("GET", "session") == b"ada"
    made.close()


@pytest.mark.parametrize(
    ("version", "record", "words"),
    [
        (18, make_key(b"odd", b"\x24\x00"), 'The key "odd" has the encoding 36 of RDB version 18'),
        (82, make_key(b"odd", b"\x18\x00"), 'The key "odd" has the encoding 24 of RDB version 82'),
        (18, b"\xf0", "the encoding 240 of RDB version 18"),
        (VALKEY, b"\xf3", "slots that were being imported"),
    ],
)
def test_unknown_content_of_a_newer_version_is_no_damage(
    folder: Path, version: int, record: bytes, words: str
) -> None:
    data = make_snapshot(record, version=version, has_checksum=False)
    options = put_snapshot(folder, "snapshot", data)
    assert words in expect_refusal(folder, *options, "--skip-unsupported-data", "yes")


@pytest.mark.parametrize("record", [TEMPLATE, BLESSED_KEY, make_key(b"k", LACKING["bitmap"].value)])
@pytest.mark.parametrize("version", [14, 80, VALKEY])
def test_in_other_versions_the_same_bytes_are_damage(record: bytes, version: int) -> None:
    with pytest.raises(RdbError, match="Unknown RDB encoding type"):
        RdbReader(CODECS, Limits()).feed(make_snapshot(record, version=version))


@pytest.mark.parametrize(
    ("version", "value", "remedy"), [*LACKING.values(), (18, b"\x24", "upgrade")]
)
def test_a_payload_of_a_lacking_type_replaces_nothing(
    version: int, value: bytes, remedy: str
) -> None:
    client = LocalServer().connect()
    client("SET", "odd", "old")
    reply = client("RESTORE", "odd", 0, make_payload(value, version=version), "REPLACE")
    assert isinstance(reply, Error)
    assert reply.text.startswith(b'REFUSED The payload for the key "odd" has')
    assert (remedy.encode() in reply.text, client("GET", "odd")) == (True, b"old")


@pytest.mark.parametrize(
    ("request_", "remedy"),
    [
        (("SPEXPIREAT", "odd", "1", "MEMBERS", "1", "a"), "SPERSIST"),
        (("BITCONVERT", "odd"), "bitmap-default-roaring"),
        (("BLESS", "SET", "odd", "NO-EVICT"), "BLESS CLEAR"),
        (("PHSET", "odd", "/", "FIELDS", "1", "f", "v"), "each path"),
        (("RESTORE", "odd", "0", make_payload(LACKING["large set"].value)), "SPERSIST"),
    ],
    ids=["set", "bitmap", "bless", "path hash", "payload"],
)
def test_a_log_that_creates_what_we_lack_is_refused_by_name(
    folder: Path, request_: tuple[str | bytes, ...], remedy: str
) -> None:
    words = [word.encode() if isinstance(word, str) else word for word in request_]
    put_log(folder, ("b", make_snapshot()), ("i", encode_request(words)))
    log = expect_refusal(folder, "--appendonly", "yes")
    assert ('key "odd"' in log, remedy in log) == (True, True)
