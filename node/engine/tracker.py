"""A client's settings for client-side caching (CLIENT TRACKING).

The invalidation messages are sent by :mod:`sentrio.node.services.tracking.invalidations`.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session

# The keys for which a client receives invalidations (``Tracker.mode``).
TRACK_NOTHING: Final = 0
TRACK_READ: Final = 1  # keys that the client has read
TRACK_OPTIN: Final = 2  # keys read by a command that follows CLIENT CACHING YES
TRACK_OPTOUT: Final = 3  # keys read, except by a command that follows CLIENT CACHING NO
TRACK_PREFIXES: Final = 4  # all keys with certain prefixes (BCAST)
TRACK_FOR_ROUTER: Final = 5  # what a router's clients read, and the prefixes that they track


class TrackingClient:
    """A client that has used CLIENT TRACKING, whether it still tracks keys or not.

    session    None once the client has disconnected
    number     a small number, which no other tracker has at the same time
    mode       one of TRACK_...
    noloop     the client receives no invalidations for its own changes
    redirect   the ID of the client that receives the invalidations instead, or 0
    broken     a message was lost because that client had disconnected
    prefixes   the prefixes of TRACK_PREFIXES or TRACK_FOR_ROUTER
    client     with TRACK_FOR_ROUTER, the ID of the tracking client whose request runs, or empty
    """

    __slots__ = ("session", "number", "mode", "noloop", "redirect", "broken", "prefixes", "client")

    def __init__(self, session: Session, number: int) -> None:
        self.session: Session | None = session
        self.number = number
        self.mode = TRACK_NOTHING
        self.noloop = False
        self.redirect = 0
        self.broken = False
        self.prefixes: dict[bytes, None] = {}
        self.client = b""

    @property
    def target(self) -> int:
        """What CLIENT GETREDIR returns: ``redirect``, or -1 while the client tracks nothing."""
        return -1 if self.mode == TRACK_NOTHING else self.redirect
