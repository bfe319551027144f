"""The workload and the checker together, on a server in memory that has known defects."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import pytest
import trio
from trio.testing import MockClock

from sentrio.cluster.operator.chaos.linearizability import (
    DUPLICATED,
    LOST,
    RESURRECTED,
    STALE,
    analyse,
)
from sentrio.cluster.operator.chaos.master_client import MasterClient
from sentrio.cluster.operator.chaos.workload import MAX_APPENDS_PER_LIST, Workload
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Request
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import SystemNetwork

ADDRESS = Address("127.0.0.1", 7000)
SECONDS, RATE = 5, 100


class DefectiveServer(MasterClient):
    """Two shards that show the ``defect`` in the third second, and work otherwise."""

    def __init__(self, defect: str) -> None:
        pool = NodePool(SystemNetwork(), ADDRESS, Credentials(), 1.0)
        super().__init__(pool, ["a", "b"], [ADDRESS] * 2)
        self.lists: defaultdict[object, list[bytes]] = defaultdict(list)
        self._defect = defect

    async def refresh(self, start: float) -> None:
        return None

    async def _send(
        self, address: Address, requests: Sequence[Request], extra_timeout: float
    ) -> list[Reply]:
        await trio.sleep(0.001)
        defect = self._defect if 2 < trio.current_time() < 3 else ""
        return [self._execute(words, defect) for words in requests]

    def _execute(self, words: Request, defect: str) -> Reply:
        match words[0]:
            case "LRANGE":
                return self.lists[words[1]][: -1 if defect == "lags" else None]
            case "RPUSH":
                values = self.lists[words[1]]
                length = len(values) + 1
                values += [str(words[2]).encode()] * {"drops": 0, "repeats": 2}.get(defect, 1)
                return ErrorReply(defect) if defect.isupper() else length
            case "WAIT":
                return int(defect != "drops")
            case "DEL":
                return sum(self.lists.pop(key, None) is not None for key in words[1:])
        return b"OK"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("defect", "replicas", "kinds"),
    [
        ("", 0, set()),
        ("drops", 0, {LOST}),
        ("drops", 1, set()),  # WAIT shows that these writes are not safe
        ("repeats", 0, {DUPLICATED}),
        ("lags", 0, {STALE}),
        ("UNCONFIRMED", 0, set()),
        ("READONLY", 0, {RESURRECTED}),
    ],
)
def test_defects_are_found(defect: str, replicas: int, kinds: set[str]) -> None:
    server = DefectiveServer(defect)
    workload = Workload(
        [server], "run", seed=1, clients=4, rate=RATE, probe_interval=1, replicas=replicas, start=0
    )

    async def work() -> None:
        with trio.move_on_after(SECONDS):
            await workload.work()
        await workload.collect()
        assert len(server.lists) > 2
        await workload.remove()

    trio.run(work, clock=MockClock(autojump_threshold=0))
    analysis = analyse(workload.history)
    assert {anomaly.kind for anomaly in analysis.anomalies} == kinds
    operations = analysis.writes + analysis.reads + analysis.refused + analysis.unknown
    assert operations == pytest.approx(SECONDS * RATE, rel=0.1)
    assert max(len(each.appends) for each in workload.history.values()) == MAX_APPENDS_PER_LIST
    assert not server.lists
