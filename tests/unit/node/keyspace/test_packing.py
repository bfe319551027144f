"""Small collections are packed into the key table while no command needs them."""

from __future__ import annotations

import math
import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import cast

import pytest

from sentrio.cluster.member.slot_keys import SlotIndex
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import INDEX_MEMORY, make_table
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.listing import index_keys
from sentrio.node.protocol.slots import key_slot
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.structures.fields import ALL_BUCKETS, make_fields
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.elements import make_elements
from sentrio.node.types.list.value import List
from sentrio.node.types.set.members import HASHTABLE, LISTPACK, make_members
from sentrio.node.types.set.value import Set
from sentrio.node.types.zset.small_scores import make_scores
from sentrio.node.types.zset.value import SortedSet
from tests.plugins.suites import long
from tests.support.clients.wire import Argument, Error, Simple
from tests.support.engine.inprocess import LocalServer, check_account
from tests.support.engine.keyspaces import TYPES

pytestmark = pytest.mark.needs_c

IN_USE = 1024
"""The number of small values of a type that remain objects."""
DEBUG = ("--enable-debug-command", "yes")


def count_objects(db: Database) -> int:
    """Return how many collections are objects in the table."""
    entries = map(db.table.get_entry, db.keys())
    return sum(isinstance(entry.value, Collection) for entry in entries if entry is not None)


@contextmanager
def open_pair(*directives: str) -> Iterator[list[LocalServer]]:
    """Start two servers. The second one packs nothing."""
    with LocalServer(*directives) as packing, LocalServer(*directives) as other:
        for db in other.keyspace.databases:
            db.use_table(make_table())
        yield [packing, other]


@pytest.fixture
def pair(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[LocalServer]]:
    monkeypatch.chdir(tmp_path)
    with open_pair(*DEBUG) as servers:
        yield servers


def draw_request(draw: Random, count: int) -> list[Argument]:
    """Return a command on one of ``count`` keys, most of which are small collections."""
    key = b"key:%d" % draw.randrange(count)
    other = b"key:%d" % draw.randrange(count)
    names = [b"name:%d" % draw.randrange(12) for _ in range(draw.randrange(1, 12))]
    name = names[0]
    size = draw.choice([0, 1, 9, 9, 9, 30, 64, 65, 254, 255, 256, draw.randrange(1000)])
    text = draw.randbytes(size)
    on_hashes: list[list[Argument]] = [
        ["HSET", key, *[word for name in names for word in (name, text)]],
        ["HSET", key, *[word for name in names for word in (name, b"text")]],
        ["HSET", key, name, text],
        ["HINCRBY", key, "n", draw.randrange(100)],
        ["HGETALL", key],
        ["HSCAN", key, 0],
        ["HDEL", key, *names],
        ["HEXPIRE", key, 1000, "FIELDS", 1, name],
        ["HPERSIST", key, "FIELDS", 1, name],
    ]
    numbers = [draw.randrange(-50, 50) for _ in names]
    on_sets: list[list[Argument]] = [
        ["SADD", key, *names],
        ["SADD", key, *numbers],
        ["SADD", key, text],
        ["SREM", key, *names, *numbers],
        ["SMEMBERS", key],
        ["SISMEMBER", key, name],
        ["SINTER", key, other],
        ["SUNIONSTORE", key, key, other],
        ["SDIFFSTORE", key, other, key],
        ["SSCAN", key, 0],
        ["SMOVE", key, other, name],
    ]
    scores: list[Argument] = [draw.randrange(-9, 9), draw.uniform(-9, 9), "inf", 1 << 40]
    score = draw.choice(scores)
    on_sorted_sets: list[list[Argument]] = [
        ["ZADD", key, *[word for name in names for word in (draw.randrange(300), name)]],
        ["ZADD", key, score, name],
        ["ZADD", key, score, text],
        ["ZINCRBY", key, score, name],
        ["ZREM", key, *names],
        ["ZRANGE", key, 0, -1, "WITHSCORES"],
        ["ZRANGEBYSCORE", key, score, "+inf"],
        ["ZSCORE", key, name],
        ["ZPOPMIN", key],
        ["ZINTER", 2, key, other],
        ["ZSCAN", key, 0],
    ]
    end = draw.choice(["LEFT", "RIGHT"])
    on_lists: list[list[Argument]] = [
        ["RPUSH", key, *names],
        ["LPUSH", key, *numbers],
        ["LPUSH", key, *[draw.randrange(-(1 << 20), 1 << 20)] * draw.randrange(1, 140)],
        ["RPUSH", key, text],
        ["LPOP", key],
        ["RPOP", key, 3],
        ["LRANGE", key, draw.randrange(-9, 9), draw.randrange(-9, 9)],
        ["LINSERT", key, "BEFORE", name, text],
        ["LSET", key, draw.randrange(-9, 9), name],
        ["LREM", key, draw.randrange(-2, 3), name],
        ["LTRIM", key, 1, -2],
        ["LPOS", key, name],
        ["LMOVE", key, other, end, "LEFT"],
    ]
    on_keys: list[list[Argument]] = [
        ["SET", key, text],
        ["DEL", key],
        ["RENAME", key, other],
        ["COPY", key, other, "REPLACE"],
        ["EXPIRE", key, 1000],
        ["OBJECT", "ENCODING", key],
        ["MGET", key, other],
        ["DUMP", key],
    ]
    kind = key[-1] % 4  # Most commands find the type that they are for.
    if draw.random() < 0.02:
        kind = draw.randrange(4)
    if draw.random() < 0.2:
        return draw.choice(on_keys)
    return draw.choice([on_hashes, on_sets, on_sorted_sets, on_lists][kind])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, long(1), long(2)])
