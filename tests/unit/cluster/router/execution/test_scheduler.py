"""Transcripts of the scheduler's rules.

Each line has events, and after `->` the batches that start and the entries that wait:

- `add NAME SHARDS KEYS [KB]`: an entry arrives. Capital keys are written, and `-` is a read's kind.
- `end NAME`, `abort NAME`, `fill NAME`: concern the batch whose first entry this is.
- `wait MS`: time passes. A round trip takes 1 ms.
"""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.cluster.router.execution.scheduler import (
    READS,
    TAKEN,
    QueueEntry,
    ScheduledBatch,
    Scheduler,
)
from sentrio.cluster.transactions.protocol.locks import Locks, share_a_lock

MS: Final = 1_000_000
TRANSCRIPTS: Final = {
    "what has arrived starts at once": """
        add a 12 X; add b 12 Y; add c 12 X -> start abc
        end a; add d 12 X -> start d
    """,
    "a batch has a limit in bytes": """
        add a 12 W 300; add b 12 X 200; add c 12 Y 600 -> start ab, start c
        add d 12 Z 600; add e 12 V -> d throttled, e throttled
        end a; end c -> start d, start e
    """,
    "large writes start a second batch, but no third": """
        add a 12 S; add b 12 T -> start ab
        add c 12 U 4; add d 12 V 3 -> c throttled, d throttled
        add e 12 W; add f 12 S -> start cde, f held
        add g 12 X 8 -> f held, g throttled
        end c -> start g, f held
    """,
    "large reads wait for no disk, and keep to one batch": """
        add a - s; add b - t -> start ab
        add c - u 8 -> c throttled
    """,
    "kinds stay apart": """
        add a 12 V; add b 13 W; add c - x; add d 12 Y; add e - z -> start ad, start b, start ce
        add f 123 T; add g 23 U -> start f, start g
    """,
    "the writers of a key share a batch only with each other": """
        add a 12 X; add b 13 X; add c 12 Y; add d 14 X -> start abd, c throttled
        end a -> start c
        end c; add e 12 X; add f 12 Y; add g 13 X -> start ef, g held
    """,
    "reading a common key relates no writers": """
        add a 12 xY; add b 13 xZ -> start a, start b
    """,
    "a hot key's batches grow, and delay no other key": """
        add a 12 X -> start a
        add b 12 X; add c 12 Y -> start c, b held
        end c; add d 12 X; add e - x -> b held, d held, e held
        end a -> start bd, e held
        add f 12 X; end b -> start e, f held
    """,
    "a busy kind delays no other kind": """
        add a 12 V -> start a
        add b 12 W -> start b
        add c 12 X; add d 13 Y -> start d, c throttled
        add e 12 Z; end a -> start ce
    """,
    "overlapping readers do not starve a writer": """
        add a - x -> start a
        add w 12 X; add b - x -> start b, w held
        end a; add c - x -> w held, c held
        end b -> start w, c held
    """,
    "throttled writers do not starve a reader": """
        add a 12 X; add b 12 X -> start ab
        add r - x; add c 12 X -> r held, c throttled
        end a -> start r, c held
    """,
    "an entry that was held is not throttled": """
        add a 13 X -> start a
        add b 12 X; add c 12 Y -> start c, b held
        add d 12 Z -> start d, b held
        end a -> start b
    """,
    "stuck batches let go": """
        add a 12 X -> start a
        add b 12 Y -> start b
        add c 12 X; wait 2 -> c throttled
        wait 1 -> c held
        wait 1996 -> c held
        wait 1 -> start c
    """,
    "a batch holds no entry between its attempts": """
        add a 12 X -> start a
        add b 12 X -> b held
        abort a; wait 1 -> start b
    """,
    "a batch that waits for its locks holds writes, but not reads": """
        add a 12 X -> start a
        queue a; add b 13 X; add c - x -> start c, b held
    """,
    "a batch that has waited for another router takes related entries": """
        add a 12 X -> start a
        add b 13 X -> b held
        add c 23 Y; fill a -> join b, start c
        add d 12 X -> d throttled
        fill a -> join d
    """,
}


class NamedEntry(QueueEntry):
    def __init__(self, name: str, shards: str, keys: str, kilobytes: str = "1") -> None:
        super().__init__()
        self.name, self.keys = name, keys
        self.kind = READS if shards == "-" else frozenset(shards)
        self.is_read_only = shards == "-"
        self.size = 1024 * int(kilobytes)

    def __str__(self) -> str:
        return self.name

    def find_locks(self) -> Locks:
        return {ord(key.lower()): key.isupper() for key in self.keys}


class FakeBatch(ScheduledBatch):
    is_aborted = is_waiting = False

    def uses_locks(self) -> bool:
        return not self.is_aborted

    def is_queued(self) -> bool:
        return self.is_waiting

    def conflicts_with(self, locks: Locks) -> bool:
        return any(share_a_lock(entry.find_locks(), locks) for entry in self.entries)


class TranscriptPlayer:
    def __init__(self) -> None:
        self.scheduler = Scheduler()
        self.now_ns = 0
        self.entries: list[NamedEntry] = []
        self.batches: dict[str, FakeBatch] = {}

    def play(self, events: str) -> str:
        output = [line for event in events.split(";") for line in self._apply(*event.split())]
        while self.scheduler.has_work and (taken := self.scheduler.take(self.now_ns)):
            batch = self.batches[str(taken[0])] = FakeBatch(self.now_ns, MS)
            self.scheduler.start(batch, taken)
            output.append("start " + "".join(map(str, taken)))
        waiting = [f"{entry} {entry.state}" for entry in self.entries if entry.state != TAKEN]
        assert len(self.scheduler.list_waiting()) == len(waiting)
        return ", ".join(output + waiting)

    def _apply(self, verb: str, word: str, *rest: str) -> list[str]:
        if verb == "fill":
            return [f"join {each}" for each in self.scheduler.fill(self.batches[word], self.now_ns)]
        if verb == "add":
            self.entries.append(NamedEntry(word, *rest))
            self.scheduler.add(self.entries[-1])
        elif verb == "end":
            self.scheduler.end(self.batches[word])
        elif verb == "queue":
            self.batches[word].is_waiting = True
        elif verb == "abort":
            self.batches[word].is_aborted = True
        else:
            self.now_ns += int(word) * MS
            self.scheduler.tick(self.now_ns)
        return []


@pytest.mark.parametrize("rule", TRANSCRIPTS)
def test_transcript(rule: str) -> None:
    player = TranscriptPlayer()
    for line in TRANSCRIPTS[rule].strip().splitlines():
        events, expected = line.split(" -> ")
        assert player.play(events) == expected, events
