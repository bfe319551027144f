"""Elections: a replica replaces its failed master by the votes of a majority of masters."""

from __future__ import annotations

import pytest

from sentrio.cluster.member.config_file import parse_state
from sentrio.cluster.protocol.message import (
    FAILOVER_AUTH_ACK,
    FAILOVER_AUTH_REQUEST,
    MFLAG_FORCEACK,
    PONG,
)
from sentrio.cluster.protocol.state import NOFAILOVER, slot_bitmap, slot_bits
from sentrio.node.protocol.slots import SLOTS
from tests.unit.cluster.protocol.stage import TICK, TIMEOUT, Stage

# How long votes count, and after how long the replica tries again.
ELECTION_TIMEOUT = 2 * TIMEOUT
RETRY = 2 * ELECTION_TIMEOUT


def stand(stage: Stage) -> None:
    """Make the machine's master fail, and run until the machine asks for votes."""
    stage.fail("a", "b")
    stage.run_until_sent(FAILOVER_AUTH_REQUEST)


# As a replica.


def test_a_replica_asks_all_nodes_for_votes_when_its_master_has_failed() -> None:
    stage = Stage("abc", m="a", x="a")
    stand(stage)
    # The failed one is asked too, if its link has not been closed yet.
    assert stage.receivers(FAILOVER_AUTH_REQUEST).removeprefix("a") == "bcx"
    request = stage.packets(FAILOVER_AUTH_REQUEST)[0]
    assert request.current_epoch == 4
    assert request.config_epoch == 1
    assert slot_bits(request.slots) == stage.slots("a")


def test_the_epoch_of_an_election_is_on_disk_before_it_is_announced() -> None:
    stage = Stage("abc", m="a")
    stand(stage)
    request = next(sent for sent in stage.sent if sent.packet.type == FAILOVER_AUTH_REQUEST)
    assert parse_state(request.disk, stage.now).current_epoch == 4


def test_a_replica_replaces_a_master_that_has_restarted_without_its_data() -> None:
    stage = Stage("abc", m="a")
    stage.is_ahead = True
    stage.run_until_sent(FAILOVER_AUTH_REQUEST)
    assert stage.packets(FAILOVER_AUTH_REQUEST)[0].mflags & MFLAG_FORCEACK
    stage.vote("b", "c")
    assert stage.machine.myself.is_master


def test_a_master_that_withholds_its_data_reports_the_cluster_down() -> None:
    stage = Stage("mbc", x="m")
    stage.is_withholding = True
    stage.machine.recheck_state()
    stage.run(TIMEOUT)
    assert not stage.machine.state.up


def test_a_replica_whose_data_differ_asks_for_no_votes() -> None:
    stage = Stage("abc", m="a")
    stage.is_diverged = True
    stage.fail("a", "b")
    stage.run(RETRY)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)


def test_a_replica_without_data_asks_for_no_votes() -> None:
    stage = Stage("abc", m="a")
    stage.settings.replica_validity_factor = 0
    stage.is_empty = True
    stage.fail("a", "b")
    stage.run(RETRY)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)


def test_a_suspected_master_is_not_replaced() -> None:
    stage = Stage("abc", m="a")
    stage.stop("a")
    stage.run(10 * TIMEOUT)
    assert stage.node("a").suspect
    assert not stage.packets(FAILOVER_AUTH_REQUEST)


def test_a_master_without_slots_is_not_replaced() -> None:
    stage = Stage("abc", m="a")
    stage.machine.state.move(stage.slots("a"), stage.node("b"))
    stage.fail("a", "b")
    stage.run(10 * TIMEOUT)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)


def test_replica_with_no_failover_starts_no_election() -> None:
    stage = Stage("abc", m="a")
    stage.settings.replica_no_failover = True
    stage.fail("a", "b")
    stage.run(10 * TIMEOUT)
    assert not stage.packets(FAILOVER_AUTH_REQUEST)