def test_packed_values_behave_like_others(pair: list[LocalServer], seed: int) -> None:
    draw = Random(seed)
    clients = [server.connect() for server in pair]
    for step in range(20_000):
        request = draw_request(draw, 8000)
        if step % 2000 == 1999:
            request = ["DEBUG", "DIGEST"]
        replies = []
        for client in clients:
            client.send(*request)
            replies.append(client.read())
        assert replies[0] == replies[1], request
    packing, other = [server.keyspace.databases for server in pair]
    for one, two in zip(packing, other, strict=True):
        assert sorted(one.keys()) == sorted(two.keys())
        check_account(one)
    assert sum(map(count_objects, packing)) < sum(map(count_objects, other)) - 100
    digest = clients[1]("DEBUG", "DIGEST")
    assert clients[0]("DEBUG", "RELOAD") == Simple(b"OK")
    assert clients[0]("DEBUG", "DIGEST") == digest
    for server, client in zip(pair, clients, strict=True):
        client("FLUSHALL", "SYNC")
        while not server.keyspace.trash.drain(1000):
            pass
        assert server.keyspace.used_memory == 0
        client.close()


THRESHOLDS = (
    ("--hash-max-listpack-entries", "6", "--hash-max-listpack-value", "9"),
    ("--set-max-intset-entries", "4", "--set-max-listpack-entries", "6"),
    ("--set-max-intset-entries", "6", "--set-max-listpack-entries", "4"),
    ("--set-max-listpack-value", "9", "--zset-max-listpack-entries", "6"),
    ("--zset-max-listpack-value", "9", "--list-max-listpack-size", "6"),
    ("--list-max-listpack-size", "0", "--maxmemory-policy", "allkeys-lfu"),
)
SCORES = [
    *["0", "-0", "7", "-7", "1.5", "-.5", "5.", "00012", "0.1", "123456789012345"],
    *["1234567890.12345", "1234567890123456", "12345678901234567890", "1e3", "+1", "0x10", "inf"],
    *["1e-400", "nan", ".", "-", "-.", "1..2", "1_0"],
]


