"""The sockets and the memory that all processes of a router inherit."""

from __future__ import annotations

import mmap
import os
import socket
import sys
from typing import Final

from sentrio.node.config import Config, ConfigFileError
from sentrio.node.config.router import MAX_WORKERS
from sentrio.node.system.cgroup import find_cpu_limit, find_memory_limit

MAIN: Final = 0  # the number of the main process; workers count from 1
# What `router-workers 0` allows for each worker. Nodes often run on the same cores.
CORES_PER_WORKER: Final = 2
BYTES_PER_WORKER: Final = 128 << 20

# The kinds of sockets in an inbox.
PLAIN_CLIENT: Final = b"c"
TLS_CLIENT: Final = b"t"
PEER: Final = b"p"  # another worker, which acts for one of its clients as another router would
LINK: Final = b"l"


def find_max_workers(config: Config) -> int:
    """Return how many workers a router may have. Raises ConfigFileError."""
    wanted = config.integer("router-workers")
    if sys.platform == "linux":
        cores = min(len(os.sched_getaffinity(0)), find_cpu_limit() or sys.maxsize)
        return wanted or fit_workers(cores, find_memory_limit() or sys.maxsize)
    elif wanted > 1:
        raise ConfigFileError("Several router-workers need Linux. Run several routers instead.")
    else:
        return 1


def fit_workers(cores: float, memory_bytes: int) -> int:
    """Return how many workers these resources allow.

    >>> [fit_workers(cores, 512 << 20) for cores in (0.5, 2, 4, 64)]
    [1, 1, 2, 4]
    """
    fitting = min(int(cores / CORES_PER_WORKER), memory_bytes // BYTES_PER_WORKER)
    return max(1, min(fitting, MAX_WORKERS))


class WorkerTable:
    """An inbox for sockets and some shared integers for each process, by its number.

    An inbox outlives its worker, so the replacement serves the clients that were still in it. Only
    the worker writes its integers, or the main process while the worker does not run.
    """

    def __init__(self, max_workers: int) -> None:
        self.max_workers = max_workers
        self._inboxes = [socket.socketpair(type=socket.SOCK_DGRAM) for _ in range(max_workers + 1)]
        for ends in self._inboxes:
            for end in ends:
                end.setblocking(False)
        self.id_bases = self._share()  # the offset of its client IDs, or 0 if it does not run
        self.pids = self._share()  # its process ID, or 0
        self.is_ready = self._share()  # whether it has found the cluster
        self.taken = self._share()  # how many clients have ever been taken from its inbox
        self.released = self._share()  # how many of these have left
        self.client_bytes = self._share()  # what counts towards `maxmemory-clients`

    def _share(self) -> memoryview:
        return memoryview(mmap.mmap(-1, 8 * (self.max_workers + 1))).cast("q")

    def list_workers(self) -> list[int]:
        """Return the numbers of the running workers."""
        return [number for number, base in enumerate(self.id_bases) if base]

    def clear(self, number: int) -> None:
        """Record that a worker has exited."""
        self.id_bases[number] = self.is_ready[number] = self.client_bytes[number] = 0
        self.pids[number] = 0
        self.released[number] = self.taken[number]

    def get_inbox(self, number: int) -> socket.socket:
        """Return the socket from which a process receives (kind, descriptor) messages."""
        return self._inboxes[number][0]

    def try_pass(self, number: int, kind: bytes, sock: socket.socket) -> bool:
        """Move a socket to a process's inbox. Return False if that is full."""
        try:
            socket.send_fds(self._inboxes[number][1], [kind], [sock.fileno()])
        except OSError:
            return False
        sock.close()
        return True
