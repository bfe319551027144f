"""Functions of strings that take all strings of a column at once, and so need no call for each.

A kernel takes the strings, followed by the function's other arguments, which are the same for all
strings and already validated. No result is longer than its string. The results equal those of the
functions in :mod:`.strings`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import Final

import numpy as np

from sentrio.node.modules.search.columnar.arrays import ValueArray, make_numbers, make_texts


def _take_substrings(texts: Sequence[bytes], offset: float, length: float) -> ValueArray:
    start, count = int(offset), int(length)
    if start < 0 <= count:  # the end depends on whether a string is shorter than the offset
        return make_texts([text[start:][:count] for text in texts])
    part = slice(start, count if count < 0 else start + count)
    return make_texts([text[part] for text in texts])


def _collect(integers: Iterable[int]) -> ValueArray:
    return make_numbers(np.fromiter(integers, np.intp))


TEXT_KERNELS: Final[dict[bytes, Callable[..., ValueArray]]] = {
    b"lower": lambda texts: make_texts(list(map(bytes.lower, texts))),
    b"upper": lambda texts: make_texts(list(map(bytes.upper, texts))),
    b"strlen": lambda texts: _collect(map(len, texts)),
    b"startswith": lambda texts, prefix: _collect(map(bytes.startswith, texts, repeat(prefix))),
    b"substr": _take_substrings,
}
