"""The constants of the RDB format, and the encoding of lengths.

A file consists of the magic word, four digits for the version, the records, the opcode END and,
since version 5, a checksum of everything before it. The first byte of a record is an opcode or the
type of a value; a type is followed by the key and the value.

A version never decides whether data are read. It says whose numbering the types have, and whether
an unknown type is a newer feature or damage.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64, u8

from sentrio.node.protocol.words import quote
from sentrio.node.rdb.dialects import is_valkey

MAGIC: Final = b"REDIS"
DEFAULT_VERSION: Final = 10
"""The version that Redis 7.0 reads and writes."""
VERSION_WITH_DEADLINES: Final = 12
"""The version that is written if any hash field has an expiry. Redis 7.4 and later read it."""
VERSION_WITH_PRODUCERS: Final = 14
"""The version that is written if a stream has idempotent producers. Redis 8.8 and later read it."""
VERSION_WITH_SHORT_LENGTHS: Final = 14
"""The version in which every Redis since 8.8 reads a listpack's short backward lengths."""
VERSION_WITH_TEMPLATES: Final = 15
"""The version that Redis 8.10 writes."""
VERSION_WITH_BLESS: Final = 16
NEWEST_VERSION: Final = 17
"""The version that Redis 8.12 writes. Later ones may have types that this module does not name."""
VALKEY_MAGIC: Final = b"VALKEY"
VALKEY_VERSION: Final = 80
"""The version that Valkey 9.0 writes. Its value types up to STREAM_3 are the same as in Redis."""
NEWEST_VALKEY_VERSION: Final = 81
READABLE_RELEASE: Final = b"9.2.0"
"""The release of Valkey that has introduced NEWEST_VALKEY_VERSION. Replicas and tools announce it,
and Valkey then sends no newer format. Redis ignores it.
"""
ENVELOPE_MAGIC: Final = b"VCS"
SIGNATURES: Final = (MAGIC, VALKEY_MAGIC, ENVELOPE_MAGIC)
"""The ways in which a snapshot can begin."""
MIN_CHECKSUM_VERSION: Final = 5
CHECKSUM_FIELD: Final = b"has-checksum"
"""The auxiliary field that marks a file as checksummed. In such a file, a checksum of 0 indicates
damage instead of a disabled checksum.
"""

# Opcodes.
BLESSED: Final = 241  # Redis 8.12: the next key is never evicted
HASH_TEMPLATE: Final = 242  # Redis 8.10: field names that several hashes share
KEY_METADATA: Final = 243  # Redis 8.6: what modules have attached to the next key
VALKEY_SLOT_IMPORT: Final = 243  # slots whose keys the file has, but its server did not own yet
SLOT_INFO: Final = 244
FUNCTION: Final = 245
FUNCTION_PRE_GA: Final = 246  # only in release candidates of Redis 7.0
MODULE_AUX: Final = 247
IDLE: Final = 248
FREQUENCY: Final = 249
AUX: Final = 250
RESIZE: Final = 251
DEADLINE_MS: Final = 252
DEADLINE_SECONDS: Final = 253
SELECT: Final = 254
END: Final = 255

