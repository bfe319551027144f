"""Fetches an RDB file from a server, as a replica does in a full resync."""

from __future__ import annotations

from typing import Final

from sentrio.cluster.operator.backup.attempts import Unavailable
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.codec import Request
from sentrio.node.rdb.format import (
    END,
    ENVELOPE_MAGIC,
    READABLE_RELEASE,
    SIGNATURES,
    VALKEY_MAGIC,
)
from sentrio.node.replication.payload import Payload, PayloadError

CHUNK_BYTES: Final = 1 << 20
MAX_SILENCE_SECONDS: Final = 60.0  # the default of `repl-timeout`
TRAILER_BYTES: Final = 9  # the opcode END and the checksum


def list_format_requests(master: ShardMaster) -> list[Request]:
    """Return the requests that make Valkey send the newest format that Sentrio reads.

    Without them, it sends one that cannot hold expiring hash fields.
    """
    is_valkey = not master.is_sentrio and "valkey_version" in master.info
    return [["REPLCONF", "version", READABLE_RELEASE]] if is_valkey else []


class Snapshot:
    """The download of one master's snapshot.

    Call :meth:`prepare`, :meth:`fork`, :meth:`read` and :meth:`close` in that order. The methods
    raise Unavailable or Unreachable if a retry may succeed, and Failed otherwise.
    """

    def __init__(self, pool: NodePool, master: ShardMaster) -> None:
        self.master = master
        self.history = ""  # the replication ID at the fork, which may have changed it
        self.connection = pool.open(master.address, pool.timeout)
        self._received = b""  # the bytes received after the reply to PSYNC
        self._payload = Payload()
        self._head = self._tail = b""  # the first and last bytes of the file so far

    @property
    def rest(self) -> bytes:
        """The bytes of the replication stream received after the file or after +CONTINUE."""
        return self._received or self._payload.rest

    async def prepare(self) -> None:
        """Connect, and tell the master to send only the snapshot, not the replication stream."""
        master = self.master
        requests: list[Request] = [["REPLCONF", "rdb-only", "1"]]
        # Do not offer a diskless transfer (`capa eof`) to Redis or Valkey in a cluster. They would
        # first wait for more replicas, while the backup has paused the cluster's writes. For a
        # disk-based snapshot they fork at once.
        if master.is_sentrio or master.member is None:
            requests.append(["REPLCONF", "capa", "eof"])
        else:
            # Valkey's disk-based snapshot is compressed if its files are, and it must be allowed.
            requests.append(["REPLCONF", "capa", "lz4", "capa", "zstd"])
        requests += list_format_requests(master)
        # Errors are ignored: old servers refuse these options, and the transfer works anyway.
        await self.connection.pipeline(requests)

    async def fork(self) -> int:
        """Make the master fork for a snapshot. Return the snapshot's replication offset."""
        _, self.history, offset, *_ = await self.psync("?", -1)
        return int(offset)

    async def psync(self, history: str, offset: int) -> list[str]:
        """Send PSYNC, and return the words of the reply +FULLRESYNC or +CONTINUE."""
        await self.connection.send("PSYNC", history, offset)
        data = b""
        while b"\n" not in data:
            # Until it can fork, the master sends empty lines.
            data = (data + await self._receive()).lstrip(b"\n")
        line, _, self._received = data.partition(b"\n")
        text = line.decode(errors="replace").strip()
        if text.startswith(("+FULLRESYNC ", "+CONTINUE")):
            return text.split()
        # "BGSAVE failed" is worth a retry, because a brief memory shortage can make a fork fail.
        is_final = text.startswith(("-NOPERM", "-NOAUTH", "-ERR")) and "BGSAVE failed" not in text
        kind = Failed if is_final else Unavailable
        raise kind(f"{self.master.name} refuses PSYNC: {text.removeprefix('-')}")

    async def read(self) -> bytes:
        """Return the next chunk of the RDB file (about CHUNK_BYTES), or b"" at its end."""
        data = bytearray()
        while len(data) < CHUNK_BYTES and not self._payload.complete:
            received, self._received = self._received or await self._receive(), b""
            try:
                data += self._payload.feed(received)
            except PayloadError as error:
                raise Unavailable(f"{self.master.name}: {error}") from None
        self._head = self._head or bytes(data[: len(VALKEY_MAGIC)])
        self._tail = (self._tail + data[-TRAILER_BYTES:])[-TRAILER_BYTES:]
        if not data and not self._is_rdb():
            raise Failed(f"{self.master.name} did not send an RDB file")
        return bytes(data)

    def _is_rdb(self) -> bool:
        if self._head.startswith(ENVELOPE_MAGIC):
            return True  # its end is compressed
        return self._head.startswith(SIGNATURES) and self._tail[0] == END

    def close(self) -> None:
        """Disconnect."""
        self.connection.close()

    async def _receive(self) -> bytes:
        return await self.connection.receive(extra_timeout=MAX_SILENCE_SECONDS)
