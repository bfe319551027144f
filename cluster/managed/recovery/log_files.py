"""Reads a running node's own append-only file in chunks, and lets other tasks run in between."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.transactions.protocol.rollback import CannotRollBack, LogUnit
from sentrio.cluster.transactions.shard.log_units import UnitParser, read_entry
from sentrio.cluster.transactions.shard.workspace import LOG_NAME
from sentrio.node.persistence.aof import ON
from sentrio.node.persistence.aof_checksums import AofFormatError
from sentrio.node.persistence.loading import check_end
from sentrio.node.rdb.format import MAGIC, RdbError
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.rdb.reader import RdbReader, RdbRecord

if TYPE_CHECKING:
    from sentrio.node.persistence.aof import AppendOnlyFile
    from sentrio.node.server.server import Server

CHUNK_BYTES: Final = 32 * 1024


class LogFiles:
    """A reader for the append-only files, up to their size when the reader was created.

    ``sources`` maps each key to the keys that it was computed from, in the part read so far.
    Methods raise CannotRollBack.
    """

    def __init__(self, server: Server, aof: AppendOnlyFile) -> None:
        aof.writer.flush(force=True)
        if aof.state != ON or aof.writer.buffered:
            raise CannotRollBack("a master has no complete append-only file")
        self.sources: dict[bytes, set[bytes]] = {}
        self._engine = server.engine
        self._files = server.files
        directory = aof.directory
        names = [file.name for file in directory.manifest.files]
        self._paths = [directory.path_of(name) for name in names]
        self._sizes = [directory.file_size(name) for name in names]

    async def read(
        self,
        on_unit: Callable[[LogUnit], None],
        on_records: Callable[[list[RdbRecord]], None] | None = None,
        first: LogUnit | None = None,
    ) -> None:
        """Read the log, and call ``on_unit`` for each unit (a request or a MULTI).

        ``on_records``, if given, gets the keys of a snapshot. If ``first`` is given, reading begins
        at that unit's ``start`` offset.
        """
        for file, path in enumerate(self._paths):
            if first is not None and file < first.file:
                continue
            start = first if first is not None and file == first.file else LogUnit(file, 0, 0)
            try:
                with closing(self._read_chunks(file, start.start)) as chunks:
                    await self._read_file(start, chunks, on_unit, on_records)
            except (OSError, AofFormatError, RdbError) as error:
                raise CannotRollBack(f"{path} cannot be read: {error}") from None

    def _read_chunks(self, file: int, offset: int) -> Generator[bytes]:
        files = self._files
        descriptor = files.open(self._paths[file])
        try:
            at = 0
            while data := files.read(descriptor, min(CHUNK_BYTES, self._sizes[file] - at)):
                at += len(data)
                if at > offset:
                    yield data[max(offset - at + len(data), 0) :]
        finally:
            files.close(descriptor)

    async def _read_file(
        self,
        start: LogUnit,
        chunks: Iterator[bytes],
        on_unit: Callable[[LogUnit], None],
        on_records: Callable[[list[RdbRecord]], None] | None,
    ) -> None:
        data, offset = next(chunks, b""), start.start
        if not offset and data.startswith(MAGIC):
            keyspace = self._engine.keyspace
            reader = RdbReader(keyspace.types.codecs, keyspace.limits)
            reader.omissions = Omissions()  # the node has skipped the same keys at its start
            while data:
                records = reader.feed(data)
                if on_records is not None:
                    on_records(records)
                elif records and self._paths[start.file].endswith(".rdb"):
                    break  # the header has been read, and no commands follow
                await trio.lowlevel.checkpoint()
                data = b"" if reader.finished else next(chunks, b"")
            read_entry(start, reader.aux.get(LOG_NAME, b""))
            on_unit(start)
            if data:
                return
            check_end(reader)
            data, offset = reader.rest or next(chunks, b""), reader.offset
        parser = UnitParser(self._engine, start, offset, self._sizes[start.file], self.sources)
        while True:
            for unit in parser.feed(data):
                on_unit(unit)
            if not data:
                return
            await trio.lowlevel.checkpoint()
            data = next(chunks, b"")
