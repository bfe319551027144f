"""The rules of a blocking command in the router, as transcripts of what the machine asks for."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.cluster.router.sessions.blocking.wait_machine import (
    GRACE_MS,
    UNBLOCKED,
    Place,
    WaitDriver,
    WaitMachine,
)
from sentrio.node.engine.blocking_arguments import LIST, STREAM, BlockingArguments

ELEMENT: Final = b"+job\r\n"
NOTHING: Final = b"*-1\r\n"
BUSY: Final = b"-BUSY Redis is busy running a script.\r\n"
DECISION_MS: Final = 30_000


class RecordedWait(WaitDriver):
    """A started command for two keys. Its nodes give nothing back unless a test says so."""

    def __init__(self, shards: int, kind: int = LIST) -> None:
        super().__init__()
        self.places: list[Place] = []
        self._shards = shards
        self._actions: list[str] = []
        if kind == LIST:
            arguments = BlockingArguments(b"BLPOP a b 0".split(), kind, 1, 2)
        else:
            arguments = BlockingArguments(b"XREAD BLOCK 0 STREAMS a b $ $".split(), kind, 4, 2)
            arguments.ids_at = 6
        self.machine = WaitMachine(self, arguments, DECISION_MS)
        self.machine.start(0)
        self.take()

    def take(self) -> str:
        actions, self._actions = self._actions, []
        return ", ".join(actions)

    def block(self, is_outranked: bool = False) -> RecordedWait:
        for place in self.places:
            self.machine.confirm(place, is_outranked, [])
        assert self.take() == "blocked"
        return self

    def group_keys(self) -> list[list[int]]:
        return [[0], [1]]

    def count_local_keys(self) -> int:
        return 2 // self._shards

    def register(self, place: Place, after_pause: bool) -> None:
        self.places.append(place)
        self._actions.append("register later" if after_pause else "register")

    def recall(self, place: Place) -> bool:
        self._actions.append("recall")
        return False

    def attempt(self, depth: int) -> None:
        self._actions.append(f"attempt {depth}")

    def cancel_attempt(self) -> bool:
        self._actions.append("cancel")
        return False

    def fence(self) -> None:
        self._actions.append("fence")

    def set_timer(self, delay_ms: int) -> None:
        self._actions.append(f"timer {delay_ms}")

    def note_blocked(self) -> None:
        self._actions.append("blocked")

    def give_back(self, wire: bytes) -> bool:
        self._actions.append("give back")
        return True

    def answer(self, ending: str, wire: bytes) -> None:
        self._actions.append(ending)

    def release(self) -> None:
        self._actions.append("release")


def test_there_is_one_attempt_at_a_time() -> None:
    wait = RecordedWait(shards=2).block()
    wait.machine.wake(wait.places[0], 0)
    wait.machine.wake(wait.places[1], 0)
    assert wait.take() == "attempt 1"
    wait.machine.end_attempt(NOTHING)
    assert wait.take() == "register, register, attempt 2"


def test_a_timeout_waits_until_the_node_has_given_the_wait_back() -> None:
    wait = RecordedWait(shards=1).block()
    wait.machine.expire()
    assert wait.take() == f"timer {GRACE_MS}, recall"
    wait.machine.take_back(wait.places[0])
    assert wait.take() == "timed out, release"


@pytest.mark.parametrize(("wire", "ending"), [(ELEMENT, "replied"), (NOTHING, "unblocked")])
def test_an_attempt_in_flight_decides_how_an_unblocked_command_ends(
    wire: bytes, ending: str
) -> None:
    wait = RecordedWait(shards=2).block()
    wait.machine.wake(wait.places[1], 0)
    wait.machine.stop(UNBLOCKED)
    wait.machine.expire()
    assert wait.take() == "attempt 2, cancel"
    wait.machine.end_attempt(wire)
    assert wait.take() == f"{ending}, release"


def test_a_pop_that_its_node_does_not_decide_is_fenced_and_followed_to_its_end() -> None:
    wait = RecordedWait(shards=1).block()
    wait.machine.stop(UNBLOCKED)
    wait.machine.expire()
    assert wait.take() == f"recall, timer {DECISION_MS}, undecided, fence"
    wait.machine.take_result(ELEMENT)
    assert wait.take() == "give back, release"


def test_a_client_that_has_closed_its_side_is_fenced_first_and_still_answered() -> None:
    wait = RecordedWait(shards=1).block()
    wait.machine.leave()
    wait.machine.take_result(ELEMENT)
    assert wait.take() == f"fence, recall, timer {DECISION_MS}, give back, unblocked, release"


def test_a_killed_client_gets_no_answer_and_is_not_registered_again() -> None:
    wait = RecordedWait(shards=1).block()
    wait.machine.close()
    wait.machine.take_back(wait.places[0])
    assert wait.take() == "fence, recall, release"


def test_a_read_ends_without_waiting_for_its_node() -> None:
    wait = RecordedWait(shards=1, kind=STREAM)
    wait.machine.expire()
    wait.machine.expire()
    assert wait.take() == f"timer {GRACE_MS}, timed out, release"


def test_a_timeout_tries_for_the_elements_that_were_left_to_earlier_clients() -> None:
    wait = RecordedWait(shards=2).block(is_outranked=True)
    wait.machine.expire()
    wait.machine.end_attempt(NOTHING)
    assert wait.take() == f"timer {GRACE_MS}, attempt 2, timed out, release"


def test_a_read_is_not_attempted_before_all_its_ids_are_resolved() -> None:
    wait = RecordedWait(shards=2, kind=STREAM)
    wait.machine.confirm(wait.places[0], False, [b"1-1"])
    wait.machine.wake(wait.places[0], 0)
    assert wait.take() == ""
    wait.machine.confirm(wait.places[1], False, [b"0-0"])
    assert wait.take() == "attempt 2"


def test_only_a_new_command_gets_busy() -> None:
    new, blocked = RecordedWait(shards=2), RecordedWait(shards=2).block()
    for wait in (new, blocked):
        wait.machine.take_refusal(wait.places[0], BUSY)
    assert (new.take(), blocked.take()) == ("replied, release", "register later")
