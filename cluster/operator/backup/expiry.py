"""Keeps `restore --replace` from deleting live data by writing old deadlines.

One rule holds for keys and for the fields of hashes. If the backup's copy has expired, the target's
stays as it is. Otherwise the backup's value is written, and a TTL that was renewed since is kept.
Expiry is judged by the clock of the master that owns the key.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.cluster.operator.backup.attempts import Unavailable, gather, is_transient
from sentrio.cluster.operator.backup.batching import KeyFilter
from sentrio.cluster.operator.backup.loader import Loader
from sentrio.cluster.operator.model.errors import Failed
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Request, encode_requests
from sentrio.node.client.errors import ErrorReply
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.types.hash.value import Hash

# The replies of PEXPIRETIME and HPEXPIRETIME that are not deadlines.
PERSISTENT: Final = -1
ABSENT: Final = -2
MIN_REMAINING_MS: Final = 60_000
"""A copy with less time left does not replace one without a TTL, since it could expire before its
write arrives.
"""
MAX_REQUESTS: Final = 5000  # in one round trip


def choose_deadline(saved: int, live: int, now: int) -> int | None:
    """Return the deadline to write, or None to write nothing. All are in Unix milliseconds.

    >>> [choose_deadline(saved, 30, now=10) for saved in (5, 20, 40)]
    [None, 30, 40]
    >>> choose_deadline(20, ABSENT, now=10), choose_deadline(20, PERSISTENT, now=10)
    (20, None)
    """
    margin = MIN_REMAINING_MS if live == PERSISTENT else 0
    return max(saved, live) if saved > now + margin else None


class ExpiryReconciler:
    """Adapts records to the deadlines in the target, which it reads through its own ``loader``.

    ``kept`` counts the target's keys and fields that stay because the backup's copy has expired.
    """

    def __init__(self, loader: Loader) -> None:
        self.kept = 0
        self._loader = loader

    async def reconcile(
        self, records: list[RdbRecord], wanted: KeyFilter
    ) -> list[RdbRecord | None]:
        """Update ``records``, and return them with None for each that must not be written.

        Raises the errors of :class:`Loader`.
        """
        selected = [each for each in records if wanted.find_slot(each) >= 0]
        questions: list[tuple[RdbRecord, Request]] = [
            (each, ["PEXPIRETIME", each.key]) for each in selected if each.deadline is not None
        ]
        skipped = set()
        for (record, _), (live, now) in zip(questions, await self._ask(questions), strict=True):
            assert record.deadline is not None
            record.deadline = choose_deadline(record.deadline, live, now)
            if record.deadline is None:
                skipped.add(record)
                self.kept += live != ABSENT
        skipped |= await self._reconcile_fields([each for each in selected if each not in skipped])
        return [None if each in skipped else each for each in records]

    async def _reconcile_fields(self, records: list[RdbRecord]) -> set[RdbRecord]:
        """Update the fields that expire, and return the hashes whose fields have all expired."""
        fields = [
            (record, record.value, name, saved)
            for record in records
            if isinstance(record.value, Hash)
            for saved, name in record.value.iter_deadlines()
        ]
        replies = await self._ask(
            [
                (record, ["HPEXPIRETIME", record.key, "FIELDS", 1, name])
                for record, _, name, _ in fields
            ]
        )
        kept = []
        for (record, value, name, saved), (reply, now) in zip(fields, replies, strict=True):
            live = reply[0] if reply else ABSENT
            if deadline := choose_deadline(saved, live, now):
                value.set_deadline(name, deadline)
            else:
                value.delete(name)
                if live != ABSENT:
                    kept.append((record, value, name, live))
        self.kept += len(kept)
        empty = {record for record, value, _, _ in fields if not value}
        # A hash is replaced as a whole, so the fields that stay must be copied into the record.
        texts = await self._ask(
            [(record, ["HGET", record.key, name]) for record, _, name, _ in kept]
        )
        for (_, value, name, live), (text, _) in zip(kept, texts, strict=True):
            if text is not None:
                value.set(name, text)
                if live != PERSISTENT:
                    value.set_deadline(name, live)
        return empty

    async def _ask(self, questions: list[tuple[RdbRecord, Request]]) -> list[tuple[Reply, int]]:
        """Send each request to the owner of its record. Return the reply and the owner's time."""
        answers: dict[int, tuple[Reply, int]] = {}

        async def ask_master(share: tuple[tuple[Address, int], list[int]]) -> None:
            (address, database), indexes = share
            wire = encode_requests([*(questions[index][1] for index in indexes), ["TIME"]])
            received = await self._loader.exchange(address, database, wire, len(indexes) + 1)
            *replies, (seconds, microseconds) = (_check(address, each) for each in received)
            now = int(seconds) * 1000 + int(microseconds) // 1000
            answers.update(zip(indexes, ((each, now) for each in replies), strict=True))

        async def ask_all(start: int) -> None:
            shares: dict[tuple[Address, int], list[int]] = {}
            for index, (record, _) in enumerate(questions[start : start + MAX_REQUESTS], start):
                owner = self._loader.find_owner(key_slot(record.key))
                shares.setdefault((owner, record.db), []).append(index)
            await gather(ask_master, shares.items())

        for start in range(0, len(questions), MAX_REQUESTS):
            await self._loader.run(partial(ask_all, start))
        return [answers[index] for index in range(len(questions))]


def _check(address: Address, reply: Reply) -> Reply:
    """Return a reply, or None if the key has another type. Raises Unavailable and Failed."""
    if not isinstance(reply, ErrorReply):
        return reply
    if reply.code == "WRONGTYPE":
        return None
    if is_transient(reply):
        raise Unavailable(f"{address}: {reply.text}")
    raise Failed(
        f"--replace has to read the TTLs on {address}, which replies: {reply.text.rstrip('.')}. "
        "Fix that, and run the command again to continue."
    )
