"""The credentials with which a server logs in to the other servers of its deployment."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.client.login import Credentials

if TYPE_CHECKING:
    from sentrio.node.config import Config

SECRET_DIRECTIVES: Final = (
    *("protected-control", "cluster-secret", "cluster-previous-secret"),
    "cluster-secret-optional",
)


def find_secret(config: Config) -> str:
    """Return the cluster secret if it is fit for logins between servers, and otherwise "".

    Without `protected-control`, it is unfit while other servers may lack it, or if it is also the
    applications' password.
    """
    secret = config.text("cluster-secret")
    if config.boolean("protected-control"):
        return secret
    is_optional = config.text("cluster-secret-optional") == "yes"
    return "" if is_optional or secret == config.text("requirepass") else secret


def find_control_secret(config: Config) -> str:
    """Return the password for all logins between servers, or "" if `protected-control` is off."""
    return config.text("cluster-secret") if config.boolean("protected-control") else ""


def is_managed_node(config: Config) -> bool:
    """Return whether the configuration is that of a node in a managed cluster."""
    return config.boolean("cluster-enabled") and bool(config.values("sync-sentinels"))


def find_login(
    config: Config, user: str = "masteruser", password: str = "masterauth"
) -> Credentials:
    """Return the credentials with which a node logs in to other servers.

    That is the cluster secret in a managed cluster that has one, and anywhere with
    `protected-control`. Otherwise they come from the directives that ``user`` and ``password``
    name.
    """
    if secret := find_control_secret(config):
        return Credentials("", secret)
    if is_managed_node(config) and (secret := find_secret(config)):
        # With the name, AUTH also succeeds at an open server that has not been given the secret
        # yet.
        return Credentials("default", secret)
    return Credentials(config.text(user), config.text(password))


def list_sentinel_logins(config: Config) -> list[Credentials]:
    """Return the credentials that a node tries at its sentinels, in order.

    The nodes may have a secret only for their bus, which the sentinels then lack.
    """
    user, password = "sync-sentinel-user", "sync-sentinel-pass"
    first, second = (
        find_login(config, user, password),
        Credentials(*map(config.text, (user, password))),
    )
    return [first] if first == second or find_control_secret(config) else [first, second]
