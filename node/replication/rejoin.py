"""Lets a restarted member of a shard load one dataset, once.

Loading gigabytes is wasted if the node then learns that it must truncate its log, or take a full
copy. So while it loads, the node looks for its shard's master, and asks for a verdict on its files
(:mod:`.divergence`). Unless they can be used as they are, loading is interrupted.

The files are changed only on the word of a master whose record is at least as new as this node's,
and does not list this node. If a copy fails, the old files are loaded after all. If loading ends
before any verdict, the link to the master takes the same steps later.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final

import trio

from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.errors import InvalidReply
from sentrio.node.client.lines import LineReader
from sentrio.node.config import syntax
from sentrio.node.config.directive import ConfigError
from sentrio.node.config.logins import find_login
from sentrio.node.consensus.codec import decode, encode
from sentrio.node.persistence.aof import ON, AppendOnlyFile, LoadedPosition
from sentrio.node.persistence.lineage import parse_lineage
from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.divergence import (
    FULL_COPY,
    LINEAGE,
    LogSummary,
    Verdict,
    describe_truncation,
    summarize,
)
from sentrio.node.replication.handshake import FullResync
from sentrio.node.replication.link import MAX_LINE_BYTES, LinkLost
from sentrio.node.replication.master_reader import LARGE_READ_BYTES
from sentrio.node.replication.transfer import TransferError
from sentrio.node.server.server import LoadFailed
from sentrio.node.system.network import CONNECT_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from sentrio.node.persistence.loading import Loading
    from sentrio.node.replication.replication import Replication
    from sentrio.node.replication.sync.protocol.state import SavedState
    from sentrio.node.server.server import Server

POLL_INTERVAL_SECONDS: Final = 0.2
_FAILURES: Final = (
    OSError,
    ValueError,
    InvalidReply,
    LinkLost,
    TransferError,
    trio.TooSlowError,
    trio.BrokenResourceError,
)


class _PeerConnection:
    """A connection to another node, whose replies are single lines or a snapshot."""

    def __init__(self, stream: trio.abc.Stream, silence_seconds: float) -> None:
        self.lines = LineReader(MAX_LINE_BYTES)
        self._stream = stream
        self._silence_seconds = silence_seconds

    async def receive(self) -> bytes:
        with trio.fail_after(self._silence_seconds):
            if data := await self._stream.receive_some(LARGE_READ_BYTES):
                return bytes(data)
        raise LinkLost("the connection was closed")

    async def call(self, *argv: bytes) -> bytes:
        await self._stream.send_all(encode_request(list(argv)))
        while not (line := self.lines.read()):
            if line is None:
                self.lines.feed(await self.receive())
        if not line.startswith(b"+"):
            raise LinkLost(line.decode(errors="replace"))
        return line[1:]


class Rejoin:
    """Loads the append-only file of a node with synchronous replication at startup."""

    def __init__(
        self, server: Server, loading: Loading, aof: AppendOnlyFile, replication: Replication
    ) -> None:
        self._server = server
        self._config = server.config
        self._loading = loading
        self._aof = aof
        self._replication = replication
        self._summary = LogSummary()
        self._found: tuple[Address, Verdict, SavedState] | None = None

    async def load(self) -> bool:
        """Return True if the data are loaded, or False if the files are yet to be loaded.

        Raises LoadFailed.
        """
        if not self._replication.sync.is_enabled or not self._config.boolean("appendonly"):
            return False
        failure: LoadFailed | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch, nursery.cancel_scope)
            try:
                await self._aof.load()
            except LoadFailed as error:
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
        if self._aof.state != ON and self._found is not None:
            await self._loading.clear()
            await self._repair(*self._found)
        return self._aof.state == ON

    async def _watch(self, load_scope: trio.CancelScope) -> None:
        """Cancel ``load_scope`` if the shard's master has no use for the files as they are."""
        await trio.sleep(POLL_INTERVAL_SECONDS)
        try:
            state = self._replication.sync.file.load()
        except ConfigError:
            return  # the error is reported once the data are loaded
        if state is None or state.record is None:
            return
        end = await self._aof.find_stream_end()
        if end is not None and not state.damage:
            self._summary = summarize(end.lineage, end.start, self._aof.stream.base_offset)
        while True:
            for address in self._list_peers(state):
                with contextlib.suppress(*_FAILURES):
                    async with self._connect(address, CONNECT_TIMEOUT_SECONDS) as connection:
                        verdict = await self._ask(connection)
                    if state.is_superseded_by(verdict.record):
                        if not 0 <= verdict.offset == self._summary.offset:
                            self._found = (address, verdict, state)
                            load_scope.cancel()
                        return
            await trio.sleep(POLL_INTERVAL_SECONDS)

    def _list_peers(self, state: SavedState) -> list[Address]:
        assert state.record is not None
        link = self._replication.link
        peers = [Address(link.host, link.port)] if link.host else []
        for member in state.record.members:
            if member.node != state.node:
                with contextlib.suppress(ValueError):
                    peers.append(parse_address(member.name))
        return list(dict.fromkeys(peers))

    @contextlib.asynccontextmanager
    async def _connect(
        self, address: Address, silence_seconds: float
    ) -> AsyncIterator[_PeerConnection]:
        with trio.fail_after(silence_seconds):
            stream = await self._server.tls.to_masters.connect(
                address.host,
                address.port,
                self._config.text("bind-source-addr"),
                CONNECT_TIMEOUT_SECONDS,
            )
        try:
            connection = _PeerConnection(stream, silence_seconds)
            login = find_login(self._config)
            if login.password:
                await connection.call(
                    b"AUTH", *map(syntax.encode, (login.user or "default", login.password))
                )
            yield connection
        finally:
            await trio.aclose_forcefully(stream)

    async def _ask(self, connection: _PeerConnection) -> Verdict:
        return decode(Verdict, await connection.call(b"REPLCONF", LINEAGE, encode(self._summary)))

    async def _repair(self, address: Address, verdict: Verdict, state: SavedState) -> None:
        """Truncate the log, or load a full copy and open the log. Failures are only logged."""
        log, file = self._server.log, self._replication.sync.file
        assert verdict.record is not None
        state.supersede(verdict.record, parse_lineage(verdict.lineage)[0].id.decode())
        file.save(state)
        if file.is_stale:
            return
        try:
            if verdict.offset == FULL_COPY:
                log.notice(f"A full resync is needed: {verdict.reason}. Copying from {address}.")
                await self._copy(address, verdict)
            else:
                log.notice(describe_truncation(self._summary.offset, verdict.offset))
                await self._aof.stream.truncate(verdict.offset)
        except _FAILURES as error:
            log.warning(f"The resync has failed, so the files are loaded as they are. {error}")
        history = self._replication.history
        if self._aof.state == ON:
            state.damage = ""
            file.save(state)
            self._replication.restore_position(
                LoadedPosition(history.lineage, 0, history.selected, is_exact=True)
            )
        else:
            history.start_new_history()
            history.lacks_data = self._replication.is_replica
            await self._loading.clear()

    async def _copy(self, address: Address, verdict: Verdict) -> None:
        lineage = parse_lineage(verdict.lineage)
        async with self._connect(address, self._config.integer("repl-timeout")) as connection:
            await connection.call(b"REPLCONF", b"capa", b"eof", b"rdb-only", b"1")
            _, replid, offset = (await connection.call(b"PSYNC", b"?", b"-1")).split()
            if replid != lineage[0].id:
                raise LinkLost("The master has changed.")

            async def receive() -> bytes:
                await self._loading.report_progress(transfer.payload.received)
                return await connection.receive()

            transfer = self._replication.link.make_transfer(
                FullResync(replid, int(offset), lineage), receive
            )
            try:
                await transfer.run(connection.lines.unread, needs_file=True)
            finally:
                self._loading.enter()  # the transfer has ended this state, but startup goes on