@pytest.mark.parametrize("ahead", ["", "x", "xy"])
def test_election_delay_grows_by_a_second_per_rank(ahead: str) -> None:
    stage = Stage("abc", m="a", x="a", y="a")
    stage.offset = 50
    for letter in "xy":
        stage.fakes[letter].offset = 60 if letter in ahead else 50
    stage.run(TIMEOUT)
    stage.fail("a", "b")
    rank = len(ahead) * 1000
    assert rank + 500 <= stage.run_until_sent(FAILOVER_AUTH_REQUEST) <= rank + 1000 + TICK


def test_no_failover_replica_does_not_affect_the_rank() -> None:
    stage = Stage("abc", m="a", x="a")
    stage.fakes["x"].offset = 60
    stage.fakes["x"].flags = NOFAILOVER
    stage.run(TIMEOUT)
    stage.fail("a", "b")
    assert stage.run_until_sent(FAILOVER_AUTH_REQUEST) <= 1000 + TICK


def test_election_delay_grows_if_the_rank_worsens() -> None:
    stage = Stage("abc", m="a", x="a", y="a")
    stage.fakes["x"].offset = 60
    stage.run(TIMEOUT)
    stage.fail("a", "b")
    stage.run(3 * TICK)
    stage.fakes["y"].offset = 60
    stage.hear("y")
    assert 2000 < stage.run_until_sent(FAILOVER_AUTH_REQUEST) <= 3000


def test_election_delay_does_not_shrink_if_the_rank_improves() -> None:
    stage = Stage("abc", m="a", x="a")
    stage.fakes["x"].offset = 60
    stage.run(TIMEOUT)
    stage.fail("a", "b")
    stage.run(TICK)
    stage.fakes["x"].offset = 0
    stage.hear("x")
    assert stage.run_until_sent(FAILOVER_AUTH_REQUEST) >= 1500 - TICK


def test_the_other_replicas_learn_the_offset_before_the_election() -> None:
    stage = Stage("abc", m="a", x="a", y="b")
    stage.offset = 50
    stage.fail("a", "b")
    assert stage.receivers(PONG) == "x"
    assert stage.packets(PONG)[0].offset == 50


@pytest.mark.parametrize(("silence", "stands"), [(21_000, True), (21_001, False)])
def test_replica_with_stale_data_starts_no_election(silence: int, stands: bool) -> None:
    """The limit is the ping period of 10 s, ten node timeouts, and one more for the detection."""
    stage = Stage("abc", m="a")
    stage.silence = silence
    stage.fail("a", "b")
    stage.run(10 * TIMEOUT)
    assert bool(stage.packets(FAILOVER_AUTH_REQUEST)) == stands


def test_reason_for_no_failover_is_logged_every_ten_seconds() -> None:
    stage = Stage("abc", m="a")
    stage.silence = 1_000_000
    stage.fail("a", "b")
    stage.forget_past()
    stage.run(5_000)
    assert not any("Currently unable to failover" in text for text in stage.logged)
    stage.run(30_000)
    reasons = [text for text in stage.logged if "Currently unable to failover" in text]
    assert len(reasons) == 3
    assert "Disconnected from master for longer than allowed" in reasons[0]


def test_without_a_validity_factor_no_data_are_too_old() -> None:
    stage = Stage("abc", m="a")
    stage.settings.replica_validity_factor = 0
    stage.silence = 1_000_000
    stand(stage)


def test_the_votes_of_most_masters_make_a_replica_the_master() -> None:
    stage = Stage("abcde", m="a")
    slots = stage.slots("a")
    stand(stage)
    stage.vote("b", "c")
    assert not stage.actions
    stage.forget_past()
    stage.vote("d")
    assert stage.actions == ["promote"]
    assert stage.slots("m") == slots
    assert stage.machine.myself.config_epoch == 6
    assert stage.receivers(PONG) == "abcde"
    news = stage.packets(PONG)[0]
    assert (news.master, news.config_epoch, slot_bits(news.slots)) == ("", 6, slots)


def test_promotion_is_saved_before_it_is_announced() -> None:
    stage = Stage("abc", m="a")
    stand(stage)
    stage.forget_past()
    stage.vote("b", "c")
    saved = parse_state(stage.sent[0].disk, stage.now)
    assert saved.myself.is_master
    assert saved.myself.config_epoch == 4


