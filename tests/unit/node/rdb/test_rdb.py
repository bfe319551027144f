"""RDB files: they can be read again, in chunks of any size, and damaged files are refused."""

from __future__ import annotations

import struct
import tracemalloc

import pytest
from crcmod import mkCrcFun
from hypothesis import given, settings
from hypothesis import strategies as st

from sentrio.node.rdb.crc64 import POLYNOMIAL, crc64
from sentrio.node.rdb.format import (
    DEFAULT_VERSION,
    VALKEY_VERSION,
    RdbError,
    encode_length,
    module_name,
)
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.rdb.output import encode_string
from sentrio.node.rdb.packed import encode_listpack
from sentrio.node.rdb.reader import RdbReader, RdbRecord
from sentrio.node.rdb.writer import BUFFER_BYTES, RdbWriter
from sentrio.node.structures.collection import Collection, Limits, Value
from sentrio.node.types.hash.value import MAX_DEADLINE_MS, Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.stream.value import Stream
from sentrio.node.types.zset.value import SortedSet
from tests.support.engine.keyspaces import CODECS, TYPES, encode_value
from tests.support.samples.rdb_files import (
    EDGES,
    SELECT_0,
    entry,
    file,
    length,
    old_values,
    string,
    ziplist,
)
from tests.support.samples.search_records import auxiliary, module_key
from tests.unit.node.persistence.drawn import LIMITS, texts, values


def read(data: bytes, step: int = 1 << 30, limits: Limits = LIMITS) -> list[RdbRecord]:
    """Return all keys of a complete file that is read in chunks of ``step`` bytes."""
    reader = RdbReader(CODECS, limits)
    records = [
        record for at in range(0, len(data), step) for record in reader.feed(data[at : at + step])
    ]
    assert reader.finished
    assert reader.offset == len(data)
    return records


def write(
    entries: list[tuple[bytes, Value]],
    compress: bool = True,
    checksum: bool = True,
    version: int = DEFAULT_VERSION,
) -> bytes:
    """Return a file with these keys."""
    parts: list[bytes] = []
    writer = RdbWriter(CODECS, parts.append, compress, checksum)
    writer.begin({b"redis-ver": b"7.2.4"}, version)
    writer.select(0, len(entries), 0)
    for key, value in entries:
        writer.entry(key, value, None, None, None)
    writer.end()
    data = b"".join(parts)
    assert writer.size == len(data)
    return data


def form(value: Value) -> str:
    return value.encoding() if isinstance(value, Collection) else "string"


# --- round trips ---------------------------------------------------------------------------------


@given(
    drawn=st.dictionaries(texts, values, max_size=6),
    compress=st.booleans(),
    step=st.integers(1, 99),
)
def test_round_trip(drawn: dict[bytes, Value], compress: bool, step: int) -> None:
    records = read(write(list(drawn.items()), compress), step)
    assert [record.key for record in records] == list(drawn)
    for record in records:
        value = drawn[record.key]
        assert TYPES.value_digest(record.value) == TYPES.value_digest(value)
        if form(value) != "quicklist":
            assert form(record.value) == form(value)
        if isinstance(value, Stream) and isinstance(record.value, Stream):
            assert record.value.get_producers().iids == value.get_producers().iids
            assert record.value.memory == value.memory


def test_key_metadata_is_written_and_read_back() -> None:
    parts: list[bytes] = []
    writer = RdbWriter(CODECS, parts.append, True, True)
    writer.begin({b"redis-ver": b"7.2.4", b"redis-bits": b"64"})
    writer.function(b"#!lua name=lib\n")
    writer.select(0, 3, 1)
    writer.entry(b"a", b"1", 1_700_000_000_000, None, None)
    writer.entry(b"b", b"2", None, 1_000_000, None)
    writer.entry(b"c", b"3", None, None, 255)
    writer.select(300, 1, 0)
    writer.entry(b"d", b"4", None, None, None)
    writer.end()
    reader = RdbReader(CODECS, LIMITS)
    found = [
        (record.db, record.key, record.value, record.deadline, record.idle, record.freq)
        for record in reader.feed(b"".join(parts))
    ]
    assert found == [
        (0, b"a", b"1", 1_700_000_000_000, None, None),
        (0, b"b", b"2", None, 1_000_000, None),
        (0, b"c", b"3", None, None, 255),
        (300, b"d", b"4", None, None, None),
    ]
    assert reader.aux == {b"redis-ver": b"7.2.4", b"redis-bits": b"64"}
    assert reader.functions == [b"#!lua name=lib\n"]
    assert reader.version == 10


