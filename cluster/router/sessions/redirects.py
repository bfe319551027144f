"""Delivers invalidations to a client by its ID, in whichever worker of the router it is."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import Error
from sentrio.node.services.tracking.commands import NO_CLIENT
from sentrio.node.services.tracking.invalidations import MESSAGE

if TYPE_CHECKING:
    from sentrio.cluster.router.workers.siblings import Siblings
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session

# The push message that invalidates a client's whole cache.
INVALIDATE_ALL: Final = b">2\r\n$10\r\ninvalidate\r\n_\r\n"
INVALIDATE_PREFIX: Final = INVALIDATE_ALL[:-3]
CHANNEL: Final = b"__redis__:invalidate"


class InvalidationTargets:
    """The clients that CLIENT TRACKING can name. ``siblings`` is None in a single process."""

    def __init__(self, engine: Engine, siblings: Siblings | None) -> None:
        self._sessions = engine.sessions
        self._siblings = siblings
        if siblings is not None:
            siblings.procedures["has_client"] = self._sessions.__contains__
            siblings.procedures["invalidate"] = self._deliver

    def is_elsewhere(self, target: int) -> bool:
        """Return whether another running worker has issued a client ID."""
        siblings = self._siblings
        return siblings is not None and siblings.find_owner(target) not in (None, siblings.number)

    async def check(self, target: int) -> Error | None:
        """Return None if another worker has this client, or else the error for REDIRECT."""
        siblings = self._siblings
        if siblings is None or not (owner := siblings.find_owner(target)):
            return Error(NO_CLIENT)
        exists = await siblings.call(owner, "has_client", target)
        return None if exists else Error(refusals.WORKER_SILENT if exists is None else NO_CLIENT)

    def send(self, source: Session, target: int, wire: bytes) -> None:
        """Send a RESP3 invalidation. Disconnect the tracking client ``source`` if it is lost."""
        siblings = self._siblings
        if siblings is None or target in self._sessions:
            self._deliver(target, wire)
        elif owner := siblings.find_owner(target):
            if not siblings.post(owner, "invalidate", target, wire) and source.wake is not None:
                source.closing = True
                source.wake()

    def _deliver(self, target: int, wire: bytes) -> None:
        session = self._sessions.get(target)
        if session is None:
            return
        if session.protocol == 3:
            session.send(wire)
        elif CHANNEL in session.subscriptions.channels and wire.startswith(INVALIDATE_PREFIX):
            keys = wire[len(INVALIDATE_PREFIX) :]
            session.send(MESSAGE + (b"$-1\r\n" if keys == b"_\r\n" else keys))
