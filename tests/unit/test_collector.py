"""Python's cyclic garbage collector: it skips the data, and clients leave no cycles."""

from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest

from sentrio.node.engine.session import Session
from sentrio.node.system.collector import (
    CLI_THRESHOLD,
    YOUNG_THRESHOLD,
    collector_paused,
    relax_collector,
    tune_collector,
)
from tests.inprocess import LocalServer


@pytest.fixture
def collector() -> Iterator[None]:
    """Restore the collector's settings after the test."""
    thresholds = gc.get_threshold()
    yield
    gc.set_threshold(*thresholds)
    gc.enable()


@pytest.mark.usefixtures("collector")
def test_commands_search_for_no_garbage_while_they_import_modules() -> None:
    relax_collector()
    gc.collect()
    before = gc.get_stats()[0]["collections"]
    kept = [[n] for n in range(CLI_THRESHOLD // 2)]
    assert gc.get_stats()[0]["collections"] == before
    assert len(kept) == CLI_THRESHOLD // 2


@pytest.mark.usefixtures("collector")
def test_the_collector_only_looks_at_new_objects() -> None:
    gc.unfreeze()  # what tests/suites.py has frozen
    tune_collector()
    assert gc.get_freeze_count() > 0
    seen: list[int] = []

    def look(phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            seen.append(info["generation"])

    gc.callbacks.append(look)
    try:
        kept = [[n] for n in range(100 * YOUNG_THRESHOLD)]
    finally:
        gc.callbacks.remove(look)
    assert len(kept) == 100 * YOUNG_THRESHOLD
    assert len(seen) >= 90
    assert set(seen) == {0}


@pytest.mark.usefixtures("collector")
def test_what_is_loaded_is_not_looked_at_at_all() -> None:
    tune_collector()
    gc.collect()
    frozen = gc.get_freeze_count()
    seen: list[int] = []

    def look(phase: str, info: dict[str, int]) -> None:
        seen.append(info["generation"])

    gc.callbacks.append(look)
    try:
        with collector_paused():
            kept = [[n] for n in range(10 * YOUNG_THRESHOLD)]
        assert not seen
    finally:
        gc.callbacks.remove(look)
    assert gc.isenabled()
    assert gc.get_freeze_count() >= frozen + len(kept)


def test_a_collector_that_is_not_tuned_is_left_alone() -> None:
    with collector_paused():
        assert gc.isenabled()


def sessions() -> int:
    return sum(1 for thing in gc.get_objects() if type(thing) is Session)


@pytest.mark.usefixtures("collector")
@pytest.mark.parametrize(
    "requests",
    [
        ["PING", "SET k v", "GET k", "NOSUCH", "GET", "INCR k", "LPUSH k x"],
        ["SUBSCRIBE a b", "PSUBSCRIBE c*", "UNSUBSCRIBE a"],
        ["WATCH k", "MULTI", "SET k v", "GET k"],
        ["MULTI", "SET k v", "LPUSH k x", "EXEC"],
        ["BLPOP nosuch 0"],
        ["BLPOP nosuch 10"],
        ["MONITOR"],
        ["CLIENT REPLY OFF", "PING"],
        ["CLIENT NO-TOUCH ON", "CLIENT SETNAME me", "GET k", "RESET"],
        ["HELLO 3", "SUBSCRIBE a", "PING"],
        ["CONFIG SET maxmemory 1", "SET k v", "CONFIG SET maxmemory 0"],
        ["QUIT"],
    ],
    ids=lambda requests: requests[0],
)
def test_a_client_that_has_gone_leaves_no_cycle(requests: list[str]) -> None:
    with LocalServer() as server:
        gc.freeze()  # or each count would visit all objects of the test process
        gc.disable()
        before = sessions()
        for _ in range(10):
            client = server.connect()
            for request in requests:
                client.send(*request.split())
            client.close()
            del client
        # The engine may still refer to the last client.
        assert sessions() - before <= 1
