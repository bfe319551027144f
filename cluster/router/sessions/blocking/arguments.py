"""Parses what a blocking command waits for, using the same parsers as the nodes."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.managed.wait_queues import GROUP, LIST, SORTED_SET, STREAM
from sentrio.cluster.router.sessions.blocking.registry import GRACE_MS
from sentrio.node.engine.arguments import timeout_ms
from sentrio.node.engine.command import Command
from sentrio.node.engine.options import parse_multi_pop
from sentrio.node.engine.proxies import NO_WAIT_MS
from sentrio.node.types.list.commands import ENDS, ListMoveOptions
from sentrio.node.types.stream.read_commands import ReadOptions
from sentrio.node.types.zset.pops import SCORE_ENDS

# The timeout, in seconds, that tells a node not to block.
NO_WAIT: Final = b"%.3f" % (NO_WAIT_MS / 1000)


class BlockingArguments:
    """The parsed arguments of a blocking command with keys.

    - ``argv``: the request. For XREAD it is a copy, in which relative IDs may be replaced.
    - ``keys``: all its keys.
    - ``awaited``: the keys whose changes can end the wait, in order of priority.
    - ``kind``: what it waits for: LIST, SORTED_SET, STREAM or GROUP.
    - ``group``: its consumer group, or empty.
    - ``min_idle_ms``: the argument of XREADGROUP's CLAIM, or -1.
    - ``timeout_ms``: 0 for no timeout, or -1 for an XREAD or XREADGROUP without BLOCK.
    - ``minimum``, ``demand``: how many elements it needs at least, and how many it takes at most.
    - ``is_pop``: it takes from the first non-empty key, and ignores the other keys.
    - ``ids_at``: the position of the first stream ID, or 0.
    """

    __slots__ = (
        "argv",
        "keys",
        "awaited",
        "kind",
        "group",
        "min_idle_ms",
        "timeout_ms",
        "minimum",
        "demand",
        "is_pop",
        "ids_at",
        "_timeout_at",
    )

    def __init__(self, command: Command, argv: list[bytes], now: int) -> None:
        """Parse a request, or raise the same ReplyError as a node would.

        ``now`` is the Unix time in milliseconds.
        """
        name = command.name
        self.argv = argv
        self.kind = SORTED_SET if name.startswith(b"bz") else LIST
        self.group = b""
        self.min_idle_ms = -1
        self.minimum = self.demand = 1
        self.is_pop = False
        self.ids_at = 0
        self._timeout_at = len(argv) - 1
        self.keys: list[bytes] = []
        self.awaited: list[bytes] = []
        self.timeout_ms = 0
        if name.startswith(b"xread"):
            self._parse_stream_read(name == b"xreadgroup", now)
            return
        if name == b"blmove" or name == b"blmovem":
            move = ListMoveOptions(argv, 6)
            self.keys, self.awaited, self._timeout_at = argv[1:3], argv[1:2], 5
            self.demand = move.count
            self.minimum = move.count if move.exact else 1
        elif name == b"brpoplpush":
            self.keys, self.awaited = argv[1:3], argv[1:2]
        else:
            self.is_pop = True
            if name.endswith(b"mpop"):
                self._timeout_at = 1
                ends = ENDS if self.kind == LIST else SCORE_ENDS
                self.keys, _, self.demand = parse_multi_pop(argv, 2, ends)
            else:
                self.keys = argv[1:-1]
            self.awaited = self.keys
        self.timeout_ms = timeout_ms(argv[self._timeout_at], now + GRACE_MS)

    def _parse_stream_read(self, has_group: bool, now: int) -> None:
        options = ReadOptions(self.argv, has_group, now)
        self.argv = list(self.argv)
        self.keys = self.awaited = options.keys
        self.ids_at = options.ids_index
        self.timeout_ms = options.timeout
        self.group = options.group
        self.min_idle_ms = options.min_idle
        self.kind = GROUP if has_group else STREAM
        self.demand = options.count if has_group else 0

    @property
    def has_open_ids(self) -> bool:
        """True if XREAD still has a ``$``, with which an attempt would skip new entries."""
        return self.kind == STREAM and b"$" in self.argv[self.ids_at :]

    def resolve_id(self, position: int, resolved: bytes) -> None:
        """Replace XREAD's ID for the key at ``position``."""
        self.argv[self.ids_at + position] = resolved

    def describe(self, positions: list[int]) -> list[bytes]:
        """Return the arguments of CLUSTER AWAIT_KEYS from ``kind`` on, for some awaited keys."""
        head = [self.kind, self.group, b"%d" % self.min_idle_ms, b"%d" % self.demand]
        if self.kind == STREAM:
            return head + [self.argv[self.ids_at + at] for at in positions]
        return head + [b"%d" % self.minimum] * len(positions)

    def find_depth(self, wire: bytes) -> int:
        """Return the 1-based position of the key that a pop's reply names, and otherwise 1."""
        if self.is_pop and len(self.keys) > 1:
            for at, key in enumerate(self.keys):
                if wire.startswith(b"$%d\r\n%b" % (len(key), key), len(b"*2\r\n")):
                    return at + 1
        return 1

    def make_attempt(self, depth: int) -> list[bytes]:
        """Return the non-blocking form of the request. A pop keeps its first ``depth`` keys.

        If the shortened pop finds an element, the full command would have taken the same element.
        """
        argv = list(self.argv)
        if self.ids_at:
            streams_at = self.ids_at - len(self.keys) - 1
            argv[streams_at:streams_at] = [b"BLOCK", b"%d" % NO_WAIT_MS]  # the last BLOCK counts
            return argv
        argv[self._timeout_at] = NO_WAIT
        if self.is_pop and self._timeout_at == 1:
            argv[2] = b"%d" % depth
            del argv[3 + depth : 3 + len(self.keys)]
        elif self.is_pop:
            del argv[1 + depth : -1]
        return argv
