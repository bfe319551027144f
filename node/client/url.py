"""The URLs `redis://` and `rediss://`, as redis-cli and the client libraries read them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.login import Credentials

DEFAULT_PORT: Final = 6379
SCHEMES: Final = {"redis": False, "rediss": True, "valkey": False, "valkeys": True}
"""Maps each URL scheme to whether it uses TLS."""


class ServerUrl(Address):
    """An address with the connection settings of a URL. It compares equal to the plain address.

    ``parameters`` holds the URL's query parameters, such as redis-py's `ssl_ca_certs`.
    """

    credentials: Credentials
    database: int
    is_secure: bool
    parameters: Mapping[str, str]


def parse_address_or_url(text: str) -> Address:
    """Parse an address, or `redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE][?QUERY]`.

    As in redis-cli, a single word before `@` is the password. Raises ValueError, whose text
    never has the password.

    >>> url = parse_address_or_url("rediss://:s%40lt@db.example.com/0")
    >>> str(url), url.credentials.password, url.is_secure
    ('db.example.com:6379', 's@lt', True)
    """
    scheme, separator, _ = text.partition("://")
    if not separator:
        return parse_address(text)
    if scheme.lower() not in SCHEMES:
        raise ValueError(f"The scheme '{scheme}' is not supported. Use redis:// or rediss://.")
    try:
        parts = urlsplit(text)
        host, port = parts.hostname, parts.port
        database = parts.path.strip("/")
        # An unescaped `#` or `?` in the password makes `urlsplit` cut the URL in the wrong place.
        is_cut = parts.fragment or "@" in parts.query.partition("=")[0]
        if not host or port == 0 or is_cut or not (database or "0").isdecimal():
            raise ValueError
    except ValueError:
        raise ValueError(
            f"The URL is not of the form {scheme}://USER:PASSWORD@HOST:PORT. In a password, write "
            "'/', '?' and '#' as %2F, %3F and %23."
        ) from None
    user, password = unquote(parts.username or ""), unquote(parts.password or "")
    url = ServerUrl(host, port or DEFAULT_PORT)
    url.credentials = (
        Credentials("", user) if parts.password is None else Credentials(user, password)
    )
    url.database = int(database or 0)
    url.is_secure = SCHEMES[scheme.lower()]
    url.parameters = dict(parse_qsl(parts.query))
    return url
