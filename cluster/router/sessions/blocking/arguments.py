"""What a blocking command waits for, found with the parsers of the nodes' own handlers."""

from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import timeout_ms
from sentrio.node.engine.command import Command
from sentrio.node.engine.options import parse_multi_pop
from sentrio.node.engine.proxies import NO_WAIT_MS
from sentrio.node.types.list.commands import ENDS, ListMoveOptions
from sentrio.node.types.stream.read_commands import ReadOptions
from sentrio.node.types.zset.pops import SCORE_ENDS

# What a command waits for in a key.
LIST: Final = 0  # elements
SORTED_SET: Final = 1  # members
STREAM: Final = 2  # entries after an ID
GROUP: Final = 3  # entries that have not been delivered to a consumer group
CLAIM: Final = 4  # the same, or pending entries that have been idle for long enough

# Added to a client's timeout while a node may still answer for it.
GRACE_MS: Final = 1000
NO_WAIT: Final = b"%.3f" % (NO_WAIT_MS / 1000)  # in seconds


class BlockingArguments:
    """The arguments of a command that has the flag BLOCKING, and keys.

    - ``argv``: the request. XREAD's is a copy, in which relative IDs may be replaced.
    - ``keys``: all its keys. ``awaited``: those whose changes can end the wait, by priority.
    - ``kind``: what it waits for. ``group``: its consumer group, if it has one.
    - ``timeout_ms``: 0 for none, or -1 if it is an XREAD or XREADGROUP without BLOCK.
    - ``minimum``: how many elements it needs. ``demand``: how many it takes at most.
    - ``is_pop``: it takes from the first of its keys that has anything, and ignores the others.
    - ``ids_at``: the position of the first stream ID, or 0.
    """

    __slots__ = (
        "argv",
        "keys",
        "awaited",
        "kind",
        "group",
        "timeout_ms",
        "minimum",
        "demand",
        "is_pop",
        "ids_at",
        "_timeout_at",
    )

    def __init__(self, command: Command, argv: list[bytes], now: int) -> None:
        """``now`` is the Unix time in milliseconds. Raises the ReplyError that a node would."""
        name = command.name
        self.argv = argv
        self.kind = SORTED_SET if name.startswith(b"bz") else LIST
        self.group = b""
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
        self.kind = (GROUP if options.min_idle < 0 else CLAIM) if has_group else STREAM
        self.demand = options.count if has_group else 0

    def make_attempt(self, depth: int) -> list[bytes]:
        """Return the request with which a node does not wait. A pop gets its first ``depth`` keys.

        If such a pop finds something, the whole command would have taken the same.
        """
        if self.ids_at:
            return self.argv  # only for transactions, in which no command waits
        argv = list(self.argv)
        argv[self._timeout_at] = NO_WAIT
        if self.is_pop and self._timeout_at == 1:
            argv[2] = b"%d" % depth
            del argv[3 + depth : 3 + len(self.keys)]
        elif self.is_pop:
            del argv[1 + depth : -1]
        return argv
