"""SLOWLOG, COMMANDLOG and LATENCY HISTOGRAM, which a router answers from its own records.

A node still gets each request, to check its arguments and the user's rights. The nodes also keep
the directives, so that one CONFIG SET applies to all routers, and outlasts their restarts.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.planning.broadcasts import OWN_REPORTS, ReportMerge
from sentrio.cluster.router.upstream.discovery import REFRESH_INTERVAL_SECONDS, Discovery
from sentrio.node.client.errors import Unreachable
from sentrio.node.config.syntax import decode
from sentrio.node.engine.command import Command
from sentrio.node.engine.session import Session
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import encode
from sentrio.node.services.diagnostics import slowlog

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine

LOG_COMMANDS: Final = (*OWN_REPORTS, b"slowlog|reset", b"commandlog|reset")
DIRECTIVES: Final = (*slowlog.DIRECTIVES, "latency-tracking", "latency-tracking-info-percentiles")


def list_log_merges(engine: Engine) -> dict[bytes, ReportMerge]:
    """Return the functions that replace the nodes' replies, by the name of their command."""
    return dict.fromkeys(LOG_COMMANDS, partial(answer_from_logs, engine))


def answer_from_logs(engine: Engine, argv: list[bytes], parts: list[bytes]) -> bytes:
    """Execute a request that the nodes have accepted, in the protocol of their replies."""
    command = engine.table.find(argv)
    assert type(command) is Command
    reply = command.handler(Session(engine, 0, engine.keyspace.databases[0]), argv)
    return encode(reply, 3 if parts[0].startswith(b"%") else 2)


class LogSettings:
    """Copies DIRECTIVES from the nodes."""

    def __init__(self, engine: Engine, discovery: Discovery) -> None:
        self._config = engine.config
        self._discovery = discovery
        self._changes = 0

    def follow(self, argv: list[bytes], wire: bytes) -> bytes:
        """Apply a CONFIG SET to which the nodes have replied ``wire``. Return that reply."""
        if wire[0] != ERROR:
            self._changes += 1
            self._adopt(argv[2:])
        return wire

    async def run(self) -> None:
        """Read the directives periodically, since another router may change them."""
        discovery = self._discovery
        await discovery.known.wait()
        while True:
            changes, reply = self._changes, None
            for node in [each for each in discovery.live_nodes if not each.has_missed_probe][:1]:
                with suppress(Unreachable):
                    request = ["CONFIG", "GET", *DIRECTIVES]
                    reply = await discovery.call_verified(node, request.copy)
            if isinstance(reply, list) and changes == self._changes:
                self._adopt(reply)
            await trio.sleep(REFRESH_INTERVAL_SECONDS)

    def _adopt(self, words: list[bytes]) -> None:
        config, texts = self._config, list(map(decode, words))
        wanted = list(map(config.find, DIRECTIVES))
        pairs = zip(texts[::2], texts[1::2], strict=True)
        config.set([(name, value) for name, value in pairs if config.find(name) in wanted])
