"""The requests of a recovery, which are ``CLUSTER TRANSACTION_RECOVERY <step> ...``.

| Step | Arguments | Reply |
| --- | --- | --- |
| STATUS | | The number of gaps, the replication offset, and how much of that is on the disk |
| LOCK | ID, a slot, the number of slots | Null while it waits for the whole shard, then its gaps |
| TRACE | ID, the window in milliseconds, gaps, void transactions | OK. The work begins |
| RESTORE | ID | OK. The work begins |
| SETASIDE | ID, a file's name | OK. The work begins |
| POLL | ID | Null during the work. Then why it is impossible or "", and its result |
| PREPARE | ID, the decider's slot, 1 to roll back, the report | The LSN, or null without changes |

The result of TRACE is the new void transactions, and that of SETASIDE the number of void writes.
Lists of gaps and of transactions are one word, in which each is encoded like a request.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from sentrio.cluster.machine.transactions.dependencies import Gap, parse_lsns
from sentrio.cluster.machine.transactions.rollback import Commit
from sentrio.node.protocol.resp import MAX_LOGGED_BULK_BYTES, encode_request, take_requests

STATUS: Final = b"STATUS"
LOCK: Final = b"LOCK"
TRACE: Final = b"TRACE"
RESTORE: Final = b"RESTORE"
POLL: Final = b"POLL"
SET_ASIDE: Final = b"SETASIDE"
PREPARE: Final = b"PREPARE"


def encode_gaps(gaps: Iterable[Gap]) -> bytes:
    """Return a list of gaps as one word."""
    return b"".join(encode_request(gap.encode()) for gap in gaps)


def decode_gaps(word: bytes) -> list[Gap]:
    """Reverse :func:`encode_gaps`. Raises ValueError."""
    return [Gap(words) for words in _split(word)]


def encode_commits(commits: Iterable[Commit]) -> bytes:
    """Return a list of transactions as one word."""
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
