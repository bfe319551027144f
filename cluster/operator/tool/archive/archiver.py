"""`backup --follow`: archives a cluster or a single server until it is stopped."""

from __future__ import annotations

import io
import math
import signal
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import IO, Any, Final, NamedTuple, TypeVar

import trio

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.deployment.errors import (
    EXPECTED_ERRORS,
    Refused,
    find_failure,
)
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.tool.archive.following import Follower
from sentrio.cluster.operator.tool.archive.marking import Marker, ShardPosition
from sentrio.cluster.operator.tool.archive.segments import (
    LOG_FOLDER,
    SNAPSHOT_FOLDER,
    Listing,
    Mark,
    ShardMark,
    Track,
    decode_index,
)
from sentrio.cluster.operator.tool.archive.spool import Spool, SpoolFull
from sentrio.cluster.operator.tool.archive.store import Store, StoreError, open_store
from sentrio.cluster.operator.tool.archive.times import format_time, read_clock
from sentrio.cluster.operator.tool.backup.attempts import Unavailable, gather
from sentrio.cluster.operator.tool.backup.servers import Master, Servers
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.protocol.slots import format_slots

T = TypeVar("T")

MARK_LEAD_MS: Final = 100
"""Marks are set this long before each whole second, which is the kind of time that people name."""
MAX_PENDING_MARKS: Final = 300  # that wait for their streams
RETRY_SECONDS: Final = 0.2
STORE_RETRY_SECONDS: Final = 1.0
SURVEY_INTERVAL_SECONDS: Final = 5.0
STOP_TIMEOUT_SECONDS: Final = 5.0  # for the last uploads
MAX_TRACK_SECONDS: Final = 6 * 3600
MIN_TRACK_BYTES: Final = 256 << 20
"""A longer stream is replaced by a new snapshot once it is twice as large as its own."""
MAX_PRUNE_INTERVAL_SECONDS: Final = 3600
WARNING_INTERVAL_SECONDS: Final = 60  # between two of the same kind
RESTART_SECONDS: Final = 10  # after the spool has failed, because a new start forks all masters


@dataclass(frozen=True, slots=True)
class FollowRequest:
    """The options of `backup --follow`. Times are in seconds."""

    location: str
    retention: float
    max_pause: float


class _Instant(NamedTuple):
    """The ``positions`` of ``masters`` at a time, and each master's ``newest`` usable follower."""

    time: int
    positions: list[ShardPosition]
    masters: list[Master]
    newest: dict[tuple[Address, str], Follower]


async def follow(pool: NodePool, request: FollowRequest, display: Display) -> dict[str, Any]:
    """Archive until SIGTERM or SIGINT, and return the JSON document.

    Raises Refused and Unreachable at the start. Later faults are shown, and outlasted.
    """
    store = open_store(request.location)
    servers = await Servers.connect(pool)
    if not servers.entry.is_sentrio:
        raise Refused(
            f"{pool.entry} runs {servers.entry.product}, which would take an archiver for a "
            "replica. Take backups without --follow."
        )
    if servers.entry.is_replica and not servers.is_cluster:
        raise Refused(f"{pool.entry} is a replica. Name its master.")
    archiver = Archiver(servers, store, request, display)
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(archiver.run)
            await anext(signals)
            nursery.cancel_scope.cancel()
    newest = format_time(archiver.archived) if archiver.archived else None
    display.say(f"Stopped. The archive ends at {newest}." if newest else "Stopped.")
    return {"archive": request.location, "newest": newest}


