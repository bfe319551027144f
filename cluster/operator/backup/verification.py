"""Reads a whole backup, or plain RDB files, to verify the data and summarize the contents.

Files are only ever opened for reading.
"""

from __future__ import annotations

import hashlib
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import trio

from sentrio.cluster.operator.backup.batching import KeyFilter, RecordStatistics
from sentrio.cluster.operator.backup.limits import SourceMemory
from sentrio.cluster.operator.backup.manifest import (
    MANIFEST_NAME,
    SHARD_NAME,
    FileEntry,
    Manifest,
    ManifestEntry,
    read_manifest,
)
from sentrio.cluster.operator.backup.module_values import make_registry
from sentrio.cluster.operator.backup.users import Users, parse_users
from sentrio.cluster.operator.cli.display import Display, ProgressMeter
from sentrio.cluster.operator.cli.replies import format_key
from sentrio.cluster.operator.model.errors import Refused
from sentrio.node.bundle import BUNDLED_MODULES
from sentrio.node.composition import DATA_TYPES
from sentrio.node.module_api.foreign import Translations
from sentrio.node.module_api.metadata import (
    INITIAL,
    LOG_NAME,
    Revision,
    apply_changes,
    parse_revision,
)
from sentrio.node.persistence.loading import check_end
from sentrio.node.protocol import pattern as patterns
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.protocol.slots import ALL_SLOTS
from sentrio.node.protocol.words import quote
from sentrio.node.rdb.foreign import BLESS_NAME
from sentrio.node.rdb.format import RdbError, UnsupportedFormat
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.rdb.reader import RdbReader, RdbRecord
from sentrio.node.replication.payload import MARK_LENGTH
from sentrio.node.scripting.libraries import parse_library_shebang
from sentrio.node.structures.collection import Limits
from sentrio.node.structures.module_value import ModuleValue

TYPES: Final = make_registry(DATA_TYPES)
TRANSLATIONS: Final = Translations(each._declared.translations for each in BUNDLED_MODULES)
READ_BYTES: Final = 128 << 10


class RdbFile:
    """One RDB file. ``shard`` is its entry in the manifest, if there is a manifest.

    With a glob-style ``pattern``, only the matching keys are included, and libraries and metadata
    are left out. ``sha256``, ``inventory``, ``libraries``, ``metadata``, ``imported`` and
    ``omissions`` are complete after :meth:`verify`.
    """

    def __init__(self, path: Path, shard: ManifestEntry | None, pattern: bytes | None) -> None:
        self.path = path
        self.shard = shard
        self.pattern = pattern
        self.matcher = None if pattern is None else patterns.compile(pattern)
        self.filter = KeyFilter(shard.slots | shard.importing if shard else ALL_SLOTS, self.matcher)
        self.sha256 = ""
        self.used_memory = 0  # in bytes, on the server that wrote the file
        self.inventory = RecordStatistics(TYPES, self.filter, int(time.time() * 1000))
        self.libraries: dict[bytes, bytes] = {}  # the code of each function library, by name
        self.metadata = INITIAL  # the metadata of modules
        self.imported = INITIAL  # the metadata that stands for the definitions of Redis's modules
        self.omissions = Omissions()  # what cannot be carried over
        self._is_read = False  # whether the file has been read to its end before

    @property
    def keys(self) -> int:
        """The number of keys to restore."""
        return sum(self.inventory.by_database.values())

    @property
    def used_slots(self) -> int:
        """The slots in which the file has keys, as a bitmask."""
        return sum(1 << slot for slot, count in enumerate(self.inventory.by_slot) if count)

    async def verify(self, meter: ProgressMeter) -> None:
        """Check the file's checksums, and decode every value. Raises Refused."""
        self.sha256 = _check_file(self.path, self.shard.file if self.shard else None)
        for records in self.read():
            self.inventory.add(records)
            meter.add(keys=len(records))
            await trio.lowlevel.checkpoint()

    async def skip_types(self, names: set[str]) -> None:
        """Exclude the keys of these module types, and list them in ``omissions``."""
        if not names & self.inventory.module_examples.keys():
            return
        self.inventory = RecordStatistics(TYPES, self.filter, int(time.time() * 1000))
        for records in self.read():
            kept = []
            for record in records:
                if not isinstance(record.value, ModuleValue) or record.value.type_name not in names:
                    kept.append(record)
                elif self.filter.find_slot(record) >= 0:
                    self.omissions.add_key(record.value.type_name, record.key)
            self.inventory.add(kept)
            await trio.lowlevel.checkpoint()
        self.filter.skipped_types |= names

    def read(self) -> Iterator[list[RdbRecord]]:
        """Yield all keys of the file in batches, even those that ``filter`` excludes.

        Raises Refused.
        """
        reader = RdbReader(TYPES.codecs, Limits())
        is_first = not self._is_read
        reader.on_blessed.append(self._note_blessed)
        with _reading(self.path), self.path.open("rb") as file:
            while not reader.finished and (data := file.read(READ_BYTES)):
                yield reader.feed(data)
            check_end(reader)
            self.used_memory = int(reader.aux.get(b"used-mem", 0))
            rest = reader.rest + file.read(MARK_LENGTH + 1)
            self._is_read = True
            if self.pattern is None and is_first:
                self.libraries = {parse_library_shebang(code)[0]: code for code in reader.functions}
                self.metadata = parse_revision(reader.aux.get(LOG_NAME, b""))
                self.imported = TRANSLATIONS.import_records(reader.module_records, self.omissions)
        # `redis-cli --rdb -` leaves the transfer's EOF mark at the end of the file. Any other
        # trailing data may be writes that a restore would lose.
        if len(rest) not in (0, MARK_LENGTH):
            raise Refused(
                f"{self.path} has more data after its snapshot. If it is an append-only file, "
                "start a server on a copy, and back up that server."
            )

    def _note_blessed(self, key: bytes) -> None:
        if not self._is_read and (self.matcher is None or self.matcher(key)):
            self.omissions.add_key(BLESS_NAME, key)


