"""What the backlog keeps for a replica counts towards the replica's output limit."""

from __future__ import annotations

import pytest

from sentrio.node.engine.component import find_component
from sentrio.node.replication.replica import CATCHING_UP, WAIT_BGSAVE_END, Replica
from sentrio.node.replication.replication import Replication
from tests.support.engine.inprocess import LocalServer


class Stage:
    """A master with one replica whose connection takes no data."""

    def __init__(self, limit: str, state: int) -> None:
        self.server = LocalServer(
            *("--client-output-buffer-limit", f"replica {limit}", "--repl-backlog-size", "16kb")
        )
        replication = find_component(self.server.engine.components, Replication)
        self.side = replication.master_side
        replication.history.serve(16384)
        self.replica = Replica(self.server.connect().session)
        self.replica.state = state
        self.replica.session.close = self._close
        self.side._feed.replicas[self.replica.session.id] = self.replica
        self.side._feed.follow_log()
        self.closed = 0

    def _close(self) -> None:
        self.closed += 1
        del self.side._feed.replicas[self.replica.session.id]

    def write(self, size: int) -> None:
        self.server.connect()("SET", "key", "x" * size)

    def run(self, seconds: float) -> None:
        """Let time pass, with ten ticks a second."""
        for _ in range(round(seconds * 10)):
            self.replica.session.last_read_ms = (
                self.server.keyspace.now
            )  # it sends acknowledgements
            self.server.advance(0.1)

    @property
    def is_cut(self) -> bool:
        return self.closed == 1


@pytest.fixture(params=[WAIT_BGSAVE_END, CATCHING_UP])
def state(request: pytest.FixtureRequest) -> int:
    """Return a state in which the replica is sent a snapshot, or the backlog."""
    assert isinstance(request.param, int)
    return request.param


def test_hard_limit_disconnects_immediately(state: int) -> None:
    stage = Stage("100kb 0 0", state)
    stage.write(90_000)
    stage.run(1.0)
    assert not stage.is_cut
    stage.write(20_000)
    stage.run(0.1)
    assert stage.is_cut


def test_nothing_is_kept_for_a_client_that_wants_only_the_snapshot() -> None:
    stage = Stage("100kb 0 0", WAIT_BGSAVE_END)
    stage.replica.snapshot_only = True
    for _ in range(50):
        stage.write(100_000)
    stage.run(1.0)
    assert not stage.is_cut
    assert sum(stage.side._feed.measure()) < 2_000_000


def test_soft_limit_disconnects_after_its_duration(state: int) -> None:
    stage = Stage("0 100kb 5", state)
    stage.write(110_000)
    stage.run(4.9)
    assert not stage.is_cut
    stage.run(0.4)
    assert stage.is_cut


def test_a_replica_that_recovers_in_time_stays(state: int) -> None:
    stage = Stage("0 100kb 5", state)
    stage.write(110_000)
    stage.run(4.0)
    stage.replica.position += 50_000
    stage.run(1.0)
    stage.write(50_000)
    stage.run(4.0)
    assert not stage.is_cut
