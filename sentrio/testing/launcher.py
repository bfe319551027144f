"""The test process's side of the keeper (:mod:`.fork_server`), of which it has one."""

from __future__ import annotations

import atexit
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, Final

from sentrio.testing import fork_server
from sentrio.testing.proxy import Proxy

END_LIMIT: Final = 30.0


class Launcher:
    """Starts and ends server processes through the keeper. Any thread may call its methods."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="sentrio-testing-"))
        """Has the folders of all servers."""
        self._owner = os.getpid()
        self._lock = threading.Lock()
        self._channel, theirs = socket.socketpair()
        with theirs, (self.folder / "keeper.log").open("wb") as log:
            self._keeper = subprocess.Popen(
                [sys.executable, fork_server.__file__, str(theirs.fileno()), str(self.folder)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                pass_fds=[theirs.fileno()],
                # Ctrl-C ends the tests, and only then the servers.
                start_new_session=True,
            )
        self.pid = self._keeper.pid
        self._answers = self._channel.makefile("rb")
        self._unread = 0  # answers to requests that did not wait for them
        atexit.register(self.close)

    @cached_property
    def proxy(self) -> Proxy:
        """Stands between all servers and their clients (:mod:`.proxy`)."""
        proxy = Proxy()
        self._tell("adopt", str(Path(proxy.address).parent))
        return proxy

    @property
    def is_ours(self) -> bool:
        """Whether this process has started the keeper, and is not a fork of the one that has."""
        return os.getpid() == self._owner

    def preload(self) -> None:
        """Let the keeper import our own servers, without waiting for it."""
        self._tell("load")

    def start(
        self, program: str, words: Sequence[str], folder: Path, variables: Mapping[str, str]
    ) -> int:
        """Start a process and return its ID (see `ForkServer.start`). Raises OSError."""
        pid: int = self._ask("start", program, [*words], str(folder), variables)
        return pid

    def look(self) -> dict[int, int]:
        """Return the exit codes of all ended processes: minus the signal of a killed one."""
        return dict(self._ask("look"))

    def send(self, pid: int, number: signal.Signals) -> None:
        """Send a signal to a process and its children, if it runs."""
        self._ask("send", pid, int(number))

    def close(self) -> None:
        """End the keeper and with it all processes."""
        if not self.is_ours:
            return
        if "proxy" in self.__dict__:
            self.proxy.close()
        self._channel.shutdown(socket.SHUT_RDWR)
        self._channel.close()
        self._keeper.wait(END_LIMIT)
        shutil.rmtree(self.folder, ignore_errors=True)  # if the keeper was killed

    def _tell(self, method: str, *arguments: object) -> None:
        """Send a request without waiting for the keeper, which may be busy."""
        with self._lock:
            self._send(method, arguments)
            self._unread += 1

    def _ask(self, method: str, *arguments: object) -> Any:
        with self._lock:
            self._send(method, arguments)
            while self._unread:
                self._receive()
                self._unread -= 1
            return self._receive()

    def _send(self, method: str, arguments: Sequence[object]) -> None:
        self._channel.sendall(json.dumps([method, arguments]).encode() + b"\n")

    def _receive(self) -> Any:
        line = self._answers.readline()
        if not line:
            raise RuntimeError("The process that keeps the servers has ended")
        result, error = json.loads(line)
        if error is not None:
            raise OSError(error)
        return result


_current: Launcher | None = None
_lock = threading.Lock()


def get_launcher() -> Launcher:
    """Return this process's servers. The keeper starts with the first call."""
    global _current
    with _lock:
        if _current is None or not _current.is_ours:
            _current = Launcher()
        return _current
