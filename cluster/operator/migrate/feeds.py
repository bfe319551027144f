"""Receives the changes of one master of the source, and keeps them on disk until they are applied.

A feed reads as fast as the master sends, however slow the target is. Otherwise the master would
disconnect it at `client-output-buffer-limit`.
"""

from __future__ import annotations

import os
import tempfile
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import IO, Final

import trio

from sentrio.cluster.operator.archive.following import StreamReceiver, find_resumption
from sentrio.cluster.operator.backup.attempts import Unavailable, is_transient
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.backup.snapshot import Snapshot, list_format_requests
from sentrio.cluster.operator.backup.verification import TRANSLATIONS
from sentrio.cluster.operator.migrate.changes import (
    CopyAgain,
    DatabaseChange,
    KeyChange,
    Name,
    list_written_keys,
    parse_database_change,
    split_command,
)
from sentrio.cluster.operator.migrate.source import Source
from sentrio.cluster.operator.model.errors import find_failure
from sentrio.node.client.codec import Request
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.module_api.metadata import INITIAL, LOG_NAME, Revision, replay_change
from sentrio.node.protocol.peer_version import PROTOCOL_VERSION, make_greeting, read_version
from sentrio.node.rdb.foreign import BLESS_NAME
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.replication.stream import StreamParser
from sentrio.node.system.privacy import open_private

SEGMENT_BYTES: Final = 64 << 20
ROUND_BYTES: Final = 256 << 10
"""How many bytes of a source master's changes are applied at once."""
MAX_FETCHED_KEYS: Final = 100_000
RECONNECT_DELAY_SECONDS: Final = 0.2
CHANNELS: Final = b"__keyevent@*__:*"


class DiskQueue:
    """A queue of bytes in anonymous temporary files. ``size`` is the number of unread bytes."""

    def __init__(self, folder: Path) -> None:
        self.size = 0
        self._folder = folder
        self._files: deque[IO[bytes]] = deque()
        self._position = 0  # the offset of the next unread byte in the first file

    def append(self, data: bytes) -> None:
        """Add bytes. Raises OSError."""
        if not self._files or self._files[-1].tell() >= SEGMENT_BYTES:
            self._files.append(tempfile.TemporaryFile(dir=self._folder))  # noqa: SIM115
        self._files[-1].write(data)
        self._files[-1].flush()
        self.size += len(data)

    def take(self, max_bytes: int) -> bytes:
        """Remove and return the oldest bytes. The queue must not be empty."""
        if self._position == self._files[0].tell():
            self._files.popleft().close()
            self._position = 0
        data = os.pread(self._files[0].fileno(), max_bytes, self._position)
        self._position += len(data)
        self.size -= len(data)
        return data

    def close(self) -> None:
        """Delete the files."""
        while self._files:
            self._files.pop().close()


class ChangeSource(ABC):
    """A *feed*: the stream of changes of one shard in a migration's source.

    A *position* is a number that grows along the feed. To *fetch* a key is to read its current
    value from the source, instead of replaying a command.

    - ``master`` is the server that sends the changes. ``candidate`` is the shard's master as last
      seen, which differs after a failover.
    - ``taken`` is the position up to which :meth:`take` has returned the changes.
    - ``applied`` is the position up to which the target has the changes.
    - ``fetched`` has the position at which each key was fetched, if that is beyond ``applied``.
    - ``forgotten`` is the position up to which ``fetched`` is incomplete, because it grew too large
      and was cleared. Commands up to that position cannot be replayed.
    - ``linked`` has the lists in ``fetched`` that were fetched because they received an unknown
      element from another list, as by LMOVE.
    - ``horizon`` is the highest position that any fetch has seen.
    - ``watched`` has the keys that are being compared. A key is removed when it changes.
    - ``witnesses`` has some keys of each database, which are removed in the same way, and
      ``silent`` has the keys whose changes the feed may miss (:mod:`.silent_changes`).
    - ``metadata`` has the definitions of the shard's modules, such as search indexes, at ``taken``.
    - ``omissions`` describes the BLESS flags, and the changes of those definitions, that cannot be
      carried over. The caller of :meth:`take` empties it.
    """

    has_offsets = False

    def __init__(self, source: Source, master: ShardMaster, folder: Path) -> None:
        self.master = self.candidate = master
        self.taken = self.applied = self.forgotten = self.horizon = 0
        self.fetched: dict[Name, int] = {}
        self.linked: set[Name] = set()
        self.watched: set[Name] = set()
        self.witnesses: dict[int, set[bytes]] = {}
        self.silent: set[Name] = set()
        self.metadata = INITIAL
        self.omissions: list[str] = []
        self.queue = DiskQueue(folder)
        self.has_data = trio.Event()
        self._source = source
        self._receiver = StreamReceiver()
        self._parser = StreamParser()

    @abstractmethod
    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        """Receive changes until cancelled. Raises CopyAgain.

        Calls ``task_status.started()`` as soon as no later change can be missed.
        """

    @abstractmethod
    async def mark(self) -> int:
        """Return a position in the stream of changes after all of the master's writes so far."""

    @abstractmethod
    async def take(self) -> Sequence[tuple[int, KeyChange | DatabaseChange]]:
        """Return the next changes, each with its position. The queue must not be empty."""

    def advance(self) -> None:
        """Record that the target has applied all changes that :meth:`take` has returned."""
        self.applied = self.taken
        self.fetched = {name: at for name, at in self.fetched.items() if at > self.applied}
        if len(self.fetched) > MAX_FETCHED_KEYS:
            self.fetched, self.forgotten = {}, self.horizon
        self.linked &= self.fetched.keys()

    def _append(self, data: bytes) -> None:
        self.queue.append(data)
        self.has_data.set()


