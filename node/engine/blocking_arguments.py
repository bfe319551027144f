"""What a blocking request waits for, in the same terms for all commands.

A command that waits for keys declares a parser, ``awaits``, with which a cluster can queue the
request without executing it.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

# The kinds of data that a client can wait for.
LIST: Final = 0
SORTED_SET: Final = 1
STREAM: Final = 2  # entries after an ID
CONSUMER_GROUP: Final = 3  # entries that a group has not delivered, or that can be claimed

# With this timeout, a proxy's blocking command returns at once if it finds no data. So the proxy
# can try the command on a shared connection, without blocking its other clients.
NO_WAIT_MS: Final = 1
NO_WAIT: Final = b"%.3f" % (NO_WAIT_MS / 1000)  # the same in seconds


class BlockingArguments:
    """The arguments of a request that waits for the ``count`` keys from ``argv[keys_at]`` on.

    - ``argv``: the request. For XREAD it is a copy, in which relative IDs may be replaced.
    - ``awaited``: the keys whose changes can end the wait, in order of priority.
    - ``keys``: all its keys, which includes the destination of a move.
    - ``kind``: what it waits for: LIST, SORTED_SET, STREAM or CONSUMER_GROUP.
    - ``group``: its consumer group, or empty.
    - ``min_idle_ms``: the argument of XREADGROUP's CLAIM, or -1.
    - ``timeout_ms``: 0 for no timeout, or -1 for an XREAD or XREADGROUP without BLOCK.
    - ``minimum``, ``demand``: how many elements it needs at least, and how many it takes at most.
    - ``has_key_count``: the number of keys precedes the keys.
    - ``ids_at``: the position of the first stream ID, or 0.

    >>> arguments = BlockingArguments(b"BLPOP a b c 5".split(), LIST, keys_at=1, count=3)
    >>> arguments.set_timeout(4, 5000)
    >>> b" ".join(arguments.select([0, 2])), b" ".join(arguments.make_attempt(1))
    (b'BLPOP a c 5', b'BLPOP a 0.001')
    """

    __slots__ = (
        *("argv", "awaited", "keys", "kind", "group", "min_idle_ms", "timeout_ms"),
        *("minimum", "demand", "has_key_count", "ids_at", "_keys_at", "_timeout_at"),
    )

    def __init__(self, argv: list[bytes], kind: int, keys_at: int, count: int) -> None:
        self.argv = argv
        self.awaited = argv[keys_at : keys_at + count]
        self.keys = self.awaited
        self.kind = kind
        self.group = b""
        self.min_idle_ms = -1
        self.timeout_ms = 0
        self.minimum = self.demand = 1
        self.has_key_count = False
        self.ids_at = 0
        self._keys_at = keys_at
        self._timeout_at = 0

    def set_timeout(self, at: int, timeout_ms: int) -> None:
        """Note that ``argv[at]`` gives this timeout in seconds."""
        self._timeout_at = at
        self.timeout_ms = timeout_ms

    @property
    def is_pop(self) -> bool:
        """True if the request takes from the first non-empty key, and ignores the other keys."""
        return not self.ids_at and len(self.keys) == len(self.awaited)

    @property
    def has_open_ids(self) -> bool:
        """True if XREAD still has a ``$``, with which an attempt would skip new entries."""
        return self.kind == STREAM and b"$" in self.argv[self.ids_at :]

    def resolve_id(self, position: int, resolved: bytes) -> None:
        """Replace XREAD's ID for the key at ``position``."""
        self.argv[self.ids_at + position] = resolved

    def find_depth(self, wire: bytes) -> int:
        """Return the 1-based position of the key that a pop's reply names, and otherwise 1."""
        if self.is_pop and len(self.keys) > 1:
            for at, key in enumerate(self.keys):
                if wire.startswith(b"$%d\r\n%b" % (len(key), key), len(b"*2\r\n")):
                    return at + 1
        return 1

    def select(self, positions: list[int]) -> list[bytes]:
        """Return the same request for only the awaited keys at ``positions``."""
        return self._select(self.argv, positions)

    def make_attempt(self, depth: int) -> list[bytes]:
        """Return the non-blocking form of the request. A pop keeps its first ``depth`` keys.

        If the shortened pop finds an element, the full command would have taken the same element.
        """
        argv = list(self.argv)
        if self.ids_at:
            streams_at = self._keys_at - 1
            argv[streams_at:streams_at] = [b"BLOCK", b"%d" % NO_WAIT_MS]  # the last BLOCK counts
            return argv
        argv[self._timeout_at] = NO_WAIT
        return self._select(argv, list(range(depth))) if self.is_pop else argv

    def _select(self, argv: list[bytes], positions: list[int]) -> list[bytes]:
        words = argv[: self._keys_at]
        if self.has_key_count:
            words[-1] = b"%d" % len(positions)
        words += [self.awaited[at] for at in positions]
        if self.ids_at:
            return words + [argv[self.ids_at + at] for at in positions]
        return words + argv[self._keys_at + len(self.awaited) :]
