"""Translates the definitions that Redis's modules save and log into the metadata of our modules.

The translations are pure functions that modules declare. A node applies them when it loads a file
or follows a master, and `restore` and `migrate` apply them without a node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final, TypeAlias
from zlib import crc32

from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.module_api.metadata import (
    INITIAL,
    MAX_LINEAGE,
    MAX_METADATA_BYTES,
    RANDOM_BITS,
    Changes,
    Entries,
    Revision,
    apply_changes,
)
from sentrio.node.module_api.packages import refuse_missing_package
from sentrio.node.module_api.saved_fields import SavedFields
from sentrio.node.protocol.refusals import REFUSED
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.rdb.input import IncompleteInput, RdbInput
from sentrio.node.rdb.module import END
from sentrio.node.rdb.module_record import ModuleRecord
from sentrio.node.rdb.omissions import MAX_NAME_BYTES, Omissions

RecordTranslator: TypeAlias = Callable[
    [SavedFields, int, Callable[[str], object]], Mapping[bytes, bytes]
]
CommandTranslator: TypeAlias = Callable[
    [Mapping[bytes, bytes], ArgumentCursor], Mapping[bytes, bytes | None]
]

TRANSLATION_ERRORS: Final = (ValueError, ReplyError, ModuleNotFoundError)


class Translations:
    """The translators of one or more modules, each with the name of its module.

    ``records`` is keyed by the name of a module type, and ``commands`` by a name in lower case.
    """

    def __init__(self, parts: Iterable[Translations] = ()) -> None:
        self.records: dict[str, tuple[str, RecordTranslator]] = {}
        self.commands: dict[bytes, tuple[str, CommandTranslator]] = {}
        for part in parts:
            self.records |= part.records
            self.commands |= part.commands

    def import_records(self, records: Iterable[ModuleRecord], omissions: Omissions) -> Revision:
        """Return the metadata for a snapshot's auxiliary records, and list what they lack."""
        revision = INITIAL
        for record in records:
            # Many modules always write a record: without fields, or with a count of 0.
            if record.fields not in ([], [0]):
                try:
                    changes = self._translate(record, omissions)
                    revision = _derive(revision, apply_changes(revision.entries, changes))
                except TRANSLATION_ERRORS as error:
                    subject = f"the auxiliary data of the module type {record.name}"
                    omissions.add(f"{subject} ({_explain(error)})")
        return revision

    def _translate(self, record: ModuleRecord, omissions: Omissions) -> Changes:
        if record.name not in self.records:
            raise ValueError("no matching module")
        module, translate = self.records[record.name]
        fields = SavedFields(record.fields)
        entries = translate(fields, record.version, omissions.add)
        if fields.remaining():
            raise ValueError(f"{fields.remaining()} fields are left over")
        return {module: entries}

    def import_commands(self, base: Revision, commands: Iterable[list[bytes]]) -> Revision:
        """Return the metadata after logged commands, which is ``base`` if nothing changes.

        Raises ValueError with a noun phrase that says which command cannot be carried over.
        """
        entries = base.entries
        argv = [b""]
        try:
            for argv in commands:
                module, translate = self.commands[argv[0].lower()]
                changes = translate(entries.get(module, {}), ArgumentCursor(argv, 1))
                entries = apply_changes(entries, {module: changes})
            return _derive(base, entries)
        except TRANSLATION_ERRORS as error:
            words = b" ".join([argv[0].upper(), *argv[1:2]])[:MAX_NAME_BYTES]
            subject = f"the command {words.decode(errors='backslashreplace')}"
            raise ValueError(f"{subject} ({_explain(error)})") from None


def parse_saved_fields(data: bytes) -> SavedFields:
    r"""Return the fields in a string that `RedisModule_SaveDataTypeToString` has made.

    Raises ValueError if the string is malformed.

    >>> parse_saved_fields(b"\x05\x03tea").take_string()
    b'tea'
    """
    source = RdbInput(data + bytes([END]))
    record = ModuleRecord(0, True)
    try:
        record.read(source)
    except IncompleteInput:
        raise ValueError("the last field is incomplete") from None
    if source.at < len(source.data):
        raise ValueError("data follow the last field")
    return SavedFields(record.fields)


def _derive(base: Revision, entries: Entries) -> Revision:
    """Return a successor of ``base`` with ``entries``. Raises ValueError if it is too large.

    The version depends only on ``base`` and the result, and not on the time. A node that loads the
    same file again therefore does not override later changes that other shards have made.
    """
    if entries == base.entries:
        return base
    data = Revision(base.lineage, entries).encode()
    if len(data) > MAX_METADATA_BYTES:
        raise ValueError(f"the definitions of modules would exceed {MAX_METADATA_BYTES >> 20} MiB")
    version = ((base.version >> RANDOM_BITS) + 1) << RANDOM_BITS | crc32(data)
    return Revision((version, *base.lineage)[:MAX_LINEAGE], entries)


def _explain(error: Exception) -> str:
    if isinstance(error, ModuleNotFoundError):
        error = refuse_missing_package(error)
    text = error.text.decode(errors="replace") if isinstance(error, ReplyError) else str(error)
    return " ".join(text.removeprefix(REFUSED.decode()).splitlines())
