"""The server's side of a login that proves the cluster secret (:mod:`~.protocol.scram`)."""

from __future__ import annotations

from collections.abc import Callable
from secrets import token_hex
from typing import TYPE_CHECKING

from sentrio.node.client.address import name_port
from sentrio.node.engine.impersonation import WRONG_PASSWORD
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError, Status
from sentrio.node.protocol.scram import HEADER, ScramError, ScramServer, WrongBinding

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session


class Challenges:
    """The exchanges that clients have begun. ``kind`` is NODE, SENTINEL or ROUTER.

    ``secrets`` are those that the server accepts. Each of ``id_sources`` returns an ID of it.
    """

    def __init__(self, engine: Engine, kind: str) -> None:
        self.secrets: list[bytes] = []
        self.id_sources: list[Callable[[], str]] = []
        self._engine = engine
        self._kind = kind
        self._open: dict[int, ScramServer] = {}  # by session ID

    def answer(self, session: Session, argv: list[bytes]) -> tuple[Status, bytes]:
        """Return the reply to a message, and the secret once it is proved. Raises ReplyError."""
        message = argv[-1]
        exchange = self._open.pop(session.id, None)
        if not self.secrets:
            raise ReplyError(refusals.NO_CLUSTER_SECRET)
        try:
            if exchange is None or message.startswith(HEADER):
                exchange = self._open[session.id] = ScramServer(message, token_hex(16).encode())
                return Status(exchange.challenge), b""
            secret, reply = exchange.finish(message, self.secrets, self._list_names())
        except WrongBinding:
            raise ReplyError(refusals.OTHER_SERVER) from None
        except ScramError:
            raise ReplyError(WRONG_PASSWORD) from None
        return Status(reply), secret

    def forget(self, session: Session) -> None:
        """Drop the unfinished exchange of a closed connection."""
        self._open.pop(session.id, None)

    def _list_names(self) -> list[bytes]:
        """Return the names by which a client may mean this server. The empty one means any."""
        ports = map(self._engine.config.integer, ("port", "tls-port"))
        cluster = self._engine.cluster
        ids = [cluster.node_id] if cluster else [find() for find in self.id_sources]
        names = ("", self._kind, *ids, *map(name_port, ports))
        return [name.encode() for name in names]