@pytest.mark.slow
def test_large_values_come_in_chunks() -> None:
    limits = Limits()
    members = [b"member:%d" % number for number in range(5000)]
    large: list[tuple[bytes, Value]] = [(b"string", bytes(range(256)) * 2000)]
    elements, pairs = List(limits), Hash(limits)
    elements.extend_right(members)
    for member in members:
        pairs.set(member, member * 3)
    large += [(b"list", elements), (b"hash", pairs)]
    large.append((b"set", Set.from_members(limits, members)))
    scores = {member: number / 7 for number, member in enumerate(members)}
    large.append((b"zset", SortedSet.from_scores(limits, dict(scores.items()))))
    data = write(large, compress=False)
    for step in (1000, 4096, 1 << 20):
        for record, (key, value) in zip(read(data, step, limits), large, strict=True):
            assert record.key == key
            assert form(record.value) == form(value)
            assert TYPES.value_digest(record.value) == TYPES.value_digest(value)


def test_reader_buffers_only_an_incomplete_record() -> None:
    data = write([(b"%d" % number, b"value") for number in range(20_000)])
    reader = RdbReader(CODECS, LIMITS)
    most = 0
    for at in range(0, len(data), 1000):
        reader.feed(data[at : at + 1000])
        most = max(most, reader.buffered)
    assert most < 20


def test_writes_are_of_moderate_size() -> None:
    sizes: list[int] = []
    writer = RdbWriter(CODECS, lambda part: sizes.append(len(part)), True, True)
    writer.begin({})
    writer.select(0, 1, 0)
    large = Set.from_members(Limits(), [b"member:%d" % number for number in range(50_000)])
    writer.entry(b"set", large, None, None, None)
    writer.end()
    assert max(sizes) < 2 * BUFFER_BYTES
    assert sum(sizes) == writer.size


@pytest.mark.parametrize("number", [0, 63, 64, 16383, 16384, (1 << 32) - 1, 1 << 32, (1 << 64) - 1])
def test_lengths(number: int) -> None:
    assert encode_length(number) == length(number)


@pytest.mark.parametrize(
    ("text", "written"),
    [
        (b"0", b"\xc0\x00"),
        (b"-128", b"\xc0\x80"),
        (b"128", b"\xc1\x80\x00"),
        (b"-32769", b"\xc2\xff\x7f\xff\xff"),
        (b"2147483647", b"\xc2\xff\xff\xff\x7f"),
        (b"2147483648", b"\x0a2147483648"),
        (b"007", b"\x03007"),
        (b"-0", b"\x02-0"),
        (b"a" * 20, b"\x14" + b"a" * 20),
        (b"a" * 21, b"\xc3\x06\x15\x01aa\xe0\x0a\x00"),
    ],
)
def test_strings(text: bytes, written: bytes) -> None:
    assert encode_string(text, True) == written


# --- what other versions have written ------------------------------------------------------------


def old_file(version: int) -> bytes:
    return file(version, SELECT_0, *[entry(kind, key, body) for key, kind, body in old_values()])


