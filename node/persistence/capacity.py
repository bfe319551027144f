"""Ends a start without string compression if the data fit only with it.

Files hold plain strings, so a node that has lost its compression can need several times the memory
that it had. It would evict most of its keys, refuse all writes, or be killed by the kernel.
"""

from __future__ import annotations

from typing import Final

from sentrio.node.keyspace.key_table import entry_memory
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.structures.compressed_string import estimate_saving
from sentrio.node.system.cgroup import find_memory_limit
from sentrio.node.system.usage import total_memory

MARGIN: Final = 0.1
"""The share by which data may exceed `maxmemory`, as those of a full node do, and which must stay
free of the host's memory."""

SAMPLED_KEYS: Final = 1000
"""How many keys of a table are examined to estimate what compression would save."""


class CapacityCheck:
    """Watches the memory of a keyspace that is loaded without compression."""

    def __init__(self, keyspace: Keyspace, maxmemory: int) -> None:
        self._keyspace = keyspace
        host = min(total_memory(), find_memory_limit() or total_memory())
        self._host_limit = self._next_check = int(host * (1 - MARGIN))
        self._host_name = f"the {host} bytes of memory that the node may have"
        self._maxmemory = maxmemory

    def find_early_refusal(self) -> str:
        """Return why the node must not load any more, or "" if it may.

        A log may delete its keys later, so a peak above `maxmemory` means nothing. Only the host's
        memory counts here, because the kernel would kill the node before the end of loading.
        """
        used = self._keyspace.used_memory
        if used <= self._next_check:
            return ""
        self._next_check = int(used * (1 + MARGIN))
        _, saving = self._estimate_savings()
        return _explain(self._host_name) if used - saving <= self._host_limit else ""

    def find_refusal(self) -> str:
        """Return why the node must not start with the data that it has loaded, or "" if it may."""
        limit = int(self._maxmemory * (1 + MARGIN))
        used = self._keyspace.used_memory
        if not 0 < limit < used:
            return ""
        expired, saving = self._estimate_savings(self._keyspace.now)
        # If compression is not the reason, the node starts with all its data, as Redis does.
        if used - expired - saving <= limit < used - expired:
            return _explain(f"`maxmemory`, which is {self._maxmemory} bytes")
        return ""

    def _estimate_savings(self, now: int = -1) -> tuple[int, int]:
        """Return the bytes of the keys expired by ``now``, and what compressing the rest saves."""
        expired = saving = 0
        for table in self._keyspace.tables:
            slot = count = found_expired = found_saving = 0
            while slot < table.size and count < SAMPLED_KEYS:
                slot, keys = table.keys(slot, 1)
                count += len(keys)
                for key in keys:
                    deadline = table.deadline(key)
                    if deadline is not None and deadline <= now:
                        entry = table.get_entry(key)
                        found_expired += 0 if entry is None else entry_memory(entry)
                    elif type(value := table.view(key)) is bytes:
                        found_saving += estimate_saving(value)
            expired += found_expired * len(table) // max(count, 1)
            saving += found_saving * len(table) // max(count, 1)
        return expired, saving


def _explain(limit: str) -> str:
    return (
        f"Without string compression, the data do not fit into {limit}. Set `string-compression "
        "yes`, or give the node more memory. No data have been lost."
    )
