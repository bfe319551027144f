"""The catalog's contents, its topology, and Paxos between its followers and acceptors."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Final

import pytest

from sentrio.catalog.acceptor import CatalogAcceptor
from sentrio.catalog.contents import MAX_RECENT_BATCHES, MAX_RECENT_BYTES, Batch, Catalog
from sentrio.catalog.follower import BACKOFF_MS_PER_NODE, RESPONSE_VALIDITY_MS, CatalogFollower
from sentrio.catalog.messages import CatalogRequest, CatalogResponse, NodeReport
from sentrio.catalog.topology import (
    CatalogTopology,
    NodeEntry,
    ShardEntry,
    TopologyDraft,
)
from sentrio.node.consensus.codec import decode, encode
from sentrio.node.consensus.votes import Vote
from sentrio.node.replication.sync.protocol.timing import FAST_POLL_MS

VOTERS: Final = ("s1", "s2", "s3")
A, B = "a" * 40, "b" * 40


@pytest.mark.parametrize("behind", [1, MAX_RECENT_BATCHES, MAX_RECENT_BATCHES + 1])
def test_a_copy_catches_up_by_changes_or_by_a_snapshot(behind: int) -> None:
    source, copy = Catalog(), Catalog()
    source.apply(source.draft({"kept": "1", "deleted": "1"}, VOTERS))
    copy.apply(source.describe(since=0))
    for number in range(behind):
        source.apply(source.draft({"deleted": None, "counter": str(number)}, VOTERS))
    batch = source.describe(copy.epoch)
    assert (batch.since == 0) == (behind > MAX_RECENT_BATCHES)
    assert copy.apply(batch) == {"deleted": None, "counter": str(behind - 1)}
    assert (copy.epoch, copy.entries) == (source.epoch, source.entries)


def test_only_a_few_large_batches_are_kept() -> None:
    source = Catalog()
    for digit in "12345":
        source.apply(source.draft({"large": digit * (MAX_RECENT_BYTES // 2)}, VOTERS))
    assert [source.describe(since).since for since in (1, 2, 3, 4)] == [0, 2, 3, 4]


@pytest.mark.parametrize("changes", ['{"a":1}', '{"a":["b"]}', r'{"a":"\n"}', r'{"\n":null}', "[]"])
def test_a_batch_has_only_printable_text(changes):
    text = '{"since":0,"epoch":1,"voters":["v"],"changes":%s}'
    assert decode(Batch, text % '{"a":"b","c":null}').changes == {"a": "b", "c": None}
    with pytest.raises(ValueError, match="'changes' has an invalid value"):
        decode(Batch, text % changes)


def test_a_current_copy_is_sent_no_entries():
    source, copy = Catalog(), Catalog()
    source.apply(source.draft({"a": "1"}, VOTERS))
    copy.apply(source.describe(0))
    assert copy.describe(1) == Batch(1, 1, VOTERS)


def test_a_batch_that_leaves_a_gap_is_ignored() -> None:
    source, copy = Catalog(), Catalog()
    for value in "123":
        source.apply(source.draft({value: value}, VOTERS))
    assert copy.apply(source.describe(since=2)) == {}
    assert copy.epoch == 0


def make_topology() -> CatalogTopology:
    topology = CatalogTopology()
    draft = TopologyDraft(topology)
    for number, name in enumerate((A, B)):
        draft.add_node(name, NodeEntry("::1", 1, 2, 0, "host", "", "", name, "", 0))
        draft.shards[name] = ShardEntry(name, 1, 1, number + 1, 0b11 << 2 * number)
    topology.apply(draft.list_changes())
    assert (topology.nodes, topology.shards) == (draft.nodes, draft.shards)
    return topology


def test_a_slot_leaves_its_shard_when_another_gets_it() -> None:
    topology = make_topology()
    draft = TopologyDraft(topology)
    draft.assign(0b10110, A)
    topology.apply(draft.list_changes())
    assert [topology.shards[name].slots for name in (A, B)] == [0b10111, 0b01000]


def test_a_draft_that_gives_a_slot_to_two_shards_is_not_proposed() -> None:
    draft = TopologyDraft(make_topology())
    draft.shards[A] = draft.shards[A]._replace(slots=0b111)
    with pytest.raises(AssertionError, match="a slot is in two shards"):
        draft.list_changes()


def test_a_shard_ends_with_its_last_node() -> None:
    topology = make_topology()
    draft = TopologyDraft(topology)
    draft.remove_node(A)
    topology.apply(draft.list_changes())
    assert (list(topology.shards), list(topology.removed), topology.slots) == ([B], [A], 0b1100)
    assert list(topology.dissolved) == [A]
    draft = TopologyDraft(topology)
    assert not draft.list_changes()
    draft.shards[A] = make_topology().shards[A]
    topology.apply(draft.list_changes())
    assert not topology.dissolved


@pytest.mark.parametrize(
    ("kind", "value"), [("node", "::1 99999 2 0    " + A + "  0"), ("shard", f"{A} 1 1 1 5-99999")]
)
def test_a_malformed_entry_counts_as_deleted(kind: str, value: str) -> None:
    topology = make_topology()
    topology.apply({f"{kind}/{A}": value})
    assert A not in (topology.nodes if kind == "node" else topology.shards)


class Quorum:
    """Followers that each increment a counter once, and acceptors that crash.

    Messages are lost, repeated and reordered.
    """

    def __init__(self, seed: int, count: int) -> None:
        self.random = Random(seed)
        self.now = 1
        self.acceptors = {voter: CatalogAcceptor() for voter in VOTERS}
        self.messages: list[tuple[str, str, CatalogRequest | CatalogResponse]] = []
        self.history: dict[int, dict[str, str]] = {}
        self.followers = {
            name: CatalogFollower("id", name, partial(self._send, name), self.random)
            for name in map(str, range(count))
        }
        for follower in self.followers.values():
            follower.sentinels = VOTERS

    def _send(self, node: str, sentinel: str, request: CatalogRequest) -> None:
        self.messages.append((node, sentinel, decode(CatalogRequest, encode(request))))

    def step(self) -> None:
        self.now += 20
        messages, self.messages = self.messages, []
        self.random.shuffle(messages)
        for node, sentinel, message in messages:
            if self.random.random() < 0.2:
                self.messages.append((node, sentinel, message))
            if self.random.random() < 0.8:
                self._deliver(node, sentinel, message)
        for name, follower in self.followers.items():
            catalog = follower.catalog
            assert self.history.setdefault(catalog.epoch, dict(catalog.entries)) == catalog.entries
            changes = {name: "", "counter": str(int(catalog.entries.get("counter", 0)) + 1)}
            wanted = None if name in catalog.entries else catalog.draft(changes, VOTERS)
            follower.advance(wanted, 1000, self.now)

    def _deliver(self, node: str, sentinel: str, message: CatalogRequest | CatalogResponse) -> None:
        if isinstance(message, CatalogResponse):
            self.followers[node].receive(sentinel, message, self.now)
            return
        response = CatalogResponse("id", sentinel, self.acceptors[sentinel].handle(message))
        self.messages.append((node, sentinel, decode(CatalogResponse, encode(response))))
        if self.random.random() < 0.1:
            lines = self.acceptors[sentinel].dump()
            self.acceptors[sentinel] = CatalogAcceptor()
            for line in lines:
                self.acceptors[sentinel].load(line)


@pytest.mark.parametrize("is_importing", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_concurrent_changes_each_take_effect_once(seed: int, is_importing: bool) -> None:
    quorum = Quorum(seed, 6)
    for follower in quorum.followers.values():
        follower.is_importing = is_importing
    while any(follower.catalog.epoch < 6 for follower in quorum.followers.values()):
        quorum.step()
        assert quorum.now < 120_000
    assert quorum.history[6] == {"counter": "6"} | dict.fromkeys(quorum.followers, "")


def change_catalog(quorum: Quorum, name: str, key: str, down: str = "") -> int:
    """Let a follower add a key, while all sentinels but ``down`` answer. Return its rounds."""
    follower, rounds = quorum.followers[name], 0
    while True:
        catalog = follower.catalog
        wanted = None if key in catalog.entries else catalog.draft({key: name}, VOTERS)
        follower.advance(wanted, 1000, quorum.now)
        if not quorum.messages:
            assert wanted is None, "the follower has lost a ballot, and backs off"
            return rounds
        requests, quorum.messages = quorum.messages, []
        rounds += 1
        for _, voter, request in requests:
            assert isinstance(request, CatalogRequest)
            if voter != down:
                vote = quorum.acceptors[voter].handle(request)
                follower.receive(voter, CatalogResponse("id", voter, vote), quorum.now)


@pytest.mark.parametrize(("importer", "other"), [("0", "1"), ("1", "0")])
def test_an_importer_saves_a_round_and_delays_no_other_proposer(importer: str, other: str) -> None:
    quorum = Quorum(1, 2)
    change_catalog(quorum, other, "first")
    quorum.followers[importer].is_importing = True
    change_catalog(quorum, importer, "slot 1")
    assert change_catalog(quorum, importer, "slot 2") == 2  # phase 2, and the decision
    change_catalog(quorum, other, "promotion")
    assert quorum.acceptors["s1"].catalog.entries.keys() >= {"slot 2", "promotion"}


def test_a_sentinel_that_has_been_replaced_delays_no_announcement() -> None:
    """The reply to SETSLOT waits for the announcement. One sentinel is down at any time."""
    quorum = Quorum(1, 1)
    follower = quorum.followers["0"]
    change_catalog(quorum, "0", "first")
    change_catalog(quorum, "0", "slot 1", down="s1")
    follower.sentinels = ("new1", "s2", "s3")
    change_catalog(quorum, "0", "slot 2", down="new1")
    assert not follower.is_unannounced


@pytest.mark.parametrize(
    ("answering", "is_lost"),
    [
        pytest.param(("s1", "new2", "new3"), True, id="two have lost their state"),
        pytest.param(("s1",), True, id="an operator has given up on two"),
        pytest.param(("s1", "s2", "new3"), False, id="one has lost its state"),
    ],
)
def test_a_catalog_is_lost_only_with_its_voters(answering: tuple[str, ...], is_lost: bool) -> None:
    follower = CatalogFollower("id", "node", lambda *_: None, Random(1))
    source = Catalog()

    def answer(sentinels: tuple[str, ...], now: int) -> None:
        follower.sentinels = sentinels
        follower.advance(None, 1000, now)
        for name in sentinels:
            vote = Vote(source.describe(follower.catalog.epoch))
            follower.receive(name, CatalogResponse("id", name, vote), now)

    source.apply(source.draft({}, VOTERS))
    answer(VOTERS, 1_000)
    answer(answering, 10_000)
    assert follower.is_lost == is_lost


@pytest.mark.parametrize("contenders", [1, 100])
def test_a_lost_request_for_a_change_is_soon_repeated(contenders):
    sent, now = [], 1_000_000
    follower = CatalogFollower("id", A, lambda name, _: sent.append(name), Random(1))
    follower.sentinels, follower.contenders = VOTERS, contenders
    for _ in range(3):
        follower.advance(follower.catalog.draft({"key": ""}, VOTERS), 10_000, now)
        assert follower.deadline - now == FAST_POLL_MS + contenders * BACKOFF_MS_PER_NODE
        follower.advance(follower.catalog.draft({"key": ""}, VOTERS), 10_000, now + 1)
        now = follower.deadline
    assert sent == [*VOTERS] * 3


def test_each_contender_lengthens_the_backoff() -> None:
    follower, limits = CatalogFollower("id", A, lambda *_: None, Random(1)), []
    for follower.contenders in (1, 101):
        follower.advance(None, 1000, 0)
        limits.append(follower._proposer.backoff)
    assert limits[1] - limits[0] == 100 * BACKOFF_MS_PER_NODE


@pytest.mark.parametrize("seed", range(20))
def test_only_a_recent_majority_of_the_voters_counts(seed):
    draw, now = Random(seed), 1_000_000
    voters = tuple(f"s{number}" for number in range(draw.randint(1, 5)))
    follower = CatalogFollower("id", A, lambda *_: None, draw)
    follower.sentinels = (*voters, "new")
    follower.catalog.apply(follower.catalog.draft({}, voters))
    vote, answers = Vote(follower.catalog.describe(1)), {}
    for _ in range(50):
        now += draw.choice([1, RESPONSE_VALIDITY_MS // 3, RESPONSE_VALIDITY_MS])
        name, down = draw.choice(follower.sentinels), draw.choice([(), (B,), (B,)])
        report = NodeReport(name, "", "", 0, 0, False)
        follower.receive(name, CatalogResponse("id", name, vote, down, (report,)), now)
        answers[name] = now, down
        since = now - RESPONSE_VALIDITY_MS
        recent = [answers[each][1] for each in answers.keys() & voters if answers[each][0] >= since]
        has_quorum = len(recent) > len(voters) / 2
        failed = {B} if recent.count((B,)) > len(voters) / 2 else set()
        assert follower.has_quorum(since) == has_quorum
        assert follower.list_down(now) == (failed if has_quorum else None)
        assert len(follower.list_reports(now)) == len(recent)
        assert follower.reaches(voters) == (len(answers.keys() & voters) > len(voters) / 2)
