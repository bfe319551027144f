"""How filters and sketches are saved, logged and counted towards `maxmemory`."""

from __future__ import annotations

from collections.abc import Iterator
from struct import pack
from typing import Any, Final

import pytest
from hypothesis import given, settings

from sentrio.node.modules.probabilistic import formats
from sentrio.node.modules.probabilistic.cuckoo import CuckooFilter, make_layer
from sentrio.node.modules.probabilistic.journal import CellJournal, restore_cells
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.format import encode_length, module_id
from tests.differential.grammar import Step, steps
from tests.support.clients.wire import OK, Error, info
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log
from tests.workload.filters import COMMANDS

DEBUG: Final = ("--enable-debug-command", "yes", "--rdbcompression", "no")

# What a real Redis has replied to SCANDUMP after `BF.RESERVE k 0.1 10` or `CF.RESERVE k 8`, and the
# addition of `item1`. The source is the documentation of these commands.
BLOOM_BITS: Final = bytes.fromhex("0108008000042000")
BITS_PER_ITEM: Final = float.fromhex("0x1.8f0de9ed4f74ap+2")
BLOOM_HEADER: Final = pack("<QIIIQQQddIQB", 1, 1, 5, 2, 8, 64, 1, 0.05, BITS_PER_ITEM, 5, 10, 0)
CUCKOO_SLOTS: Final = bytes.fromhex("0000000007000000")
CUCKOO_HEADER: Final = pack("<QQQQHHH", 1, 4, 0, 1, 2, 20, 1)

# Values as RedisBloom's source saves them: the type, its version, and the fields.
SAVED: Final[dict[str, tuple[str, int, list[Any]]]] = {
    "BF.RESERVE k 0.1 10; BF.ADD k item1": (
        "MBbloom--",
        4,
        [1, 1, 5, 2, 10, 0.05, 5, BITS_PER_ITEM, 64, 0, BLOOM_BITS, 1],
    ),
    "CF.RESERVE k 8; CF.ADD k item1": ("MBbloomCF", 4, [1, 4, 1, 0, 2, 20, 1, 4, CUCKOO_SLOTS]),
    "CMS.INITBYDIM k 1 2; CMS.INCRBY k foo 7": ("CMSk-TYPE", 0, [1, 2, 7, pack("<II", 7, 7)]),
}
# What a real Redis has replied to DUMP after these requests, without the version and the checksum.
# Other projects have published these payloads in their tests.
REAL_PAYLOADS: Final = [
    (
        [["BF.INSERT", "k", "CAPACITY", 50, "ERROR", 0.05, "EXPANSION", 3, "ITEMS", *"abc"]],
        (
            "07813016e5a289bef80402030201020502030232049a9999999999993f0206040bd81f7830b61e40"
            "0241800200053010000000000001200040200000c200000000000800100000000000840000000000"
            "040002000000002000008010000000020300"
        ),
    ),
    (
        [
            ["CF.RESERVE", "k", 4, "EXPANSION", 2],
            *(["CF.ADD", "k", bytes([number, 0, 255])] for number in range(30)),
            ["CF.DEL", "k", b"\0\0\xff"],
        ],
        (
            "07813016e5a28982140402040202021d020102020214020202020504221a005e02040508f09034db"
            "ed62d03302080510da390a446f00c787000004783e006eac0210052000000000000000007d000000"
            "d200000000000000a000af00b80050000000000000"
        ),
    ),
]
USES: Final = [
    *("BF.MADD k a b c d e f g h i j k l", "BF.INFO k", "CF.DEL k item1", "CF.COMPACT k"),
    *("CF.INSERT k ITEMS a b c d e f g h i", "CMS.INCRBY k a 1", "CMS.MERGE k 1 k", "CMS.INFO k"),
]


def make_payload(name: str, version: int, fields: list[Any]) -> bytes:
    """Return a DUMP payload, built without the server's codec."""
    signed = b"\x07" + encode_length(module_id(name, version))
    for field in fields:
        if isinstance(field, bytes):
            signed += b"\x05" + encode_length(len(field)) + field
        else:
            signed += (
                b"\x02" + encode_length(field) if type(field) is int else pack("<Bd", 4, field)
            )
    signed += b"\x00\x0a\x00"
    return signed + crc64(signed).to_bytes(8, "little")


def run(client: LocalClient, requests: str) -> Any:
    """Send requests that are separated by semicolons, and return the last reply."""
    return [client(*request.split()) for request in requests.split(";")][-1]


