"""`backup`: saves all shards as of one instant, with the users and a manifest."""

from __future__ import annotations

import datetime as dt
import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from sentrio.cluster.operator.backup import (
    DEFAULT_MAX_PAUSE_SECONDS,
    DEFAULT_STALL_TIMEOUT_SECONDS,
)
from sentrio.cluster.operator.backup.attempts import Retrier, gather, is_transient
from sentrio.cluster.operator.backup.bundled import is_bundled
from sentrio.cluster.operator.backup.instant import Snapshotter
from sentrio.cluster.operator.backup.manifest import (
    MANIFEST_NAME,
    SHARD_NAME,
    USERS_NAME,
    FileEntry,
    Manifest,
    ManifestEntry,
)
from sentrio.cluster.operator.backup.servers import Servers
from sentrio.cluster.operator.backup.snapshot import Snapshot
from sentrio.cluster.operator.backup.users import collect_users, format_users
from sentrio.cluster.operator.backup.verification import Contents, RdbFile
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.colocation import suspend_colocation
from sentrio.cluster.operator.model.deadline import report_progress
from sentrio.cluster.operator.model.errors import Failed, Refused, find_failure
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.progress import format_seconds
from sentrio.node.disk.files import SYSTEM_FILES, FileWriter
from sentrio.node.disk.replacement import replace_file

SYNC_INTERVAL_BYTES: Final = 8 << 20
PARTIAL_SUFFIX: Final = ".part"


@dataclass(frozen=True, slots=True)
class BackupRequest:
    """The options of `backup`. Times are in seconds.

    With ``allow_unsupported``, it is no failure if Sentrio could restore only a part of the backup.
    """

    folder: Path
    with_users: bool = True
    max_pause: float = DEFAULT_MAX_PAUSE_SECONDS
    stall_timeout: float = DEFAULT_STALL_TIMEOUT_SECONDS
    allow_unsupported: bool = False


async def back_up(pool: NodePool, request: BackupRequest, display: Display) -> dict[str, Any]:
    """Write a backup to a folder, which is created if needed. Return the result for `--json`.

    Raises Refused if the folder already contains a backup. Can also raise Failed and Unreachable,
    in which case no file of the backup remains, unless its only fault is data that Sentrio lacks.
    """
    folder = request.folder
    servers = await Servers.connect(pool)
    snapshotter = Snapshotter(servers, request.max_pause)
    _refuse_earlier_backup(folder)
    retry = Retrier(request.stall_timeout, display.wait, [pool])
    masters = await retry(snapshotter.find_masters)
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
        attempt = partial(_attempt, pool, snapshotter, request, display)
        async with suspend_colocation(pool):
            manifest, omissions = await retry(attempt)
    if omissions and not request.allow_unsupported:
        raise Failed(
            f"The backup in {folder} is complete, but Sentrio cannot restore "
            f"{'; '.join(omissions)}. To accept such a backup, pass --allow-unsupported."
        )
    for line in omissions:
        display.warn(f"Sentrio cannot restore {line}.")
    seconds = trio.current_time() - began
    size = sum(shard.file.size for shard in manifest.shards)
    summary = f"Saved {size} bytes as of {manifest.created} in {format_seconds(seconds)}"
    if servers.is_cluster:
        summary += f". Writes were paused for {format_seconds(snapshotter.paused_seconds)}."
    display.good(summary)
    return {
        "folder": str(folder),
        "done": True,
        "bytes": size,
        "seconds": round(seconds, 3),
        "paused_seconds": round(snapshotter.paused_seconds, 3),
        "manifest": manifest.as_json(),
        "unsupported": omissions,
    }


def _refuse_earlier_backup(folder: Path) -> None:
    for path in (*folder.glob(MANIFEST_NAME), *folder.glob("*.rdb"), *folder.glob(USERS_NAME)):
        raise Refused(f"{folder} already has {path.name}. Choose a new folder for each backup.")


@contextmanager
def _claim(folder: Path) -> Iterator[None]:
    """Create the folder and lock it against other backups. Turn file errors into Failed."""
    try:
        SYSTEM_FILES.make_folder(folder)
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


