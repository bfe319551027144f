"""The messages that a coordinator and a participant send each other.

A request takes locks, executes steps, and may end the transaction, in that order::

    CLUSTER TRANSACTION <id> <mode> <shared locks> <exclusive locks> <ending> <its slots> <step> ...

Locks and slots are numbers separated by spaces. A step consists of its kind, the number of its
words, and the words. ``TRANSACTION_RO`` is the same command for requests that log nothing.

The reply is an array: a status, the participant's fencing token, its clock in Unix milliseconds,
and the replies of the steps in the client's protocol. The reply to a COMMIT also has the replies of
all deferred steps. With the status UNAVAILABLE there are no step replies, but there may be an error
that gives the reason.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from librt.strings import BytesWriter

from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD, Locks
from sentrio.node.protocol import retries
from sentrio.node.protocol.number import convert_integer, parse_integer
from sentrio.node.protocol.replies import split_aggregate

# A request's mode, which says how its locks are acquired.
TRY: Final = b"TRY"  # takes the transaction's first locks at a shard; fails if one is not free
# Only queues for the locks. After the status READY or the GRANTED push, a TRY can take them. The
# only reply is the highest ticket that the shard has seen.
WAIT: Final = b"WAIT"
MORE: Final = b"MORE"  # a later request; fails if an additional lock is not free
# The first round of an optimistic read for several clients, which must not wait for a commit.
READ_COMMITTED: Final = b"READ_COMMITTED"
VALIDATE: Final = b"VALIDATE"  # the second round of an optimistic read (:mod:`.optimistic`)

# A request's ending, which says what happens to the transaction after the request's steps.
KEEP: Final = b"KEEP"
RELEASE: Final = b"RELEASE"  # discard the changes, and release the locks
# Log the locks and the changes. The arguments are a slot of each participant, the receiver's first.
PREPARE: Final = b"PREPARE"
PREPARE_IF_CHANGED: Final = b"PREPARE_IF_CHANGED"  # like KEEP for a part without changes
COMMIT: Final = b"COMMIT"  # apply the changes; for a prepared part, the argument is its slot
LOGGED_ENDINGS: Final = (PREPARE, PREPARE_IF_CHANGED, COMMIT)

MAX_CLOCK_SKEW_MS: Final = 250
"""A shard whose clock differs from the coordinator's by more than this uses its own time."""

