"""Decides whether a history of appends to lists, and of reads of these lists, is linearizable.

A history is linearizable if each operation seems to take effect at one moment between its request
and its reply (Herlihy and Wing, 1990). That is a property of each key by itself. In general,
checking it means searching for an order. Here, as in Jepsen's list-append test, every value is
appended once and nothing is removed, so the list at the end *is* the order of the appends, and the
length of a read says where it belongs among them. The history is therefore linearizable exactly if

1. the final list has each acknowledged value once, at the position in its reply, each value with an
   unknown outcome at most once, and nothing else;
2. every read returned a prefix of the final list; and
3. if operation A precedes operation B in this order, B did not end before A began. An append with
   an unknown outcome never ends: the network may deliver it at any later time.

The check reports no false anomaly and misses none, and takes O(n log n) for n operations on lists
of bounded length. All times are seconds of one clock.

>>> append = ListAppend(1, 0.1, 0.2, "a:1", "x", ACKNOWLEDGED, position=1)
>>> early, final = ListRead(2, 0.3, 0.4, "b:1", ()), ListRead(0, 9.0, 9.1, "a:1", ("x",))
>>> [found.kind for found in analyse({"k": ListHistory([append], [early], final)}).anomalies]
['stale']
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Final

ACKNOWLEDGED: Final = "acknowledged"
REFUSED: Final = "refused"
"""The operation was never sent, or its error reply proves that it was not executed."""
UNKNOWN: Final = "unknown"
"""There was no reply, or an inconclusive one such as UNCONFIRMED. The operation may take effect
once, at any later time, or never.
"""

LOST: Final = "lost"
DUPLICATED: Final = "duplicated"
STALE: Final = "stale"
DIRTY: Final = "dirty"
RESURRECTED: Final = "resurrected"
REORDERED: Final = "reordered"
PHANTOM: Final = "phantom"
ANOMALIES: Final = {
    LOST: "acknowledged writes lost",
    DUPLICATED: "writes duplicated",
    STALE: "stale reads",
    DIRTY: "reads of writes that were rolled back",
    RESURRECTED: "refused writes executed",
    REORDERED: "operations out of order",
    PHANTOM: "values that no client wrote",
}
"""Maps each kind of anomaly to its description."""
MAX_SHOWN_VALUES: Final = 6


@dataclass(frozen=True, slots=True)
class ListAppend:
    """An RPUSH of a value that is unique in its list.

    ``server`` is the node that replied. If the RPUSH was acknowledged, ``position`` is its reply,
    the list's new length.
    """

    client: int
    begin: float
    end: float
    server: str
    value: str
    outcome: str
    position: int = 0

    def __str__(self) -> str:
        result = {
            ACKNOWLEDGED: f"acknowledged by {self.server} as element {self.position}",
            REFUSED: "refused",
            UNKNOWN: "outcome unknown",
        }[self.outcome]
        return f"{_describe_call(self)} appended {self.value}: {result}"


@dataclass(frozen=True, slots=True)
class ListRead:
    """A successful read of a whole list from ``server``."""

    client: int
    begin: float
    end: float
    server: str
    values: tuple[str, ...]

    def __str__(self) -> str:
        return f"{_describe_call(self)} read {_format_values(self.values)} from {self.server}"


@dataclass(slots=True)
class ListHistory:
    """All operations on one list. ``final`` is a read that began after all others had ended."""

    appends: list[ListAppend] = field(default_factory=list)
    reads: list[ListRead] = field(default_factory=list)
    final: ListRead | None = None


@dataclass(frozen=True, slots=True)
class Anomaly:
    """An operation that contradicts others.

    ``time`` is when it ended. ``evidence`` has a line for each operation involved, oldest first.
    """

    kind: str
    key: str
    time: float
    summary: str
    evidence: tuple[str, ...]


@dataclass(slots=True)
class Analysis:
    """The anomalies of a history in chronological order, and the counts of its operations.

    ``writes`` and ``reads`` count acknowledged operations. ``refused`` and ``unknown`` count the
    other writes.
    """

    writes: int = 0
    reads: int = 0
    refused: int = 0
    unknown: int = 0
    anomalies: list[Anomaly] = field(default_factory=list)

    def count(self, *kinds: str) -> int:
        """Return the number of anomalies of these kinds."""
        return sum(anomaly.kind in kinds for anomaly in self.anomalies)


def analyse(lists: Mapping[str, ListHistory]) -> Analysis:
    """Check the history of each key. Raises ValueError if a history has no final read."""
    analysis = Analysis()
    for key, history in lists.items():
        if history.final is None:
            raise ValueError(f"The history of {key} has no final read.")
        outcomes = Counter(append.outcome for append in history.appends)
        analysis.writes += outcomes[ACKNOWLEDGED]
        analysis.refused += outcomes[REFUSED]
        analysis.unknown += outcomes[UNKNOWN]
        analysis.reads += len(history.reads)
        analysis.anomalies += _ListChecker(key, history, history.final).find_anomalies()
    analysis.anomalies.sort(key=lambda anomaly: anomaly.time)
    return analysis


_Ranked = tuple[int, ListAppend | ListRead]


def _choose_higher(first: _Ranked, second: _Ranked) -> _Ranked:
    return second if second[0] > first[0] else first


class _ListChecker:
    """Checks the history of one list.

    An operation's *rank* is its place in the only possible order: 2n for the append of element n,
    and 2n + 1 for a read of n elements. Operations that contradict the final list have no rank.
    """

    def __init__(self, key: str, history: ListHistory, final: ListRead) -> None:
        self._key = key
        self._history = history
        self._final = final
        self._appends = {append.value: append for append in history.appends}
        self._positions = {value: n for n, value in reversed([*enumerate(final.values, start=1)])}
        ranked: list[_Ranked] = [
            (2 * append.position, append)
            for append in history.appends
            if append.outcome == ACKNOWLEDGED
            and self._positions.get(append.value) == append.position
        ]
        ranked += [(2 * len(r.values) + 1, r) for r in history.reads if self._is_prefix(r)]
        ranked.sort(key=lambda entry: entry[1].end)
        self._ends = [operation.end for _, operation in ranked]
        # For each time in `_ends`, the highest-ranked operation that had ended by then.
        self._latest = list(accumulate(ranked, _choose_higher))

    def find_anomalies(self) -> Iterator[Anomaly]:
        yield from self._check_values()
        for append in self._history.appends:
            yield from self._check_append(append)
        for read in self._history.reads:
            yield from self._check_read(read)

    def _check_values(self) -> Iterator[Anomaly]:
        """Find values that were never appended, were refused, or occur twice. Report each once."""
        reported: set[str] = set()
        others = [read for read in self._history.reads if not self._is_prefix(read)]
        for read in (self._final, *others):
            for value, times in Counter(read.values).items():
                append = self._appends.get(value)
                if value in reported:
                    continue
                if append is None:
                    yield self._report(PHANTOM, read, f"no client has appended {value}")
                elif append.outcome == REFUSED:
                    summary = f"{value} was refused, but is in the list"
                    yield self._report(RESURRECTED, append, summary, read)
                elif times > 1:
                    summary = f"{value} was sent once, but is in the list {times} times"
                    yield self._report(DUPLICATED, append, summary, read)
                else:
                    continue
                reported.add(value)

    def _check_append(self, append: ListAppend) -> Iterator[Anomaly]:
        value, position = append.value, self._positions.get(append.value)
        if position is None:
            if append.outcome == ACKNOWLEDGED:
                summary = f"{value} was acknowledged, but is missing at the end"
                yield self._report(LOST, append, summary, self._final)
        elif append.outcome == ACKNOWLEDGED and position != append.position:
            summary = f"{value} was element {append.position}, but is element {position} at the end"
            yield self._report(REORDERED, append, summary, self._final)
        elif earlier := self._find_successor(2 * position, append.begin):
            summary = f"{value} took effect before an operation that ended before it was sent"
            yield self._report(REORDERED, append, summary, earlier, self._final)

    def _check_read(self, read: ListRead) -> Iterator[Anomaly]:
        final = self._final.values
        common = len(read.values)
        if not self._is_prefix(read):
            pairs = enumerate(zip(read.values, final, strict=False))
            common = next((n for n, (a, b) in pairs if a != b), len(final))
            if gone := [value for value in read.values if value not in self._positions]:
                summary = f"{gone[0]} was read, but is missing at the end"
                append = self._appends.get(gone[0])
                yield self._report(DIRTY, read, summary, *filter(None, [append]), self._final)
            else:
                summary = "a read does not agree with the order at the end"
                yield self._report(REORDERED, read, summary, self._final)
        if earlier := self._find_successor(2 * common + 1, read.begin):
            known = earlier.value if isinstance(earlier, ListAppend) else earlier.values[-1]
            if known not in read.values:
                summary = f"a read lacks {known}, which was in the list before the read began"
                yield self._report(STALE, read, summary, earlier)

    def _is_prefix(self, read: ListRead) -> bool:
        return read.values == self._final.values[: len(read.values)]

    def _find_successor(self, rank: int, begin: float) -> ListAppend | ListRead | None:
        """Return an operation that ended before ``begin`` but comes later in the order, or None.

        ``rank`` is the place in that order to compare with (see :class:`_ListChecker`).
        """
        ended = bisect_left(self._ends, begin)
        found, operation = self._latest[ended - 1] if ended else (-math.inf, None)
        return operation if found > rank else None

    def _report(
        self, kind: str, culprit: ListAppend | ListRead, summary: str, *rest: ListAppend | ListRead
    ) -> Anomaly:
        involved = sorted((culprit, *rest), key=lambda operation: operation.begin)
        return Anomaly(kind, self._key, culprit.end, summary, tuple(self._describe(involved)))

    def _describe(self, operations: Iterable[ListAppend | ListRead]) -> Iterator[str]:
        for operation in operations:
            if operation is self._final:
                values = " ".join(self._final.values)
                yield f"at the end, {operation.server} had [{values}]"
            else:
                yield str(operation)


def _describe_call(operation: ListAppend | ListRead) -> str:
    return f"{operation.begin:.3f} to {operation.end:.3f} s: client {operation.client}"


def _format_values(values: Sequence[str]) -> str:
    """Format the last few values of a list, since versions of a list differ at the end."""
    omitted = "... " if len(values) > MAX_SHOWN_VALUES else ""
    return f"[{omitted}{' '.join(values[-MAX_SHOWN_VALUES:])}]"
