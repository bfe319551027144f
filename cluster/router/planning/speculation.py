"""Saves round trips for a script that the router runs, by predicting the replies to its calls.

Most replies either are the same in every run, like that to EXISTS for a job, or are ignored, like
that to XADD. The script therefore continues with the reply that the same call got last time, and
its commands are sent later, together. The real replies are compared with the predictions before the
script counts as finished. If any differs, the script is *replayed* from its start with the real
replies. The replay must make exactly the calls that have been executed, or the attempt is aborted.
A prediction can thus cost time, but never changes a result.

This is speculative execution as in Speculator (Nightingale, Chen and Flinn, 2005).
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.cluster.transactions.protocol.shortcuts import SPECULATION, ShortcutFailed
from sentrio.cluster.transactions.protocol.steps import Finish
from sentrio.node.protocol.replies import ERROR

MAX_SITES: Final = 4_096  # the limit for the call sites of all scripts together
MAX_PREDICTION_BYTES: Final = 2_048
FIRST_VERIFICATION: Final = 256  # the number of calls after which predictions are first verified
# The limit for the calls and replies that a run records for replays. Beyond it, each call takes a
# round trip, which delays all requests that need the script's locks. The limit is enough for a job
# queue's script to move 50,000 due jobs of 1 kB.
MAX_RECORD_BYTES: Final = 256 * 1024 * 1024
# Once the calls since the last real reply take so many bytes, the script waits for a real one. They
# go to a shard in one request, which both sides hold several times before the shard can refuse it.
MAX_UNSENT_BYTES: Final = 1024 * 1024
BYTES_PER_CALL_TIME: Final = 1_024  # replaying this many bytes costs about as much as one call
CALL_BYTES: Final = 256  # the memory overhead of a recorded call, besides its arguments and reply
# After a wrong prediction has misled a script, the call site is not predicted for PENALTY calls. A
# call whose reply equals the previous reply counts as REPEAT_CREDIT calls, so a site with stable
# replies is soon predicted again.
PENALTY: Final = 8_192
REPEAT_CREDIT: Final = 128


class CallSite:
    """A place in a script that calls a command. ``reply`` is its last reply, or b""."""

    __slots__ = ("reply", "penalty")

    def __init__(self) -> None:
        self.reply = b""
        self.penalty = 0

    def predict(self) -> bytes:
        """Return the encoded reply that the next call will probably get, or b""."""
        return b"" if self.penalty else self.reply

    def observe(self, reply: bytes) -> None:
        """Store a real reply as the next prediction, and reduce any penalty for a wrong one."""
        if self.penalty:
            self.penalty = max(self.penalty - (REPEAT_CREDIT if reply == self.reply else 1), 0)
        if len(reply) <= MAX_PREDICTION_BYTES and reply[0] != ERROR:
            self.reply = reply


# Identifies a call site: the script's digest, the user, the names of the previous and the current
# command, the number of arguments, and the protocol. The user is included so that no script sees a
# reply that was meant for another user.
SiteKey = tuple[bytes, bytes, bytes, bytes, int, int]


class RecordedCall:
    """A call of a script. ``reply`` is what the script got. ``finish`` returns the real reply."""

    __slots__ = ("argv", "is_executed", "protocol", "site", "reply", "finish", "was_wrong")

    def __init__(self, argv: list[bytes], is_executed: bool, protocol: int, site: CallSite) -> None:
        self.argv = argv
        self.is_executed = is_executed
        self.protocol = protocol
        self.site = site
        self.reply = b""
        self.finish: Finish | None = None  # None: `reply` is the real one
        self.was_wrong = False  # the reply was predicted, and the real one differs

    def matches(self, argv: list[bytes], is_executed: bool, protocol: int) -> bool:
        """Return whether a call made during a replay is the same as this recorded call."""
        return argv == self.argv and is_executed == self.is_executed and protocol == self.protocol


class Speculation:
    """Records the calls of one run of a script. ``sites`` is shared by all runs.

    The record takes at most half as many bytes as the script's ``memory_limit``. If the script
    has started before a node has checked its request, ``confirm`` returns whether that went well.
    """

    __slots__ = (
        "calls",
        "_confirm",
        "_sites",
        "_script",
        "_user",
        "_previous",
        "_verified",
        "_has_predictions",
        "_replayed",
        "_size",
        "_sent_size",
        "_max_size",
        "_next_verification",
    )

    def __init__(
        self,
        sites: dict[SiteKey, CallSite],
        script: bytes,
        user: bytes,
        memory_limit: int,
        confirm: Callable[[], bool] | None,
    ) -> None:
        self.calls: list[RecordedCall] = []
        self._sites = sites
        self._script = script
        self._user = user
        self._previous = b""
        self._verified = 0  # the number of leading calls whose replies have been verified
        self._confirm = confirm
        self._has_predictions = confirm is not None
        self._replayed = 0  # the total number of calls in all replays so far
        self._size = 0
        self._sent_size = 0  # `_size` when the last real reply arrived
        self._max_size = min(memory_limit // 2, MAX_RECORD_BYTES)
        self._next_verification = FIRST_VERIFICATION  # in calls since the start of the script's run

    def begin_call(
        self, name: bytes, argv: list[bytes], is_executed: bool, protocol: int
    ) -> RecordedCall:
        """Record the next call. :meth:`end_call` must follow."""
        key = (self._script, self._user, self._previous, name, len(argv), protocol)
        site = self._sites.get(key) if is_executed else CallSite()
        if site is None:
            if len(self._sites) >= MAX_SITES:
                self._sites.clear()
            site = self._sites[key] = CallSite()
        self._previous = name
        call = RecordedCall(argv, is_executed, protocol, site)
        self.calls.append(call)
        return call

    def end_call(self, call: RecordedCall, reply: bytes, finish: Finish | None) -> None:
        """Record a call's reply. If it is a prediction, ``finish`` later returns the real one."""
        call.reply = reply
        call.finish = finish
        self._size += CALL_BYTES + len(reply)
        for word in call.argv:
            self._size += len(word)
        if finish is None:
            call.site.observe(reply)
            self._sent_size = self._size
        else:
            self._has_predictions = True

    def may_defer(self) -> bool:
        """Return whether the calls that have not been sent are small enough for one more."""
        return self._size - self._sent_size < MAX_UNSENT_BYTES

    def has_predictions(self) -> bool:
        """Return whether the script has got a predicted reply that has not been verified yet."""
        return self._has_predictions

    def is_due(self) -> bool:
        """Return whether the predictions must be verified before the next call.

        Verification is due whenever the number of calls has doubled, so that all replays together
        take linear time. It is due later if the replies are large, since they make each replay
        slow.
        """
        return len(self.calls) >= self._next_verification or self._size > self._max_size

    def is_exhausted(self) -> bool:
        """Return whether further predictions would take too much memory, or too many replays."""
        is_slow = self._replayed > 2 * len(self.calls) + FIRST_VERIFICATION
        return is_slow or self._size > self._max_size

    def compare(self) -> bool:
        """Compare the predictions with the real replies. Return whether a replay is needed.

        The real replies must have arrived. Raises ShortcutFailed.
        """
        if self._confirm is not None and not self._confirm():
            raise ShortcutFailed(SPECULATION)
        self._confirm = None
        needs_replay = False
        for call in self.calls[self._verified :]:
            if call.finish is not None:
                reply = call.finish()
                call.site.observe(reply)
                call.was_wrong = reply != call.reply
                needs_replay |= call.was_wrong
                self._size += len(reply) - len(call.reply)
                call.reply = reply
                call.finish = None
        self._verified = len(self.calls)
        self._sent_size = self._size
        self._next_verification = max(
            2 * self._verified, FIRST_VERIFICATION, self._size // BYTES_PER_CALL_TIME
        )
        self._has_predictions = False
        self._replayed += len(self.calls) if needs_replay else 0
        return needs_replay

    def blame(self, position: int) -> None:
        """Penalize the call site that made a replay diverge from the first run at ``position``.

        The replies of a penalized site are not predicted for a while. The most likely cause of the
        divergence is the last wrong prediction before that position. If that guess is wrong, a
        later run blames the next candidate. If no earlier prediction was wrong, the script depends
        on something else, such as the clock. All mispredicted sites are then penalized, so that
        later runs of the script need no replay at all.
        """
        for call in reversed(self.calls[:position]):
            if call.was_wrong:
                call.site.penalty = PENALTY
                return
        for call in self.calls[position:]:
            if call.was_wrong:
                call.site.penalty = PENALTY
