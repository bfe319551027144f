"""Checks that a replica can load the snapshot of another product, before it deletes its own data.

The snapshot is parsed while it is written to disk, and its keys are discarded. That can take
longer than loading it, so the snapshots of Sentrio are exempt.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.rdb.format import CHECKSUM_FIELD, RdbError

if TYPE_CHECKING:
    from sentrio.node.persistence.loading import Loading

HEADER_BYTES: Final = 256
"""If a snapshot has CHECKSUM_FIELD, which only Sentrio writes, the field is within these bytes."""


class SnapshotCheck:
    """The check of one snapshot. With ``may_skip``, data that can be left out are no fault."""

    def __init__(self, loader: Loading, may_skip: bool) -> None:
        self._loader = loader
        self._reader, _ = loader.open_reader()
        self._may_skip = may_skip
        self._received = 0  # bytes

    @property
    def _is_needed(self) -> bool:
        return CHECKSUM_FIELD not in self._reader.aux

    def feed(self, data: bytes) -> None:
        """Check the next bytes of the snapshot. Raises RdbError."""
        split = max(0, HEADER_BYTES - self._received)
        self._received += len(data)
        try:
            for part in (data[:split], data[split:]):
                if self._is_needed:
                    self._reader.feed(part)
        except RdbError:
            if self._is_needed:  # the header and the fault may have been in the same part
                raise

    def finish(self) -> None:
        """Log what cannot be carried over. Raises RdbError and UnsupportedData."""
        if self._is_needed:
            omissions = self._loader.end_reading(self._reader)
            if not self._may_skip:  # otherwise they are logged when the snapshot is loaded
                self._loader.admit_omissions(omissions)
