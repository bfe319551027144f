"""Runs a pipeline's single-slot scripts as steps of its transaction, with no further round trip.

Such a script runs under the transaction's undo log, and may lock more keys in its slot. If it needs
anything else, the step is refused, and the router runs the script itself.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.cluster.transactions.protocol.locks import key_lock
from sentrio.cluster.transactions.protocol.messages import NEEDS_ROUTER, StepRefused
from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.cluster.transactions.shard.in_place import InPlaceWrites
from sentrio.node.engine.command import FOLLOWS_LINKS, TOUCHES_ARBITRARY_KEYS, Command
from sentrio.node.engine.session import Session
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import refusals, traits
from sentrio.node.protocol.resp import Reply, encode_error
from sentrio.node.protocol.slots import key_slot
from sentrio.node.scripting.runner import Runner

# The time limit for the scripts of one request, which hold up all other clients. Beyond it,
# the batch is dissolved, and each script comes again as an ordinary request.
MAX_DURATION_NS: Final = 1_000_000_000


class DelegatedScripts:
    """Executes SCRIPT steps. ``try_to_lock`` gives a part an exclusive lock, if that is free."""

    def __init__(
        self,
        runner: Runner,
        in_place: InPlaceWrites,
        try_to_lock: Callable[[TransactionPart, int], bool],
    ) -> None:
        self._runner = runner
        self._engine = runner.engine
        self._in_place = in_place
        self._try_to_lock = try_to_lock
        self._deadline_ns = 0
        self._declared: list[bytes] = []
        self._part: TransactionPart | None = None

    def begin_request(self) -> None:
        """Start the time limit for a coordinator's request."""
        self._deadline_ns = self._engine.ended_ns + MAX_DURATION_NS

    def run(self, part: TransactionPart, session: Session, argv: list[bytes]) -> Reply:
        """Return the reply to a script whose declared keys are locked. Raises StepRefused."""
        engine, tentative = self._engine, self._engine.tentative
        command = engine.table.find(argv)
        if not isinstance(command, Command):
            raise StepRefused(encode_error(command.text))  # `rename-command` has hidden it
        self._declared = [argv[at] for at in command.key_positions(argv)]
        self._part = part
        if not self._declared or not engine.keyspace.expiring:
            raise StepRefused(NEEDS_ROUTER)
        self._runner.confinement = self
        tentative.is_open = True
        try:
            reply = self._in_place.write(part, session, command, argv)
            has_failed = tentative.has_failed
        finally:
            tentative.is_open = tentative.has_failed = False
            self._runner.confinement = self._part = None
        if not self.has_time():
            raise StepRefused(encode_error(refusals.SCRIPT_ABORTED))
        if has_failed:
            raise StepRefused(NEEDS_ROUTER)
        return reply

    def has_time(self) -> bool:
        """Return whether the request's scripts may keep running."""
        return self._engine.clock.monotonic_ns() < self._deadline_ns

    def admit(self, command: Command, argv: list[bytes]) -> bool:
        """Return whether the running script may make a call, and lock the call's keys."""
        if not command.spec.keys:
            return command.traits & (traits.READS_CLOCK | traits.PUBLISHES) != 0
        has_more_keys = command.flags & (FOLLOWS_LINKS | TOUCHES_ARBITRARY_KEYS) != 0
        if (
            has_more_keys
            or command.traits & traits.RESTORES
            or command.strategy in (Strategy.SORT, Strategy.MIGRATE)
        ):
            return False
        try:
            positions = command.key_positions(argv)
        except ValueError:
            return False
        return all(argv[at] in self._declared or self._lock(argv[at]) for at in positions)

    def _lock(self, key: bytes) -> bool:
        assert self._part is not None
        is_in_slot = key_slot(key) == key_slot(self._declared[0])
        return is_in_slot and self._try_to_lock(self._part, key_lock(key))
