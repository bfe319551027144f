"""Merges the frames of all feeds, so that no message overtakes one that it depends on.

A dependency names a frame that had been sent to this router before the dependent frame existed. So
frames wait only for bytes that are on their way, and never in a cycle.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from sentrio.cluster.managed.feeds.frames import ABORT, COMMIT, RECOVERY, parse_positions

FRAME_OVERHEAD_BYTES: Final = 256


class _Queue:
    """The waiting frames of a feed, each with its arrival time, and the last position processed."""

    def __init__(self) -> None:
        self.frames: deque[tuple[int, list[bytes]]] = deque()
        self.position = 0
        self.is_open = True


class MessageOrder:
    """Calls ``deliver`` with each message's frame type, channel and text, when its turn has come.

    ``size`` is the bytes of the frames that wait.

    >>> order = MessageOrder(lambda frame_type, channel, text: print(text))
    >>> order.open(b"a"), order.open(b"b")
    (None, None)
    >>> order.add(b"b", [b"message", b"1", b"a 1", b"news", b"second"], 0)
    >>> order.add(b"a", [b"message", b"1", b"", b"news", b"first"], 0)
    b'first'
    b'second'
    """

    def __init__(self, deliver: Callable[[bytes, bytes, bytes], None]) -> None:
        self.size = 0
        self._deliver = deliver
        self._queues: dict[bytes, _Queue] = {}  # by feed ID
        self._waiting: dict[bytes, _Queue] = {}  # those that have frames
        # By transaction, when its first message arrived, and its messages.
        self._prepared: dict[bytes, tuple[int, list[list[bytes]]]] = {}

    def open(self, feed_id: bytes) -> None:
        """Expect the frames of a new feed."""
        self._queues[feed_id] = _Queue()

    def close(self, feed_id: bytes) -> None:
        """Expect no more frames of a feed. Those that have arrived are still delivered."""
        queue = self._waiting[feed_id] = self._queues[feed_id]
        queue.is_open = False
        self._advance()

    def add(self, feed_id: bytes, frame: list[bytes], now_ns: int) -> None:
        """Take a feed's next frame, and deliver all messages that need not wait."""
        queue = self._queues[feed_id]
        queue.frames.append((now_ns, frame))
        self.size += _measure(frame)
        if len(queue.frames) == 1:
            self._waiting[feed_id] = queue
            self._advance()

    def has_older(self, time_ns: int) -> bool:
        """Return whether a frame has been waiting since before a time."""
        if any(queue.frames[0][0] < time_ns for queue in self._waiting.values()):
            return True
        return any(entry[0] < time_ns for entry in self._prepared.values())

    def clear(self) -> None:
        """Drop all frames that wait."""
        for queue in self._waiting.values():
            queue.position += len(queue.frames)
            queue.frames.clear()
        self._prepared.clear()
        self.size = 0
        self._advance()

    def _advance(self) -> None:
        has_advanced = True
        while has_advanced and self._waiting:
            has_advanced = False
            for feed_id, queue in list(self._waiting.items()):
                while queue.frames and self._is_due(queue.frames[0][1]):
                    arrived_ns, frame = queue.frames.popleft()
                    queue.position += 1
                    self._process(frame, arrived_ns)
                    has_advanced = True
                if not queue.frames:
                    del self._waiting[feed_id]
                    if not queue.is_open:
                        del self._queues[feed_id]
                        has_advanced = True

    def _is_due(self, frame: list[bytes]) -> bool:
        if frame[2]:
            for feed_id, position in parse_positions(frame[2]).items():
                queue = self._queues.get(feed_id)
                if queue is not None and queue.position < position:
                    return False
        return True

    def _process(self, frame: list[bytes], arrived_ns: int) -> None:
        if len(frame) > 5:
            self._prepared.setdefault(frame[5], (arrived_ns, []))[1].append(frame)
            return
        self.size -= _measure(frame)
        if frame[0] == RECOVERY:
            return  # it only takes a position
        if frame[0] not in (COMMIT, ABORT):
            self._deliver(frame[0], frame[3], frame[4])
        elif frame[3] in self._prepared:
            for message in sorted(self._prepared.pop(frame[3])[1], key=_get_rank):
                self.size -= _measure(message)
                if frame[0] == COMMIT:
                    self._deliver(message[0], message[3], message[4])


def _measure(frame: list[bytes]) -> int:
    return sum([len(word) for word in frame]) + FRAME_OVERHEAD_BYTES


def _get_rank(frame: list[bytes]) -> int:
    return int(frame[6])
