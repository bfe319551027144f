"""The target of a migration: performs all writes to it, and records them in a :class:`Ledger`."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

import trio

from sentrio.cluster.operator.backup.attempts import gather, is_transient
from sentrio.cluster.operator.backup.batching import (
    BatchBuilder,
    KeyFilter,
    RecordBatch,
    Write,
)
from sentrio.cluster.operator.backup.libraries import read_libraries
from sentrio.cluster.operator.backup.loader import Loader
from sentrio.cluster.operator.backup.servers import Servers, ShardMaster
from sentrio.cluster.operator.backup.verification import TYPES
from sentrio.cluster.operator.cli.display import Display, ProgressMeter
from sentrio.cluster.operator.cli.replies import format_key
from sentrio.cluster.operator.migrate.changes import (
    LIST_REMOVALS,
    MODULES_WITH_DEFAULTS,
    NO_DEADLINE,
    NO_SUCH_KEY,
    KeyChange,
    Name,
    is_absolute,
    is_exact,
)
from sentrio.cluster.operator.migrate.ledger import LIBRARIES, Ledger
from sentrio.cluster.operator.migrate.series_rules import may_need_router
from sentrio.cluster.operator.migrate.source import DUMP_TIMEOUT_SECONDS, SCAN_COUNT, decode
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.routers import find_router
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.module_api.metadata import INITIAL, Entries, Revision
from sentrio.node.modules.search.registration import INDEX_PREFIX
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import encode_request
from sentrio.node.protocol.slots import ALL_SLOTS, key_slot
from sentrio.node.rdb.reader import RdbRecord

MAX_REMEMBERED_DEADLINES: Final = 100_000
INDEX_USE_INTERVAL_SECONDS: Final = 0.25  # the shortest timeout of an index is one second
NEEDS_ROUTER: Final = refusals.LINK_NEEDS_ROUTER.partition(b"%")[0].decode()
MIN_ROUND_TRIPS: Final = 8
"""The round trips that :meth:`Target.replay` may use even if the migration is falling behind.

