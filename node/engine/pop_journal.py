"""Remembers recent blocking pops, so that elements whose reply never left can go back.

A reply waits for disks and replicas, and its client may leave meanwhile. To undo the pop, the node
must know what has happened to the key since. So the journal also lists each later write that names
such a key, even one that changes nothing: a DEL that finds the emptied queue missing still cancels
the element. The rules:

1. **A pop is undone at most once,** and only while this journal has it.
2. **Only pushes, pops and changes of the TTL leave a pop open.** So do commands that add or remove
   other elements. Any other write, a flush, an eviction or a load closes it.
3. **A list's element goes behind those that were pushed to its end since,** and are still there.

The journal is neither logged nor replicated. It keeps hashes in place of elements, and does no I/O.
`node/services/pop_returns.py` acts on it.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from sentrio.node.engine.command import ADMIN, Command
from sentrio.node.engine.proxies import serves_router
from sentrio.node.keyspace.observer import KeyspaceObserver
from sentrio.node.protocol import traits
from sentrio.node.protocol.number import format_double, parse_integer
from sentrio.node.protocol.resp import NULL_ARRAY, Encoded, Reply, encode
from sentrio.node.structures.collection import Collection

if TYPE_CHECKING:
    from sentrio.node.engine.session import Session
    from sentrio.node.keyspace.database import Database
    from sentrio.node.keyspace.keyspace import Keyspace

MAX_AGE_NS: Final = 60_000_000_000
MAX_HASHES: Final = 32_768
"""The size of the journal, in which an entry counts as one hash besides those that it has."""

# Where a command takes or adds elements.
NOWHERE: Final = 0
LEFT: Final = 1
RIGHT: Final = 2
BY_SCORE: Final = 3

# The kinds of entries.
POP: Final = 0
WRITE: Final = 1
RETURN: Final = 2
RESET: Final = 3  # closes the earlier pops of its key, or without a key, those of its database

_ENDS: Final = {
    **dict.fromkeys((b"lpush", b"lpushx", b"lpop", b"blpop"), LEFT),
    **dict.fromkeys((b"rpush", b"rpushx", b"rpop", b"brpop"), RIGHT),
    **dict.fromkeys((b"zpopmin", b"zpopmax", b"zmpop"), BY_SCORE),
    **dict.fromkeys((b"bzpopmin", b"bzpopmax", b"bzmpop"), BY_SCORE),
}
_MULTI_POPS: Final = frozenset((b"lmpop", b"blmpop"))
_MOVES: Final = frozenset((b"lmove", b"blmove", b"lmovem", b"blmovem"))
_TAIL_MOVES: Final = frozenset((b"rpoplpush", b"brpoplpush"))
_ADD_MEMBERS: Final = frozenset((b"zadd", b"zincrby"))  # these end with scores and members
_NAME_ELEMENTS: Final = frozenset((b"zrem", b"lrem", b"linsert"))
# For each command that sets a TTL: milliseconds per unit, and whether its time is relative.
_TIME_UNITS: Final = {
    b"expire": (1000, True),
    b"pexpire": (1, True),
    b"expireat": (1000, False),
    b"pexpireat": (1, False),
}
_NO_HASHES: Final[frozenset[int]] = frozenset()


class JournalEntry:
    """A pop, or a later write to its key.

    - ``length``: the key's number of elements just before the write, or just after a pop.
    - ``deadline``: the key's deadline at that time, or 0.
    - ``hashes``: those of the elements that it takes or names.
    - ``tag``: for a pop, the ID of the router's wait that it has ended, or 0.
    - ``is_open``: it is a pop that is in the journal, and has been neither sent nor undone.
    """

    __slots__ = (
        *("kind", "db", "key", "end", "length", "deadline"),
        *("hashes", "tag", "time_ns", "is_open"),
    )

    def __init__(self, kind: int, db: Database, key: bytes | None, end: int) -> None:
        self.kind = kind
        self.db = db
        self.key = key
        self.end = end
        self.length = 0
        self.deadline = 0
        self.hashes = _NO_HASHES
        self.tag = 0
        self.time_ns = 0
        self.is_open = False


class UnsentPop:
    """A direct client's pop, with its encoded reply. A sorted set's ``words`` include scores."""

    __slots__ = ("entry", "key", "words", "wire")

    def __init__(self, entry: JournalEntry, key: bytes, words: list[bytes], wire: bytes) -> None:
        self.entry = entry
        self.key = key
        self.words = words
        self.wire = wire


class PopJournal(KeyspaceObserver):
    """The entries since the oldest open pop. ``keys`` counts the open pops of each key."""

    __slots__ = ("keys", "size", "tag", "undelivered", "_keyspace", "_entries")

    def __init__(self, keyspace: Keyspace) -> None:
        super().__init__()
        self.keys: dict[bytes, int] = {}
        self.size = 0  # see MAX_HASHES
        self.tag = 0  # for the pops of the running command
        self.undelivered: list[UnsentPop] = []  # of direct clients that have left
        self._keyspace = keyspace
        self._entries: deque[JournalEntry] = deque()
        keyspace.observe(self)

    # Pops.

    def note_pop(
        self, session: Session, key: bytes, end: int, deadline: int | None, reply: list[Reply]
    ) -> Reply:
        """Record a blocking pop if its reply may have to wait, and return what the handler must.

        ``deadline`` is the key's before the pop. ``reply`` has the key, and then what was taken.
        """
        is_routed = serves_router(session)
        is_direct = session.close is not None and not (session.deny_blocking or session.reply_mode)
        if not is_routed and not (is_direct and session.engine.marks_replies):
            return reply
        words: list[bytes] = []
        _flatten(reply[1:], words)
        entry = JournalEntry(POP, session.db, key, end)
        entry.length, entry.deadline = _measure(session.db, key), deadline or 0
        entry.hashes = _hash_all(words[::2] if end == BY_SCORE else words)
        entry.tag, entry.time_ns, entry.is_open = self.tag, session.engine.ended_ns, True
        self.keys[key] = self.keys.get(key, 0) + 1
        self._add(entry)
        if is_routed:
            return reply
        wire = encode(reply, session.protocol)
        if session.unsent_pops is None:
            session.unsent_pops = {}
        session.unsent_pops[id(wire)] = UnsentPop(entry, key, words, wire)
        return Encoded(wire)

    def find_pop(
        self, db: Database, key: bytes, tag: int, words: list[bytes]
    ) -> JournalEntry | None:
        """Return the open pop that a router describes, or None.

        Pops without a tag can look alike. The oldest is taken, since all later writes concern it.
        """
        found: JournalEntry | None = None
        elements, members = _hash_all(words), _hash_all(words[::2])
        for entry in reversed(self._entries):
            if entry.is_open and entry.tag == tag and entry.db is db and entry.key == key:
                if entry.hashes == (members if entry.end == BY_SCORE else elements):
                    found = entry
                    if tag:
                        break
        return found

    def close(self, pop: JournalEntry) -> None:
        """Forget a pop, because its reply has left or it cannot be undone."""
        self._close(pop)
        self._trim()

    def _close(self, pop: JournalEntry) -> None:
        if pop.is_open:
            assert pop.key is not None
            pop.is_open = False
            count = self.keys.pop(pop.key) - 1
            if count:
                self.keys[pop.key] = count

    def take_back(self, pop: JournalEntry) -> tuple[int, int] | None:
        """Close a pop, and return None unless the caller must put its elements back now.

        Otherwise return their distance from the list's end, and the deadline for a new key, or 0.
        """
        place = self._find_place(pop) if pop.is_open else None
        if place is not None:
            assert pop.key is not None
            entry = JournalEntry(RETURN, pop.db, pop.key, pop.end)
            entry.length, entry.time_ns = _measure(pop.db, pop.key), pop.time_ns
            self._entries.append(entry)
            self.size += 1
        self.close(pop)
        return place

    def _find_place(self, pop: JournalEntry) -> tuple[int, int] | None:
        assert pop.key is not None
        later: list[JournalEntry] = []
        for entry in reversed(self._entries):
            if entry is pop:
                break
            if entry.db is pop.db and (entry.key is None or entry.key == pop.key):
                later.append(entry)
        later.reverse()
        distance, deadline = 0, pop.deadline
        lengths = [entry.length for entry in later] + [_measure(pop.db, pop.key)]
        for at, entry in enumerate(later):
            if entry.kind == RESET or (entry.kind == WRITE and entry.hashes & pop.hashes):
                return None
            deadline = entry.deadline or deadline
            is_behind = entry.kind == RETURN and entry.time_ns > pop.time_ns
            if entry.end == pop.end and entry.kind != POP and not is_behind:
                distance = max(0, distance + lengths[at + 1] - entry.length)
        if not lengths[-1] and 0 < deadline <= self._keyspace.now:
            return None
        return min(distance, lengths[-1]), deadline

    # Later writes.

    def note_write(self, db: Database, command: Command, argv: list[bytes]) -> None:
        """Record a write that is about to run, if it names a key with open pops."""
        only_key = command.only_key
        if command.flags & ADMIN or (0 < only_key < len(argv) and argv[only_key] not in self.keys):
            return
        try:
            positions = command.key_positions(argv)
        except ValueError:
            return  # the command will fail
        for at in positions:
            if argv[at] not in self.keys:
                continue
            if command.traits & traits.OTHER_DATABASES:
                for each in self._keyspace.databases:
                    self._add(JournalEntry(RESET, each, argv[at], NOWHERE))
            elif "RO" not in dict(command.keys_with_flags(argv))[at]:
                self._add(self._describe_write(db, command.name, argv, at))

    def _describe_write(
        self, db: Database, name: bytes, argv: list[bytes], at: int
    ) -> JournalEntry:
        key = argv[at]
        entry = JournalEntry(WRITE, db, key, _find_end(name, argv, at))
        entry.length, entry.deadline = _measure(db, key), db.deadline(key) or 0
        if name in _ADD_MEMBERS:
            entry.hashes = _hash_all(argv[:2:-2])
        elif name in _NAME_ELEMENTS:
            entry.hashes = _hash_all(argv[2:] if name == b"zrem" else argv[-1:])
        elif name in _TIME_UNITS and len(argv) == 3:
            unit, is_relative = _TIME_UNITS[name]
            deadline = unit * (parse_integer(argv[2]) or 0) + is_relative * self._keyspace.now
            if self._keyspace.now < deadline < 1 << 62:
                entry.deadline = deadline
            else:
                entry.kind = RESET
        elif entry.end == NOWHERE:
            entry.kind = RESET
        return entry

    def deleted_automatically(self, db: Database, request: list[bytes]) -> None:
        if self.keys:
            for key in request[1:]:
                if key in self.keys:
                    self._add(JournalEntry(RESET, db, key, NOWHERE))

    def flushed(self, databases: list[Database]) -> None:
        for db in databases:
            self._add(JournalEntry(RESET, db, None, NOWHERE))

    def swapped(self, first: Database, second: Database) -> None:
        self.flushed([first, second])

    def loaded(self) -> None:
        self.expire(1 << 62)

    # Limits.

    def _add(self, entry: JournalEntry) -> None:
        self._entries.append(entry)
        self.size += 1 + len(entry.hashes)
        self._trim()

    def _trim(self) -> None:
        entries = self._entries
        while entries and (self.size > MAX_HASHES or not entries[0].is_open):
            entry = entries.popleft()
            self.size -= 1 + len(entry.hashes)
            self._close(entry)

    def expire(self, now_ns: int) -> None:
        """Forget the pops that are older than MAX_AGE_NS."""
        while self._entries and self._entries[0].time_ns < now_ns - MAX_AGE_NS:
            self.close(self._entries[0])

    # The replies of direct clients.

    def settle_replies(self, session: Session, has_left: bool) -> None:
        """Close the pops whose replies are about to be sent, unless their client has left.

        Such a client gets nulls instead.
        """
        unsent = session.unsent_pops
        assert unsent is not None
        for at, wire in enumerate(session.out):
            pop = unsent.pop(id(wire), None)
            if pop is not None and has_left:
                session.out[at] = encode(NULL_ARRAY, session.protocol)
                self.undelivered.append(pop)
            elif pop is not None:
                self.close(pop.entry)
        if session.no_pending_replies:
            self.abandon(session)  # errors have replaced the replies of any others

    def abandon(self, session: Session) -> None:
        """Note that a client will get no reply to its remaining pops."""
        if session.unsent_pops is not None:
            self.undelivered += session.unsent_pops.values()
            session.unsent_pops = None


def _find_end(name: bytes, argv: list[bytes], at: int) -> int:
    """Return where a push, pop or move changes its key ``argv[at]``, or else NOWHERE."""
    if name in _MOVES:
        return LEFT if argv[at + 2].lower() == b"left" else RIGHT
    if name in _TAIL_MOVES:
        return RIGHT if at == 1 else LEFT
    if name in _MULTI_POPS:
        word = argv[-3] if argv[-2].lower() == b"count" and argv[-1].isdigit() else argv[-1]
        return LEFT if word.lower() == b"left" else RIGHT
    return _ENDS.get(name, NOWHERE)


def _measure(db: Database, key: bytes) -> int:
    value = db.stored(key)
    return len(value) if isinstance(value, Collection) else int(value is not None)


def _hash_all(words: list[bytes]) -> frozenset[int]:
    return frozenset([hash(word) for word in words])


def _flatten(items: list[Reply], words: list[bytes]) -> None:
    for item in items:
        if isinstance(item, list):
            _flatten(item, words)
        elif isinstance(item, float):
            words.append(format_double(item))
        else:
            assert isinstance(item, bytes)
            words.append(item)