def read_chunks(client: LocalClient, family: str) -> list[list[Any]]:
    chunks: list[Any] = [[0]]
    while (chunk := run(client, f"{family}.SCANDUMP k {chunks[-1][0]}"))[0]:
        chunks.append(chunk)
    return chunks[1:]


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[LocalServer, LocalServer]]:
    """A server with small limits, and one whose directives are all different."""
    others = ["--bf-error-rate", "0.2", "--bf-initial-size", "7", "--bf-expansion-factor", "0"]
    others += ["--cf-bucket-size", "9", "--cf-max-expansions", "1", "--bf-max-bytes", "1"]
    with (
        LocalServer(*DEBUG, "--bf-max-bytes", "1100") as first,
        LocalServer(*DEBUG, *others) as second,
    ):
        yield first, second


def connect_as_master(server: LocalServer) -> LocalClient:
    client = server.connect()
    client.session.from_master = True
    client("FLUSHALL")
    return client


def test_chunks_equal_those_of_redis(client: LocalClient) -> None:
    run(client, "BF.RESERVE k 0.1 10; BF.ADD k item1")
    assert read_chunks(client, "BF") == [[1, BLOOM_HEADER], [9, BLOOM_BITS]]
    run(client, "DEL k; CF.RESERVE k 8; CF.ADD k item1")
    assert read_chunks(client, "CF") == [[1, CUCKOO_HEADER], [9, CUCKOO_SLOTS]]