def draw_creation(draw: Random, key: bytes) -> list[Argument]:
    """Return a command with the first elements of a collection."""
    words: list[Argument] = [draw.randrange(-9, 9), draw.randrange(1 << 40), b"", b"\0", b"01"]
    words += [draw.randbytes(draw.choice([1, 2, 8, 9, 10, 64, 65])) for _ in range(6)]
    if draw.random() < 0.1:
        words += [draw.randbytes(draw.choice([126, 127, 128, 254, 255, 300]))]
    count = draw.choice([1, 2, 3, 4, 5, 6, 7, 8, draw.randrange(1, 200)])
    pick = draw.choices if draw.random() < 0.1 or count > 30 else draw.sample
    elements = pick(words, k=min(count, len(words)))
    elements += [b"%d" % number for number in range(100, 100 + count - len(elements))]
    if draw.random() < 0.2:
        elements = [draw.randrange(10_000) for _ in elements]
    if draw.random() < 0.3:
        return [draw.choice(["RPUSH", "LPUSH"]), key, *elements]
    if draw.random() < 0.3:
        return ["SADD", key, *elements]
    if draw.random() < 0.5:
        return ["HSET", key, *[word for name in elements for word in (name, draw.choice(words))]]
    scores = SCORES if draw.random() < 0.1 else SCORES[:11]
    return ["ZADD", key, *[word for name in elements for word in (draw.choice(scores), name)]]


@pytest.mark.slow
@pytest.mark.long_except("directives0", "directives1", "directives6")
@pytest.mark.parametrize("directives", [(), *THRESHOLDS])
def test_commands_create_equal_values_packed_and_unpacked(directives: tuple[str, ...]) -> None:
    draw = Random(1)
    with open_pair(*directives) as pair:
        clients = [server.connect() for server in pair]
        created = 0
        for number in range(1000):
            key = b"key:%d" % number
            lfu = "allkeys-lfu" in directives
            about = ["OBJECT", "FREQ" if lfu else "IDLETIME", key]
            creation = draw_creation(draw, key)
            for request in (creation, about, ["OBJECT", "ENCODING", key], ["DUMP", key]):
                replies = [client(*request) for client in clients]
                assert replies[0] == replies[1], (creation, request)
                created += request is creation and not isinstance(replies[0], Error)
        assert created > 800
        check_account(pair[0].keyspace.databases[0])


def test_the_elements_of_one_command_are_packed_at_once() -> None:
    with LocalServer() as server:
        client = server.connect()
        db = server.keyspace.databases[0]
        index = SlotIndex()
        index_keys(db, index)
        assert client("HSET", "hash", "a", 1, "b", 2) == 2
        assert client("SADD", "set", "a", "b") == 2
        assert client("ZADD", "sorted", 2, "a", 1.5, "b") == 2
        assert client("RPUSH", "list", "a", "a") == 2
        assert count_objects(db) == 0
        # More elements are likely to follow a single one.
        assert client("HSET", "object", "a", 1) == 1
        assert count_objects(db) == 1
        assert index.keys(key_slot(b"hash"), 9) == [b"hash"]
        assert client("ZRANGE", "sorted", 0, -1) == [b"b", b"a"]
        assert client("HSET", "hash", "a", 3, "c", 4) == 1
        assert client("HGETALL", "hash") == [b"a", b"3", b"b", b"2", b"c", b"4"]


def make_hash(keyspace: Keyspace, number: int) -> Hash:
    return Hash.from_entries(keyspace.limits, [b"number", b"%d" % number, b"other", b"text"])


def fill(keyspace: Keyspace, count: int) -> Database:
    """Return a database with `count` small hashes."""
    db = keyspace.databases[0]
    for number in range(count):
        db.put(b"%d" % number, make_hash(keyspace, number))
        db.changed(b"%d" % number, None, 0, b"")
    return db


def test_only_recently_used_hashes_are_unpacked() -> None:
    db = fill(Keyspace(1, TYPES, Limits()), 3 * IN_USE)
    assert count_objects(db) == IN_USE
    memory = db.memory
    for number in range(100):
        value = db.find(b"%d" % number)
        assert isinstance(value, Hash)
        assert value.get(b"number") == b"%d" % number
        assert db.find(b"%d" % number) is value
    assert count_objects(db) == IN_USE
    assert abs(db.memory - memory) < memory / 100
    check_account(db)


