"""Which deaths of masters count against a request that was in flight."""

from __future__ import annotations

import pytest

from sentrio.cluster.router.upstream.deaths import MAX_PROMPT_BYTES, MIN_WAIT_NS, DeathCount


@pytest.mark.parametrize(
    ("heard_ns", "size", "limit"),
    [(0, 10, 2), (2 * MIN_WAIT_NS, 10, 3), (2 * MIN_WAIT_NS, MAX_PROMPT_BYTES + 1, 2)],
    ids=["prompt", "waiting", "large"],
)
def test_only_a_waiting_request_gets_a_third_master(heard_ns: int, size: int, limit: int) -> None:
    count = DeathCount()
    for death in range(1, limit + 1):
        assert not count.is_exhausted(False)
        count.note_loss(f"run {death}", heard_ns, size)
        count.note_sending(death, 0)
    assert count.is_exhausted(False)


def test_connections_to_one_server_count_once() -> None:
    count = DeathCount()
    for _ in range(5):
        count.note_loss("run", 0, 10)
    assert not count.is_exhausted(False)
