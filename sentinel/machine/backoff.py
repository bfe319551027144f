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
            master.silent_run_id = master.run_id
            master.silent_since = master.link.ping_sent
            if now < master.backoff_until:
                master.backoff_until = now + BACKOFF_DURATION_MS

    def note_run_id(self, server: Master | ReplicaInstance) -> None:
        """Back off if the INFO of a replica comes from the master that was silent."""
        machine = self._machine
        master = server.master if isinstance(server, ReplicaInstance) else server
        if not master.silent_run_id or server.run_id != master.silent_run_id:
            return
        master.silent_run_id = ""
        if server is master:
            return
        silence = machine.now - master.silent_since
        if silence < BACKOFF_DURATION_MS:  # otherwise it was an outage
            master.backoff = 2 * max(silence, self.find_timeout(master))
            master.backoff_until = machine.now + BACKOFF_DURATION_MS
            text = f" #down-after {self.find_timeout(master)}"
            machine.emit_event("warning", "+failover-backoff", master, text)
