"""An incremental reader for RDB files, whose bytes may arrive in chunks of any size.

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
- The auxiliary data of modules (MODULE_AUX) are kept in `module_records`, without interpretation.
- A value of a type that Sentrio lacks (:mod:`.foreign`) or of an unknown module type causes an
  error, unless the caller asks for a list of such keys. So does the flag that BLESS sets.
- A file that Valkey has compressed as a whole is unpacked (:mod:`.envelope`). The offsets in errors
  are then those of its content.
- Empty collections, which older versions could write, are skipped and counted.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.node.rdb.codec import Codecs, ValueReader
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.envelope import Envelope
from sentrio.node.rdb.foreign import BLESS_NAME, FOREIGN_TYPES, add_remedy
from sentrio.node.rdb.format import (
    ARRAY,
    AUX,
    BLESSED,
    CHECKSUM_FIELD,
    DEADLINE_MS,
    DEADLINE_SECONDS,
    DEFAULT_VERSION,
    END,
    ENVELOPE_MAGIC,
    FIRST_OPCODE,
    FREQUENCY,
    FUNCTION,
    FUNCTION_PRE_GA,
    HASH_TEMPLATE,
    IDLE,
    KEY_METADATA,
    MAGIC,
    MIN_CHECKSUM_VERSION,
    MODULE,
    MODULE_AUX,
    MODULE_PRE_GA,
    RESIZE,
    SELECT,
    SLOT_INFO,
    STRING,
    VALKEY_MAGIC,
    VALKEY_SLOT_IMPORT,
    VALKEY_VERSION,
    VERSION_WITH_BLESS,
    VERSION_WITH_TEMPLATES,
    PreReleaseModuleError,
    RdbError,
    UnsupportedValue,
    describe_newer,
    is_newer,
    module_name,
)
from sentrio.node.rdb.input import IncompleteInput, RdbInput
from sentrio.node.rdb.module import VERSION_MASK
from sentrio.node.rdb.module_record import ModuleRecord, begin_auxiliary_record, skip_key_metadata
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.rdb.templates import read_template
from sentrio.node.rdb.values import describe_foreign, identify_type, load_value
from sentrio.node.structures.collection import Collection, Limits, Value

NO_DEADLINE: Final = -1
"""A deadline with which Redis may mark a key that does not expire."""


@mypyc_attr(acyclic=True)
class RdbRecord:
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

    - `version`: the file's version, 0 until its header has been read.
    - `aux`: the auxiliary fields, which describe the file's origin.
    - `functions`: the source texts of the function libraries.
    - `module_records`: the auxiliary data of modules.
    - `omissions`: if set, keys of types without a codec are skipped, and added to it.
    - `on_blessed`: listeners for the keys with a BLESS flag. Without any, `omissions` gets them.
    - `empty_keys`: the number of keys that were skipped because they have no elements.
    - `sizes`: the number of keys by database, as stated by the file; it may be wrong.
    - `rest`: the bytes after the end of the file.

    Once `finished` is true, the checksum has been verified, provided that the file has one and
    `checksum` is true. All methods raise RdbError for data that cannot be loaded; the reader must
    not be used afterwards.
    """

    __slots__ = (
        "version",
        "aux",
        "functions",
        "module_records",
        "omissions",
        "on_blessed",
        "empty_keys",
        "sizes",
        "finished",
        "rest",
        "_limits",
        "_checksum",
        "_crc",
        "_codecs",
        "_input",
        "_base",
        "_chunks",
        "_chunk_bytes",
        "_db",
        "_deadline",
        "_idle",
        "_freq",
        "_value_reader",
        "_read_rest",
        "_key",
        "_in_value",
        "_records",
        "_is_blessed",
        "_templates",
        "_envelope",
        "_has_ended",
    )

    def __init__(self, codecs: Codecs, limits: Limits, checksum: bool = True) -> None:
        self.version = 0
        self.aux: dict[bytes, bytes] = {}
        self.functions: list[bytes] = []
        self.module_records: list[ModuleRecord] = []
        self.omissions: Omissions | None = None
        self.on_blessed: list[Callable[[bytes], None]] = []
        self.empty_keys = 0
        self.sizes: dict[int, int] = {}
        self.finished = False
        self.rest = b""
        self._limits = limits
        self._checksum = checksum
        self._crc = 0
        self._codecs = codecs
        self._input = RdbInput()
        self._base = 0  # the file offset at which `_input.data` begins
        self._chunks: list[bytes] = []
        self._chunk_bytes = 0  # bytes in `_chunks`
        self._db = 0
        self._deadline: int | None = None
        self._idle: int | None = None
        self._freq: int | None = None
        self._value_reader: ValueReader | None = None  # set while elements are being read
        # Reads the rest of an auxiliary record or of a skipped value, while one is incomplete.
        self._read_rest: Callable[[RdbInput], None] | None = None
        self._key = b""
        self._in_value = False  # true while the value of `_key` is read
        self._records: list[RdbRecord] = []
        self._is_blessed = False  # whether the next key is
        self._templates: dict[int, list[bytes]] = {}
        self._envelope: Envelope | None = None
        self._has_ended = False  # the RDB data have, but an envelope may still lack its checksum

    @property
    def offset(self) -> int:
        """The number of bytes that have been read."""
        if self.finished and self._envelope is not None:
            return self._envelope.size
        return self._base + self._input.at

    @property
    def buffered(self) -> int:
        """The number of bytes that have arrived but cannot be parsed until more data arrives."""
        return len(self._input.data) - self._input.at + self._chunk_bytes

    def feed(
        self, data: bytes, bulk_load: Callable[[int, bytes, int], int] | None = None
    ) -> list[RdbRecord]:
        """Process the next bytes of the file and return the keys that they complete.

        `bulk_load` is called before each record, with the database number, the data and an offset.
        It may load any number of keys itself, and returns the offset after them.
        """
        if self.finished:
            self.rest += data
            return []
        if not self.version and self._envelope is None:
            head = b"".join([self._input.data, *self._chunks, data])
            if head.startswith(ENVELOPE_MAGIC):
                self._envelope, self._input, data = Envelope(), RdbInput(), head
                self._chunks, self._chunk_bytes = [], 0
        envelope = self._envelope
        if envelope is None:
            records = self._parse(data, bulk_load)
            self.finished = self._has_ended
            return records
        try:
            records = self._parse(envelope.feed(data), bulk_load)
        except ValueError as error:
            raise self._error(str(error)) from None
        if self.rest or (envelope.finished and not self._has_ended):
            raise self._error("The compressed data do not end with the snapshot")
        self.finished, self.rest = envelope.finished, envelope.rest
        return records

    def _parse(
        self, data: bytes, bulk_load: Callable[[int, bytes, int], int] | None
    ) -> list[RdbRecord]:
        source = self._input
        if self._has_ended:
            self.rest += data
            return []
        self._chunks.append(data)
        self._chunk_bytes += len(data)
        if len(source.data) - source.at + self._chunk_bytes < source.needed:
            return []
        self._base += source.at
        source.data = b"".join([source.data[source.at :], *self._chunks])
        source.at = 0
        self._chunks = []
        self._chunk_bytes = 0
        source.needed = 0
        self._records = []
        ended = False
        try:
            ended = self._read(bulk_load)
        except IncompleteInput:
            source.at = source.mark
            source.needed -= source.mark
        except ValueError as error:
            raise self._error(str(error)) from None
        if ended:
            return self._finish()
        if self._checksum:
            self._crc = crc64(source.data[: source.at], self._crc)
        records = self._records
        self._records = []
        return records

    def _error(self, message: str) -> RdbError:
        if self._in_value:
            message += f", in the value of key {self._key!r}"
        return RdbError(message, self._base + self._input.at)

    def _read(self, bulk_load: Callable[[int, bytes, int], int] | None) -> bool:
        """Read the available records. Return True at the end, or raise IncompleteInput."""
        source = self._input
        if not self.version:
            source.begin_step()
            self._read_header()
        while True:
            value_reader = self._value_reader
            if value_reader is not None:
                self._add_record(value_reader.read(source))
                self._value_reader = None
            read_rest = self._read_rest
            if read_rest is not None:
                read_rest(source)
                self._read_rest = None
                self._in_value = False
            if bulk_load is not None and self._is_at_record():
                source.at = bulk_load(self._db, source.data, source.at)
                self._in_value = False  # may still be set from an attempt to read a partial record
            source.begin_step()
            code = source.read_byte()
            if code == STRING:
                key = source.read_string()
                self._add(key, source.read_string())
            elif code < FIRST_OPCODE:
                # Unknown value types take this branch too, so that the error can name their key.
                self._key = source.read_string()
                self._in_value = True
                code = identify_type(source, self.version, code, self._key, self._base + source.at)
                if (code == MODULE or code >= ARRAY) and self._skip_unknown_type(code):
                    continue
                if code == MODULE_PRE_GA:
                    self._refuse_pre_release_module()
                value = load_value(self._codecs, source, code, self._limits, self._templates)
                if isinstance(value, ValueReader):
                    self._value_reader = value
                else:
                    self._add_record(value)
            elif code == END:
                if self._has_checksum():
                    source.advance(8)
                return True
            else:
                self._read_opcode(code)

    def _refuse_pre_release_module(self) -> None:
        """Raise PreReleaseModuleError, unless the type MODULE_PRE_GA must be due to damage."""
        # Neither Redis 7.0 nor Sentrio writes this type, and a module's ID takes more than 32 bits.
        if self.version < DEFAULT_VERSION:
            type_id = self._input.read_length()
            if type_id >> 32:
                raise PreReleaseModuleError(self._key, module_name(type_id), self.offset)

    def _skip_unknown_type(self, rdb_type: int) -> bool:
        """Begin to skip a value that has no codec. Otherwise return False."""
        source, omissions = self._input, self.omissions
        if rdb_type != MODULE:
            if self._codecs.has_type(rdb_type) or rdb_type not in FOREIGN_TYPES:
                return False
            if omissions is None:
                raise UnsupportedValue(self._key, describe_foreign(rdb_type), self.offset)
            name = FOREIGN_TYPES[rdb_type].name
            self._read_rest = FOREIGN_TYPES[rdb_type].begin(source)
        elif omissions is None:
            return False
        else:
            start = source.at
            type_id = source.read_length()
            name = module_name(type_id)
            if self._codecs.has_module(name):
                if self._codecs.has_version(name, type_id & VERSION_MASK):
                    source.at = start
                    return False
                name += f" in its encoding {type_id & VERSION_MASK}"
            self._read_rest = ModuleRecord(type_id, False).read
        omissions.add_key(name, self._key)
        self._forget_attributes()
        return True

    def _forget_attributes(self) -> None:
        self._deadline = None
        self._idle = None
        self._freq = None
        self._is_blessed = False

    def _report_blessed(self, key: bytes) -> None:
        if self.on_blessed:
            for listener in self.on_blessed:
                listener(key)
        elif self.omissions is not None:
            self.omissions.add_key(BLESS_NAME, key)
        else:
            raise UnsupportedValue(key, add_remedy(f"the {BLESS_NAME}", BLESS_NAME), self.offset)

    def _has_checksum(self) -> bool:
        # Auxiliary fields were added to the format later than checksums. So a file with auxiliary
        # fields has a checksum, even if a damaged version number says otherwise.
        return self.version >= MIN_CHECKSUM_VERSION or bool(self.aux)

    def _is_at_record(self) -> bool:
        """Return whether no expiry, idle time, frequency or flag has been read for the next key."""
        if self._is_blessed:
            return False
        return self._deadline is None and self._idle is None and self._freq is None

    def _read_header(self) -> None:
        source = self._input
        head = source.read_bytes(9)
        valkey = head.startswith(VALKEY_MAGIC)
        if not valkey and not head.startswith(MAGIC):
            source.at = 0
            raise ValueError("Wrong signature trying to load DB from file")
        version = head[len(VALKEY_MAGIC if valkey else MAGIC) :]
        number = int(version) if version.isdigit() else 0
        if not number or valkey != (number >= VALKEY_VERSION):
            source.at = 0
            raise ValueError(f"Can't handle RDB format version {number}")
        self.version = number

    def _add(self, key: bytes, value: Value) -> None:
        self._records.append(
            RdbRecord(self._db, key, value, self._deadline, self._idle, self._freq)
        )
        if self._is_blessed:
            self._report_blessed(key)
        self._forget_attributes()

    def _add_record(self, value: Value) -> None:
        self._in_value = False
        if isinstance(value, Collection) and not len(value):
            self.empty_keys += 1
            self._forget_attributes()
        else:
            self._add(self._key, value)

    def _read_opcode(self, code: int) -> None:
        source = self._input
        if code == DEADLINE_MS:
            deadline = source.read_time()
            self._deadline = None if deadline == NO_DEADLINE else deadline
        elif code == DEADLINE_SECONDS:
            seconds = int.from_bytes(source.read_bytes(4), "little", signed=True)
            self._deadline = seconds * 1000
        elif code == IDLE:
            self._idle = source.read_length()
        elif code == FREQUENCY:
            self._freq = source.read_byte()
        elif code == SELECT:
            self._db = source.read_length()
        elif code == RESIZE:
            self.sizes[self._db] = source.read_length()
            source.read_length()
        elif code == SLOT_INFO:
            source.read_length()
            source.read_length()
            source.read_length()
        elif code == AUX:
            name = source.read_string()
            self.aux[name] = source.read_string()
        elif code == FUNCTION:
            self.functions.append(source.read_string())
        elif code == MODULE_AUX:
            record = begin_auxiliary_record(source)
            self.module_records.append(record)
            self._read_rest = record.read
        elif code == KEY_METADATA and self.version < VALKEY_VERSION and self.omissions is not None:
            for class_name in skip_key_metadata(source):
                self.omissions.add(
                    f"the optional metadata '{class_name}' that a module keeps for keys"
                )
        elif code == HASH_TEMPLATE and VERSION_WITH_TEMPLATES <= self.version < VALKEY_VERSION:
            read_template(source, self._templates)
        elif code == BLESSED and VERSION_WITH_BLESS <= self.version < VALKEY_VERSION:
            self._is_blessed = True
        elif code == VALKEY_SLOT_IMPORT and b"valkey-ver" in self.aux:
            feature = "slots that were being imported (save again once the migration has ended)"
            raise UnsupportedValue(None, feature, self.offset)
        elif code == FUNCTION_PRE_GA:
            raise ValueError("Pre-release function format not supported.")
        elif is_newer(self.version):
            raise UnsupportedValue(None, describe_newer(code, self.version), self.offset)
        else:
            raise ValueError(f"Unknown RDB encoding type {code}")

    def _finish(self) -> list[RdbRecord]:
        source = self._input
        at = source.at
        if self._has_checksum():
            expected = int.from_bytes(source.data[at - 8 : at], "little")
            if self._checksum and (expected or CHECKSUM_FIELD in self.aux):
                actual = crc64(source.data[: at - 8], self._crc)
                if actual != expected:
                    raise self._error(
                        f"Wrong RDB checksum expected: ({expected:x}) but got ({actual:x})"
                    )
        self._has_ended = True
        self.rest = source.data[at:]
        source.data = source.data[:at]
        records = self._records
        self._records = []
        return records
