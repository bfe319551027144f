"""Tells the nodes which client a denial in their ACL LOG belongs to.

A node sees only the router's shared connection. Sending the client's address with every request
would cost all requests something, so the router reports it after a denial. All masters get the
report, because a request may have been split, batched or redirected.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.client import Client
from sentrio.cluster.router.sessions.logins import find_credentials
from sentrio.cluster.router.upstream.request import Callback
from sentrio.node.acl.users import DEFAULT
from sentrio.node.engine.command import MODULE
from sentrio.node.protocol import traits
from sentrio.node.services.access.log import MAX_FIELD_BYTES, MAX_REPORTED_WORD_BYTES
from sentrio.node.services.clients.description import describe

if TYPE_CHECKING:
    from sentrio.cluster.router.upstream.dispatcher import Dispatcher
    from sentrio.cluster.router.upstream.node import UpstreamNode
    from sentrio.node.engine.command import Command
    from sentrio.node.engine.session import Session
    from sentrio.node.server.server import Server

REPORT: Final = (b"CLUSTER", b"SESSIONS", b"DENIED")
SCRIPT_DENIAL: Final = b"-ERR ACL failure in script"
MAX_WORDS: Final = 128  # of a request that are reported
MAX_WAITING: Final = 128  # reports for one node; as many entries as ACL LOG keeps by default

Reports = dict[tuple[bytes, ...], bytes]  # lines of CLIENT LIST, by the user and the words


class DenialReporter:
    """Sends the reports, one batch at a time to each node, so that a flood stays bounded."""

    def __init__(self, server: Server, dispatcher: Dispatcher) -> None:
        self._loop = server.loop
        self._dispatcher = dispatcher
        self._waiting: dict[UpstreamNode, Reports] = {}  # has the nodes with a batch in flight

    def note_error(
        self, session: Session, command: Command, argv: list[bytes], wire: bytes
    ) -> None:
        """Report the client of a request, if the encoded error ``wire`` is a denial."""
        client = session.promises
        if not isinstance(client, Client):
            return
        user = client.login.user
        if wire.startswith(b"-WRONGPASS") and command.traits & traits.LOGS_IN:
            self._report(session, _find_user(command, argv), b"AUTH")
        elif wire.startswith(b"-NOPERM"):
            words = [word[:MAX_REPORTED_WORD_BYTES] for word in argv[1:MAX_WORDS]]
            self._report(session, user, command.name, *words)
            if command.flags & MODULE:
                self._report(session, user)
        elif wire.startswith(SCRIPT_DENIAL):
            self._report(session, user)

    def _report(self, session: Session, user: bytes, *words: bytes) -> None:
        key = user[:MAX_FIELD_BYTES], *words
        line = describe(session, self._loop)[:MAX_FIELD_BYTES]
        for _, node in self._dispatcher.slots.masters():
            if node in self._waiting:
                reports = self._waiting[node]
                reports[key] = line
                if len(reports) > MAX_WAITING:
                    del reports[next(iter(reports))]
            else:
                self._send(node, {key: line})

    def _send(self, node: UpstreamNode, reports: Reports) -> None:
        if not reports or node.is_failed:
            return
        self._waiting[node] = {}
        upstream = self._dispatcher.shared.open(node)
        for number, ((user, *words), line) in enumerate(reports.items(), 1):
            receiver = Callback(partial(self._send_next, node)) if number == len(reports) else None
            self._dispatcher.notify(upstream, [*REPORT, user, line, *words], receiver)

    def _send_next(self, node: UpstreamNode, wire: bytes) -> None:
        self._send(node, self._waiting.pop(node))


def _find_user(command: Command, argv: list[bytes]) -> bytes:
    """Return the user as whom AUTH or HELLO has tried to log in."""
    if command.traits & traits.HANDSHAKE:
        return argv[at + 1] if (at := find_credentials(argv)) else DEFAULT
    return argv[1] if len(argv) == 3 else DEFAULT
