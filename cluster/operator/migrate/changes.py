"""Translates the commands of a replication stream into changes of single keys, without I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

from sentrio.cluster.operator.model.errors import Failed
from sentrio.node.client.codec import Reply
from sentrio.node.client.errors import ErrorReply

Name: TypeAlias = tuple[int, bytes]
"""A key, as (database number, key name)."""

# The commands that change no key. FUNCTION is not replayed, because the function libraries are
# compared and copied separately. Sentrio logs its own bookkeeping with ECHO.
IGNORED: Final = frozenset(
    b"MULTI EXEC ECHO PING REPLCONF PUBLISH SPUBLISH SCRIPT CLUSTER FUNCTION MODULE".split()
)
FIELD_EXPIRY: Final = frozenset(b"HPEXPIREAT HPERSIST HSETEX HGETEX".split())
LIST_REMOVALS: Final = frozenset(b"LPOP RPOP LREM LTRIM".split())
REPLAYABLE_MODULES: Final = (b"JSON.", b"BF.", b"CF.", b"CMS.", b"TS.", b"FT.SUG")
"""The prefixes of those modules of Redis whose replication this file knows. Another module may log
a command whose effect depends on the clock, on random numbers or on the server's settings.
"""
MODULES_WITH_DEFAULTS: Final = (b"BF.", b"CF.", b"TS.")
"""The prefixes of the commands that give a new key parameters from the server's settings."""
NO_DEADLINE: Final = -1
NO_SUCH_KEY: Final = -2  # the reply for a missing key or a missing hash field
EXPIRY_MARGIN_MS: Final = 1000
"""A key that expires this soon may have expired on the target while its command ran."""


class CopyAgain(Failed):
    """The migration must copy everything again. The message gives the reason."""


@dataclass(slots=True)
class ListMove:
    """An element that moves between two lists. The replication stream does not name the element.

    The target's reply to the pop from ``origin`` supplies ``element`` for the push.
    """

    origin: Name
    element: bytes | None = None


class KeyChange(NamedTuple):
    """A change of one key. If ``command`` is None, the key must be copied from the source again.

    A move between two lists is split into a pop and a push, which share one :class:`ListMove`. The
    pop has it in ``pops``, and the push in ``pushes``. The push command lacks its last argument
    until the pop has returned the element.
    """

    database: int
    key: bytes
    command: list[bytes] | None = None
    pops: ListMove | None = None
    pushes: ListMove | None = None


class DatabaseChange(NamedTuple):
    """A flush or a swap of one shard's ``databases``. None stands for all databases."""

    databases: tuple[int, ...] | None
    is_swap: bool = False


def parse_database_change(database: int, argv: list[bytes]) -> DatabaseChange | None:
    """Return the change of FLUSHALL, FLUSHDB or SWAPDB, or None for another command."""
    if argv[0] == b"SWAPDB":
        return DatabaseChange((int(argv[1]), int(argv[2])), is_swap=True)
    if argv[0] == b"FLUSHDB":
        return DatabaseChange((database,))
    return DatabaseChange(None) if argv[0] == b"FLUSHALL" else None


def split_command(
    database: int, argv: list[bytes], single_key: frozenset[bytes]
) -> list[KeyChange] | None:
    """Return a command's changes, or None if only COMMAND GETKEYSANDFLAGS can name its keys.

    ``argv[0]`` is in upper case. ``single_key`` has the commands whose only key is their first
    argument.

    >>> [change.command for change in split_command(0, [b"DEL", b"a", b"b"], frozenset())]
    [[b'UNLINK', b'a'], [b'UNLINK', b'b']]
    >>> split_command(0, b"TS.MADD a 1 5 b 2 6".split(), frozenset())[1].command
    [b'TS.ADD', b'b', b'2', b'6']
    >>> split_command(0, b"XTRIM s MINID = 5-0 acked".split(), frozenset([b"XTRIM"]))
    [KeyChange(database=0, key=b's', command=None, pops=None, pushes=None)]
    """
    name = argv[0]
    if name == b"CLUSTER" and argv[1].upper() == b"FLUSHSLOT":
        return None  # Valkey logs the command itself, and not the keys that it has deleted
    if name in IGNORED:
        return []
    if name in (b"DEL", b"UNLINK"):
        return [KeyChange(database, key, [b"UNLINK", key]) for key in argv[1:]]
    if name in (b"MSET", b"MSETNX"):
        pairs = zip(argv[1::2], argv[2::2], strict=True)
        return [KeyChange(database, key, [b"SET", key, value]) for key, value in pairs]
    if name == b"TS.MADD":
        samples = zip(argv[1::3], argv[2::3], argv[3::3], strict=True)
        return [_change_series(database, [b"TS.ADD", *sample]) for sample in samples]
    if name in (b"TS.ADD", b"TS.INCRBY", b"TS.DECRBY"):
        return [_change_series(database, argv)]
    if name in (b"TS.CREATERULE", b"TS.DELETERULE"):
        return [KeyChange(database, key) for key in argv[1:3]]
    if name == b"TS._RELINK" and argv[2] not in (b"PUT", b"DEL"):
        return [KeyChange(database, argv[1])]  # a replay could change the linked key a second time
    if name == b"MOVE":
        return [KeyChange(database, argv[1]), KeyChange(int(argv[2]), argv[1])]
    if name == b"COPY":
        numbers = [argv[at + 1] for at in range(3, len(argv)) if argv[at].upper() == b"DB"]
        return [KeyChange(int(numbers[-1]) if numbers else database, argv[2])]
    if name in (b"LMOVE", b"RPOPLPUSH", b"SMOVE"):
        return _split_move(database, argv)
    # COMMAND GETKEYSANDFLAGS fails for a PFMERGE with only one key, and RedisBloom does not declare
    # the sketches that CMS.MERGE reads. It also fails for BITCONVERT, which only masters send.
    if name in (b"PFMERGE", b"CMS.MERGE", b"BITCONVERT"):
        return [KeyChange(database, argv[1])]
    if name == b"XGROUP":
        return [KeyChange(database, argv[2], argv)]
    if name in (b"XADD", b"XTRIM") and _trims_by_references(argv[2:]):
        return [KeyChange(database, argv[1])]
    if name in single_key:
        return [KeyChange(database, argv[1], None if name.startswith(b"RESTORE") else argv)]
    return None