def test_a_vote_counts_once() -> None:
    stage = Stage("abc", m="a")
    stand(stage)
    stage.vote("b", "b", "b")
    assert not stage.actions


def test_votes_of_replicas_and_of_masters_without_slots_do_not_count() -> None:
    stage = Stage("abc", m="a", x="b", y="c")
    stage.introduce("n")
    stand(stage)
    stage.vote("x", "y", "n", "b")
    assert not stage.actions


def test_a_vote_before_the_election_does_not_count() -> None:
    stage = Stage("abc", m="a")
    stage.fail("a", "b")
    stage.run(TICK)
    stage.vote("b", "c")
    stage.run_until_sent(FAILOVER_AUTH_REQUEST)
    stage.run(TICK)
    assert not stage.actions


def test_a_vote_of_an_earlier_epoch_does_not_count() -> None:
    stage = Stage("abc", m="a")
    stand(stage)
    stage.vote("b")
    stage.hear("c", FAILOVER_AUTH_ACK, current_epoch=3)
    assert not stage.actions


def test_a_vote_that_comes_too_late_does_not_count() -> None:
    stage = Stage("abc", m="a")
    stand(stage)
    stage.vote("b")
    stage.run(ELECTION_TIMEOUT + TICK)
    stage.vote("c")
    assert not stage.actions


def test_a_replica_without_enough_votes_tries_again_in_a_new_epoch() -> None:
    stage = Stage("abc", m="a")
    stand(stage)
    stage.vote("b")
    stage.forget_past()
    assert RETRY < stage.run_until_sent(FAILOVER_AUTH_REQUEST) <= RETRY + 1000 + 2 * TICK
    assert stage.packets(FAILOVER_AUTH_REQUEST)[0].current_epoch == 5
    stage.vote("c")
    assert not stage.actions
    stage.vote("b")
    assert stage.actions == ["promote"]


def test_a_slot_that_the_master_gave_away_is_not_taken() -> None:
    """Its new owner may still be unknown, and may claim it with a smaller epoch."""
    stage = Stage("abc", m="a")
    master = stage.fakes["a"]
    master.slots &= ~1
    master.epoch = 28
    stage.run(2 * TIMEOUT)
    assert stage.owner(0) == "a"
    stand(stage)
    assert slot_bits(stage.packets(FAILOVER_AUTH_REQUEST)[0].slots) == master.slots
    stage.vote("b", "c")
    assert stage.slots("m") == master.slots
    assert stage.owner(0) == ""


def test_a_slot_that_the_master_gave_away_is_not_taken_even_if_it_fails_at_once() -> None:
    """The replica was down. It has heard the master once since, and the slot's new owner never."""
    stage = Stage("abc", m="a")
    slots = stage.slots("a")
    stage.fakes["a"].slots = (slots & ~1) | 1 << SLOTS - 1
    stage.fakes["a"].epoch = 8
    stage.hear("a")
    stage.fail("a", "b")
    stage.run_until_sent(FAILOVER_AUTH_REQUEST)
    stage.vote("b", "c")
    assert stage.slots("m") == (slots & ~1) | 1 << SLOTS - 1
    assert stage.owner(0) == ""


def test_promoted_replica_takes_a_slot_that_its_master_regained() -> None:
    stage = Stage("abc", m="a")
    slots = stage.slots("a")
    stage.hear("a", slots=slot_bitmap(slots & ~1))
    stage.hear("a")
    stand(stage)
    stage.vote("b", "c")
    assert stage.slots("m") == slots


# As a master.


def ask(stage: Stage, candidate: str, epoch: int = 4) -> bool:
    """Deliver a replica's request for the machine's vote. Return whether it gets the vote."""
    before = len(stage.packets(FAILOVER_AUTH_ACK, candidate))
    stage.hear(candidate, FAILOVER_AUTH_REQUEST, current_epoch=epoch)
    return len(stage.packets(FAILOVER_AUTH_ACK, candidate)) > before


