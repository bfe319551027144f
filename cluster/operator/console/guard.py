"""Keeps other web sites from using the console through a user's browser.

| attack | defence |
| --- | --- |
| DNS rebinding | The Host header must be an IP address, `localhost` or a configured name |
| cross-site request forgery | A request that is not a GET must have the console's own Origin |
| inclusion by another site | A cross-site request is served only if the user followed a link |
| clickjacking | No page may be framed |
| markup in keys or values | Templates escape everything, and no inline script or style would run |
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

RESPONSE_HEADERS: Final = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; worker-src 'self'; form-action 'self'; base-uri 'none'; "
        "frame-ancestors 'none'"
    ),
    "x-frame-options": "DENY",
    "x-content-type-options": "nosniff",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    # With `no-referrer`, browsers would send the Origin `null` for the console's own forms.
    "referrer-policy": "same-origin",
}


class CrossSiteProtection:
    """ASGI middleware that rejects cross-site requests and adds security headers.

    ``host_names`` are the console's host names besides `localhost`, in lower case.
    """

    def __init__(self, app: ASGIApp, host_names: Sequence[str]) -> None:
        self._app = app
        self._host_names = {"localhost", *host_names}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def add_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers.update(RESPONSE_HEADERS)
                is_static = scope["path"].startswith("/static/")
                headers["cache-control"] = "no-cache" if is_static else "no-store"
                if scope["method"] not in ("GET", "HEAD"):
                    # The server closes the connection if it responds before it has read the
                    # request's body. Without this header, the client might send its next request on
                    # the closing connection, and that request would be lost.
                    headers["connection"] = "close"
            await send(message)

        refusal = self._check(scope["method"], Headers(scope=scope))
        app = PlainTextResponse(refusal, 403) if refusal else self._app
        await app(scope, receive, add_headers)

    def _check(self, method: str, headers: Headers) -> str:
        """Return the reason for refusing a request, or "" if the request is allowed."""
        host = headers.get("host", "")
        # A health check may omit the Host header, but a browser never does.
        if host and not self._is_own(host):
            return (
                "The console does not know the host name in this request. If it is the console's, "
                "add it with --host-name."
            )
        if method not in ("GET", "HEAD"):
            # The scheme may differ, since a proxy may have terminated TLS.
            if headers.get("origin") not in (f"http://{host}", f"https://{host}"):
                return "This request did not come from a page of the console."
        elif headers.get("sec-fetch-site") in ("cross-site", "same-site"):
            if headers.get("sec-fetch-dest") != "document":
                return "Other sites may only link to the console."
        return ""

    def _is_own(self, host: str) -> bool:
        try:
            name = urlsplit(f"//{host}").hostname or ""
            if name not in self._host_names:
                ipaddress.ip_address(name)
        except ValueError:
            return False
        return True
