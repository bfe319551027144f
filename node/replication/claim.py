"""The position that a replica reports to its master before an automatic resync (REPLCONF HISTORY).

This is a Sentrio extension. The master replies OK if the resync is safe, and BEHIND if it has
restarted without the replica's data or has merely taken over the real master's address
(:mod:`.restart`). DIVERGED means that each has data that the other lacks, so that promoting the
replica is no remedy. Redis and Valkey reject the option as unknown.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from sentrio.node.persistence.lineage import Position

BEHIND: Final = b"BEHIND This master has restarted without data that one of its replicas has"
FOREIGN: Final = b"BEHIND This master has never had the replica's history"
DIVERGED: Final = b"DIVERGED This master has continued without data that the replica has"
CLAIM_SYNTAX: Final = b"<replication ID>:<offset>:<0 or 1>[:<0 or 1>:<0 or 1>:<group ID>]"

_FORMAT: Final = re.compile(
    rb"([0-9a-f]{40}):([0-9]{1,19}):([01])(?::([01]):([01]):([0-9a-f]{40}|))?"
)


@dataclass(frozen=True, slots=True)
class Claim:
    """A replica's statement to its master that it has all changes up to ``position``.

    ``is_recent`` means that the replica's link to the master broke only a short time ago. The
    master then cannot have newer data under a replication ID that the replica has never seen.

    A replica that only an operator could promote also says whether it is declared a cache, and
    whether it is empty. If its master is too, there is nothing that an operator could save.
    ``group`` is the ID of the replica's :mod:`.group`, or "" if it has adopted none.
    """

    position: Position
    is_recent: bool
    is_cache: bool = False
    is_empty: bool = False
    group: str = ""

    def encode(self) -> bytes:
        """Return the value for REPLCONF HISTORY, which has the fields in the order above."""
        flags = b"%d:%d:%d" % (self.is_recent, self.is_cache, self.is_empty)
        return b"%b:%d:%b:%b" % (self.position.id, self.position.offset, flags, self.group.encode())

    def exceeds(self, loaded: Position | None) -> bool:
        """Return whether the replica has changes that are missing from a master's files.

        ``loaded`` is the position stored in those files, or None if there is none. The offset is
        not reset when the replication ID changes, so offsets with different IDs can be compared.

        >>> claim = Claim(Position(b"a" * 40, 100), is_recent=False)
        >>> claim.exceeds(Position(b"a" * 40, 99)), claim.exceeds(Position(b"a" * 40, 100))
        (True, False)
        """
        if loaded is None or self.position.offset > loaded.offset:
            return True
        return self.is_recent and self.position.id != loaded.id


def parse_claim(value: bytes) -> Claim | None:
    """Parse the value of REPLCONF HISTORY. Return None if it is malformed."""
    found = _FORMAT.fullmatch(value)
    if found is None:
        return None
    is_recent, is_cache, is_empty = (found[at] == b"1" for at in (3, 4, 5))
    position = Position(found[1], int(found[2]))
    return Claim(position, is_recent, is_cache, is_empty, (found[6] or b"").decode())
