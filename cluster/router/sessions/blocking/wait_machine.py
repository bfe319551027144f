"""The state machine of a command that waits for keys. It does no I/O.

The command has a *place* in the queues of each node that owns some of its keys, and the nodes
decide whose turn it is. If one node has all the keys, the command is *delegated*: that node
executes it as soon as there is data. Otherwise, and whenever the node cannot execute the command,
the node wakes the router, which makes an *attempt*: it executes the command without blocking, like
any other request of the client.

::

    WAITING <---> ATTEMPTING
       |              |
       +--> STOPPING <+         Each state may also lead straight to ENDED.
               |
               v
             ENDED

Rules:

1. **At most one party can take an element.** There is one attempt at a time, and a delegated
   command is attempted only while its node has released its place.
2. **A write ends empty-handed only when it is known to have taken nothing.** Until then it is
   STOPPING, and an element still wins over the timeout or CLIENT UNBLOCK. If its node does not
   decide within ``router-timeout``, the reply says that the outcome is unknown.
3. **A departure comes before all later requests.** A write whose client has left is fenced at once,
   and is followed to its end. What a pop has taken meanwhile goes back, and is then not sent.
4. **A timeout misses no data.** It waits until each node has looked at the keys, for up to
   GRACE_MS. If there were elements for earlier clients, it makes one last attempt.
5. **A client counts as blocked only when all nodes have queued it,** and have resolved XREAD's
   ``$``. Nothing is attempted with a ``$``, which would skip entries.
6. **As in Redis, only a new command gets BUSY.**
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Final

from mypy_extensions import mypyc_attr

from sentrio.cluster.router.encoded import NULLS
from sentrio.node.engine.blocking_arguments import CONSUMER_GROUP, STREAM, BlockingArguments
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.retries import BUSY, NOT_EXECUTED, UNCONFIRMED

# How long after a client's timeout the router still waits for nodes that have not answered.
GRACE_MS: Final = 1000

WAITING: Final = "waiting"
ATTEMPTING: Final = "attempting"
STOPPING: Final = "stopping"
ENDED: Final = "ended"

# How a command can end for its client.
REPLIED: Final = "replied"  # with a node's reply
TIMED_OUT: Final = "timed out"
UNBLOCKED: Final = "unblocked"  # by CLIENT UNBLOCK, or by the end of the client's input
WITHDRAWN: Final = "withdrawn"  # because the router is stopping
UNDECIDED: Final = "undecided"  # it may or may not have taken an element


class Place:
    """The wait for those keys of a command that one node has. ``positions`` index ``awaited``."""

    def __init__(self, positions: list[int]) -> None:
        self.positions = positions
        self.is_confirmed = False  # the node has looked at the keys
        self.is_released = False  # the client has left the node's queues without being served


@mypyc_attr(allow_interpreted_subclasses=True)
class WaitDriver:
    """What the machine needs from its router. Any action may call the machine before it returns."""

    def group_keys(self) -> list[list[int]]:
        """Return the positions of the awaited keys, grouped by their owners."""
        raise NotImplementedError

    def count_local_keys(self) -> int:
        """Return how many leading keys have the same owner as the first."""
        raise NotImplementedError

    def register(self, place: Place, after_pause: bool) -> None:
        """Ask the keys' owner for a place, now or at the next tick."""
        raise NotImplementedError

    def recall(self, place: Place) -> bool:
        """Return True if no node has a place. Otherwise ask its node to give it back."""
        raise NotImplementedError

    def attempt(self, depth: int) -> None:
        """Execute the command without blocking. A pop looks only at its first ``depth`` keys."""
        raise NotImplementedError

    def cancel_attempt(self) -> bool:
        """Cancel the attempt in progress. Return False if it may be executed anyway."""
        raise NotImplementedError

    def fence(self) -> None:
        """Keep the command from taking what any later request pushes."""
        raise NotImplementedError

    def set_timer(self, delay_ms: int) -> None:
        """Call :meth:`WaitMachine.expire` after a delay, instead of at any earlier time set."""
        raise NotImplementedError

    def note_blocked(self) -> None:
        """Count the client as blocked."""
        raise NotImplementedError

    def give_back(self, wire: bytes) -> bool:
        """Handle what a write took for a client that has left, and return whether it goes back.

        If so, the client must not get the encoded reply ``wire``.
        """
        raise NotImplementedError

    def answer(self, ending: str, wire: bytes) -> None:
        """End the command for its client. With REPLIED, ``wire`` is the encoded reply."""
        raise NotImplementedError

    def release(self) -> None:
        """Give up all places. This is the last call, and no event follows it."""
        raise NotImplementedError


