"""`sentrio cluster reshard` key by key, while gossip is slower than the tool."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import pytest

from sentrio.cluster.operator.resharding import handover
from sentrio.cluster.protocol.message import PONG
from sentrio.node.client.codec import Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.testing import Cluster, ClusterNode, scale_timeout
from tests.conftest import require_oracle
from tests.support.clients.wire import ask, call
from tests.support.deployments.clusters import OURS, REAL, make_cluster, run_tool
from tests.support.samples.tags import tags_of

KEY = b"{%b}" % tags_of([0])[0]


@pytest.fixture(params=[REAL, OURS])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """The source of slot 0, the target with the greatest epoch, and a replica of the source."""
    with make_cluster(
        [request.param] * 3, require_oracle(), ("--cluster-node-timeout", "8000")
    ) as nodes:
        nodes.form(2, {2: 0})
        call(nodes[1], "CLUSTER", "BUMPEPOCH")
        nodes.wait_for_agreement()
        call(nodes[0], "SET", KEY, "value")
        yield nodes


def reshard(
    cluster: Cluster,
    monkeypatch: pytest.MonkeyPatch,
    steps: dict[tuple[ClusterNode, str], Callable[[], object]],
) -> None:
    """Move slot 0, and check the result.

    Each of the ``steps`` runs before the tool sends SETSLOT with that state to that node.
    """
    source, target, _ = cluster.nodes
    pipeline = AsyncConnection.pipeline

    async def watched(
        self: AsyncConnection, requests: Iterable[Sequence[Word]], *args: Any, **options: Any
    ) -> Any:
        requests = list(requests)
        for words in requests:
            if "SETSLOT" in words:
                steps.pop((cluster.node_at(self.address.port), str(words[3])), lambda: None)()
        return await pipeline(self, requests, *args, **options)

    monkeypatch.setattr(AsyncConnection, "pipeline", watched)
    words = ["--to", target.id, "--slots", "0-0", "--yes"]
    outcome = run_tool("reshard", f"127.0.0.1:{source.port}", *words, key_by_key=True)
    assert ask(target, "GET", KEY) == b"value"
    assert outcome.code == 0, outcome
    assert not steps


@pytest.mark.long
def test_reshard_works_if_the_target_missed_the_sources_epoch(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Redis's target would keep its epoch, lose the slot again, and delete the key."""
    source, _, replica = cluster.nodes

    def outrank() -> None:
        call(source, "CLUSTER", "BUMPEPOCH")
        call(source, "SPUBLISH", KEY, "a packet with the new epoch, for the replica alone")
        cluster.wait_until(
            lambda: replica.view().lines[source.id].epoch == source.myself().epoch, "the epoch"
        )

    reshard(cluster, monkeypatch, {(source, "MIGRATING"): outrank})


@pytest.mark.long
@pytest.mark.parametrize("cluster", [REAL], indirect=True)
def test_source_learns_the_targets_claim_before_setslot_node(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise Redis 7.0.15 may delete the slot's keys when they come back."""
    source, target, _ = cluster.nodes
    monkeypatch.setattr(handover, "GOSSIP_TIMEOUT_SECONDS", scale_timeout(30))
    seen: list[int] = []

    def miss_broadcast() -> None:
        call(source, "DEBUG", "DROP-CLUSTER-PACKET-FILTER", PONG)

    def look() -> None:
        seen.extend(source.view().lines[target.id].slot_set)

    reshard(cluster, monkeypatch, {(target, "NODE"): miss_broadcast, (source, "NODE"): look})
    assert 0 in seen
