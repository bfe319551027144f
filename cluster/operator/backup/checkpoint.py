"""Records the progress of a restore, so that a second run can resume it.

Each target has one checkpoint file in the operator's state folder, never in the backup's folder.
The file exists from before the first write until the restore is complete. Restoring another backup
replaces the file, because that restore overwrites the keys that the old checkpoint counts as
written.
"""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from sentrio.node.disk.files import SYSTEM_FILES
from sentrio.node.disk.replacement import read_file, replace_file

MAX_AGE_SECONDS: Final = 24 * 3600
"""An older checkpoint is not resumed. The target may be in use again by then, so the operator must
decide again whether to write to it.
"""


@dataclass(slots=True)
class Checkpoint:
    """The progress of a restore, as acknowledged by the target.

    - ``histories`` are the replication IDs of the masters that acknowledged the writes.
    - ``file`` is the index of the file in progress. All earlier files are complete.
    - ``records`` is the number of that file's records that are complete.
    - ``keys`` is the number of keys that were written.
    - ``persistent`` is the number of written keys that cannot expire, and so must still exist.
    - ``replace`` is whether the restore was started with `--replace`.
    - ``had_keys`` is whether the target had keys before the first run.
    """

    histories: list[str]
    file: int = 0
    records: int = 0
    keys: int = 0
    persistent: int = 0
    replace: bool = False
    had_keys: bool = True


class CheckpointFile:
    """The checkpoint of the backup with this ``digest``, for the target with these ``ids``.

    A target is recognized by any one of its IDs, since nodes may come and go between two runs.
    """

    def __init__(self, folder: Path, digest: str, ids: AbstractSet[str]) -> None:
        self._ids = ids
        self._digest = digest
        target = hashlib.sha256(" ".join(sorted(ids)).encode()).hexdigest()
        self.path = folder / f"restore-{target[:16]}.json"

    def load(self) -> Checkpoint | None:
        """Return the checkpoint of an unfinished restore, or None if there is no recent one."""
        for path in sorted(self.path.parent.glob("restore-*.json")):
            with suppress(OSError, ValueError, KeyError, TypeError):
                document = json.loads(read_file(str(path)))
                if not self._ids.isdisjoint(document["target"]):
                    self.path = path
                    is_recent = abs(time.time() - path.stat().st_mtime) < MAX_AGE_SECONDS
                    if is_recent and document["backup"] == self._digest:
                        return Checkpoint(**document["checkpoint"])
        return None

    def save(self, checkpoint: Checkpoint) -> None:
        """Save a checkpoint. Raises OSError."""
        document = {
            "backup": self._digest,
            "target": sorted(self._ids),
            "checkpoint": asdict(checkpoint),
        }
        SYSTEM_FILES.make_folder(self.path.parent)
        replace_file(str(self.path), json.dumps(document).encode())

    def clear(self) -> None:
        """Delete the checkpoint."""
        with suppress(OSError):
            self.path.unlink()
