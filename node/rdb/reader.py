"""An incremental reader for RDB files, whose bytes may arrive in pieces of any size.

It also reads the bodies of DUMP payloads.

The reader is in one of three states: before a record, within a collection whose elements are read
one by one, or after the end. It proceeds in *steps*: an opcode with its arguments, the head of a
value, one element or node. A step is read completely or not at all. If some of its bytes are
missing, the reader returns to the *mark*, where the step began, and remembers how many bytes the
step needs; it does not try again before it has them. So a large string is not parsed repeatedly,
and a large collection is filled as its elements arrive.

No number in a file is trusted by itself: memory is allocated only for bytes that have arrived, or
that result from them. Redis can skip the deep inspection of values (`sanitize-dump-payload`). Here
values are always rebuilt from their elements, so every value is inspected.

Some contents are treated specially:

- The source texts of function libraries are kept in `functions`; the reader does not compile them.
- Contents that this server does not support end the reading with an error that names them, since
  they would be missing from the next snapshot: hashes with fields that expire, values of
  modules and, as in Redis, the data of a module outside the keys.
- Empty collections, which older versions could write, are skipped and counted.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from math import inf
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.protocol.number import format_integer
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.format import (
    AUX,
    COMPRESSED,
    DEADLINE_MS,
    DEADLINE_SECONDS,
    END,
    FIRST_OPCODE,
    FIRST_WITH_CHECKSUM,
    FREQUENCY,
    FUNCTION,
    FUNCTION_EARLY,
    HASH,
    HASH_DEADLINES,
    HASH_LISTPACK_EX,
    HASH_LISTPACK_EX_EARLY,
    HASH_METADATA,
    HASH_METADATA_EARLY,
    IDLE,
    INTEGER_8,
    INTEGER_16,
    INTEGER_32,
    LIST,
    LIST_QUICKLIST,
    LIST_QUICKLIST_2,
    MAGIC,
    MODULE,
    MODULE_AUX,
    NEWEST_VERSION,
    NODE_PACKED,
    NODE_PLAIN,
    RESIZE,
    SCORE_INFINITE,
    SCORE_NAN,
    SCORE_NEGATIVE_INFINITE,
    SELECT,
    SET,
    SLOT_INFO,
    STREAM,
    STREAMS,
    STRING,
    VALKEY_HASH,
    VALKEY_MAGIC,
    VALKEY_VERSION,
    ZSET,
    ZSET_2,
    RdbError,
)
from sentrio.node.rdb.lzf import MOST_EXPANSION, decompress
from sentrio.node.rdb.packed import decode_listpack, decode_ziplist
from sentrio.node.rdb.values import (
    NESTED,
    decode_nested,
    expiring_hash_of,
    module_name,
    set_deadline,
    set_for,
    settle_list,
)
from sentrio.node.structures.collection import Collection, Limits
from sentrio.node.types.hash.value import LATEST, Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.stream.reader import StreamReader
from sentrio.node.types.zset.value import SortedSet

Value = bytes | bytearray | Collection

NO_DEADLINE: Final = -1
"""A deadline with which Redis may mark a key that does not expire."""

SOME: Final = 1024
"""So many members are added to a set at once."""

_DOUBLE: Final = struct.Struct("<d")


class Shortage(Exception):
    """Bytes of the current step are missing; `RdbReader` knows how many the step needs."""


@mypyc_attr(acyclic=True)
class Record:
    """A key from the file.

    `deadline` is the Unix time in milliseconds at which the key expires, `idle` the number of
    seconds since its last use, and `freq` its LFU counter (0 to 255). Each is None if the file does
    not contain it.
    """

    __slots__ = ("db", "key", "value", "deadline", "idle", "freq")

    def __init__(
        self,
        db: int,
        key: bytes,
        value: Value,
        deadline: int | None,
        idle: int | None,
        freq: int | None,
    ) -> None:
        self.db = db
        self.key = key
        self.value = value
        self.deadline = deadline
        self.idle = idle
        self.freq = freq


class RdbReader:
    """Reads one file: call `feed` until `finished` is true.

    - `version`: the file's version, 0 until its head has been read.
    - `aux`: the auxiliary fields, which describe the file's origin.
    - `functions`: the source texts of the function libraries.
    - `empty_keys`: the number of keys that were skipped because they have no elements.
    - `sizes`: the number of keys by database, as stated by the file; it may be wrong.
    - `rest`: the bytes after the end of the file.
    - `take_simple`: if set, it is called before each record, with the database, the data and a
      place in it. It may read any number of keys itself, and returns the place behind them.

    Once `finished` is true, the checksum has been verified, provided that the file has one and
    `checksum` is true. All methods raise RdbError for data that cannot be loaded; the reader must
    not be used afterwards.
    """

    __slots__ = (
        "version",
        "aux",
        "functions",
        "empty_keys",
        "sizes",
        "finished",
        "rest",
        "take_simple",
        "_limits",
        "_checksum",
        "_crc",
        "_data",
        "_at",
        "_base",
        "_pieces",
        "_coming",
        "_wanted",
        "_db",
        "_deadline",
        "_idle",
        "_freq",
        "_type",
        "_key",
        "_reading",
        "_left",
        "_list",
        "_nodes",
        "_hash",
        "_base_time",
        "_set",
        "_members",
        "_scores",
        "_stream",
        "_mark",
        "_records",
    )

    def __init__(self, limits: Limits, checksum: bool = True) -> None:
        self.version = 0
        self.aux: dict[bytes, bytes] = {}
        self.functions: list[bytes] = []
        self.empty_keys = 0
        self.sizes: dict[int, int] = {}
        self.finished = False
        self.rest = b""
        self.take_simple: Callable[[int, bytes, int], int] | None = None
        self._limits = limits
        self._checksum = checksum
        self._crc = 0
        self._data = b""
        self._at = 0
        self._base = 0  # offset of `_data` in the file
        self._pieces: list[bytes] = []
        self._coming = 0  # bytes in `_pieces`
        self._wanted = 0  # bytes from the mark that the next step needs at least
        self._db = 0
        self._deadline: int | None = None
        self._idle: int | None = None
        self._freq: int | None = None
        self._type = -1  # type of the collection whose elements are being read, or -1
        self._key = b""
        self._reading = False  # true while the value of `_key` is read
        self._left = 0  # elements or nodes that are not read yet
        self._list = List(limits)
        self._nodes = 0
        self._hash = Hash(limits)
        self._base_time = 0
        self._set = Set(limits)
        self._members: list[bytes] = []  # that are added to it at once
        self._scores: dict[bytes, float] = {}
        self._stream = StreamReader(limits, STREAM, 0)
        self._mark = 0  # start of the current step in `_data`
        self._records: list[Record] = []

    @property
    def offset(self) -> int:
        """The number of bytes that have been read."""
        return self._base + self._at

    @property
    def buffered(self) -> int:
        """The number of bytes that have arrived but belong to an incomplete step."""
        return len(self._data) - self._at + self._coming

    def feed(self, data: bytes) -> list[Record]:
        """Process the next bytes of the file and return the keys that they complete."""
        if self.finished:
            self.rest += data
            return []
        self._pieces.append(data)
        self._coming += len(data)
        if len(self._data) - self._at + self._coming < self._wanted:
            return []
        self._base += self._at
        self._data = b"".join([self._data[self._at :], *self._pieces])
        self._at = 0
        self._pieces = []
        self._coming = 0
        self._wanted = 0
        self._records = []
        ended = False
        try:
            ended = self._read()
        except Shortage:
            self._at = self._mark
            self._wanted -= self._mark
        except ValueError as error:
            raise self._error(str(error)) from None
        if ended:
            return self._finish()
        if self._checksum:
            self._crc = crc64(self._data[: self._at], self._crc)
        records = self._records
        self._records = []
        return records

    def read_value(self, kind: int, data: bytes) -> Value:
        """Return the value of the given type, encoded as in an RDB file.

        This is for payloads: data after the value are ignored, and an empty collection is an error.
        """
        self._data = data
        kind = self._translate_type(kind)
        try:
            value = self._begin_value(kind)
            if value is None:
                self._type = kind
                value = self._read_elements()
        except Shortage:
            raise RdbError("Unexpected end", len(data)) from None
        except ValueError as error:
            raise self._error(str(error)) from None
        if isinstance(value, Collection) and not len(value):
            raise self._error("Empty collection")
        return value

    def read_libraries(self, data: bytes) -> list[bytes]:
        """Return the source texts of function libraries, encoded one after the other."""
        self._data = data
        texts: list[bytes] = []
        try:
            while self._at < len(data):
                if self._byte() != FUNCTION:
                    raise ValueError("given type is not a function")
                texts.append(self.read_string())
        except Shortage:
            raise RdbError("Unexpected end", len(data)) from None
        except ValueError as error:
            raise self._error(str(error)) from None
        return texts

    def _error(self, message: str) -> RdbError:
        if self._reading:
            message += f", in the value of key {self._key!r}"
        return RdbError(message, self._base + self._at)

    # The parts of a step.

    def _need(self, size: int) -> int:
        """Advance by `size` bytes and return the index of the first one."""
        at = self._at
        stop = at + size
        if stop > len(self._data):
            self._wanted = stop
            raise Shortage
        self._at = stop
        return at

    def take(self, size: int) -> bytes:
        """Read a number of bytes."""
        at = self._need(size)
        return self._data[at : at + size]

    def begin_step(self) -> None:
        """Declare that everything up to here need not be read again."""
        self._mark = self._at

    def _byte(self) -> int:
        at = self._at
        if at >= len(self._data):
            self._wanted = at + 1
            raise Shortage
        self._at = at + 1
        return self._data[at]

    def read_length(self) -> int:
        """Read a length. Raises ValueError for a special string encoding."""
        head = self._byte()
        if head < 64:
            return head
        if head < 128:
            return (head & 63) << 8 | self._byte()
        if head == 128:
            at = self._need(4)
            return int.from_bytes(self._data[at : at + 4], "big")
        if head == 129:
            at = self._need(8)
            return int.from_bytes(self._data[at : at + 8], "big")
        raise ValueError(f"Unknown length encoding {head}")

    def read_string(self) -> bytes:
        data = self._data
        at = self._at
        if at < len(data):
            head = data[at]
            if head < 64:
                stop = at + 1 + head
                if stop <= len(data):
                    self._at = stop
                    return data[at + 1 : stop]
        if self._byte() >= 192:
            return self._special_string()
        self._at -= 1
        length = self.read_length()
        at = self._need(length)
        return data[at : at + length]

    def _special_string(self) -> bytes:
        data = self._data
        form = data[self._at - 1] & 63
        if form == INTEGER_8:
            number = self._byte()
            return format_integer(number - 256 if number > 127 else number)
        if form == INTEGER_16:
            at = self._need(2)
            number = data[at] | data[at + 1] << 8
            return format_integer(number - 65536 if number > 32767 else number)
        if form == INTEGER_32:
            at = self._need(4)
            number = int.from_bytes(data[at : at + 4], "little", signed=True)
            return format_integer(number)
        if form != COMPRESSED:
            raise ValueError(f"Unknown string encoding {form}")
        compressed = self.read_length()
        size = self.read_length()
        if size > compressed * MOST_EXPANSION:
            raise ValueError("Invalid LZF compressed string")
        at = self._need(compressed)
        return decompress(data[at : at + compressed], size)

    def _read_time(self) -> int:
        """Read a time in Unix milliseconds."""
        at = self._need(8)
        return int.from_bytes(self._data[at : at + 8], "little", signed=True)

    def _old_score(self) -> float:
        """Read a score in the text format of the first versions."""
        length = self._byte()
        if length == SCORE_NAN:
            raise ValueError("Zset with NAN score detected")
        if length == SCORE_INFINITE:
            return inf
        if length == SCORE_NEGATIVE_INFINITE:
            return -inf
        at = self._need(length)
        score = float(self._data[at : at + length])
        if score != score:
            raise ValueError("Zset with NAN score detected")
        return score

    # Records.

    def _read(self) -> bool:
        """Read the available records. Returns True at the end of the file, else raises Shortage."""
        if not self.version:
            self._mark = self._at
            self._read_head()
        while True:
            if self._type >= 0:
                self._add_record(self._read_elements())
                self._type = -1
            if self.take_simple is not None and self._is_at_record():
                self._at = self.take_simple(self._db, self._data, self._at)
                self._reading = False  # It was true if the record was incomplete before.
            self._mark = self._at
            code = self._byte()
            if code == STRING:
                key = self.read_string()
                self._add(key, self.read_string())
            elif code < FIRST_OPCODE:  # even of an unknown type, so that the error names the key
                code = self._translate_type(code)
                self._key = self.read_string()
                self._reading = True
                value = self._begin_value(code)
                if value is None:
                    self._type = code
                else:
                    self._add_record(value)
            elif code == END:
                if self.version >= FIRST_WITH_CHECKSUM:
                    self._need(8)
                return True
            else:
                self._read_opcode(code)

    def _is_at_record(self) -> bool:
        """Return whether nothing of the next record has been read."""
        return self._deadline is None and self._idle is None and self._freq is None

    def _read_head(self) -> None:
        at = self._need(9)
        head = self._data[at : at + 9]
        valkey = head.startswith(VALKEY_MAGIC)
        if not valkey and not head.startswith(MAGIC):
            self._at = 0
            raise ValueError("Wrong signature trying to load DB from file")
        version = head[len(VALKEY_MAGIC if valkey else MAGIC) :]
        number = int(version) if version.isdigit() else 0
        if number != VALKEY_VERSION if valkey else not 1 <= number <= NEWEST_VERSION:
            self._at = 0
            raise ValueError(f"Can't handle RDB format version {number}")
        self.version = number

    def _translate_type(self, kind: int) -> int:
        """Return the type as this module calls it."""
        if self.version == VALKEY_VERSION and kind == VALKEY_HASH:
            return HASH_DEADLINES
        return kind

    def _add(self, key: bytes, value: Value) -> None:
        self._records.append(Record(self._db, key, value, self._deadline, self._idle, self._freq))
        self._deadline = None
        self._idle = None
        self._freq = None

    def _add_record(self, value: Value) -> None:
        self._reading = False
        if isinstance(value, Collection) and not len(value):
            self.empty_keys += 1
            self._deadline = None
            self._idle = None
            self._freq = None
        else:
            self._add(self._key, value)

    def _read_opcode(self, code: int) -> None:
        if code == DEADLINE_MS:
            deadline = self._read_time()
            self._deadline = None if deadline == NO_DEADLINE else deadline
        elif code == DEADLINE_SECONDS:
            at = self._need(4)
            seconds = int.from_bytes(self._data[at : at + 4], "little", signed=True)
            self._deadline = seconds * 1000
        elif code == IDLE:
            self._idle = self.read_length()
        elif code == FREQUENCY:
            self._freq = self._byte()
        elif code == SELECT:
            self._db = self.read_length()
        elif code == RESIZE:
            self.sizes[self._db] = self.read_length()
            self.read_length()
        elif code == SLOT_INFO:
            self.read_length()
            self.read_length()
            self.read_length()
        elif code == AUX:
            name = self.read_string()
            self.aux[name] = self.read_string()
        elif code == FUNCTION:
            self.functions.append(self.read_string())
        elif code == MODULE_AUX:
            module = module_name(self.read_length())
            raise ValueError(
                f"The RDB file contains AUX module data I can't load: no matching module '{module}'"
            )
        elif code == FUNCTION_EARLY:
            raise ValueError("Pre-release function format not supported.")
        else:
            raise ValueError(f"Unknown RDB encoding type {code}")

    def _finish(self) -> list[Record]:
        at = self._at
        if self.version >= FIRST_WITH_CHECKSUM:
            expected = int.from_bytes(self._data[at - 8 : at], "little")
            if self._checksum and expected:
                actual = crc64(self._data[: at - 8], self._crc)
                if actual != expected:
                    raise self._error(
                        f"Wrong RDB checksum expected: ({expected:x}) but got ({actual:x})"
                    )
        self.finished = True
        self.rest = self._data[at:]
        self._data = self._data[:at]
        records = self._records
        self._records = []
        return records

    # Values.

    def _begin_value(self, kind: int) -> Value | None:
        """Read a value that is stored as a single string, or else the number of a value's elements.

        Returns None in the second case.
        """
        if kind == STRING:
            return self.read_string()
        if kind in NESTED:
            return decode_nested(kind, self.read_string(), self._limits)
        if kind in (LIST, LIST_QUICKLIST, LIST_QUICKLIST_2):
            self._left = self.read_length()
            self._list = List(self._limits)
            self._nodes = 1 if kind == LIST else 0
        elif kind == SET:
            self._left = self.read_length()
            self._set = set_for(self._limits, self._left)
            self._members = []
        elif kind in (ZSET, ZSET_2):
            self._left = self.read_length()
            self._scores = {}
        elif kind in (HASH, HASH_METADATA, HASH_METADATA_EARLY, HASH_DEADLINES):
            # Deadlines count from the earliest one. 0 means none, so they begin with 1.
            self._base_time = self._read_time() - 1 if kind == HASH_METADATA else 0
            self._left = self.read_length()
            self._hash = Hash(self._limits)
            self._hash.expect(self._left)
        elif kind in (HASH_LISTPACK_EX, HASH_LISTPACK_EX_EARLY):
            if kind == HASH_LISTPACK_EX:
                self._read_time()  # the earliest deadline
            return expiring_hash_of(self._limits, decode_listpack(self.read_string()))
        elif kind in STREAMS:
            self._stream = StreamReader(self._limits, kind, self.read_length())
        elif kind == MODULE:
            name = module_name(self.read_length())
            raise ValueError(
                f"The RDB file contains module data I can't load: no matching module type '{name}'"
            )
        else:
            raise ValueError(f"Unknown RDB encoding type {kind}")
        return None

    def _read_elements(self) -> Collection:
        """Read the remaining elements and return the complete value."""
        kind = self._type
        if kind == HASH:
            return self._read_fields()
        if kind == SET:
            return self._read_members()
        if kind in (ZSET, ZSET_2):
            return self._read_scores(kind)
        if kind in (LIST, LIST_QUICKLIST, LIST_QUICKLIST_2):
            return self._read_nodes(kind)
        if kind in STREAMS:
            return self._stream.read(self)
        fields = self._hash
        while self._left:
            self._mark = self._at
            time = 0 if kind == HASH_DEADLINES else self.read_length()
            field = self.read_string()
            text = self.read_string()
            if kind == HASH_DEADLINES:
                # -1 means none. Valkey permits any time, even beyond the latest that we do.
                time = min(max(0, self._read_time()), LATEST)
            if not fields.set(field, text):
                raise ValueError("Duplicate hash fields detected")
            if time:
                set_deadline(fields, field, self._base_time + time)
            self._left -= 1
        return fields

    def _read_fields(self) -> Collection:
        fields = self._hash
        while self._left:
            self._mark = self._at
            field = self.read_string()
            if not fields.set(field, self.read_string()):
                raise ValueError("Duplicate hash fields detected")
            self._left -= 1
        return fields

    def _read_members(self) -> Collection:
        members = self._set
        texts = self._members
        while self._left:
            self._mark = self._at
            texts.append(self.read_string())
            self._left -= 1
            if len(texts) == SOME or not self._left:
                if members.update(texts) != len(texts):
                    raise ValueError("Duplicate set members detected")
                texts.clear()
        return members

    def _read_scores(self, kind: int) -> Collection:
        scores = self._scores
        while self._left:
            self._mark = self._at
            member = self.read_string()
            if kind == ZSET_2:
                at = self._need(8)
                score: float = _DOUBLE.unpack_from(self._data, at)[0]
                if score != score:
                    raise ValueError("Zset with NAN score detected")
            else:
                score = self._old_score()
            if member in scores:
                raise ValueError("Duplicate zset members detected")
            scores[member] = score
            self._left -= 1
        self._scores = {}
        return SortedSet.from_scores(self._limits, scores)

    def _read_nodes(self, kind: int) -> Collection:
        while self._left:
            self._mark = self._at
            if kind == LIST:
                self._list.push_right(self.read_string())
            elif kind == LIST_QUICKLIST:
                self._add_node(decode_ziplist(self.read_string()))
            else:
                form = self.read_length()
                if form == NODE_PACKED:
                    self._add_node(decode_listpack(self.read_string()))
                elif form == NODE_PLAIN:
                    element = self.read_string()
                    if not element:
                        raise ValueError("Empty quicklist node")
                    self._list.push_right(element)
                    self._nodes += 2  # more than one node prevents the listpack encoding
                else:
                    raise ValueError(f"Unknown quicklist node type {form}")
            self._left -= 1
        return settle_list(self._list, self._nodes)

    def _add_node(self, entries: list[bytes]) -> None:
        self._list.extend_right(entries)
        self._nodes += 1
