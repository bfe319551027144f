"""The manifest of a backup: its files with their checksums, and the slots of each shard.

The manifest is written last, so a folder without a manifest has no complete backup. The manifest's
own `sha256` covers all its other fields, since a wrong slot range would silently drop keys.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from sentrio.cluster.operator.model.errors import Refused
from sentrio.node.protocol.folder_format import BACKUP_FORMAT, NewerFormat
from sentrio.node.protocol.slots import find_ranges, parse_range

MANIFEST_NAME: Final = "manifest.json"
USERS_NAME: Final = "users.acl"
SHARD_NAME: Final = "shard-{}.rdb"


@dataclass(frozen=True, slots=True)
class FileEntry:
    """A file in the backup's folder. ``size`` is in bytes."""

    name: str
    size: int
    sha256: str

    @classmethod
    def of(cls, name: str, content: bytes) -> FileEntry:
        """Return the entry of a file with this content."""
        return cls(name, len(content), hashlib.sha256(content).hexdigest())


@dataclass(frozen=True, slots=True)
class ManifestEntry:
    """The manifest's entry for the snapshot of one master.

    ``slots`` are the slots that the master owned, and ``importing`` the slots that were moving to
    it key by key, both as bitmasks. Keys in any other slot were invisible to clients, and are not
    restored. ``memory_limit`` is its `maxmemory`. The remaining fields are informational. ``keys``
    is the key count from the master's INFO.
    """

    file: FileEntry
    slots: int
    importing: int
    keys: int
    master: str
    product: str
    memory_limit: int = 0


@dataclass(frozen=True, slots=True)
class Manifest:
    """The description of a complete backup. ``created`` is its snapshot time, in ISO 8601.

    ``origin`` has IDs by which a restore recognizes the deployment that was backed up.
    """

    created: str
    shards: list[ManifestEntry]
    users: FileEntry | None
    origin: frozenset[str] = frozenset()

    def as_json(self) -> dict[str, Any]:
        """Return the content of the manifest's file."""
        document = {
            "format": BACKUP_FORMAT.version,
            "created": self.created,
            "shards": [_encode_shard(shard) for shard in self.shards],
            "users": _encode_file(self.users) if self.users else None,
            "origin": sorted(self.origin),
        }
        return {**document, "sha256": _hash(document)}


def read_manifest(path: Path) -> Manifest:
    """Read a manifest's file. Raises OSError, and Refused if it is damaged or too new."""
    try:
        document = json.loads(path.read_bytes())
        if document.pop("sha256") != _hash(document):
            raise ValueError("its checksum does not match")
        BACKUP_FORMAT.check(document["format"], path.parent)
        users = document["users"]
        shards = [_decode_shard(shard) for shard in document["shards"]]
        origin = frozenset(document.get("origin", ()))
        return Manifest(document["created"], shards, _decode_file(users) if users else None, origin)
    except NewerFormat as error:
        raise Refused(str(error)) from None
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        fault = error if isinstance(error, ValueError) else "it is not a manifest"
        raise Refused(
            f"{path} is damaged: {fault}. Use another copy, or name the RDB files themselves."
        ) from None


def _hash(document: dict[str, Any]) -> str:
    return hashlib.sha256(json.dumps(document, sort_keys=True).encode()).hexdigest()


def _encode_file(entry: FileEntry) -> dict[str, Any]:
    return {"file": entry.name, "bytes": entry.size, "sha256": entry.sha256}


def _decode_file(fields: dict[str, Any]) -> FileEntry:
    if Path(fields["file"]).name != fields["file"]:
        raise ValueError("it names a file outside its folder")
    return FileEntry(fields["file"], fields["bytes"], fields["sha256"])


def _encode_shard(shard: ManifestEntry) -> dict[str, Any]:
    return {
        **_encode_file(shard.file),
        "slots": _encode_slots(shard.slots),
        "importing": _encode_slots(shard.importing),
        "keys": shard.keys,
        "master": shard.master,
        "product": shard.product,
        "maxmemory": shard.memory_limit,
    }


def _decode_shard(fields: dict[str, Any]) -> ManifestEntry:
    return ManifestEntry(
        _decode_file(fields),
        _decode_slots(fields["slots"]),
        _decode_slots(fields["importing"]),
        fields["keys"],
        fields["master"],
        fields["product"],
        fields.get("maxmemory", 0),
    )


def _encode_slots(slots: int) -> list[str]:
    return [f"{first}-{last}" for first, last in find_ranges(slots)]


def _decode_slots(ranges: list[str]) -> int:
    return sum((2 << last) - (1 << first) for first, last in map(parse_range, ranges))
