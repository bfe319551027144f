"""Server processes for tests: our node and the real redis-server, started and stopped alike."""

from __future__ import annotations

import os
import random
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from sentrio.testing import scale_timeout
from tests.forks import Fork
from tests.installation import ROOT, installed_packages
from tests.oracles import is_redis_7_0, use_fetched
from tests.wire import PONG, Client, Closed, Error

# Where the program under test is installed; None if the checkout is tested.
PACKAGES = installed_packages()
# -P: the installed program, also if the working directory is the checkout.
SENTRIO = [sys.executable, "-P", "-m", "sentrio"]
START_LIMIT = 30.0
STOP_LIMIT = 15.0
ATTEMPTS = 20
LOWEST_PORT, HIGHEST_PORT = 22000, 30400

use_fetched()


class StartFailure(Exception):
    """The process ended or did not answer in time. The message contains its log."""


def node_command() -> list[str]:
    """Return the command that starts our node.

    `SENTRIO_NODE` may name another one (redis-server, say).
    """
    named = os.environ.get("SENTRIO_NODE")
    return shlex.split(named) if named else [*SENTRIO, "node"]


def oracle_command() -> list[str] | None:
    """Return the command of a redis-server 7.0, or None. `REDIS_SERVER` may name any other."""
    return _find_redis_7("redis-server", "REDIS_SERVER")


def _find_redis_7(name: str, variable: str) -> list[str] | None:
    path = shutil.which(os.environ.get(variable, name))
    return [path] if path and (variable in os.environ or is_redis_7_0(path)) else None


def newest_command() -> list[str] | None:
    """Return the command of the newest redis-server, which `NEWEST_REDIS_SERVER` names, or None."""
    path = os.environ.get("NEWEST_REDIS_SERVER")
    return [path] if path else None


def valkey_command() -> list[str] | None:
    """Return the command of a valkey-server 9, which `VALKEY_SERVER` names, or None."""
    path = os.environ.get("VALKEY_SERVER")
    return [path] if path else None


def sentinel_command() -> list[str]:
    """Return the command that starts our sentinel, without its config file.

    `SENTRIO_SENTINEL` may name another one.
    """
    named = os.environ.get("SENTRIO_SENTINEL")
    return shlex.split(named) if named else [*SENTRIO, "sentinel"]


def oracle_sentinel_command() -> list[str] | None:
    """Return the command that starts the real sentinel, or None. `REDIS_SENTINEL` may name it."""
    return _find_redis_7("redis-sentinel", "REDIS_SENTINEL")


def environment() -> dict[str, str]:
    """Return a server's environment variables, with the checkout's path if nothing is installed."""
    if PACKAGES is not None:
        return dict(os.environ)
    paths = [str(ROOT), *filter(None, [os.environ.get("PYTHONPATH")])]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}


def is_free(port: int) -> bool:
    """Return whether a server could now listen on this loopback port."""
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


def _find_ports() -> Iterator[int]:
    """Yield free ports in random order, each once.

    They are below those that the kernel assigns to outgoing connections (32768 and higher on
    Linux). Such a connection could take a port before the server listens on it, and the kernel may
    offer the same port to two processes that ask for one.
    """
    # Each test process has its own share of the ports: a port of another process may be free only
    # because a server there is restarting.
    own = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    processes = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    ports = list(range(LOWEST_PORT + own, HIGHEST_PORT + 1, processes))
    random.Random().shuffle(ports)
    yield from filter(is_free, ports)


_ports = _find_ports()
_ports_lock = threading.Lock()


def free_port() -> int:
    """Return a free loopback port, a different one at each call."""
    with _ports_lock:
        return next(_ports)


# Servers that were launched and not yet stopped, for reports of failures.
launched: list[Server] = []
# The titles and texts of the logs of servers that were stopped because an exception was raised.
final_logs: list[tuple[str, str]] = []


