"""The sentinel's side of the catalog: stores catalogs, and votes as a Paxos acceptor."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final
from zlib import crc32

from sentrio.catalog.contents import Batch, Catalog, Changes
from sentrio.catalog.definitions import USER_KINDS, Definitions
from sentrio.catalog.messages import CatalogRequest, NodeReport
from sentrio.catalog.topology import CatalogTopology
from sentrio.catalog.users import UserList
from sentrio.node.consensus.codec import decode, encode, list_values
from sentrio.node.consensus.votes import Vote, cast_vote, check_vote

REPORT_VALIDITY_MS: Final = 5_000
BUCKETS: Final = 64  # a dump spreads the catalog's entries over this many lines


@dataclass(frozen=True, slots=True)
class _SavedChange:
    key: str
    value: str | None


@dataclass(frozen=True, slots=True)
class _SavedBatch:
    """A batch as the file has it, where each change is an object with named fields."""

    since: int
    epoch: int
    voters: tuple[str, ...]
    changes: tuple[_SavedChange, ...] = ()


class CatalogAcceptor:
    """A sentinel's copy of one catalog, and its vote on the next epoch.

    While ``unsaved`` is set, no response may be sent. The caller clears ``unsaved`` when it saves
    the lines from :meth:`dump`, and passes each line to :meth:`load` after a restart.
    """

    def __init__(self) -> None:
        self.catalog = Catalog()
        self.topology = CatalogTopology()
        self.users = UserList(Definitions(USER_KINDS))
        self.unsaved = False
        self._vote: Vote[Batch] = Vote()  # `record` stays None, since `catalog` has that data
        # The last report of each node and its arrival time, by node ID.
        self._reports: dict[str, tuple[NodeReport, int]] = {}
        self._keys: list[dict[str, None]] = [{} for _ in range(BUCKETS)]
        self._dumps: dict[int, str] = {}  # cached dump lines by bucket; dropped on a change
        self._head = ""  # the cached first line of the dump (epoch, voters, vote); "": outdated

    def load(self, line: str) -> None:
        """Restore one line that :meth:`dump` has returned. Raises ValueError if it is malformed."""
        vote = _parse(line)
        record = vote.record or Batch(0, 0, ())
        changes = record.changes
        self.catalog.entries.update((k, v) for k, v in changes.items() if v is not None)
        self._note_changes(changes)
        if record.epoch or not changes:
            self.catalog.epoch, self.catalog.voters = record.epoch, record.voters
            self._vote = replace(vote, record=None)

    def handle(self, request: CatalogRequest) -> Vote[Batch]:
        """Apply the request's decided changes, vote if it has a ballot, and return the vote."""
        self._learn(request.known)
        if request.known.epoch == self.catalog.epoch:
            vote = cast_vote(self._vote, request.ballot, request.proposal)
            if vote != self._vote:
                check_vote(self._vote, vote)
                self._set_vote(vote)
        return replace(self._vote, record=self.catalog.describe(request.known.epoch))

    def exchange_reports(self, request: CatalogRequest, now: int) -> tuple[NodeReport, ...]:
        """Store the :class:`NodeReport` in a request, and return the reports to reply with.

        A node that is about to propose a change gets the recent reports of all nodes. Any other
        node gets none.
        """
        self._reports.pop(request.node, None)
        if request.report is not None:
            self._reports[request.node] = (request.report, now)
        if request.ballot != self._vote.promised or request.ballot is None or request.proposal:
            return ()
        since = now - REPORT_VALIDITY_MS
        self._reports = {node: each for node, each in self._reports.items() if each[1] > since}
        return tuple(report for report, _ in self._reports.values())

    def dump(self) -> list[str]:
        """Return the durable state as lines. Unchanged lines come from a cache."""
        catalog = self.catalog
        if not self._head:
            self._head = _format(replace(self._vote, record=catalog.describe(catalog.epoch)))
        for bucket, keys in enumerate(self._keys):
            if keys and bucket not in self._dumps:
                changes: Changes = {key: catalog.entries[key] for key in keys}
                self._dumps[bucket] = _format(Vote(Batch(0, 0, (), changes)))
        return [self._head, *(line for _, line in sorted(self._dumps.items()))]

    def _note_changes(self, changes: Changes) -> None:
        self.topology.apply(changes)
        self.users.definitions.apply(changes)
        for key, value in changes.items():
            bucket = crc32(key.encode()) % BUCKETS
            self._dumps.pop(bucket, None)
            if value is None:
                self._keys[bucket].pop(key, None)
            else:
                self._keys[bucket][key] = None

    def _learn(self, batch: Batch) -> None:
        epoch = self.catalog.epoch
        self._note_changes(self.catalog.apply(batch))
        if self.catalog.epoch != epoch:
            self._set_vote(Vote())

    def _set_vote(self, vote: Vote[Batch]) -> None:
        self._vote = vote
        self._head = ""
        self.unsaved = True


def _parse(line: str) -> Vote[Batch]:
    """Return the vote in a line of the file. Raises ValueError if it is malformed."""
    vote = decode(Vote[_SavedBatch], line)
    return Vote(_restore(vote.record), vote.promised, vote.accepted, _restore(vote.proposal))


def _restore(saved: _SavedBatch | None) -> Batch | None:
    if saved is None:
        return None
    changes = {each.key: each.value for each in saved.changes}
    batch = Batch(saved.since, saved.epoch, saved.voters, changes)
    batch.validate()
    return batch


def _format(vote: Vote[Batch]) -> str:
    """Return a vote's line for the file, which :func:`_parse` reads."""
    fields = list_values(vote)
    for name, batch in (("record", vote.record), ("proposal", vote.proposal)):
        if batch is not None:
            changes = [{"key": key, "value": value} for key, value in batch.changes.items()]
            fields[name] = list_values(batch) | {"changes": changes}
    return encode(fields).decode()
