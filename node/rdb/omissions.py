"""The list of what another server's data contain and Sentrio cannot carry over."""

from __future__ import annotations

from collections import Counter
from typing import Final

from sentrio.node.protocol.words import quote
from sentrio.node.rdb.foreign import BLESS_NAME, add_remedy

MAX_LISTED_ITEMS: Final = 1000
MAX_LISTED_KEYS: Final = 10  # of each type
MAX_NAME_BYTES: Final = 128


class Omissions:
    """Collects descriptions of unsupported data, in bounded memory. It is true unless it is empty.

    >>> omissions = Omissions()
    >>> omissions.add_key("TopK-TYPE", b"trends")
    >>> omissions.describe()
    ['1 key of the type TopK-TYPE: "trends"']
    """

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Remove everything from the list."""
        self.key_counts: Counter[str] = Counter()  # by the name of their type
        self._first_keys: dict[str, list[bytes]] = {}
        self._items: list[str] = []
        self._has_more_items = False

    def __bool__(self) -> bool:
        return bool(self._items or self.key_counts)

    def add(self, description: str) -> bool:
        """Add something other than a key, as a noun phrase. Return whether it is newly listed."""
        if description in self._items:
            return False
        if len(self._items) == MAX_LISTED_ITEMS:
            self._has_more_items = True
            return False
        self._items.append(description)
        return True

    def add_key(self, type_name: str, key: bytes) -> None:
        """Add a key of a type that Sentrio lacks. The type BLESS_NAME stands for that flag."""
        self.key_counts[type_name] += 1
        if self.key_counts[type_name] <= MAX_LISTED_KEYS:
            self._first_keys.setdefault(type_name, []).append(key[:MAX_NAME_BYTES])

    def describe(self) -> list[str]:
        """Return one line for each type of keys, and one for each other item."""
        lines = []
        for type_name, count in self.key_counts.items():
            names = b", ".join(map(quote, self._first_keys[type_name])).decode()
            more = f" and {count - MAX_LISTED_KEYS} more" if count > MAX_LISTED_KEYS else ""
            keys = "1 key" if count == 1 else f"{count} keys"
            subject = f"{keys} of the type {type_name}"
            if type_name == BLESS_NAME:
                subject = f"the {BLESS_NAME} of {keys}"
            lines.append(add_remedy(f"{subject}: {names}{more}", type_name))
        more_items = [f"further items after the first {MAX_LISTED_ITEMS}"] * self._has_more_items
        return lines + self._items + more_items
