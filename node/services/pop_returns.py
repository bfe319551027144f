"""Puts back the elements of blocking pops whose replies never left.

:mod:`sentrio.node.engine.pop_journal` decides whether and where. A direct client's pop goes back
when its reply is due, or its connection is closed. A router asks with CLUSTER AWAIT_RETURN. Either
way, the return is an ordinary write: it passes the guards, is logged, and serves blocked clients.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import Command
from sentrio.node.engine.component import SLOW_TICK_SECONDS, Component
from sentrio.node.engine.guards import STAGE_PAUSE, STAGE_ROUTE
from sentrio.node.engine.information import Fields, Section
from sentrio.node.engine.pop_journal import BY_SCORE, LEFT, JournalEntry, UnsentPop
from sentrio.node.engine.session import Session
from sentrio.node.engine.undo import keep_written_keys
from sentrio.node.keyspace.database import EVENT_GENERIC, EVENT_LIST, EVENT_ZSET
from sentrio.node.types.list.value import List
from sentrio.node.types.zset.value import SortedSet

if TYPE_CHECKING:
    from sentrio.node.server.server import Server

MAX_DISTANCE: Final = 10_000
"""How far from its end a list's element can go back, since those before it are pushed again."""


def put_back(session: Session, pop: JournalEntry, key: bytes, words: list[bytes]) -> bool:
    """Undo a pop as the session's running write, and return whether the journal allowed that."""
    db = session.db
    value = db.find_for_write(key)
    place = session.engine.pops.take_back(pop)
    if place is None:
        return False
    distance, deadline = place
    limits = db.keyspace.limits
    if pop.end == BY_SCORE:
        members = SortedSet(limits) if value is None else value
        if not isinstance(members, SortedSet) or any(each in members for each in words[::2]):
            return False
        _add_members(session, key, members, words)
    else:
        elements = List(limits) if value is None else value
        if not isinstance(elements, List):
            return False
        if distance:
            deadline = db.deadline(key) or 0  # a replay may empty the key, and so drop its TTL
        _insert_elements(session, key, elements, words, pop.end == LEFT, distance)
    if deadline and value is None:
        db.set_deadline(key, deadline)
        db.changed(key, None, EVENT_GENERIC, b"expire")
    if deadline and (value is None or distance):
        session.propagate([b"PEXPIREAT", key, b"%d" % deadline])
    db.signal_ready(key)
    return True


def _add_members(session: Session, key: bytes, value: SortedSet, words: list[bytes]) -> None:
    is_new = not len(value)
    request = [b"ZADD", key]
    for at in range(0, len(words), 2):
        value.add(words[at], float(words[at + 1]))
        request += [words[at + 1], words[at]]
    if is_new:
        session.db.put(key, value)
    session.db.changed(key, None if is_new else value, EVENT_ZSET, b"zadd", len(words) // 2)
    session.propagate(request)


def _insert_elements(
    session: Session, key: bytes, value: List, words: list[bytes], is_left: bool, distance: int
) -> None:
    is_new = not len(value)
    pushed = words
    if distance:
        count = min(distance, MAX_DISTANCE)
        pushed = (value.take_left(count) if is_left else value.take_right(count)) + words
        session.propagate([b"LPOP" if is_left else b"RPOP", key, b"%d" % count])
    pushed = pushed[::-1]
    if is_left:
        value.extend_left(pushed)
    else:
        value.extend_right(pushed)
    if is_new:
        session.db.put(key, value)
    event = b"lpush" if is_left else b"rpush"
    session.db.changed(key, None if is_new else value, EVENT_LIST, event, len(words))
    session.propagate([event.upper(), key, *pushed])


class PopReturns(Component):
    """Undoes the pops of direct clients that have left, and counts those that it cannot."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.engine)
        self.returned = 0
        self.lost = 0
        self._loop = server.loop
        self._journal = server.engine.pops
        server.loop.sender.on_undelivered.append(self._schedule)

    def session_closed(self, session: Session) -> None:
        self._journal.abandon(session)
        self._schedule()

    def _schedule(self) -> None:
        # A connection may be closed in the middle of a command, as by CLIENT KILL.
        if self._journal.undelivered:
            self._loop.call_after_replies(self._return_all)

    def tick(self, now_ns: int) -> None:
        self._journal.expire(now_ns)
        self._return_all()

    def idle_time(self) -> float:
        return 0.0 if self._journal.undelivered else SLOW_TICK_SECONDS

    def _return_all(self) -> None:
        journal = self._journal
        if journal.undelivered and not self.engine.suspension.is_active:
            pops, journal.undelivered = journal.undelivered, []
            refused = [pop for pop in pops if not self._try_return(pop)]
            journal.undelivered = refused + journal.undelivered
            if len(refused) < len(pops):
                self._loop.linger()

    def _try_return(self, pop: UnsentPop) -> bool:
        """Return False if a guard refuses writes to the key now. The next tick tries again."""
        engine = self.engine
        session = Session(engine, 0, pop.entry.db)
        # Like the pop itself, the return is allowed even if memory is full.
        argv = [b"LPOP", pop.key]
        command = engine.table.find_logged(argv)
        assert isinstance(command, Command)
        if pop.entry.is_open and not self._is_admitted(session, command, argv):
            return False
        keep_written_keys(session.db, command, argv)
        if put_back(session, pop.entry, pop.key, pop.words):
            self.returned += 1
        else:
            self.lost += 1
        if engine.keyspace.pending:
            engine.propagation.settle(session, argv)
        return True

    def _is_admitted(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        engine = self.engine
        session.id = -1  # the guards exempt internal sessions, and those that cannot wait
        session.wake = self._loop.wake
        refusal = engine.guards.ask(STAGE_ROUTE, STAGE_PAUSE, session, command, argv)
        if session.blocked is not None:
            engine.blocking.cancel(session.blocked)
        engine.propagation.settle_background()
        return refusal is None

    def reset_statistics(self) -> None:
        self.returned = self.lost = 0

    def sections(self) -> Sequence[Section]:
        return (Section("Stats", self._collect),)

    def _collect(self) -> Fields:
        return [
            ("returned_pops", self.returned),
            ("abandoned_pops", self.lost),
            ("pop_journal_size", self._journal.size),
        ]
