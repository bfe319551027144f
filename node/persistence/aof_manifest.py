"""The manifest of an append-only file: the files of the log, and their order.

The log of Redis 7 is a directory with three kinds of files:

- the *base*, at most one: the data as of the last rewrite, as a snapshot or as commands;
- *incremental* files: the changes since, in order. Each rewrite begins another one;
- *history* files: superseded by a rewrite, and not loaded. Replicas may still read them.

The manifest has a line for each::

    file appendonly.aof.2.base.rdb seq 2 type b
    file appendonly.aof.1.incr.aof seq 1 type h
    file appendonly.aof.2.incr.aof seq 2 type i

Sentrio adds a comment, which says which snapshots have no write that the log lacks::

    # covers <run ID> <fingerprint>

This module does no I/O. Format, rules and errors follow aof.c of Redis.
"""

from __future__ import annotations

import re
from itertools import pairwise
from typing import Final, NamedTuple

from sentrio.node.protocol.words import quote, split_words
from sentrio.node.system.assertions import fatal

BASE: Final = "b"
HISTORY: Final = "h"
INCREMENTAL: Final = "i"

MANIFEST_SUFFIX: Final = ".manifest"
INDEX_SUFFIX: Final = ".index"
TEMPORARY_PREFIX: Final = "temp-"
MAX_LINE_BYTES: Final = 1022
"""The maximum line length without the line ending. Redis reads lines into a 1024-byte buffer."""

_NUMBER: Final = re.compile(rb"[ \t\n\v\f\r]*([+-]?[0-9]+)")
_COVERAGE: Final = re.compile(rb"# covers ([0-9a-f]+) ?([0-9a-f]*)")


class CoveredSnapshots(NamedTuple):
    """The snapshots that a log supersedes: those of one run, and the one that this run found.

    The run ID is recorded before that run saves, so the manifest also covers the snapshot in a copy
    of a running node's folder. ``fingerprint`` may be empty (:mod:`.snapshot_file`).
    """

    run_id: str
    fingerprint: str

    def includes(self, run_id: bytes, fingerprint: str) -> bool:
        """Return whether a snapshot with this run ID and fingerprint is one of them."""
        return run_id == self.run_id.encode() or fingerprint == self.fingerprint != ""


class ManifestError(Exception):
    """A manifest that cannot be parsed.

    reason   the error message, as Redis words it
    number   the line's number, from 1; 0 if the error concerns no single line
    line     the line, stripped
    """

    def __init__(self, reason: str, number: int = 0, line: str = "") -> None:
        super().__init__(reason)
        self.reason = reason
        self.number = number
        self.line = line


class AofFile:
    """One file of the log: its name inside the directory, its sequence number, its kind."""

    __slots__ = ("name", "sequence", "kind")

    def __init__(self, name: str, sequence: int, kind: str) -> None:
        self.name = name
        self.sequence = sequence
        self.kind = kind

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, AofFile):
            return NotImplemented
        return (self.name, self.sequence, self.kind) == (other.name, other.sequence, other.kind)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"AofFile({self.name!r}, {self.sequence}, {self.kind!r})"


class AofManifest:
    """The list of the files that make up an AOF.

    To change the manifest in use, modify a copy, and switch to the copy once it is on disk.
    """

    __slots__ = (
        *("name", "base", "incremental", "history"),
        *("base_sequence", "incremental_sequence", "coverage"),
    )

    def __init__(self, name: str) -> None:
        self.name = name  # the directive `appendfilename`: prefix of all file names
        self.base: AofFile | None = None
        # Sorted by sequence number. Changes are appended to the last file.
        self.incremental: list[AofFile] = []
        self.history: list[AofFile] = []  # the most recently superseded first
        # The last sequence numbers in use. They only grow, so that no file name is used twice.
        self.base_sequence = 0
        self.incremental_sequence = 0
        # Other programs drop this when they write a manifest.
        self.coverage: CoveredSnapshots | None = None

    @property
    def is_empty(self) -> bool:
        """Return whether there is nothing to load."""
        return self.base is None and not self.incremental

    @property
    def files(self) -> list[AofFile]:
        """The files to load, in order."""
        return [*([self.base] if self.base is not None else ()), *self.incremental]

    def copy(self) -> AofManifest:
        """Return a manifest with the same files."""
        other = AofManifest(self.name)
        other.base = self.base
        other.incremental = list(self.incremental)
        other.history = list(self.history)
        other.base_sequence = self.base_sequence
        other.incremental_sequence = self.incremental_sequence
        other.coverage = self.coverage
        return other

    def add_base(self, *, snapshot: bool) -> AofFile:
        """Add a base file and return it. The previous base becomes a history file."""
        if self.base is not None:
            self._retire(self.base)
        self.base_sequence += 1
        suffix = "rdb" if snapshot else "aof"
        name = f"{self.name}.{self.base_sequence}.base.{suffix}"
        self.base = AofFile(name, self.base_sequence, BASE)
        return self.base

    def adopt_base(self, name: str) -> None:
        """Register a single-file AOF of Redis 6 as the base file."""
        self.base_sequence = 1
        self.base = AofFile(name, 1, BASE)

    def add_incremental(self) -> AofFile:
        """Add an incremental file to append to, and return it."""
        self.incremental_sequence += 1
        name = f"{self.name}.{self.incremental_sequence}.incr.aof"
        file = AofFile(name, self.incremental_sequence, INCREMENTAL)
        self.incremental.append(file)
        return file

    def last_incremental(self) -> AofFile:
        """Return the file to append to; add one if there is none."""
        return self.incremental[-1] if self.incremental else self.add_incremental()

    def retire_incremental(self, *, keep_last: bool) -> None:
        """Turn the incremental files into history files, since the new base has their changes.

        With ``keep_last``, keep the last incremental file, which was opened when the rewrite began.
        """
        kept = self.incremental[-1:] if keep_last else []
        for file in self.incremental[: len(self.incremental) - len(kept)]:
            self._retire(file)
        self.incremental = kept

    def _retire(self, file: AofFile) -> None:
        self.history.insert(0, AofFile(file.name, file.sequence, HISTORY))