def _change_series(database: int, argv: list[bytes]) -> KeyChange:
    """Return the change of a command that adds a sample. A replay needs the sample's timestamp.

    RedisTimeSeries logs TS.INCRBY and TS.DECRBY as the client sent them (Redis Stack 7.4), so the
    target would date the sample by its own clock.
    """
    if argv[0] == b"TS.ADD":
        has_timestamp = argv[2].isdigit()
    else:
        has_timestamp = len(argv) > 4 and argv[3].upper() == b"TIMESTAMP" and argv[4].isdigit()
    return KeyChange(database, argv[1], argv if has_timestamp else None)


def _trims_by_references(words: list[bytes]) -> bool:
    """Return whether a stream may be trimmed with an option that Redis 8.8.0 replicates wrongly."""
    return _has_any(words, (b"MINID", b"MAXLEN")) and _has_any(words, (b"DELREF", b"ACKED"))


def _split_move(database: int, argv: list[bytes]) -> list[KeyChange]:
    """Split SMOVE, LMOVE or RPOPLPUSH into a change of each of the two keys.

    Both halves can then be replayed. Otherwise a long job queue would have to be copied from the
    source again for each popped job.
    """
    name, origin, destination = argv[:3]
    if name == b"SMOVE":
        return [
            KeyChange(database, origin, [b"SREM", origin, argv[3]]),
            KeyChange(database, destination, [b"SADD", destination, argv[3]]),
        ]
    if origin == destination:
        return [KeyChange(database, origin, argv)]
    ends = [word.upper() for word in argv[3:]] or [b"RIGHT", b"LEFT"]
    move = ListMove((database, origin))
    return [
        KeyChange(database, origin, [ends[0][:1] + b"POP", origin], pops=move),
        KeyChange(database, destination, [ends[1][:1] + b"PUSH", destination], pushes=move),
    ]


def list_written_keys(database: int, argv: list[bytes], keys: Reply) -> list[KeyChange]:
    """Return the changes of a command, given the reply to COMMAND GETKEYSANDFLAGS for it.

    Raises CopyAgain for a command without keys.
    """
    if isinstance(keys, ErrorReply) or not keys:
        raise CopyAgain(f"The source has executed {argv[0].decode(errors='replace')}")
    return [KeyChange(database, key) for key, flags in keys if b"RO" not in flags]


def is_absolute(command: list[bytes]) -> bool:
    """Return whether a command's result is independent of the key's previous value."""
    if command[0] == b"SET":
        return len(command) == 3 or (len(command) == 5 and command[3].upper() == b"PXAT")
    return command[0] == b"UNLINK"


def is_exact(
    command: list[bytes], deadline: Reply, reply: Reply, now: int, fields_expire: bool
) -> bool:
    """Return whether a replayed command had the same effect on the target as on the source.

    This is for commands that depend on the key's previous value (see :func:`is_absolute`). Their
    effect may differ if the target had already expired the key or one of its fields. ``deadline``
    is the target's reply to PEXPIRETIME just before the command, and ``now`` is the target's Unix
    time in milliseconds after the command. ``fields_expire`` says whether any hash may have fields
    that expire.
    """
    if isinstance(reply, ErrorReply) or not isinstance(deadline, int):
        return False
    if isinstance(reply, list) and any(isinstance(each, ErrorReply) for each in reply):
        return False
    if deadline == NO_SUCH_KEY or 0 <= deadline <= now + EXPIRY_MARGIN_MS:
        return False
    name = command[0]
    if name in (b"HPEXPIREAT", b"HPERSIST"):
        return NO_SUCH_KEY not in reply
    if name == b"HSETEX":
        return not _has_any(command[2:], (b"KEEPTTL", b"FNX", b"FXX", b"NX", b"XX"))
    if name == b"HINCRBY" and fields_expire:
        return bool(reply != int(command[3]))
    return name != b"HGETEX"


def _has_any(words: Sequence[bytes], options: Sequence[bytes]) -> bool:
    return any(word.upper() in options for word in words)
