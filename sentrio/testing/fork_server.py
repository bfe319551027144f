"""The fork server: a process that starts a test process's servers, and kills them when it exits.

The fork server exits when its connection to the test process is closed, or when that process is no
longer its parent. Both happen when the test process exits, even by SIGKILL, on Linux and on macOS.
Before it exits, the fork server kills all servers and removes their folders.

The fork server imports Sentrio once, so Sentrio servers can be forked from it. They then start in a
tenth of the time that a new Python interpreter needs. To be able to fork, it has a single thread
and no event loop.

Each request is a line of JSON, ``[method, arguments]``, and so is each reply, ``[result, error]``.
The test process's side is :mod:`.launcher`.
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
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, NoReturn

if not __package__:
    # When this file runs as a script, its own folder comes first in `sys.path`. The imports need
    # the parent folder of the `sentrio` package instead.
    sys.path[0] = str(Path(__file__).parents[2])

from sentrio.node.system.parent import die_with_parent

CHECK_INTERVAL: Final = 0.5
"""Seconds between two checks whether the test process still exists."""
RECEIVE_BYTES: Final = 65536


class ForkServer:
    """Starts and kills processes on request. Each request calls a public method.

    ``folder`` and all folders passed to :meth:`adopt` are removed on exit. As in `subprocess`, the
    exit code of a killed process is the negated signal number.
    """

    def __init__(self, channel: socket.socket, folder: Path) -> None:
        self._channel = channel
        self._folders = [str(folder)]
        self._parent = os.getppid()
        self._running: set[int] = set()
        self._exit_codes: dict[int, int] = {}

    def serve(self) -> None:
        """Answer requests until the test process exits, and then kill all child processes."""
        try:
            pending = b""
            while os.getppid() == self._parent:
                for pid in [*self._running]:
                    self.poll(pid)
                if select.select([self._channel], [], [], CHECK_INTERVAL)[0]:
                    data = self._channel.recv(RECEIVE_BYTES)
                    if not data:
                        return
                    *lines, pending = (pending + data).split(b"\n")
                    for line in lines:
                        self._channel.sendall(self._answer(line))
        finally:
            self._clean_up()

    def preload(self) -> None:
        """Import the node's modules now, so that the first fork does not wait for them."""
        _import_program("node")

    def adopt(self, folder: str) -> None:
        """Register another folder for removal on exit."""
        self._folders.append(folder)

    def spawn(
        self, command: Sequence[str], folder: str, log: str, variables: Mapping[str, str]
    ) -> int:
        """Run a command in ``folder``, and return its process ID. Raises OSError.

        The output is appended to the file ``log``. ``variables`` is the command's entire
        environment.
        """
        return self._start(partial(_execute, command, variables), folder, log)

    def fork(
        self, words: Sequence[str], folder: str, log: str, variables: Mapping[str, str]
    ) -> int:
        """Like :meth:`spawn`, but fork `sentrio node`, `sentinel` or `router` without exec.

        Raises OSError.
        """
        run = _import_program(words[0])
        return self._start(partial(_run_program, run, words, variables), folder, log)

    def poll(self, pid: int) -> int | None:
        """Return the exit code of a process, or None while it runs."""
        if pid in self._running:
            has_ended, status = os.waitpid(pid, os.WNOHANG)
            if not has_ended:
                return None
            self._running.remove(pid)
            self._exit_codes[pid] = os.waitstatus_to_exitcode(status)
        return self._exit_codes[pid]

    def send_signal(self, pid: int, number: int, to_children: bool) -> None:
        """Send a signal to a process if it runs, and optionally to its children."""
        if self.poll(pid) is not None:
            return
        if to_children:
            # `killpg` fails if the process was just forked and has no process group of its own yet.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(pid, number)
                return
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)

    def _answer(self, line: bytes) -> bytes:
        name, arguments = json.loads(line)
        answer: list[Any]
        try:
            answer = [getattr(self, name)(*arguments), None]
        except OSError as error:
            answer = [None, str(error)]
        return json.dumps(answer).encode() + b"\n"

    def _start(self, main: Callable[[], int], folder: str, log: str) -> int:
        pid = os.fork()
        if not pid:
            self._channel.close()
            _run_child(main, folder, log)
        self._running.add(pid)
        return pid

    def _clean_up(self) -> None:
        for pid in [*self._running]:
            self.send_signal(pid, signal.SIGKILL, to_children=True)
        for pid in self._running:
            os.waitpid(pid, 0)
        for folder in self._folders:
            shutil.rmtree(folder, ignore_errors=True)


@cache
def _import_program(name: str) -> Callable[[Sequence[str]], int]:
    """Import a Sentrio server, so that forks share its memory, and return its main function."""
    from sentrio import programs

    # Import these modules before forking. Otherwise, each fork would import them again.
    if name == "node":
        import sentrio.cluster.managed.composition
        import sentrio.cluster.plain.component
    if name == "sentinel":
        import sentrio.sentinel.composition
    if name == "router":
        import sentrio.cluster.router.processes  # noqa: F401
    gc.collect()
    gc.freeze()
    return {
        "node": programs.run_node,
        "sentinel": programs.run_sentinel,
        "router": programs.run_router,
    }[name]


def _run_child(main: Callable[[], int], folder: str, log: str) -> NoReturn:
    """Detach a newly forked child from the fork server, run ``main``, and exit with its result."""
    code = 1
    try:
        os.setsid()
        # Without this, the server would keep running if the fork server were killed.
        die_with_parent(signal.SIGKILL)
        null = os.open(os.devnull, os.O_RDONLY)
        output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        for source, target in ((null, 0), (output, 1), (output, 2)):
            os.dup2(source, target)
        os.close(null)
        os.close(output)
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)
        os.chdir(folder)
        code = main()
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else 1
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)


def _execute(command: Sequence[str], variables: Mapping[str, str]) -> NoReturn:
    # Restore SIGPIPE, which Python ignores. Python also ignores SIGXFSZ, but that signal must stay
    # ignored, or a simulated full disk (`.faults`) would kill the server.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    os.execvpe(command[0], [*command], variables)


def _run_program(
    run: Callable[[Sequence[str]], int], words: Sequence[str], variables: Mapping[str, str]
) -> int:
    # Set only the variables that differ. Setting a variable moves it in memory, and setproctitle
    # needs the original addresses of the variables to locate the command line.
    os.environ.update(variables.items() - os.environ.items())
    # DEBUG RESTART starts a new Python interpreter with these arguments.
    sys.argv = [str(Path(__file__).parents[1] / "__main__.py"), *words]
    sys.orig_argv = [sys.executable, *sys.argv]
    return run(words[1:])


def _exit(*_: object) -> NoReturn:
    sys.exit(1)


def main() -> None:
    """Run the fork server.

    The command-line arguments are the descriptor of the socket to the test process, and the folder
    to remove on exit.
    """
    signal.signal(signal.SIGTERM, _exit)
    signal.signal(signal.SIGHUP, _exit)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    ForkServer(socket.socket(fileno=int(sys.argv[1])), Path(sys.argv[2])).serve()


if __name__ == "__main__":
    main()
