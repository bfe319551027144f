"""`backup --follow`: archives a managed cluster or a single server until it is stopped."""

from __future__ import annotations

import io
import math
import signal
import tempfile
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import IO, Any, Final, NamedTuple

import trio

from sentrio.cluster.operator.archive.clock import MajorityClock
from sentrio.cluster.operator.archive.following import Follower, get_group_id
from sentrio.cluster.operator.archive.inventory import SegmentInventory, is_expired
from sentrio.cluster.operator.archive.location import open_store
from sentrio.cluster.operator.archive.positions import PositionReader, ShardPosition
from sentrio.cluster.operator.archive.readback import verify_chains, verify_upload
from sentrio.cluster.operator.archive.segments import (
    LOG_FOLDER,
    POINT_INTERVAL_MS,
    SNAPSHOT_FOLDER,
    BackupChain,
    RestorePoint,
    SegmentIndex,
    SegmentListing,
    SegmentName,
    ShardPoint,
    decode_index,
)
from sentrio.cluster.operator.archive.spool import Spool, SpoolFull
from sentrio.cluster.operator.archive.store import DamagedObject, Store
from sentrio.cluster.operator.archive.times import format_time, read_clock
from sentrio.cluster.operator.backup.attempts import Retrier, Unavailable, gather
from sentrio.cluster.operator.backup.servers import Servers, ShardMaster
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.clocks import CLOCK_REMEDY, ClockSample, sample_clock
from sentrio.cluster.operator.model.errors import (
    EXPECTED_ERRORS,
    Failed,
    Refused,
    find_failure,
)
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.retries import Backoff
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import parse_info
from sentrio.node.protocol.folder_format import NewerFormat
from sentrio.node.protocol.slots import format_slots

POINT_LEAD_MS: Final = POINT_INTERVAL_MS // 10
"""How long before each whole second a restore point is set. People usually restore to a
whole second, and a restore uses the last restore point before that time.
"""
MAX_PENDING_POINTS: Final = 300  # how many restore points may wait for the streams to catch up
RETRY_SECONDS: Final = 0.2
REPORT_TIMEOUT_SECONDS: Final = 1.0
SURVEY_INTERVAL_SECONDS: Final = 5.0
STOP_TIMEOUT_SECONDS: Final = 5.0  # how long the last uploads may take when the archiver stops
MAX_CHAIN_SECONDS: Final = 6 * 3600
MIN_CHAIN_BYTES: Final = 256 << 20
"""A shard gets a new snapshot once the replication stream since its last snapshot exceeds both this
size and twice the size of that snapshot.
"""
MAX_PRUNE_INTERVAL_SECONDS: Final = 3600
WARNING_INTERVAL_SECONDS: Final = 60  # the minimum time between two warnings of the same kind
RESTART_DELAYS: Final = (10, 600)
"""The first and the longest delay before the archiver starts over, in seconds. Even the first is
long, because starting over may cost every master a new snapshot.
"""
COSTLY_DELAYS: Final = (1, 600)  # for work that takes or transfers a whole snapshot
STORE_DELAYS: Final = (1, 1)
REPORTED_KINDS: Final = ("store", "readback", "inherited", "retention", "archive", "spool")
"""The kinds of warning that the nodes show as `archive_error`. The others are about the servers."""


class CannotContinue(Failed):
    """The collected data cannot be added to the archive, so the archiver has to start over."""


@dataclass(frozen=True, slots=True)
class FollowRequest:
    """The options of `backup --follow`. Times are in seconds."""

    location: str
    retention: float
    max_pause: float


class _Instant(NamedTuple):
    """A pending restore point: the replication ``positions`` of ``masters`` at ``time``.

    ``newest`` maps each master to its newest :class:`Follower` that has stored a snapshot and is
    receiving the stream. ``read_at`` is the same instant by the monotonic clock.
    """

    time: int
    positions: list[ShardPosition]
    masters: list[ShardMaster]
    newest: dict[tuple[Address, str], Follower]
    read_at: float


