"""A thread for the syncs that clients wait for, of which there may be thousands per second.

It reports through a socket that the event loop polls along with its clients. The result of a trio
thread would cost more, and would be noticed only after the event loop's turn, some milliseconds
later.
"""

# Compiled by mypyc.
from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
import threading
from collections.abc import Callable
from typing import Final, Protocol

import trio

NUMBER: Final = struct.Struct("i")  # a request is a descriptor, and its result is an errno or 0

SyncListener = Callable[[OSError | None], None]


class Watcher(Protocol):
    """Calls handlers when their descriptors may be readable, like ``EventLoop.read_handlers``."""

    def add(self, fd: int, handler: Callable[[], bool]) -> None: ...

    def remove(self, fd: int) -> None: ...


class SyncThread(Protocol):
    """Syncs one file at a time, and calls a listener on the main thread with the error, if any."""

    def start(self, descriptor: int) -> None:
        """Begin a sync. The last one must have ended."""

    async def run(self, watcher: Watcher) -> None:
        """Report results until cancelled, and then end the thread."""


class SystemSyncThread:
    """A real :class:`SyncThread`, which calls ``sync``. Raises OSError and RuntimeError."""

    def __init__(self, sync: Callable[[int], None], on_end: SyncListener) -> None:
        self._on_end = on_end
        self._socket, other = socket.socketpair()
        self._socket.setblocking(False)
        other.setblocking(True)
        threading.Thread(target=_serve, args=(other, sync), daemon=True).start()

    def start(self, descriptor: int) -> None:
        self._socket.send(NUMBER.pack(descriptor))

    async def run(self, watcher: Watcher) -> None:
        with self._socket:
            watcher.add(self._socket.fileno(), self._receive)
            try:
                await trio.sleep_forever()
            finally:
                watcher.remove(self._socket.fileno())

    def _receive(self) -> bool:
        try:
            (code,) = NUMBER.unpack(self._socket.recv(NUMBER.size))
        except BlockingIOError:
            return False
        self._on_end(OSError(code, os.strerror(code)) if code else None)
        return False


def _serve(channel: socket.socket, sync: Callable[[int], None]) -> None:
    with channel, contextlib.suppress(ConnectionError):
        while request := channel.recv(NUMBER.size):
            code = 0
            try:
                sync(*NUMBER.unpack(request))
            except OSError as error:
                code = error.errno or errno.EIO
            channel.send(NUMBER.pack(code))
