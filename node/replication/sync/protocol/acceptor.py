"""The sentinel's side of Paxos: an acceptor that stores the shards' records.

Each epoch of a shard is one instance of single-decree Paxos. A sentinel votes only on the record
that follows the newest one it knows, and discards that vote when it learns the outcome.
"""

from __future__ import annotations

from sentrio.node.consensus.votes import Vote, cast_vote, check_vote
from sentrio.node.replication.sync.protocol.messages import Report, VoteRequest, VoteResponse
from sentrio.node.replication.sync.protocol.record import Record
from sentrio.node.replication.sync.protocol.timing import REPORT_VALIDITY_MS


class Acceptor:
    """The votes of one sentinel. Times are milliseconds of a monotonic clock.

    ``voter`` and ``votes`` must either both survive a crash or both be lost. While ``unsaved`` is
    set, no response may be sent. The caller clears the flag when it saves the two fields.
    """

    def __init__(self, voter: str = "") -> None:
        self.voter = voter
        self.votes: dict[str, Vote[Record]] = {}  # by shard
        self.unsaved = False
        # By run ID: the node's shard, its last report, and when the report arrived.
        self._reports: dict[str, tuple[str, Report, int]] = {}

    def handle(self, request: VoteRequest, now: int, monitored: str | None = None) -> VoteResponse:
        """Learn the request's record, vote if the request has a ballot, and return the response."""
        before = vote = self.votes.get(request.shard) or Vote()
        epoch = 0 if request.record is None else request.record.epoch
        if epoch > vote.epoch:
            vote = Vote(request.record)
        if epoch == vote.epoch:
            vote = cast_vote(vote, request.ballot, request.proposal)
        if vote is not before and vote != before:
            check_vote(before, vote)
            self.votes[request.shard] = vote
            self.unsaved = True
        for run, (_, _, at) in list(self._reports.items()):
            if now - at >= REPORT_VALIDITY_MS:
                del self._reports[run]
        self._reports[request.report.run] = (request.shard, request.report, now)
        reports = self.list_reports(request.shard, now)
        return VoteResponse(
            request.shard, self.voter, vote, reports, monitored, None, request.unverified
        )

    def disconnect(self, run: str) -> None:
        """Discard the status report of a node's process whose connection has closed."""
        self._reports.pop(run, None)

    def list_reports(self, shard: str, now: int) -> tuple[Report, ...]:
        """Return the last :class:`Report` of each node of a shard that has recently sent one."""
        reports, since = self._reports.values(), now - REPORT_VALIDITY_MS
        return tuple([report for name, report, at in reports if name == shard and at > since])
