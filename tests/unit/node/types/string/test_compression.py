"""Compressed strings in a server: only the figures for memory show them."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from random import Random

import pytest

from sentrio.node.keyspace.undo_records import UndoLog
from sentrio.node.protocol.resp import encode_request
from sentrio.node.server.server import LoadFailed
from sentrio.node.structures import compressed_string
from sentrio.node.structures.compressed_string import BLOCK_BYTES, CompressedString
from tests.support.clients.wire import OK, QUEUED, Error
from tests.support.engine.inprocess import LocalClient, LocalServer, check_account
from tests.support.samples.strings import COMPRESSED, PLAIN, make_noise, make_page

OPTIONS = ("--save", "", "--enable-debug-command", "yes")
SELECT_DB_0 = b"\xfe\x00\xfb"
OFF = ("--string-compression", "no")
PAGE = make_page(100_000)
EDITS = [
    ("APPEND", "page", "x"),
    ("SETRANGE", "page", 5, "x"),
    ("SETBIT", "page", 0, 1),
    ("BITFIELD", "page", "SET", "u8", 0, 1),
]


@pytest.fixture
def node(folder: Path) -> Iterator[LocalServer]:
    with LocalServer(*OPTIONS) as server:
        yield server


def is_compressed(node: LocalServer, key: bytes) -> bool:
    return type(node.keyspace.databases[0].stored(key)) is CompressedString


def fill(client: LocalClient) -> None:
    for name, value in (COMPRESSED | PLAIN).items():
        assert client("SET", name, value) == OK


def list_compressed(node: LocalServer) -> set[str]:
    keys = node.keyspace.databases[0].keys()
    return {key.decode() for key in keys if is_compressed(node, key)}


def test_no_reply_and_no_file_shows_compression(node: LocalServer, folder: Path) -> None:
    with LocalServer(*OPTIONS, *OFF) as other:
        one, plain = node.connect(), other.connect()
        fill(one)
        fill(plain)
        assert (list_compressed(node), list_compressed(other)) == (set(COMPRESSED), set())
        for name in COMPRESSED:
            for request in (
                ("DUMP", name),
                ("OBJECT", "ENCODING", name),
                ("DEBUG", "DIGEST-VALUE", name),
                ("DIGEST", name),
                ("EVAL", "return redis.call('GET', KEYS[1])", 1, name),
                ("MGET", name, "missing", name),
            ):
                assert one(*request) == plain(*request)
        sizes = []
        for client in (one, plain):
            client("CONFIG", "SET", "rdbcompression", "no")
            assert client("SAVE") == OK
            sizes.append(len((folder / "dump.rdb").read_bytes().partition(SELECT_DB_0)[2]))
        assert sizes[0] == sizes[1] > 0


def test_memory_counts_the_stored_size_and_info_shows_the_plain_size(node: LocalServer) -> None:
    client = node.connect()
    client("SET", "page", PAGE)
    usage = client("MEMORY", "USAGE", "page")
    assert isinstance(usage, int)
    assert node.keyspace.used_memory == pytest.approx(usage, abs=20)
    assert usage < len(PAGE) // 3
    info = node.info("memory")
    saving = int(info["used_memory_uncompressed"]) - int(info["used_memory"])
    assert usage + saving == pytest.approx(len(PAGE), abs=200)
    for request in (("RENAME", "page", "p" * 600), ("MOVE", "p" * 600, 1), ("SWAPDB", 0, 1)):
        client(*request)
        assert node.keyspace.compression_saving == saving
    client("SET", "p" * 600, "short")
    assert node.keyspace.compression_saving == 0
    fill(client)
    check_account(node.keyspace.databases[0])
    client("DEL", "p" * 600, *COMPRESSED, *PLAIN)
    assert node.keyspace.uncompressed_memory == 0


@pytest.mark.interpreted
def test_only_what_a_command_needs_is_expanded(
    node: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = node.connect()
    client("SET", "page", make_page(100_000, seed=1))
    blocks: list[object] = []
    context = compressed_string._idle_contexts[-1]
    decompress = context.decompress

    def count(frame: bytes) -> bytes:
        blocks.append(frame)
        return decompress(frame)

    monkeypatch.setattr(context, "decompress", count)
    assert client("STRLEN", "page") == 100_000
    for request in ("TYPE", "TOUCH", "EXISTS", "TTL"):
        client(request, "page")
    client("SET", "page", "x", "NX")
    client("EXPIRE", "page", 100)
    assert not blocks
    for at in range(BLOCK_BYTES, BLOCK_BYTES + 100):
        client("GETRANGE", "page", at, at + 10)
        client("GETBIT", "page", at * 8)
        client("BITCOUNT", "page", at, at + 10)
        client("BITPOS", "page", 1, at)
        client("BITFIELD_RO", "page", "GET", "u8", at * 8)
    assert len(blocks) == 1
    assert is_compressed(node, b"page")


@pytest.mark.parametrize("edit", EDITS, ids=lambda edit: edit[0])
def test_a_string_that_is_changed_in_place_stays_plain(
    node: LocalServer, edit: tuple[str | int, ...]
) -> None:
    client = node.connect()
    client("SET", "page", PAGE)
    client(*edit)
    client("RENAME", "page", "other")
    assert not is_compressed(node, b"other")
    assert node.keyspace.compression_saving == 0
    check_account(node.keyspace.databases[0])


def test_a_hyperloglog_is_never_compressed(node: LocalServer) -> None:
    client = node.connect()
    client("PFADD", "visitors", "ada")
    client("PFDEBUG", "TODENSE", "visitors")
    client("DEBUG", "RELOAD")
    assert client("STRLEN", "visitors") == 12304
    assert not is_compressed(node, b"visitors")


@pytest.mark.parametrize("edit", EDITS, ids=lambda edit: edit[0])
def test_maxmemory_allows_for_the_expansion(node: LocalServer, edit: tuple[str | int, ...]) -> None:
    client = node.connect()
    client("SET", "page", PAGE)
    client("CONFIG", "SET", "maxmemory", int(node.info("memory")["used_memory"]) + 50_000)
    reply = client(*edit)
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"OOM")
    assert is_compressed(node, b"page")
    assert client("SET", "small", "x") == OK


def test_maxmemory_allows_for_all_expansions_of_a_transaction(node: LocalServer) -> None:
    client = node.connect()
    client("SET", "page", PAGE)
    client("COPY", "page", "page", "DB", 1)
    client("CONFIG", "SET", "maxmemory", int(node.info("memory")["used_memory"]) + 120_000)
    client("MULTI")
    for request in (EDITS[0], ("SELECT", 1), EDITS[0]):
        assert client(*request) == QUEUED
    reply = client("EXEC")
    assert isinstance(reply, Error)
    assert b"OOM" in reply.text


@pytest.mark.parametrize("move", ["RENAME", "RENAMENX", "COPY"])
def test_maxmemory_allows_for_the_expansion_under_a_new_name(node, move):
    client = node.connect()
    client("SET", "old", PAGE)
    client("CONFIG", "SET", "maxmemory", int(node.info("memory")["used_memory"]) + 50_000)
    client("MULTI")
    for request in ((move, "old", "page"), EDITS[0]):
        assert client(*request) == QUEUED
    assert b"OOM" in client("EXEC").text


@pytest.mark.parametrize("operation", ["AND", "OR", "XOR", "ONE", "DIFF", "DIFF1", "ANDOR"])
def test_bitop_expands_few_of_its_sources_at_a_time(node, operation):
    client = node.connect()
    keys = [*range(100), 7, 99, "short"]
    results = []
    for compression in ("no", "yes"):
        client("CONFIG", "SET", "string-compression", compression)
        client("SET", "short", make_noise(70_000))
        for number in range(100):
            value = bytearray(b"\xff" if operation == "AND" else b"\0") * (60_000 + 200 * number)
            for at in range(number % 3, 3000, 97 + number):
                value[at] = number
            client("SET", number, bytes(value))
        tracemalloc.start()
        length = client("BITOP", operation, "result", *keys)
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        results.append((length, client("GET", "result")))
    assert is_compressed(node, b"1")
    assert results[0] == results[1]
    assert peak < 3_000_000


def test_an_array_of_numbers_is_compressed(node):
    draw = Random(1)
    numbers = b"".join(draw.randrange(1 << 16).to_bytes(8, "little") for _ in range(1024))
    node.connect()("SET", "numbers", numbers)
    assert is_compressed(node, b"numbers")


def test_eviction_makes_room_for_the_expansion(node: LocalServer) -> None:
    client = node.connect()
    client("SET", "page", PAGE)
    for number in range(100):
        client("SET", number, make_noise(1000), "EX", 1000)
    limit = int(node.info("memory")["used_memory"]) + 1000
    client("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "volatile-random")
    assert client("SETRANGE", "page", 0, "x") == len(PAGE)
    assert node.keyspace.used_memory <= limit


def test_turning_it_off_affects_only_new_values(node: LocalServer) -> None:
    client = node.connect()
    client("SET", "old", PAGE)
    assert client("CONFIG", "SET", "string-compression", "no") == OK
    client("SET", "new", PAGE)
    client("RENAME", "old", "renamed")
    assert client("GET", "renamed") == PAGE
    assert list_compressed(node) == {"renamed"}


@pytest.mark.parametrize("edit", [*EDITS, ("SET", "page", "x"), ("DEL", "page")])
def test_a_rollback_restores_the_compressed_string(
    node: LocalServer, edit: tuple[str | int, ...]
) -> None:
    client = node.connect()
    client("SET", "page", PAGE)
    before = node.keyspace.used_memory, node.keyspace.compression_saving
    undo = UndoLog(node.keyspace)
    undo.resume()
    client(*edit)
    undo.roll_back()
    assert client("GET", "page") == PAGE
    assert (node.keyspace.used_memory, node.keyspace.compression_saving) == before


async def test_a_restart_needs_no_more_memory(node: LocalServer) -> None:
    client = node.connect()
    fill(client)
    # Short strings take the key table's own way of loading, once the file's header has been read.
    for number in range(1000):
        client("SET", f"short:{number}", make_page(900, number))
    client("SAVE")
    with LocalServer(*OPTIONS) as restarted:
        await restarted.server.load()
        assert restarted.connect()("DEBUG", "DIGEST") == client("DEBUG", "DIGEST")
        assert list_compressed(restarted) == list_compressed(node)
        assert restarted.keyspace.used_memory <= node.keyspace.used_memory


async def test_a_start_without_compression_refuses_data_that_need_it(
    node: LocalServer, folder: Path
) -> None:
    client = node.connect()
    for number in range(200):
        client("SET", number, make_page(10_000, number))
    client("SAVE")
    with LocalServer(*OPTIONS, *OFF, "--maxmemory", "1mb") as restarted:
        restarted.server.log.path = str(folder / "log")
        with pytest.raises(LoadFailed):
            await restarted.server.load()
    assert "do not fit into `maxmemory`" in (folder / "log").read_text()
    for options in (("--maxmemory", "1mb"), (*OFF, "--maxmemory", "3mb")):
        with LocalServer(*OPTIONS, *options) as restarted:
            await restarted.server.load()
            assert restarted.keyspace.count == 200


@pytest.mark.slow
async def test_a_start_without_compression_ends_before_the_host_is_full(node, folder, monkeypatch):
    client, page = node.connect(), make_page(10_000, 0)
    for number in range(300):
        client("SET", number, page)
    client("SAVE")
    monkeypatch.setattr("sentrio.node.persistence.capacity.total_memory", lambda: 2_000_000)
    with LocalServer(*OPTIONS, *OFF) as restarted:
        restarted.server.log.path = str(folder / "log")
        with pytest.raises(LoadFailed):
            await restarted.server.load()
    assert "do not fit into the 2000000 bytes of memory" in (folder / "log").read_text()


@pytest.mark.parametrize("ending", ["kept", "flushed", "deleted", "expired"])
async def test_only_the_data_at_the_end_of_the_log_must_fit(folder: Path, ending: str) -> None:
    deadline = [b"PXAT", b"1"] if ending == "expired" else []
    keys = [b"%d" % number for number in range(200)]
    requests = [[b"SET", key, make_page(10_000, int(key)), *deadline] for key in keys]
    requests += {"flushed": [[b"FLUSHALL"]], "deleted": [[b"DEL", *keys[20:]]]}.get(ending, [])
    (folder / "appendonly.aof").write_bytes(b"".join(map(encode_request, requests)))
    with (
        LocalServer(*OPTIONS, *OFF, "--maxmemory", "1mb", "--appendonly", "yes") as restarted,
        pytest.raises(LoadFailed) if ending == "kept" else nullcontext(),
    ):
        await restarted.server.load()


async def test_data_that_compress_too_little_are_loaded(node: LocalServer) -> None:
    client, draw = node.connect(), Random(0)
    for number in range(200):
        client("SET", number, bytes(draw.choices(range(64), k=10_000)))
    client("SAVE")
    with LocalServer(*OPTIONS, *OFF, "--maxmemory", "1mb") as restarted:
        await restarted.server.load()
        assert restarted.keyspace.count == 200


async def test_data_that_exceed_maxmemory_anyway_are_loaded(node: LocalServer) -> None:
    client = node.connect()
    for number in range(200):
        client("SET", number, make_noise(10_000, number))
    client("SAVE")
    with LocalServer(*OPTIONS, *OFF, "--maxmemory", "1mb") as restarted:
        await restarted.server.load()
        assert restarted.keyspace.count == 200