class WaitMachine:
    """One blocking command. ``decision_timeout_ms`` is the limit of rule 2."""

    def __init__(
        self, driver: WaitDriver, arguments: BlockingArguments, decision_timeout_ms: int
    ) -> None:
        self.state = WAITING
        self.is_write = arguments.kind != STREAM
        self.is_delegated = False  # if so, there is exactly one place
        self.has_blocked = False  # all nodes have confirmed that there was nothing to take
        self._driver = driver
        self._arguments = arguments
        self._decision_timeout_ms = decision_timeout_ms
        self._places: list[Place] = []
        # The *depth* of an attempt is the number of leading keys that it looks at.
        self._depth = 0  # of the attempt in progress, or 0
        self._due_depth = 0  # of the attempt that a node has asked for, or 0
        self._has_run = False  # an attempt has looked at all keys
        self._is_outranked = False  # a key had elements, but they were meant for earlier clients
        self._is_expired = False  # the timeout has passed
        self._has_left = False  # the client may no longer read a reply
        self._is_closed = False  # the client takes no answer any more
        self._ending = TIMED_OUT, b""  # while STOPPING: the answer if nothing has been taken

    @property
    def is_new(self) -> bool:
        """True until the command has seen all its keys."""
        return not (self.has_blocked or self._has_run)

    # The client's events.

    def start(self, likely_depth: int) -> None:
        """Begin. ``likely_depth`` is the depth at which data are expected, or 0 if none are."""
        arguments = self._arguments
        if arguments.timeout_ms:
            self._driver.set_timer(arguments.timeout_ms)
        if self._driver.count_local_keys() == len(arguments.keys):
            self.is_delegated = True
            self._add_places([list(range(len(arguments.awaited)))])
        elif arguments.kind == CONSUMER_GROUP:
            self._attempt(len(arguments.keys))  # checks the IDs, and creates the consumer
        elif likely_depth and not arguments.has_open_ids:
            self._attempt(min(likely_depth, len(arguments.keys)))
        else:
            self._add_places(self._driver.group_keys())

    def expire(self) -> None:
        """Handle the timeout, the end of its grace period, or that of the wait for a decision."""
        if self.state == STOPPING:
            if not self.is_write:
                self._end(*self._ending)
            elif not self._depth:  # an attempt has a deadline of its own
                self._driver.answer(UNDECIDED, b"")
                self.close()
        elif not self._is_expired:
            self._is_expired = True
            self._driver.set_timer(GRACE_MS)
            self._advance()
        elif self.is_write:
            self.stop(TIMED_OUT)
        else:
            self._end(TIMED_OUT, b"")

    def stop(self, ending: str, wire: bytes = b"") -> None:
        """End the command like this, as soon as it is certain that it has taken nothing."""
        if self.state in (STOPPING, ENDED):
            return
        self.state, self._ending = STOPPING, (ending, wire)
        if self._depth:
            if self._driver.cancel_attempt() or not self.is_write:
                self._end(ending, wire)
        elif self._recall():
            self._end(ending, wire)
        elif not self._is_closed:
            self._driver.set_timer(self._decision_timeout_ms if self.is_write else GRACE_MS)

    def leave(self) -> None:
        """Note that the client has closed its side of the connection. It still gets an answer."""
        if self.is_write and not self._has_left:
            self._driver.fence()
        self._has_left = True
        self.stop(UNBLOCKED)

    def close(self) -> None:
        """Note that the client takes no answer any more."""
        if self.state != ENDED:
            self._is_closed = True
            if self.is_write:
                self.leave()
            else:
                self._end(UNBLOCKED, b"")

    # The nodes' events.

    def confirm(self, place: Place, is_outranked: bool, ids: list[bytes]) -> None:
        """Note that a node has looked at its keys. ``ids`` are XREAD's, with ``$`` resolved."""
        place.is_confirmed = True
        self._is_outranked |= is_outranked
        for number, resolved in enumerate(ids):
            self._arguments.resolve_id(place.positions[number], resolved)
        self._advance()

    def take_refusal(self, place: Place, wire: bytes) -> None:
        """Handle the error with which a node has refused a place."""
        if not self.needs(place):
            self.take_back(place)
        elif wire.startswith(UNCONFIRMED) or (wire.startswith(BUSY) and self.has_blocked):
            self._driver.register(place, True)
        else:
            self.stop(REPLIED, wire)

    def regroup(self, place: Place, has_new_owner: bool) -> None:
        """Replace a place that was refused because its node no longer has all of its keys."""
        self._places.remove(place)
        is_local = self._driver.count_local_keys() == len(self._arguments.keys)
        if self.is_delegated and is_local and has_new_owner:
            self._add_places([place.positions])
            return
        self.is_delegated = False
        self._add_places([[at] for at in place.positions])
        if self._arguments.kind == CONSUMER_GROUP and self.is_new:
            self._due_depth = 1
            self._advance()

    def needs(self, place: Place) -> bool:
        """Return whether a place is worth asking for again."""
        return self.state != STOPPING and not (self._is_expired and place.is_confirmed)

    def take_back(self, place: Place) -> None:
        """Continue after a node has dropped a place without serving it."""
        if not self.needs(place):
            place.is_released = True
            self._advance()
        elif not place.is_released:
            self._driver.register(place, False)

    def wake(self, place: Place, number: int) -> None:
        """Attempt the command, because the key with this index in a place has something for it."""
        place.is_released = True
        depth = place.positions[number] + 1
        self._due_depth = min(self._due_depth or depth, depth)
        self._advance()

    def take_result(self, wire: bytes) -> None:
        """End with the encoded reply of the executed command."""
        if self._has_left and self.is_write and wire[0] != ERROR and self._driver.give_back(wire):
            self._end(UNBLOCKED, b"")
        else:
            self._end(REPLIED, wire)

    def end_attempt(self, wire: bytes) -> None:
        """Handle the encoded reply to the attempt in progress."""
        is_complete, self._depth = self._depth == len(self._arguments.keys), 0
        self._has_run |= is_complete
        is_busy = self.has_blocked and wire.startswith(BUSY)
        is_empty = is_busy or wire in NULLS
        if self.state == STOPPING and (is_empty or wire.startswith(NOT_EXECUTED)):
            self._end(*self._ending)
        elif not is_empty:
            self.take_result(wire)
        elif self._is_expired and is_complete:
            self._end(TIMED_OUT, b"")
        else:
            # The node would wake the command again at once if a script holds its other keys, or if
            # the entry to be claimed has been deleted.
            self._wait_again(is_busy or self._arguments.min_idle_ms >= 0)

    # Transitions.

    def _advance(self) -> None:
        """Attempt the command, end it or count it as blocked, if one of these is due."""
        if self.state == STOPPING and not self._depth and self._recall():
            self._end(*self._ending)
        if self.state != WAITING or self._arguments.has_open_ids:
            return
        if self._due_depth:
            self._attempt(self._due_depth)
        elif not all(place.is_confirmed for place in self._places):
            return
        elif self._is_expired:
            if not self._recall():
                return
            if self._is_outranked:
                self._attempt(len(self._arguments.keys))  # the others' router may be frozen
            else:
                self._end(TIMED_OUT, b"")
        elif not self.has_blocked:
            self.has_blocked = True
            self._driver.note_blocked()

    def _add_places(self, groups: list[list[int]]) -> None:
        added = [Place(positions) for positions in groups]
        self._places += added
        self._register(added, False)

    def _register(self, places: list[Place], after_pause: bool) -> None:
        for place in places:
            if self.state != ENDED:  # a refusal may have come at once
                place.is_released = place.is_confirmed = False
                self._driver.register(place, after_pause)

    def _recall(self) -> bool:
        """Return True if no node can serve the command. Otherwise ask its node to give it back."""
        if not self.is_delegated:
            return True
        place = self._places[0]
        place.is_released = place.is_released or self._driver.recall(place)
        return place.is_released

    def _attempt(self, depth: int) -> None:
        assert not self.is_delegated or self._places[0].is_released, "two parties could pop"
        self.state, self._due_depth = ATTEMPTING, 0
        if self._arguments.is_pop:
            self._depth = max(depth, self._driver.count_local_keys())
        else:
            self._depth = len(self._arguments.keys)
        self._driver.attempt(self._depth)

    def _wait_again(self, after_pause: bool) -> None:
        self.state = WAITING
        if self._places:
            self._register([place for place in self._places if place.is_released], after_pause)
            self._advance()
        else:
            self._add_places(self._driver.group_keys())

    def _end(self, ending: str, wire: bytes) -> None:
        self.state = ENDED
        if self._depth:
            self._driver.cancel_attempt()
        if not self._is_closed:
            self._driver.answer(ending, wire)
        self._driver.release()
