"""Guards: checks that run before every command, installed by components only while needed.

A guard may refuse or postpone a request: while data is being loaded, memory is full, or the key
belongs to another node. Without guards, which is the usual case, requests skip these checks
entirely.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.engine.command import (
    Command,
)
from sentrio.node.engine.session import (
    Session,
)
from sentrio.node.protocol.resp import (
    Reply,
)

# The stages in which guards are called, in the order of the checks in Redis's processCommand.
STAGE_SHUTDOWN: Final = 0
STAGE_ACL: Final = 10
STAGE_ROUTER_PAUSE: Final = 16  # before STAGE_ROUTE, as forwarded requests skip later stages
STAGE_ROUTER_MONITOR: Final = 18
STAGE_ROUTE: Final = 20
STAGE_MEMORY: Final = 30
# Before STAGE_DISK, so that a master that is handing over its role postpones writes before the disk
# check can refuse them.
STAGE_SYNC: Final = 35
STAGE_DISK: Final = 40
STAGE_LOSS_BOUND: Final = 45
STAGE_MODULES: Final = 47
STAGE_REPLICA: Final = 50
STAGE_LOADING: Final = 60
STAGE_BUSY: Final = 62
STAGE_MIGRATION: Final = 65
STAGE_PAUSE: Final = 70

# A check that runs before a command. It returns None if the command may run. Otherwise it returns
# the reply: an error, or NO_REPLY if the guard has postponed or dropped the request. For a request
# in MULTI that another server will execute, a guard returns QUEUED to skip the later guards.
Guard = Callable[[Session, Command, list[bytes]], Reply]


class Guards:
    """The guards of an engine, in the order of their stages.

    Example::

        engine.guards.add(STAGE_PAUSE, self.guard)  # when the pause begins
        engine.guards.remove(self.guard)  # when it ends
    """

    __slots__ = ("is_active", "ordered", "protective", "on_add", "_staged", "_last_stage")

    def __init__(self) -> None:
        self.is_active = False  # true if and only if `ordered` has any guard
        # `ordered` and `_staged` are replaced, never changed in place, because a guard may remove
        # itself during an iteration.
        self.ordered: list[Guard] = []
        self._staged: list[tuple[int, Guard]] = []  # the same guards, with their stages
        # The highest stage that has a guard. Scripts call :meth:`ask` for every command, usually
        # for stages above this one, and `ask` then returns without a loop.
        self._last_stage = -1
        # Guards that run before all others, and only for PROTECTED commands such as DEBUG.
        self.protective: list[Guard] = []
        self.on_add: list[Callable[[int], None]] = []  # called with the stage of each new guard

    def add(self, stage: int, guard: Guard) -> None:
        """Call ``guard`` before every command, after the other guards of its stage."""
        self._replace(sorted([*self._staged, (stage, guard)], key=lambda entry: entry[0]))
        for notify in self.on_add:
            notify(stage)

    def remove(self, guard: Guard) -> None:
        """Stop calling ``guard``, if it is installed."""
        self._replace([entry for entry in self._staged if entry[1] != guard])

    def _replace(self, staged: list[tuple[int, Guard]]) -> None:
        self._staged = staged
        self.ordered = [guard for _, guard in staged]
        self._last_stage = staged[-1][0] if staged else -1
        self.is_active = bool(staged)

    def has_stage(self, stage: int) -> bool:
        """Return whether a guard is installed at this stage."""
        return stage <= self._last_stage and any(guarded == stage for guarded, _ in self._staged)

    def ask(
        self, first: int, last: int, session: Session, command: Command, argv: list[bytes]
    ) -> Reply:
        """Return the first refusal by the guards from stage ``first`` to ``last``, or None."""
        if first > self._last_stage:
            return None
        for stage, guard in self._staged:
            if first <= stage <= last:
                refusal = guard(session, command, argv)
                if refusal is not None:
                    return refusal
        return None