@pytest.mark.parametrize("version", [1, 4, 5, 9, 12])
def test_old_encodings(version: int) -> None:
    found = {record.key: record.value for record in read(old_file(version), 7)}
    assert set(found) == {key for key, _, _ in old_values()}
    for name in (b"list", b"list:ziplist", b"list:old-ziplist"):
        value = found[name]
        assert isinstance(value, List)
        assert list(value) == list(EDGES)
    members = found[b"set"]
    assert isinstance(members, Set)
    assert set(members) == set(EDGES)
    for name in (b"hash", b"hash:ziplist"):
        fields = found[name]
        assert isinstance(fields, Hash)
        assert dict(fields.items()) == dict(zip(EDGES, reversed(EDGES), strict=True))
    old = found[b"zset"]
    assert isinstance(old, SortedSet)
    assert dict(old.items())[b"minf"] == float("inf")
    spare = found[b"zipmap:spare"]
    assert isinstance(spare, Hash)
    assert dict(spare.items()) == {b"a": b"1", b"b": b"x" * 260}


def test_times_and_clocks() -> None:
    data = file(
        12,
        *[b"\xfa" + string(b"redis-ver") + string(b"7.4.0"), SELECT_0, b"\xfb\x05\x01"],
        b"\xf4\x41\x00\x02\x01",  # the sizes of a slot, 7.4
        b"\xfd" + struct.pack("<i", 1_700_000_000) + entry(0, b"seconds", b"\x01a"),
        b"\xfc" + struct.pack("<q", 1_700_000_000_123) + entry(0, b"ms", b"\x01a"),
        b"\xfc" + struct.pack("<q", -1) + entry(0, b"never", b"\x01a"),
        b"\xf8\x41\x00" + entry(0, b"idle", b"\x01a"),
        b"\xf9\x07" + entry(0, b"freq", b"\x01a"),
        entry(0, b"none", b"\x01a"),
    )
    found = [(record.key, record.deadline, record.idle, record.freq) for record in read(data, 1)]
    assert found == [
        (b"seconds", 1_700_000_000_000, None, None),
        (b"ms", 1_700_000_000_123, None, None),
        (b"never", None, None, None),
        (b"idle", None, 256, None),
        (b"freq", None, None, 7),
        (b"none", None, None, None),
    ]


def listpack(*entries: bytes) -> bytes:
    body = b"".join(bytes([0x80 | len(text)]) + text + bytes([len(text) + 1]) for text in entries)
    return struct.pack("<IH", len(body) + 7, len(entries)) + body + b"\xff"


def test_newer_encodings() -> None:
    data = file(
        12,
        entry(20, b"set", string(listpack(b"a", b"b"))),
        entry(
            18, b"list", length(2) + b"\x01" + string(b"plain") + b"\x02" + string(listpack(b"p"))
        ),
        entry(24, b"meta", bytes(8) + b"\x01\x00" + string(b"f") + string(b"v")),
        entry(25, b"ex", bytes(8) + string(listpack(b"f", b"v", b"0"))),
        entry(22, b"early meta", b"\x01\x00" + string(b"f") + string(b"v")),
        entry(23, b"early ex", string(listpack(b"f", b"v", b"0"))),
    )
    found = {record.key: record.value for record in read(data, 1)}
    members, items = found.pop(b"set"), found.pop(b"list")
    assert isinstance(members, Set)
    assert members.encoding() == "listpack"
    assert isinstance(items, List)
    assert list(items) == [b"plain", b"p"]
    assert items.encoding() == "quicklist"
    for fields in found.values():
        assert isinstance(fields, Hash)
        assert dict(fields.items()) == {b"f": b"v"}


def test_valkeys_form() -> None:
    value = Hash(LIMITS)
    for field, deadline in ((b"a", 0), (b"b", 5), (b"c", MAX_DEADLINE_MS), (b"d", 0)):
        value.set(field, b"1")
        if deadline:
            value.set_deadline(field, deadline)
    data = write([(b"k", value), (b"text", b"1")], version=VALKEY_VERSION)
    assert data.startswith(b"VALKEY080")
    first, second = read(data, 3)
    assert TYPES.value_digest(first.value) == TYPES.value_digest(value)
    assert second.value == b"1"
    # Valkey permits later times.
    data = data.replace(MAX_DEADLINE_MS.to_bytes(8, "little"), (1 << 62).to_bytes(8, "little"))
    assert TYPES.value_digest(read(data[:-8] + bytes(8))[0].value) == TYPES.value_digest(value)


