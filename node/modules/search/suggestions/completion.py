"""Finds the best completions of a prefix, with the scores of Redis's `Trie_Search`.

An entry's score is divided by the square root of one more than the length that it adds to the
prefix, and by e squared if it needs an edit. The search is a branch and bound: it reads the blocks
in the order of their highest possible scores, until no block can improve the result.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator
from heapq import heappush, heappushpop
from math import exp, sqrt
from operator import itemgetter
from typing import Final

from sentrio.node.modules.search.suggestions.dictionary import (
    DELIMITER,
    Suggestion,
    SuggestionDictionary,
    encode_entry,
    fold_characters,
)

EXACT_SCORE: Final = float(1 << 31)  # replaces the score of an entry that equals the prefix
EDIT_FACTOR: Final = exp(-2)
BOUND_NS: Final = 2000
SPLIT_NS: Final = 15_000
SCORE_NS: Final = 1500


def round_to_single(number: float) -> float:
    """Round a number to single precision. A number that is too large becomes infinite."""
    return array("f", (number,))[0]


class Completion:
    """One search in a dictionary that is not empty.

    ``offload`` is called with the estimated nanoseconds of work so far, including the next step.
    """

    def __init__(
        self,
        dictionary: SuggestionDictionary,
        prefix: str,
        is_fuzzy: bool,
        offload: Callable[[int], None],
    ) -> None:
        self._dictionary = dictionary
        self._prefix = fold_characters(prefix)
        # Redis compares an entry's length in characters with the prefix's length in bytes.
        self._prefix_bytes = len(encode_entry(prefix))
        self._is_fuzzy = is_fuzzy
        self._offload = offload
        self._spent_ns = 0
        self._folded: dict[int, list[str]] = {}

    def find_best(self, count: int) -> list[Suggestion]:
        """Return up to ``count`` entries with their adjusted scores, the best first.

        Entries with equal scores are in alphabetical order.
        """
        blocks = self._dictionary.blocks
        prefixes = self._assign_prefixes()
        self._charge(BOUND_NS * len(prefixes))
        bounds = [(self._find_bound(at, each), -at) for at, each in prefixes.items()]
        # A heap of (score, -block, -position, text), so the worst entry is at the top.
        best: list[tuple[float, int, int, str]] = []
        for bound, negated in sorted(bounds, reverse=True):
            if len(best) == count and (bound, negated) < best[0][:2]:
                break
            for score, position, text in self._score_block(-negated, prefixes[-negated]):
                push = heappushpop if len(best) == count else heappush
                push(best, (score, negated, -position, text))
        return [
            Suggestion(text, score, blocks[-block].payloads[-position])
            for score, block, position, text in sorted(best, reverse=True)
        ]

    def _charge(self, cost_ns: int) -> None:
        self._spent_ns += cost_ns
        self._offload(self._spent_ns)

    def _assign_prefixes(self) -> dict[int, list[str]]:
        """Return, by block number, the accepted prefixes that the block's entries may have."""
        starts = self._dictionary.starts
        assigned = defaultdict(list)
        for prefix in {self._prefix, *(self._iter_edits() if self._is_fuzzy else ())}:
            first = self._dictionary.locate((prefix, ""))
            stop = bisect_right(starts, prefix, first + 1, key=_cut_start(len(prefix)))
            for at in range(first, stop):
                assigned[at].append(prefix)
        return assigned

    def _iter_edits(self) -> Iterator[str]:
        """Yield the strings one edit away from the prefix with which an entry may begin."""
        prefix = self._prefix
        yield prefix[:-1]  # this deletion covers all other edits of the last character
        for at in range(len(prefix) - 1):
            yield prefix[:at] + prefix[at + 1 :]
            for head in self._iter_extensions(prefix[:at]):
                yield head + prefix[at + 1 :]
                yield head + prefix[at:]

    def _iter_extensions(self, head: str) -> Iterator[str]:
        """Yield the beginnings of entries that consist of ``head`` and one more character."""
        starts, last = self._dictionary.starts, head
        cut, cut_start = itemgetter(slice(len(head) + 1)), _cut_start(len(head) + 1)
        at = 0
        while (at := bisect_right(starts, last, at + 1, key=cut_start) - 1) < len(starts):
            folded = self._fold_block(at)
            position = bisect_right(folded, last, key=cut)
            if position == len(folded):
                at += 1
            elif folded[position].startswith(head):
                last = cut(folded[position])
                yield last
            else:
                return

    def _fold_block(self, at: int) -> list[str]:
        if at not in self._folded:
            self._charge(SPLIT_NS)
            self._folded[at] = fold_characters(self._dictionary.blocks[at].texts).split(DELIMITER)
        return self._folded[at]

    def _find_bound(self, at: int, prefixes: list[str]) -> float:
        """Return a score that no entry of a block exceeds, among those with these prefixes."""
        frontier = self._dictionary.blocks[at].frontier
        if frontier[0][0] <= len(self._prefix):
            frontier = [(0, EXACT_SCORE), *frontier]
        needs_edit = self._is_fuzzy and not (self._prefix and self._prefix in prefixes)
        best, size = 0.0, self._prefix_bytes
        for length, stored in frontier:
            score = round_to_single(stored * EDIT_FACTOR) if needs_edit else stored
            if length > size:
                score /= sqrt(1 + length - size)
            if score > best:
                best = score
        return round_to_single(best)

    def _score_block(self, at: int, prefixes: list[str]) -> Iterator[tuple[float, int, str]]:
        """Yield the score, the position and the string of each entry with one of the prefixes."""
        folded = self._fold_block(at)
        positions: set[int] = set()
        for prefix in prefixes:
            stop = bisect_right(folded, prefix, key=itemgetter(slice(len(prefix))))
            positions.update(range(bisect_left(folded, prefix), stop))
        self._charge(SCORE_NS * (len(prefixes) + len(positions)))
        block = self._dictionary.blocks[at]
        texts = block.texts.split(DELIMITER) if positions else []
        for position in positions:
            text = texts[position]
            score = EXACT_SCORE if self._is_exact(text) else block.scores[position]
            has_prefix = self._prefix and folded[position].startswith(self._prefix)
            yield self._adjust(score, len(text), self._is_fuzzy and not has_prefix), position, text

    def _is_exact(self, text: str) -> bool:
        """Return whether Redis takes an entry for the prefix itself, and ranks it first.

        Redis compares the lengths, and only the first half of the two strings in UTF-16.
        """
        size = len(self._prefix)
        return len(text) == size and _widen(text)[:size] == _widen(self._prefix)[:size]

    def _adjust(self, score: float, length: int, needs_edit: bool) -> float:
        if needs_edit:
            score = round_to_single(score * EDIT_FACTOR)
        return round_to_single(score / sqrt(1 + abs(length - self._prefix_bytes)))


def _cut_start(length: int) -> Callable[[tuple[str, str]], str]:
    """Return a function that shortens the folded string of a block's start to ``length``."""
    return lambda start: start[0][:length]


def _widen(text: str) -> bytes:
    return text.encode("utf-16-le", "surrogatepass")