class ReplicationFeed(ChangeSource):
    """A feed from the replication stream. Positions are replication offsets.

    The snapshot that precedes the stream is saved to the file ``snapshot``.
    """

    has_offsets = True

    def __init__(self, source: Source, master: ShardMaster, snapshot: Path) -> None:
        super().__init__(source, master, snapshot.parent)
        self.snapshot = snapshot
        self._history = ""
        self._received = 0
        self._database = 0
        self._single_key: frozenset[bytes] = frozenset()
        self._requests: list[list[bytes]] | None = None  # parsed, but not yet returned by `take`

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        self._single_key = await self._source.list_single_key_commands(self.master)
        with closing(Snapshot(self._source.pool, self.master)) as link:
            await self._greet(link)
            _, self._history, offset = await link.psync("?", -1)
            # Store the ID from the PSYNC reply, because a master changes its replication ID when it
            # gets its first replica.
            info = {**self.master.info, "master_replid": self._history}
            self.master = self.candidate = replace(self.master, info=info)
            self._received = self.taken = self.applied = int(offset)
            with open(self.snapshot, "wb", opener=open_private) as file:  # noqa: ASYNC230
                while data := await link.read():
                    file.write(data)
            task_status.started()
            await self._receive(link)
        while True:
            await trio.sleep(RECONNECT_DELAY_SECONDS)
            with closing(Snapshot(self._source.pool, self.candidate)) as link:
                if await self._resume(link):
                    await self._receive(link)

    async def _greet(self, link: Snapshot) -> None:
        info = link.master.info
        requests: list[Request] = [["REPLCONF", "capa", "eof", "capa", "psync2"]]
        if link.master.is_sentrio:
            # The stream is a log, and every build reads the logs of earlier ones. So this program
            # can speak an older source's version, and only a newer source refuses it.
            if version := read_version(info):
                requests.append(make_greeting(min(version, PROTOCOL_VERSION)))
            requests.append(["REPLCONF", "archiver", 1])
        await link.connection.pipeline([*requests, *list_format_requests(link.master)])

    async def _resume(self, link: Snapshot) -> bool:
        """Resume the stream with a partial resync. Return False if the caller should retry."""
        name = link.master.name
        try:
            info = parse_info(await link.connection.call("INFO", "replication"))
            if info["role"] != "master" or info["master_replid"] != link.master.history:
                return False
            if find_resumption(self._history, self._received, self._received, info) is None:
                raise CopyAgain(f"{name} cannot continue its replication stream")
            await self._greet(link)
            reply = await link.psync(self._history, self._received + 1)
        except (ErrorReply, Unreachable, Unavailable) as error:
            if not is_transient(error):
                raise
            return False
        if reply[0] != "+CONTINUE":
            raise CopyAgain(f"{name} cannot continue its replication stream")
        # After a failover, the target must not have any write that the new master lacks. Such a
        # write may also have reached the target through a key that was read directly from the
        # former master. `horizon` is the highest offset of those reads. Reads from the former
        # master are accepted until `self.master` changes, so there must be no await between this
        # check and that assignment.
        if reply[1] != self._history and self.horizon >= int(info["second_repl_offset"]):
            raise CopyAgain(f"{name} has become a master, and lacks the last writes")
        self.master, self._history = link.master, reply[1]
        return True

    async def _receive(self, link: Snapshot) -> None:
        """Receive the stream until the connection ends."""

        def append(data: bytes) -> None:
            self._received += len(data)
            self._append(data)

        def acknowledge() -> Request:
            if self.candidate.history != self._history:
                raise Unreachable(f"{self.master.name} has been replaced")
            # Redis treats this connection as a replica. Acknowledging offset 0 keeps WAIT and
            # FAILOVER from counting it.
            return ["REPLCONF", "ACK", self._received if self.master.is_sentrio else 0]

        try:
            await self._receiver.run(link.connection, link.rest, append, acknowledge)
        except ExceptionGroup as raised:
            if not isinstance(find_failure(raised), Unreachable):
                raise

    async def mark(self) -> int:
        address = self.master.address
        info = parse_info(await self._source.pool.call(address, "INFO", "replication"))
        if info["role"] != "master" or info["master_replid"] != self._history:
            raise Unavailable(f"{self.master.name} has been replaced")
        self._receiver.pull()
        return int(info["master_repl_offset"])

    async def take(self) -> Sequence[tuple[int, KeyChange | DatabaseChange]]:
        if self._requests is None:
            self._requests = self._parser.feed(self.queue.take(ROUND_BYTES))
        requests = self._requests
        ends = [self._parser.end_of(count + 1) for count in range(len(requests))]
        database = self._database
        definitions: list[list[bytes]] = []
        blessed = Omissions()
        commands: list[
            tuple[int, int, list[bytes], Sequence[KeyChange | DatabaseChange] | None]
        ] = []
        for argv, end in zip(requests, ends, strict=True):
            if not argv:
                continue
            argv[0] = argv[0].upper()
            if argv[0] == b"SELECT":
                database = int(argv[1])
            elif argv[0] == b"BLESS":  # it changes no value, and DUMP would not show it
                if argv[1].upper() == b"SET":
                    blessed.add_key(BLESS_NAME, argv[2])
            elif _is_definition(argv):
                definitions.append(argv)
            elif whole := parse_database_change(database, argv):
                # Search indexes belong to database 0, and the stream does not say which are gone.
                if 0 in (whole.databases or [0]) and (self.metadata.entries or definitions):
                    raise CopyAgain(f"The source has executed {argv[0].decode()}, and had indexes")
                commands.append((self.taken + end, database, argv, [whole]))
            else:
                known = split_command(database, argv, self._single_key)
                commands.append((self.taken + end, database, argv, known))
        questions = [
            [b"COMMAND", b"GETKEYSANDFLAGS", *argv]
            for _, _, argv, known in commands
            if known is None
        ]
        # This request may fail, so update the feed's state only afterwards.
        replies = await self._source.pool.pipeline(self.master.address, questions)
        for reply in replies:
            # ERR only means that the command has no keys.
            if isinstance(reply, ErrorReply) and reply.code != "ERR":
                raise reply
        answers = iter(replies)
        self._requests, self._database = None, database
        self.taken += self._parser.used
        self.omissions += blessed.describe()
        for argv in definitions:
            try:
                self.metadata = _apply_definition(self.metadata, argv)
            except ValueError as error:
                self.omissions.append(str(error))
        return [
            (position, change)
            for position, number, argv, known in commands
            for change in (
                list_written_keys(number, argv, next(answers)) if known is None else known
            )
        ]


