"""RDB files and payloads: our node and the real server read the same data from each other's."""

from __future__ import annotations

import random
import subprocess
from collections.abc import Iterator

import pytest

from sentrio.node.rdb.format import RdbError
from sentrio.node.rdb.payload import dump, load, serialized_size
from sentrio.node.rdb.reader import RdbReader, RdbRecord
from sentrio.node.rdb.writer import RdbWriter
from sentrio.node.structures.collection import Collection, Limits, Value
from sentrio.node.structures.digest import dataset_digest
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.zset.value import SortedSet
from sentrio.testing import ServerProcess, scale_timeout
from tests.conftest import require_oracle, require_program
from tests.differential.families.dumps import REAL, signed
from tests.support.clients.wire import OK, Client, Simple
from tests.support.engine.keyspaces import CODECS, TYPES
from tests.support.samples.rdb_files import EDGES, SELECT_0, entry, file, old_values

DEADLINE = 4_000_000_000_000
NEWEST_THERE = 19
"""The newest type of value that Redis 7.0 knows."""
Data = dict[bytes, Value]


# --- data ----------------------------------------------------------------------------------------


def elements(rng: random.Random, count: int, size: int) -> list[bytes]:
    """Return distinct texts of up to ``size`` bytes, some of them numbers, some compressible."""
    found = dict.fromkeys(EDGES[:30] if count > 30 else ())
    while len(found) < count:
        kind = rng.randrange(4)
        if kind == 0:
            found[b"%d" % rng.randint(-(1 << rng.randint(1, 62)), 1 << rng.randint(1, 62))] = None
        elif kind == 1:
            found[rng.randbytes(rng.randint(0, size))] = None
        else:
            found[bytes(rng.choice(b"abcdef 0123") for _ in range(rng.randint(1, size)))] = None
    return list(found)


SCORES = (0.0, 1.0, -2.5, 1e300, 5e-324, 0.1, 3e17, float(1 << 62), float("inf"), float("-inf"))


def collections(rng: random.Random, texts: list[bytes]) -> list[tuple[bytes, Collection]]:
    """Return one collection of each type that holds these texts."""
    limits = Limits()
    items, fields, members, scores = List(limits), Hash(limits), Set(limits), SortedSet(limits)
    items.extend_right(texts)
    for text in texts:
        fields.set(text, rng.choice(texts))
        members.add(text)
        scores.add(text, rng.choice(SCORES))
    return [(b"list", items), (b"hash", fields), (b"set", members), (b"zset", scores)]


def make_data(seed: int) -> Data:
    """Return values on both sides of every threshold."""
    rng = random.Random(seed)
    data: Data = {b"string:%d" % number: text for number, text in enumerate(EDGES)}
    data[b"string:long"] = b"0123456789abcdef" * 70_000
    data[b"string:noise"] = rng.randbytes(100_000)
    data[b"string:edited"] = bytearray(b"12345")
    data[b"12345"] = b"key that is a number"
    for count, size in [(1, 10), (127, 20), (128, 64), (129, 64), (512, 30), (513, 5), (20, 65)]:
        for name, value in collections(rng, elements(rng, count, size)):
            data[b"%b:%d:%d" % (name, count, size)] = value
    for name, value in collections(rng, elements(rng, 40, 9000)):
        data[name + b":large"] = value
    for count, bits in [(1, 5), (512, 15), (511, 31), (512, 63), (513, 15)]:
        numbers = Set(Limits())
        while len(numbers) < count:
            numbers.add(b"%d" % rng.randint(-(1 << bits), (1 << bits) - 1))
        data[b"set:numbers:%d:%d" % (count, bits)] = numbers
    return data


def digest(data: Data, volatile: frozenset[bytes] = frozenset()) -> Simple:
    digests = [TYPES.key_digest(key, value, key in volatile) for key, value in data.items()]
    return Simple(dataset_digest([(0, digests)]).hex().encode())


def write(data: Data, compress: bool) -> bytes:
    parts: list[bytes] = []
    writer = RdbWriter(CODECS, parts.append, compress, True)
    writer.begin({b"redis-ver": b"7.2.4", b"redis-bits": b"64", b"ctime": b"1700000000"})
    writer.select(0, len(data), 1)
    for number, (key, value) in enumerate(data.items()):
        deadline = DEADLINE if key == b"string:0" else None
        writer.entry(key, value, deadline, number if number % 2 else None, None)
    writer.end()
    return b"".join(parts)