def test_a_master_votes_for_a_replica_of_a_failed_master() -> None:
    stage = Stage("abm", x="a")
    stage.fail("a", "b")
    assert ask(stage, "x")
    assert stage.packets(FAILOVER_AUTH_ACK)[0].current_epoch == 4


def test_a_vote_is_on_disk_before_it_is_sent() -> None:
    stage = Stage("abm", x="a")
    stage.fail("a", "b")
    assert ask(stage, "x")
    vote = next(sent for sent in stage.sent if sent.packet.type == FAILOVER_AUTH_ACK)
    assert parse_state(vote.disk, stage.now).last_vote_epoch == 4


def test_a_master_votes_once_in_an_epoch() -> None:
    stage = Stage("abcm", x="a", y="b")
    stage.fail("a", "c")
    stage.fail("b", "c")
    assert ask(stage, "x", 5)
    assert not ask(stage, "x", 5)
    assert not ask(stage, "y", 5)
    assert ask(stage, "y", 6)


def test_a_restarted_master_does_not_vote_again() -> None:
    stage = Stage("abcm", x="a", y="b")
    stage.fail("a", "c")
    stage.fail("b", "c")
    assert ask(stage, "x", 5)
    stage.restart()
    stage.run(TICK)
    assert not ask(stage, "y", 5)
    assert ask(stage, "y", 6)


def test_a_master_does_not_vote_in_an_epoch_that_is_over() -> None:
    stage = Stage("abm", x="a")
    stage.fail("a", "b")
    stage.hear("b", current_epoch=7)
    assert not ask(stage, "x", 6)
    assert ask(stage, "x", 7)


def test_replicas_of_a_master_get_one_vote_in_two_node_timeouts() -> None:
    stage = Stage("abm", x="a", y="a")
    stage.fail("a", "b")
    assert ask(stage, "x", 4)
    stage.run(2 * TIMEOUT - TICK)
    assert not ask(stage, "y", 5)
    stage.run(TICK)
    assert ask(stage, "y", 5)


def test_manual_failovers_need_not_wait_for_each_other() -> None:
    stage = Stage("abm", x="a")
    for epoch in (4, 5):
        stage.hear("x", FAILOVER_AUTH_REQUEST, current_epoch=epoch, mflags=MFLAG_FORCEACK)
    assert len(stage.packets(FAILOVER_AUTH_ACK, "x")) == 2


def test_a_replica_whose_master_works_gets_no_vote() -> None:
    stage = Stage("abm", x="a")
    assert not ask(stage, "x")
    stage.stop("a")
    stage.run(2 * TIMEOUT)
    assert stage.node("a").suspect
    assert not ask(stage, "x")


def test_a_master_gets_no_vote() -> None:
    stage = Stage("abm")
    stage.fail("a", "b")
    assert not ask(stage, "a")
    assert not ask(stage, "b")


def test_a_replica_of_an_unknown_master_gets_no_vote() -> None:
    stage = Stage("abm", x="a")
    stage.machine.forget(stage.node("a"), stage.now)
    assert not ask(stage, "x")


def test_a_replica_whose_slots_have_a_newer_owner_gets_no_vote() -> None:
    """The replica does not know yet that another master has taken one of the slots."""
    stage = Stage("abm", x="a")
    slots = stage.fakes["a"].slots
    stage.hear("b", config_epoch=9, slots=slot_bitmap(stage.slots("b") | 1))
    assert stage.owner(0) == "b"
    stage.fail("a", "b")
    assert not ask(stage, "x", 9)
    stage.fakes["a"].slots = slots & ~1
    assert ask(stage, "x", 9)


def test_a_slot_without_an_owner_does_not_cost_a_replica_the_vote() -> None:
    stage = Stage("abm", x="a")
    stage.fail("a", "b")
    stage.unassign(0)
    assert ask(stage, "x")


def test_only_masters_with_slots_vote() -> None:
    stage = Stage("abc", m="b", x="a")
    stage.fail("a", "b")
    assert not ask(stage, "x")
    stage = Stage("abm", x="a")
    stage.machine.state.move(stage.slots("m"), stage.node("b"))
    stage.fail("a", "b")
    assert not ask(stage, "x")
