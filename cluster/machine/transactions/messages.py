"""What a coordinator and a participant send each other.

A request locks slots, executes steps, and may end the transaction, in that order::

    CLUSTER TRANSACTION <id> <mode> <shared slots> <exclusive slots> <ending> <its slots> <step> ...

Lists of slots are numbers with spaces between them. A step is its kind, the number of its words,
and these. ``TRANSACTION_RO`` is the same for requests that log nothing.

The reply is an array: a status, the participant's fencing token, the part's time, the shard's
latest LSN (:mod:`.dependencies`), and the replies of the steps in the client's protocol. After
COMMIT, those of all deferred steps follow. After UNAVAILABLE, at most an error gives the reason.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.cluster.machine.transactions.dependencies import parse_lsns
from sentrio.cluster.machine.transactions.locks import WHOLE_SHARD, Locks
from sentrio.node.protocol import retries
from sentrio.node.protocol.replies import ReplySplitter

# Modes.
TRY: Final = b"TRY"  # the transaction's first request here. It fails if a lock is not free
WAIT: Final = b"WAIT"  # the same, but it is queued, and must be sent again after a push message
MORE: Final = b"MORE"  # a later request. It fails if a further lock is not free

# Endings.
KEEP: Final = b"KEEP"
RELEASE: Final = b"RELEASE"  # discard the changes, and release the locks
PREPARE: Final = b"PREPARE"  # log the changes. Its slot is one of the deciding shard
COMMIT: Final = b"COMMIT"  # at that shard, its slots are that one and one of each prepared shard

# Steps that have no reply.
TIME: Final = b"AT"  # the transaction's time in Unix milliseconds. Without it, the node's is used
LSNS: Final = b"AFTER"  # with COMMIT: the LSNs of the prepared parts, or that of the decision
# The database and protocol of the next steps. If they are checked, the user, the password and the
# context for ACL LOG follow.
CONTEXT: Final = b"AS"
# The same for steps that may run although memory is full, such as those of RENAME, or of a script
# that has already written.
OOM_CONTEXT: Final = b"AS_OOM"
SLOT_COUNT: Final = b"SLOTS"  # how many slots the coordinator thinks the shard has
GIVE: Final = b"GIVE"  # another shard's key for the next command, and its value (see below)
USE: Final = b"USE"  # keys of this shard that the next command uses without naming them
# Steps with a reply.
# Checks a command's rights, and for a write the rules of memory and disk. It replies as the command
# does without data, or for a script with the source and the memory limit of Lua.
CHECK: Final = b"CHECK"
# The context for ACL LOG, or an empty word for no entry, and a command. The reply is OK, or the
# denial of the command, which does not count as a refusal of the step.
PERMIT: Final = b"PERMIT"
# A write command's name, before any `rename-command`. The step is refused if the rules of memory or
# disk would refuse that command.
ADMIT: Final = b"ADMIT"
READ: Final = b"READ"  # a command that changes nothing
WRITE: Final = b"WRITE"  # a command for one slot, executed now and undone if need be
TRIAL: Final = b"TRIAL"  # the same, but undone at once. It tells whether the command would fail
# A key's value, or null. After the key may come a number of bytes. A value that is larger than
# that, or than a chunk, stays where it is, and the reply is its size.
FETCH: Final = b"FETCH"
APPLY: Final = b"APPLY"  # a command for several slots that changes nothing
# Any command for several slots. Its changes of this shard's keys are kept. The reply has the
# command's encoded reply and, for each given key that has changed, an array of the key, its
# database, its value and its events. So it has for a key of this shard whose value is large. If a
# module's command has used keys that were not provided, the reply has null and these keys instead.
EXPORT: Final = b"EXPORT"
ADOPT: Final = b"ADOPT"  # a key, its database and its events from an EXPORT, after a GIVE
# The number of a chunk, counted from 0, a source, and the name that the receiver gives the value.
# The reply is that chunk, or after the last one the value's deadline, which is 0 if it has none.
SEND: Final = b"SEND"
RECEIVE: Final = b"RECEIVE"  # the number of a chunk, the chunk, and the name of a command's input
STAGE: Final = b"STAGE"  # the same for a temporary key, and its database. The node logs the chunk
DEFER: Final = b"DEFER"  # a command that is executed at the commit
# Wraps the kind and the words of a step that changes nothing. If that is slow, a child executes it,
# and the reply is a ticket, or the error that all children are busy (`node/engine/proxies.py`).
OFFLOAD: Final = b"OFFLOAD"
QUICK: Final = b"QUICK"  # the same, but no child is started: a slow step gets that error at once
STEP_TICKET: Final = b"-DEFERRED "
STEP_CROWDED: Final = retries.TRY_AGAIN

# Statuses.
DONE: Final = b"+DONE\r\n"
QUEUED: Final = b"+QUEUED\r\n"
LOCKED: Final = b"+LOCKED\r\n"  # a lock is not free
UNAVAILABLE: Final = b"+UNAVAILABLE\r\n"  # the node does not serve a slot, or not at the moment
LOST: Final = b"+LOST\r\n"  # it does not know the transaction, or has aborted it
REFUSED: Final = b"+REFUSED\r\n"  # a step may not run. Its error follows the earlier replies

# Answers to CLUSTER TRANSACTION_STATUS, by which participants ask each other.
IS_PREPARED: Final = "prepared"
IS_COMMITTED: Final = "committed"  # followed by a space and the transaction's time
IS_ABSENT: Final = "absent"  # it has ended, or will never commit here
IS_UNDECIDED: Final = "undecided"  # a recovery that is still in progress: ask again
IS_ELSEWHERE: Final = "elsewhere"  # the node cannot answer for that slot

GRANTED: Final = b">2\r\n+granted\r\n+"  # the push message, followed by the ID and CRLF

# A value in a step is empty if the key does not exist. A small one is its deadline, a colon and its
# DUMP payload. Otherwise it is, or begins with, one of these.
EXISTING: Final = b"?"  # it does not matter to the command, which overwrites or only moves it
KEY_SOURCE: Final = b"k"  # a source for SEND: the key that follows has the value
RESULT_SOURCE: Final = b"r"  # another one: an EXPORT has kept it, under the number that follows
RECEIVED: Final = b"@"  # it has been sent here. Its deadline, a colon and its name follow

# Commands that give their second key the value of their first, whatever that is.
MOVING_COMMANDS: Final = (b"rename", b"renamenx", b"copy")

# Positions in a request's arguments.
ENDING_INDEX: Final = 6
FIRST_STEP: Final = 8
LSN_INDEX: Final = 3  # in a response
FIRST_REPLY: Final = 4  # the position of the first step's reply in a response


class StepRefused(Exception):
    """A step may not run, for the reason in ``wire``, an encoded error."""

    def __init__(self, wire: bytes) -> None:
        super().__init__(wire)
        self.wire = wire


class TransferFailed(Exception):
    """A value that was being sent is gone. Another attempt may succeed."""


class TransactionRequest:
    """A parsed request. ``steps`` has the kind and the words of each step but TIME and LSNS."""

    __slots__ = ("txid", "mode", "locks", "ending", "slots", "time", "lsns", "steps")

    def __init__(self, argv: list[bytes]) -> None:
        """Parse the arguments of CLUSTER TRANSACTION. Raises ValueError."""
        self.txid = argv[2]
        self.mode = argv[3]
        self.locks = parse_locks(argv[4], argv[5])
        self.ending = argv[ENDING_INDEX]
        self.slots = parse_numbers(argv[7])
        self.time = 0
        self.lsns = b""
        self.steps: list[tuple[bytes, list[bytes]]] = []
        if not self.txid.isalnum() or self.mode not in (TRY, WAIT, MORE):
            raise ValueError("the ID or the mode is invalid")
        if self.ending not in (KEEP, RELEASE, PREPARE, COMMIT) or WHOLE_SHARD in self.slots:
            raise ValueError("the ending is invalid")
        if self.ending == PREPARE and len(self.slots) != 1:
            raise ValueError("PREPARE needs one slot")
        at = FIRST_STEP
        while at < len(argv):
            end = at + 2 + (int(argv[at + 1]) if at + 1 < len(argv) else 0)
            if not at + 2 < end <= len(argv):
                raise ValueError("a step is incomplete")
            if at == FIRST_STEP and argv[at] == TIME:
                self.time = int(argv[at + 2])
                if not 0 < self.time < 1 << 62:
                    raise ValueError("the time is invalid")
            elif argv[at] == LSNS:
                self.lsns = argv[at + 2]
                parse_lsns(self.lsns)
            else:
                self.steps.append((argv[at], argv[at + 2 : end]))
            at = end

    @property
    def may_log(self) -> bool:
        """Whether the participant may have to log something for it."""
        return self.ending in (PREPARE, COMMIT) or any(kind == STAGE for kind, _ in self.steps)

    @property
    def only_locks(self) -> bool:
        """Whether it takes or releases shared locks, and does nothing else."""
        return not self.steps and self.ending in (KEEP, RELEASE) and not any(self.locks.values())


def is_overwritten(name: bytes, flags: Sequence[str]) -> bool:
    """Return whether a command ignores the former value of a key that has these flags.

    Only the key's existence then matters, so its value does not have to move.
    """
    if name == b"renamenx":
        return "OW" in flags
    # SINTERSTORE declares that it reads its destination, too.
    return "update" in flags and ("OW" in flags or name == b"sinterstore")


def make_request(
    txid: bytes, mode: bytes, locks: Locks, ending: bytes, slots: list[int], is_logged: bool
) -> list[bytes]:
    """Return a request without steps. ``is_logged``: the participant may have to log something."""
    name = b"TRANSACTION" if is_logged else b"TRANSACTION_RO"
    shared, exclusive = format_locks(locks)
    return [b"CLUSTER", name, txid, mode, shared, exclusive, ending, format_numbers(slots)]


def add_step(request: list[bytes], kind: bytes, words: list[bytes]) -> None:
    """Append a step to a request."""
    request.append(kind)
    request.append(b"%d" % len(words))
    request.extend(words)


def encode_response(
    status: bytes, token: int, time: int, lsn: bytes, replies: list[bytes]
) -> bytes:
    """Return a participant's reply. ``replies`` are encoded."""
    count = len(replies) + FIRST_REPLY
    return b"*%d\r\n%b:%d\r\n:%d\r\n+%b\r\n%b" % (
        count,
        status,
        token,
        time,
        lsn,
        b"".join(replies),
    )


