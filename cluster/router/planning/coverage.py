"""Checks that the masters' replies to DBSIZE, KEYS, RANDOMKEY or INFO cover each slot once.

Each master says which slots its reply covers, and which slots it leaves to other masters
(`cluster/managed/commands/coverage.py`). If a slot has changed its owner between two replies,
either two masters cover it or none does. A slot is also left uncovered if its master was not asked.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.router.encoded import read_items, read_text
from sentrio.cluster.router.upstream.request import Request, RequestGroup
from sentrio.node.engine.command import Command
from sentrio.node.protocol import traits
from sentrio.node.protocol.replies import ERROR

QUESTION: Final = [b"CLUSTER", b"COVERAGE"]
KEYSPACE_SECTIONS: Final = (b"keyspace", b"default", b"all", b"everything")


class Coverage:
    """Checks that the masters' replies to a broadcast such as DBSIZE count each slot once.

    A slot that moves between two masters' replies could otherwise be counted twice or not at all.
    The check does nothing unless the command counts or lists keys.
    """

    def __init__(self, command: Command, argv: list[bytes]) -> None:
        self._is_needed = command.traits & traits.ALL_KEYS != 0
        if command.traits & traits.STATISTICS and len(argv) > 1:
            self._is_needed = any(word.lower() in KEYSPACE_SECTIONS for word in argv[1:])
        self._groups: list[RequestGroup] = []

    def add(self, request: Request) -> None:
        """Prepend CLUSTER COVERAGE to a master's request, which must not have been sent yet."""
        if self._is_needed:
            request.group = RequestGroup([QUESTION, request.argv], is_lenient=True)
            request.is_retryable = True
            self._groups.append(request.group)

    def is_exact(self) -> bool:
        """Return False if the replies show that a slot is covered twice or not at all."""
        covered, left_by_all = 0, -1
        for group in self._groups:
            if not group.replies or group.replies[0][0] == ERROR:
                return True  # cannot tell: the master was skipped, or refused CLUSTER COVERAGE
            own, left = read_items(group.replies[0])
            slots = int.from_bytes(read_text(own), "little")
            if covered & slots:
                return False
            covered |= slots
            left_by_all &= int.from_bytes(read_text(left), "little")
        return left_by_all <= 0
