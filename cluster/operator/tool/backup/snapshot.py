"""Fetches an RDB file from a server, as a replica does in a full resync."""

from __future__ import annotations

import hashlib
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from sentrio.cluster.operator.deployment.errors import Failed
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.tool.backup.attempts import Unavailable
from sentrio.cluster.operator.tool.backup.manifest import FILE_MODE, FileEntry
from sentrio.cluster.operator.tool.backup.servers import Master
from sentrio.node.client.codec import Request
from sentrio.node.rdb.format import END, MAGIC, VALKEY_MAGIC
from sentrio.node.replication.payload import Payload, PayloadError
from sentrio.node.system.files import SYSTEM_FILES, FileWriter

WRITE_BYTES: Final = 1 << 20
SYNC_INTERVAL_BYTES: Final = 8 << 20
MAX_SILENCE_SECONDS: Final = 60.0  # the default of `repl-timeout`
TRAILER_BYTES: Final = 9  # the opcode END and the checksum


class Snapshot:
    """One master's snapshot on its way to ``path``. Call the methods in their order.

    The file has a temporary name until :meth:`publish`. Methods raise Unavailable and Unreachable
    if another attempt may succeed, Failed if not, and OSError for the file.
    """

    def __init__(self, pool: NodePool, master: Master, path: Path) -> None:
        self.master = master
        self._connection = pool.open(master.address, pool.timeout)
        self._path = path
        self._partial = f"{path}.part"
        self._received = b""  # what has arrived after the reply to PSYNC

    async def prepare(self) -> None:
        """Connect, and ask for the data without the replication stream."""
        master = self.master
        requests: list[Request] = [["REPLCONF", "rdb-only", "1"]]
        # Before Redis and Valkey stream a snapshot, they wait for more replicas. That would prolong
        # a cluster's pause, so there they write it to their disk, for which they fork at once.
        if master.is_sentrio or master.member is None:
            requests.append(["REPLCONF", "capa", "eof"])
        # For a replica of unknown version, Valkey cannot save hashes with fields that expire.
        if not master.is_sentrio and "valkey_version" in master.info:
            requests.append(["REPLCONF", "version", master.info["valkey_version"]])
        await self._connection.pipeline(requests)  # Old servers refuse these, and work without.

    async def fork(self) -> int:
        """Have the master fork. Return the replication offset of the data that its child has."""
        await self._connection.send("PSYNC", "?", "-1")
        data = b""
        while b"\n" not in data:
            # Until it can fork, the master sends empty lines.
            data = (data + await self._receive()).lstrip(b"\n")
        line, _, self._received = data.partition(b"\n")
        text = line.decode(errors="replace").strip()
        if text.startswith("+FULLRESYNC "):
            return int(text.split()[2])
        kind = Failed if text.startswith(("-NOPERM", "-NOAUTH", "-ERR")) else Unavailable
        raise kind(f"{self.master.name} refuses PSYNC: {text.removeprefix('-')}")

    async def download(self) -> FileEntry:
        """Write the snapshot to disk, and return its entry for the manifest."""
        sink = FileWriter(SYSTEM_FILES, self._partial, SYNC_INTERVAL_BYTES, FILE_MODE)
        digest = hashlib.sha256()
        payload = Payload()
        head = tail = b""
        try:
            while not payload.complete:
                data = await self._read(payload)
                head = head or data[: len(VALKEY_MAGIC)]
                tail = (tail + data[-TRAILER_BYTES:])[-TRAILER_BYTES:]
                digest.update(data)
                await trio.to_thread.run_sync(sink.write, data)
            await trio.to_thread.run_sync(sink.finish)
        finally:
            sink.abandon()
        if not head.startswith((MAGIC, VALKEY_MAGIC)) or tail[0] != END:
            raise Failed(f"{self.master.name} did not send an RDB file")
        return FileEntry(self._path.name, sink.size, digest.hexdigest())

    def publish(self) -> None:
        """Give the file its name."""
        SYSTEM_FILES.rename(self._partial, str(self._path))

    def close(self) -> None:
        """Disconnect, and delete the file unless it was published."""
        self._connection.close()
        with suppress(OSError):
            SYSTEM_FILES.remove(self._partial)

    async def _read(self, payload: Payload) -> bytes:
        """Return about WRITE_BYTES of the snapshot, or its rest."""
        data = bytearray()
        while len(data) < WRITE_BYTES and not payload.complete:
            received, self._received = self._received or await self._receive(), b""
            try:
                data += payload.feed(received)
            except PayloadError as error:
                raise Unavailable(f"{self.master.name}: {error}") from None
        return bytes(data)

    async def _receive(self) -> bytes:
        return await self._connection.receive(extra_timeout=MAX_SILENCE_SECONDS)