async def follow(pool: NodePool, request: FollowRequest, display: Display) -> dict[str, Any]:
    """Archive until SIGTERM or SIGINT, and return the JSON document.

    Raises Refused and Unreachable at the start. Later errors are shown as warnings, and the
    archiver keeps running.
    """
    store = open_store(request.location)
    servers = await Servers.connect(pool)
    if not servers.entry.is_sentrio:
        raise Refused(
            f"{pool.entry} runs {servers.entry.product}, which would take an archiver for a "
            "replica. Take backups without --follow."
        )
    if servers.is_cluster and not servers.entry.is_managed:
        raise Refused(
            f"{pool.entry} belongs to a plain cluster, and the archive needs a managed one. Take "
            "backups without --follow, or move the data to a managed cluster with "
            "`sentrio migrate`."
        )
    if servers.entry.is_replica and not servers.is_cluster:
        raise Refused(f"{pool.entry} is a replica. Name its master.")
    archiver = Archiver(servers, store, request, display)
    with display.idle(), trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(archiver.run)
            await anext(signals)
            nursery.cancel_scope.cancel()
    newest = format_time(archiver.archived) if archiver.archived else None
    display.say(f"Stopped. The archive ends at {newest}." if newest else "Stopped.")
    return {"archive": request.location, "newest": newest}


