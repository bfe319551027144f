"""Adds up what keys cost: processor time, and bytes of requests and replies (HOTKEYS).

This module runs for every command while HOTKEYS is active, so it is compiled.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from sentrio.node.engine.command import BLOCKING, MOVABLEKEYS, Command
from sentrio.node.engine.session import Session

# `TopKeys` tracks CAPACITY_FACTOR times the requested number of keys, and at least MIN_CAPACITY.
MIN_CAPACITY: Final = 1000
CAPACITY_FACTOR: Final = 50
# If the tracked key names exceed MAX_NAMES_BYTES, `TopKeys` is pruned to KEPT_FACTOR times the
# requested number of keys.
MAX_NAMES_BYTES: Final = 16 * 1024 * 1024
KEPT_FACTOR: Final = 10

# Key layouts, which say where a command's keys are among its arguments.
FIRST_KEY_ONLY: Final = 1  # the first argument is the only key
NO_KEYS: Final = 0
ANY_KEYS: Final = -1


class TopKeys:
    """Finds the keys with the highest total weight in an unbounded stream, in bounded memory.

    Weights are exact until there are more keys than the capacity. Then the lighter half is pruned.
    A new key may have been pruned before, so it is ranked as if it already had the weight of the
    heaviest pruned key. This keeps a key that becomes hot late from being pruned repeatedly. The
    method is a variant of the Space-Saving algorithm: a key with more than 2/capacity of the total
    weight is always found.

    >>> top = TopKeys(2)
    >>> for key, weight in [(b"a", 1), (b"b", 5), (b"c", 2), (b"a", 3)]:
    ...     top.add(key, weight)
    >>> top.list_heaviest()
    [(b'b', 5), (b'a', 4)]
    """

    __slots__ = (
        "total",
        "_wanted",
        "_capacity",
        "_weights",
        "_errors",
        "_max_error",
        "_names_bytes",
    )

    def __init__(self, wanted: int) -> None:
        self.total = 0  # the weight of all keys
        self._wanted = wanted
        self._capacity = max(MIN_CAPACITY, CAPACITY_FACTOR * wanted)
        self._weights: dict[bytes, int] = {}
        # For each key, the weight that it may have had before it was pruned. The default is 0.
        self._errors: dict[bytes, int] = {}
        self._max_error = 0  # the most weight that a new key can have lost by being pruned
        self._names_bytes = 0  # the total size of the tracked keys' names

    def add(self, key: bytes, weight: int) -> None:
        """Add to the key's weight."""
        if not weight:
            return
        self.total += weight
        known = self._weights.get(key)
        if known is not None:
            self._weights[key] = known + weight
            return
        count = len(self._weights)
        if count >= self._capacity:
            self._prune(self._capacity // 2)
        elif self._names_bytes > MAX_NAMES_BYTES and count > KEPT_FACTOR * self._wanted:
            self._prune(KEPT_FACTOR * self._wanted)
        self._weights[key] = weight
        self._names_bytes += len(key)
        if self._max_error:
            self._errors[key] = self._max_error

    def _prune(self, kept: int) -> None:
        """Forget all but the ``kept`` heaviest keys."""
        ranked = sorted(self._weights, key=self._rank, reverse=True)
        self._max_error = max(self._max_error, self._rank(ranked[kept]))
        for key in ranked[kept:]:
            del self._weights[key]
            self._errors.pop(key, None)
            self._names_bytes -= len(key)

    def _rank(self, key: bytes) -> int:
        return self._weights[key] + self._errors.get(key, 0)

    def list_heaviest(self) -> list[tuple[bytes, int]]:
        """Return the heaviest keys and their weights, in order."""
        ranked = sorted(self._weights, key=self._weights.__getitem__, reverse=True)
        return [(key, self._weights[key]) for key in ranked[: self._wanted]]


class CostTotal:
    """The total time in microseconds and traffic in bytes of a set of commands."""

    __slots__ = ("time", "bytes")

    def __init__(self) -> None:
        self.time = 0
        self.bytes = 0

    def add(self, time: int, size: int) -> None:
        self.time += time
        self.bytes += size


class KeyCosts:
    """The costs of all keys since HOTKEYS START.

    time    microseconds by key, or None
    bytes   bytes by key, or None
    ratio   one in this many commands is sampled
    slots   the slots to measure, or None for all
    """

    __slots__ = (
        *("time", "bytes", "ratio", "slots", "everything", "selected", "sampled"),
        *("_random", "_find_slot", "_layouts"),
    )

    def __init__(
        self,
        time: TopKeys | None,
        bytes: TopKeys | None,
        ratio: int,
        slots: frozenset[int] | None,
        random: Random,
        find_slot: Callable[[bytes], int] | None,
    ) -> None:
        self.time = time
        self.bytes = bytes
        self.ratio = ratio
        self.slots = slots
        self.everything = CostTotal()  # all commands that have keys
        self.selected = CostTotal()  # commands with keys in the selected slots
        self.sampled = CostTotal()  # the sampled subset of `selected`
        self._random = random
        self._find_slot = find_slot
        self._layouts: dict[Command, int] = {}  # cache of find_key_layout()

    def observe(
        self,
        session: Session,
        command: Command,
        argv: list[bytes],
        duration_ns: int,
        request: int,
        reply: int,
    ) -> None:
        """Add a command that took ``duration_ns`` to the costs of its keys.

        ``request`` and ``reply`` are sizes in bytes. Like Redis, ignore commands that have blocked,
        and those that scripts call, unless the script is part of a transaction.
        """
        wait = session.blocked
        if wait is not None and wait.argv is argv and command.flags & BLOCKING:
            return
        if session.caller is not None and not session.caller.in_exec:
            return
        layout = self._layouts.get(command, -2)
        if layout == -2:
            layout = self._layouts[command] = find_key_layout(command)
        if layout == NO_KEYS:
            return
        if layout == FIRST_KEY_ONLY:
            keys = [argv[1]]
        else:
            try:
                keys = [argv[at] for at in command.key_positions(argv)]
            except ValueError:
                return
            if not keys:
                return
        time = duration_ns // 1000
        size = request + reply
        self.everything.add(time, size)
        if self.slots is not None and self._find_slot is not None:
            if self._find_slot(keys[0]) not in self.slots:
                return
        self.selected.add(time, size)
        if self.ratio > 1:
            if self._random.random() * self.ratio >= 1:
                return
            self.sampled.add(time, size)
        count = len(keys)
        for key in keys:
            if self.time is not None:
                self.time.add(key, time // count)
            if self.bytes is not None:
                self.bytes.add(key, size // count)


def find_key_layout(command: Command) -> int:
    """Return the command's key layout: NO_KEYS, FIRST_KEY_ONLY or ANY_KEYS."""
    spec = command.spec
    if spec.key_finder is None:
        keys = [keys for keys in spec.keys if keys.is_key]
        if not keys:
            return NO_KEYS
        only = keys[0]
        if len(keys) == 1 and not command.flags & MOVABLEKEYS:
            if only.index == 1 and only.last == 0 and only.keyword is None and only.keynum is None:
                return FIRST_KEY_ONLY
    return ANY_KEYS
