"""State other than keys that is replicated and saved with the data, such as a shard's slot table.

Each change is an *entry* in the command log, ``ECHO <name>:<entry>``. Redis and Valkey execute this
command without effect, whether it comes from a master or from an append-only file. A snapshot has
the whole state as one entry, in the auxiliary field ``<name>``, which Redis and Valkey ignore.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Protocol


class LoggedState(Protocol):
    """State other than keys that is replicated and saved with the data.

    Register an implementation in ``Keyspace.logged_states``, and log its changes with
    ``Propagation.log_entry``.
    """

    def dump(self) -> bytes:
        """Return one entry that recreates the whole state, or b"" if the state is empty."""

    def restore(self, entry: bytes) -> None:
        """Replace the state by the ``entry`` of a loaded snapshot, which may be b""."""

    def replay(self, entry: bytes) -> None:
        """Apply an entry from a master or an append-only file. The entry may be malformed."""


def encode_entry(name: bytes, entry: bytes) -> list[bytes]:
    """Return the request that logs an entry of the state with this name."""
    return [b"ECHO", b"%b:%b" % (name, entry)]