LETTERS = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"


def test_values_of_unknown_modules_are_refused_by_name() -> None:
    """Redis refuses them as well if the module is not loaded."""
    number = 0
    for letter in b"graphdata":
        number = number << 6 | LETTERS.index(letter)
    number = number << 10 | 3
    name = module_name(number)
    assert name == "graphdata"
    value = file(9, entry(7, b"k", length(number) + b"\x00"))
    with pytest.raises(RdbError, match=f"module data I can't load: .* '{name}', .* key b'k'"):
        read(value, 1)


def test_data_of_unknown_modules_are_collected_or_skipped_byte_by_byte() -> None:
    fields = b"\x01\x07" + b"\x03\0\0\xc0\x3f" + b"\x05\xc0\x2a"  # signed, float, string
    record = auxiliary("graphdata", 3, [0.25])[:-1] + fields + b"\0"
    data = file(9, record, module_key(b"graph", "graphdata", fields), entry(0, b"k", b"\x01v"))
    reader = RdbReader(CODECS, LIMITS)
    reader.omissions = Omissions()
    assert [each.key for byte in data for each in reader.feed(bytes([byte]))] == [b"k"]
    (saved,) = reader.module_records
    assert (saved.name, saved.version, saved.fields) == ("graphdata", 3, [0.25, 7, 1.5, b"42"])
    assert reader.omissions.describe() == ['1 key of the type graphdata: "graph"']
    with pytest.raises(RdbError, match=r"Unknown field tag 6 .* 'graphdata'"):
        read(file(9, record[:-1] + b"\x06"), 1)


def test_empty_collections_are_left_out_and_counted() -> None:
    empty = [entry(kind, b"e", b"\x00") for kind in (1, 2, 3, 4, 5, 14, 18)]
    empty += [entry(kind, b"e", string(ziplist([]))) for kind in (10, 12, 13)]
    empty += [entry(kind, b"e", string(listpack())) for kind in (16, 17, 20)]
    with_time = b"\xfc" + struct.pack("<q", 5)
    data = file(11, *[with_time + record for record in empty], entry(0, b"k", b"\x01v"))
    reader = RdbReader(CODECS, LIMITS)
    records = reader.feed(data)
    assert [(record.key, record.deadline) for record in records] == [(b"k", None)]
    assert reader.empty_keys == len(empty)


def test_encodings_follow_the_limits_at_loading() -> None:
    limits = Limits()
    limits.set_max_intset_entries = 2
    limits.zset_max_listpack_entries = 2
    limits.hash_max_listpack_entries = 2
    limits.list_max_listpack_size = 2
    three = listpack(b"a", b"1", b"b", b"2", b"c", b"3")
    data = file(
        11,
        entry(11, b"set", string(struct.pack("<IIhhh", 2, 3, 1, 2, 3))),
        entry(16, b"hash", string(three)),
        entry(17, b"zset", string(three)),
        entry(18, b"list", b"\x01\x02" + string(three)),
    )
    found = [form(record.value) for record in read(data, 1 << 20, limits)]
    assert found == ["hashtable", "hashtable", "skiplist", "quicklist"]
    assert [form(record.value) for record in read(data, 1 << 20, Limits())] == [
        *("intset", "listpack", "listpack", "listpack")
    ]


def test_deleted_entries_after_the_last_id_of_a_stream() -> None:
    """Redis keeps them in their node when XSETID lowers the ID."""
    node = stream_node(b"1 1 1 f 0 2 0 0 v 4 3 5 0 v 4")
    value = read_twice(entry(15, b"k", node + b"\x01\x00\x01\x00"))
    value.add(2, [b"f", b"v"])
    assert [found.id for found in value.read(2, 2)] == [2]


