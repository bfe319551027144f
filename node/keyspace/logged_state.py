"""State other than keys that is replicated and saved with the data, such as a shard's slot table.

Each change is an *entry* in the command log, ``ECHO <name>:<entry>``. Redis and Valkey execute that
without effect, from a master as well as from an append-only file. A snapshot has the whole state as
one entry, in the auxiliary field ``<name>``, which they ignore.
"""

from __future__ import annotations

from typing import Protocol


class LoggedState(Protocol):
    """Register it in ``Keyspace.logged_states``, and log changes with ``Propagation.log_entry``."""

    def dump(self) -> bytes:
        """Return an entry that produces the whole state, or b"" if there is none."""

    def restore(self, entry: bytes) -> None:
        """Replace the state by that of a snapshot which has been loaded. ``entry`` may be b""."""

    def replay(self, entry: bytes) -> None:
        """Apply an entry of a master or an append-only file. It may be malformed."""


def encode_entry(name: bytes, entry: bytes) -> list[bytes]:
    """Return the request that logs an entry of the state with this name."""
    return [b"ECHO", b"%b:%b" % (name, entry)]
