"""An engine in the test's own process: no sockets, no tasks, and a clock that the test advances.

Its clients have the interface of `tests.support.clients.wire.Client`, so code that compares or
drives servers works with it, too.
"""

from __future__ import annotations

import atexit
import os
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

import hiredis

from sentrio.cluster.composition import install_cluster
from sentrio.node.composition import compose
from sentrio.node.config import make_config
from sentrio.node.config.durability import REDIS_DEFAULTS
from sentrio.node.disk.files import Files
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import Database
from sentrio.node.keyspace.key_table import DEADLINE_MEMORY, entry_memory
from sentrio.node.system.clock import Clock
from sentrio.node.system.compilation import USE_C
from sentrio.node.system.log import Log
from sentrio.node.system.network import SystemNetwork
from sentrio.node.types.hash.expiry import ExpiringHashes
from sentrio.node.types.hash.value import Hash
from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import OK, QUEUED, Argument, Client, Closed, Reply, info, to_bytes

SCRATCH: Final = tempfile.mkdtemp(prefix="sentrio-local-")
atexit.register(shutil.rmtree, SCRATCH, ignore_errors=True)

SLOT_MEMORY: Final = 9 if USE_C else 0
"""The bytes that each slot of a key table takes, but the first one."""


class FakeClock(Clock):
    """A clock that only the test advances."""

    def __init__(self, wall: float = 1_700_000_000.0) -> None:
        self.start = wall
        self.ns = 1_000_000_000

    def wall(self) -> float:
        """Return seconds since the Unix epoch."""
        return self.start + self.ns / 1e9

    def monotonic_ns(self) -> int:
        """Return nanoseconds since some time before the test."""
        return self.ns

    def sleep(self, seconds: float, /) -> None:
        """Advance the time at once."""
        self.ns += round(seconds * 1e9)


class StoppedClock(Clock):
    """A clock that never advances."""

    def __init__(self, wall: float = 0.0) -> None:
        self._wall = wall

    def wall(self) -> float:
        return self._wall

    def monotonic_ns(self) -> int:
        return 0


class TickingClock(Clock):
    """A clock that advances each time it is read, as if work took time."""

    def __init__(self, clock: FakeClock, step: int) -> None:
        self.clock = clock
        self.step = step

    def wall(self) -> float:
        return self.clock.wall()

    def monotonic_ns(self) -> int:
        self.clock.ns += self.step
        return self.clock.ns


class CountingFiles(Files):
    """Counts flushes."""

    __slots__ = ("flushes",)

    def __init__(self) -> None:
        super().__init__()
        self.flushes = 0

    def fsync(self, descriptor: int) -> None:
        self.flushes += 1
        super().fsync(descriptor)


class LocalClient(Client):
    """A client of an engine. After a request that blocks, its reply can be read later."""

    def __init__(self, engine: Engine, protocol: int = 2) -> None:
        self._buffer = bytearray()
        self._position = 0
        self.engine = engine
        self.session: Session = engine.open_session()
        self.session.protocol = protocol
        self.session.wake = self._wake
        self.session.retry = self._retry
        self.woken = 0

    def _wake(self) -> None:
        self.woken += 1

    def _retry(self, argv: list[bytes]) -> None:
        self.engine.execute(self.session, argv)

    def send(self, *arguments: Argument) -> None:
        """Execute one request. The client must not be blocked."""
        assert self.session.blocked is None, "the client is blocked"
        self.engine.execute(self.session, [to_bytes(argument) for argument in arguments])

    def has_input(self, timeout: float = 0.0) -> bool:
        """Return whether a reply can be read now. ``timeout`` is ignored."""
        return self._position < len(self._buffer) or bool(self.session.out)

    def close(self) -> None:
        """Disconnect the client, even if it is blocked. Further calls have no effect."""
        if self.session.id in self.engine.sessions:
            self.engine.close_session(self.session)

    def _fill(self) -> None:
        if not self.session.out:
            raise Closed("no reply")
        self._buffer += b"".join(self.session.out)
        self.session.out.clear()


class LocalServer:
    """A server composed as a node's is, but never run, and its clock.

    `directives` are words of the command line, and `file` is the text of a config file. Time passes
    only when the test calls :meth:`advance` or a client sends DEBUG SLEEP.
    """

    def __init__(
        self,
        *directives: str,
        seed: int = 0,
        files: Files | None = None,
        file: bytes = b"",
        exit_process: Callable[[int], object] = os._exit,
    ) -> None:
        # FLUSHALL saves a snapshot, which must not land in the checkout.
        self.config = make_config(SCRATCH if Path.cwd() == ROOT else "")
        self.config.change_defaults(REDIS_DEFAULTS)  # no files, unless a test asks for them
        self.config.read_text(file, "file")
        self.config.read_options([os.fsencode(word) for word in directives])
        self.clock = FakeClock()
        log = Log(self.clock, path=os.devnull)
        self.server = compose(
            self.config,
            log,
            self.clock,
            SystemNetwork(),
            install_cluster,
            files=files,
            exit_process=exit_process,
        )
        self.engine = self.server.engine
        self.keyspace = self.engine.keyspace
        self.keyspace.random.seed(seed)

    def __enter__(self) -> LocalServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the server's system resources."""
        self.server.loop.close()

    def connect(self, protocol: int = 2) -> LocalClient:
        """Return a new client."""
        self.engine.refresh()
        return LocalClient(self.engine, protocol)

    def advance(self, seconds: float) -> None:
        """Let time pass: end waits that have timed out, and do the periodic work once."""
        self.clock.ns += round(seconds * 1e9)
        self.engine.refresh()
        self.engine.blocking.expire(self.engine.ended_ns)
        for component in self.engine.components:
            component.tick(self.engine.ended_ns)

    def info(self, *sections: str) -> dict[str, str]:
        """Return INFO's fields."""
        return info(self.connect(), *sections)


def read_all(client: LocalClient) -> list[Reply]:
    """Return everything that has been sent to a client."""
    found: list[Reply] = []
    while client.has_input():
        found.append(client.read())
    return found


def follow_log(server: LocalServer) -> hiredis.Reader:
    """Return a reader that receives the command log from now on."""
    reader = hiredis.Reader()
    server.engine.command_log.attach(reader.feed)
    return reader


def read_log(reader: hiredis.Reader) -> list[list[bytes]]:
    """Return all commands logged since the last call, except SELECT."""
    found: list[list[bytes]] = []
    while (argv := reader.gets()) is not False:
        if argv[0] != b"SELECT":
            found.append(argv)
    return found


def measure_database(db: Database) -> int:
    """Return the memory that a database should have, calculated from its entries."""
    total = SLOT_MEMORY * (db.table.size - 1) + DEADLINE_MEMORY * db.volatile
    if isinstance(index := db.value_indexes.get(Hash), ExpiringHashes):
        total += index.keys.memory
    for entry in map(db.table.get_entry, db.keys()):
        assert entry is not None
        total += entry_memory(entry)
    return total


def run_transaction(client: LocalClient, *requests: list[str | int]) -> list[Reply]:
    """Execute the requests in a transaction, and return their replies."""
    assert client("MULTI") == OK
    for request in requests:
        assert client(*request) == QUEUED
    replies = client("EXEC")
    assert isinstance(replies, list)
    return replies


def check_account(db: Database) -> None:
    assert db.memory == measure_database(db)