@dataclass(slots=True)
class Contents:
    """A verified backup. ``manifest`` is None for plain RDB files."""

    manifest: Manifest | None
    files: list[RdbFile]
    users: Users = field(default_factory=dict)

    @property
    def keys(self) -> int:
        """The number of keys, including keys that have expired since the backup was taken."""
        return sum(file.keys for file in self.files)

    @property
    def expired(self) -> int:
        """The number of keys that had expired when the verification began."""
        return sum(file.inventory.expired for file in self.files)

    @property
    def memory(self) -> SourceMemory:
        """The memory of the masters that were backed up."""
        limit = max(file.shard.memory_limit if file.shard else 0 for file in self.files)
        return SourceMemory(limit, max(file.used_memory for file in self.files))

    @property
    def databases(self) -> dict[int, int]:
        """The number of keys in each database that has any."""
        counts = sum((Counter(file.inventory.by_database) for file in self.files), Counter[int]())
        return dict(sorted(counts.items()))

    @property
    def metadata(self) -> Revision:
        """The metadata of modules, such as search index definitions.

        Among Sentrio's files, the newest revision wins. The definitions in Redis's files are added
        to it, and if those differ, the first file wins.
        """
        newest = max((file.metadata for file in self.files), key=lambda each: each.version)
        entries = newest.entries
        for file in reversed(self.files):
            entries = apply_changes(entries, file.imported.entries)
        return Revision(newest.lineage, entries)

    @property
    def omissions(self) -> list[str]:
        """The descriptions of everything that cannot be carried over."""
        return [*dict.fromkeys(line for file in self.files for line in file.omissions.describe())]

    @property
    def libraries(self) -> dict[bytes, bytes]:
        """The code of each function library, by name. If files differ, the first file wins."""
        return {name: code for file in self.files[::-1] for name, code in file.libraries.items()}

    @property
    def digest(self) -> str:
        """A hash that identifies the data to restore, independent of the files' paths."""
        parts = [file.sha256 for file in self.files] + ["manifest" if self.manifest else "plain"]
        parts += [file.pattern.hex() for file in self.files if file.pattern is not None]
        return hashlib.sha256(" ".join(parts).encode()).hexdigest()

    def as_json(self) -> dict[str, Any]:
        """Return a summary for `--json`."""
        return {
            "created": self.manifest.created if self.manifest else None,
            "files": {str(file.path): file.keys for file in self.files},
            "keys": self.keys,
            "expired": self.expired,
            "databases": {str(number): count for number, count in self.databases.items()},
            "libraries": len(self.libraries),
            "users": len(self.users),
            "unsupported": self.omissions,
        }


async def verify(paths: Sequence[Path], display: Display, pattern: bytes | None = None) -> Contents:
    """Verify the folder of a backup, or RDB files and folders of them, and show what they contain.

    With a glob-style ``pattern``, the contents are only the matching keys. Raises Refused, with the
    name of the file that is missing, damaged or unreadable.
    """
    contents = _find_files(paths, pattern)
    expected = sum(file.shard.keys for file in contents.files if file.shard)
    with display.progress("Verifying", 0, expected) as meter:
        for file in contents.files:
            await file.verify(meter)
    _resolve_duplicates(contents.files)
    _describe(contents, display)
    if pattern is not None and not contents.keys:
        display.warn(
            f"No key matches the pattern {quote(pattern).decode()}, so there is nothing to "
            "restore. A pattern must match the whole key, as with KEYS."
        )
    return contents


def _find_files(paths: Sequence[Path], pattern: bytes | None) -> Contents:
    files = []
    for path in paths:
        with _reading(path):
            if not path.is_dir():
                files.append(RdbFile(path, None, pattern))
            elif not (path / MANIFEST_NAME).exists():
                files += [RdbFile(each, None, pattern) for each in _list_plain_files(path)]
            elif len(paths) == 1:
                return _open_backup(path, pattern)
            else:
                raise Refused(f"{path} is a whole backup. Restore it on its own.")
    return Contents(None, files)


