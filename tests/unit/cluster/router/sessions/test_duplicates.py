"""Messages that two nodes deliver to the router for one subscriber."""

from __future__ import annotations

from sentrio.cluster.router.sessions.duplicates import MAX_DELAY_NS, Duplicates


def admit(duplicates: Duplicates, messages: str, now_ns: int = 0) -> str:
    """Offer a message for each letter, and return those that are delivered."""
    return "".join(each for each in messages if duplicates.admit(each.encode(), now_ns))


def test_one_node_may_deliver_equal_messages() -> None:
    assert admit(Duplicates(), "aab") == "aab"


def test_messages_from_the_former_node_are_deduplicated_once() -> None:
    duplicates = Duplicates()
    admit(duplicates, "abc")
    duplicates.note_change()
    assert admit(duplicates, "bcdc") == "dc"


def test_old_messages_are_not_deduplicated() -> None:
    duplicates = Duplicates()
    admit(duplicates, "a")
    admit(duplicates, "bc", 2 * MAX_DELAY_NS)
    duplicates.note_change()
    assert admit(duplicates, "ab", 2 * MAX_DELAY_NS) == "a"
    assert admit(duplicates, "c", 4 * MAX_DELAY_NS) == "c"