@pytest.mark.parametrize("fields", [b"\xc0\x01\x02", b"\xf1\x01\x00\x03"])
def test_stream_field_count_may_use_a_longer_encoding(fields: bytes) -> None:
    usual = encode_listpack(b"1 0 1 f 0 2 0 0 v 4".split())
    rest = usual[4:10] + fields + usual[12:]
    node = string(bytes(15) + b"\x01") + string(struct.pack("<I", 4 + len(rest)) + rest)
    value = read_twice(entry(15, b"k", b"\x01" + node + b"\x01\x00\x01\x00"))
    assert [found.words for found in value.read(0, 1)] == [[b"f", b"v"]]


@pytest.mark.parametrize(("size", "backward"), [(16378, b"\x7f\xff"), (2097146, b"\x7f\xff\xff")])
def test_shorter_backward_lengths_of_newer_servers(size: int, backward: bytes) -> None:
    """Redis 8.8 and Valkey 9.1 write them with one byte less than older servers."""
    text = b"x" * size
    usual = encode_listpack([*b"2 0 1 f 0 2 0 0".split(), text, *b"4 2 0 1 v 4".split()])
    rest = usual[4:].replace(b"x\x00" + b"\xff" * len(backward), b"x" + backward)
    assert len(rest) == len(usual) - 5
    node = string(bytes(15) + b"\x01") + string(struct.pack("<I", 4 + len(rest)) + rest)
    value = read_twice(entry(15, b"k", b"\x01" + node + b"\x02\x00\x02\x00"))
    assert [found.words[1] for found in value.read(0, 2)] == [text, b"v"]
    assert [found.words[1] for found in value.read_reverse(0, 2)] == [b"v", text]


def read_twice(record: bytes) -> Stream:
    """Return the stream in a record, after it was read, written and read again."""
    (first,) = read(file(14, SELECT_0, record))
    (second,) = read(write([(first.key, first.value)]))
    assert TYPES.value_digest(second.value) == TYPES.value_digest(first.value)
    assert isinstance(second.value, Stream)
    return second.value


# --- what is refused -----------------------------------------------------------------------------


def stream_node(words: bytes) -> bytes:
    """Return a stream's number of nodes, and one node with these entries of a listpack."""
    return b"\x01" + string(bytes(15) + b"\x01") + string(encode_listpack(words.split()))


REFUSED = [
    (entry(15, b"k", b"\x01\x01a"), 11, "not the size of a stream ID, in the value of key b'k'"),
    *[
        (entry(15, b"k", stream_node(words) + bytes(4)), 11, fault)
        for words, fault in (
            (b"1", "without a head"),
            (b"1 0 1 f 0", "wrong number of"),
            (b"1 0 1 f 1 2 0 0 v 4", "without the end"),
            (b"1 0 1 f 0 2 0 0 v 5", "wrong number of items"),
            (b"1 0 1 f 0 4 0 0 v 4", "unknown flags"),
            (b"1 0 1 f 0 0 0 0 9 f v 4", "wrong number of fields"),
            (b"1 0 1 f 0 0 0 0 4611686018427387904 f v 4", "wrong number of fields"),
            (b"1 0 1 f 0 0 0 0 9223372036854775807 f v 4", "wrong number of fields"),
            (b"2 0 1 f 0 0 0 0 0 4 2 0 1 v 4", "wrong number of fields"),
            (b"2 0 0 0 2 0 0 3 0 0 1 1 f v 6", "wrong number of fields"),
            (b"2 0 1 f 0 2 0 0 v 4", "wrong number of entries"),
            (b"2 0 1 f 0 2 1 0 v 4 2 0 0 v 4", "ascending order"),
            (b"1 0 1 f 0 2 x 0 v 4", "text instead of an integer"),
        )
    ],
    (entry(7, b"k", length(1 << 63)), 11, "no matching module type"),
    (entry(6, b"k", b""), 11, "Unknown RDB encoding type 6"),
    (entry(8, b"k", b""), 11, "Unknown RDB encoding type 8"),
    (entry(24, b"k", b"\xff" * 7 + b"\x7f\x01\x05\x01f\x01v"), 12, "invalid expiry"),
    (entry(25, b"k", bytes(8) + string(listpack(b"f", b"v", b"-5"))), 12, "invalid expiry"),
    (entry(2, b"k", b"\x02\x01a\x01a"), 11, "Duplicate set members"),
    (entry(4, b"k", b"\x02\x01a\x01b\x01a\x01b"), 11, "Duplicate hash fields"),
    (entry(5, b"k", b"\x02\x01a" + bytes(8) + b"\x01a" + bytes(8)), 11, "Duplicate zset members"),
    (entry(16, b"k", string(listpack(b"a", b"b", b"a", b"c"))), 11, "Duplicate hash fields"),
    (entry(20, b"k", string(listpack(b"a", b"a"))), 11, "Duplicate set members"),
    (entry(17, b"k", string(listpack(b"a", b"1", b"a", b"2"))), 11, "Duplicate zset members"),
    (entry(16, b"k", string(listpack(b"a"))), 11, "field without a value"),
    (entry(17, b"k", string(listpack(b"a", b"nan"))), 11, "NAN"),
    (entry(17, b"k", string(listpack(b"a", b"x"))), 11, "could not convert"),
    (entry(3, b"k", b"\x01\x01a\xfd"), 11, "NAN"),
    (entry(5, b"k", b"\x01\x01a" + struct.pack("<d", float("nan"))), 11, "NAN"),
    (entry(18, b"k", b"\x01\x03\x01a"), 11, "quicklist node type 3"),
    (entry(18, b"k", b"\x01\x01\x00"), 11, "Empty quicklist node"),
    (entry(0, b"k", b"\xc4"), 11, "Unknown string encoding 4"),
    (entry(0, b"k", b"\xc3\x01\x80\xff\xff\xff\xffx"), 11, "Invalid LZF"),
    (entry(0, b"k", b"\x82"), 11, "Unknown length encoding 130"),
    (b"\xf6", 10, "Pre-release function format"),
    (b"\xf3", 10, "Unknown RDB encoding type 243"),
]


