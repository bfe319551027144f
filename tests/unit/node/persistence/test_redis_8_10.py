"""Hand-made files and payloads of Redis 8.10 load, unless they use hash templates."""

from __future__ import annotations

from pathlib import Path

import pytest

from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import encode_request
from sentrio.node.rdb.format import HashTemplateError, RdbError
from sentrio.node.rdb.reader import RdbReader
from sentrio.node.server.server import LoadFailed
from sentrio.node.structures.collection import Limits
from tests.support.clients.wire import OK, Error
from tests.support.engine.inprocess import LocalServer
from tests.support.engine.keyspaces import CODECS
from tests.support.samples.redis_8_10 import (
    FIELD_NAMES,
    PLAIN_HASH,
    REFUSAL,
    TEMPLATE_TYPES,
    make_payload,
    make_snapshot,
    make_template_key,
)
from tests.unit.node.persistence.logged import LoggedNode, put_log, wire

PLACES = ["snapshot", "base", "preamble"]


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
    """Return the log of a node that must neither start nor change a file, however lenient."""
    before = read_files(folder)
    lenient = "--accept-damaged-files", "yes", "--skip-unsupported-data", "yes"
    made = LoggedNode(*options, *lenient, load=False)
    with pytest.raises(LoadFailed):
        made.load()
    made.close()
    assert read_files(folder) == before
    return made.log


@pytest.mark.parametrize("place", PLACES)
def test_a_file_loads(folder: Path, place: str) -> None:
    made = LoggedNode(*put_snapshot(folder, place, make_snapshot()))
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


def test_a_payload_is_restored_and_logged_in_an_older_version() -> None:
    node = LocalServer()
    client = node.connect()
    logged: list[bytes] = []
    node.engine.command_log.attach(logged.append)
    assert client("RESTORE", "user", 0, make_payload(PLAIN_HASH)) == OK
    assert client("HGETALL", "user") == [b"name", b"Ada"]
    payload = client("DUMP", "user")
    assert isinstance(payload, bytes)
    assert payload in b"".join(logged)


@pytest.mark.parametrize("record", [FIELD_NAMES, *map(make_template_key, TEMPLATE_TYPES)])
def test_only_version_15_has_templates(record: bytes) -> None:
    data = make_snapshot(record)
    with pytest.raises(HashTemplateError):
        RdbReader(CODECS, Limits()).feed(data)
    for header in (b"REDIS0014", b"VALKEY080"):
        with pytest.raises(RdbError, match="Unknown RDB encoding type"):
            RdbReader(CODECS, Limits()).feed(header + data[len(header) :])


@pytest.mark.parametrize("has_checksum", [True, False])
@pytest.mark.parametrize("place", PLACES)
def test_a_file_with_templates_is_refused(folder: Path, place: str, has_checksum: bool) -> None:
    data = make_snapshot(FIELD_NAMES, make_template_key(32), has_checksum=has_checksum)
    log = expect_refusal(folder, *put_snapshot(folder, place, data))
    assert REFUSAL in log
    assert "hash-min-template-entries" in log
    assert "Bad file format" not in log


def test_a_log_that_restores_a_template_is_refused(folder: Path) -> None:
    payload = make_payload(b"\x1f\x00", has_checksum=False)
    request = encode_request([b"RESTORE", b"compact", b"0", payload])
    put_log(folder, ("b", make_snapshot()), ("i", request))
    assert "hash template of Redis 8.10" in expect_refusal(folder, "--appendonly", "yes")


@pytest.mark.parametrize("has_checksum", [True, False])
@pytest.mark.parametrize("rdb_type", TEMPLATE_TYPES)
def test_a_payload_with_a_template_replaces_nothing(rdb_type: int, has_checksum: bool) -> None:
    client = LocalServer().connect()
    client("SET", "user", "old")
    payload = make_payload(bytes([rdb_type, 0]), has_checksum=has_checksum)
    assert client("RESTORE", "user", 0, payload, "REPLACE") == Error(refusals.HASH_TEMPLATE)
    assert client("GET", "user") == b"old"
