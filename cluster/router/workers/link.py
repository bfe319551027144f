"""Ordered calls from one process of a router to another.

Messages are pickled. That is safe because a link is an unnamed socket pair between forks of one
process, to which no other process can connect.
"""

from __future__ import annotations

import pickle
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import trio

HEADER_BYTES: Final = 8
MAX_UNANSWERED_BYTES: Final = 16 << 20
# Shorter than the time for which other routers and the operator's tools wait for this router.
CALL_TIMEOUT_SECONDS: Final = 2.0


@dataclass(slots=True)
class _LinkCall:
    size: int
    sent_at: float
    done: trio.Event = field(default_factory=trio.Event)
    result: Any = None


class SiblingLink:
    """The calling end of a link. Calls are queued until :meth:`run` sends them."""

    def __init__(self) -> None:
        self._unsent = bytearray()
        self._has_unsent = trio.Event()
        self._unanswered: deque[_LinkCall] = deque()
        self._unanswered_bytes = 0

    def post(self, message: object) -> bool:
        """Queue a call, and ignore its result. Return False if too much is queued already."""
        if self._unanswered_bytes > MAX_UNANSWERED_BYTES:
            return False
        frame = _pack(message)
        self._unsent += frame
        self._unanswered.append(_LinkCall(len(frame), trio.current_time()))
        self._unanswered_bytes += len(frame)
        self._has_unsent.set()
        return True

    async def call(self, message: object) -> Any:
        """Return the result of a call, or None if it is late. A late call is still executed.

        The timeout counts from the oldest unanswered call, so a frozen process causes one delay.
        """
        if not self.post(message):
            return None
        call = self._unanswered[-1]
        with trio.move_on_at(self._unanswered[0].sent_at + CALL_TIMEOUT_SECONDS):
            await call.done.wait()
        return call.result

    async def run(self, stream: trio.abc.Stream) -> None:
        """Send calls and receive their results, until the other process has exited."""
        buffer = bytearray()
        async with stream, trio.open_nursery() as nursery:
            nursery.start_soon(self._send, stream)
            with suppress(trio.BrokenResourceError):
                async for data in stream:
                    for result in _unpack(buffer, data):
                        call = self._unanswered.popleft()
                        self._unanswered_bytes -= call.size
                        call.result = result
                        call.done.set()
            nursery.cancel_scope.cancel()
        for call in self._unanswered:
            call.done.set()

    async def _send(self, stream: trio.abc.Stream) -> None:
        with suppress(trio.BrokenResourceError):
            while True:
                await self._has_unsent.wait()
                data, self._unsent, self._has_unsent = self._unsent, bytearray(), trio.Event()
                await stream.send_all(data)


async def answer_calls(
    stream: trio.abc.Stream, execute: Callable[[Any], Awaitable[object]]
) -> None:
    """Serve the called end of a link, until the other process has exited."""
    buffer = bytearray()
    async with stream:
        with suppress(trio.BrokenResourceError):
            async for data in stream:
                results = [_pack(await execute(message)) for message in _unpack(buffer, data)]
                await stream.send_all(b"".join(results))


def _pack(message: object) -> bytes:
    data = pickle.dumps(message)
    return len(data).to_bytes(HEADER_BYTES) + data


def _unpack(buffer: bytearray, data: bytes | bytearray) -> list[Any]:
    """Append ``data`` to ``buffer``, and remove and return the complete messages."""
    buffer += data
    messages = []
    while len(buffer) >= (end := HEADER_BYTES + int.from_bytes(buffer[:HEADER_BYTES])):
        messages.append(pickle.loads(buffer[HEADER_BYTES:end]))
        del buffer[:end]
    return messages
