"""`backup`: saves all shards as of one instant, with the users and a manifest."""

from __future__ import annotations

import datetime as dt
import json
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import trio

from sentrio.cluster.operator.cli.display import Display, format_seconds
from sentrio.cluster.operator.deployment.errors import Failed, Refused
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.tool.backup.attempts import Unavailable, gather, retry
from sentrio.cluster.operator.tool.backup.manifest import (
    FILE_MODE,
    MANIFEST_NAME,
    SHARD_NAME,
    USERS_NAME,
    FileEntry,
    Manifest,
    ShardEntry,
)
from sentrio.cluster.operator.tool.backup.servers import Master, Servers
from sentrio.cluster.operator.tool.backup.snapshot import Snapshot
from sentrio.cluster.operator.tool.backup.users import collect_users, format_users
from sentrio.cluster.operator.tool.backup.write_pause import WritePause
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import parse_view
from sentrio.node.system.files import SYSTEM_FILES
from sentrio.node.system.replacement import replace_file

FOLDER_MODE: Final = 0o700
COOLDOWN_FACTOR: Final = 5
"""After a pause, writes continue at least this many times as long before the next one."""
# A server has one child at a time. These fields of INFO say what keeps it from forking another.
CHILDREN: Final = {
    "rdb_bgsave_in_progress": "writing another snapshot",
    "aof_rewrite_in_progress": "rewriting its append-only file",
}


@dataclass(frozen=True, slots=True)
class BackupRequest:
    """The options of `backup`. Times are in seconds."""

    folder: Path
    with_users: bool
    max_pause: float
    stall_timeout: float


async def back_up(pool: NodePool, request: BackupRequest, display: Display) -> dict[str, Any]:
    """Write a backup to a folder, which is created if needed. Return the JSON document.

    Raises Refused if the folder already has one, Failed and Unreachable. The folder then has no
    manifest.
    """
    folder = request.folder
    servers = await Servers.connect(pool)
    backup = _Backup(servers, request, display)
    _refuse_earlier_backup(folder)
    masters = await retry(backup.find_masters, request.stall_timeout, display)
    rows = [
        [master.name, master.slots.bit_count(), master.keys, SHARD_NAME.format(number)]
        for number, master in enumerate(masters, 1)
    ]
    display.table(["master", "slots#", "keys#", "file"], rows, f"Backup to {folder}")
    if masters[0].is_replica:
        display.warn(f"{masters[0].name} is a replica, and may lack its master's latest writes.")
    if display.dry_run:
        return {"folder": str(folder), "done": False}
    began = trio.current_time()
    with _claim(folder):
        manifest = await retry(backup.attempt, request.stall_timeout, display)
    seconds = trio.current_time() - began
    size = sum(shard.file.size for shard in manifest.shards)
    summary = f"Saved {size} bytes as of {manifest.created} in {format_seconds(seconds)}"
    if servers.is_cluster:
        summary += f". Writes were paused for {format_seconds(backup.paused_seconds)}."
    display.good(summary)
    return {
        "folder": str(folder),
        "done": True,
        "bytes": size,
        "seconds": round(seconds, 3),
        "paused_seconds": round(backup.paused_seconds, 3),
        "manifest": manifest.as_json(),
    }


def _refuse_earlier_backup(folder: Path) -> None:
    for path in (*folder.glob(MANIFEST_NAME), *folder.glob("*.rdb"), *folder.glob(USERS_NAME)):
        raise Refused(f"{folder} already has {path.name}. Choose a new folder for each backup.")


@contextmanager
def _claim(folder: Path) -> Iterator[None]:
    """Create the folder, keep other backups out of it, and report the errors of its files."""
    try:
        folder.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
        descriptor = SYSTEM_FILES.open(str(folder))
    except OSError as error:
        raise Failed(f"Cannot create {folder}: {error.strerror}") from None
    try:
        with suppress(OSError):  # Some network file systems cannot lock a folder.
            try:
                SYSTEM_FILES.lock(descriptor)
            except BlockingIOError:
                raise Refused(f"Another backup is writing to {folder}.") from None
        _refuse_earlier_backup(folder)
        yield
    except Unreachable:
        raise
    except OSError as error:
        raise Failed(f"Cannot write to {folder}: {error.strerror}") from None
    finally:
        SYSTEM_FILES.close(descriptor)


