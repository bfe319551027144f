"""The CREDENTIALS command of a router, which acts on the router itself and not on the nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sentrio.cluster.router.administration.info import ROUTER_SECTION
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.sessions.auth_gate import has_own_password
from sentrio.node.acl.control import NEEDS_CLUSTER_SECRET
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.services.access.rotation import CredentialRotation

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session


class RouterRotation(CredentialRotation):
    """The router's CREDENTIALS command, which changes its password or cluster secret.

    No node sees the request, so the router itself enforces `protected-control`: only a client that
    has logged in with the cluster secret may then use the command.
    """

    section = ROUTER_SECTION  # the only INFO section that a router shows without asking the nodes

    def authorize(self, session: Session) -> None:
        client = session.promises
        is_operator = isinstance(client, Client) and client.login.is_operator
        if self.engine.users.is_control_protected and not is_operator:
            raise ReplyError(NEEDS_CLUSTER_SECRET % b"The command 'credentials'")

    def shows_values(self) -> bool:
        return False

    def has_own_password(self) -> bool:
        return has_own_password(self.engine.config)