def split_response(wire: bytes) -> list[bytes]:
    r"""Return the encoded elements of a participant's reply.

    >>> split_response(encode_response(DONE, 7, 1000, b"5fe1:9", [b"_\r\n"]))
    [b'+DONE\r\n', b':7\r\n', b':1000\r\n', b'+5fe1:9\r\n', b'_\r\n']
    """
    return ReplySplitter().feed(wire[wire.find(b"\n") + 1 :])


def format_locks(locks: Locks) -> tuple[bytes, bytes]:
    """Return the shared and the exclusive slots."""
    if not locks:
        return b"", b""
    shared = [slot for slot, is_exclusive in locks.items() if not is_exclusive]
    exclusive = [slot for slot, is_exclusive in locks.items() if is_exclusive]
    return format_numbers(shared), format_numbers(exclusive)


def parse_locks(shared: bytes, exclusive: bytes) -> Locks:
    """Reverse :func:`format_locks`. Raises ValueError."""
    locks: Locks = {}
    for slot in parse_numbers(shared):
        locks[slot] = False
    for slot in parse_numbers(exclusive):
        locks[slot] = True
    return locks


def format_numbers(slots: list[int]) -> bytes:
    """Return a list of slots as text."""
    return b" ".join([b"%d" % slot for slot in slots]) if slots else b""


def parse_numbers(text: bytes) -> list[int]:
    """Return the slots in a text, among which may be WHOLE_SHARD. Raises ValueError."""
    slots = [int(word) for word in text.split()] if text else []
    for slot in slots:
        if not 0 <= slot <= WHOLE_SHARD:
            raise ValueError(f"there is no slot {slot}")
    return slots
