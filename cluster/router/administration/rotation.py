"""The CREDENTIALS command of a router, which acts on the router itself and not on the nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.router.administration.info import ROUTER_SECTION
from sentrio.cluster.router.client import Client
from sentrio.node.acl.control import NEEDS_CLUSTER_SECRET
from sentrio.node.config.logins import find_secret
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.services.access.rotation import SecretRotation

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session


class RouterRotation(SecretRotation):
    """The router's CREDENTIALS command, which changes its cluster secret.

    No node sees the request, so the router itself admits only a client that has logged in with the
    secret, if the servers do so.
    """

    section = ROUTER_SECTION  # the only INFO section that a router shows without asking the nodes

    def authorize(self, session: Session) -> None:
        client = session.promises
        is_operator = isinstance(client, Client) and client.login.is_operator
        if find_secret(self.engine.config) and not is_operator:
            raise ReplyError(NEEDS_CLUSTER_SECRET % b"The command 'credentials'")

    def shows_values(self) -> bool:
        return False