# Types of values.
STRING: Final = 0
LIST: Final = 1
SET: Final = 2
ZSET: Final = 3
HASH: Final = 4
ZSET_2: Final = 5  # scores as binary doubles
MODULE_PRE_GA: Final = 6  # only in release candidates of Redis 4.0
MODULE: Final = 7
HASH_ZIPMAP: Final = 9
LIST_ZIPLIST: Final = 10
SET_INTSET: Final = 11
ZSET_ZIPLIST: Final = 12
HASH_ZIPLIST: Final = 13
LIST_QUICKLIST: Final = 14
STREAM: Final = 15
HASH_LISTPACK: Final = 16
ZSET_LISTPACK: Final = 17
LIST_QUICKLIST_2: Final = 18
STREAM_2: Final = 19
SET_LISTPACK: Final = 20
STREAM_3: Final = 21
HASH_METADATA_PRE_GA: Final = 22  # only in release candidates of Redis 7.4
HASH_LISTPACK_EX_PRE_GA: Final = 23
HASH_METADATA: Final = 24
HASH_LISTPACK_EX: Final = 25
STREAM_4: Final = 26  # Redis 8.6
STREAM_5: Final = 27  # Redis 8.8
ARRAY: Final = 28  # Redis 8.8; only skipped or passed on
TEMPLATE_LISTPACK: Final = 29  # Redis 8.10
TEMPLATE_LISTPACK_REFERENCE: Final = 30
TEMPLATE_ARRAY: Final = 31
TEMPLATE_ARRAY_REFERENCE: Final = 32
BITMAP: Final = 33  # Redis 8.12; this and the next two are only skipped or passed on
SET_LISTPACK_EX: Final = 34
SET_METADATA: Final = 35
FIRST_OPCODE: Final = 64  # value types are below this number, and opcodes are not
VALKEY_HASH: Final = 22
"""Valkey's type for a hash with field TTLs. Redis uses the same number for another type."""
VALKEY_PATH_HASH: Final = 23

# The reader's internal numbers for types. They never appear in a file.
HASH_DEADLINES: Final = 64  # VALKEY_HASH
PATH_HASH: Final = 65  # VALKEY_PATH_HASH
SET_WITHOUT_DEADLINES: Final = 66  # a SET_LISTPACK_EX in which no member expires
UNKNOWN_TYPE: Final = 67

STREAMS: Final = (STREAM, STREAM_2, STREAM_3, STREAM_4, STREAM_5)

# Types of quicklist nodes.
NODE_PLAIN: Final = 1
NODE_PACKED: Final = 2

# Special encodings of strings, in place of a length.
INTEGER_8: Final = 0
INTEGER_16: Final = 1
INTEGER_32: Final = 2
COMPRESSED: Final = 3

# Special scores in the old text format, in place of the text's length.
SCORE_NAN: Final = 253
SCORE_INFINITE: Final = 254
SCORE_NEGATIVE_INFINITE: Final = 255


class RdbError(Exception):
    """An RDB file or a DUMP payload that cannot be loaded.

    `offset` is the position in bytes at which the fault was noticed, at or shortly after the fault.
    """

    def __init__(self, message: str, offset: int) -> None:
        super().__init__(f"{message} (at offset {offset})")
        self.message = message
        self.offset = offset


class UnsupportedFormat(RdbError):
    """A file or payload that is not damaged, but has data that can be neither read nor skipped."""


class PreReleaseModuleError(UnsupportedFormat):
    """A value of the type MODULE_PRE_GA. Without tags, only its module can find its end."""

    def __init__(self, key: bytes, type_name: str, offset: int) -> None:
        super().__init__(
            f"The key {key!r} has the module type {type_name} in the format of a pre-release of "
            "Redis 4.0, which is not supported and cannot be skipped. Load the file into Redis 4.0 "
            "to 6.2 with that module, run SAVE there, and use the new file",
            offset,
        )


class UnsupportedValue(UnsupportedFormat):
    """A value that Sentrio does not have. ``feature`` is a noun phrase, with the remedy."""

    def __init__(self, key: bytes | None, feature: str, offset: int) -> None:
        subject = "It" if key is None else f"The key {quote(key).decode()}"
        super().__init__(f"{subject} has {feature}, which Sentrio does not support", offset)
        self.feature = feature


def is_newer(version: int) -> bool:
    """Return whether data of this version may have types and opcodes that are unknown here."""
    return NEWEST_VERSION < version < VALKEY_VERSION or version > NEWEST_VALKEY_VERSION


