"""The router's handlers for requests that its guard cannot simply forward."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from sentrio.cluster.router.blocking import BlockingRouter
    from sentrio.cluster.router.broadcasting import Broadcasting
    from sentrio.cluster.router.logins import Logins
    from sentrio.cluster.router.splitting import Splitting
    from sentrio.cluster.router.transactions import TransactionRouter


class RouterParts(Protocol):
    """The parts send their requests through the guard, so they are made after it."""

    logins: Logins  # checks passwords, and the rights for commands that this server executes
    splitting: Splitting  # routes requests that concern several slots
    broadcasting: Broadcasting  # routes requests that concern all masters or all nodes
    transactions: TransactionRouter  # checks whether a command can be queued
    waiting: BlockingRouter  # routes blocking commands