def test_views_stay_valid_and_leave_values_packed() -> None:
    db = fill(Keyspace(1, TYPES, Limits()), 3 * IN_USE)
    memory = db.memory
    held = db.view(b"0")
    fields = cast("Hash", db.view(b"1")).fields
    for number in range(2, 100):
        assert cast("Hash", db.view(b"%d" % number)).get(b"number") == b"%d" % number
        assert db.exists(b"%d" % number)
        assert db.touch(b"%d" % number)
        entry = db.table.get_entry(b"%d" % number)
        assert entry is not None
        assert entry.value is None
    assert (cast("Hash", held).get(b"number"), fields.get(b"number")) == (b"0", b"1")
    assert db.memory == memory


def test_a_hash_that_a_command_holds_remains_the_same() -> None:
    db = fill(Keyspace(1, TYPES, Limits()), 3 * IN_USE)
    held = db.find_for_write(b"0")
    assert isinstance(held, Hash)
    for number in range(1, 3 * IN_USE):
        db.find(b"%d" % number)
    held.set(b"number", b"changed")
    db.changed(b"0", held, 0, b"")
    del held
    for number in range(1, 3 * IN_USE):
        db.find(b"%d" % number)
    assert count_objects(db) == IN_USE
    value = db.find(b"0")
    assert isinstance(value, Hash)
    assert value.get(b"number") == b"changed"
    check_account(db)


def test_indexed_keys_are_packed_into_their_entries() -> None:
    """Packing reallocates an entry, which the index of cluster slots must not prevent."""
    keyspace = Keyspace(1, TYPES, Limits())
    index = SlotIndex()
    index_keys(keyspace.databases[0], index)
    db = fill(keyspace, 3 * IN_USE)
    assert count_objects(db) == IN_USE
    plain = fill(Keyspace(1, TYPES, Limits()), 3 * IN_USE)
    assert db.memory == plain.memory + INDEX_MEMORY * db.count
    assert all(key in index.keys(key_slot(key), 100) for key in list(db.keys()))


def test_a_list_that_does_not_change_keeps_its_account() -> None:
    """Its object may have been that of another list, of another size."""
    with LocalServer() as server:
        client = server.connect()
        for number in range(2 * IN_USE):
            assert client("RPUSH", number, *[b"element"] * (1 + number % 20)) == 1 + number % 20
        for number in range(IN_USE):
            assert client("LREM", number, 0, b"none") == 0
            assert client("LINSERT", number, "BEFORE", b"none", b"other") == -1
            assert client("LSET", number, 20, b"other") == Error(b"ERR index out of range")
        check_account(server.keyspace.databases[0])


def test_a_hash_that_cannot_be_packed_remains() -> None:
    keyspace = Keyspace(1, TYPES, Limits())
    db = keyspace.databases[0]
    large = Hash(keyspace.limits)
    for number in range(100):
        large.set(b"%d" % number, b"text")
    expiring = make_hash(keyspace, 0)
    expiring.set_deadline(b"other", 1 << 40)
    for key, value in ((b"large", large), (b"expiring", expiring)):
        db.put(key, value)
    db.put(b"k" * 500, make_hash(keyspace, 0))
    del large, expiring, value
    fill(keyspace, 2 * IN_USE)
    assert count_objects(db) == IN_USE + 3
    check_account(db)


def pack(value: Collection) -> bytes:
    """Return what a table makes of a small value."""
    db = Keyspace(1, TYPES, Limits()).databases[0]
    copies = [value.copy() for _ in range(IN_USE)]
    db.put(b"packed", value)
    del value
    for number, copy in enumerate(copies):
        db.put(b"%d" % number, copy)
    packed = db.table.take(b"packed", False)
    assert type(packed) is bytes
    return packed


@pytest.mark.parametrize("kind", [Set, List])
def test_integers_are_packed_as_varints(kind: type[Set | List]) -> None:
    sizes = {0: 1, -64: 1, 64: 2, 999_999: 3, (1 << 63) - 1: 10, -(1 << 63): 10}
    words = [b"%d" % number for number in sizes]
    make = Set.from_members if kind is Set else List.from_elements
    packed = pack(make(Limits(), words))
    assert len(packed) == 1 + sum(sizes.values())
    copy = kind(Limits())
    copy.unpack(packed)
    assert sorted(copy) == sorted(words)
    # These are no integers in canonical form, and must keep their bytes.
    for word in (b"01", b"-0", b"+1", b"", b"%d" % (1 << 63)):
        copy = kind(Limits())
        copy.unpack(pack(make(Limits(), [b"1", word])))
        assert sorted(copy) == sorted([b"1", word])


