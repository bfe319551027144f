"""The router's handlers for requests that its guard cannot simply forward."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from sentrio.cluster.router.blocking import BlockingRouter
    from sentrio.cluster.router.broadcasting import Broadcasting
    from sentrio.cluster.router.cross_slot.requests import CrossSlotRequests
    from sentrio.cluster.router.logins import Logins
    from sentrio.cluster.router.rights import Rights
    from sentrio.cluster.router.transactions import TransactionRouter


class RouterParts(Protocol):
    """The parts send their requests through the guard, so they are made after it."""

    logins: Logins  # checks passwords
    rights: Rights  # checks the ACL
    transactions: TransactionRouter  # routes MULTI and WATCH
    cross_slot: CrossSlotRequests  # routes requests with keys in several slots
    broadcasting: Broadcasting  # routes requests that concern all masters or all nodes
    waiting: BlockingRouter  # routes blocking commands
