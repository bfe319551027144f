"""Clients that keep one journal hot, and note every way in which a server reveals its writes.

A write is not durable for only one fsync, which the other clients rarely hit. Witnesses do not
pause, so a power cut nearly always follows a reply or a message about the latest write.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from sentrio.node.client.codec import Word
from tests.workload.clients import JOURNAL, Action, Disconnected, Link, push
from tests.workload.deployment import TAGS
from tests.workload.observations import Observation
from tests.workload.platform import Broken
from tests.workload.sync_clients import SyncClient

THINK_SECONDS: Final = 0.004  # the mean


class Witness(SyncClient):
    """A client of a deployment that may lose nothing. Each method runs until ``stop`` is set."""

    async def keep_writing(self, tag: bytes, stop: trio.Event) -> None:
        """Append to a journal."""
        await self._repeat([self._write_with_event, self._write_between_reads], tag, stop)

    async def keep_reading(self, tag: bytes, stop: trio.Event) -> None:
        """Read a journal, alone and beside others."""
        read = partial(self._read, command="EVAL_RO")
        await self._repeat([read, self._read_beside_others], tag, stop)

    async def keep_listening(self, tag: bytes, stop: trio.Event) -> None:
        """Note the keyspace events of :meth:`keep_writing`."""
        await self._repeat([self._listen_to_events], tag, stop)

    async def keep_tracking(self, tag: bytes, stop: trio.Event) -> None:
        """Take each invalidation of a journal as proof of a write. Its slot must not move."""
        await self._repeat([partial(self._track, stop=stop)], tag, stop)

    async def _repeat(self, actions: Sequence[Action], tag: bytes, stop: trio.Event) -> None:
        try:
            while not stop.is_set():
                await self._attempt(self._draw.choice(actions), tag)
                await trio.sleep(self._draw.expovariate(1 / THINK_SECONDS))
        finally:
            with trio.CancelScope(shield=True):
                await self.close()

    def _note_length(
        self, link: Link, source: str, journal: bytes, sent_at: float, length: int
    ) -> None:
        source = self._describe(link, source)
        seen = Observation(journal, source, sent_at, trio.current_time(), length)
        self._observations.reads.append(seen)

    async def _write_between_reads(self, link: Link, tag: bytes) -> None:
        write = self._begin(link, tag + JOURNAL)
        read: Sequence[Word] = ("LLEN", write.journal)
        before, _, after = await self._exchange(link, tag, [read, push(write, 0), read], {1: write})
        is_early = isinstance(before, int) and before >= write.length
        is_late = isinstance(after, int) and after < write.length
        if write.length and (is_early or is_late):
            raise Broken(f"{write} is element {write.length}, between reads of {before}, {after}")

    async def _read_beside_others(self, link: Link, tag: bytes) -> None:
        """Send reads of which only some must wait for a disk, and may be answered late."""
        await self._check_role(link, tag)
        others = TAGS if self._router is not None else [tag]
        journals = [each + JOURNAL for each in (tag, *self._draw.choices(others, k=2), tag)]
        sent_at = trio.current_time()
        replies = await self._exchange(link, tag, [("LLEN", journal) for journal in journals])
        latest: dict[bytes, int] = {}
        for journal, length in zip(journals, replies, strict=True):
            if isinstance(length, int):
                if length < latest.get(journal, 0):
                    raise Broken(f"{link.name} reads {replies} from {journals} in one pipeline")
                latest[journal] = length
                self._note_length(link, "a pipeline", journal, sent_at, length)

    async def _track(self, link: Link, tag: bytes, stop: trio.Event) -> None:
        await self._check_role(link, tag)
        journal = tag + JOURNAL
        await self._exchange(link, tag, [("HELLO", 3), ("CLIENT", "TRACKING", "ON")])
        while not stop.is_set():
            sent_at = trio.current_time()
            (length,) = await self._exchange(link, tag, [("LLEN", journal)])
            if not isinstance(length, int) or await link.read() != [b"invalidate", [journal]]:
                break
            self._note_length(link, "an invalidation", journal, sent_at, length + 1)
        raise Disconnected
