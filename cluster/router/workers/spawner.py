"""Forks a router's workers from a copy of the main process that has no event loop or listener.

A worker that starts days later thus has the code and the configuration of the others, even if the
files have changed. The kernel kills the spawner with the main process, and the workers with it.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import struct
import traceback
from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.node.system.bug_log import record_bug
from sentrio.node.system.parent import die_with_parent

REQUEST: Final = struct.Struct("q")  # the worker's number
# Supervisors and terminals signal the whole group, but the main process decides when workers stop.
IGNORED_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR2)


class WorkerSpawner:
    """Starts the spawner, which calls ``prepare``. Each worker calls ``run`` with its number."""

    def __init__(self, prepare: Callable[[], None], run: Callable[[int], None]) -> None:
        self._requests, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            _fork(partial(self._serve, theirs, prepare, run))

    def spawn(self, number: int) -> socket.socket:
        """Start a worker, and return a socket that becomes readable when it has exited.

        Raises OSError, which is a ConnectionError if the spawner has been killed.
        """
        ours, theirs = socket.socketpair()
        with theirs:
            socket.send_fds(self._requests, [REQUEST.pack(number)], [theirs.fileno()])
        return ours

    def _serve(
        self, requests: socket.socket, prepare: Callable[[], None], run: Callable[[int], None]
    ) -> None:
        for number in (*IGNORED_SIGNALS, signal.SIGCHLD):  # the last one avoids zombies
            signal.signal(number, signal.SIG_IGN)
        self._requests.close()
        prepare()
        gc.freeze()  # so that the workers go on sharing these pages
        while True:
            request, descriptors, _, _ = socket.recv_fds(requests, REQUEST.size, 1)
            if not request:
                return
            try:
                _fork(partial(run, *REQUEST.unpack(request)))
            except OSError:
                traceback.print_exc()  # the main process sees an exit, and asks again
            os.close(descriptors[0])


def _fork(main: Callable[[], None]) -> None:
    """Run ``main`` in a child that does not outlive this process."""
    parent = os.getpid()
    if os.fork():
        return
    try:
        die_with_parent(signal.SIGKILL)
        if os.getppid() == parent:
            main()
    except BaseException:
        record_bug(traceback.format_exc())
        traceback.print_exc()
    finally:
        os._exit(0)  # the exit code is never read
