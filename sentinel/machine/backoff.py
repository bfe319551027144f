"""More time for a shard's master, after its predecessor was replaced although it was only slow.

What has kept one master from answering, such as a client that repeats ``KEYS *``, usually does the
same to the next. So if a master that was replaced for its silence returns with the same run ID,
masters of that shard may be silent for twice as long as it was, until the shard has been calm for a
while. A master that refuses connections or has restarted is replaced as quickly as ever.

A partition or a paused process says nothing about the next master, and must not delay its
replacement. So a silence counts only if the master has spent much of it executing commands, or
does not tell (`eventloop_duration_cmd_sum` in INFO).

This applies only to shards with an in-sync set.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.sentinel.machine.state import Master, ReplicaInstance

if TYPE_CHECKING:
    from sentrio.sentinel.machine.machine import SentinelMachine

MAX_BACKOFF_FACTOR: Final = 8  # times down-after-milliseconds
BACKOFF_DURATION_MS: Final = 60_000  # since a master was last too busy to answer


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

    def note_info(self, server: Master | ReplicaInstance, command_time: int | None) -> None:
        """Back off if an INFO comes from a master that was silent because it was busy.

        ``command_time`` is the milliseconds that the server has spent in commands, if it tells.
        """
        machine = self._machine
        master = server.master if isinstance(server, ReplicaInstance) else server
        since = master.silences.pop(server.run_id, 0)
        before = master.command_times.pop(server.run_id, None)
        if server is master and command_time is not None:
            master.command_times = {
                run_id: spent
                for run_id, spent in master.command_times.items()
                if run_id in master.silences
            }
            master.command_times[server.run_id] = command_time
        if not since or not _is_recent(since, machine.now):
            return
        if not _was_busy(before, command_time, master.options.down_after):
            return
        if server is master:
            if since < master.backoff_until:
                master.backoff_until = machine.now + BACKOFF_DURATION_MS
        else:
            master.backoff = max(2 * (machine.now - since), self.find_timeout(master))
            master.backoff_until = machine.now + BACKOFF_DURATION_MS
            text = f" #down-after {self.find_timeout(master)}"
            machine.emit_event("warning", "+failover-backoff", master, text)


def _was_busy(before: int | None, after: int | None, down_after: int) -> bool:
    """Return whether commands may explain a silence, given their total time before and after it."""
    # CONFIG RESETSTAT makes the difference negative.
    return before is None or after is None or not 0 <= after - before < down_after // 2


def _is_recent(since: int, now: int) -> bool:
    """Return whether a silence that began then is too short for an outage."""
    return 0 <= now - since < BACKOFF_DURATION_MS