def read(content: bytes, step: int) -> list[RdbRecord]:
    reader = RdbReader(CODECS, Limits())
    records = [
        record
        for at in range(0, len(content), step)
        for record in reader.feed(content[at : at + step])
    ]
    assert reader.finished
    assert not reader.rest
    return records


def check_file(server: ServerProcess) -> None:
    """Check that `redis-check-rdb` accepts the file of a server."""
    program = require_program("redis-check-rdb")
    path = server.folder / "dump.rdb"
    run = subprocess.run(
        [program, path], capture_output=True, text=True, check=False, timeout=scale_timeout(60)
    )
    assert run.returncode == 0, run.stdout
    assert "RDB looks OK" in run.stdout


@pytest.fixture
def oracle() -> Iterator[ServerProcess]:
    """A real server that was not started yet, so that files can be put into its folder."""
    server = ServerProcess(require_oracle(), "--enable-debug-command", "yes", name="oracle")
    yield server
    server.stop()


# --- files ---------------------------------------------------------------------------------------


@pytest.mark.long_except("plain")
@pytest.mark.parametrize("compress", [True, False], ids=["compressed", "plain"])
def test_both_ways(oracle: ServerProcess, compress: bool) -> None:
    """The oracle loads our file, and we load the file that it then saves, with the same data."""
    data = make_data(1 + compress)
    (oracle.folder / "dump.rdb").write_bytes(write(data, compress))
    check_file(oracle)
    oracle.start()
    volatile = frozenset((b"string:0",))
    with Client(oracle) as client:
        assert client("DBSIZE") == len(data)
        assert client("DEBUG", "DIGEST") == digest(data, volatile)
        assert client("PEXPIRETIME", "string:0") == DEADLINE
        assert client("OBJECT", "IDLETIME", "string:3") in (3, 4, 5, 6)
        assert client("CONFIG", "SET", "rdbcompression", "yes" if compress else "no") == OK
        compare_payloads(client, data, compress)
        assert client("SAVE") == OK
    content = (oracle.folder / "dump.rdb").read_bytes()
    for step in (1 << 30, 5000):
        records = {record.key: record for record in read(content, step)}
        values = {key: record.value for key, record in records.items()}
        assert digest(values, volatile) == digest(data, volatile)
        assert records[b"string:0"].deadline == DEADLINE
        for key, value in data.items():
            other = values[key]
            if isinstance(value, Collection):
                assert isinstance(other, Collection)
                assert other.encoding() == value.encoding(), key


def compare_payloads(client: Client, data: Data, compress: bool) -> None:
    """Check that DUMP returns the payloads that we produce, apart from the order of hash tables."""
    for key, value in data.items():
        payload = client("DUMP", key)
        assert isinstance(payload, bytes)
        ours = dump(CODECS, value, compress)
        told = client("DEBUG", "OBJECT", key)
        assert isinstance(told, Simple)
        assert b" serializedlength:%d " % serialized_size(CODECS, value, compress) in told.text
        assert ours[0] == payload[0]
        assert len(ours) == len(payload)
        if not (isinstance(value, Collection) and value.encoding() == "hashtable"):
            if not (isinstance(value, Set) and value.encoding() == "listpack"):
                assert ours == payload, key


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu"])
def test_expiry_and_eviction_data_of_keys_match_redis(oracle: ServerProcess, policy: str) -> None:
    oracle.directives += ["--maxmemory-policy", policy]
    oracle.start()
    with Client(oracle) as client:
        client("SET", "k", "v", "PXAT", DEADLINE)
        client("SELECT", 3)
        client("SET", "other", "1")
        assert client("SAVE") == OK
    reader = RdbReader(CODECS, Limits())
    records = reader.feed((oracle.folder / "dump.rdb").read_bytes())
    assert reader.finished
    assert reader.version == 10
    assert reader.aux[b"redis-ver"].startswith(b"7.0.")
    first, second = records
    assert (first.db, first.key, first.value, first.deadline) == (0, b"k", b"v", DEADLINE)
    assert (second.db, second.key, second.value, second.deadline) == (3, b"other", b"1", None)
    if policy == "allkeys-lru":
        assert first.idle in range(10)
        assert first.freq is None
    else:
        assert first.freq in range(4, 8)
        assert first.idle is None


