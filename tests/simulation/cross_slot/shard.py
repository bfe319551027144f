"""A shard with synchronous replication, reduced to a log of which a failover may lose the end."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from sentrio.cluster.transactions.protocol import messages
from sentrio.cluster.transactions.protocol.locks import SLOT_MASK, WHOLE_SHARD, Locks
from sentrio.cluster.transactions.protocol.messages import TransactionRequest, encode_response
from sentrio.cluster.transactions.protocol.participant import Participant
from sentrio.cluster.transactions.protocol.state import TransactionPart
from tests.simulation.timeline import Action
from tests.workload.platform import Broken

if TYPE_CHECKING:
    from tests.simulation.cross_slot.world import CrossSlotWorld

TOKENS_PER_PROCESS: Final = 1_000_000


class Unit(NamedTuple):
    """What is logged at once: the new contents of slots, and an entry of the participant."""

    lists: dict[int, tuple[bytes, ...]]
    entry: bytes


def transmit(argv: list[bytes]) -> TransactionRequest:
    """Parse a request from copies of its words, as if they had come from a socket.

    Without copies, code that compares a word with a constant by `is` would work only in tests.
    """
    return TransactionRequest([bytes(bytearray(word)) for word in argv])


class Shard:
    """The driver of a participant. Its commands are ``LLEN slot`` and ``RPUSH slot token``."""

    def __init__(self, world: CrossSlotWorld, name: str) -> None:
        self.name = name
        self.lists: dict[int, tuple[bytes, ...]] = {}
        self._world = world
        self._log: list[Unit] = []
        self._committed = 0  # units that the replica has
        self._held: list[Action] = []  # replies that wait for it
        self._process = 0
        self._on_grant: dict[bytes, Action] = {}
        self.participant = Participant(self, 0)
        self.participant.begin(0)

    # Requests.

    def receive(
        self, argv: list[bytes], link: int, reply: Callable[[bytes], None], on_grant: Action
    ) -> None:
        """Process a coordinator's request."""
        request = transmit(argv)
        replies: list[bytes] = []
        status = self.participant.receive(request, link, self._world.now_ms, replies)
        self._world.note(self.name, f"{b' '.join(argv[2:]).decode()}: {status.decode().strip()}")
        if status == messages.QUEUED:
            self._on_grant[request.txid] = on_grant
        wire = encode_response(status, self.participant.token, self.read_clock(), replies)
        self.hold(partial(reply, wire))
        self._grant()

    def push(self, slot: int, token: bytes) -> int:
        """Execute an ordinary request, and return the former length. -1: the slot is locked."""
        if self.participant.locks.find_holder(slot, True):
            return -1
        self.write({slot: (*self.lists[slot], token)})
        return len(self.lists[slot]) - 1

    def tick(self) -> None:
        """Let time pass."""
        self.participant.tick(self._world.now_ms)
        self._grant()

    def _grant(self) -> None:
        for part in self.participant.grant():
            self._on_grant.pop(part.txid)()

    # The log.

    def write(self, lists: dict[int, tuple[bytes, ...]], entry: bytes = b"") -> None:
        """Change slots, and log that."""
        self.lists |= lists
        self._log.append(Unit(lists, entry))
        self._world.timeline.after(self._world.draw.choice([0.001, 0.01, 0.1]), self.replicate)

    def hold(self, send: Action) -> None:
        """Send a reply when all that it may depend on is committed."""
        if self._committed == len(self._log):
            send()
        else:
            self._held.append(send)

    def replicate(self) -> None:
        """Commit the whole log."""
        self._committed = len(self._log)
        held, self._held = self._held, []
        for send in held:
            send()

    def fail_over(self) -> None:
        """Replace the master by a replica, which has loaded a snapshot and followed the log."""
        draw, now = self._world.draw, self._world.now_ms
        del self._log[draw.randint(self._committed, len(self._log)) :]
        self._held = []
        self.replicate()
        self._process += 1
        self.participant = Participant(self, self._process * TOKENS_PER_PROCESS)
        self.lists = {}
        snapshot_at = draw.randint(0, len(self._log))
        for count, unit in enumerate(self._log, 1):
            self.lists |= unit.lists
            self.participant.replay(unit.entry, now)
            if count == snapshot_at:
                snapshot = self.participant.dump()
                self.participant.clear()
                self.participant.replay(snapshot, now)
        self.participant.begin(now)

    def may_give_away(self, slot: int) -> bool:
        """Return whether a slot may move now."""
        return not self.participant.is_using(1 << slot)

    # The participant's driver.

    def may_lock(self, locks: Locks) -> bool:
        return all(
            lock == WHOLE_SHARD or self._world.owners[lock & SLOT_MASK] is self for lock in locks
        )

    def read_clock(self) -> int:
        return self._world.clock + ord(self.name[-1])  # the shards' clocks differ

    def has_expired_keys(self, locks: Locks, time: int) -> bool:
        return False

    def may_log(self) -> bool:
        return self._world.draw.random() < 0.9

    def may_finish(self) -> bool:
        return self.may_log()

    def check_commands(self, part: TransactionPart) -> bool:
        return True

    def execute(
        self, part: TransactionPart, steps: list[tuple[bytes, list[bytes]]], replies: list[bytes]
    ) -> bool:
        for kind, words in steps:
            if kind == messages.SLOT_COUNT and int(words[0]) != self._world.owners.count(self):
                return False
            if kind in (messages.READ, messages.WRITE):
                own = sum(change[2] == words[1] and change[1] != b"LLEN" for change in part.changes)
                replies.append(b":%d\r\n" % (len(self.lists[int(words[1])]) + own))
            if kind == messages.DEFER:
                part.needs_commit = True
            if kind in (messages.WRITE, messages.DEFER):
                part.changes.append([kind, *words])
        return True

    def end_steps(self, part: TransactionPart) -> None:
        assert not part.slots

    def prepare(self, part: TransactionPart) -> None:
        """Do nothing, because this shard publishes no messages."""

    def commit(
        self, part: TransactionPart, make_entry: Callable[[list[bytes]], bytes]
    ) -> list[bytes]:
        if part.changes and self._world.commit_times.setdefault(part.txid, part.time) != part.time:
            raise Broken(f"{self.name} commits {part.txid!r} at another time than other shards")
        replies = []
        lists: dict[int, tuple[bytes, ...]] = {}
        for kind, _, key, *tokens in part.changes:
            slot = int(key)
            if self._world.owners[slot] is not self:
                raise Broken(f"{self.name} commits {part.txid!r} in slot {slot}, which has moved")
            before = lists.get(slot, self.lists[slot])
            lists[slot] = (*before, *tokens)
            if kind == messages.DEFER:
                replies.append(b":%d\r\n" % len(before))
        self.write(lists, make_entry(replies))
        return replies

    def discard(self, part: TransactionPart) -> None:
        self._on_grant.pop(part.txid, None)

    def append(self, entry: bytes) -> None:
        self.write({}, entry)

    def is_silent(self, link: int) -> bool:
        return link in self._world.silent_links

    def ask(self, questions: list[tuple[int, bytes]]) -> None:
        for slot, txid in questions:
            learn = partial(self._learn, self.participant, slot, txid)
            self._world.send(partial(self._world.owners[slot].answer, slot, txid, learn))

    def answer(self, slot: int, txid: bytes, learn: Callable[[str], None]) -> None:
        """Answer another shard's question."""
        if self._world.owners[slot] is self:
            state = self.participant.answer(slot, txid)
            self._world.note(self.name, f"says that {txid.decode()} is {state}")
            self.hold(partial(self._world.send, partial(learn, state)))

    def _learn(self, asker: Participant, slot: int, txid: bytes, state: str) -> None:
        if asker is self.participant:
            resolved = asker.resolved
            asker.learn(slot, txid, state, self._world.now_ms)
            self._world.counts[f"resolved as {state}"] += asker.resolved - resolved
