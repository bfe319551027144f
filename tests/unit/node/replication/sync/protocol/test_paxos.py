"""The proposer and the acceptors, message by message."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest

from sentrio.node.consensus.codec import decode, encode
from sentrio.node.consensus.votes import Ballot, Vote
from sentrio.node.replication.sync.protocol.acceptor import Acceptor
from sentrio.node.replication.sync.protocol.messages import VoteRequest, VoteResponse
from sentrio.node.replication.sync.protocol.proposer import RecordProposer
from sentrio.node.replication.sync.protocol.record import Record
from sentrio.node.replication.sync.protocol.timing import REPORT_VALIDITY_MS
from tests.unit.node.replication.sync.protocol.records import (
    ADDRESSES,
    BASE,
    NOW,
    REPORT,
    make_record,
)

LATER = 10_000  # after any backoff


def make_acceptors() -> dict[str, Acceptor]:
    return {address: Acceptor(f"v{address}") for address in ADDRESSES}


class Candidate:
    """A proposer that wants itself in the record after BASE."""

    def __init__(self, name: str, acceptors: dict[str, Acceptor]) -> None:
        self.proposer = RecordProposer(BASE, ADDRESSES, name, Random(1))
        self.wanted = make_record(2, name)
        self.may_propose = True
        self._acceptors = acceptors

    def ask(self, addresses: str, now: int = NOW) -> Record | None:
        """Take one step, and exchange messages with these acceptors. Return what is decided."""
        proposer = self.proposer
        proposer.advance(self.wanted, lambda record: self.may_propose, now)
        request = VoteRequest("cache", BASE, REPORT, proposer.ballot, proposer.proposal)
        responses = {each: self._acceptors[each].handle(request, now) for each in addresses}
        decided = [proposer.receive(each, response, now) for each, response in responses.items()]
        return next(filter(None, decided), None)


def test_a_majority_decides_in_two_round_trips() -> None:
    a = Candidate("a", make_acceptors())
    assert a.ask("12") is None
    assert a.ask("2") is None
    assert a.ask("3") == a.wanted


def test_nothing_is_proposed_without_a_majority_of_promises() -> None:
    a = Candidate("a", make_acceptors())
    a.ask("1")
    a.ask("1")
    assert a.proposer.proposal is None


def test_nothing_is_proposed_until_the_node_is_prepared() -> None:
    a = Candidate("a", make_acceptors())
    a.may_propose = False
    a.ask("123")
    assert a.ask("123") is None
    assert a.proposer.own is None


def test_a_value_that_may_have_been_decided_is_proposed_again() -> None:
    acceptors = make_acceptors()
    a, b = Candidate("a", acceptors), Candidate("b", acceptors)
    a.ask("12")
    a.ask("1")
    b.ask("13")
    assert b.ask("23") == a.wanted


def test_acceptances_in_different_ballots_decide_nothing() -> None:
    acceptors = make_acceptors()
    a, b = Candidate("a", acceptors), Candidate("b", acceptors)
    a.ask("12")
    a.ask("1")
    b.ask("23")
    b.ask("2")
    assert Candidate("c", acceptors).ask("12") is None


def test_votes_on_an_earlier_epoch_decide_nothing() -> None:
    proposer, ballot = Candidate("a", make_acceptors()).proposer, Ballot(1, "a")
    for address, acceptor in make_acceptors().items():
        late = acceptor.handle(VoteRequest("cache", None, REPORT, ballot, BASE), NOW)
        assert proposer.receive(address, late, NOW) is None


def test_a_defeated_proposer_learns_the_winner() -> None:
    acceptors = make_acceptors()
    a, b = Candidate("a", acceptors), Candidate("b", acceptors)
    a.ask("123")
    b.ask("23")
    assert a.ask("123") is None
    assert (a.proposer.ballot, a.proposer.own) == (None, a.wanted)
    assert b.ask("23") == b.wanted
    assert a.ask("23", LATER) == b.wanted


def test_a_sentinel_with_a_new_id_does_not_count() -> None:
    acceptors = make_acceptors()
    acceptors["1"] = Acceptor("new")
    a = Candidate("a", acceptors)
    a.ask("123")
    assert a.ask("12") is None
    assert a.ask("3") == a.wanted
    assert a.proposer.list_voters() == ("new", "v2", "v3")


@pytest.mark.parametrize(
    ("configured", "replaced", "is_lost"),
    [("123", "1", False), ("123", "12", True), ("12", "1", True), ("1", "", False)],
)
def test_the_voters_are_lost_once_new_ids_leave_no_majority(
    configured: str, replaced: str, is_lost: bool
) -> None:
    a = Candidate("a", make_acceptors() | {each: Acceptor(f"new{each}") for each in replaced})
    a.proposer.sentinels = tuple(configured)
    a.ask(configured)
    assert a.proposer.has_lost_voters() == is_lost


@pytest.mark.parametrize("count", range(1, 10))
def test_any_number_of_voters_is_lost_with_its_majority(count):
    addresses = tuple(map(str, range(count)))
    base = replace(BASE, voters=tuple(f"v{each}" for each in addresses))
    proposer = RecordProposer(base, addresses, "a", Random(1))
    for replaced, address in enumerate(addresses, 1):
        response = Acceptor(f"new{address}").handle(VoteRequest("cache", base, REPORT), NOW)
        proposer.receive(address, response, NOW)
        has_majority = count - replaced > count / 2
        assert proposer.has_lost_voters() == (not has_majority)


def test_one_sentinel_at_two_addresses_counts_once() -> None:
    acceptors = make_acceptors()
    acceptors["2"] = acceptors["1"]
    a = Candidate("a", acceptors)
    a.ask("123")
    assert a.ask("12") is None
    assert a.proposer.list_voters() == ()


def test_an_acceptor_votes_only_on_the_next_record() -> None:
    acceptor, newer = Acceptor("v1"), make_record(2, "b")
    acceptor.handle(VoteRequest("cache", BASE, REPORT, Ballot(9, "a"), make_record(2, "a")), NOW)
    assert acceptor.handle(VoteRequest("cache", newer, REPORT), NOW).vote == Vote(newer)
    late = VoteRequest("cache", BASE, REPORT, Ballot(10, "a"), make_record(2, "a"))
    assert acceptor.handle(late, NOW).vote == Vote(newer)


def test_only_a_changed_vote_must_be_saved() -> None:
    acceptor, request = Acceptor("v1"), VoteRequest("cache", BASE, REPORT, Ballot(1, "a"))
    acceptor.handle(request, NOW)
    was_unsaved, acceptor.unsaved = acceptor.unsaved, False
    acceptor.handle(request, NOW)
    assert (was_unsaved, acceptor.unsaved) == (True, False)


def test_reports_are_kept_by_shard_while_their_nodes_are_in_contact() -> None:
    acceptor, other = Acceptor("v1"), replace(REPORT, run="other")
    acceptor.handle(VoteRequest("cache", None, REPORT), NOW)
    assert acceptor.handle(VoteRequest("queue", None, other), NOW).reports == (other,)
    assert acceptor.list_reports("cache", NOW) == (REPORT,)
    acceptor.disconnect("other")
    assert acceptor.list_reports("queue", NOW) == ()
    assert acceptor.list_reports("cache", NOW + REPORT_VALIDITY_MS - 1) == (REPORT,)
    assert acceptor.list_reports("cache", NOW + REPORT_VALIDITY_MS) == ()


@pytest.mark.parametrize(
    ("method", "result", "asked", "fault"),
    [("_find_accepted", None, "13", "may be decided"), ("_has_quorum", True, "3", "a minority")],
)
def test_a_broken_proposer_stops_itself(
    monkeypatch: pytest.MonkeyPatch, method: str, result: object, asked: str, fault: str
) -> None:
    acceptors = make_acceptors()
    a, b = Candidate("a", acceptors), Candidate("b", acceptors)
    a.ask("12")
    a.ask("1")
    b.ask(asked)
    monkeypatch.setattr(b.proposer, method, lambda *_: result)
    with pytest.raises(AssertionError, match=fault):
        b.ask(asked)


@pytest.mark.parametrize(
    ("vote", "fault"),
    [
        (Vote(), "forgets a decision"),
        (Vote(make_record(1, "other")), "changes a decision"),
        (Vote(BASE, Ballot(4, "a")), "takes back a promise"),
        (Vote(BASE, Ballot(6, "a")), "forgets what it has accepted"),
        (Vote(BASE, Ballot(5, "a"), Ballot(4, "a"), make_record(2, "b")), "breaks a promise"),
    ],
)
def test_a_broken_acceptor_stores_nothing(
    monkeypatch: pytest.MonkeyPatch, vote: Vote[Record], fault: str
) -> None:
    acceptor = Acceptor("v1")
    old = acceptor.votes["cache"] = Vote(BASE, Ballot(5, "a"), Ballot(3, "a"), make_record(2, "a"))
    monkeypatch.setattr(f"{Acceptor.__module__}.cast_vote", lambda *_: vote)
    with pytest.raises(AssertionError, match=fault):
        acceptor.handle(VoteRequest("cache", BASE, REPORT), NOW)
    assert acceptor.votes == {"cache": old}


@pytest.mark.slow
def test_no_message_or_saved_vote_fails_an_assertion() -> None:
    draw, proposals = Random(1), 0
    records = [None, BASE, BASE, make_record(0, "a"), make_record(2, "a"), make_record(2, "b")]
    ballots = [None, Ballot(-1, "b"), Ballot(1, "a"), Ballot(1, "a"), Ballot(2, "b")]
    for _ in range(50):
        proposer, acceptor = RecordProposer(BASE, ADDRESSES, "a", draw), Acceptor("v1")
        proposer.is_forced = draw.random() < 0.5
        for now in range(0, 60_000, 1000):
            (record, proposal), (one, other) = (
                draw.choices(records, k=2),
                draw.choices(ballots, k=2),
            )
            vote = Vote(record, draw.choice([one, proposer.ballot]), other, proposal)
            with suppress(ValueError):
                acceptor.votes["cache"] = decode(Vote[Record], encode(vote))
            with suppress(ValueError):
                request = VoteRequest("cache", record, REPORT, one, proposal)
                acceptor.handle(decode(VoteRequest, encode(request)), now)
            with suppress(ValueError):
                response = VoteResponse("cache", f"v{draw.randrange(4)}", vote, ())
                proposer.receive(
                    draw.choice(ADDRESSES), decode(VoteResponse, encode(response)), now
                )
            proposer.advance(make_record(2, "a"), lambda _: True, now)
            proposals += proposer.proposal is not None
    assert proposals
