"""The server's side of HTTP/1.1 as a state machine without I/O, based on h11.

Metrics and health checks need only GET and HEAD without a body. Every other request receives an
error, and the connection is closed.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import h11

MAX_HEAD_BYTES: Final = 8192
"""The limit for a request's first line and headers, in bytes."""

OK: Final = 200
BAD_REQUEST: Final = 400
NOT_FOUND: Final = 404
METHOD_NOT_ALLOWED: Final = 405
REQUEST_TIMEOUT: Final = 408
CONTENT_TOO_LARGE: Final = 413
UNAVAILABLE: Final = 503
REASONS: Final = {
    OK: "OK",
    BAD_REQUEST: "Bad Request",
    NOT_FOUND: "Not Found",
    METHOD_NOT_ALLOWED: "Method Not Allowed",
    REQUEST_TIMEOUT: "Request Timeout",
    CONTENT_TOO_LARGE: "Content Too Large",
    431: "Request Header Fields Too Large",
    UNAVAILABLE: "Service Unavailable",
}
PLAIN: Final = "text/plain; charset=utf-8"
METHODS: Final = ("GET", "HEAD")


class HttpResponse(NamedTuple):
    """An HTTP response."""

    status: int
    body: bytes
    type: str = PLAIN


class HttpError(Exception):
    """The request is rejected: ``answer`` has to be sent, and the connection closed."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.answer = HttpResponse(status, f"{text}\n".encode())


class HttpConnection:
    """The state of one HTTP connection.

    ``request_started`` is true once a part of the next request has arrived. ``must_close`` is true
    when the connection has to be closed.
    """

    def __init__(self) -> None:
        self._connection = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
        self._method = ""
        self.request_started = False
        self.must_close = False

    def receive(self, data: bytes) -> None:
        """Add bytes from the client. Empty data means that the client has closed its side."""
        if data:
            self.request_started = True
        try:
            self._connection.receive_data(data)
        except h11.RemoteProtocolError:
            self.must_close = True

    def next_path(self) -> str | None:
        """Return the next request's path with its query, or None if more data is needed.

        After None, check ``must_close``, because the client may have finished. Each request must be
        answered before this method is called again. Raises HttpError.
        """
        connection = self._connection
        if connection.our_state is h11.DONE and connection.their_state is h11.DONE:
            connection.start_next_cycle()
            self.request_started = bool(connection.trailing_data[0])
        path = None
        try:
            while not self.must_close:
                event = connection.next_event()
                if event is h11.NEED_DATA or event is h11.PAUSED:
                    return None
                if isinstance(event, h11.Request):
                    self._method = event.method.decode("ascii")
                    if self._method not in METHODS:
                        raise HttpError(METHOD_NOT_ALLOWED, "Only GET and HEAD are supported.")
                    path = event.target.decode("ascii", "replace")
                elif isinstance(event, h11.Data):
                    raise HttpError(CONTENT_TOO_LARGE, "Requests must not have a body.")
                elif isinstance(event, h11.EndOfMessage):
                    return path
                else:
                    self.must_close = True
        except h11.RemoteProtocolError as error:
            raise HttpError(error.error_status_hint, str(error)) from None
        return None

    def answer(self, answer: HttpResponse, last: bool = False) -> bytes:
        """Return the bytes of a response. The caller must check ``must_close`` afterwards.

        The result is empty if the client can no longer receive a response.
        """
        connection = self._connection
        if connection.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            self.must_close = True
            return b""
        headers = [
            ("Content-Type", answer.type),
            ("Content-Length", str(len(answer.body))),
            ("Cache-Control", "no-store"),
            ("X-Content-Type-Options", "nosniff"),
        ]
        if answer.status == METHOD_NOT_ALLOWED:
            headers.append(("Allow", ", ".join(METHODS)))
        if last:
            headers.append(("Connection", "close"))
        parts = [
            connection.send(
                h11.Response(
                    status_code=answer.status,
                    headers=headers,
                    reason=REASONS.get(answer.status, ""),
                )
            )
        ]
        if self._method != "HEAD":
            parts.append(connection.send(h11.Data(data=answer.body)))
        parts.append(connection.send(h11.EndOfMessage()))
        if connection.states[h11.SERVER] is not h11.DONE:
            self.must_close = True
        return b"".join(part for part in parts if part)
