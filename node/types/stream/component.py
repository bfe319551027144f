"""Lets streams forget what idempotent producers have added too long ago.

Redis does this once a second for all streams (``handleExpiredIdmpEntries`` in t_stream.c).
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.component import LONGEST_IDLE_TIME, Component
from sentrio.node.keyspace.database import CLIENTS_PAUSED, LOADING_DATA

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

PORTION: Final = 64
"""The most streams of each database that are examined at a time."""

SLICE_NS: Final = 500_000


class ProducerMemory(Component):
    """Frees the memory. Replicas do so by themselves, since the master says nothing about it."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)

    def tick(self, now_ns: int) -> None:
        engine = self.engine
        keyspace = engine.keyspace
        if keyspace.expiry_inhibitors & (CLIENTS_PAUSED | LOADING_DATA):
            return
        for db in keyspace.databases:
            for key in list(islice(db.produced, PORTION)):
                db.forget_produced(key)
                if engine.clock.monotonic_ns() - now_ns > SLICE_NS:
                    return

    def idle_time(self) -> float:
        return LONGEST_IDLE_TIME