class Archiver:
    """Keeps an archive current.

    ``archived`` is the time of the newest restore point that was stored and read back, or 0.
    """

    def __init__(
        self, servers: Servers, store: Store, request: FollowRequest, display: Display
    ) -> None:
        self.archived = 0
        self._archived_at = 0.0  # the same instant by the monotonic clock
        # Both times of each restore point that has not been uploaded yet, oldest first.
        self._unstored: deque[tuple[int, float]] = deque()
        self._is_verified = False  # whether the objects of earlier runs have been read back
        self._may_resume = True  # false if some of those objects are damaged
        self._clock = MajorityClock()
        self._servers = servers
        self._pool = servers.pool
        self._store = store
        self._request = request
        self._display = display
        self._masters: list[ShardMaster] = []
        self._nodes: list[str] = []  # the IDs of the deployment that ``_masters`` belong to
        self._followers: list[Follower] = []  # oldest first
        self._turn = trio.Lock()
        # The backoff after failed snapshots, by master and by the `may_resume` argument of
        # `_start_follower`. So if a snapshot fails that only replaces an older one, a master that
        # has no :class:`Follower` at all still gets one without delay.
        self._backoffs: dict[tuple[tuple[Address, str], bool], Backoff] = defaultdict(
            lambda: Backoff(math.inf, delays=COSTLY_DELAYS)
        )
        self._needs_survey = trio.Event()
        self._is_current = False  # whether a restore point was stored since the last warning
        self._warned_at: dict[str, float] = {}
        self._errors: dict[str, str] = {}  # the warnings of REPORTED_KINDS that still apply
        self._retry = Retrier(math.inf, partial(self._warn, "store"), delays=STORE_DELAYS)
        store.on_wait.append(partial(self._warn, "store"))

    async def run(self) -> None:
        """Archive until cancelled."""
        backoff = Backoff(math.inf, delays=RESTART_DELAYS)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._survey)
            while True:
                try:
                    await self._archive()
                except Exception as raised:
                    error = find_failure(raised)
                    if isinstance(error, CannotContinue):
                        self.archived, self._is_current = 0, False
                        self._needs_survey.set()
                        self._warn("archive", str(error))
                    elif isinstance(error, SpoolFull | OSError):
                        self._warn(
                            "spool",
                            "Discarding what is not stored yet, so the archive will have a gap. "
                            f"The spool in {tempfile.gettempdir()} (TMPDIR) has failed: {error}",
                        )
                    else:
                        raise
                await backoff.wait()

    async def _archive(self) -> None:
        while not self._masters:  # noqa: ASYNC110
            await trio.sleep(RETRY_SECONDS)
        # Shield the uploads, so that they continue briefly after the other tasks are cancelled.
        uploads = trio.CancelScope(shield=True)
        with closing(await self._retry(self._open_spool)) as spool:
            spool.nodes = self._nodes
            self._unstored.clear()
            inherited = list(spool.chains)
            self._is_verified = not inherited
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._supervise, spool, nursery)
                nursery.start_soon(self._set_restore_points, spool)
                nursery.start_soon(self._upload, spool, uploads)
                try:
                    if inherited:
                        await self._verify_inherited(spool, inherited)
                    await self._prune(spool)
                finally:
                    uploads.deadline = trio.current_time() + STOP_TIMEOUT_SECONDS

    # Reading and writing the store.

    async def _open_spool(self) -> Spool:
        """Return a :class:`Spool` that continues after the archive's last segment.

        If possible, the spool also resumes the replication streams (:class:`BackupChain`) in that
        segment, so that no new snapshots are needed.
        """
        inventory, snapshots = await self._list()
        newest = max(inventory.ends.values(), default=None)
        if newest is None:
            return Spool(1, [], [])
        try:
            index = await self._read_own_index(newest)
            lineage = [*index.ancestors, (newest.run, newest.sequence)]
            if missing := inventory.find_missing(newest.base, lineage):
                raise ValueError(f"{missing} is missing")
            if not self._may_resume:
                raise ValueError("an object that it needs cannot be read")
        except NewerFormat as error:
            raise CannotContinue(f"Not archiving: {error}") from None
        except ValueError as error:
            self._warn("damage", f"Taking new snapshots. {newest} cannot be continued: {error}")
            return Spool(newest.sequence + 1, [], [])
        chains = [chain for chain in index.chains if chain.sha256 and chain.name in snapshots]
        return Spool(newest.sequence + 1, lineage, chains)

    async def _read_own_index(self, newest: SegmentName) -> SegmentIndex:
        """Return the index of the last segment, once it is clear whose archive this is.

        Raises CannotContinue for the archive of other servers, NewerFormat, and ValueError if the
        segment is damaged.
        """
        try:
            return await self._read_index(newest)
        except ValueError:
            # The newest intact segment still says which deployment the archive belongs to.
            listing = await self._store.scan(LOG_FOLDER, SegmentListing)
            for segment in reversed(listing.segments):
                with suppress(ValueError, DamagedObject):
                    await self._read_index(segment)
                    break
            raise

    async def _read_index(self, segment: SegmentName) -> SegmentIndex:
        content = io.BytesIO()
        await self._store.get(str(segment), content)
        index = decode_index(content.getvalue(), self._store.location)
        # If a segment names no servers, only the histories of its chains show whose it is.
        histories = {chain.history for chain in index.chains}
        if index.nodes or histories.isdisjoint(self._servers.ids):
            self._check_identity(index.nodes)
        return index

    async def _verify_inherited(self, spool: Spool, chains: list[BackupChain]) -> None:
        """Read back what earlier runs have stored of ``chains``. Raises CannotContinue.

        An object that the store does not deliver may be intact, so it is asked for again until its
        chain has been renewed. The archive grows meanwhile.
        """

        async def attempt() -> None:
            try:
                if needed := [chain for chain in chains if chain in spool.chains]:
                    await verify_chains(self._store, needed, spool.first_sequence)
            except* DamagedObject as errors:
                self._may_resume = False
                raise CannotContinue(f"Starting again. {find_failure(errors)}") from None

        await Retrier(math.inf, partial(self._warn, "inherited"), delays=COSTLY_DELAYS)(attempt)
        self._is_verified = True

    def _check_identity(self, nodes: list[str]) -> None:
        """Raise CannotContinue if the archive's IDs, ``nodes``, belong to other servers."""
        if set(nodes).isdisjoint(self._nodes):
            raise CannotContinue(
                f"Not archiving: {self._store.location} is the archive of other servers. It can "
                "still be restored. Give these servers another destination, or move it away."
            )

    async def _list(self) -> tuple[SegmentInventory, set[str]]:
        """Return a summary of the log segments in the store, and the names of its snapshots."""
        inventory = await self._store.scan(LOG_FOLDER, SegmentInventory)
        return inventory, await self._store.scan(SNAPSHOT_FOLDER, set)

    async def _upload(self, spool: Spool, scope: trio.CancelScope) -> None:
        """Keep uploading the spool's log segments.

        Once ``scope`` has a deadline, the archiver is stopping. Then upload the rest and return.
        """
        due = trio.current_time()
        with scope:
            while True:
                await self._upload_waiting(spool)
                is_ending = scope.deadline < math.inf
                if spool.has_restore_points and (is_ending or trio.current_time() >= due):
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
            if name.sequence == 1:
                # A restore also needs the listing, which a new store has not shown to work yet.
                await self._retry(partial(self._audit, spool))
            if name.last:
                self._note_stored(name.last)

    def _note_stored(self, time: int) -> None:
        while self._unstored[0][0] != time:
            self._unstored.popleft()
        if self._is_verified:
            self.archived, self._archived_at = self._unstored[0]
            self._may_resume = True
            self._clear_errors(*(kind for kind in REPORTED_KINDS if kind != "retention"))
            if not self._is_current:
                self._is_current = True
                self._needs_survey.set()  # `_survey` reports the archive's age to the nodes
                self._display.good(f"{self._store.location} has {format_time(time)}.")

    async def _put(self, name: str, file: IO[bytes]) -> None:
        """Store a file again and again, until it can be read back."""

        async def attempt() -> None:
            await self._retry(partial(self._store.put, name, file))
            await verify_upload(self._store, name, file)

        def warn(reason: str) -> None:
            self._warn("readback", f"{reason}. Nothing is archived until it can be read back.")

        await Retrier(math.inf, warn, delays=COSTLY_DELAYS)(attempt)

    async def _prune(self, spool: Spool) -> None:
        """Periodically delete expired objects, and check that no object still in use is missing."""
        retention = self._request.retention
        pruned = 0
        # Earlier runs of the archiver may have written segments up to this sequence number,
        # inclusive: the last upload of a killed run may have the same number as this run's first
        # upload. A higher number from another run means that a second archiver is writing.
        foreign = spool.first_sequence

        async def attempt() -> None:
            nonlocal foreign, pruned
            inventory = await self._audit(spool)
            ends = [end.sequence for run, end in inventory.ends.items() if run != spool.run]
            if max(ends, default=0) > foreign:
                foreign = max(ends)
                self._warn(
                    "rival",
                    f"Another archiver has written to {self._store.location}. Stop it, or give it "
                    "a destination of its own.",
                )
            floor = inventory.find_floor(round(retention * 1000))
            if floor != pruned:
                # Delete segments first, so that no time appears restorable without its snapshots.
                for folder in (LOG_FOLDER, SNAPSHOT_FOLDER):
                    await self._store.delete(folder, partial(is_expired, floor))
                pruned = floor

        while True:
            await Retrier(math.inf, partial(self._warn, "retention"), delays=COSTLY_DELAYS)(attempt)
            self._clear_errors("retention")
            await trio.sleep(min(retention / 4, MAX_PRUNE_INTERVAL_SECONDS))

    async def _audit(self, spool: Spool) -> SegmentInventory:
        """Return a summary of the segments in the store.

        Raises CannotContinue if the snapshot or a segment of a current :class:`BackupChain` is
        missing.
        """
        # Note what to expect before listing, since a listing may miss objects that are stored after
        # it has begun.
        chains, lineage = [chain for chain in spool.chains if chain.sha256], spool.stored_lineage
        inventory, snapshots = await self._list()
        for chain in chains:
            is_stored = chain.name in snapshots
            missing = inventory.find_missing(chain.sequence, lineage) if is_stored else chain.name
            if missing:
                raise CannotContinue(
                    f"Starting again, because {missing} has disappeared from "
                    f"{self._store.location}. The times that need it cannot be restored. Let "
                    "nothing but the archiver delete objects there."
                )
        return inventory

    # Following the masters.

    async def _survey(self) -> None:
        """Keep the list of masters current, and tell all nodes how old the archive is."""
        while True:
            self._needs_survey = trio.Event()
            with self._tolerate("servers"):
                masters = await self._servers.find_masters()
                await self._compare_clocks()
                # A node that has lost its files is briefly a cluster of its own, without slots.
                if any(master.slots for master in masters):
                    self._masters = masters
                    is_cluster = self._servers.is_cluster
                    self._nodes = (
                        sorted(self._servers.ids) if is_cluster else [get_group_id(masters[0].info)]
                    )
                elif not self._masters:
                    raise Unavailable(f"The cluster of {self._pool.entry} has no slots yet")
            with trio.move_on_after(REPORT_TIMEOUT_SECONDS):
                await gather(self._report, self._list_covered())
            await trio.sleep(RETRY_SECONDS)
            with trio.move_on_after(SURVEY_INTERVAL_SECONDS):
                await self._needs_survey.wait()

    def _adopt_masters(self, spool: Spool) -> list[ShardMaster]:
        """Return the masters, and record their deployment's IDs in the spool.

        Raises CannotContinue if the archive belongs to another deployment.
        """
        self._check_identity(spool.nodes)
        spool.nodes = self._nodes
        return self._masters

    async def _compare_clocks(self) -> None:
        samples: list[ClockSample] = []

        async def ask(address: Address) -> None:
            with suppress(Unreachable, ErrorReply):
                asked_at = trio.current_time()
                info = parse_info(await self._pool.call(address, "INFO", "server"))
                if sample := sample_clock(info, asked_at, trio.current_time() - asked_at):
                    samples.append(sample)

        with trio.move_on_after(REPORT_TIMEOUT_SECONDS):
            await gather(ask, self._servers.reachable)
        self._clock.update(samples)
        if skew := abs(self._clock.skew_ms) // 1000:
            self._warn("clock", f"This host's clock is {skew} s off the nodes'. {CLOCK_REMEDY}")

    def _list_covered(self) -> list[Address]:
        """Return all nodes, except for masters without slots whose snapshot is not stored yet.

        The tools give such a master no slots until it gets a report (`resharding/archived.py`).
        """
        followed = {each.master.address for each in self._followers if each.usable_chain}
        missing = {each.address for each in self._masters if not each.slots} - followed
        return [address for address in self._servers.reachable if address not in missing]

    async def _report(self, address: Address) -> None:
        age = round(1000 * (trio.current_time() - self._archived_at)) if self.archived else -1
        request = ("REPLCONF", "archive-age", age, "archiver-skew", self._clock.skew_ms)
        error = ["", *self._errors.values()][-1]
        with suppress(Unreachable):
            await self._pool.pipeline(address, [request, ("REPLCONF", "archive-error", error)])

    async def _supervise(self, spool: Spool, nursery: trio.Nursery) -> None:
        """Keep one :class:`Follower` running for each master, and renew old chains one at a time.

        To renew a chain, a second follower takes a new snapshot of the master. Masters without
        slots are followed too, because a master cannot begin a snapshot once it is importing
        slots.
        """
        usable: list[Follower] = []
        while True:
            if usable != (usable := [each for each in self._followers if each.usable_chain]):
                self._needs_survey.set()
            masters = {_identify(master): master for master in self._adopt_masters(spool)}
            for follower in self._followers:
                if _identify(follower.master) not in masters:
                    follower.scope.cancel()
            # Start no follower until the cancelled ones have ended, since a new master may have to
            # continue one of their chains.
            if not any(follower.scope.cancel_called for follower in self._followers):
                followed = [_identify(follower.master) for follower in self._followers]
                for key in masters.keys() - followed:
                    self._start_follower(spool, nursery, masters[key], may_resume=True)
                for each in [each for each in self._followers if self._is_due(each.chain)]:
                    if len(self._followers) == len(masters) == len(set(followed)):
                        self._start_follower(spool, nursery, each.master, may_resume=False)
            await trio.sleep(RETRY_SECONDS)

    def _is_due(self, chain: BackupChain | None) -> bool:
        """Return whether a :class:`BackupChain` is old or long enough to need a new snapshot."""
        if chain is None or not chain.sha256:
            return False
        # A snapshot from the future is renewed too, or a wrong clock could keep it forever.
        seconds = abs(read_clock() - chain.began) / 1000
        is_long = chain.end - chain.start > max(MIN_CHAIN_BYTES, 2 * chain.size)
        return is_long or seconds > min(MAX_CHAIN_SECONDS, self._request.retention / 2)

    def _start_follower(
        self, spool: Spool, nursery: trio.Nursery, master: ShardMaster, *, may_resume: bool
    ) -> None:
        """Start copying ``master`` to the archive, unless in backoff after a failed snapshot."""
        backoff = self._backoffs[_identify(master), may_resume]
        if trio.current_time() < backoff.until:
            return
        # Followers share a lock, so that they take snapshots one at a time. A follower that only
        # replaces an older snapshot gets its own lock. If it held the shared lock, it could delay a
        # shard that has no snapshot at all, and so prolong a gap in the archive.
        turn = self._turn if may_resume else trio.Lock()
        follower = Follower(self._pool, master, spool, self._put, turn)

        async def run() -> None:
            try:
                with self._tolerate(f"stream of {master.name}"):
                    await follower.run(lambda: self._list_unfollowed(spool) if may_resume else [])
                if follower.lacks_snapshot:
                    # Back off, because each attempt costs the master a snapshot.
                    backoff.note_failure(trio.current_time())
                    if follower.chain is not None:
                        spool.end_chain(follower.chain)
            finally:
                self._followers.remove(follower)

        self._followers.append(follower)
        nursery.start_soon(run)

    def _list_unfollowed(self, spool: Spool) -> list[BackupChain]:
        followed = {each.chain.name for each in self._followers if each.chain is not None}
        return [chain for chain in spool.chains if chain.name not in followed]

    # Setting restore points.

    async def _set_restore_points(self, spool: Spool) -> None:
        """Set a restore point every second, even while the replication streams lag."""
        reader = PositionReader(self._pool, self._request.max_pause, self._clock.read)
        sender, receiver = trio.open_memory_channel[_Instant](MAX_PENDING_POINTS)

        async def add_restore_points() -> None:
            async for instant in receiver:
                with self._tolerate("restore points"):
                    await self._add_restore_point(spool, instant)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(add_restore_points)
            while True:
                delay = RETRY_SECONDS
                with self._tolerate("restore points"):
                    if instant := await self._read_instant(spool, reader):
                        await sender.send(instant)
                        elapsed = (self._clock.read() + POINT_LEAD_MS) % POINT_INTERVAL_MS
                        delay = (POINT_INTERVAL_MS - elapsed) / 1000
                await trio.sleep(delay)

    async def _read_instant(self, spool: Spool, reader: PositionReader) -> _Instant | None:
        """Read the masters' current replication offsets and slots for a restore point.

        Return None if a master that owns or imports slots has no :attr:`Follower.usable_chain` yet.
        """
        newest = {_identify(each.master): each for each in self._followers if each.usable_chain}
        masters = [each for each in self._adopt_masters(spool) if each.slots | each.importing]
        if any(_identify(master) not in newest for master in masters):
            return None
        return _Instant(*await reader.read(masters), masters, newest, trio.current_time())

    async def _add_restore_point(self, spool: Spool, instant: _Instant) -> None:
        """Add a restore point once the replication streams have reached its offsets.

        Then stop each :class:`Follower` whose master has a newer one, and end each
        :class:`BackupChain` that no longer has a follower.
        """
        time, positions, masters, newest, read_at = instant
        shards = []
        for master, position in zip(masters, positions, strict=True):
            follower = newest[_identify(master)]
            chain = follower.usable_chain
            if chain is None or chain.history != position.history:
                raise Unavailable(f"{master.name} has begun a new history")
            await follower.wait_for(position.offset)
            slots, importing = format_slots(position.slots), format_slots(position.importing)
            shards.append(
                ShardPoint(chain.name, position.offset, slots, importing, position.memory_limit)
            )
        # Drop the restore point if a master's :class:`Follower` has ended meanwhile. The next
        # follower may have resumed the stream at an earlier offset, and so replaced the data that
        # the restore point refers to.
        if not all(newest[_identify(master)].usable_chain for master in masters):
            return
        self._unstored.append((time, read_at))
        spool.add_restore_point(RestorePoint(time, shards))
        for follower in self._followers:
            successor = newest.get(_identify(follower.master), follower)
            if successor in self._followers[self._followers.index(follower) + 1 :]:
                follower.scope.cancel()
        for chain in self._list_unfollowed(spool):
            spool.end_chain(chain)

    # Handling errors.

    @contextmanager
    def _tolerate(self, kind: str) -> Iterator[None]:
        """Turn errors of the servers and the store into warnings, instead of raising them."""
        try:
            yield
        except Exception as raised:
            error = find_failure(raised)
            if isinstance(error, SpoolFull | CannotContinue) or not isinstance(
                error, (*EXPECTED_ERRORS, ErrorReply)
            ):
                raise
            self._needs_survey.set()
            text = f"{error.origin}: {error.text}" if isinstance(error, ErrorReply) else str(error)
            self._warn(kind, text)

    def _clear_errors(self, *kinds: str) -> None:
        for kind in self._errors.keys() & kinds:
            del self._errors[kind]
            self._needs_survey.set()

    def _warn(self, kind: str, text: str) -> None:
        if kind in REPORTED_KINDS:
            if self._errors.pop(kind, None) is None:
                self._needs_survey.set()
            self._errors[kind] = text
        now = trio.current_time()
        if now - self._warned_at.get(kind, -math.inf) >= WARNING_INTERVAL_SECONDS:
            self._warned_at[kind] = now
            self._is_current = False
            self._display.warn(f"{format_time(read_clock())} {text}")


def _identify(master: ShardMaster) -> tuple[Address, str]:
    return master.address, master.node_id
