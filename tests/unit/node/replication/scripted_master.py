"""A replica in the test's own process, whose master the test plays byte by byte."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import hiredis
import trio
import trio.testing

from sentrio.node.composition import compose
from sentrio.node.config import make_config
from sentrio.node.config.durability import REDIS_DEFAULTS
from sentrio.node.rdb.format import CHECKSUM_FIELD
from sentrio.node.rdb.writer import RdbWriter
from sentrio.node.replication.link import MasterLink
from sentrio.node.replication.replication import Replication
from sentrio.node.replication.snapshot_check import NEEDS_FIELD
from sentrio.node.system.log import Log
from sentrio.node.system.network import SystemNetwork
from tests.support.engine.inprocess import FakeClock, LocalClient
from tests.support.engine.keyspaces import CODECS
from tests.support.engine.virtual_time import until

ID = b"a" * 40
OTHER_ID = b"b" * 40


def snapshot(value: int, **others: bytes) -> bytes:
    """Return an RDB file of Sentrio with the counter and other strings."""
    parts: list[bytes] = []
    writer = RdbWriter(CODECS, parts.append, compress=True, checksum=True)
    aux = {b"redis-ver": b"7.2.4", b"repl-stream-db": b"0", CHECKSUM_FIELD: b"1", NEEDS_FIELD: b"1"}
    writer.begin(aux)
    writer.select(0, 1 + len(others), 0)
    writer.entry(b"counter", b"%d" % value, None, None, None)
    for key, text in others.items():
        writer.entry(key.encode(), text, None, None, None)
    writer.end()
    return b"".join(parts)


class Conversation:
    """The master's end of one connection."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self.stream = stream
        self._reader = hiredis.Reader()

    async def read(self) -> list[bytes]:
        """Return the replica's next request. Skip newlines, which are keepalives."""
        while (argv := self._reader.gets()) is False:
            data = bytes(await self.stream.receive_some(65536))
            if not data:
                raise EOFError
            self._reader.feed(data.lstrip(b"\n"))
        assert isinstance(argv, list)
        return argv

    async def say(self, data: bytes) -> None:
        await self.stream.send_all(data)

    async def introduce(self) -> list[bytes]:
        """Answer all requests up to PSYNC, and return PSYNC."""
        while (argv := await self.read())[0] != b"PSYNC":
            await self.say(b"+PONG\r\n" if argv[0] == b"PING" else b"+OK\r\n")
        return argv

    async def close(self) -> None:
        await trio.aclose_forcefully(self.stream)


class Network(SystemNetwork):
    """A network in which every connection leads to the test."""

    def __init__(self) -> None:
        self._send, self._receive = trio.open_memory_channel[Conversation](100)
        self.refusing = False
        self.attempts = 0
        self.reachable = trio.Event()
        self.reachable.set()
        self.incoming: list[trio.testing.MemoryReceiveStream] = []  # read by the replicas

    async def connect(
        self, host: str, port: int, source: str = "", timeout_seconds: float = math.inf
    ) -> trio.abc.Stream:
        self.attempts += 1
        await self.reachable.wait()
        if self.refusing:
            raise ConnectionRefusedError(111, "Connection refused")
        ours, theirs = trio.testing.memory_stream_pair()
        self.incoming.append(ours.receive_stream)
        self._send.send_nowait(Conversation(theirs))
        return ours

    async def accept(self) -> Conversation:
        """Return the next connection that the replica opens."""
        return await self._receive.receive()


class Replica:
    """A node whose master is the test."""

    def __init__(self, network: Network, *directives: str) -> None:
        config = make_config()
        config.change_defaults(REDIS_DEFAULTS)  # no log, unless a test asks for one
        words = ("--replicaof", "master", "1", "--save", "", *directives)
        config.read_options([word.encode() for word in words])
        self.clock = FakeClock()
        self.log_path = Path("log").absolute()
        self.server = compose(config, Log(self.clock, path=str(self.log_path)), self.clock, network)
        self.engine = self.server.engine
        parts = self.engine.components
        self.replication = next(part for part in parts if isinstance(part, Replication))
        link = self.replication.link
        assert isinstance(link, MasterLink)
        self.link = link
        self.client = LocalClient(self.engine)

    async def run(self) -> None:
        """Run the link's task, and the ticks that make it reconnect."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.link.run)
            while True:
                await trio.sleep(0.1)
                self.clock.ns += 100_000_000
                self.link.tick(int(trio.current_time() * 1e9))

    @property
    def log(self) -> str:
        return self.log_path.read_text() if self.log_path.exists() else ""

    @property
    def counter(self) -> int:
        reply = self.client("GET", "counter")
        return int(reply) if isinstance(reply, bytes) else 0

    @property
    def offset(self) -> int:
        return self.replication.history.offset


@asynccontextmanager
async def running(network: Network, *directives: str) -> AsyncIterator[Replica]:
    """Run a replica."""
    replica = Replica(network, *directives)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(replica.run)
            yield replica
            nursery.cancel_scope.cancel()
    finally:
        replica.server.loop.close()


def read_file(name: str) -> bytes:
    return Path(name).read_bytes()


def list_files() -> list[str]:
    return sorted(path.name for path in Path().iterdir())


async def synchronize(master: Conversation, value: int, offset: int, **others: bytes) -> None:
    """Answer with a full resync from disk."""
    await master.introduce()
    await send_all_data(master, value, offset, **others)


async def send_all_data(master: Conversation, value: int, offset: int, **others: bytes) -> None:
    """Answer PSYNC with a full resync from disk."""
    data = snapshot(value, **others)
    await master.say(b"+FULLRESYNC %b %d\r\n" % (ID, offset))
    await master.say(b"\n$%d\r\n%b" % (len(data), data))


async def come_back(network: Network, replica: Replica, value: int, offset: int) -> Conversation:
    """Synchronize the replica, disconnect it, and return its next connection after PSYNC."""
    master = await network.accept()
    await synchronize(master, value, offset)
    await until(lambda: replica.link.connected)
    await master.close()
    master = await network.accept()
    await master.introduce()
    return master
