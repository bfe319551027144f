"""The Paxos proposer for a shard's record."""

from __future__ import annotations

from typing import Final

from sentrio.node.consensus.proposer import Proposer
from sentrio.node.replication.sync.protocol.messages import Report, VoteResponse
from sentrio.node.replication.sync.protocol.record import Record
from sentrio.node.replication.sync.protocol.timing import FAST_POLL_MS

# How long the nodes' reports (`Report`) in a sentinel's response stay valid.
RESPONSE_VALIDITY_MS: Final = 5 * FAST_POLL_MS


class RecordProposer(Proposer[Record, VoteResponse]):
    """The proposer for a shard's next record. Its responses also carry the nodes' reports."""

    def list_reports(self, now: int) -> list[Report]:
        """Return the recent :class:`Report` objects of the shard's nodes, possibly repeated."""
        responses = self._list_responses(now - RESPONSE_VALIDITY_MS)
        return [report for response in responses for report in response.reports]

    def is_monitored_elsewhere(self, server_id: str) -> bool:
        """Return whether a sentinel may be monitoring another server as this shard's master."""
        return any(r.monitored not in (None, server_id) for r in self._list_responses())
