"""Checks the configuration of `sentrio router`, and reads its seed nodes from it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.client.url import ServerUrl, parse_address_or_url
from sentrio.node.config import ConfigFileError

if TYPE_CHECKING:
    from sentrio.node.client.address import Address
    from sentrio.node.config import Config

# Maps redis-py's TLS parameters in a URL to the equivalent directives.
URL_FILES: Final = {
    "ssl_ca_certs": "tls-ca-cert-file",
    "ssl_certfile": "tls-cert-file",
    "ssl_keyfile": "tls-key-file",
}


def refuse_ignored(config: Config) -> None:
    """Raise ConfigFileError if the configuration asks for something that only a node does."""
    for statement in config.statements("user"):
        raise statement.refuse("A router has no users. Define them on the nodes.")
    for statement in config.statements("rename-command"):
        raise statement.refuse("A router cannot rename commands. Deny them to users of the nodes.")
    for directive in config.directives():
        if directive.scope.governs_routers or directive.router_copy or not directive.has_effect:
            continue
        name = directive.name
        is_off = name == "save" and not config.save_points()
        if config.value(name) != directive.default and not is_off:
            raise ConfigFileError(
                f"'{name}' has no effect on a router, which keeps no data and has no users. Set it "
                "on the nodes."
            )


def read_seeds(config: Config) -> list[Address]:
    """Return the seed nodes in the `cluster` directive. Raises ConfigFileError.

    Credentials and TLS settings in the nodes' URLs are copied into the configuration.
    """
    seeds = [parse_address_or_url(word) for word in config.text("cluster").split(",") if word]
    if not seeds:
        raise ConfigFileError("A router needs the addresses of nodes: --cluster HOST:PORT,...")
    for url in [seed for seed in seeds if isinstance(seed, ServerUrl)]:
        implied = {"masteruser": url.credentials.user, "masterauth": url.credentials.password}
        if url.is_secure:
            config.adopt("tls-cluster", True)
            implied |= {name: url.parameters.get(key, "") for key, name in URL_FILES.items()}
        for name, value in implied.items():
            if value:
                config.adopt(name, value)
    config.adopt("cluster", ",".join(map(str, seeds)))  # rewrite the URLs without passwords
    return seeds
