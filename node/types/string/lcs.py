"""The longest common subsequence of two strings, as LCS reports it (``t_string.c``, lcsCommand).

Redis fills a table of (n + 1)(m + 1) lengths, one cell at a time. This module uses Hyyrö's
bit-parallel algorithm instead. Each row is one integer, in which bit j is set if the length grows
from column j to j + 1, and is derived from the previous row by an addition and a few logical
operations. That takes about n * m / 30 word operations, and 1/32 of the memory of Redis's table.

The longest subsequence and its alignment are not unique, so the backtracking follows Redis's
exactly. It starts at the far corner and takes the diagonal on equal bytes. Otherwise it moves in
the direction that preserves the length, and back along ``b`` if both directions do. Rows run along
the longer string, and consecutive steps in one direction are taken at once, so backtracking costs
no more than the table.

>>> find(b"ohmytext", b"mynewtext")
(b'mytext', [(4, 5, 4), (2, 0, 2)])
"""

# Compiled by mypyc.
from __future__ import annotations

Match = tuple[int, int, int]
"""The start of a run of equal bytes in ``a`` and in ``b``, and its length."""


def measure(a: bytes, b: bytes) -> int:
    """Return the length of the longest common subsequence."""
    if len(a) < len(b):
        a, b = b, a
    rows = _compute_rows(a, b, keep=False)
    return rows[-1].bit_count() if rows else 0


def find(a: bytes, b: bytes) -> tuple[bytes, list[Match]]:
    """Return the longest common subsequence and its matching ranges, the last range first."""
    if not a or not b:
        return b"", []
    ends = _walk_long_b(a, b) if len(b) > len(a) else _walk_long_a(a, b)
    found = bytes([a[i] for i, _ in reversed(ends)])
    return found, _join(ends)


def _compute_rows(long: bytes, short: bytes, *, keep: bool) -> list[int]:
    """Return the rows of the LCS table, or only the last row unless ``keep`` is set.

    There is one row per byte of ``short``, and each row has one bit per byte of ``long``.
    """
    if not long or not short:
        return []
    size = len(long)
    full = (1 << size) - 1
    masks: dict[int, int] = {byte: _match_mask(long, byte) for byte in set(short)}
    rows: list[int] = []
    flat = full  # a bit is set for each column where the LCS length does not grow
    for byte in short:
        matching = flat & masks[byte]
        flat = (flat + matching | flat - matching) & full
        if keep:
            rows.append(flat ^ full)
    return rows if keep else [flat ^ full]


def _match_mask(text: bytes, byte: int) -> int:
    """Return an integer whose bit i is set if ``text[i]`` is ``byte``."""
    table = bytearray(b"0" * 256)
    table[byte] = 49
    return int(text.translate(bytes(table))[::-1], 2)


def _walk_long_b(a: bytes, b: bytes) -> list[tuple[int, int]]:
    """Backtrack through the LCS table, using one row per byte of ``a``.

    Return the index pairs of the matched bytes, the last pair first.
    """
    rows = _compute_rows(b, a, keep=True)
    pairs: list[tuple[int, int]] = []
    i = len(a)
    j = len(b)
    while i and j:
        byte = a[i - 1]
        if byte == b[j - 1]:
            i -= 1
            j -= 1
            pairs.append((i, j))
            continue
        # Move j back until b[j - 1] equals `byte`, or until another step would shorten the LCS. In
        # the second case, step back in a instead.
        grows = rows[i - 1] & (1 << j) - 1
        falls = grows.bit_length()
        matches = b.rfind(byte, 0, j) + 1
        if falls > matches:
            j = falls
            i -= 1
        else:
            j = matches
    return pairs


def _walk_long_a(a: bytes, b: bytes) -> list[tuple[int, int]]:
    """Like `_walk_long_b`, but using a row per byte of ``b``, with a bit per byte of ``a``."""
    rows = _compute_rows(a, b, keep=True)
    pairs: list[tuple[int, int]] = []
    i = len(a)
    j = len(b)
    here = rows[j - 1]
    left = rows[j - 2] if j > 1 else 0
    while i and j:
        # `here` and `left` are the table's rows for b[:j] and b[:j - 1]. If the last bytes differ,
        # step back in b, unless that would shorten the LCS with a[:i]. In that case, move back in a
        # first.
        byte = b[j - 1]
        if a[i - 1] == byte:
            i -= 1
            pairs.append((i, j - 1))
        else:
            mask = (1 << i) - 1
            if (here & mask).bit_count() > (left & mask).bit_count():
                stays = (here & ~left & mask).bit_length()
                matches = a.rfind(byte, 0, i) + 1
                # Move i back to stays - 1, where both rows have the same LCS length again. Stop
                # earlier if a byte of a on the way equals `byte`.
                if matches > stays - 1 and matches:
                    i = matches
                    continue
                i = max(stays - 1, 0)
                if i == 0:
                    break
                if a[i - 1] == byte:
                    continue
        j -= 1
        here = left
        left = rows[j - 2] if j > 1 else 0
    return pairs


def _join(pairs: list[tuple[int, int]]) -> list[Match]:
    """Join consecutive index pairs into matching ranges, keeping the order of ``pairs``."""
    runs: list[Match] = []
    at = 0
    while at < len(pairs):
        i, j = pairs[at]
        size = 1
        while at + size < len(pairs) and pairs[at + size] == (i - size, j - size):
            size += 1
        runs.append((i - size + 1, j - size + 1, size))
        at += size
    return runs