def check_replacement(old: AofManifest, new: AofManifest) -> None:
    """Assert that ``new`` lists a complete log if ``old`` does. Call this before it is written."""
    for earlier, later in pairwise(new.incremental):
        assert earlier.sequence < later.sequence, fatal("the files of the log are out of order")
    assert new.base is not None or old.base is None, fatal("the log loses its base")
    if new.base == old.base and old.incremental:
        # Without a rewrite, the log only grows or is truncated at its end.
        assert new.incremental, fatal("the log loses all changes since its base")
        for had, has in zip(old.incremental, new.incremental, strict=False):
            assert had == has, fatal("the log has a gap")


def manifest_name(name: str) -> str:
    """Return the manifest's file name for an `appendfilename`."""
    return name + MANIFEST_SUFFIX


def temporary_incremental_name(name: str) -> str:
    """Return the name of the file that takes changes while a new log has no base yet."""
    return f"{TEMPORARY_PREFIX}{name}.incr"


def format_manifest(manifest: AofManifest) -> bytes:
    """Return the content of the manifest file."""
    lines = [
        b"file %b seq %d type %b\n" % (_quote(file.name), file.sequence, file.kind.encode())
        for file in (
            *([manifest.base] if manifest.base is not None else ()),
            *manifest.history,
            *manifest.incremental,
        )
    ]
    if lines and manifest.coverage is not None:
        lines.insert(0, f"# covers {' '.join(manifest.coverage)}".strip().encode() + b"\n")
    return b"".join(lines) or b"# The log has no files yet.\n"  # an empty file counts as damaged


def parse_manifest(content: bytes, name: str) -> AofManifest:
    r"""Parse a manifest; ``name`` is the directive `appendfilename`. Raises ManifestError.

    >>> manifest = parse_manifest(b"file log.1.incr.aof seq 1 type i\n", "log")
    >>> manifest.add_incremental()
    AofFile('log.2.incr.aof', 2, 'i')
    """
    manifest = AofManifest(name)
    lines = content.split(b"\n")
    unfinished = lines.pop()
    if not lines and not unfinished:
        raise ManifestError("Found an empty AOF manifest")
    if unfinished:
        lines.append(unfinished)
    for number, raw in enumerate(lines, 1):
        if covered := _COVERAGE.fullmatch(raw):
            manifest.coverage = CoveredSnapshots(covered[1].decode(), covered[2].decode())
        if raw.startswith(b"#"):
            continue
        line = raw.strip(b" \t\r\n")
        shown = line.decode("utf-8", "surrogateescape")
        if len(raw) > MAX_LINE_BYTES or (unfinished and number == len(lines)):
            raise ManifestError("The AOF manifest file contains too long line", number, shown)
        try:
            _add_line(manifest, line)
        except ManifestError as error:
            raise ManifestError(error.reason, number, shown) from None
    return manifest


def _add_line(manifest: AofManifest, line: bytes) -> None:
    words = split_words(line) if line else None
    if words is None or len(words) < 6 or len(words) % 2:
        raise ManifestError("Invalid AOF manifest file format")
    file_name = b""
    sequence = 0
    kind = b""
    # Unknown fields are ignored, because later versions may add new fields.
    for field, value in zip(words[::2], words[1::2], strict=True):
        match field.lower():
            case b"file":
                file_name = value
                if b"/" in file_name or b"\\" in file_name:
                    raise ManifestError("File can't be a path, just a filename")
            case b"seq":
                number = _NUMBER.match(value)
                sequence = int(number[1]) if number is not None else 0
            case b"type":
                kind = value[:1]
            case _:
                pass
    if not file_name or not sequence or not kind:
        raise ManifestError("Invalid AOF manifest file format")
    file = AofFile(file_name.decode("utf-8", "surrogateescape"), sequence, kind.decode("latin-1"))
    if file.kind == BASE:
        if manifest.base is not None:
            raise ManifestError("Found duplicate base file information")
        manifest.base = file
        manifest.base_sequence = sequence
    elif file.kind == HISTORY:
        manifest.history.append(file)
    elif file.kind == INCREMENTAL:
        if sequence <= manifest.incremental_sequence:
            raise ManifestError("Found a non-monotonic sequence number")
        manifest.incremental.append(file)
        manifest.incremental_sequence = sequence
    else:
        raise ManifestError("Unknown AOF file type")


def _quote(name: str) -> bytes:
    """Return the name as one word of a line, quoted if necessary."""
    octets = name.encode("utf-8", "surrogateescape")
    if octets and all(33 <= byte <= 126 and byte not in b"\\\"'" for byte in octets):
        return octets
    return quote(octets)
