"""The invariants of elections, for random numbers of sentinels, quorums and votes from seeds."""

from random import Random

import pytest

from sentrio.sentinel.monitor.election import JITTER_MS
from sentrio.sentinel.monitor.state import S_DOWN
from sentrio.sentinel.monitor.timing import Timings
from tests.unit.sentinel.monitor.stage import IP, MASTER, ME, Stage, run_id

SEEDS = range(60)


def draw_stage(seed):
    """Return a stage, the ports of the other sentinels, and the votes that a leader needs."""
    draw = Random(seed)
    voters = draw.randint(1, 7)
    quorum = draw.randint(1, voters)
    stage = Stage(1001, peers=voters - 1, quorum=quorum, seed=seed)
    majority = next(count for count in range(voters + 1) if 2 * count > voters)
    return draw, stage, list(range(2000, 2000 + voters - 1)), max(majority, quorum)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_sentinel_votes_once_in_each_epoch_and_saves_that_first(seed):
    draw, stage, ports, _ = draw_stage(seed)
    context, votes, newest = stage.machine.context, {}, 0
    for _ in range(60):
        epoch = max(1, newest + draw.randint(-2, 2))
        if ports and draw.random() < 0.2:
            stage.hear(draw.choice(ports), epoch=epoch)
        elif draw.random() < 0.1:
            stage.master.leader = ""  # a restart keeps only the epoch of the last vote
            continue
        else:
            candidate, context.unsaved = run_id(2000 + draw.randrange(4)), False
            _, leader, voted_in = stage.machine.is_master_down(
                IP, MASTER, epoch, candidate, stage.now
            )
            if epoch >= newest and epoch not in votes:
                assert (leader, voted_in, context.unsaved) == (candidate, epoch, True)
                votes[epoch] = candidate
            elif leader != "*":
                assert (voted_in, leader) == max(votes.items())
        newest = max(newest, epoch)


@pytest.mark.parametrize("seed", SEEDS)
def test_only_this_epochs_votes_of_a_majority_and_the_quorum_make_a_leader(seed):
    draw, stage, ports, needed = draw_stage(seed)
    election, master = stage.machine.election, stage.master
    epoch = master.failover_epoch = draw.choice([5, 1000])
    for _ in range(60):
        share, votes, possible, refusals = draw.random(), 0, 0, 0
        for voter in (master, *map(stage.peer, ports)):
            is_mine = draw.random() < share
            others = [(ME, epoch - 1), (ME, epoch + 1), ("a" * 40, epoch), ("z" * 40, epoch)]
            leader, voted_in = (ME, epoch) if is_mine else draw.choice(others)
            # Equal values that have crossed a network are not the same objects.
            voter.leader, voter.leader_epoch = leader.encode().decode(), int(str(voted_in))
            votes += is_mine
            if voter is not master:
                has_refused = not is_mine and draw.random() < 0.5
                voter.refused_epoch = int(str(epoch if has_refused else epoch - 1))
                voter.flags = voter.flags & ~S_DOWN | (S_DOWN if draw.random() < 0.2 else 0)
                voter.link.commands_open = draw.random() < 0.8
                is_reachable = voter.link.commands_open and not voter.has(S_DOWN)
                possible += is_reachable and not is_mine and not has_refused
                refusals += has_refused
        assert election.is_leader(master) == (votes >= needed)
        assert election.cannot_win(master) == (refusals > 0 and votes + possible < needed)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_failover_begins_exactly_when_enough_sentinels_vote(seed):
    """Some sentinels are silent at first. Once they answer, the next election is won."""
    draw, stage, ports, needed = draw_stage(seed)
    willing = set(draw.sample(ports, draw.randint(0, len(ports))))
    stage.kill(MASTER)

    def answer_for(milliseconds, voters):
        for _ in range(milliseconds // 100):
            stage.run(100)
            for link, request in list(stage.asked):
                port, epoch = link.address.port, int(request.argv[4])
                is_vote = request.argv[5] != b"*" and port in voters
                stage.verdict(port, 1, ME if is_vote else "*", epoch if is_vote else 0)
            if "+elected-leader" in stage.names_of_events():
                return True
        return False

    is_elected = answer_for(5000, willing)
    assert is_elected == (1 + len(willing) >= needed)
    assert is_elected or answer_for(45_000, ports)


@pytest.mark.parametrize("seed", range(20))
def test_the_reachable_sentinels_have_different_turns(seed):
    draw, stage, ports, _ = draw_stage(seed)
    state, peers, turn = stage.machine.state, list(map(stage.peer, ports)), Timings().election_turn
    state.current_epoch = draw.randrange(100)
    for peer in draw.sample(peers, draw.randint(0, len(peers))):
        peer.flags |= S_DOWN
    reachable = [peer for peer in peers if not peer.has(S_DOWN)]
    delays = [stage.machine.election._delay(stage.master)]
    for peer in reachable:
        state.my_id, peer.run_id = peer.run_id, state.my_id  # the view of another sentinel
        delays.append(stage.machine.election._delay(stage.master))
    assert [delay // turn for delay in sorted(delays)] == list(range(len(delays)))
    assert min(delays) == 0
    assert all(delay % turn < JITTER_MS for delay in delays)
