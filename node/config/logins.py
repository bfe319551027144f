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


def find_login(config: Config, is_secret_common: bool) -> Credentials:
    """Return the credentials with which a node logs in to other nodes and to routers.

    That is the cluster secret in a managed cluster that has one, and anywhere with
    `protected-control`. ``is_secret_common`` says that all servers are known to have it.
    """
    return _choose_login(config, is_secret_common, "masteruser", "masterauth")


def find_sentinel_login(config: Config, is_secret_common: bool) -> Credentials:
    """Return the credentials with which a node logs in to its sentinels.

    The nodes may have a secret only for their bus, and the sentinels a password of their own.
    """
    user, password = "sync-sentinel-user", "sync-sentinel-pass"
    login = _choose_login(config, is_secret_common, user, password)
    if login.is_secret_optional:
        return login._replace(user=config.text(user), password=config.text(password))
    return login


def _choose_login(config: Config, is_secret_common: bool, user: str, password: str) -> Credentials:
    configured = Credentials(config.text(user), config.text(password))
    control_secret = find_control_secret(config)
    if is_managed_node(config) and (secret := find_secret(config)):
        return Credentials(
            secret=secret, is_secret_optional=not (control_secret or is_secret_common)
        )
    if control_secret and configured.password != control_secret:
        return Credentials(secret=control_secret)
    # Redis cannot prove a secret, so it is sent if the operator has also named it as the password.
    return configured
