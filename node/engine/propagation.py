"""Propagates changes: appends them to the command log, and serves clients blocked on the keys.

The command log (:mod:`.command_log`) gets each command that has changed the data, or the effects
that the command names in its place (``Session.propagate``). Deletions of expired and evicted keys
precede the command that caused them. The changes of a transaction or a script form a *unit*, which
is logged as a whole when it ends. Behaviour follows ``propagatePendingCommands`` in Redis.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable

from sentrio.node.engine.blocking import Blocking
from sentrio.node.engine.command import (
    TOUCHES_ARBITRARY_KEYS,
)
from sentrio.node.engine.command_log import (
    FILE_ONLY,
    MESSAGE,
    NOT_LOGGED,
    REPLICAS_ONLY,
    CommandLog,
)
from sentrio.node.engine.session import (
    Session,
)
from sentrio.node.engine.suspension import Suspension
from sentrio.node.keyspace.database import UNCONFIRMED_MASTER, Database
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.logged_state import encode_entry
from sentrio.node.keyspace.observer import KeyspaceObserver


class Propagation(KeyspaceObserver):
    """Collects the changes of one keyspace and appends them to the command log.

    Code that changes the data must call :meth:`settle` or :meth:`settle_background` before anything
    else runs. ``Keyspace.pending`` is set until then. An exception while changes are logged, or
    while blocked clients are served, ends the server (:mod:`.fail_stop`).
    """

    __slots__ = (
        "_blocking",
        "_suspension",
        "_keyspace",
        "_log",
        "_dirty_seen",
        "_deletions",
        "_unit",
        "_after_unit",
    )

    def __init__(
        self, keyspace: Keyspace, log: CommandLog, blocking: Blocking, suspension: Suspension
    ) -> None:
        super().__init__()
        self._blocking = blocking
        self._suspension = suspension
        self._keyspace = keyspace
        self._log = log
        self._dirty_seen = 0  # ``keyspace.dirty`` when changes were last logged
        # Changes to log before the running command, as (database index, request): deletions of
        # expired and evicted keys, published messages, and entries of :meth:`log_entry`. Empty
        # between two commands.
        self._deletions: list[tuple[int, list[bytes]]] = []
        # The changes of the running transaction, which are logged together at its end. None: no
        # transaction is running.
        self._unit: list[tuple[int, list[bytes]]] | None = None
        self._after_unit: list[Callable[[], None]] = []  # called once `_unit` has been logged
        keyspace.observe(self)

    def settle(self, session: Session, argv: list[bytes]) -> None:
        """Log the changes of the running command, then serve clients blocked on new keys.

        Within a transaction, changes are collected, and :meth:`end_unit` does the rest.
        """
        try:
            self._settle(session, argv)
        except Exception:
            self._log.fail_stop.stop(NOT_LOGGED)
            raise

    @property
    def has_unlogged_command(self) -> bool:
        """True if a command has reported a change, and :meth:`settle` has not been called since."""
        return self._keyspace.pending and self._keyspace.dirty != self._dirty_seen

    def _settle(self, session: Session, argv: list[bytes]) -> None:
        keyspace = self._keyspace
        keyspace.pending = False
        if not self._log.readers:
            self._dirty_seen = keyspace.dirty
            session.effects = None
            if self._deletions:
                self._deletions = []
            if keyspace.ready and self._unit is None:
                self._blocking.serve()
            return
        if self._unit is None and session.effects is None and not self._deletions:
            if keyspace.dirty != self._dirty_seen:
                self._dirty_seen = keyspace.dirty
                self._log.append_one(session.db.index, argv)
            if keyspace.ready:
                self._blocking.serve()
            return
        changes = [] if self._unit is None else self._unit
        if self._deletions:
            changes.extend(self._deletions)
            self._deletions = []
        # A command may be logged although it has changed nothing (FLUSHALL without data).
        if keyspace.dirty != self._dirty_seen or session.effects:
            self._dirty_seen = keyspace.dirty
            effects = session.effects
            db = session.db.index
            if effects is None:
                changes.append((db, argv))
            else:
                for effect in effects:
                    changes.append((db, effect))
        session.effects = None
        if self._unit is not None:
            return
        if changes:
            # Do not wrap the deletions of expired keys by SCAN or RANDOMKEY in MULTI/EXEC.
            command = session.running
            atomic = command is None or not command.flags & TOUCHES_ARBITRARY_KEYS
            self._log.append(changes, atomic=atomic)
        if keyspace.ready:
            self._blocking.serve()

    def settle_background(self) -> None:
        """Log the changes of background work (expiry, eviction), then serve blocked clients."""
        try:
            if self._keyspace.pending and self._suspension.is_active:
                self._suspension.report_change()
            self._keyspace.pending = False
            changes = self._deletions
            if changes:
                self._deletions = []
                if self._unit is None:
                    self._log.append(changes, atomic=False)
                else:
                    self._unit.extend(changes)  # log them after the transaction's changes so far
            if self._keyspace.ready and self._unit is None:
                self._blocking.serve()
        except Exception:
            self._log.fail_stop.stop(NOT_LOGGED)
            raise

    def log_background(self, db: Database, argv: list[bytes]) -> None:
        """Log a change that was made while no command was running, as the request ``argv``."""
        self._dirty_seen = self._keyspace.dirty
        if self._log.readers:
            self._deletions.append((db.index, argv))
        self.settle_background()

    def log_entry(self, name: bytes, entry: bytes) -> None:
        """Log a change of a :class:`LoggedState` after all earlier changes, even mid-command."""
        try:
            argv = encode_entry(name, entry)
            # The entry belongs to no database. Using the log's current one avoids a SELECT.
            db = max(self._log.selected, 0)
            if self._keyspace.pending or self._unit is not None:
                self._deletions.append((db, argv))
                self._keyspace.pending = True
            else:
                self._log.append_one(db, argv)
        except Exception:
            self._log.fail_stop.stop(NOT_LOGGED)
            raise

    def log_message(self, argv: list[bytes], *, skips_file: bool = False) -> None:
        """Send a request to replicas although it changes no data (PUBLISH).

        With `sync-replication`, a master that does not know yet whether it is still the real master
        sends nothing. Its log must not grow, because it may be compared with other nodes' logs.
        ``skips_file`` keeps the request out of the append-only file.
        """
        if self._log.message_readers and not self._keyspace.expiry_inhibitors & UNCONFIRMED_MASTER:
            db = max(self._log.selected, 0) | REPLICAS_ONLY if skips_file else MESSAGE
            self._deletions.append((db, argv))
            self._keyspace.pending = True

    # Units: transactions and scripts.

    def begin_unit(self) -> None:
        """Collect changes from now on, to log them as a transaction (EXEC)."""
        assert self._unit is None
        self._unit = []

    @property
    def in_unit(self) -> bool:
        """True while changes are collected for a transaction or a script."""
        return self._unit is not None

    @property
    def can_snapshot(self) -> bool:
        """True if a snapshot may be taken now, for a full resync or a new append-only file.

        False within a transaction, and while slots are being imported.
        """
        return self._unit is None and not self._keyspace.has_hidden_keys

    @property
    def unit_size(self) -> int:
        """The number of changes that the transaction has made so far."""
        return 0 if self._unit is None else len(self._unit)

    def redirect_unit(self, since: int, to: int) -> None:
        """Restrict the transaction's changes from index ``since`` on to some readers of the log.

        ``to`` is REPLICAS_ONLY, FILE_ONLY, or both, which means that no reader gets the changes.
        """
        unit = self._unit
        assert unit is not None
        changes = unit[since:]
        del unit[since:]
        if to != REPLICAS_ONLY | FILE_ONLY:
            unit.extend([(db if db == MESSAGE else db | to, argv) for db, argv in changes])

    def clear_unit(self) -> list[tuple[int, list[bytes]]]:
        """Remove and return the changes of the running transaction, so that they are not logged."""
        changes = self._unit
        assert changes is not None
        if self._deletions:
            changes += self._deletions
            self._deletions = []
        self._unit = []
        self._dirty_seen = self._keyspace.dirty
        return changes

    def add_to_unit(self, db: int, argv: list[bytes]) -> None:
        """Log a change that :meth:`clear_unit` has held back, with the running transaction."""
        assert self._unit is not None
        self._unit.append((db, argv))

    def call_after_unit(self, function: Callable[[], None]) -> None:
        """Call a function when the running transaction has ended, or now if there is none."""
        if self._unit is None:
            function()
        else:
            self._after_unit.append(function)

    def end_unit(self) -> None:
        """Log the changes since :meth:`begin_unit`, then serve clients blocked on new keys."""
        changes = self._unit
        self._unit = None
        try:
            if changes:
                self._log.append(changes)
            while self._after_unit:
                self._after_unit.pop(0)()
            if self._keyspace.ready:
                self._blocking.serve_after_unit()
        except Exception:
            self._log.fail_stop.stop(NOT_LOGGED)
            raise

    def deleted_automatically(self, db: Database, request: list[bytes]) -> None:
        if self._log.readers:
            self._deletions.append((db.index, request))
