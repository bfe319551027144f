"""Python's cyclic garbage collector: it finds old cycles, and it skips the data."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator

import pytest

from sentrio.node.engine.session import Session
from sentrio.node.system import collector as tuning
from sentrio.node.system.collector import CLI_THRESHOLD, postpone_collection, tune_collector
from tests.support.engine.inprocess import LocalServer


class Cycle:
    """An object that only the cyclic collector can free."""

    def __init__(self) -> None:
        self.itself = self


@pytest.fixture
def collector() -> Iterator[None]:
    """Restore the collector's settings after the test."""
    thresholds, callbacks = gc.get_threshold(), gc.callbacks[:]
    yield
    gc.set_threshold(*thresholds)
    gc.callbacks[:] = callbacks
    gc.enable()


@pytest.mark.usefixtures("collector")
def test_a_tool_postpones_only_its_first_collection() -> None:
    usual = gc.get_threshold()
    gc.collect()
    postpone_collection()
    before = gc.get_stats()
    kept = [[n] for n in range(CLI_THRESHOLD // 2)]
    assert gc.get_stats() == before
    kept += [[n] for n in range(CLI_THRESHOLD)]
    assert gc.get_threshold() == usual


@pytest.mark.usefixtures("collector")
def test_cycles_that_have_survived_collections_are_freed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tuning, "MAX_PASS_NS", 10**12)
    tune_collector()
    alive: weakref.WeakSet[Cycle] = weakref.WeakSet()
    for _ in range(100):
        batch = [Cycle() for _ in range(1000)]
        alive.update(batch)
    assert len(alive) < 20_000


@pytest.mark.usefixtures("collector")
def test_a_pass_does_not_traverse_a_large_dataset() -> None:
    tune_collector()
    data = [[n] for n in range(1_000_000)]
    assert len(gc.get_objects()) < len(data) / 2  # the objects that are not frozen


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