@pytest.mark.parametrize(("record", "version", "message"), REFUSED)
def test_invalid_record_is_rejected(record: bytes, version: int, message: str) -> None:
    data = file(version, SELECT_0, record)
    for step in (1, len(data)):
        with pytest.raises(RdbError, match=message) as caught:
            read(data, step)
        assert 9 < caught.value.offset <= len(data)
        assert str(caught.value.offset) in str(caught.value)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"RUBIS0010" + bytes(20), "Wrong signature"),
        (b"VALKEY016" + bytes(20), "Can't handle RDB format version 16"),
        (b"REDIS0000" + bytes(20), "Can't handle RDB format version 0"),
        (b"REDISabcd" + bytes(20), "Can't handle RDB format version"),
    ],
)
def test_foreign_files(data: bytes, message: str) -> None:
    with pytest.raises(RdbError, match=message) as caught:
        RdbReader(CODECS, LIMITS).feed(data)
    assert caught.value.offset == 0


def test_checksum() -> None:
    data = file(10, SELECT_0, entry(0, b"k", b"\x01v"))
    wrong = data[:-1] + bytes([data[-1] ^ 1])
    with pytest.raises(RdbError, match="Wrong RDB checksum"):
        read(wrong)
    assert RdbReader(CODECS, LIMITS, checksum=False).feed(wrong)
    assert read(file(10, SELECT_0, entry(0, b"k", b"\x01v"), checksum=False), 3)
    without = write([(b"k", b"v")], checksum=False)
    assert without.endswith(bytes(8))
    assert read(without)
    assert write([(b"k", b"v")])[-8:] == crc64(without[:-8]).to_bytes(8, "little")


@given(st.lists(st.binary() | st.binary(min_size=32) | st.binary(min_size=100), max_size=4))
def test_checksums_of_parts(parts: list[bytes]) -> None:
    assert crc64(b"123456789") == 0xE9C6D914C4B8D9CA  # as Redis's own test of its crc64.c
    found = 0
    for part in parts:
        found = crc64(part, found)
    assert found == mkCrcFun(POLYNOMIAL, initCrc=0, xorOut=0)(b"".join(parts))