def _list_plain_files(folder: Path) -> list[Path]:
    if any(folder.glob(SHARD_NAME.format("*") + "*")):
        raise Refused(
            f"{folder / MANIFEST_NAME} is missing, so the backup may be incomplete. To restore its "
            "RDB files anyway, name them instead of the folder."
        )
    if (folder / "snapshots").is_dir() and (folder / "log").is_dir():
        raise Refused(f"{folder} is an archive. Choose a time with --to.")
    if any(folder.glob("*.incr.aof")):
        raise Refused(
            f"{folder} has append-only files, whose writes are in no RDB file. Start a server on a "
            "copy, and back up that server."
        )
    found = sorted(path for path in folder.iterdir() if path.suffix == ".rdb")
    if not found:
        raise Refused(f"{folder} has neither {MANIFEST_NAME} nor RDB files.")
    return found


def _open_backup(folder: Path, pattern: bytes | None) -> Contents:
    with _reading(folder / MANIFEST_NAME):
        manifest = read_manifest(folder / MANIFEST_NAME)
    contents = Contents(
        manifest, [RdbFile(folder / shard.file.name, shard, pattern) for shard in manifest.shards]
    )
    if manifest.users:
        path = folder / manifest.users.name
        _check_file(path, manifest.users)
        contents.users = parse_users(path.read_bytes().splitlines()) if pattern is None else {}
    return contents


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    """Turn the errors of reading a file into Refused."""
    try:
        yield
    except OSError as error:
        raise Refused(f"Cannot read {path}: {error.strerror}") from None
    except UnsupportedFormat as error:
        raise Refused(f"Cannot read {path}: {error.message}.") from error
    except (RdbError, ReplyError, ValueError) as error:
        raise Refused(
            f"{path} is damaged, or has data that Sentrio does not support: {error}"
        ) from None


def _check_file(path: Path, expected: FileEntry | None) -> str:
    """Return a file's SHA-256. Raises Refused if it does not match the manifest's entry."""
    with _reading(path), path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
        size = file.tell()
    if expected and digest != expected.sha256:
        fault = "its checksum differs from the manifest's"
        if size != expected.size:
            fault = f"it has {size} bytes instead of {expected.size}"
        raise Refused(f"{path} is damaged: {fault}. Use another copy of the backup.")
    return digest


def _resolve_duplicates(files: Sequence[RdbFile]) -> None:
    """Keep only the slot owner's copy of each key that is in two files.

    While a slot moves key by key, the target has a key before the source deletes it. Clients use
    the source's copy for as long as it exists. Raises Refused for a duplicate if there is no
    manifest to name the owner.
    """
    seen = shared = 0
    for file in files:
        shared |= seen & file.used_slots
        seen |= file.used_slots
    holders: dict[tuple[int, bytes], RdbFile] = {}
    for file in files:
        for slot, record in _read_slots(file, shared & file.used_slots):
            name = record.db, record.key
            other = holders.setdefault(name, file)
            if other is file:
                continue
            if file.shard is None:
                raise Refused(
                    f"{other.path} and {file.path} both have the key {format_key(record.key)}. "
                    "Restore one of them, and then the other with --replace."
                )
            holders[name], loser = (file, other) if file.shard.slots >> slot & 1 else (other, file)
            loser.filter.superseded.add(name)
            loser.inventory.by_database[record.db] -= 1


def _read_slots(file: RdbFile, slots: int) -> Iterator[tuple[int, RdbRecord]]:
    """Yield the file's records in these slots, each with its slot."""
    wanted = KeyFilter(slots, file.matcher)
    for records in file.read() if slots else ():
        for record in records:
            if (slot := wanted.find_slot(record)) >= 0:
                yield slot, record


def _describe(contents: Contents, display: Display) -> None:
    libraries, entries = contents.libraries, contents.metadata.entries
    for file in contents.files:
        if apply_changes(entries, file.imported.entries) != entries:
            display.warn(
                f"{file.path} defines a search index or dictionary differently than an earlier "
                "file, whose definition is used."
            )
        if strays := file.inventory.strays:
            display.warn(
                f"{file.path} has {strays} keys in slots that its master did not own. No client "
                "could read them, and they are left out."
            )
        for name, code in file.libraries.items():
            if code != libraries[name]:
                display.warn(
                    f"{file.path} has another version of the function library {name.decode()} "
                    "than an earlier file, whose version is used."
                )
    summary = contents.as_json()
    what = f"The backup of {summary['created']} is" if contents.manifest else "The RDB files are"
    expired = f" ({summary['expired']} have expired since)" if summary["expired"] else ""
    display.good(
        f"{what} intact. Keys: {contents.keys}{expired}, databases: {len(contents.databases)}, "
        f"function libraries: {len(libraries)}, users: {len(contents.users)}"
    )
