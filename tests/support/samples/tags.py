"""Hash tags, for tests that choose the slots of their keys."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from sentrio.node.protocol.slots import key_slot

_TAGS: dict[int, bytes] = {}
_NUMBERS = itertools.count()


def tags_of(slots: Sequence[int]) -> dict[int, bytes]:
    """Return a hash tag for each slot."""
    while not all(slot in _TAGS for slot in slots):
        tag = b"%d" % next(_NUMBERS)
        _TAGS.setdefault(key_slot(tag), tag)
    return {slot: _TAGS[slot] for slot in slots}
