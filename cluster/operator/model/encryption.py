"""Creates the connector for servers that use TLS."""

from __future__ import annotations

import math
import socket
from collections.abc import Collection
from typing import Final

import click
import trio

from sentrio.node.client.address import Address
from sentrio.node.system.network import Connector, SecureConnector, SystemNetwork

NAME_ADVICE: Final = "Give the certificate's name with --sni, or else pass --skip-name-check."


class _NameCheckingConnector:
    """Uses ``checking`` for the addresses in ``named``, and ``other`` for discovered servers."""

    def __init__(self, named: Collection[Address], checking: Connector, other: Connector) -> None:
        self._named = named
        self._checking = checking
        self._other = other

    def _choose(self, host: str, port: int) -> Connector:
        return self._checking if Address(host, port) in self._named else self._other

    async def connect(
        self, host: str, port: int, source: str = "", timeout_seconds: float = math.inf
    ) -> trio.abc.Stream:
        try:
            return await self._choose(host, port).connect(host, port, source, timeout_seconds)
        except OSError as error:
            # Only the message of OpenSSL tells this failure from the others.
            if "mismatch" in str(error):
                raise OSError(f"{str(error).rstrip('.')}. {NAME_ADVICE}") from None
            raise

    def share_socket(self, stream: trio.abc.Stream) -> socket.socket | None:
        return self._other.share_socket(stream)

    def connect_blocking(self, host: str, port: int, timeout: float) -> socket.socket:
        return self._choose(host, port).connect_blocking(host, port, timeout)


def open_network(
    *,
    cacert: str = "",
    cacertdir: str = "",
    cert: str = "",
    key: str = "",
    insecure: bool = False,
    sni: str = "",
    skip_name_check: bool = False,
    named: Collection[Address] = (),
    ciphers: tuple[str, str] = ("", ""),
) -> Connector:
    """Return a network that connects with TLS, and picks up renewed files.

    The certificate of a server in ``named`` must name ``sni``, or else its host. That of any other
    server needs only the given CA's signature, because clusters announce addresses that their
    certificates rarely name. Without ``cacert`` and ``cacertdir``, the system's authorities are
    trusted. They sign for everybody, so all names are then checked.

    Raises UsageError if a file cannot be used.
    """
    # Import here, because most runs need no TLS and its modules are slow to import.
    import ssl

    from sentrio.node.system import tls

    has_authority = bool(cacert or cacertdir)

    def open_connector(*, checks_name: bool) -> Connector:
        def make() -> ssl.SSLContext:
            context = tls.make_context(
                is_server=False,
                certificate=tls.Certificate(cert, key) if cert else None,
                authority_file=cacert,
                authority_folder=cacertdir,
                algorithms=tls.Algorithms(ciphers=ciphers[0], suites=ciphers[1]),
            )
            if insecure:
                context.verify_mode = ssl.CERT_NONE
                return context
            if not has_authority:
                context.load_default_certs()
            context.check_hostname = checks_name and not skip_name_check
            return context

        authority = cacert or ssl.get_default_verify_paths().cafile or ""
        try:
            reloading = tls.ReloadingContext(make, cert, (key, authority, cacertdir))
        except tls.TlsConfigError as fault:
            raise click.UsageError(f"{fault}") from None
        return SecureConnector(SystemNetwork(), reloading.get, sni)

    other = open_connector(checks_name=not has_authority)
    checking = open_connector(checks_name=True) if named and has_authority else other
    return _NameCheckingConnector(named, checking, other)
