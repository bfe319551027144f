"""A node's connections to the sentinels that store its in-sync set and its cluster's catalog.

Each connection has at most one request in flight. A request carries everything that the node wants,
so a newer request replaces one that has not been sent yet.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING, Final, Generic, TypeVar

import trio

from sentrio.node.client.address import SENTINEL, BoundAddress, parse_address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, OtherServer
from sentrio.node.client.login import Credentials
from sentrio.node.config.logins import find_sentinel_login
from sentrio.node.consensus.codec import CachingEncoder, decode
from sentrio.node.consensus.corroboration import Response
from sentrio.node.protocol.scram import EXCEPT
from sentrio.node.replication.sync.protocol.timing import RESPONSE_TIMEOUT_MS
from sentrio.node.system.network import MIN_TLS_HANDSHAKE_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

TIMEOUT_SECONDS: Final = RESPONSE_TIMEOUT_MS / 1000
LARGE_RESPONSE_BYTES: Final = 512 << 10
PAUSE_SECONDS: Final = 0.02  # in which clients are served, before and after a large response
# The limit of the extra timeout that follows a slow or missing answer.
MAX_EXTRA_TIMEOUT_SECONDS: Final = 8 * TIMEOUT_SECONDS
# The least age at which a working connection is replaced, in order to resolve its name again.
RECONNECT_SECONDS: Final = 2.0
NOT_SENTRIO: Final = "Only Sentrio's sentinels can store an in-sync set."

R = TypeVar("R", bound=Response)


class _Mailbox:
    """The next request for one sentinel."""

    def __init__(self) -> None:
        self.request: object = None
        self.is_filled = trio.Event()
        self.scope = trio.CancelScope()
        self.voter = ""  # the ID of the sentinel that last answered at this address
        self.error = ""  # the last request's error, kept so that a repeated error is logged once
        self.may_be_stale = False  # whether the connection may lead to another name's sentinel


class SentinelConnections(Generic[R]):
    """Sends requests to sentinels as a subcommand of SENTINEL.

    ``on_response`` is called with the sentinel's address and its response.
    """

    def __init__(
        self,
        server: Server,
        subcommand: str,
        response_type: type[R],
        on_response: Callable[[str, R], None],
    ) -> None:
        self._server = server
        self._subcommand = subcommand
        self._response_type = response_type
        self._on_response = on_response
        self._mailboxes: dict[str, _Mailbox] = {}  # by address
        # A request is encoded when its turn comes, since a large one is often replaced before that.
        self._encoder = CachingEncoder()
        self._large_turn = trio.StrictFIFOLock()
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

    def send(self, sentinel: str, request: object) -> None:
        """Send a request as soon as the previous one has been answered. Never waits."""
        mailbox = self._mailboxes.get(sentinel)
        if mailbox is None:
            mailbox = self._mailboxes[sentinel] = _Mailbox()
            if self._nursery is not None:
                self._nursery.start_soon(self._serve, sentinel, mailbox)
        mailbox.request = request
        mailbox.is_filled.set()

    async def _decode(self, text: bytes | str) -> R:
        """Decode a response. Several sentinels send a large one at once, so these take turns."""
        if len(text) < LARGE_RESPONSE_BYTES:
            return decode(self._response_type, text)
        async with self._large_turn:
            await trio.sleep(PAUSE_SECONDS)
            response = decode(self._response_type, text)
            await trio.sleep(PAUSE_SECONDS)
        return response

    def is_answering(self, sentinel: str) -> bool:
        """Return False if the last request to a sentinel has failed."""
        return sentinel in self._mailboxes and not self._mailboxes[sentinel].error

    def describe_failure(self, sentinel: str) -> str:
        """Return why the last request to a sentinel has failed, or "" if none has."""
        return self._mailboxes[sentinel].error if sentinel in self._mailboxes else ""

    def close(self) -> None:
        """Close all connections, because addresses or credentials have changed."""
        for mailbox in self._mailboxes.values():
            mailbox.scope.cancel()
        self._mailboxes.clear()

    async def _serve(self, sentinel: str, mailbox: _Mailbox) -> None:
        config = self._server.config
        users = self._server.engine.users
        network = self._server.tls.to_masters
        address, source = parse_address(sentinel), config.text("bind-source-addr")
        connection = AsyncConnection(
            network, address, Credentials(), TIMEOUT_SECONDS, source=source, greets=True
        )
        slack = connected_at = 0.0
        last: tuple[object, R] | None = None  # a slow sentinel is asked again, and says the same
        with mailbox.scope, closing(connection):
            while True:
                await mailbox.is_filled.wait()
                mailbox.is_filled = trio.Event()
                began = trio.current_time()
                if mailbox.may_be_stale and began > connected_at + RECONNECT_SECONDS:
                    connection.close()
                if not connection.is_open:
                    mailbox.may_be_stale, connected_at = False, began
                    connection.address = BoundAddress(*address, self._name_sentinel(mailbox))
                    connection.credentials = find_sentinel_login(config, users.is_secret_common)
                needs_handshake = config.boolean("tls-replication") and not connection.is_open
                extra = MIN_TLS_HANDSHAKE_TIMEOUT_SECONDS if needs_handshake else 0.0
                try:
                    reply = await connection.call(
                        "SENTINEL",
                        self._subcommand,
                        self._encoder.encode(mailbox.request),
                        extra_timeout=max(extra, slack),
                    )
                    if last is None or last[0] != reply:
                        text = reply if isinstance(reply, bytes | str) else b""
                        last = text, await self._decode(text)
                    response = last[1]
                except (ConnectionError, ErrorReply, ValueError) as error:
                    self._note_failure(sentinel, mailbox, error)
                else:
                    if mailbox.error:
                        self._server.log.notice(f"Sentinel {sentinel} answers again.")
                    mailbox.error = ""
                    mailbox.voter = response.voter
                    if sum(each.voter == mailbox.voter for each in self._mailboxes.values()) > 1:
                        # DNS has given a former address, which another sentinel has by now.
                        # Resolve the name again for the next request.
                        connection.close()
                    self._on_response(sentinel, response)
                # Extend the next timeout after a slow answer. A timeout causes a reconnect, which
                # would add to the load of a sentinel that is merely slow.
                slack = min(2 * (trio.current_time() - began), MAX_EXTRA_TIMEOUT_SECONDS)

    def _name_sentinel(self, mailbox: _Mailbox) -> str:
        """Return the name for a login: any sentinel but those that answer at other addresses.

        The last ID at this address would not do, because a sentinel may be replaced.
        """
        others = (each.voter for each in self._mailboxes.values() if each is not mailbox)
        return EXCEPT.decode().join([SENTINEL, *filter(None, others)])

    def _note_failure(self, sentinel: str, mailbox: _Mailbox, error: Exception) -> None:
        mailbox.voter = ""
        if isinstance(error, OtherServer):
            # This sentinel already answers under another name, and that one may be the wrong one.
            for each in self._mailboxes.values():
                each.may_be_stale = True
        if not mailbox.error and isinstance(error, ConnectionError):
            # The connection may be stale because the sentinel has restarted. Retry at once on a new
            # connection.
            mailbox.is_filled.set()
        text = str(error).removeprefix(f"{sentinel}: ")
        if text != mailbox.error:
            mailbox.error = text
            hint = f" {NOT_SENTRIO}" if "unknown" in text.lower() else ""
            self._server.log.warning(f"Sentinel {sentinel} of sync-sentinels fails: {text}{hint}")
