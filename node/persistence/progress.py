"""Reports the progress of a save, and applies `rdb-key-save-delay`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.persistence.child import ForkChild

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

MAX_SLEEP_SECONDS: Final = 0.1  # longest sleep between two checks for signals


class SaveProgress:
    """The progress callback of a save. ``child`` is None for a foreground save."""

    __slots__ = ("_child", "_delay", "_sleep", "_last_written")

    def __init__(self, server: Server, child: ForkChild | None) -> None:
        self._child = child
        self._sleep = server.clock.sleep
        self._delay = server.config.integer("rdb-key-save-delay") / 1e6
        self._last_written = 0

    def report(self, written: int) -> None:
        """Report the number of keys written. In a child, raise OSError if the parent is gone."""
        if self._delay > 0:
            left = self._delay * (written - self._last_written)
            self._last_written = written
            # Sleep in short steps, because a signal that arrives just before a sleep takes effect
            # only after the sleep.
            while left > 0:
                self._sleep(min(left, MAX_SLEEP_SECONDS))
                left -= MAX_SLEEP_SECONDS
        if self._child is not None:
            self._child.report(written)
