"""How clients reach the servers of a fixture: with a password, with TLS, or with neither."""

from __future__ import annotations

from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlencode

from sentrio.node.client.address import Address
from sentrio.node.client.blocking import BlockingConnection
from sentrio.node.client.login import Credentials
from sentrio.testing.ports import HOST
from sentrio.testing.waiting import scale_timeout

if TYPE_CHECKING:
    from ssl import SSLContext

REPLY_TIMEOUT: Final = 20.0
"""Seconds to wait for a connection and for each reply."""


class Access:
    """The servers' password ("" for none) and their CA certificate file (None without TLS).

    ``secret`` is the `cluster-secret` of all servers of a managed cluster, or "".
    """

    def __init__(self, password: str = "", authority: Path | None = None, secret: str = "") -> None:
        self.password = password
        self.authority = authority
        self.secret = secret

    @property
    def credentials(self) -> Credentials:
        """The login for the fixtures' own requests."""
        return Credentials(secret=self.secret) if self.secret else Credentials("", self.password)

    @property
    def options(self) -> dict[str, Any]:
        """The keyword arguments that a redis-py client needs for the password and TLS."""
        options: dict[str, Any] = {"password": self.password or None}
        if self.authority is not None:
            options |= {"ssl": True, "ssl_ca_certs": str(self.authority)}
        return options

    def make_url(self, port: int) -> str:
        """Return the URL of the server on ``port``, including the password and TLS options."""
        user = f":{quote(self.password, safe='')}@" if self.password else ""
        if self.authority is None:
            return f"redis://{user}{HOST}:{port}/0"
        # Celery requires `ssl_cert_reqs`.
        options = urlencode({"ssl_cert_reqs": "required", "ssl_ca_certs": str(self.authority)})
        return f"rediss://{user}{HOST}:{port}/0?{options}"

    @cached_property
    def _context(self) -> SSLContext | None:
        if self.authority is None:
            return None
        import ssl

        return ssl.create_default_context(cafile=self.authority)

    def connect(self, host: str, port: int) -> BlockingConnection:
        """Return a connection for the fixtures' own requests. It opens on first use."""
        return BlockingConnection(
            Address(host, port),
            self.credentials,
            scale_timeout(REPLY_TIMEOUT),
            tls=self._context,
            decode=True,
        )
