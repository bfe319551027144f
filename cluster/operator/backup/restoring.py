"""`restore`: loads a verified backup into a cluster or a single server."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from sentrio.cluster.operator.backup.attempts import Retrier, gather, is_transient
from sentrio.cluster.operator.backup.batching import BatchBuilder, RecordBatch
from sentrio.cluster.operator.backup.capacity import check_capacity
from sentrio.cluster.operator.backup.checkpoint import Checkpoint, CheckpointFile
from sentrio.cluster.operator.backup.expiry import ExpiryReconciler
from sentrio.cluster.operator.backup.loader import Loader, WritesLost
from sentrio.cluster.operator.backup.preflight import check_target, find_conflicting_libraries
from sentrio.cluster.operator.backup.servers import Servers, ShardMaster
from sentrio.cluster.operator.backup.unsupported import (
    DEFINITIONS,
    admit_omissions,
    skip_unknown_types,
)
from sentrio.cluster.operator.backup.users import (
    TargetHistory,
    describe_skipped,
    find_withheld,
    format_names,
    list_users,
    restore_users,
)
from sentrio.cluster.operator.backup.verification import TYPES, Contents, verify
from sentrio.cluster.operator.cli.display import Display, ProgressMeter
from sentrio.cluster.operator.model.colocation import suspend_colocation
from sentrio.cluster.operator.model.errors import Failed, Refused, find_failure
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.codec import Word, encode_requests
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.progress import format_seconds
from sentrio.node.module_api.metadata import INITIAL

MAX_COUNTS: Final = 4
"""The maximum number of attempts to count the restored keys. A count can miss keys that are moving
between masters.
"""


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """The options of `restore`. ``journal`` is the folder for the checkpoint file.

    With a glob-style ``pattern``, only the matching keys are restored. ``revived_users`` are
    created even if they may have been deleted since the backup.
    """

    paths: Sequence[Path]
    replace: bool
    flush: bool
    with_users: bool
    stall_timeout: float
    journal: Path
    pattern: bytes | None = None
    skip_unsupported: bool = False
    revived_users: frozenset[bytes] = frozenset()


async def verify_only(
    paths: Sequence[Path], display: Display, pattern: bytes | None = None
) -> dict[str, Any]:
    """Verify a backup, and return the result for `--json`. Raises Refused."""
    contents = await verify(paths, display, pattern)
    for line in contents.omissions:
        display.warn(f"Sentrio cannot load {line}.")
    types = {name for file in contents.files for name in file.inventory.module_examples}
    if types:
        display.say(f"The target needs modules for the types {', '.join(sorted(types))}.")
    return contents.as_json()


async def restore(pool: NodePool, request: RestoreRequest, display: Display) -> dict[str, Any]:
    """Restore a backup, or resume an interrupted restore. Return the result for `--json`.

    Raises Refused or Declined before anything is written. Can also raise Failed and Unreachable.
    """
    for path in request.paths:
        if request.journal.resolve().is_relative_to(path.resolve()):
            raise Refused(
                f"The progress would be recorded in {request.journal}, within the backup. Choose "
                "another folder with --journal."
            )
    # Connect before the verification, to report a wrong address or password at once.
    servers = await Servers.connect(pool)
    contents = await verify(request.paths, display, request.pattern)
    if unknown := request.revived_users - contents.users.keys():
        raise Refused(f"The backup lacks the users {format_names(unknown)}. Check their names.")

    async def inspect() -> tuple[list[ShardMaster], list[str]]:
        masters = await servers.find_masters()
        await check_target(pool, masters, contents)
        await check_capacity(masters, contents)
        await skip_unknown_types(pool, masters, contents)
        return masters, await find_conflicting_libraries(pool, masters, contents.libraries)

    retry = Retrier(request.stall_timeout, display.wait, [pool])
    masters, conflicts = await retry(inspect)
    for file in contents.files:
        if (file.imported.entries or file.metadata.entries) and not masters[0].takes_definitions:
            file.omissions.add(DEFINITIONS)
            file.imported = file.metadata = INITIAL
    admit_omissions(contents.omissions, request.skip_unsupported, display, Refused)
    work = _Restore(servers, contents, request, display)
    question = work.plan(masters, conflicts)
    await retry(partial(work.plan_users, masters[-1]))
    if display.dry_run:
        return {**contents.as_json(), "done": False, "skipped_users": work.list_skipped_users()}
    if question:
        display.confirm(question)
    began = trio.current_time()
    async with suspend_colocation(pool):
        created = await work.run()
    seconds = trio.current_time() - began
    if kept := work.reconciler.kept:
        display.warn(
            f"{kept} keys or hash fields keep their current values, because their copies in the "
            "backup have expired."
        )
    display.good(
        f"Restored in {format_seconds(seconds)}. Keys: {contents.keys}, function libraries: "
        f"{len(contents.libraries)}, new users: {created}"
        + (f", skipped users: {format_names(work.skipped_users)}" if work.skipped_users else "")
    )
    return {
        **contents.as_json(),
        "done": True,
        "resumed_at": work.resumed_at,
        "kept": kept,
        "new_users": created,
        "skipped_users": work.list_skipped_users(),
        "seconds": round(seconds, 3),
    }


class _Restore:
    """One run of a restore. ``resumed_at`` is the number of keys that earlier runs wrote."""

    def __init__(
        self, servers: Servers, contents: Contents, request: RestoreRequest, display: Display
    ) -> None:
        self.resumed_at = 0
        self.skipped_users: set[bytes] = set()
        self._history = TargetHistory()
        self._servers = servers
        self._contents = contents
        self._request = request
        self._display = display
        self._journal = CheckpointFile(request.journal, contents.digest, servers.ids)
        self._can_save = True
        self._replace = request.replace
        self._evicted: dict[str, int] = {}  # each master's count when first seen, by history
        self._start_at(Checkpoint([]))

    def _start_at(self, checkpoint: Checkpoint) -> None:
        self.resumed_at = checkpoint.keys
        self._checkpoint = checkpoint
        servers, timeout, display = self._servers, self._request.stall_timeout, self._display
        self._loader = Loader(
            servers, checkpoint.histories, timeout, display, self._contents.memory
        )
        self.reconciler = ExpiryReconciler(Loader(servers, (), timeout, display))

    def plan(self, masters: Sequence[ShardMaster], conflicts: Sequence[str]) -> str:
        """Decide where the restore starts, and print the plan. Return the prompt to confirm.

        Returns "" if no confirmation is needed. ``conflicts`` are the target's function libraries
        whose code differs from the backup's. Raises Refused.
        """
        request, display = self._request, self._display
        shards = sum(bool(master.slots) for master in masters)
        cluster = f"The cluster of {self._servers.pool.entry} ({shards} shards)"
        target = cluster if self._servers.is_cluster else masters[0].name
        keys = sum(master.keys for master in masters)
        saved = self._journal.load()
        manifest = self._contents.manifest
        identities = self._servers.ids.union(*(master.identities for master in masters))
        self._history = TargetHistory(
            is_origin=manifest is not None and not identities.isdisjoint(manifest.origin),
            had_keys=keys > 0 if saved is None else saved.had_keys,
        )
        if request.flush:
            display.say(f"{target} has {keys} keys. They will be deleted, with all functions.")
            return "Delete all data, and restore the backup?"
        persistent = sum(master.persistent_keys for master in masters)
        if saved is not None and keys and persistent >= saved.persistent:
            self._replace |= saved.replace
            if keys + self._contents.expired < saved.keys:
                display.say("Repeating an interrupted restore, since some of its keys are gone.")
            else:
                display.say(f"Continuing an interrupted restore after {saved.keys} keys.")
                self._start_at(saved)
            return ""
        if not keys and not conflicts:
            display.say(f"{target} is empty.")
            return ""
        has = f"{keys} keys" if keys else f"other code in the libraries {', '.join(conflicts)}"
        if not request.replace:
            raise Refused(
                f"{target} already has {has}. Use --flush to delete its data first, or --replace "
                "to overwrite only what the backup contains."
            )
        display.say(f"{target} has {has}. What the backup contains will be overwritten.")
        return "Restore the backup over the existing data?"

    async def plan_users(self, master: ShardMaster) -> None:
        """Name the users that will be skipped, while the operator can still ask for them."""
        if withheld := await self._find_withheld(master):
            present = await list_users(self._servers.pool, master.address)
            self._note_skipped(withheld - present.keys())

    def list_skipped_users(self) -> list[str]:
        """Return ``skipped_users`` for `--json`."""
        return [name.decode(errors="backslashreplace") for name in sorted(self.skipped_users)]

    async def _find_withheld(self, master: ShardMaster) -> set[bytes]:
        users = self._contents.users
        if not users or not self._request.with_users:
            return set()
        withheld = await find_withheld(self._servers.pool, master, users, self._history)
        return withheld - self._request.revived_users

    def _note_skipped(self, names: set[bytes]) -> None:
        if new := names - self.skipped_users:
            self._display.warn(describe_skipped(new))
        self.skipped_users = names

    async def run(self) -> int:
        """Write the backup's data and users to the target. Return the number of new users."""
        while True:
            try:
                await self._restore_data()
                created = await self._loader.run(self._restore_users)
            except Exception as raised:
                error = find_failure(raised)
                if not isinstance(error, WritesLost):
                    raise
                self._display.warn(f"{error}, and may have lost writes. Starting over.")
                self._start_at(Checkpoint([]))
            else:
                self._journal.clear()
                return created

    async def _restore_data(self) -> None:
        loader = self._loader
        if self._request.flush:
            # Delete the checkpoint before flushing, or a later run could skip keys that are gone.
            self._journal.clear()
            await self._broadcast("FLUSHALL", "ASYNC")
            await self._broadcast("FUNCTION", "FLUSH")
        # Lift the memory limits first, so that a full cache's usual evictions are not counted.
        await self._broadcast("PING")
        await loader.run(loader.find_masters)
        await self._save()
        for code in self._contents.libraries.values():
            await self._broadcast("FUNCTION", "LOAD", "REPLACE", code)
        if self._contents.metadata.entries:
            await loader.run(self._restore_metadata)
        remaining = self._contents.keys - self._checkpoint.keys
        with self._display.progress("Restoring", 0, remaining) as meter:
            # The next batch is encoded while the servers work on the current one.
            sender, receiver = trio.open_memory_channel[tuple[int, RecordBatch]](0)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._read, sender)
                nursery.start_soon(self._write, receiver, meter)
        await self._check_count()
        self._check_memory()

    def _check_memory(self) -> None:
        """Raise Failed if a master has evicted keys, and warn about masters that are full."""
        self._note_evictions()
        for master in self._loader.masters:
            if (count := master.evicted_keys - self._evicted[master.history]) > 0:
                self._journal.clear()
                raise Failed(
                    f"{master.name} has evicted {count} keys to make room, so data are missing. "
                    "Raise `maxmemory`, and restore again."
                )
            if 0 < master.memory_limit < int(master.info["used_memory"]):
                self._display.warn(
                    f"{master.name} is full, and will now evict keys or refuse writes, as its "
                    "`maxmemory-policy` says. Raise `maxmemory`."
                )

    def _note_evictions(self) -> None:
        for master in self._loader.masters:
            self._evicted.setdefault(master.history, master.evicted_keys)

    async def _restore_metadata(self) -> None:
        """Restore the metadata of modules, such as search index definitions.

        It is sent to one master, which propagates it to the other nodes.
        """
        master = next(each for each in self._loader.masters if each.slots)
        metadata = self._contents.metadata
        try:
            await self._call(master, "MODULE", "RESTORE", metadata.encode())
        except ErrorReply as error:
            if is_transient(error):
                raise
            what = f"the definitions of the modules {', '.join(metadata.entries)} ({error.text})"
            admit_omissions([what], self._request.skip_unsupported, self._display, Failed)

    async def _call(self, master: ShardMaster, *words: Word) -> None:
        (reply,) = await self._loader.exchange(master.address, 0, encode_requests([words]), 1)
        if isinstance(reply, ErrorReply):
            reply.origin = master.name
            raise reply

    async def _broadcast(self, *words: Word) -> None:
        """Send a request to all masters, including empty ones that may get slots later."""

        async def send(master: ShardMaster) -> None:
            await self._call(master, *words)

        await self._loader.run(lambda: gather(send, self._loader.masters))

    async def _read(self, batches: trio.MemorySendChannel[tuple[int, RecordBatch]]) -> None:
        first, start = self._checkpoint.file, self._checkpoint.records
        for index, file in list(enumerate(self._contents.files))[first:]:
            builder = BatchBuilder(TYPES, file.filter, start if index == first else 0)
            for records in file.read():
                reconcile = self.reconciler.reconcile
                wanted = await reconcile(records, file.filter) if self._replace else records
                for batch in builder.add(wanted):
                    await batches.send((index, batch))
                await trio.lowlevel.checkpoint()
            for batch in builder.finish():
                await batches.send((index, batch))
        batches.close()

    async def _write(
        self, batches: trio.MemoryReceiveChannel[tuple[int, RecordBatch]], meter: ProgressMeter
    ) -> None:
        checkpoint = self._checkpoint
        async for index, batch in batches:
            await self._loader.send(batch, meter)
            checkpoint.file, checkpoint.records = index, batch.end
            checkpoint.keys += batch.keys
            checkpoint.persistent += batch.persistent
            await self._save()

    async def _save(self) -> None:
        self._note_evictions()
        self._checkpoint.replace = self._replace
        self._checkpoint.had_keys = self._history.had_keys
        self._checkpoint.histories = sorted(self._loader.histories)
        try:
            if self._can_save:
                await trio.to_thread.run_sync(self._journal.save, self._checkpoint)
        except OSError as error:
            self._can_save = False
            self._display.warn(
                f"Cannot write {self._journal.path}: {error.strerror}. If this restore is "
                "interrupted, it has to start over with --replace or --flush."
            )

    async def _check_count(self) -> None:
        """Raise WritesLost after an unnoticed failover, and Failed if keys are missing."""
        loader = self._loader
        expected = self._checkpoint.persistent
        keys = 0
        for _ in range(MAX_COUNTS):
            await loader.run(loader.find_masters)
            keys = sum(master.persistent_keys for master in loader.masters)
            if keys >= expected:
                return
        raise Failed(
            f"The target has only {keys} keys without a TTL, although {expected} were written. "
            "They were evicted, or clients have deleted them. Check `maxmemory`, and restore again "
            "with --flush."
        )

    async def _restore_users(self) -> int:
        users = self._contents.users
        if not users or not self._request.with_users:
            return 0
        master = self._loader.masters[-1]
        withheld = await self._find_withheld(master)
        created, skipped = await restore_users(
            self._servers, master, users, withheld, self._display
        )
        self._note_skipped(skipped)
        return created