# Steps that have no reply.
#
# The transaction's time and the coordinator's clock, in Unix ms. The default is the node's clock.
TIME: Final = b"AT"
TOKEN: Final = b"TOKEN"  # the fencing token, which a first request needs in order to prepare
TICKET: Final = b"TICKET"  # the place of a WAIT in the queue. The default, 0, is the front
# For how many ms longer than usual the shard waits for a silent coordinator. It never decreases.
GRACE: Final = b"GRACE"
ROOM: Final = b"ROOM"  # the bytes that the replies of the request's commands may take together
DURABLE: Final = b"DURABLE"  # has no words; the reply waits until the shard has fsynced its log
# Sets the database and RESP version of the following steps. If ACLs apply to these steps, the user,
# the proof of its login and the context for ACL LOG follow. The client's modes, if any, come last.
CONTEXT: Final = b"AS"
# Like CONTEXT, for steps that may run although memory is full, such as the steps of RENAME or of a
# script that has already written.
OOM_CONTEXT: Final = b"AS_OOM"
SLOT_COUNT: Final = b"SLOTS"  # how many slots the coordinator thinks the shard has
# One word with a number for each following step, except for the contexts. These ranks order the
# messages and keyspace events of all shards, and show where the requests of a batch end.
RANKS: Final = b"RANKS"
RANKS_PER_REQUEST: Final = 1 << 32  # a request's steps rank after those of all earlier requests
GIVE: Final = b"GIVE"  # another shard's key and its value, as input for the next command
USE: Final = b"USE"  # keys of this shard that the next command uses without naming them
# A failed optimistic read has counted the keyspace hits and misses of the following steps. The only
# word is empty.
COUNTED: Final = b"COUNTED"
# Steps that have a reply.
#
# CHECK checks a command's ACL permissions, and for a write the memory and disk limits. The reply is
# what the command would return if its keys did not exist. For a script, the reply is the script's
# source and Lua's memory limit.
CHECK: Final = b"CHECK"
# Checks permissions only. The words are the context for ACL LOG (empty to log nothing) and a
# command. The reply is OK or the ACL error. That error is an ordinary step reply, and does not make
# the status REFUSED.
PERMIT: Final = b"PERMIT"
# Checks only the memory and disk limits. The step is refused if they would refuse a write command.
# The only word is the command's name, before any `rename-command`.
ADMIT: Final = b"ADMIT"
# The words are a request that runs a script. The reply is 0 if the node knows that script, and it
# has the flag `no-writes`.
MAY_WRITE: Final = b"MAY_WRITE"
# The words are the name of a watch and its number of keys here. The reply is 0 if none has changed.
WATCHED: Final = b"WATCHED"
READ: Final = b"READ"  # a command that changes nothing
WRITE: Final = b"WRITE"  # a single-slot write, executed now and undone if necessary
SCRIPT: Final = b"SCRIPT"  # like WRITE, for a script whose declared keys are in one slot
# Reports a long script that the router runs. The words are "SCRIPT" or "FUNCTION" (empty once it
# has ended) and its age in ms. The reply is OK, or the script's error if it has been killed.
RUNNING: Final = b"RUNNING"
TRIAL: Final = b"TRIAL"  # like WRITE, but undone at once; shows whether the command would fail
# Returns a key's value, or null. The key may be followed by a size limit in bytes. For a value that
# exceeds the limit or the chunk size, the reply is an array of its size in bytes and its length.
FETCH: Final = b"FETCH"
APPLY: Final = b"APPLY"  # a command for several slots that changes nothing
# Runs any command for several slots, and keeps its changes to this shard's keys. The reply has the
# command's encoded reply and, for each changed key that came from GIVE, an array of the key, its
# database, its value and its events. A key of this shard with a large value gets such an array too.
# If a module's command has used keys that were not provided, the reply is null and those keys.
EXPORT: Final = b"EXPORT"
# Like EXPORT, for a command with small inputs that changes only this shard's keys. The reply is the
# command's.
STORE: Final = b"STORE"
# Stores a key that an EXPORT on another shard has changed. A preceding GIVE carries the value. The
# words are the key, its database and its keyspace events.
ADOPT: Final = b"ADOPT"
# Reads one chunk of a large value. The words are the chunk's number (from 0), a source such as
# KEY_SOURCE, and the name that the receiver gives the value. The reply is the chunk. After the last
# chunk it is the value's time to live in ms, or 0 if it has none.
SEND: Final = b"SEND"
# Receives a chunk of a command's input. The words are the chunk's number, the chunk and a name.
RECEIVE: Final = b"RECEIVE"
# Adds a chunk of a large value to a temporary key. Unlike RECEIVE, it reaches the AOF and the
# replicas. The words are the chunk's number, the chunk, the key's name and its database.
STAGE: Final = b"STAGE"
# Runs a command that may need linked keys in other slots (`node/engine/links.py`), like READ or
# WRITE. The words are a count, that many words with encoded reads and their replies in turn, and
# the command. The reply is null and the reads that the command still needs, or else its encoded
# reply and the writes that it sends. Of a RENAME to another slot, only the preparation runs.
LINKED: Final = b"LINKED"
UNLINKED: Final = b"UNLINKED"  # refused with NEEDS_LINKS if its only word, a key, has links
# A command that cannot be undone. It is checked now, and runs at the commit on behalf of no client.
DEFER: Final = b"DEFER"
# Wraps the kind and the words of a read-only step. If the step is slow, a child process executes
# it, and the reply is a ticket with which the result is fetched later, or an error if all children
# are busy (`node/engine/proxies.py`).
OFFLOAD: Final = b"OFFLOAD"
QUICK: Final = b"QUICK"  # like OFFLOAD, but a slow step gets the busy error instead of a child
# The steps of a module's command that needs all shards (`cluster/managed/modules/relaying.py`).
# Long data are divided into several words.
#
# Starts the command, whose request is the words. The reply is an array of two elements: REPLIED and
# the command's reply, or MODULE_CALL or MODULE_STORE and the data of a step for every shard.
MODULE_START: Final = b"MODULE_START"
# Continues the command. The words are the packed replies of all shards to that step. The reply is
# like that of MODULE_START.
MODULE_RESUME: Final = b"MODULE_RESUME"
# Runs a shard function. The reply is a string for MODULE_RESUME, or else the number of a slot that
# is open for a key-by-key move.
MODULE_CALL: Final = b"MODULE_CALL"
MODULE_STORE: Final = b"MODULE_STORE"  # replaces the modules' metadata; the reply is a string
REPLIED: Final = b"REPLIED"
# Refuses a step that may need linked keys. The next attempt uses LINKED for all such commands.
NEEDS_LINKS: Final = b"-TRYAGAIN The transaction must follow links\r\n"
NEEDS_ROUTER: Final = b"-TRYAGAIN The router must run the script\r\n"  # refuses a SCRIPT step
NEEDS_SEPARATION: Final = b"-TRYAGAIN The requests of the batch must run separately\r\n"
STEP_TICKET: Final = b"-DEFERRED "
STEP_CROWDED: Final = retries.TRY_AGAIN