A replay needs several round trips when elements move from one list to another.
"""


class Target:
    """Writes to the target's current masters. Methods raise the same errors as :class:`Loader`.

    ``may_replace`` says whether the operator accepts a target with data of its own, and
    ``fields_expire`` says whether any hash may have fields that expire.
    """

    def __init__(
        self,
        servers: Servers,
        ledger: Ledger,
        may_replace: bool,
        stall_timeout: float,
        display: Display,
    ) -> None:
        self.servers = servers
        self.ledger = ledger
        self._may_replace = may_replace
        self.fields_expire = False
        self._loader = Loader(servers, (), stall_timeout, display)
        self._router: Address | None = None  # replays the commands of time series, once it is found
        self._builder = BatchBuilder(TYPES, KeyFilter(ALL_SLOTS), 0)
        # Only one task at a time may use the loader and the ledger of written keys.
        self._lock = trio.Lock()
        self._evicted: dict[str, int] = {}  # each master's last `evicted_keys`, by run ID
        self._evictions: int | None = None  # keys evicted since the current copy began
        # The last known expiry times of keys that a replayed command may have deleted or emptied.
        # If such a key is missing from the target before that time, it was removed by the command
        # and has not expired.
        self._deadlines: OrderedDict[Name, int] = OrderedDict()
        self._metadata: Entries = {}  # the definitions of modules that this run has written
        self._display = display

    async def survey(self) -> list[ShardMaster]:
        """Return the masters. Raises WritesLost after a failover that may have lost writes."""
        async with self._lock:
            await self._loader.run(self._loader.find_masters)
            self.ledger.add_ids(self.servers.ids)
        for master in self._loader.masters:
            # For a master that is seen for the first time, count all its evictions, since they may
            # have happened during the migration.
            run_id = master.info.get("run_id", master.name)
            count = master.evicted_keys - self._evicted.get(run_id, 0)
            self._evicted[run_id] = master.evicted_keys
            if count > 0 and self._evictions is not None:
                self._evictions += count
                self._display.warn(f"{master.name} has evicted {count} keys. Check `maxmemory`.")
        return self._loader.masters

    def check_evictions(self) -> None:
        """Raise Failed if :meth:`survey` has seen the target evict keys since :meth:`clear`."""
        if self._evictions:
            raise Failed(
                f"The target has evicted {self._evictions} keys, so it may lack some of the "
                "source's. Raise its `maxmemory`, and run the command again."
            )

    def check_consent(self, has: str) -> None:
        """Raise Refused unless `--replace` was given. ``has`` describes the target's data."""
        if not self._may_replace:
            raise Refused(
                f"The target already has {has}. Use --replace to overwrite what the source has "
                "under the same name, and keep the rest."
            )

    async def index_ledger(self) -> None:
        """Index the :class:`Ledger`, in which :meth:`replay` and :meth:`replace` look up keys.

        This runs in a thread, so that changes can still be received from the source.
        """
        async with self._lock:
            await trio.to_thread.run_sync(self.ledger.index)

    def accept_masters(self) -> None:
        """Stop reporting earlier failovers as WritesLost, since all keys will be rewritten."""
        self._loader.histories.clear()

    async def clear(self) -> None:
        """Remove all keys that the migration has written, in preparation for a new copy.

        Raises Refused if the target has other keys and `--replace` was not given.
        """
        self._deadlines.clear()
        for names in self.ledger.read():
            await self._unlink(names)
        if keys := sum(master.keys for master in await self.survey()):
            self.check_consent(f"{keys} keys that this migration has not written")
        self._evictions = 0

    async def load(self, batch: RecordBatch, meter: ProgressMeter) -> None:
        """Write a batch of the initial copy."""
        self.ledger.append(batch.database, batch.names)
        await self._send(batch, meter)

    async def replace(self, records: list[RdbRecord], deleted: Sequence[Name]) -> None:
        """Write the keys in ``records``, and delete the ``deleted`` keys that were migrated."""
        self.ledger.add([(record.db, record.key) for record in records])
        for record in records:
            self._deadlines.pop((record.db, record.key), None)
        for batch in [*self._builder.add(records), *self._builder.finish()]:
            await self._send(batch, None)
        await self.delete([name for name in deleted if self.ledger.has(name)])

    async def delete(self, names: list[Name]) -> None:
        """Delete keys that the migration has written."""
        await self._unlink(names)
        self.ledger.mark_deleted(names)

    async def list_databases(self) -> list[int]:
        """Return the databases in which the migration may have keys."""
        async with self._lock:
            return self.ledger.list_databases()

    async def list_keys(self, database: int, slots: int) -> AsyncIterator[list[bytes]]:
        """Yield chunks of the keys that the migration may have in a bitmask of slots."""
        start = b""
        while True:
            async with self._lock:
                keys = self.ledger.list_keys(database, start, SCAN_COUNT)
            if not keys:
                return
            yield [key for key in keys if slots >> key_slot(key) & 1]
            start = keys[-1] + b"\0"

    async def replay(
        self, changes: Sequence[KeyChange], is_behind: Callable[[], bool]
    ) -> set[Name]:
        """Send each change's command at most once. Return the keys to copy from the source again.

        When an element moves between lists, the push needs the element from the pop's reply. So the
        push, and later commands for the same key, wait for another round trip. If the migration
        ``is_behind`` after MIN_ROUND_TRIPS, the waiting commands are dropped and their keys are
        returned too.
        """
        waiting: dict[Name, deque[KeyChange]] = {}
        new: set[Name] = set()
        for change in changes:
            assert change.command is not None
            name = change.database, change.key
            if name not in waiting and not self.ledger.has(name):
                if change.command[0] == b"UNLINK":
                    continue  # A replicated DEL also lists keys that did not exist on the source.
                new.add(name)
            waiting.setdefault(name, deque()).append(change)
        stale = {name for name in new if _takes_defaults(waiting[name][0].command)}
        for name in stale:
            del waiting[name]
        self.ledger.add(new - stale)
        round_trips = 0
        while round_trips < MIN_ROUND_TRIPS or not is_behind():
            ready = {name: taken for name, rest in waiting.items() if (taken := _take_ready(rest))}
            if not ready:
                break
            stale |= await self._replay_ready(ready, new)
            new -= ready.keys()
            waiting = {name: rest for name, rest in waiting.items() if rest and name not in stale}
            round_trips += 1
        return stale | waiting.keys()

    async def _replay_ready(self, ready: dict[Name, list[KeyChange]], new: set[Name]) -> set[Name]:
        """Replay changes in one round trip. The source has just created the keys in ``new``."""
        stale: set[Name] = set()

        async def send(share: tuple[tuple[Address, int], list[Name]]) -> None:
            (address, database), names = share
            work = [
                (change, name in new and not index)
                for name in names
                for index, change in enumerate(ready[name])
            ]
            try:
                stale.update(await self._replay_at(address, database, work))
            except Unreachable:
                stale.update(names)
                self._router = None

        def divide() -> list[tuple[tuple[Address, int], list[Name]]]:
            shares = list(self._group([name for name in ready if name not in series]).items())
            # Only a router can write a bucket to a destination in another slot.
            for (master, database), names in self._group(series).items():
                shares.append(((self._router or master, database), names))
            return shares

        series = {name: None for name, changes in ready.items() if may_need_router(changes)}
        async with self._lock:
            if series and self._router is None and self.servers.entry.is_managed:
                with suppress(Unreachable):  # most rules need no router
                    self._router = await find_router(self.servers.pool, self.servers.reachable)
            await self._loader.run(lambda: gather(send, divide()))
        return stale

    async def _replay_at(
        self, address: Address, database: int, work: list[tuple[KeyChange, bool]]
    ) -> set[Name]:
        """Replay changes on one master, and return the keys to copy from the source again.

        ``work`` pairs each change with a flag that says whether the change creates a key that the
        migration has not written before.
        """
        requests: list[list[bytes]] = []
        for change, creates in work:
            assert change.command is not None
            if not is_absolute(change.command):
                # The target may have an unrelated key with the new key's name, so unlink it first.
                requests.append([b"UNLINK" if creates else b"PEXPIRETIME", change.key])
            requests.append(change.command)
        requests.append([b"TIME"])
        wire = b"".join(map(encode_request, requests))
        *replies, time = await self._loader.exchange(address, database, wire, len(requests))
        if isinstance(time, ErrorReply):
            return {(database, change.key) for change, _ in work}
        now = int(time[0]) * 1000 + int(time[1]) // 1000
        remaining = iter(replies)
        stale = set()
        for (_, key, command, pops, _), creates in work:
            assert command is not None
            name = database, key
            first = next(remaining)
            reply = first if is_absolute(command) else next(remaining)
            if isinstance(reply, ErrorReply) and reply.text.startswith(NEEDS_ROUTER):
                raise Failed(
                    f"A compaction rule of {format_key(key)} writes to another slot, which needs a "
                    "managed cluster's router. Start one that can be reached from here, "
                    "and run the command again."
                )
            remembered = self._deadlines.pop(name, NO_SUCH_KEY)
            is_recreated = first == NO_SUCH_KEY and not _takes_defaults(command)
            deadline = remembered if is_recreated else first
            if creates or is_absolute(command):
                is_good = not isinstance(first, ErrorReply) and not isinstance(reply, ErrorReply)
            else:
                is_good = is_exact(command, deadline, reply, now, self.fields_expire)
            if not is_good or name in stale:
                stale.add(name)
            elif command[0] == b"UNLINK":
                self._remember(name, NO_DEADLINE)
            elif command[0] in LIST_REMOVALS:
                self._remember(name, deadline)
                if pops:
                    pops.element = reply
        return stale

    def _remember(self, name: Name, deadline: int) -> None:
        self._deadlines[name] = deadline
        if len(self._deadlines) > MAX_REMEMBERED_DEADLINES:
            self._deadlines.popitem(last=False)

    async def read(self, database: int, keys: Sequence[bytes]) -> dict[bytes, RdbRecord | None]:
        """Read keys from the target, with their values and expiry times."""
        found: dict[bytes, RdbRecord | None] = {}

        async def read_share(share: tuple[tuple[Address, int], list[Name]]) -> None:
            place, names = share
            requests = [[word, key] for _, key in names for word in (b"DUMP", b"PEXPIRETIME")]
            async with self.servers.pool.connected(*place) as connection:
                replies: list[Reply] = await connection.pipeline(requests, DUMP_TIMEOUT_SECONDS)
            for name, payload, deadline in zip(names, replies[::2], replies[1::2], strict=True):
                found[name[1]] = decode(*name, payload, deadline)

        names = [(database, key) for key in keys]
        async with self._lock:
            await self._loader.run(lambda: gather(read_share, self._group(names).items()))
        return found

    async def set_libraries(self, libraries: dict[bytes, bytes]) -> None:
        """Load ``libraries``, and delete other libraries that the migration loaded earlier."""

        async def update(master: ShardMaster) -> None:
            async with self.servers.pool.connected(master.address) as connection:
                present = await read_libraries(connection)
            gone = present.keys() & self.ledger.list_libraries() - libraries.keys()
            changed = [name for name, code in libraries.items() if present.get(name) != code]
            self.ledger.add([(LIBRARIES, name) for name in changed])
            for name in gone:
                await self._change_library(master, name, "DELETE", name)
            for name in changed:
                await self._change_library(master, name, "LOAD", "REPLACE", libraries[name])

        async def update_all() -> None:
            # Update one master at a time. The masters of a managed cluster propagate libraries to
            # each other, so concurrent calls would race.
            for master in self._loader.masters:
                await update(master)

        async with self._lock:
            await self._loader.run(update_all)

    async def set_metadata(self, entries: Entries) -> None:
        """Write the definitions of modules, and delete others that this run has written earlier.

        Does nothing if the target cannot take them.
        """

        async def update() -> None:
            master = next(each for each in self._loader.masters if each.slots)
            if not master.takes_definitions:
                return
            new, old = (Revision(INITIAL.lineage, each) for each in (entries, self._metadata))
            try:
                await self.servers.pool.call(
                    master.address, "MODULE", "RESTORE", new.encode(), old.encode()
                )
            except ErrorReply as error:
                if is_transient(error):
                    raise
                raise Failed(
                    f"{master.name} refuses the definitions of modules: {error.text}. Check the "
                    "rights of the target's user, and run the command again."
                ) from None

        async with self._lock:
            if entries or self._metadata:
                await self._loader.run(update)
            self._metadata = entries

    async def keep_indexes_in_use(self) -> None:
        """Keep the copies of temporary search indexes from expiring, until cancelled.

        The target does not see the source's queries, so it would delete the documents of an index
        that is still in use. When the original expires, the source's log deletes the copy.
        """
        while True:
            await trio.sleep(INDEX_USE_INTERVAL_SECONDS)
            master = next((each for each in self._loader.masters if each.slots), None)
            uses = [
                [b"FT.EXPLAIN", entry.removeprefix(INDEX_PREFIX), b"*"]
                for entry, definition in self._metadata.get("search", {}).items()
                if entry.startswith(INDEX_PREFIX) and b"TEMPORARY" in definition.upper()
            ]
            if master is None or not uses:
                continue
            # A master that is down lets no index expire, and its successor restarts the timeouts.
            with suppress(ErrorReply, Unreachable):
                async with self.servers.pool.connected(master.address) as connection:
                    await connection.pipeline(uses)

    async def _change_library(self, master: ShardMaster, name: bytes, *words: Word) -> None:
        try:
            await self.servers.pool.call(master.address, "FUNCTION", *words)
        except ErrorReply as error:
            if is_transient(error):
                raise
            if "not found" not in error.text:
                raise Failed(
                    f"{master.name} refuses the function library {name.decode()}: {error.text}. "
                    "Delete or change it on one side, and run the command again."
                ) from None

    def _group(self, names: Iterable[Name]) -> dict[tuple[Address, int], list[Name]]:
        """Group keys by master and database. Raises Unavailable."""
        shares: dict[tuple[Address, int], list[Name]] = {}
        for name in names:
            owner = self._loader.find_owner(key_slot(name[1]))
            shares.setdefault((owner, name[0]), []).append(name)
        return shares

    async def _unlink(self, names: Iterable[Name]) -> None:
        batches: dict[int, RecordBatch] = {}
        for database, key in names:
            batch = batches.get(database) or batches.setdefault(database, RecordBatch(database))
            batch.writes.append(Write(key_slot(key), encode_request([b"UNLINK", key]), 1, 0))
        for batch in batches.values():
            await self._send(batch, None)

    async def _send(self, batch: RecordBatch, meter: ProgressMeter | None) -> None:
        self.fields_expire |= batch.has_expiring_elements
        async with self._lock:
            await self._loader.send(batch, meter)


def _takes_defaults(command: list[bytes] | None) -> bool:
    """Return whether a key that a command creates may differ between servers."""
    return command is not None and command[0].startswith(MODULES_WITH_DEFAULTS)


def _take_ready(changes: deque[KeyChange]) -> list[KeyChange]:
    """Remove and return a key's changes up to the first push whose element is not known yet.

    Such a push is the second half of a :class:`ListMove`, and waits for the reply to the pop.
    """
    ready = []
    while changes:
        change = changes[0]
        if change.pushes:
            if change.pushes.element is None:
                break
            assert change.command is not None
            change.command.append(change.pushes.element)
        ready.append(changes.popleft())
    return ready