async def _attempt(
    pool: NodePool, snapshotter: Snapshotter, request: BackupRequest, display: Display
) -> tuple[Manifest, list[str]]:
    """Make one attempt at the whole backup. If the attempt fails, remove all of its files.

    Return the manifest, and what Sentrio could not restore.
    """
    folder = request.folder
    masters = await snapshotter.find_masters()
    users = None
    if request.with_users:
        users = format_users(await collect_users(pool, masters, display))
    paths = [folder / SHARD_NAME.format(number + 1) for number in range(len(masters))]
    try:
        async with snapshotter.fork(masters) as snapshots:
            created = dt.datetime.now(dt.UTC).isoformat(timespec="seconds")
            with _forbid_retry(created):
                async with report_progress(pool):
                    pairs = zip(snapshots, paths, strict=True)
                    shards = await gather(lambda pair: _download(*pair, display), pairs)
        omissions = await _verify(folder, shards, masters[0].is_sentrio, display)
        for path in paths:
            SYSTEM_FILES.rename(f"{path}{PARTIAL_SUFFIX}", str(path))
        if users is not None:
            replace_file(str(folder / USERS_NAME), users)
        origin = frozenset(
            name for each in snapshots for name in (each.history, *each.master.identities)
        )
        user_file = FileEntry.of(USERS_NAME, users) if users else None
        manifest = Manifest(created, shards, user_file, origin)
        # The other files must reach the disk before the manifest does.
        SYSTEM_FILES.sync_folder(str(folder))
        content = json.dumps(manifest.as_json(), indent=2) + "\n"
        replace_file(str(folder / MANIFEST_NAME), content.encode())
    except BaseException:
        # Remove the manifest first, so that it never lists a missing file.
        partial_paths = [f"{path}{PARTIAL_SUFFIX}" for path in paths]
        for written in (folder / MANIFEST_NAME, folder / USERS_NAME, *paths, *partial_paths):
            with suppress(OSError):
                SYSTEM_FILES.remove(str(written))
        raise
    return manifest, omissions


@contextmanager
def _forbid_retry(created: str) -> Iterator[None]:
    """Turn transient errors into Failed, once the backup's instant is fixed.

    Another attempt would save a later instant. What has interrupted this one may have deleted the
    data, as a FLUSHALL does on Redis, or the restart of a server without files.
    """
    try:
        yield
    except Exception as raised:
        if not is_transient(error := find_failure(raised)):
            raise
        raise Failed(
            f"The backup of {created} was interrupted ({error}), and nothing is saved. Check that "
            "the servers still have their data, and run the command again."
        ) from None


async def _verify(
    folder: Path, shards: list[ManifestEntry], is_sentrio: bool, display: Display
) -> list[str]:
    """Read the downloads as a restore would, and return what Sentrio could not restore.

    A source that runs Sentrio has shown that modules for all of its types exist. Raises Failed.
    """
    files = [RdbFile(folder / f"{each.file.name}{PARTIAL_SUFFIX}", each, None) for each in shards]
    try:
        with display.progress("Verifying", 0, sum(shard.keys for shard in shards)) as meter:
            for file in files:
                await file.verify(meter)
                examples = {} if is_sentrio else file.inventory.module_examples
                await file.skip_types({n for n in examples if not is_bundled(examples[n].value)})
    except Refused as error:
        raise Failed(f"The backup could not be restored, so nothing is saved. {error}") from None
    return Contents(None, files).omissions


async def _download(snapshot: Snapshot, path: Path, display: Display) -> ManifestEntry:
    """Write a snapshot to disk under a temporary name, and return its entry for the manifest."""
    master = snapshot.master
    sink = FileWriter(SYSTEM_FILES, f"{path}{PARTIAL_SUFFIX}", SYNC_INTERVAL_BYTES)
    digest = hashlib.sha256()
    try:
        with display.activity(f"Saving {path.name}") as report:
            while data := await snapshot.read():
                digest.update(data)
                await trio.to_thread.run_sync(sink.write, data)
                report(f"{sink.size} bytes")
            await trio.to_thread.run_sync(sink.finish)
    finally:
        sink.abandon()
    file = FileEntry(path.name, sink.size, digest.hexdigest())
    display.say(f"{file.name}: {file.size} bytes from {master.name}")
    return ManifestEntry(
        file,
        master.slots,
        master.importing,
        master.keys,
        str(master.address),
        master.product,
        master.memory_limit,
    )
