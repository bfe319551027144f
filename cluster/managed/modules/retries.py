"""How long a command waits for shards that cannot answer at the moment."""

from __future__ import annotations

from typing import Final

import trio

from sentrio.cluster.transactions.shard.guard import MAX_WAIT_NS
from sentrio.node.module_api.execution import AsyncExecution
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError

# The wait of a command that has not written yet. It is shorter than the timeout after which
# redis-py resends a command. After this wait the command fails, and a router retries it.
MAX_WAIT_SECONDS: Final = MAX_WAIT_NS / 1e9
# A command that has already written cannot be retried, so its wait must outlast a failover.
MAX_WRITE_WAIT_SECONDS: Final = 30.0
MIN_DELAY_SECONDS: Final = 0.005
MAX_DELAY_SECONDS: Final = 0.2

NEEDS_ALL_SHARDS: Final = b"CLUSTERDOWN The command needs all shards, but %b"


class ShardUnavailable(Exception):
    """A shard cannot answer at the moment. The text says why."""


class Retries:
    """The backoff between a command's attempts. The timeout counts from the first failure."""

    def __init__(self, execution: AsyncExecution) -> None:
        self._execution = execution
        self._failed_at: float | None = None

    async def wait(self, failure: ShardUnavailable) -> None:
        """Sleep until the next attempt is due. Raises ReplyError once the timeout has passed."""
        now = trio.current_time()
        if self._failed_at is None:
            self._failed_at = now
        waited = now - self._failed_at
        has_written = self._execution.has_written
        if waited >= (MAX_WRITE_WAIT_SECONDS if has_written else MAX_WAIT_SECONDS):
            text = refusals.INTERRUPTED if has_written else NEEDS_ALL_SHARDS
            raise ReplyError(text % str(failure).encode())
        await trio.sleep(min(max(waited, MIN_DELAY_SECONDS), MAX_DELAY_SECONDS))