def damage(packed: bytes, draw: Random) -> bytes:
    damaged = bytearray(packed)
    for _ in range(draw.choice([0, 1, 1, 2, 5])):
        damaged[draw.randrange(len(damaged))] = draw.choice([0, 1, 4, 255, draw.randrange(256)])
    return bytes(damaged[: draw.choice([None, None, draw.randrange(len(damaged))])])


def test_damaged_fields_are_refused() -> None:
    draw = random.Random(1)
    words = [word for number in range(20) for word in (b"%d" % number, b"text" * (number % 4))]
    packed = pack(Hash.from_entries(Limits(), words))
    refused = 0
    for _ in range(5_000):
        copy = make_fields()
        try:
            copy.unpack(damage(packed, draw))
        except ValueError:
            refused += 1
            assert len(copy) == 0
            continue
        assert len(copy.names(ALL_BUCKETS)) == len(copy.values(ALL_BUCKETS)) == len(copy)
        for name in copy.names(ALL_BUCKETS):
            copy.delete(name)
            copy.put(name, b"other", False)
    assert 500 < refused < 4_500
    whole = make_fields()
    whole.unpack(packed)
    with pytest.raises(TypeError, match="no elements yet"):
        whole.unpack(packed)


@pytest.mark.parametrize("prefix", [b"", b"member:"])
def test_damaged_members_are_refused(prefix: bytes) -> None:
    draw = random.Random(1)
    members = [prefix + b"%d" % draw.randrange(10**size) for size in range(1, 20)]
    packed = pack(Set.from_members(Limits(), members))
    refused = 0
    for _ in range(5_000):
        copy = make_members()
        copy.encoding = HASHTABLE
        try:
            copy.unpack(damage(packed, draw))
        except ValueError:
            refused += 1
            assert len(copy) == 0
            continue
        copy.encoding = LISTPACK
        assert len(copy.names(ALL_BUCKETS)) == len(copy)
        for name in copy.names(ALL_BUCKETS):
            copy.remove(name)
            copy.add(name)
    assert 500 < refused < 4_500


def test_damaged_scores_are_refused() -> None:
    draw = random.Random(1)
    numbers = [0.0, -1.0, 127.0, 128.0, -128.0, -129.0, 2.0**40, -(2.0**62), 1e300, 0.5, math.inf]
    scores = {b"member:%d" % at: score for at, score in enumerate(numbers)}
    packed = pack(SortedSet.from_scores(Limits(), scores))
    whole = make_scores()
    whole.unpack(packed)
    assert whole.as_dict() == scores
    refused = 0
    for _ in range(5_000):
        copy = make_scores()
        try:
            copy.unpack(damage(packed, draw))
        except ValueError:
            refused += 1
            assert len(copy) == 0
            continue
        entries = copy.entries(0, len(copy))
        assert entries == sorted(entries)
        for score, member in entries:
            copy.move(score, 7.0, member)
        assert copy.count_below(7.0) == 0
    assert 500 < refused < 4_500
    with pytest.raises(TypeError, match="no members must be there"):
        whole.unpack(packed)


@pytest.mark.parametrize("prefix", [b"", b"element:"])
def test_damaged_elements_are_refused(prefix: bytes) -> None:
    draw = random.Random(1)
    elements = [prefix + b"%d" % draw.randrange(10**size) for size in range(1, 20)]
    packed = pack(List.from_elements(Limits(), elements))
    whole = make_elements()
    whole.unpack(packed)
    assert whole.node_values(0) == elements
    refused = 0
    for _ in range(5_000):
        copy = make_elements()
        try:
            copy.unpack(damage(packed, draw))
        except ValueError:
            refused += 1
            assert len(copy) == 0
            continue
        count = len(copy)
        assert len(copy.node_values(0)) == len(copy.range(0, count)) == count
        assert len([copy.pop_right(-2) for _ in range(count)]) == count
        assert copy.listpack_size == make_elements().listpack_size
    assert 500 < refused < 4_500
    with pytest.raises(TypeError, match="no elements yet"):
        whole.unpack(packed)