# The statuses with which a shard's reply to CLUSTER TRANSACTION begins.
DONE: Final = b"+DONE\r\n"
# The part is prepared, but its messages, metadata or deferred commands take effect only with the
# COMMIT, and no lock hides that. So the clients must not be answered earlier.
NEEDS_COMMIT: Final = b"+NEEDS_COMMIT\r\n"
UNCHANGED: Final = b"+UNCHANGED\r\n"  # PREPARE_IF_CHANGED has not prepared the part
STALE: Final = b"+STALE\r\n"  # the request's fencing token or time is out of date
UNCOMMITTED: Final = b"+UNCOMMITTED\r\n"  # READ_COMMITTED has met a change that is not committed
READY: Final = b"+READY\r\n"  # the transaction is queued, and its turn has come
QUEUED: Final = b"+QUEUED\r\n"
LOCKED: Final = b"+LOCKED\r\n"  # a lock is not free
UNAVAILABLE: Final = b"+UNAVAILABLE\r\n"  # the node does not serve a slot, or not at the moment
LOST: Final = b"+LOST\r\n"  # the node does not know the transaction, or has aborted it
REFUSED: Final = b"+REFUSED\r\n"  # a step was refused; its error follows the earlier replies

# Answers to CLUSTER TRANSACTION_STATUS, with which shards ask each other about a transaction.
IS_PREPARED: Final = "prepared"
IS_COMMITTED: Final = "committed"
# Committed, but not yet durably on enough copies, so the other shards must remember their outcomes.
IS_COMMITTING: Final = "committing"
IS_ABSENT: Final = "absent"  # the transaction is forgotten, or will never be prepared here
IS_ELSEWHERE: Final = "elsewhere"  # the node cannot answer for that slot

# The push message that tells a QUEUED transaction that its turn has come. Its ID and CRLF follow.
GRANTED: Final = b">2\r\n+granted\r\n+"
# The same for requests that were refused at a lock. Their turns' numbers follow, between blanks.
CALLED: Final = b">2\r\n+called\r\n+"

# How a transaction's step encodes a value. The encoding is empty if the key does not exist. A small
# value is its time to live, a colon and its DUMP payload. Any other value is, or begins with, one
# of these markers.
EXISTING: Final = b"?"  # the key exists, but the command only overwrites or moves its value
KEY_SOURCE: Final = b"k"  # a source for SEND: the value of the key that follows
RESULT_SOURCE: Final = b"r"  # a source for SEND: the EXPORT result whose number follows
RECEIVED: Final = b"@"  # the value was sent in chunks; its time to live, ":" and name follow
# The value has only some of its key's members. The key's full length, ":" and the value follow.
SUBSET: Final = b"<"


# Positions in a request's arguments.
MODE_INDEX: Final = 3
ENDING_INDEX: Final = 6
FIRST_STEP: Final = 8
FIRST_REPLY: Final = 3  # the position of the first step's reply in a response

_COUNTS: Final = [b"%d" % count for count in range(32)]


class StepRefused(Exception):
    """A step was refused. ``wire`` is the encoded error that gives the reason."""

    def __init__(self, wire: bytes) -> None:
        super().__init__(wire)
        self.wire = wire


class TransferFailed(Exception):
    """A value that was being sent is gone. Another attempt may succeed."""


