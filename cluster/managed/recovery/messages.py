"""The requests of a recovery, which are ``CLUSTER TRANSACTION_RECOVERY <step> ...``.

- ``STATUS`` returns the number of gaps in the log, the replication offset, and the offset that is
  on disk.
- ``LOCK <ID> <a slot> <number of slots>`` returns null while it waits to lock the whole shard, and
  then the shard's gaps.
- ``TRACE <ID> <window in milliseconds> <gaps> <void transactions>`` starts background work, and
  returns OK. Its result is the newly found void transactions, which must be rolled back.
- ``RESTORE <ID>`` starts background work, and returns OK.
- ``SETASIDE <ID> <file name>`` starts background work, and returns OK. Its result is the number of
  void writes.
- ``POLL <ID>`` returns null during background work. Afterwards it returns why the work was
  impossible (or ""), and the result.
- ``PREPARE <ID> <decider's slot> <1 to roll back> <report>`` returns the LSN, or null if the shard
  has no changes.

A list of gaps or of transactions is a single argument, in which each item is encoded like a
request.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from sentrio.cluster.transactions.protocol.dependencies import Gap, parse_lsns
from sentrio.cluster.transactions.protocol.rollback import Commit
from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, encode_request, take_requests

STATUS: Final = b"STATUS"
LOCK: Final = b"LOCK"
TRACE: Final = b"TRACE"
RESTORE: Final = b"RESTORE"
POLL: Final = b"POLL"
SET_ASIDE: Final = b"SETASIDE"
PREPARE: Final = b"PREPARE"


def encode_gaps(gaps: Iterable[Gap]) -> bytes:
    """Encode a list of gaps (lost ranges of a log) as a single argument."""
    return b"".join(encode_request(gap.encode()) for gap in gaps)


def decode_gaps(word: bytes) -> list[Gap]:
    """Reverse :func:`encode_gaps`. Raises ValueError."""
    return [Gap(words) for words in _split(word)]


def encode_commits(commits: Iterable[Commit]) -> bytes:
    """Encode a list of transactions as a single argument."""
    return b"".join(encode_request([each.txid, b"%d" % each.time, each.lsns]) for each in commits)


def decode_commits(word: bytes) -> dict[bytes, Commit]:
    """Reverse :func:`encode_commits`, and return the transactions by ID. Raises ValueError."""
    commits = {txid: Commit(txid, int(time), lsns) for txid, time, lsns in _split(word)}
    for commit in commits.values():
        parse_lsns(commit.lsns)
    return commits


def _split(word: bytes) -> list[list[bytes]]:
    records: list[list[bytes]] = []
    if take_requests(word, MAX_LOGGED_BULK_BYTES, records) != len(word):
        raise ValueError("a list is malformed")
    return records
