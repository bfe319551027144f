"""Starts processes through a fork server (:mod:`.fork_server`)."""

from __future__ import annotations

import atexit
import json
import os
import shutil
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
from sentrio.testing.programs import SENTRIO, Command, is_sentrio
from sentrio.testing.proxy import Proxy

EXIT_TIMEOUT: Final = 30.0


class Launcher:
    """Starts a :class:`.fork_server.ForkServer` and sends it requests. Thread-safe."""

    def __init__(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="sentrio-testing-"))
        """The parent of all server folders."""
        self._owner = os.getpid()
        self._lock = threading.Lock()
        self._channel, theirs = socket.socketpair()
        with theirs, (self.folder / "fork-server.log").open("wb") as log:
            self._process = subprocess.Popen(
                [sys.executable, fork_server.__file__, str(theirs.fileno()), str(self.folder)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                pass_fds=[theirs.fileno()],
                # Keep Ctrl-C from reaching the servers, so that they stop only after the tests.
                start_new_session=True,
            )
        self.pid = self._process.pid
        self._answers = self._channel.makefile("rb")
        self._unread = 0  # pending replies to `_notify` requests
        atexit.register(self.close)

    @cached_property
    def proxy(self) -> Proxy:
        """The shared proxy in front of the servers of all fixtures. It starts on first use."""
        proxy = Proxy()
        self._notify("adopt", str(Path(proxy.address).parent))
        return proxy

    def preload(self) -> None:
        """Ask the fork server to import the node's modules, without waiting."""
        self._notify("preload")

    def launch(
        self, command: Command, folder: Path, log: Path, variables: Mapping[str, str], fork: bool
    ) -> ProcessHandle:
        """Start a process (see `ForkServer.spawn`). Raises OSError.

        With ``fork``, Sentrio servers are forked instead of starting a new Python interpreter.
        """
        method, words = "spawn", command
        if fork and is_sentrio(command):
            method, words = "fork", command[len(SENTRIO) :]
        return ProcessHandle(self, self.call(method, words, str(folder), str(log), variables))

    def call(self, method: str, *arguments: object) -> Any:
        """Call a method of the fork server, and return its result. Raises OSError."""
        with self._lock:
            self._send(method, arguments)
            while self._unread:
                self._receive()
                self._unread -= 1
            return self._receive()

    def close(self) -> None:
        """Stop the fork server and its processes. Does nothing in a forked test process."""
        if os.getpid() != self._owner:
            return
        if "proxy" in self.__dict__:
            self.proxy.close()
        self._channel.shutdown(socket.SHUT_RDWR)
        self._channel.close()
        self._process.wait(EXIT_TIMEOUT)
        shutil.rmtree(self.folder, ignore_errors=True)  # in case the fork server was killed

    def _notify(self, method: str, *arguments: object) -> None:
        """Send a request without waiting for the fork server, which may be busy."""
        with self._lock:
            self._send(method, arguments)
            self._unread += 1

    def _send(self, method: str, arguments: Sequence[object]) -> None:
        self._channel.sendall(json.dumps([method, arguments]).encode() + b"\n")

    def _receive(self) -> Any:
        line = self._answers.readline()
        if not line:
            raise RuntimeError("The fork server has ended. Was its process killed?")
        result, error = json.loads(line)
        if error is not None:
            raise OSError(error)
        return result


class ProcessHandle:
    """A process that a fork server has started."""

    def __init__(self, launcher: Launcher, pid: int) -> None:
        self.pid = pid
        self._launcher = launcher
        self._exit_code: int | None = None

    def poll(self) -> int | None:
        """Return the exit code, or None while the process runs."""
        if self._exit_code is None:
            self._exit_code = self._launcher.call("poll", self.pid)
        return self._exit_code

    def send_signal(self, number: int, to_children: bool) -> None:
        """Send a signal to the process if it runs, and optionally to its children."""
        if self._exit_code is None:
            self._launcher.call("send_signal", self.pid, number, to_children)


_launchers: dict[tuple[int, int], Launcher] = {}
_lock = threading.Lock()


def get_launcher(index: int = 0) -> Launcher:
    """Return this process's launcher with the given index, starting it on first use.

    Each index has a fork server of its own (see `ServerProcess.fork_servers`).
    """
    key = os.getpid(), index  # a fork of the test process needs its own launchers
    with _lock:
        if key not in _launchers:
            _launchers[key] = Launcher()
        return _launchers[key]
