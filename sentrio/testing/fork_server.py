"""The keeper: a process that starts the servers of a test process, and ends them with it.

It ends when its connection to the test process is closed, or when that process is no longer its
parent. The kernel takes care of both, even after SIGKILL, on Linux as on macOS. Then the keeper
kills all servers and removes their folders.

The keeper imports Sentrio once, and each node and sentinel is a fork of it. So they start in a
tenth of the time that a new Python needs. For that, the keeper has a single thread and no event
loop.

Requests are lines of JSON, ``[method, arguments]``, and so are the answers, ``[result, error]``.
"""

from __future__ import annotations

import contextlib
import gc
import json
import os
import select
import shutil
import signal
import socket
import sys
import traceback
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NoReturn

if not __package__:
    # Run as a file, Python searches the file's folder first. Imports need the package's parent.
    sys.path[0] = str(Path(__file__).parents[2])

from sentrio.node.system.parent import die_with_parent

LOG_NAME: Final = "log"
LOOK_INTERVAL: Final = 0.5
"""Seconds between two looks whether the test process still exists."""
RECEIVE_SIZE: Final = 65536
NODE: Final = "node"
SENTINEL: Final = "sentinel"
ROUTER: Final = "router"
OWN_PROGRAMS: Final = {NODE: "run_node", SENTINEL: "run_sentinel", ROUTER: "run_router"}


class ForkServer:
    """Starts and ends processes.

    ``folder`` is removed in the end, and others that it is told of. Exit codes are those of
    `subprocess`: minus the signal for a killed process.
    """

    def __init__(self, channel: socket.socket, folder: Path) -> None:
        self._channel = channel
        self._folders = [str(folder)]
        self._parent = os.getppid()
        self._codes: dict[int, int | None] = {}

    def serve(self) -> None:
        """Answer requests until the test process ends. Then end all processes."""
        try:
            pending = b""
            while os.getppid() == self._parent:
                self._reap()
                if select.select([self._channel], [], [], LOOK_INTERVAL)[0]:
                    data = self._channel.recv(RECEIVE_SIZE)
                    if not data:
                        return
                    *lines, pending = (pending + data).split(b"\n")
                    for line in lines:
                        self._channel.sendall(self._answer(line))
        finally:
            self.end()

    def _answer(self, line: bytes) -> bytes:
        name, arguments = json.loads(line)
        answer: list[Any]
        try:
            answer = [getattr(self, name)(*arguments), None]
        except OSError as error:
            answer = [None, str(error)]
        return json.dumps(answer).encode() + b"\n"

    def load(self) -> None:
        """Import our own servers, in such a way that their processes share the memory."""
        import_module("sentrio.programs")
        gc.collect()
        gc.freeze()

    def adopt(self, folder: str) -> None:
        """Remove another folder in the end, too."""
        self._folders.append(folder)

    def start(
        self, program: str, words: Sequence[str], folder: str, variables: Mapping[str, str]
    ) -> int:
        """Start a process in ``folder``, and return its ID. Its output is added to the log there.

        ``program`` is `node`, `sentinel`, `router`, or the path of another program. ``variables``
        are added to the environment. Raises OSError.
        """
        if program in OWN_PROGRAMS:
            import_module("sentrio.programs")
        if program == SENTINEL:
            import_module("sentrio.sentinel.composition")
        if program == ROUTER:
            import_module("sentrio.cluster.router.composition")
        pid = os.fork()
        if not pid:
            self._channel.close()
            # Only what differs: setproctitle finds the command line from the variables' addresses.
            os.environ.update(variables.items() - os.environ.items())
            _become(program, words, folder)
        self._codes[pid] = None
        return pid

    def look(self) -> list[tuple[int, int]]:
        """Return the IDs and exit codes of all processes that have ended."""
        self._reap()
        return [(pid, code) for pid, code in self._codes.items() if code is not None]

    def send(self, pid: int, number: int) -> None:
        """Send a signal to a process and its children, if it runs."""
        self._reap()
        if self._codes[pid] is None:
            try:
                os.killpg(pid, number)
            except (ProcessLookupError, PermissionError):
                # It was forked a moment ago and has no group of its own yet.
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)

    def end(self) -> None:
        """Kill all processes and remove their folders."""
        for pid in self._codes:
            self.send(pid, signal.SIGKILL)
        for pid, code in self._codes.items():
            if code is None:
                os.waitpid(pid, 0)
        for folder in self._folders:
            shutil.rmtree(folder, ignore_errors=True)

    def _reap(self) -> None:
        for pid, code in self._codes.items():
            if code is None:
                found, status = os.waitpid(pid, os.WNOHANG)
                if found:
                    self._codes[pid] = os.waitstatus_to_exitcode(status)


def _become(program: str, words: Sequence[str], folder: str) -> NoReturn:
    """Turn this process, a fork of the keeper, into a server."""
    code = 1
    try:
        os.setsid()
        # If the keeper is killed, nothing else ends the server.
        die_with_parent(signal.SIGKILL)
        null = os.open(os.devnull, os.O_RDONLY)
        log = os.open(Path(folder, LOG_NAME), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        for source, target in ((null, 0), (log, 1), (log, 2)):
            os.dup2(source, target)
        os.close(null)
        os.close(log)
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)
        os.chdir(folder)
        if program not in OWN_PROGRAMS:
            os.execv(program, [program, *words])
        # DEBUG RESTART starts a new Python with these words.
        sys.argv = [str(Path(__file__).parents[1] / "__main__.py"), program, *words]
        sys.orig_argv = [sys.executable, *sys.argv]
        code = getattr(import_module("sentrio.programs"), OWN_PROGRAMS[program])(words)
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else 1
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


def _exit(*_: object) -> NoReturn:
    sys.exit(1)


def main() -> None:
    """Run the keeper. The arguments are the connection's descriptor and the servers' folder."""
    signal.signal(signal.SIGTERM, _exit)
    signal.signal(signal.SIGHUP, _exit)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    ForkServer(socket.socket(fileno=int(sys.argv[1])), Path(sys.argv[2])).serve()


if __name__ == "__main__":
    main()
