"""How much periodic work steady traffic causes on healthy nodes."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise

import pytest
import trio

from sentrio.cluster.managed.commands.routers import ANNOUNCE_INTERVAL_SECONDS
from sentrio.cluster.managed.protocol.links import ManagedPeers
from sentrio.cluster.managed.protocol.machine import ManagedMachine
from sentrio.cluster.protocol.interest.announcer import Announcer
from sentrio.cluster.router.administration.peers import SPREAD_SECONDS
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.replication.sync.protocol.machine import SyncMachine
from sentrio.node.server.server import Server
from sentrio.node.services.keys.expiration import Expiration
from tests.simulation.network import End
from tests.simulation.routed import KEY, Scene, play

SECONDS = 3


@pytest.mark.parametrize(
    ("request_text", "rate", "limits"),
    [
        ("SET {b}k 1 EX 1000", 2, {(Server, "_tick"): 3, (Expiration, "_work"): 1.5}),
        ("SET {b}k 1", 150, {(SyncMachine, "tick"): 5}),
        ("PUBLISH room hello", 20, {(ManagedMachine, "settle"): 8}),
        ("PUBLISH room hello", 20, {(ManagedPeers, "ping"): 1, (Announcer, "process"): 1}),
    ],
)
def test_steady_traffic_causes_few_calls_per_second(
    monkeypatch: pytest.MonkeyPatch,
    request_text: str,
    rate: int,
    limits: dict[tuple[type, str], float],
) -> None:
    def count_calls(kind: type, name: str) -> Counter[object]:
        calls: Counter[object] = Counter()
        method = getattr(kind, name)

        def counted(self: object, *arguments: object) -> object:
            calls[self] += 1
            return method(self, *arguments)

        monkeypatch.setattr(kind, name, counted)
        return calls

    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        scene.simulation.set_latency(0.0001)
        with scene.connect(scene.master) as direct:
            await direct.call(*request_text.split())
            await trio.sleep(3)
            counts = {method: count_calls(*method) for method in limits}
            for _ in range(SECONDS * rate):
                await direct.call(*request_text.split())
                await trio.sleep(1 / rate)
        for method, calls in counts.items():
            assert max(calls.values()) <= SECONDS * limits[method], method

    play(scenario)


@pytest.mark.parametrize("is_busy", [False, True])
def test_only_a_busy_router_spreads_its_announcements(is_busy: bool) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        sent_at: dict[str, float] = {}

        def note(end: End, data: bytes) -> bool:
            if b"ROUTER_ANNOUNCE" in data:
                sent_at.setdefault(end.peer.host, trio.current_time())
            return True

        scene.simulation.set_latency(0.0001)
        # By then, the first requests have left the recent figures. No round is under way.
        await trio.sleep(ANNOUNCE_INTERVAL_SECONDS + 2)
        scene.simulation.tap(note)
        nodes = scene.cluster.nodes
        with trio.fail_after(ANNOUNCE_INTERVAL_SECONDS + 1):
            while len(sent_at) < len(nodes):
                if is_busy:
                    await client.call("GET", KEY)
                await trio.sleep(0.2)
        gaps = [later - earlier for earlier, later in pairwise(sent_at.values())]
        expected = SPREAD_SECONDS / len(nodes) if is_busy else 0
        assert gaps == pytest.approx([expected] * len(gaps), abs=0.01)

    play(scenario)