class _Backup:
    """The attempts at one backup. ``paused_seconds`` is the length of the last one's pause."""

    def __init__(self, servers: Servers, request: BackupRequest, display: Display) -> None:
        self.paused_seconds = 0.0
        self._servers = servers
        self._pool = servers.pool
        self._request = request
        self._display = display
        self._next_pause_at = trio.current_time()

    async def find_masters(self) -> list[Master]:
        """Return the masters that may have keys."""
        found = [each for each in await self._servers.find_masters() if each.slots | each.importing]
        if not found:
            raise Refused(f"The cluster of {self._pool.entry} has no slots, and so no data.")
        return found

    async def attempt(self) -> Manifest:
        """Take the whole backup, or leave no file of it."""
        await trio.sleep_until(self._next_pause_at)
        folder = self._request.folder
        masters = await self.find_masters()
        users = None
        if self._request.with_users:
            users = format_users(await collect_users(self._pool, masters, self._display))
        with ExitStack() as stack:
            snapshots = [
                stack.enter_context(
                    closing(Snapshot(self._pool, master, folder / SHARD_NAME.format(number)))
                )
                for number, master in enumerate(masters, 1)
            ]
            await gather(Snapshot.prepare, snapshots)
            if self._servers.is_cluster:
                await self._fork_together(snapshots)
            else:
                await self._fork_alone(snapshots[0])
            created = dt.datetime.now(dt.UTC).isoformat(timespec="seconds")
            shards = await gather(self._download, snapshots)
            for snapshot in snapshots:
                snapshot.publish()
        if users is not None:
            replace_file(str(folder / USERS_NAME), users, FILE_MODE)
        manifest = Manifest(created, shards, FileEntry.of(USERS_NAME, users) if users else None)
        SYSTEM_FILES.sync_folder(str(folder))  # The manifest must not reach the disk first.
        content = json.dumps(manifest.as_json(), indent=2) + "\n"
        replace_file(str(folder / MANIFEST_NAME), content.encode(), FILE_MODE)
        return manifest

    async def _fork_alone(self, snapshot: Snapshot) -> None:
        """Have a single server fork, which needs no pause."""
        async with self._pool.connected(snapshot.master.address) as connection:
            await connection.connect()
            await snapshot.fork()
            # Under synchronous replication, the reply to a read waits until all earlier writes are
            # committed. A master that has been replaced meanwhile refuses it.
            await connection.call("DBSIZE")

    async def _fork_together(self, snapshots: Sequence[Snapshot]) -> None:
        """Have all masters fork while writes are paused."""
        masters = [snapshot.master for snapshot in snapshots]

        async def fork() -> None:
            offsets = await gather(self._check_ready, masters)
            forked_at = await gather(Snapshot.fork, snapshots)
            for master, offset, forked in zip(masters, offsets, forked_at, strict=True):
                if forked < offset:
                    raise Unavailable(f"{master.name} has offered a snapshot from before the pause")
            await gather(self._check_slots, masters)

        await gather(self._check_ready, masters)  # A pause in vain would still hold up clients.
        pause = WritePause(self._pool, masters, self._request.max_pause)
        try:
            await pause.run(fork)
        finally:
            self.paused_seconds = pause.seconds
            self._next_pause_at = trio.current_time() + COOLDOWN_FACTOR * pause.seconds

    async def _check_ready(self, master: Master) -> int:
        """Raise Unavailable unless a master can fork at once. Return its replication offset."""
        assert master.member is not None
        await self._check_slots(master)
        if any(job.is_active for job in await self._pool.list_jobs(master.member)):
            raise Unavailable(f"{master.name} is moving slots")
        sections = [["INFO", "persistence"], ["INFO", "replication"]]
        persistence, replication = await self._pool.pipeline(master.address, sections)
        for field, activity in CHILDREN.items():
            if parse_info(persistence).get(field) == "1":
                raise Unavailable(f"{master.name} is {activity}")
        return int(parse_info(replication)["master_repl_offset"])

    async def _check_slots(self, master: Master) -> None:
        """Raise Unavailable unless a master's slots are still those that the manifest will list."""
        assert master.member is not None
        before = master.member.me
        now = parse_view(await self._pool.call(master.address, "CLUSTER", "NODES")).own
        if (now.slots, now.importing, now.migrating) != (
            before.slots,
            before.importing,
            before.migrating,
        ):
            raise Unavailable(f"The slots of {master.name} are changing")

    async def _download(self, snapshot: Snapshot) -> ShardEntry:
        master = snapshot.master
        file = await snapshot.download()
        self._display.say(f"{file.name}: {file.size} bytes from {master.name}")
        return ShardEntry(
            file, master.slots, master.importing, master.keys, str(master.address), master.product
        )
