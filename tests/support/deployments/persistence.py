"""What the tests of snapshots and of the append-only file expect of a server and its log."""

from __future__ import annotations

from tests.support.clients.wire import Error

DEBUG = ("--enable-debug-command", "yes")
TIMEOUT_SECONDS = 60.0
LOADING = Error(b"LOADING Redis is loading the dataset in memory")


def messages(log: str) -> list[str]:
    """Return the level's sign and the text of each line of a log."""
    return [line.split(" ", 5)[-1] for line in log.splitlines()]
