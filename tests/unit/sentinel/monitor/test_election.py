"""Elections: one vote per epoch, the counting of votes, and the turns of candidates."""

from __future__ import annotations

import pytest

from sentrio.sentinel.monitor.state import FAILOVER_IN_PROGRESS, O_DOWN, WAIT_START
from sentrio.sentinel.monitor.timing import Timings
from tests.unit.sentinel.monitor.stage import IP, MASTER, ME, Stage, run_id

TURN = Timings().election_turn
OTHER, THIRD = run_id(2000), run_id(2001)


def vote(stage: Stage, epoch: int, who: str) -> tuple[str, int]:
    """Return the sentinel's reply to a candidate."""
    return stage.machine.is_master_down(IP, MASTER, epoch, who, stage.now)[1:]


def test_one_vote_in_an_epoch() -> None:
    stage = Stage()
    stage.machine.context.unsaved = False
    assert vote(stage, 5, OTHER) == (OTHER, 5)
    assert stage.machine.context.unsaved
    assert stage.events == ["+new-epoch 5", f"+vote-for-leader {OTHER} 5"]
    stage.machine.context.unsaved = False
    assert vote(stage, 5, THIRD) == (OTHER, 5)
    assert vote(stage, 4, THIRD) == (OTHER, 5)
    assert not stage.machine.context.unsaved
    assert vote(stage, 6, THIRD) == (THIRD, 6)


def test_a_vote_in_a_known_epoch_is_saved_too() -> None:
    stage = Stage()
    stage.hear(2000, epoch=5)
    stage.machine.context.unsaved = False
    assert vote(stage, 5, OTHER) == (OTHER, 5)
    assert stage.machine.context.unsaved


def test_no_vote_in_a_past_epoch() -> None:
    stage = Stage()
    stage.hear(2000, epoch=9)
    assert vote(stage, 8, OTHER) == ("*", 0)


def test_after_a_restart_the_vote_is_not_given_again() -> None:
    stage = Stage()
    stage.master.leader_epoch = 5  # from the config file, which has the epoch but not the vote
    stage.machine.state.current_epoch = 5
    assert vote(stage, 5, OTHER) == ("*", 5)
    assert vote(stage, 6, OTHER) == (OTHER, 6)


def test_voter_delays_its_own_failover() -> None:
    stage = Stage(1001)
    vote(stage, 1, OTHER)
    stage.kill(MASTER)
    stage.run(1001)
    stage.agree()
    assert stage.master.has(O_DOWN)
    stage.run(20_000)
    assert not stage.master.has(FAILOVER_IN_PROGRESS)
    assert stage.logged[-1].startswith("Next failover delay")
    announced_ms = int(stage.logged[-1].split()[-2])
    assert announced_ms == pytest.approx(2 * stage.master.options.failover_timeout, abs=2000)
    for _ in range(30):
        stage.run(1000)
        stage.agree()
    assert "+try-failover" in stage.names_of_events()


def test_voter_fails_over_sooner_if_its_candidate_is_down() -> None:
    stage = Stage(1001)
    vote(stage, 1, OTHER)
    stage.kill(MASTER, 2000)
    for _ in range(13):
        stage.run(1000)
        stage.agree()
    assert "+try-failover" in stage.names_of_events()


def start(stage: Stage) -> None:
    """Let all sentinels consider the master down, and this one begin a failover in epoch 1."""
    stage.kill(MASTER)
    stage.run(1001)
    stage.agree()
    stage.run(len(stage.master.peers) * (TURN + 20))
    assert stage.master.failover_state == WAIT_START, stage.events


def test_a_candidate_votes_for_itself_and_asks_all() -> None:
    stage = Stage(1001)
    start(stage)
    assert stage.events[2:] == [
        "+new-epoch 1",
        f"+try-failover master mymaster {IP} 1000",
        f"+vote-for-leader {ME} 1",
    ]
    for port in (2000, 2001):
        assert stage.take_sent(port)[-1] == (f"SENTINEL is-master-down-by-addr {IP} 1000 1 {ME}")
    assert vote(stage, 1, OTHER) == (ME, 1)