@pytest.mark.parametrize("family", ["BF", "CF"])
def test_chunks_recreate_a_filter(
    client: LocalClient, family: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(formats, "MAX_CHUNK_BYTES", 50)
    client(f"{family}.INSERT", "k", "CAPACITY", 64, "ITEMS", *range(200))
    for chunk in read_chunks(client, family):
        assert client(f"{family}.LOADCHUNK", "copy", *chunk) == OK
    assert client("DUMP", "copy") == client("DUMP", "k")


@pytest.mark.parametrize("requests", SAVED)
def test_dump_has_the_format_of_redisbloom(client: LocalClient, requests: str) -> None:
    run(client, requests)
    payload = make_payload(*SAVED[requests])
    assert client("DUMP", "k") == payload
    assert client("RESTORE", "copy", 0, payload) == OK
    assert client("DUMP", "copy") == payload


@pytest.mark.parametrize(("requests", "payload"), REAL_PAYLOADS, ids=["bloom", "cuckoo"])
def test_dump_equals_that_of_redis(requests: list[Any], payload: str) -> None:
    with LocalServer(*DEBUG) as server:
        client = server.connect()
        for request in requests:
            client(*request)
        assert run(client, "DUMP k")[:-10].hex() == payload


def test_a_sketch_chooses_the_counters_of_redis(client: LocalClient) -> None:
    """The positions are those in a published DUMP of a real Redis."""
    counters = [int(at in (155, 1382, 2131, 3002, 4026)) for at in range(5000)]
    payload = make_payload("CMSk-TYPE", 0, [1000, 5, 1, pack("<5000I", *counters)])
    assert client("RESTORE", "k", 0, payload) == OK
    assert run(client, "CMS.QUERY k hello world") == [1, 0]


def test_a_filter_of_an_early_release_keeps_its_hashes_and_rounding(client: LocalClient) -> None:
    fields = [0, 1, 0, 2, 10, 0.05, 5, BITS_PER_ITEM, 64, 6, bytes(8), 0]
    assert client("RESTORE", "k", 0, make_payload("MBbloom--", 4, fields)) == OK
    client("BF.MADD", "k", *range(20))
    assert client("BF.MEXISTS", "k", *range(20)) == [1] * 20
    assert b"bits:256 hashes:6 hashwidth:32 capacity:33 " in run(client, "BF.DEBUG k")[2]


def check_usable(client: LocalClient) -> None:
    """Check that the key `k` can be used, saved and loaded, whatever its type."""
    for request in USES:
        assert "internal error" not in repr(run(client, request)).lower()
    assert client("RESTORE", "k", 0, run(client, "DUMP k"), "REPLACE") == OK


@pytest.mark.parametrize("requests", SAVED)
def test_malformed_payloads(client: LocalClient, requests: str) -> None:
    name, version, fields = SAVED[requests]
    refused = Error(b"ERR Bad data format")
    for case in ((version + 1, fields), (version, fields[:-1]), (version, [*fields, 0])):
        assert client("RESTORE", "k", 0, make_payload(name, *case)) == refused
    for at in range(len(fields)):
        for field in (0, 3, 2**31, 2**64 - 1, 0.0, 1e-320, 1e300, float("nan"), b"", bytes(9)):
            payload = make_payload(name, version, [*fields[:at], field, *fields[at + 1 :]])
            before = client("DUMP", "k")
            if client("RESTORE", "k", 0, payload, "REPLACE") == refused:
                assert client("DUMP", "k") == before
            else:
                check_usable(client)


@pytest.mark.parametrize(("family", "header"), [("BF", BLOOM_HEADER), ("CF", CUCKOO_HEADER)])
def test_malformed_headers(client: LocalClient, family: str, header: bytes) -> None:
    run(client, "CONFIG SET bf-max-bytes 20000")
    for at in range(len(header)):
        for byte in (b"", b"\x00", b"\x40", b"\xff"):
            client("DEL", "k")
            reply = client(f"{family}.LOADCHUNK", "k", 1, header[:at] + byte + header[at + 1 :])
            if reply == OK:
                check_usable(client)
            else:
                assert "internal error" not in repr(reply).lower()
                assert client("EXISTS", "k") == 0


@settings(max_examples=40)
@given(steps(COMMANDS))
def test_the_log_gives_the_same_values_under_other_directives(
    pair: tuple[LocalServer, LocalServer], requests: list[Step]
) -> None:
    master, replica = pair[0].connect(), connect_as_master(pair[1])
    master("FLUSHALL")
    log = follow_log(pair[0])
    for request in requests:
        master(*request.argv)
    for argv in read_log(log):
        assert argv[0] != b"RESTORE"
        assert "Error" not in repr(replica(*argv))
    assert replica("DEBUG", "DIGEST") == master("DEBUG", "DIGEST")


@pytest.mark.parametrize("family", ["BF", "CF"])
def test_items_beyond_the_size_limit_are_not_logged(
    pair: tuple[LocalServer, LocalServer], family: str
) -> None:
    master, replica = pair[0].connect(), connect_as_master(pair[1])
    run(master, f"FLUSHALL; {family}.INSERT k CAPACITY 32 ITEMS first")
    replica("RESTORE", "k", 0, run(master, "DUMP k"))
    log = follow_log(pair[0])
    master(f"{family}.INSERT", "k", "ITEMS", *range(500))
    assert "Raise bf-max-bytes" in repr(run(master, f"{family}.ADD k more"))
    (argv,) = read_log(log)
    replica(*argv)
    assert replica("DUMP", "k") == master("DUMP", "k")


@pytest.mark.parametrize(
    "requests",
    [
        "BF.RESERVE k 0.001 1 NONSCALING; BF.MADD k a b",
        "BF.RESERVE k 0.001 1 NONSCALING; BF.ADD k a; BF.ADD k b",
        "CMS.INITBYDIM k 1 1; CMS.INCRBY k a 9999999999",
    ],
)
def test_a_replayed_request_has_no_errors_for_items(server: LocalServer, requests: str) -> None:
    """Redis logs these requests. A replica would take an error for a sign of damaged data."""
    assert "Error" in repr(run(server.connect(), requests))
    assert "Error" not in repr(run(connect_as_master(server), requests))


def test_changes_to_large_values_are_logged_briefly(
    server: LocalServer, client: LocalClient
) -> None:
    log = follow_log(server)
    run(client, "BF.INSERT b CAPACITY 1000000 ITEMS x; BF.ADD b y; CF.RESERVE c 1000000")
    run(client, "CF.ADD c x; CF.DEL c x; CMS.INITBYDIM s 9999 5; CMS.INCRBY s x 9999999999")
    assert sum(len(word) for argv in read_log(log) for word in argv) < 300


def test_values_count_towards_maxmemory(client: LocalClient) -> None:
    empty = int(info(client, "memory")["used_memory"])
    run(client, "BF.RESERVE b 0.01 1000000; CF.RESERVE c 1000000; CMS.INITBYDIM s 50000 5")
    used = int(info(client, "memory")["used_memory"])
    assert used - empty == pytest.approx(1_378_472 + 2**20 + 1_000_000, rel=0.01)
    run(client, f"CONFIG SET maxmemory {used + 100_000}")
    assert "Raise maxmemory" in repr(run(client, "BF.RESERVE huge 0.01 100000000"))
    run(client, "CF.ADD c x; CF.RESERVE more 1000000")
    assert "OOM" in repr(run(client, "BF.ADD b x"))
    assert run(client, "CF.DEL c x") == 1


def test_a_journal_undoes_evictions() -> None:
    value = CuckooFilter(2, 50, 0, [make_layer(bytes(64))])
    for item in range(80):
        journal: CellJournal = []
        before = bytes(value.arrays[0])
        assert value.add(b"%d" % item, journal) == bool(journal)
        restore_cells(journal)
        assert bytes(value.arrays[0]) == before
        value.add(b"%d" % item, None)
