"""The requests whose replies a node sends out of order (`node/engine/late_replies.py`).

A reply passes late ones only if they belong to other clients. If the connection breaks, a late
request may have to run again, and none of its client's later requests may have been answered then.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque

from sentrio.cluster.router.upstream.request import Request, Sender


class LateRequest:
    """A request that a node has executed, and whose client has no reply yet.

    - ``position``: the number of requests before it on its connection.
    - ``index``: the number of replies before its first one.
    - ``chunks``: its reply, if that has arrived and only waits for those of earlier requests.
    """

    __slots__ = ("request", "position", "index", "chunks")

    def __init__(self, request: Request, position: int, index: int, chunks: list[bytes]) -> None:
        self.request = request
        self.position = position
        self.index = index
        self.chunks = chunks


class LateRequests:
    """The late requests of one connection, as ``queue``. The first one lacks its reply."""

    __slots__ = ("queue", "_counts")

    def __init__(self) -> None:
        self.queue: deque[LateRequest] = deque()
        self._counts: dict[Sender, int] = {}  # how many of them each client has

    def holds_back(self, request: Request) -> bool:
        """Return whether a request's client has an earlier one whose reply is late."""
        return len(self._counts) > 0 and request.sender in self._counts

    def add(self, late: LateRequest) -> None:
        """Append a request."""
        self.queue.append(late)
        sender = late.request.sender
        if sender is not None:
            self._counts[sender] = self._counts.get(sender, 0) + 1

    def pop(self) -> LateRequest:
        """Remove and return the first request."""
        late = self.queue.popleft()
        sender = late.request.sender
        if sender is not None:
            count = self._counts.pop(sender) - 1
            if count:
                self._counts[sender] = count
        return late

    def list_requests(self) -> list[Request]:
        """Return the requests, in order."""
        return [late.request for late in self.queue]
