"""The credentials with which a server logs in to the other servers of its deployment."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.client.login import Credentials

if TYPE_CHECKING:
    from sentrio.node.config import Config

CONTROL_DIRECTIVES: Final = ("protected-control", "cluster-secret", "cluster-previous-secret")


def find_control_secret(config: Config) -> str:
    """Return the password for server-to-server logins, or "" if `protected-control` is off."""
    return config.text("cluster-secret") if config.boolean("protected-control") else ""


def find_login(
    config: Config, user: str = "masteruser", password: str = "masterauth"
) -> Credentials:
    """Return the credentials for logging in to other servers.

    With `protected-control`, the password is the cluster secret. Otherwise the credentials come
    from the directives that ``user`` and ``password`` name.
    """
    secret = find_control_secret(config)
    return (
        Credentials("", secret) if secret else Credentials(config.text(user), config.text(password))
    )
