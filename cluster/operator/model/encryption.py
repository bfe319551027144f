"""Creates the connector for servers that use TLS."""

from __future__ import annotations

import click

from sentrio.node.system.network import Connector, SecureConnector, SystemNetwork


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
    """Return a network that connects with TLS, and picks up renewed files.

    Without ``cacert`` and ``cacertdir``, the system's authorities are trusted. They sign for
    everybody, so the certificate must then name ``sni``, or else the host that is connected to.

    Raises UsageError if a file cannot be used.
    """
    # Import here, because most runs need no TLS and its modules are slow to import.
    import ssl

    from sentrio.node.system import tls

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
        elif not cacert and not cacertdir:
            context.load_default_certs()
            context.check_hostname = True
        return context

    authority = cacert or ssl.get_default_verify_paths().cafile or ""
    try:
        reloading = tls.ReloadingContext(make, cert, (key, authority, cacertdir))
    except tls.TlsConfigError as fault:
        raise click.UsageError(f"{fault}") from None
    return SecureConnector(SystemNetwork(), reloading.get, sni)
