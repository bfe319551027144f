"""Copies the source into the target, and keeps that copy up to date."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import trio

from sentrio.cluster.operator.backup.attempts import Retrier, Unavailable, gather
from sentrio.cluster.operator.backup.batching import BatchBuilder, KeyFilter, RecordBatch
from sentrio.cluster.operator.backup.preflight import check_target
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.backup.unsupported import (
    DEFINITIONS,
    admit_omissions,
    can_load,
    skip_unknown_types,
)
from sentrio.cluster.operator.backup.verification import TYPES, Contents, RdbFile
from sentrio.cluster.operator.cli.display import Display, ProgressMeter
from sentrio.cluster.operator.cli.replies import format_key
from sentrio.cluster.operator.migrate.blessed_keys import describe_blessed
from sentrio.cluster.operator.migrate.changes import (
    FIELD_EXPIRY,
    CopyAgain,
    DatabaseChange,
    KeyChange,
    Name,
)
from sentrio.cluster.operator.migrate.definitions import read_definitions
from sentrio.cluster.operator.migrate.equality import is_equal
from sentrio.cluster.operator.migrate.feeds import (
    ROUND_BYTES,
    ChangeSource,
    NotificationFeed,
    ReplicationFeed,
)
from sentrio.cluster.operator.migrate.module_keys import (
    SERIES_TYPE,
    find_module_keys,
    find_series_with_rules,
    may_change_silently,
    may_have_module_keys,
)
from sentrio.cluster.operator.migrate.report import check_types
from sentrio.cluster.operator.migrate.series_rules import (
    find_linked_series,
    is_series,
    list_new_samples,
)
from sentrio.cluster.operator.migrate.source import (
    FETCH_KEYS,
    Fetched,
    Source,
    is_resharding,
)
from sentrio.cluster.operator.migrate.target import Target
from sentrio.cluster.operator.model.deadline import report_progress
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.node.client.codec import Reply
from sentrio.node.client.info import count_keys, parse_info
from sentrio.node.module_api.metadata import Entries, apply_changes
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.foreign import add_remedy
from sentrio.node.rdb.format import UnsupportedFormat
from sentrio.node.rdb.omissions import Omissions
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.module_value import ModuleValue

T = TypeVar("T")

SURVEY_INTERVAL_SECONDS: Final = 1.0
BUSY_FEED_BYTES: Final = 8 << 10
MAX_YIELD_SECONDS: Final = 0.1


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
        self.omissions: dict[str, None] = {}  # an ordered set
        self.retry = Retrier(stall_timeout, display.wait, [source.pool, target.servers.pool])
        self._may_skip = may_skip
        self._is_loadable: dict[str, bool] = {}  # whether the target has a module type, by name
        self._skipped_in_snapshots = 0  # the number of keys
        self._skipped_later: set[Name] = set()
        self._display = display
        self._has_progressed = trio.Event()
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
                async with report_progress(self.source.pool):
                    with self._display.activity("Waiting for the source's data"):
                        await gather(lambda feed: nursery.start(feed.run), self.feeds)
                nursery.start_soon(self._watch)
                nursery.start_soon(self.target.keep_indexes_in_use)
                yield nursery
                nursery.cancel_scope.cancel()
        finally:
            for feed in self.feeds:
                feed.queue.close()
            _remove_snapshots(folder)

    async def check(self) -> dict[ChangeSource, RdbFile]:
        """Find what cannot be carried over, without writing. Return the snapshots, if any.

        Raises Refused unless all of it may be skipped.
        """
        if self.feeds[0].has_offsets:
            return await self._verify_snapshots()
        with self._display.activity("Checking the source's keys"):
            self._admit([*await self._check_keys(), *await self._read_definitions()], Refused)
        return {}

    async def copy(self) -> None:
        """Remove the keys of earlier attempts, then copy the source's keys and libraries."""
        files = await self.check()
        self.target.accept_masters()
        await self.target.survey()
        if not self.target.ledger.is_empty:
            self._display.say("Removing the keys that this migration has written so far.")
        with self._display.activity("Removing keys"):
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

    async def copy_definitions(self) -> None:
        """Copy the source's current definitions of modules, unless the feeds deliver them."""
        if not self.feeds[0].has_offsets:
            self._admit(await self._read_definitions(), Failed)
            await self._copy_metadata()

    async def _read_definitions(self) -> list[str]:
        """Read each shard's definitions of modules into its feed.

        Return what is left out, including the BLESS flags, which no notification reports either.
        """
        omissions = []
        for feed in self.feeds:
            read = partial(read_definitions, self.source.pool, feed.master.address)
            found = await self.retry(read)
            feed.metadata = found.metadata
            omissions += found.omissions
            omissions += await self.retry(partial(describe_blessed, self.source.pool, feed.master))
        return omissions

    async def _copy_metadata(self) -> None:
        """Copy the definitions of modules. If the shards differ, the first shard wins."""
        entries: Entries = {}
        for feed in reversed(self.feeds):
            entries = apply_changes(entries, feed.metadata.entries)
        if entries:
            targets = await self.retry(self.target.servers.find_masters)
            if not targets[0].takes_definitions:
                self._admit([DEFINITIONS], Failed)
        await self.target.set_metadata(entries)

    def _admit(self, omissions: Sequence[str], failure: type[Failed | Refused]) -> None:
        """Show those omissions that are new. Raises ``failure`` unless they may be skipped."""
        new = [line for line in dict.fromkeys(omissions) if line not in self.omissions]
        admit_omissions(new, self._may_skip, self._display, failure)
        self.omissions |= dict.fromkeys(new)

    async def follow(self) -> None:
        """Apply the changes from all shards of the source to the target, until cancelled."""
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

        with self._display.activity("Catching up with the source's writes"):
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
        return masters

    async def scan(
        self, feed: ChangeSource, databases: Sequence[int] = ()
    ) -> AsyncGenerator[tuple[int, list[bytes]]]:
        """Yield a shard's keys in batches, as (database, keys). The default is all databases."""
        pool = self.source.pool
        reply = await self.retry(lambda: pool.call(feed.master.address, "INFO", "keyspace"))
        for database in databases or count_keys(parse_info(reply)):
            master = feed.master
            cursor = b""
            while cursor != b"0":
                step = partial(self._scan_step, feed, database, cursor or b"0")
                cursor, keys = await self.retry(step)
                if feed.master.history != master.history:
                    master, cursor = feed.master, b""  # a cursor means nothing to another server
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
            if not feed.has_offsets:
                feed.silent.update(
                    (database, e.key) for e in fetched if may_change_silently(e.record)
                )
            return fetched

        return [await self._hide_unsupported(each) for each in await self.retry(attempt)]

    async def _hide_unsupported(self, fetched: Fetched) -> Fetched:
        """Remove a key's record if the target lacks its type. Raises Failed unless it may skip."""
        record = fetched.record
        if record is None or not isinstance(record.value, ModuleValue):
            return fetched
        name = record.value.type_name
        is_new = name not in self._is_loadable
        if await self._can_load(record.value):
            return fetched
        if is_new:
            keys = f"the keys of the type {name}, such as {format_key(record.key)}"
            self._admit([add_remedy(keys, name)], Failed)
        self._skipped_later.add((record.db, record.key))
        return fetched._replace(record=None)

    async def _can_load(self, value: ModuleValue) -> bool:
        """Return whether the target has the type of a value."""
        if value.type_name not in self._is_loadable:
            servers = self.target.servers
            probe = partial(can_load, servers.pool, await self.retry(servers.find_masters), value)
            self._is_loadable[value.type_name] = await self.retry(probe)
        return self._is_loadable[value.type_name]

    async def _check_keys(self) -> list[str]:
        """Scan the source's keys of module types. Return what a copy by DUMP would leave out."""
        omissions = Omissions()
        pool = self.source.pool
        for feed in [each for each in self.feeds if may_have_module_keys(each.master.info)]:
            async for database, keys in self.scan(feed):
                find = partial(find_module_keys, pool, feed.master, database, keys)
                for name, members in (await self.retry(find)).items():
                    if not await self._has_type(feed, database, name, members):
                        for key in members:
                            omissions.add_key(name, key)
                    elif name == SERIES_TYPE:
                        for key in await self._find_lost_rules(feed, database, members):
                            omissions.add(_describe_rules(key))
        return omissions.describe()

    async def _has_type(
        self, feed: ChangeSource, database: int, name: str, keys: Sequence[bytes]
    ) -> bool:
        """Return whether the target has the module type ``name`` of these keys of the source."""
        for key in keys:
            if name in self._is_loadable:
                break
            fetch = partial(self.source.fetch, feed.master, database, [key], False)
            ((_, record, _),) = await self.retry(fetch)
            if record is not None and isinstance(record.value, ModuleValue):
                self._is_loadable[name] = await self._can_load(record.value)
        return self._is_loadable.get(name, True)  # the keys may all be gone

    async def _find_lost_rules(
        self, feed: ChangeSource, database: int, series: Sequence[bytes]
    ) -> dict[bytes, dict[bytes, Reply]]:
        """Return TS.INFO for the series that would lose compaction rules if they were fetched."""
        find = partial(find_series_with_rules, self.source.pool, feed.master, database, series)
        return await self.retry(find)

    async def _protect_rules(
        self, feed: ChangeSource, database: int, records: list[RdbRecord]
    ) -> list[RdbRecord]:
        """Return those fetched keys that may be written whole. Raises CopyAgain and Failed.

        A series whose DUMP lacks its compaction rules gets just its new samples instead. If that
        does not make the copy equal, a new snapshot is needed. Without snapshots, the operator may
        agree to the loss of the rules.
        """
        series = {each.key: each for each in records if is_series(each)}
        infos = await self._find_lost_rules(feed, database, list(series))
        if not feed.has_offsets:
            self._admit([*map(_describe_rules, infos)], Failed)
            return records
        for key, info in infos.items():
            if not await self._append_samples(series[key], info):
                raise CopyAgain(f"Only a snapshot has the compaction rules of {format_key(key)}")
        return [each for each in records if each.key not in infos]

    async def _append_samples(self, original: RdbRecord, info: dict[bytes, Reply]) -> bool:
        """Give a series's copy the new samples. Return whether it then equals the original."""
        (copy,) = (await self.target.read(original.db, [original.key])).values()
        changes = list_new_samples(original, info, copy)
        if changes is None:
            return False
        await self.target.replay(changes, lambda: False)
        (copy,) = (await self.target.read(original.db, [original.key])).values()
        return is_equal(original, copy, 0)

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

    async def _verify_snapshots(self) -> dict[ChangeSource, RdbFile]:
        """Read and check the downloaded snapshots. Raises Refused if the target can't load them."""
        files: dict[ChangeSource, RdbFile] = {
            feed: RdbFile(feed.snapshot, None, None)
            for feed in self.feeds
            if isinstance(feed, ReplicationFeed)
        }
        sources = [feed.master for feed in self.feeds]
        pool = self.target.servers.pool
        masters = await self.retry(self.target.servers.find_masters)
        try:
            with self._display.progress("Checking", 0, sum(m.keys for m in sources)) as meter:
                for file in files.values():
                    async for records in self._read_snapshot(file):
                        file.inventory.add(records)
                        meter.add(keys=len(records))
        except Refused as error:
            if isinstance(error.__cause__, UnsupportedFormat):
                raise  # --scan would not help
            # If types of a newer server are the cause, `check_types` raises a better error that
            # names the keys and their types.
            await check_types(self.source, sources, pool, masters)
            raise Refused(f"{error}. With --scan, no snapshot is read.") from None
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
        metadata = feed.metadata
        changes = await self.retry(feed.take)
        self._admit(feed.omissions, Failed)
        feed.omissions.clear()
        if feed.metadata is not metadata:
            await self._copy_metadata()
        pending = []
        for position, change in changes:
            if isinstance(change, KeyChange):
                pending.append((position, change))
            else:
                await self._change_keys(feed, pending, spooled)
                pending.clear()
                await self._change_databases(feed, position, change)
        await self._change_keys(feed, pending, spooled)
        feed.advance()

    async def _change_databases(
        self, feed: ChangeSource, position: int, change: DatabaseChange
    ) -> None:
        """Follow a flush or a swap key by key, since the target also has other shards' keys."""
        databases = change.databases or await self.target.list_databases()
        feed.watched -= {name for name in feed.watched if name[0] in databases}
        for database in databases:
            async for keys in self.target.list_keys(database, feed.master.slots):
                names = [(database, key) for key in keys]
                await self.target.delete([n for n in names if feed.fetched.get(n, 0) < position])
        if change.is_swap:
            async for database, keys in self.scan(feed, databases):
                await self._refetch(feed, {(database, key) for key in keys})
                feed.fetched.clear()
            # The scan misses keys that were deleted meanwhile, so replay none of their commands.
            feed.forgotten = feed.horizon = max(feed.horizon, await self.retry(feed.mark))

    async def _change_keys(
        self, feed: ChangeSource, changes: list[tuple[int, KeyChange]], spooled: int
    ) -> None:
        """Replay changes, or fetch their keys. ``spooled`` is the queue's size before the batch."""
        stale: set[Name] = set()
        replays = []
        is_spreading = False
        for position, change in changes:
            name = change.database, change.key
            if not feed.master.slots >> key_slot(change.key) & 1:
                raise CopyAgain("The source is moving slots")
            feed.watched.discard(name)
            if change.database in feed.witnesses:
                feed.witnesses[change.database].discard(change.key)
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

    async def _refetch(
        self, feed: ChangeSource, names: set[Name], at_once: int = FETCH_KEYS
    ) -> None:
        """Copy keys again, and the keys to which their compaction rules link them.

        A linked key of another shard cannot wait for its own feed, because the target would end the
        rule at the next bucket.
        """
        if series := await self._copy_keys(feed, names, at_once):
            sources, _ = await self._find_linked(series)
            series |= await self._copy_from_owners(sources - names, at_once)
            # A destination is read after its source, so that it lacks none of the source's buckets.
            _, destinations = await self._find_linked(series)
            await self._copy_from_owners(destinations, at_once)

    async def _find_linked(self, series: set[Name]) -> tuple[set[Name], set[Name]]:
        """Return the sources and the destinations that time series of any shards name."""
        sources: set[Name] = set()
        destinations: set[Name] = set()
        for feed in self.feeds:
            find = partial(find_linked_series, self.source.pool, feed.master, series)
            found = await self.retry(find)
            sources |= found[0]
            destinations |= found[1]
        return sources, destinations

    async def _copy_from_owners(self, names: set[Name], at_once: int) -> set[Name]:
        """Copy keys of any shards, and return those that hold time series."""
        series: set[Name] = set()
        for feed in self.feeds:
            own = {name for name in names if feed.master.slots >> key_slot(name[1]) & 1}
            series |= await self._copy_keys(feed, own, at_once)
        return series

    async def _copy_keys(self, feed: ChangeSource, names: set[Name], at_once: int) -> set[Name]:
        """Copy keys from the source to the target, and return those that hold time series."""
        series: set[Name] = set()
        by_database: dict[int, list[bytes]] = {}
        for database, key in names:
            by_database.setdefault(database, []).append(key)
        for database, keys in by_database.items():
            for at in range(0, len(keys), at_once):
                fetched = await self.fetch(feed, database, keys[at : at + at_once])
                records = [each.record for each in fetched if each.record]
                records = await self._protect_rules(feed, database, records)
                deleted = [(database, each.key) for each in fetched if not each.record]
                await self.target.replace(records, deleted)
                feed.silent.difference_update(deleted)
                feed.fetched |= {(database, each.key): each.offset for each in fetched}
                series |= {(database, each.key) for each in records if is_series(each)}
        self.refetched += len(names)
        return series


def _describe_rules(key: bytes) -> str:
    return f"the compaction rules of {format_key(key)} (the source's DUMP lacks them)"


def _remove_snapshots(folder: Path) -> None:
    for path in folder.glob("snapshot-*.rdb"):
        path.unlink()
