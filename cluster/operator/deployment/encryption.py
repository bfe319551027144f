"""The options for TLS, which have redis-cli's names, and the network that they describe."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING, Any, TypeVar

import click

from sentrio.node.system.deferral import Deferred

if TYPE_CHECKING:
    from ssl import SSLContext

    from sentrio.node.system import network
    from sentrio.node.system.network import Connector
else:
    network = Deferred("sentrio.node.system.network")

F = TypeVar("F", bound=Callable[..., Any])


def encrypted(function: F) -> F:
    """Add redis-cli's options for TLS."""
    options = [
        click.option("--tls", is_flag=True, help="Connect with TLS."),
        click.option("--cacert", default="", metavar="FILE", help="The authority to trust."),
        click.option("--cacertdir", default="", metavar="DIR", help="A folder of authorities."),
        click.option("--cert", default="", metavar="FILE", help="The certificate to present."),
        click.option("--key", default="", metavar="FILE", help="Its private key."),
        click.option("--insecure", is_flag=True, help="Trust any server."),
        click.option("--sni", default="", metavar="HOST", help="The name to ask the server for."),
        click.option("--tls-ciphers", default="", metavar="LIST", help="Ciphers up to TLS 1.2."),
        click.option("--tls-ciphersuites", default="", metavar="LIST", help="Those of TLS 1.3."),
    ]
    for option in reversed(options):
        function = option(function)
    return function


def take_network(options: dict[str, Any]) -> Connector:
    """Remove the options for TLS from ``options``, and return the network to use.

    Raises UsageError.
    """
    names = ("cacert", "cacertdir", "cert", "key", "insecure", "sni")
    values = {name: options.pop(name) for name in names}
    ciphers = options.pop("tls_ciphers"), options.pop("tls_ciphersuites")
    if not options.pop("tls"):
        if any(values.values()) or any(ciphers):
            raise click.UsageError("The options for certificates and ciphers need --tls.")
        return network.SystemNetwork()
    if bool(values["cert"]) != bool(values["key"]):
        raise click.UsageError("--cert and --key are only useful together.")
    return open_network(ciphers=ciphers, **values)


def open_network(
    *,
    cacert: str = "",
    cacertdir: str = "",
    cert: str = "",
    key: str = "",
    insecure: bool = False,
    sni: str = "",
    ciphers: tuple[str, str] = ("", ""),
) -> Connector:
    """Return a network that connects with TLS. Raises UsageError if a file cannot be used."""
    tls: Any = import_module("sentrio.node.system.tls")
    ssl: Any = import_module("ssl")
    try:
        context: SSLContext = tls.make_context(
            is_server=False,
            certificate=tls.Certificate(cert, key) if cert else None,
            authority_file=cacert,
            authority_folder=cacertdir,
            algorithms=tls.Algorithms(ciphers=ciphers[0], suites=ciphers[1]),
        )
    except tls.TlsFault as fault:
        raise click.UsageError(f"{fault}") from None
    if insecure:
        context.verify_mode = ssl.CERT_NONE
    elif not cacert and not cacertdir:
        context.load_default_certs()
    return network.SecureConnector(network.SystemNetwork(), lambda: context, sni)
