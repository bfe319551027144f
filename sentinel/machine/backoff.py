"""More time for a shard's master, after its predecessor was replaced although it was only slow.

What has kept one master from answering, such as a client that repeats ``KEYS *``, usually does the
same to the next. So if a master that was replaced for its silence returns with the same run ID,
masters of that shard may be silent for twice as long as it was, until the shard has been calm for a
while. A master that refuses connections or has restarted is replaced as quickly as ever.

This applies only to shards with an in-sync set.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.sentinel.machine.state import Master, ReplicaInstance

if TYPE_CHECKING:
    from sentrio.sentinel.machine.machine import SentinelMachine

MAX_BACKOFF_FACTOR: Final = 8  # times down-after-milliseconds
BACKOFF_DURATION_MS: Final = 60_000  # since a master was last silent for down-after-milliseconds


class FailoverBackoff:
    """Decides how long masters may be silent."""

    def __init__(self, machine: SentinelMachine) -> None:
        self._machine = machine

    def find_timeout(self, master: Master) -> int:
        """Return the milliseconds without a valid reply to PING after which a master is down."""
        down_after = master.options.down_after
        if self._machine.now >= master.backoff_until:
            return down_after
        return max(down_after, min(master.backoff, down_after * MAX_BACKOFF_FACTOR))

    def note_silence(self, master: Master) -> None:
        """Record that a master has been silent for more than ``down-after-milliseconds``."""
        now = self._machine.now
        if master.has_served and master.run_id:
            master.silences = {
                run_id: since for run_id, since in master.silences.items() if _is_recent(since, now)
            }
            master.silences[master.run_id] = master.link.ping_sent
            if now < master.backoff_until:
                master.backoff_until = now + BACKOFF_DURATION_MS

    def note_run_id(self, server: Master | ReplicaInstance) -> None:
        """Back off if the INFO of a replica comes from a master that was silent."""
        machine = self._machine
        master = server.master if isinstance(server, ReplicaInstance) else server
        since = master.silences.pop(server.run_id, 0)
        if since and server is not master and _is_recent(since, machine.now):
            master.backoff = max(2 * (machine.now - since), self.find_timeout(master))
            master.backoff_until = machine.now + BACKOFF_DURATION_MS
            text = f" #down-after {self.find_timeout(master)}"
            machine.emit_event("warning", "+failover-backoff", master, text)


def _is_recent(since: int, now: int) -> bool:
    """Return whether a silence that began then is too short for an outage."""
    return 0 <= now - since < BACKOFF_DURATION_MS
