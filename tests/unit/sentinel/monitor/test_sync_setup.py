"""When a sentinel offers synchronous replication, and when it says why it does not."""

from __future__ import annotations

import pytest

from sentrio.node.consensus.codec import decode
from sentrio.node.replication.sync.offer import SetupOffer
from tests.unit.sentinel.monitor.stage import IP, MASTER, Stage

WANTED = "sync_setup:wanted\r\n"


def list_offers(stage: Stage, port: int) -> list[SetupOffer]:
    sent = [text.partition(" ") for text in stage.take_sent(port)]
    return [decode(SetupOffer, offer) for name, _, offer in sent if name == "SYNCSETUP"]


def make_stage(*, peers: int = 2, quorum: int = 2, replica: str = WANTED) -> Stage:
    stage = Stage(1001, peers=peers, quorum=quorum)
    stage.machine.state.my_id = "0" * 40
    stage.infos[MASTER] += WANTED
    stage.infos[1001] += replica
    return stage


def test_the_offer_names_all_sentinels() -> None:
    stage = make_stage()
    stage.run(20_000)
    for port in (MASTER, 1001):
        offer = list_offers(stage, port)[-1]
        assert offer.sentinels == (f"{IP}:2000", f"{IP}:2001", "10.0.0.9:26379")
        assert not offer.is_final  # no node has answered READY


def test_a_sentinel_that_knows_too_few_others_offers_nothing() -> None:
    stage = make_stage(peers=0)
    stage.run(20_000)
    assert not list_offers(stage, MASTER)


@pytest.mark.parametrize("fault", ["Redis", "shared host"])
def test_only_the_master_is_told_of_an_obstacle(fault: str) -> None:
    stage = make_stage(replica="" if fault == "Redis" else WANTED)
    if fault == "shared host":
        stage.replica(1001).address.ip = "10.0.0.9"
    stage.run(20_000)
    assert not list_offers(stage, 1001)
    wanted = "does not run Sentrio" if fault == "Redis" else f"the loss of the host {IP}"
    assert wanted in list_offers(stage, MASTER)[-1].obstacle