class TransactionRequest:
    """A parsed request. ``steps`` has (kind, words) for each step that sets no other field."""

    __slots__ = (
        *("txid", "mode", "locks", "lock_texts", "ending", "slots"),
        *("time", "clock", "token", "ticket", "grace_ms", "room", "is_durable", "steps"),
    )

    def __init__(self, argv: list[bytes]) -> None:
        """Parse the arguments of CLUSTER TRANSACTION. Raises ValueError."""
        self.txid = argv[2]
        self.mode = argv[3]
        self.locks = parse_locks(argv[4], argv[5])
        self.lock_texts = argv[4], argv[5]
        self.ending = argv[ENDING_INDEX]
        self.slots = parse_numbers(argv[7])
        self.time = self.clock = self.ticket = self.grace_ms = self.room = 0
        self.token = -1
        self.is_durable = False
        self.steps: list[tuple[bytes, list[bytes]]] = []
        if not self.txid.isalnum() or self.mode not in (TRY, WAIT, MORE):
            raise ValueError("the ID or the mode is invalid")
        if self.ending not in (KEEP, RELEASE) and self.ending not in LOGGED_ENDINGS:
            raise ValueError("the ending is invalid")
        if any(slot >= WHOLE_SHARD for slot in self.slots) or (self.prepares and not self.slots):
            raise ValueError("the ending's slots are invalid")
        at = FIRST_STEP
        while at < len(argv):
            kind = argv[at]
            end = at + 2 + (_parse_natural(argv[at + 1]) if at + 1 < len(argv) else 0)
            if not (at + 2 < end <= len(argv) or (kind == DURABLE and end == at + 2)):
                raise ValueError("a step is incomplete")
            if self.steps or not self._read_option(kind, argv[at + 2 : end]):
                self.steps.append((kind, argv[at + 2 : end]))
            at = end

    def _read_option(self, kind: bytes, words: list[bytes]) -> bool:
        if kind == TIME:
            self.time, self.clock = convert_integer(words[0]), convert_integer(words[-1])
            if not 0 < self.time < 1 << 62:
                raise ValueError("the time is invalid")
        elif kind == TOKEN:
            self.token = convert_integer(words[0])
        elif kind == TICKET:
            self.ticket = _parse_natural(words[0])
        elif kind == GRACE:
            self.grace_ms = _parse_natural(words[0])
        elif kind == ROOM:
            self.room = _parse_natural(words[0])
        elif kind == DURABLE:
            self.is_durable = True
        else:
            return False
        return True

    @property
    def prepares(self) -> bool:
        """Whether the request may prepare its part."""
        return self.ending in (PREPARE, PREPARE_IF_CHANGED)

    @property
    def may_log(self) -> bool:
        """Whether the receiving shard may have to write to its log for this request."""
        return self.ending in LOGGED_ENDINGS or any(kind == STAGE for kind, _ in self.steps)

    @property
    def only_locks(self) -> bool:
        """Whether the request only takes or releases shared locks."""
        has_more = bool(self.steps or self.ticket or self.grace_ms) or any(self.locks.values())
        return not has_more and self.ending in (KEEP, RELEASE)


def make_request(
    txid: bytes, mode: bytes, locks: Locks, ending: bytes, slots: list[int], is_logged: bool
) -> list[bytes]:
    """Return a CLUSTER TRANSACTION request without steps.

    ``is_logged`` must be True if the receiving shard may have to write to its log for the request.
    """
    name = b"TRANSACTION" if is_logged else b"TRANSACTION_RO"
    shared, exclusive = format_locks(locks)
    return [b"CLUSTER", name, txid, mode, shared, exclusive, ending, format_numbers(slots)]


def add_step(request: list[bytes], kind: bytes, words: list[bytes]) -> None:
    """Append a step to a CLUSTER TRANSACTION request."""
    request.append(kind)
    request.append(_COUNTS[len(words)] if len(words) < len(_COUNTS) else b"%d" % len(words))
    request.extend(words)


def encode_response(status: bytes, token: int, clock: int, replies: list[bytes]) -> bytes:
    """Return a shard's reply to CLUSTER TRANSACTION. ``replies`` are encoded."""
    count = len(replies) + FIRST_REPLY
    return b"*%d\r\n%b:%d\r\n:%d\r\n%b" % (count, status, token, clock, b"".join(replies))


def split_response(wire: bytes) -> list[bytes]:
    r"""Return the encoded elements of a participant's reply.

    >>> split_response(encode_response(DONE, 7, 1000, [b"_\r\n"]))
    [b'+DONE\r\n', b':7\r\n', b':1000\r\n', b'_\r\n']
    """
    return split_aggregate(wire)


def format_locks(locks: Locks) -> tuple[bytes, bytes]:
    """Return the shared locks and the exclusive locks, as text."""
    if not locks:
        return b"", b""
    shared, exclusive = BytesWriter(), BytesWriter()
    for lock, is_exclusive in locks.items():
        _write_number(exclusive if is_exclusive else shared, lock)
    return shared.getvalue(), exclusive.getvalue()


def parse_locks(shared: bytes, exclusive: bytes) -> Locks:
    """Reverse :func:`format_locks`. Raises ValueError."""
    locks: Locks = {}
    for lock in parse_numbers(shared):
        locks[lock] = False
    for lock in parse_numbers(exclusive):
        locks[lock] = True
    return locks


def format_numbers(numbers: list[int]) -> bytes:
    """Return slots or locks as text."""
    return b" ".join([b"%d" % number for number in numbers])


def _write_number(out: BytesWriter, number: int) -> None:
    if len(out):
        out.append(32)
    out.write(b"%d" % number)


def parse_numbers(text: bytes) -> list[int]:
    """Parse space-separated slots or locks. Raises ValueError."""
    numbers: list[int] = []
    if text:
        for word in text.split():
            number = _parse_natural(word)
            if number & WHOLE_SHARD and number != WHOLE_SHARD:
                raise ValueError(f"there is no slot {number}")
            numbers.append(number)
    return numbers


def _parse_natural(word: bytes) -> int:
    number = parse_integer(word)
    if number is None or number < 0:
        raise ValueError(f"{word[:20]!r} is not a natural number")
    return number