@pytest.mark.parametrize("version", [5, 6, 9])
def test_old_encodings(oracle: ServerProcess, version: int) -> None:
    """Encodings that are no longer written have the same meaning for both servers."""
    content = file(version, SELECT_0, *[entry(kind, key, body) for key, kind, body in old_values()])
    (oracle.folder / "dump.rdb").write_bytes(content)
    check_file(oracle)
    oracle.start()
    values = {record.key: record.value for record in read(content, 100)}
    with Client(oracle) as client:
        assert client("DBSIZE") == len(values)
        assert client("DEBUG", "DIGEST") == digest(values)


def test_functions_are_kept(oracle: ServerProcess) -> None:
    oracle.start()
    code = b"#!lua name=lib\nredis.register_function('f', function() return 1 end)"
    with Client(oracle) as client:
        assert client("FUNCTION", "LOAD", code) == b"lib"
        assert client("SAVE") == OK
    reader = RdbReader(CODECS, Limits())
    assert reader.feed((oracle.folder / "dump.rdb").read_bytes()) == []
    assert reader.functions == [code]
    parts: list[bytes] = []
    writer = RdbWriter(CODECS, parts.append, True, True)
    writer.begin({})
    writer.function(code)
    writer.end()
    (oracle.folder / "dump.rdb").write_bytes(b"".join(parts))
    check_file(oracle)
    oracle.stop()


def test_streams(oracle: ServerProcess) -> None:
    """Streams with all that consumer groups have are written as they were read."""
    oracle.directives += ["--stream-node-max-entries", "3"]
    oracle.start()
    with Client(oracle) as client:
        for number in range(1, 100):
            client("XADD", "log", number, "field", number * 1000, *["g", "text"] * (number % 3))
        for group, start in (("one", 0), ("two", "$"), ("three", 50)):
            client("XGROUP", "CREATE", "log", group, start)
        for consumer in ("a", "b"):
            client("XREADGROUP", "GROUP", "one", consumer, "COUNT", 30, "STREAMS", "log", ">")
        client("XACK", "log", "one", 2, 5, 40)
        client("XDEL", "log", 3, 7, 8, 9, 99)
        client("XTRIM", "log", "MAXLEN", 90)
        client("XGROUP", "CREATE", "empty", "g", 0, "MKSTREAM")
        told = client("XINFO", "STREAM", "log", "FULL")
        assert client("SAVE") == OK
    content = (oracle.folder / "dump.rdb").read_bytes()
    data = {record.key: record.value for record in read(content, 1 << 30)}
    assert len(data) == 2
    assert digest({record.key: record.value for record in read(content, 7)}) == digest(data)
    with Client(oracle) as client:
        compare_payloads(client, data, True)
        (oracle.folder / "dump.rdb").write_bytes(write(data, False))
        check_file(oracle)
        assert client("DEBUG", "RELOAD", "NOSAVE") == OK
        assert client("DEBUG", "DIGEST") == digest(data)
        assert client("XINFO", "STREAM", "log", "FULL") == told


@pytest.mark.long
def test_damaged_payloads(oracle: ServerProcess) -> None:
    """We refuse the payloads that the oracle's deep inspection refuses.

    Payloads that both accept contain the same value.
    """
    oracle.directives += ["--sanitize-dump-payload", "yes"]
    oracle.start()
    rng = random.Random(4)
    limits = Limits()
    taken = refused = 0
    with Client(oracle) as client:
        for payload in REAL.values():
            for _ in range(400):
                body = bytearray(payload[:-10])
                for _ in range(rng.randint(1, 2)):
                    body[rng.randrange(len(body))] = rng.choice((rng.randrange(256), 0, 1, 255))
                if body[0] > NEWEST_THERE:
                    continue
                damaged = signed(bytes(body))
                try:
                    value: Value | None = load(CODECS, damaged, limits)
                except RdbError:
                    value = None
                reply = client("RESTORE", "k", 0, damaged, "REPLACE")
                if value is None:
                    refused += 1
                    continue
                assert reply == OK, damaged
                taken += 1
                assert client("DEBUG", "DIGEST-VALUE", "k") == [
                    Simple(TYPES.value_digest(value).hex().encode())
                ], damaged
    assert taken > 100
    assert refused > 1000
