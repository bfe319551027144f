"""The event loop's connection limits and network statistics."""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

# The room above `maxclients` for replicas, tools, and links that have not named themselves yet.
LINK_RESERVE: Final = 32
# A link carries the requests of many clients, and values that move between shards. Lower settings
# of `client-query-buffer-limit` and `proto-max-bulk-len` therefore do not apply to it.
MIN_LINK_INPUT_BYTES: Final = 1024 * 1024 * 1024


class ConnectionLimits:
    """The limits of connections, copied from the configuration for fast access."""

    __slots__ = (
        "query_buffer",
        "bulk_size",
        "max_clients",
        "reserve",
        "keep_alive",
    )

    def __init__(self) -> None:
        self.query_buffer = 1024 * 1024 * 1024  # the most bytes of requests a client may queue
        self.bulk_size = 512 * 1024 * 1024  # the maximum size of an argument, in bytes
        self.max_clients = 10000
        self.reserve = 0  # how many connections are accepted beyond `max_clients`
        self.keep_alive = 300  # seconds


class NetworkStatistics:
    """Counters of the network since the server's start or CONFIG RESETSTAT."""

    __slots__ = (
        "cycles",
        "accepted",
        "refused",
        "input",
        "imported",
        "output",
        "reads",
        "writes",
        "query_limit_disconnections",
    )

    def __init__(self) -> None:
        self.cycles = 0  # the number of batches that the event loop has run
        self.accepted = 0  # connections, including some that were refused afterwards
        self.refused = 0
        self.input = 0  # bytes received
        self.imported = 0  # the part of `input` from nodes that move slots to this one
        self.output = 0  # bytes sent
        self.reads = 0
        self.writes = 0
        # The number of clients disconnected for exceeding client-query-buffer-limit.
        self.query_limit_disconnections = 0
