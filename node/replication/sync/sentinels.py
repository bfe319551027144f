"""A node's connections to the sentinels that store its in-sync set.

Each has at most one request outstanding. A request states all that the node wants, so a newer one
replaces any that has not been sent yet.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.client.address import parse_address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply
from sentrio.node.config.logins import find_login
from sentrio.node.replication.sync.machine.codec import decode, encode
from sentrio.node.replication.sync.machine.messages import VoteRequest, VoteResponse
from sentrio.node.system.network import MIN_TLS_HANDSHAKE_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

TIMEOUT_SECONDS: Final = 1.0
NOT_SENTRIO: Final = "Only Sentrio's sentinels can store an in-sync set."


class _Mailbox:
    """The next request for one sentinel."""

    def __init__(self) -> None:
        self.request: VoteRequest | None = None
        self.is_filled = trio.Event()
        self.scope = trio.CancelScope()
        self.error = ""  # of the last request, so that it is logged once


class SentinelConnections:
    """Sends requests to sentinels, and passes address and response to ``on_response``."""

    def __init__(self, server: Server, on_response: Callable[[str, VoteResponse], None]) -> None:
        self._server = server
        self._on_response = on_response
        self._mailboxes: dict[str, _Mailbox] = {}  # by address
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Run the tasks of all connections. Requests are sent only while this is running."""
        try:
            async with trio.open_nursery() as self._nursery:
                for sentinel, mailbox in self._mailboxes.items():
                    self._nursery.start_soon(self._serve, sentinel, mailbox)
                await trio.sleep_forever()
        finally:
            self._nursery = None

    def send(self, sentinel: str, request: VoteRequest) -> None:
        """Send a request as soon as the previous one has been answered. Never waits."""
        mailbox = self._mailboxes.get(sentinel)
        if mailbox is None:
            mailbox = self._mailboxes[sentinel] = _Mailbox()
            if self._nursery is not None:
                self._nursery.start_soon(self._serve, sentinel, mailbox)
        mailbox.request = request
        mailbox.is_filled.set()

    def close(self) -> None:
        """Close all connections, because addresses or credentials have changed."""
        for mailbox in self._mailboxes.values():
            mailbox.scope.cancel()
        self._mailboxes.clear()

    async def _serve(self, sentinel: str, mailbox: _Mailbox) -> None:
        config = self._server.config
        credentials = find_login(config, "sync-sentinel-user", "sync-sentinel-pass")
        network = self._server.tls.to_masters
        connection = AsyncConnection(network, parse_address(sentinel), credentials, TIMEOUT_SECONDS)
        with mailbox.scope, closing(connection):
            while True:
                await mailbox.is_filled.wait()
                mailbox.is_filled = trio.Event()
                needs_handshake = config.boolean("tls-replication") and not connection.is_open
                extra = MIN_TLS_HANDSHAKE_TIMEOUT_SECONDS if needs_handshake else 0.0
                try:
                    reply = await connection.call(
                        "SENTINEL", "SYNC-VOTE", encode(mailbox.request), extra_timeout=extra
                    )
                    response = decode(
                        VoteResponse, reply if isinstance(reply, bytes | str) else b""
                    )
                except (ConnectionError, ErrorReply, ValueError) as error:
                    self._note_failure(sentinel, mailbox, error)
                else:
                    if mailbox.error:
                        self._server.log.notice(f"Sentinel {sentinel} answers again.")
                    mailbox.error = ""
                    self._on_response(sentinel, response)

    def _note_failure(self, sentinel: str, mailbox: _Mailbox, error: Exception) -> None:
        if not mailbox.error and isinstance(error, ConnectionError):
            # The connection may have been stale since the sentinel restarted: try a new one now.
            mailbox.is_filled.set()
        text = str(error).removeprefix(f"{sentinel}: ")
        if text != mailbox.error:
            mailbox.error = text
            hint = f" {NOT_SENTRIO}" if "unknown" in text.lower() else ""
            self._server.log.warning(f"Sentinel {sentinel} of sync-sentinels fails: {text}{hint}")