class Server:
    """One server process on a loopback port, in its own folder, which :meth:`stop` removes.

    `directives` are command line words. Persistence is off unless they configure it.
    """

    forks = False
    """Whether our servers start as forks. Tests set this; benchmarks measure ordinary processes."""

    def __init__(self, command: list[str], *directives: str, name: str = "node") -> None:
        self.command = command
        self.directives = list(directives)
        self.name = name
        self.port = 0
        self.folder = Path(tempfile.mkdtemp(prefix=f"{name}-"))
        self.log_path = self.folder / "log"
        self.process: subprocess.Popen[bytes] | Fork | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def address(self) -> tuple[str, int]:
        """The address on which the server listens."""
        return ("127.0.0.1", self.port)

    @property
    def pid(self) -> int:
        """The process ID. Raises RuntimeError if the process was never started."""
        if self.process is None:
            raise RuntimeError("not started")
        return self.process.pid

    @property
    def log(self) -> str:
        """Everything that the process has printed so far."""
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    @property
    def ending(self) -> str:
        """`runs`, or how the process ended."""
        if self.process is None:
            return "was not started"
        code = self.process.poll()
        return "runs" if code is None else f"ended with {code}"

    @property
    def log_title(self) -> str:
        """What the report of a failure calls the log."""
        return f"log of {self.name} on port {self.port}, which {self.ending}"

    def connect(self, protocol: int = 2, timeout: float = 20.0) -> Client:
        """Return a new connection."""
        return Client(self.address, protocol=protocol, timeout=timeout)

    def start(self) -> None:
        """Start on a free port and wait for an answer; raise StartFailure if there is none."""
        for attempt in range(ATTEMPTS):
            self.port = free_port()
            self._launch()
            try:
                self._wait_until_ready()
                return
            except StartFailure:
                self._end()
                # Another process may have taken the port since it was found free. A cluster's bus
                # has a port that the kernel may assign to a connection.
                if attempt == ATTEMPTS - 1 or "in use" not in self.log:
                    raise
            except BaseException:
                self._end()
                raise

    def launch(self) -> None:
        """Start on the previous port, or on a free one, without waiting for an answer."""
        self.port = self.port or free_port()
        self._launch()

    def await_ready(self, limit: float = START_LIMIT) -> None:
        """Wait until a launched process answers; raise StartFailure if it does not."""
        self._wait_until_ready(limit)

    def await_end(self) -> int:
        """Wait until the process ends by itself, and return its exit code (minus the signal)."""
        if self.process is None:
            raise RuntimeError("not started")
        return self.process.wait(scale_timeout(START_LIMIT))

    def kill(self) -> None:
        """Kill the process with SIGKILL. Its folder stays, and it can be launched again."""
        if self.process is None:
            raise RuntimeError("not started")
        self.process.kill()
        self.process.wait()

    def restart(self, limit: float = START_LIMIT) -> None:
        """Stop with SIGTERM and start again on the same port, with the same folder.

        Wait up to ``limit`` seconds for the first answer other than LOADING.
        """
        self._end()
        self._launch()
        self._wait_until_ready(limit)

    def stop(self) -> None:
        """Stop with SIGTERM, or with SIGKILL if that takes too long, and remove the folder."""
        if sys.exception() is not None:
            final_logs.append((self.log_title, self.log))
        self._end()
        if self in launched:
            launched.remove(self)
        shutil.rmtree(self.folder, ignore_errors=True)

    def _launch(self) -> None:
        arguments = ["--port", str(self.port), "--bind", "127.0.0.1", "--dir", str(self.folder)]
        if not {"--save", "--appendonly"} & set(self.directives):
            arguments += ["--save", ""]
        self._spawn([*self.command, *arguments, *self.directives], environment())

    def _spawn(self, command: list[str], variables: dict[str, str]) -> None:
        if self not in launched:
            launched.append(self)
        if self.forks and command[: len(SENTRIO)] == SENTRIO:
            self.process = Fork(command[len(SENTRIO) :], self.folder, variables)
            return
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd=self.folder,
                env=variables,
            )

    def _wait_until_ready(self, limit: float = START_LIMIT) -> None:
        process = self.process
        if process is None:
            raise RuntimeError("not started")
        deadline = time.monotonic() + scale_timeout(limit)
        while time.monotonic() < deadline:
            try:
                with self.connect(timeout=5.0) as client:
                    reply = client("PING")
                # Other errors (NOAUTH, say) are answers, too, but a server that is loading is not
                # ready.
                if reply == PONG or (
                    isinstance(reply, Error) and not reply.text.startswith(b"LOADING")
                ):
                    return
            except (OSError, Closed):
                pass
            try:
                process.wait(0.01)
            except subprocess.TimeoutExpired:
                continue
            raise StartFailure(f"{self.name} ended with {process.returncode}:\n{self.log}")
        raise StartFailure(f"{self.name} did not answer in {limit:.0f} s:\n{self.log}")

    def _end(self) -> None:
        process = self.process
        if process is None or process.poll() is not None:
            return
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(scale_timeout(STOP_LIMIT))
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        at = self.log.find("=== SENTRIO BUG REPORT START")
        if at >= 0:
            raise RuntimeError(f"the server crashed while it stopped: {self.log[at:][:4000]}")