def describe_newer(code: int, version: int) -> str:
    """Return the ``feature`` of an UnsupportedValue for an unknown type or opcode."""
    return (
        f"the encoding {code} of RDB version {version} (upgrade Sentrio, or else delete or convert "
        "such data on the source)"
    )


def is_template(rdb_type: int) -> bool:
    """Return whether a translated type is that of a hash whose field names are in a template."""
    return TEMPLATE_LISTPACK <= rdb_type <= TEMPLATE_ARRAY_REFERENCE


def find_type_version(rdb_type: int, dialect: int) -> int:
    """Return the RDB version to write for a value that Sentrio encodes or passes on."""
    if rdb_type == STREAM_5:
        return VERSION_WITH_PRODUCERS
    if rdb_type == STREAM_3:  # chosen only for its short backward lengths
        return VALKEY_VERSION if is_valkey(dialect) else VERSION_WITH_SHORT_LENGTHS
    if rdb_type == HASH_METADATA:
        return VERSION_WITH_DEADLINES
    if rdb_type >= BITMAP:
        return NEWEST_VERSION
    if rdb_type == VALKEY_PATH_HASH:
        return NEWEST_VALKEY_VERSION
    return VALKEY_VERSION if rdb_type == VALKEY_HASH else DEFAULT_VERSION


def translate_type(version: int, rdb_type: int) -> int:
    """Return the type that a type byte stands for in a file or payload of this version."""
    if rdb_type <= STREAM_3:
        return rdb_type
    if version >= VALKEY_VERSION:
        if rdb_type == VALKEY_HASH:
            return HASH_DEADLINES
        if version > VALKEY_VERSION:
            return PATH_HASH if rdb_type == VALKEY_PATH_HASH else UNKNOWN_TYPE
        last = ARRAY  # Sentrio's replicas get Redis's newer streams in this version
    elif version < VERSION_WITH_TEMPLATES:
        last = ARRAY
    else:
        last = TEMPLATE_ARRAY_REFERENCE if version == VERSION_WITH_TEMPLATES else SET_METADATA
    return rdb_type if rdb_type <= last else UNKNOWN_TYPE


_MODULE_LETTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
MODULE_VERSION_BITS: Final = 10


def module_id(name: str, version: int) -> int:
    """Return the 64 bits that identify a module type: 6 for each character, then the version.

    Raises ValueError if the name or the version does not fit.
    """
    if len(name) != 9 or any(letter not in _MODULE_LETTERS for letter in name):
        raise ValueError(f"The RDB name {name!r} is invalid: use 9 letters, digits, '-' or '_'")
    if not 0 <= version < 1 << MODULE_VERSION_BITS:
        raise ValueError(f"The encoding version of {name!r} is invalid: use 0 to 1023")
    number = 0
    for letter in name:
        number = number << 6 | _MODULE_LETTERS.index(letter)
    return number << MODULE_VERSION_BITS | version


def module_name(number: int) -> str:
    """Return the name of a module or module type, given its 64-bit ID."""
    return "".join([_MODULE_LETTERS[number >> shift & 63] for shift in range(58, 9, -6)])


def write_length(out: BytesWriter, length: i64) -> None:
    """Write a length in 1, 2, 5 or 9 bytes."""
    if length < 64:
        out.append(u8(length))
    elif length < 1 << 14:
        out.append(u8(length >> 8 | 0x40))
        out.append(u8(length & 255))
    elif length < 1 << 32:
        out.append(0x80)
        out.write(int(length).to_bytes(4, "big"))
    else:
        out.append(0x81)
        out.write(int(length).to_bytes(8, "big"))


def encode_length(length: int) -> bytes:
    """Return an encoded length. Modules use this encoding for any unsigned 64-bit number.

    >>> encode_length(10).hex(), encode_length(700).hex()
    ('0a', '42bc')
    """
    if length >= 1 << 63:
        return b"\x81" + length.to_bytes(8, "big")
    out = BytesWriter()
    write_length(out, length)
    return out.getvalue()
