"""Finds the writes that a shard must undo so that no transaction remains half applied.

A transaction is *void* if a shard has lost its part (:mod:`.dependencies`). The keys that it has
written are then *tainted*, and each later write that uses a tainted key is void, too. If that write
belongs to another transaction across shards, all parts of that transaction are void. The shards
therefore pass the void transactions on to each other until no shard finds a new one.

A void write always comes later than the write that it depends on, so the search never goes back
further than the lost records. The writes that remain form a serial history: each remaining write
has seen the same values as it would have without the void writes.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from sentrio.cluster.transactions.protocol.dependencies import Gap, parse_lsns
from sentrio.cluster.transactions.protocol.locks import RECOVERY_PREFIX

IN_SNAPSHOT: Final = "a transaction may be older than the base of the append-only file"
# The words with which a logged command sets a key's expiry time.
DEADLINE_WORDS: Final = (b"PEXPIREAT", b"PXAT", b"ABSTTL")
# Logged commands that at most delete keys, so their effect does not depend on a key's value.
NEUTRAL_COMMANDS: Final = (b"DEL", b"UNLINK", b"SELECT", b"ECHO")

Key = tuple[int, bytes]
"""A key, as (database number, key name)."""


class CannotRollBack(Exception):
    """The rollback is impossible, or would undo more than recent writes. The message says why."""


class Commit:
    """A transaction across shards: its ID, its time in Unix milliseconds, and known LSNs."""

    __slots__ = ("txid", "time", "lsns")

    def __init__(self, txid: bytes, time: int, lsns: bytes) -> None:
        self.txid = txid
        self.time = time
        self.lsns = lsns


class LogUnit:
    """The commands of the log that take effect together: one request, or one MULTI.

    file, end   the index of the unit's file in the manifest, and the offset after its last command
    start       the offset of the unit's start, if parsing can begin there; otherwise 0
    db          the database that is selected at the unit's start
    time        when the unit was logged, in Unix milliseconds; 0 if unknown
    commit      the transaction across shards that the unit is part of, if any
    summary     the log sequence numbers in the unit's ``seen`` record (:mod:`.dependencies`)
    keys        the keys that the commands name
    written     the named keys that the commands may change
    is_global   a command changes keys that it does not name, as FLUSHALL does
    may_follow  a command may also use the keys that the values of its keys name (their *links*)
    """

    __slots__ = (
        *("file", "start", "end", "db", "time", "commands", "commit", "summary"),
        *("keys", "written", "is_global", "may_follow"),
    )

    def __init__(self, file: int, db: int, time: int) -> None:
        self.file = file
        self.start = 0
        self.end = 0
        self.db = db
        self.time = time
        self.commands: list[list[bytes]] = []
        self.commit: Commit | None = None
        self.summary = b""
        self.keys: list[Key] = []
        self.written: list[Key] = []
        self.is_global = False
        self.may_follow = False


class Trace:
    """One pass over a shard's log that finds the *void* writes, which the rollback must undo.

    A write is void if it belongs to a transaction that another shard has lost in a power cut, or if
    it uses a key that an earlier void write has changed (a *tainted* key).

    Call :meth:`add` for each unit in order, then :meth:`finish`. ``void`` has the void transactions
    that all shards have found so far. The rollback fails rather than undo a write made more than
    ``window_ms`` after the first of these transactions.

    units     the void units
    found     the void transactions that this pass has newly found
    tainted   the keys whose values must be restored
    touched   the tainted keys, and the keys that were tainted until they were deleted
    """

    def __init__(
        self, shard: bytes, gaps: list[Gap], void: dict[bytes, Commit], window_ms: int
    ) -> None:
        self.units: list[LogUnit] = []
        self.found: list[Commit] = []
        self.tainted: set[Key] = set()
        self.touched: set[Key] = set()
        self._expiring: set[Key] = set()  # keys to which a void write may have given an expiry time
        self._shard = shard
        self._gaps = gaps
        self._void = void
        self._window_ms = window_ms
        self._undecided = {txid for gap in gaps for txid in gap.prepared}
        self._began = min([commit.time for commit in void.values()], default=0)
        self._missing = {txid for txid, commit in void.items() if self._is_expected(commit)}

    def _is_expected(self, commit: Commit) -> bool:
        """Return whether this shard has committed a part of a transaction, and not lost it."""
        for gap in self._gaps:
            if gap.shard == self._shard and commit.txid in gap.prepared:
                return False
        for shard, number in parse_lsns(commit.lsns):
            if shard == self._shard:
                return not any(gap.has(shard, number) for gap in self._gaps)
        return False

    def may_find(self, seen: dict[bytes, int]) -> bool:
        """Return whether the log must be searched, given the highest LSN per shard in ``seen``."""
        is_exposed = any(seen.get(gap.shard, 0) > gap.low for gap in self._gaps)
        return bool(seen) and (is_exposed or bool(self._void) or bool(self._undecided))

    def _is_lost(self, lsns: bytes) -> bool:
        return any(gap.has(*lsn) for lsn in parse_lsns(lsns) for gap in self._gaps)

    def add(self, unit: LogUnit) -> None:
        """Check whether the log's next request or MULTI must be undone. Raises CannotRollBack."""
        if unit.summary:
            for shard, number in parse_lsns(unit.summary):
                if shard != self._shard and any(g.may_precede(shard, number) for g in self._gaps):
                    raise CannotRollBack(IN_SNAPSHOT)
        commit = unit.commit
        if commit is not None and (
            commit.txid in self._void
            or commit.txid in self._undecided
            or self._is_lost(commit.lsns)
        ):
            self._take_back(unit)
        elif not self.tainted:
            return
        elif unit.is_global:
            raise CannotRollBack("a later command has changed whole databases")
        elif self.tainted.isdisjoint(unit.keys):
            return
        elif self._is_late_deletion(unit):
            self.tainted.difference_update(unit.keys)
        else:
            self._take_back(unit)

    def _is_late_deletion(self, unit: LogUnit) -> bool:
        """Return whether a unit is a deletion after the rollback window that can safely stay.

        Such a deletion has the same effect whether or not the earlier writes are undone. Without
        this exception, the later expiry of any key that has to be restored would prevent the
        rollback.
        """
        return (
            unit.commit is None
            and unit.time - self._began > self._window_ms
            and self._expiring.isdisjoint(unit.keys)
            and all(each[0].upper() in NEUTRAL_COMMANDS for each in unit.commands)
        )

    def _take_back(self, unit: LogUnit) -> None:
        commit = unit.commit
        time = unit.time if commit is None else commit.time
        self._began = self._began or time
        if time - self._began > self._window_ms:
            raise CannotRollBack(
                f"their keys were written {(time - self._began) // 1000} s later, which is beyond "
                "cluster-rollback-window"
            )
        if unit.is_global or (commit is not None and commit.txid.startswith(RECOVERY_PREFIX)):
            raise CannotRollBack("one of them cannot be taken back key by key")
        self.units.append(unit)
        self.tainted.update(unit.written)
        self.touched.update(unit.written)
        if any(word in DEADLINE_WORDS for argv in unit.commands for word in argv):
            self._expiring.update(unit.written)
        if commit is not None:
            self._missing.discard(commit.txid)
            known = self._void.get(commit.txid)
            # Also report a known transaction if this commit record has more log sequence numbers,
            # because only the deciding shard's record lists those of all shards.
            if known is None or len(commit.lsns) > len(known.lsns):
                self.found.append(commit)

    def finish(self) -> None:
        """Raise CannotRollBack if the log lacks this shard's part of a transaction to undo."""
        if self._missing:
            raise CannotRollBack(IN_SNAPSHOT)
