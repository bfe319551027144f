"""Copies the source into the target, and keeps that copy up to date."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import trio

from sentrio.cluster.operator.cli.display import Display, ProgressMeter
from sentrio.cluster.operator.deployment.errors import Failed, Refused
from sentrio.cluster.operator.tool.backup.attempts import Unavailable, gather, retry
from sentrio.cluster.operator.tool.backup.batching import BatchBuilder, KeyFilter, RecordBatch
from sentrio.cluster.operator.tool.backup.preflight import check_target
from sentrio.cluster.operator.tool.backup.servers import ShardMaster
from sentrio.cluster.operator.tool.backup.unsupported import (
    admit_omissions,
    can_load,
    skip_unknown_types,
)
from sentrio.cluster.operator.tool.backup.verification import TYPES, Contents, RdbFile
from sentrio.cluster.operator.tool.migration.changes import FIELD_EXPIRY, CopyAgain, Name
from sentrio.cluster.operator.tool.migration.feeds import (
    ROUND_BYTES,
    ChangeSource,
    NotificationFeed,
    ReplicationFeed,
)
from sentrio.cluster.operator.tool.migration.report import check_types
from sentrio.cluster.operator.tool.migration.series_rules import find_linked_series, is_series
from sentrio.cluster.operator.tool.migration.source import (
    FETCH_KEYS,
    Fetched,
    Source,
    is_resharding,
)
from sentrio.cluster.operator.tool.migration.target import Target
from sentrio.cluster.operator.tool.mover import format_key
from sentrio.node.client.info import count_keys, parse_info, parse_subfields
from sentrio.node.module_api.metadata import Entries, apply_changes
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.module_value import ModuleValue

T = TypeVar("T")

SURVEY_INTERVAL_SECONDS: Final = 1.0
BUSY_FEED_BYTES: Final = 8 << 10
MAX_YIELD_SECONDS: Final = 0.1
SILENT_COMMANDS: Final = ("flushall", "flushdb", "swapdb")
"""The commands that change keys without sending a keyspace notification."""


class Mirror:
    """One attempt to copy the source into the target and then follow its changes.

    Methods raise CopyAgain or WritesLost if the migration must start over with a new mirror, and
    Failed if that would not help. ``copied`` counts the keys of the initial copy, ``replayed`` the
    commands that were sent after it, and ``refetched`` the keys that were read again.
    With ``may_skip``, data of modules that the target cannot take are left out, and listed in
    ``omissions``.
    """

    def __init__(
        self, source: Source, target: Target, may_skip: bool, stall_timeout: float, display: Display
    ) -> None:
        self.source = source
        self.target = target
        self.feeds: list[ChangeSource] = []
        self.copied = self.replayed = self.refetched = 0
        self.omissions: list[str] = []
        self._may_skip = may_skip
        self._is_loadable: dict[str, bool] = {}  # whether the target has a module type, by name
        self._skipped_in_snapshots = 0  # the number of keys
        self._skipped_later: set[Name] = set()
        self._stall_timeout = stall_timeout
        self._display = display
        self._has_progressed = trio.Event()
        self._silent_calls: dict[ChangeSource, list[str]] = {}
        self._lock = trio.Lock()  # held while keys of the target are changed

    @property
    def skipped_keys(self) -> int:
        """An upper bound for the number of the source's keys that have been left out."""
        return self._skipped_in_snapshots + len(self._skipped_later)

    @asynccontextmanager
    async def receive(self, folder: Path, uses_psync: bool) -> AsyncIterator[trio.Nursery]:
        """Start receiving each master's changes.

        Yield a nursery that is cancelled when the block ends.
        """
        masters = await self.retry(self._find_settled_masters)
        self.feeds = [
            ReplicationFeed(self.source, master, folder / f"snapshot-{number}.rdb")
            if uses_psync
            else NotificationFeed(self.source, master, folder)
            for number, master in enumerate(masters, 1)
        ]
        try:
            async with trio.open_nursery() as nursery:
                await self._check_silent_commands()
                await gather(lambda feed: nursery.start(feed.run), self.feeds)
                nursery.start_soon(self._watch)
                yield nursery
                nursery.cancel_scope.cancel()
        finally:
            for feed in self.feeds:
                feed.queue.close()
            _remove_snapshots(folder)

    async def retry(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Call ``attempt``, and retry it after transient errors."""
        return await retry(attempt, self._stall_timeout, self._display)

    async def copy(self) -> None:
        """Remove the keys of earlier attempts, then copy the source's keys and libraries."""
        files = await self._verify_snapshots()
        self.target.accept_masters()
        await self.target.survey()
        if not self.target.ledger.is_empty:
            self._display.say("Removing the keys that this migration has written so far.")
        await self.target.clear()
        await self.copy_libraries()
        await self._copy_metadata()
        keys = sum(feed.master.keys for feed in self.feeds)
        with self._display.progress("Copying", 0, keys) as meter:
            # The next batch is encoded while the target works on the current one.
            sender, receiver = trio.open_memory_channel[RecordBatch](0)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._load, receiver, meter)
                with sender:
                    for feed in self.feeds:
                        key_filter = KeyFilter(feed.master.slots)
                        if feed in files:
                            key_filter.skipped_types = files[feed].filter.skipped_types
                        builder = BatchBuilder(TYPES, key_filter, 0)
                        await self._read_all(feed, files.get(feed), builder, sender)
        self.copied = meter.keys_done

    async def copy_libraries(self) -> None:
        """Copy the source's current function libraries to the target."""
        libraries = await self.retry(
            lambda: self.source.read_libraries([feed.master for feed in self.feeds])
        )
        await self.target.set_libraries(libraries)

    async def _copy_metadata(self) -> None:
        """Copy the definitions of modules. If the shards differ, the first shard wins."""
        entries: Entries = {}
        for feed in reversed(self.feeds):
            entries = apply_changes(entries, feed.metadata.entries)
        await self.target.set_metadata(entries)

    def _admit(self, omissions: Sequence[str], failure: type[Failed | Refused]) -> None:
        """Show those omissions that are new. Raises ``failure`` unless they may be skipped."""
        new = [line for line in dict.fromkeys(omissions) if line not in self.omissions]
        admit_omissions(new, self._may_skip, self._display, failure)
        self.omissions += new

    async def follow(self) -> None:
        """Apply the changes from all shards of the source to the target, until cancelled."""
        await self.target.index_ledger()
        while True:
            has_data = trio.Event()
            for feed in self.feeds:
                feed.has_data = has_data
            busy = [feed for feed in self.feeds if feed.queue.size]
            for feed in busy:
                async with self._lock:
                    await self._apply(feed)
                self._has_progressed.set()
                self._has_progressed = trio.Event()
            if not busy:
                await has_data.wait()

    async def catch_up(self, feeds: Iterable[ChangeSource] | None = None) -> None:
        """Wait until the target has all writes that the source had executed before the call."""

        async def wait(feed: ChangeSource) -> None:
            master, position = feed.master, await feed.mark()
            while feed.applied < position:
                if feed.master is not master:
                    raise Unavailable(f"The stream of {master.name} was interrupted")
                await self._has_progressed.wait()

        await gather(lambda feed: self.retry(partial(wait, feed)), feeds or self.feeds)

    async def repair(self, feed: ChangeSource, names: set[Name]) -> None:
        """Copy these keys from the source to the target again."""
        async with self._lock:
            await self._refetch(feed, names)

    async def survey(self) -> list[ShardMaster]:
        """Return the source's masters. Raises CopyAgain if their slots have changed."""
        masters = await self.retry(self.source.find_masters)
        slots = [feed.master.slots for feed in self.feeds]
        if is_resharding(masters) or [master.slots for master in masters] != slots:
            raise CopyAgain("The source is moving slots")
        for feed, master in zip(self.feeds, masters, strict=True):
            feed.candidate = master
        await self.retry(self._check_silent_commands)
        return masters

    async def scan(self, feed: ChangeSource) -> AsyncGenerator[tuple[int, list[bytes]], None]:
        """Yield a shard's keys in batches, as (database, keys)."""
        pool = self.source.pool
        reply = await self.retry(lambda: pool.call(feed.master.address, "INFO", "keyspace"))
        info = parse_info(reply)
        for database in count_keys(info):
            cursor = b""
            while cursor != b"0":
                step = partial(self._scan_step, feed, database, cursor or b"0")
                cursor, keys = await self.retry(step)
                yield database, keys

    async def fetch(
        self, feed: ChangeSource, database: int, keys: Sequence[bytes]
    ) -> list[Fetched]:
        """Read keys from the source master whose changes ``feed`` receives.

        A key of a skipped module type is reported as missing.
        """

        async def attempt() -> list[Fetched]:
            master = feed.master
            fetched = await self.source.fetch(master, database, keys, feed.has_offsets)
            if feed.master is not master:
                raise Unavailable(f"The stream of {master.name} was interrupted")
            feed.horizon = max(feed.horizon, *(each.offset for each in fetched))
            return fetched

        return [await self._hide_unsupported(each) for each in await self.retry(attempt)]

    async def _hide_unsupported(self, fetched: Fetched) -> Fetched:
        """Remove a key's record if the target lacks its type. Raises Failed unless it may skip."""
        record = fetched.record
        if record is None or not isinstance(record.value, ModuleValue):
            return fetched
        name = record.value.type_name
        if name not in self._is_loadable:
            probe = partial(can_load, self.target.servers.pool, await self.target.survey())
            self._is_loadable[name] = await self.retry(partial(probe, record.value))
            if not self._is_loadable[name]:
                example = format_key(record.key)
                self._admit([f"the keys of the type {name}, such as {example}"], Failed)
        if self._is_loadable[name]:
            return fetched
        self._skipped_later.add((record.db, record.key))
        return fetched._replace(record=None)

    async def _scan_step(
        self, feed: ChangeSource, database: int, cursor: bytes
    ) -> tuple[bytes, list[bytes]]:
        return await self.source.scan(feed.master.address, database, cursor)

    async def _find_settled_masters(self) -> list[ShardMaster]:
        masters = await self.source.find_masters()
        if is_resharding(masters):
            raise Unavailable("The source is moving slots")
        return masters

    async def _watch(self) -> None:
        while True:
            await trio.sleep(SURVEY_INTERVAL_SECONDS)
            await self.survey()

    async def _check_silent_commands(self) -> None:
        for feed in self.feeds:
            if not feed.has_offsets:
                reply = await self.source.pool.call(feed.master.address, "INFO", "commandstats")
                lines = [parse_info(reply).get(f"cmdstat_{name}", "") for name in SILENT_COMMANDS]
                calls = [parse_subfields(line).get("calls", "0") for line in lines]
                if self._silent_calls.setdefault(feed, calls) != calls:
                    raise CopyAgain("The source has executed FLUSHALL, FLUSHDB or SWAPDB")

    async def _verify_snapshots(self) -> dict[ChangeSource, RdbFile]:
        """Read and check the downloaded snapshots. Raises Refused if the target can't load them."""
        files: dict[ChangeSource, RdbFile] = {
            feed: RdbFile(feed.snapshot, None, None)
            for feed in self.feeds
            if isinstance(feed, ReplicationFeed)
        }
        if not files:
            return files
        sources = [feed.master for feed in self.feeds]
        pool = self.target.servers.pool
        self.target.accept_masters()
        masters = await self.target.survey()
        try:
            with self._display.progress("Checking", 0, sum(m.keys for m in sources)) as meter:
                for file in files.values():
                    async for records in self._read_snapshot(file):
                        file.inventory.add(records)
                        meter.add(keys=len(records))
        except Refused as error:
            # If types of a newer server are the cause, `check_types` raises a better error that
            # names the keys and their types.
            await check_types(self.source, sources, pool, masters)
            raise Refused(f"{error}. With --scan, only the keys are read.") from None
        contents = Contents(None, [*files.values()])
        await self.retry(partial(check_target, pool, masters, contents))
        await self.retry(partial(skip_unknown_types, pool, masters, contents))
        self._admit(contents.omissions, Refused)
        for feed, file in files.items():
            feed.metadata = file.imported if file.imported.entries else file.metadata
            self._skipped_in_snapshots += file.omissions.key_counts.total()
            self._is_loadable |= dict.fromkeys(file.filter.skipped_types, False)
        return files

    async def _read_snapshot(self, file: RdbFile) -> AsyncIterator[list[RdbRecord]]:
        """Yield a file's records in batches.

        While the source sends many changes, sleep between batches, so that the tasks that receive
        those changes get half of the CPU time.
        """
        spooled = 0
        began = trio.current_time()
        for records in file.read():
            yield records
            before, spooled = spooled, sum(feed.queue.size for feed in self.feeds)
            is_busy = spooled - before >= BUSY_FEED_BYTES
            await trio.sleep(min(trio.current_time() - began, MAX_YIELD_SECONDS) * is_busy)
            began = trio.current_time()

    async def _read_all(
        self,
        feed: ChangeSource,
        file: RdbFile | None,
        builder: BatchBuilder,
        batches: trio.MemorySendChannel[RecordBatch],
    ) -> None:
        if file:
            async for records in self._read_snapshot(file):
                for batch in builder.add(records):
                    await batches.send(batch)
            file.path.unlink()
        else:
            async for database, keys in self.scan(feed):
                for at in range(0, len(keys), FETCH_KEYS):
                    fetched = await self.fetch(feed, database, keys[at : at + FETCH_KEYS])
                    for batch in builder.add([each.record for each in fetched if each.record]):
                        await batches.send(batch)
        for batch in builder.finish():
            await batches.send(batch)

    async def _load(
        self, batches: trio.MemoryReceiveChannel[RecordBatch], meter: ProgressMeter
    ) -> None:
        async for batch in batches:
            await self.target.load(batch, meter)

    async def _apply(self, feed: ChangeSource) -> None:
        """Apply the next batch of one master's changes to the target."""
        spooled = feed.queue.size
        stale: set[Name] = set()
        replays = []
        is_spreading = False
        metadata = feed.metadata
        changes = await self.retry(feed.take)
        self._admit(feed.omissions, Failed)
        feed.omissions.clear()
        if feed.metadata is not metadata:
            await self._copy_metadata()
        for position, change in changes:
            name = change.database, change.key
            if not feed.master.slots >> key_slot(change.key) & 1:
                raise CopyAgain("The source is moving slots")
            feed.watched.discard(name)
            if name in stale or position <= feed.fetched.get(name, 0):
                continue
            if change.command is None or position <= feed.forgotten:
                stale.add(name)
            elif change.pushes and position <= feed.fetched.get(change.pushes.origin, 0):
                is_spreading |= change.pushes.origin in feed.linked
                feed.linked.add(name)
                stale.add(name)
            else:
                replays.append(change)
                self.target.fields_expire |= change.command[0] in FIELD_EXPIRY
        if replays:
            stale |= await self.target.replay(
                replays, lambda: feed.queue.size > spooled + ROUND_BYTES
            )
            self.replayed += len(replays)
        # After a list is copied again, its earlier pops are skipped. The popped elements are then
        # unknown, so any list that received one must be copied again too. Lists that pass elements
        # back and forth would repeat that forever, so copy them together, at the same replication
        # offset.
        together = set(feed.linked) if is_spreading else set()
        await self._refetch(feed, stale - together)
        await self._refetch(feed, together, len(together))
        feed.advance()

    async def _refetch(
        self, feed: ChangeSource, names: set[Name], at_once: int = FETCH_KEYS
    ) -> None:
        """Copy keys again, and the keys to which their compaction rules link them."""
        if series := await self._copy_keys(feed, names, at_once):
            find = partial(find_linked_series, self.source.pool, feed.master)
            sources, _ = await self.retry(partial(find, series))
            series |= await self._copy_keys(feed, sources - names, at_once)
            # A destination is read after its source, so that it lacks none of the source's buckets.
            _, destinations = await self.retry(partial(find, series))
            await self._copy_keys(feed, destinations, at_once)

    async def _copy_keys(self, feed: ChangeSource, names: set[Name], at_once: int) -> set[Name]:
        """Copy keys from the source to the target, and return those that hold time series."""
        series: set[Name] = set()
        by_database: dict[int, list[bytes]] = {}
        for database, key in names:
            by_database.setdefault(database, []).append(key)
        for database, keys in by_database.items():
            for at in range(0, len(keys), at_once):
                fetched = await self.fetch(feed, database, keys[at : at + at_once])
                await self.target.replace(
                    [each.record for each in fetched if each.record],
                    [(database, each.key) for each in fetched if not each.record],
                )
                feed.fetched |= {(database, each.key): each.offset for each in fetched}
                series |= {(database, each.key) for each in fetched if is_series(each.record)}
        self.refetched += len(names)
        return series


def _remove_snapshots(folder: Path) -> None:
    for path in folder.glob("snapshot-*.rdb"):
        path.unlink()