class Archiver:
    """Keeps an archive current. ``archived`` is the time of the newest stored mark, or 0."""

    def __init__(
        self, servers: Servers, store: Store, request: FollowRequest, display: Display
    ) -> None:
        self.archived = 0
        self._servers = servers
        self._pool = servers.pool
        self._store = store
        self._request = request
        self._display = display
        self._masters: list[Master] = []
        self._followers: list[Follower] = []  # oldest first
        self._needs_survey = trio.Event()
        self._is_current = False  # marks have been stored since the last warning
        self._warned_at: dict[str, float] = {}

    async def run(self) -> None:
        """Archive until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._survey)
            while True:
                try:
                    await self._archive()
                except Exception as raised:
                    error = find_failure(raised)
                    if not isinstance(error, SpoolFull | OSError):
                        raise
                    self._warn(
                        "spool",
                        f"Discarding what is not stored yet, so the archive will have a gap. The "
                        f"spool in {tempfile.gettempdir()} (TMPDIR) has failed: {error}",
                    )
                await trio.sleep(RESTART_SECONDS)

    async def _archive(self) -> None:
        uploads = trio.CancelScope(shield=True)  # They continue briefly after all else has ended.
        with closing(await self._insist(self._open_spool)) as spool:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._supervise, spool, nursery)
                nursery.start_soon(self._mark, spool)
                nursery.start_soon(self._upload, spool, uploads)
                try:
                    await self._prune()
                finally:
                    uploads.deadline = trio.current_time() + STOP_TIMEOUT_SECONDS

    # The store.

    async def _open_spool(self) -> Spool:
        """Return a spool that continues the archive's last segment, and its tracks if possible."""
        listing = await self._list()
        self.archived = max((each.last for each in listing.restorable), default=0)
        if not listing.segments:
            return Spool(1, [], [])
        newest = listing.segments[-1]
        content = io.BytesIO()
        await self._store.get(str(newest), content)
        try:
            index = decode_index(content.getvalue())
            listing.list_lineage(newest, index, newest.base)
        except ValueError as error:
            self._warn("damage", f"Taking new snapshots. {newest} cannot be continued: {error}")
            return Spool(newest.sequence + 1, [], [])
        tracks = [track for track in index.tracks if track.sha256 and track.name in listing.names]
        return Spool(newest.sequence + 1, [*index.ancestors, (newest.run, newest.sequence)], tracks)

    async def _list(self) -> Listing:
        segments = await self._store.list_names(LOG_FOLDER)
        return Listing(segments + await self._store.list_names(SNAPSHOT_FOLDER))

    async def _upload(self, spool: Spool, scope: trio.CancelScope) -> None:
        """Store segments. Once ``scope`` has a deadline, store the last marks and return."""
        due = trio.current_time()
        with scope:
            while True:
                await self._upload_waiting(spool)
                is_ending = scope.deadline < math.inf
                if spool.has_marks and (is_ending or trio.current_time() >= due):
                    due = trio.current_time() + self._store.upload_interval
                    spool.seal()
                elif is_ending:
                    return
                else:
                    await trio.sleep(RETRY_SECONDS)

    async def _upload_waiting(self, spool: Spool) -> None:
        while spool.waiting:
            name, file = spool.waiting[0]
            await self._put(str(name), file)
            spool.waiting.popleft().file.close()
            if name.last:
                self.archived = name.last
                if not self._is_current:
                    self._is_current = True
                    self._needs_survey.set()  # which tells the nodes
                    self._display.good(f"{self._store.location} has {format_time(name.last)}.")

    async def _put(self, name: str, file: IO[bytes]) -> None:
        await self._insist(partial(self._store.put, name, file))

    async def _insist(self, attempt: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                return await attempt()
            except StoreError as error:
                self._warn("store", str(error))
            await trio.sleep(STORE_RETRY_SECONDS)

    async def _prune(self) -> None:
        retention = self._request.retention
        while True:
            with self._tolerate("retention"):
                expired = (await self._list()).list_expired(read_clock() - round(retention * 1000))
                # Segments go first, so that the archive never offers a time without its snapshots.
                for folder in (LOG_FOLDER, SNAPSHOT_FOLDER):
                    await self._store.delete([name for name in expired if name.startswith(folder)])
            await trio.sleep(min(retention / 4, MAX_PRUNE_INTERVAL_SECONDS))

    # The servers.

    async def _survey(self) -> None:
        """Keep the list of masters current, and tell all nodes how old the archive is."""
        while True:
            self._needs_survey = trio.Event()
            with self._tolerate("servers"):
                self._masters = await self._servers.find_masters()
            with trio.move_on_after(STORE_RETRY_SECONDS):
                await gather(self._report, self._servers.reachable)
            await trio.sleep(RETRY_SECONDS)
            with trio.move_on_after(SURVEY_INTERVAL_SECONDS):
                await self._needs_survey.wait()

    async def _report(self, address: Address) -> None:
        age = max(0, read_clock() - self.archived) if self.archived else -1
        with suppress(Unreachable):
            await self._pool.pipeline(address, [["REPLCONF", "archive-age", age]])

    async def _supervise(self, spool: Spool, nursery: trio.Nursery) -> None:
        """Give each master a follower. One at a time gets a second one, for a new snapshot.

        Masters without slots are followed too, because they cannot fork while they import.
        """
        while True:
            masters = {_identify(master): master for master in self._masters}
            for follower in self._followers:
                if _identify(follower.master) not in masters:
                    follower.scope.cancel()
            # The track of a cancelled follower may be the one that a new master continues.
            if not any(follower.scope.cancel_called for follower in self._followers):
                followed = [_identify(follower.master) for follower in self._followers]
                for key in masters.keys() - followed:
                    self._start_follower(spool, nursery, masters[key], may_resume=True)
                due = [each.master for each in self._followers if self._is_due(each.track)]
                if due and len(self._followers) == len(masters):
                    self._start_follower(spool, nursery, due[0], may_resume=False)
            await trio.sleep(RETRY_SECONDS)

    def _is_due(self, track: Track | None) -> bool:
        """Return whether a track is so old or so long that a new one should replace it."""
        if track is None or not track.sha256:
            return False
        seconds = (read_clock() - track.began) / 1000
        is_long = track.end - track.start > max(MIN_TRACK_BYTES, 2 * track.size)
        return is_long or seconds > min(MAX_TRACK_SECONDS, self._request.retention / 2)

    def _start_follower(
        self, spool: Spool, nursery: trio.Nursery, master: Master, *, may_resume: bool
    ) -> None:
        follower = Follower(self._pool, master, spool, self._put)

        async def run() -> None:
            try:
                with self._tolerate(f"stream of {master.name}"):
                    await follower.run(lambda: self._list_unfollowed(spool) if may_resume else [])
                if follower.track is not None and not follower.track.sha256:
                    spool.end_track(follower.track)
                    await trio.sleep(
                        STORE_RETRY_SECONDS
                    )  # The next attempt forks the master again.
            finally:
                self._followers.remove(follower)

        self._followers.append(follower)
        nursery.start_soon(run)

    def _list_unfollowed(self, spool: Spool) -> list[Track]:
        followed = {each.track.name for each in self._followers if each.track is not None}
        return [track for track in spool.tracks if track.name not in followed]

    # Marks.

    async def _mark(self, spool: Spool) -> None:
        """Set marks on time, even while the streams lag behind a burst of writes."""
        marker = Marker(self._pool, self._request.max_pause)
        sender, receiver = trio.open_memory_channel[_Instant](MAX_PENDING_MARKS)

        async def add_marks() -> None:
            async for instant in receiver:
                with self._tolerate("marks"):
                    await self._add_mark(spool, instant)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(add_marks)
            while True:
                delay = RETRY_SECONDS
                with self._tolerate("marks"):
                    if instant := await self._read_instant(marker):
                        await sender.send(instant)
                        delay = (1000 - (read_clock() + MARK_LEAD_MS) % 1000) / 1000
                await trio.sleep_until(max(trio.current_time() + delay, marker.next_pause_at))

    async def _read_instant(self, marker: Marker) -> _Instant | None:
        """Return the present instant, or None if a master with keys has no usable track yet."""
        newest = {_identify(each.master): each for each in self._followers if each.usable_track}
        masters = [master for master in self._masters if master.slots | master.importing]
        if not masters or any(_identify(master) not in newest for master in masters):
            return None
        return _Instant(*await marker.read(masters), masters, newest)

    async def _add_mark(self, spool: Spool, instant: _Instant) -> None:
        """Add a mark when the streams have reached it, and end the tracks that it replaces."""
        time, positions, masters, newest = instant
        shards = []
        for master, position in zip(masters, positions, strict=True):
            follower = newest[_identify(master)]
            track = follower.usable_track
            if track is None or track.history != position.history:
                raise Unavailable(f"{master.name} has begun a new history")
            await follower.wait_for(position.offset)
            slots, importing = format_slots(position.slots), format_slots(position.importing)
            shards.append(ShardMark(track.name, position.offset, slots, importing))
        # Once a follower has ended, its successor may have cut the end off its track.
        if not all(newest[_identify(master)].usable_track for master in masters):
            return
        spool.add_mark(Mark(time, shards))
        for follower in self._followers:
            successor = newest.get(_identify(follower.master), follower)
            if successor in self._followers[self._followers.index(follower) + 1 :]:
                follower.scope.cancel()
        for track in self._list_unfollowed(spool):
            spool.end_track(track)

    # Faults.

    @contextmanager
    def _tolerate(self, kind: str) -> Iterator[None]:
        """Show the faults of servers and of the store, instead of raising them."""
        try:
            yield
        except Exception as raised:
            error = find_failure(raised)
            if isinstance(error, SpoolFull) or not isinstance(
                error, (*EXPECTED_ERRORS, ErrorReply)
            ):
                raise
            self._needs_survey.set()
            text = f"{error.origin}: {error.text}" if isinstance(error, ErrorReply) else str(error)
            self._warn(kind, text)

    def _warn(self, kind: str, text: str) -> None:
        now = trio.current_time()
        if now - self._warned_at.get(kind, -math.inf) >= WARNING_INTERVAL_SECONDS:
            self._warned_at[kind] = now
            self._is_current = False
            self._display.warn(f"{format_time(read_clock())} {text}")


def _identify(master: Master) -> tuple[Address, str]:
    return master.address, master.node_id