@pytest.mark.parametrize(
    ("peers", "quorum", "votes"), [(2, 2, 1), (4, 2, 2), (4, 4, 3), (6, 3, 3), (1, 1, 1), (0, 1, 0)]
)
def test_leader_needs_both_quorum_and_majority(peers: int, quorum: int, votes: int) -> None:
    stage = Stage(1001, peers=peers, quorum=quorum)
    stage.silent.add(1001)  # stops the failover after the election
    start_with = stage.names_of_events
    stage.kill(MASTER)
    stage.run(1001)
    stage.agree()
    stage.run(peers * (TURN + 20))
    for i in range(votes):
        assert "+elected-leader" not in start_with()
        stage.verdict(2000 + i, 1, ME, 1)
    assert "+elected-leader" in start_with()


@pytest.mark.parametrize(("leader", "epoch"), [(OTHER, 1), (ME, 0), (ME, 2), ("*", 0)])
def test_votes_for_other_candidates_or_epochs_do_not_count(leader: str, epoch: int) -> None:
    stage = Stage(1001)
    start(stage)
    stage.verdict(2000, 1, leader, epoch)
    assert "+elected-leader" not in stage.names_of_events()


def test_lost_election_aborts_immediately_and_is_retried_soon() -> None:
    stage = Stage(1001)
    start(stage)
    stage.verdict(2000, 1, OTHER, 1)
    assert "-failover-abort-not-elected" not in stage.names_of_events()
    stage.verdict(2001, 1, THIRD, 1)
    assert stage.events[-1] == f"-failover-abort-not-elected master mymaster {IP} 1000"
    stage.events.clear()
    stage.run(1000)
    assert stage.events[:2] == ["+new-epoch 2", f"+try-failover master mymaster {IP} 1000"]
    stage.verdict(2000, 1, ME, 2)
    assert "+elected-leader" in stage.names_of_events()


def test_unanswered_election_aborts_after_the_timeout() -> None:
    stage = Stage(1001)
    start(stage)
    stage.kill(2000, 2001)
    stage.run(9_000)
    assert stage.master.has(FAILOVER_IN_PROGRESS)
    stage.run(2_000)
    assert "-failover-abort-not-elected" in stage.names_of_events()
    assert not stage.master.has(FAILOVER_IN_PROGRESS)


def test_voting_for_a_newer_candidate_ends_own_candidacy() -> None:
    stage = Stage(1001)
    start(stage)
    assert vote(stage, 2, OTHER) == (OTHER, 2)
    stage.verdict(2000, 1, OTHER, 2)
    stage.verdict(2001, 1, OTHER, 2)
    assert stage.events[-1].startswith("-failover-abort-not-elected")
    stage.run(10_000)
    assert stage.names_of_events().count("+try-failover") == 1


def test_candidates_take_turns_by_epoch() -> None:
    times = []
    for epoch in range(3):
        stage = Stage(1001)
        stage.hear(2000, epoch=epoch)
        stage.kill(MASTER)
        stage.run(1001)
        stage.agree()
        began = stage.now
        while "+try-failover" not in stage.names_of_events():
            stage.run(1)
        times.append((stage.now - began) // TURN)
    assert sorted(times) == [0, 1, 2]


def test_down_sentinels_get_no_turn() -> None:
    stage = Stage(1001, peers=4, quorum=1)
    stage.kill(2000, 2001, 2002, 2003)
    stage.run(1100)
    stage.kill(MASTER)
    stage.run(1001)
    assert "+try-failover" in stage.names_of_events()


def test_vote_request_counts_as_a_master_down_report() -> None:
    stage = Stage(1001, peers=2, quorum=2)
    stage.kill(MASTER)
    stage.run(1001)
    vote(stage, 1, OTHER)
    assert stage.master.has(O_DOWN)