def _is_definition(argv: list[bytes]) -> bool:
    """Return whether a replicated command changes the definitions of modules."""
    if argv[0] == b"ECHO":
        return argv[1].startswith(LOG_NAME + b":")
    return argv[0].lower() in TRANSLATIONS.commands


def _apply_definition(metadata: Revision, argv: list[bytes]) -> Revision:
    """Return the definitions of modules after a command that changes them. Raises ValueError."""
    if argv[0] == b"ECHO":
        return replay_change(metadata, argv[1].partition(b":")[2])
    return TRANSLATIONS.import_commands(metadata, [argv])


class NotificationFeed(ChangeSource):
    """A feed from keyspace notifications.

    Notifications have no offsets, so numbered PINGs on the same connection serve as positions.
    """

    def __init__(self, source: Source, master: ShardMaster, folder: Path) -> None:
        super().__init__(source, master, folder)
        self._pings = 0

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        pool = self._source.pool
        with closing(pool.open(self.master.address, pool.timeout)) as connection:
            await connection.send("PSUBSCRIBE", CHANNELS)
            data = b""
            while b":1\r\n" not in data:  # the end of the reply to PSUBSCRIBE
                data += await connection.receive()
                if data.startswith(b"-"):
                    raise ErrorReply(data[1:].decode(errors="replace").strip())
            task_status.started()
            rest = data.partition(b":1\r\n")[2]
            try:
                await self._receiver.run(connection, rest, self._append, self._ping)
            except* Unreachable:
                raise CopyAgain(f"Notifications of {self.master.name} were lost") from None

    def _ping(self) -> Request:
        if self.candidate.history != self.master.history:
            raise CopyAgain(f"{self.master.name} has been replaced")
        self._pings += 1
        return ["PING", self._pings]

    async def mark(self) -> int:
        self._receiver.pull()
        return self._pings + 1

    async def take(self) -> Sequence[tuple[int, KeyChange | DatabaseChange]]:
        changes = []
        for kind, *words in self._parser.feed(self.queue.take(ROUND_BYTES)):
            if kind == b"pong":
                self.taken = int(words[0])
            else:
                database = int(words[1].partition(b"@")[2].partition(b"_")[0])
                changes.append((self.taken + 1, KeyChange(database, words[2])))
        return changes
