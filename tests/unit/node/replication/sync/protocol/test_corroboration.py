"""A node does not take one sentinel's word for a record or a catalog."""

from __future__ import annotations

import operator
from dataclasses import replace
from random import Random

import pytest

from sentrio.catalog.contents import Catalog
from sentrio.catalog.follower import CatalogFollower
from sentrio.catalog.messages import CatalogResponse
from sentrio.node.consensus.corroboration import MAX_UNVERIFIED_MS, Corroboration
from sentrio.node.consensus.votes import Ballot, Vote
from sentrio.node.replication.sync.protocol.messages import VoteResponse
from sentrio.node.replication.sync.protocol.record import Record
from tests.unit.node.replication.sync.protocol.records import ADDRESSES, BASE, NOW, make_record
from tests.unit.node.replication.sync.protocol.scenario import Scenario

NEXT = make_record(2, "next")


class Node:
    def __init__(self) -> None:
        self.claims = Corroboration(BASE, operator.eq)

    def hear(self, name: str, vote: Vote[Record], unverified: int = 0, now: int = NOW) -> object:
        response = VoteResponse("cache", f"v{name}", vote, (), unverified=unverified)
        return self.claims.receive(name, response, ADDRESSES, now)


def test_a_second_sentinel_corroborates_by_its_record_or_its_vote() -> None:
    for vote in (Vote(NEXT), Vote(BASE, Ballot(1, "a"), Ballot(1, "a"), NEXT)):
        node = Node()
        assert node.hear("1", Vote(NEXT)) is None
        assert node.hear("2", vote) == NEXT


def test_only_answers_after_a_claim_refute_it() -> None:
    node = Node()
    assert node.hear("1", Vote(NEXT)) is node.hear("2", Vote(BASE)) is None
    assert node.hear("3", Vote(BASE)) is None
    assert (node.claims.unverified, node.claims.refuted) == (2, "")
    assert node.hear("2", Vote(BASE), 2) is node.hear("3", Vote(BASE), 2) is None
    assert (node.claims.unverified, node.claims.refuted) == (0, "v1")


@pytest.mark.parametrize("epoch", [2, 1000])
@pytest.mark.parametrize("behind", [0, 1])
def test_sentinels_that_know_no_more_than_the_node_refute_a_claim(epoch, behind):
    node = Node()
    node.claims = Corroboration(replace(BASE, epoch=epoch), operator.eq)
    assert node.hear("1", Vote(replace(NEXT, epoch=epoch + 1))) is None
    for name in "23":
        assert node.hear(name, Vote(replace(BASE, epoch=epoch - behind)), epoch + 1) is None
    assert node.claims.refuted == "v1"


def test_unverified_claim_is_accepted_after_a_timeout() -> None:
    node = Node()
    assert node.hear("1", Vote(NEXT)) is node.hear("2", Vote(BASE), 2) is None
    assert node.hear("2", Vote(BASE), 2, NOW + MAX_UNVERIFIED_MS) == NEXT


def test_unverified_claim_is_accepted_as_soon_as_all_have_answered():
    node = Node()
    assert node.hear("1", Vote(NEXT)) is node.hear("2", Vote(BASE), 2) is None
    # Sentinel 3 has lost its state and has a new ID, so it can neither confirm nor refute the claim
    # of sentinel 1.
    response = VoteResponse("cache", "new", Vote(None), (), unverified=2)
    assert node.claims.receive("3", response, ADDRESSES, NOW) == NEXT


def test_lone_or_contradicted_claim_is_never_accepted() -> None:
    node, later = Node(), NOW + MAX_UNVERIFIED_MS
    assert node.hear("1", Vote(NEXT)) is node.hear("1", Vote(NEXT), 2, later) is None
    assert node.hear("2", Vote(make_record(2, "other")), 2, later) is None


def test_a_false_epoch_does_not_bring_back_an_old_master() -> None:
    shard = Scenario.start_in_sync("ab")
    faulty = shard.voters["s3"]
    faulty.kill()
    shard["a"].shut_down()
    shard["b"].promote()
    shard.run(1)
    shard.write("b")
    assert shard.run(1)[-1].startswith("b acknowledges")
    for name, vote in faulty.saved.items():
        assert vote.record is not None
        faulty.saved[name] = Vote(replace(vote.record, epoch=vote.record.epoch + 4))
    faulty.start()
    shard.restart("a")
    shard.run(10)
    shard.write("b")
    assert shard.run(1)[-1].startswith("b acknowledges")


def test_a_catalog_with_a_false_entry_is_not_adopted() -> None:
    follower = CatalogFollower("id", "node", lambda *_: None, Random(1))
    follower.sentinels = ADDRESSES
    follower.advance(None, 1000, NOW)
    for name, owner in zip(ADDRESSES, ("false", "true", "true"), strict=True):
        vote = Vote(Catalog().draft({"slots": owner}, ADDRESSES))
        follower.receive(name, CatalogResponse("id", name, vote), NOW)
    assert follower.catalog.entries == {"slots": "true"}