def test_reader_keeps_bytes_after_the_end_marker() -> None:
    data = file(10, SELECT_0, entry(0, b"k", b"\x01v"))
    reader = RdbReader(CODECS, LIMITS)
    assert len(reader.feed(data + b"*1\r\n")) == 1
    assert reader.finished
    assert reader.offset == len(data)
    assert reader.feed(b"$4\r\nPING\r\n") == []
    assert reader.rest == b"*1\r\n$4\r\nPING\r\n"


# --- damage --------------------------------------------------------------------------------------


def small_file() -> bytes:
    """Return a file of a few hundred bytes, with small values of all types."""
    limits = Limits()
    elements, pairs, members = List(limits), Hash(limits), Set(limits)
    elements.extend_right([b"a", b"12", b"x" * 30])
    pairs.set(b"field", b"1000")
    members.update([b"5", b"70000"])
    table = Set.from_members(limits, [b"one", b"two"], 2)
    order = SortedSet(limits)
    order.add(b"m", 1.5)
    tall = SortedSet(limits, expected=1000)
    tall.add(b"m", 1.5)
    entries: list[tuple[bytes, Value]] = [(b"s", b"ab" * 20), (b"l", elements), (b"h", pairs)]
    entries += [(b"i", members), (b"t", table), (b"z", order), (b"y", tall)]
    return write(entries)


def try_to_read(data: bytes) -> int:
    """Return the number of keys, or -1 if the file is refused or incomplete."""
    reader = RdbReader(CODECS, LIMITS)
    try:
        found = len(reader.feed(data))
    except RdbError:
        return -1
    return found if reader.finished else -1


def test_cut_off_at_every_offset() -> None:
    data = small_file()
    for size in range(len(data)):
        reader = RdbReader(CODECS, LIMITS)
        reader.feed(data[:size])
        assert not reader.finished
        assert reader.offset + reader.buffered == size


def test_every_byte_replaced() -> None:
    """The checksum detects every change. Where the checksum is right, no change does harm."""
    data = small_file()
    tracemalloc.start()
    try:
        for at in range(len(data)):
            for byte in (0, 1, 0x3F, 0x40, 0x80, 0x81, 0xC3, 0xFF, data[at] ^ 1, data[at] ^ 0x80):
                if byte == data[at]:
                    continue
                damaged = data[:at] + bytes([byte]) + data[at + 1 :]
                assert try_to_read(damaged) == -1 or at >= len(data) - 8
                if 9 <= at < len(data) - 9:
                    repaired = damaged[:-8] + crc64(damaged[:-8]).to_bytes(8, "little")
                    try_to_read(repaired)
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()


@settings(max_examples=50)
@given(noise=st.binary(max_size=200), version=st.integers(1, 12))
def test_noise(noise: bytes, version: int) -> None:
    try_to_read(b"REDIS%04d" % version + noise)


@pytest.mark.parametrize(
    "record",
    [
        entry(0, b"k", b"\x81" + b"\x7f" * 8),
        entry(0, b"k", b"\xc3\x81" + b"\x7f" * 8 + b"\x81" + b"\x7f" * 8),
        b"\x00\x80\xff\xff\xff\xff",
        *[entry(kind, b"k", b"\x81" + b"\x7f" * 8) for kind in (1, 2, 3, 4, 5, 14, 18)],
        *[entry(kind, b"k", b"\x80\xff\xff\xff\xff") for kind in (9, 10, 11, 12, 13, 16, 17, 20)],
    ],
)
def test_huge_declared_length_is_not_preallocated(record: bytes) -> None:
    tracemalloc.start()
    try:
        reader = RdbReader(CODECS, LIMITS)
        reader.feed(b"REDIS0011" + record)
        assert not reader.finished
        reader.feed(b"\x01a" * 100)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    except RdbError:
        pass
    finally:
        tracemalloc.stop()


def test_encoding_an_unknown_type_raises_type_error() -> None:
    with pytest.raises(TypeError, match="Collection"):
        encode_value(Collection(LIMITS), True)
