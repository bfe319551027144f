"""Connection churn: short-lived clients that disconnect in every state that a session can have.

Nothing that these clients leave behind may stay in a server. Their replies are not checked, since
faults may happen meanwhile.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Final

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.login import Credentials
from tests.workload.deployment import SERVICE
from tests.workload.faults import Round
from tests.workload.platform import Platform, Process
from tests.workload.sync_deployment import SyncDeployment
from tests.workload.sync_rounds import SyncWorkload

MAX_CONCURRENT_VISITS: Final = 20
SET_BOTH: Final = "redis.call('SET',KEYS[1],ARGV[1]);redis.call('SET',KEYS[2],ARGV[1])"

# A client waits for the replies to all but the last request of its visit. It sends the last one and
# disconnects. Each `#` becomes a new number, which shows whether a server remembers names.
VISITS: Final = (
    ("MSET {a}churn 1 {b}churn 2 {c}churn 3",) * 25,
    ("MGET {a}churn {b}churn", "SUNION {a}none# {b}none#", "NOSUCH#", "SCAN 0", "GET {a}churn"),
    ("MULTI", "INCR {a}visits", "GET {a}churn", "EXEC", "MULTI", "SET {a}churn 1"),
    ("MULTI", "INCR {a}visits", "INCR {b}visits", "EXEC", "WATCH {a}none# {b}none#", "PING"),
    (f"EVAL {SET_BOTH} 2 {{a}}churn {{b}}churn 1",) * 2,
    ("SUBSCRIBE churn#", "PSUBSCRIBE churn#*", "SSUBSCRIBE {a}churn#", "PING"),
    ("HELLO 3", "SUBSCRIBE churn#", "PUBLISH churn# text", "RESET"),
    ("HELLO 3", "CLIENT TRACKING ON", "MGET {a}churn {b}churn", "GET {c}churn"),
    ("HELLO 3", "CLIENT TRACKING ON BCAST PREFIX churn#", "PING"),
    ("BLPOP {a}none# 0.01", "BLPOP {a}none# 0"),
    ("BRPOP {a}none# {b}none# {c}none# 0.01", "BRPOP {a}none# {b}none# 0"),
    ("XREAD BLOCK 10 STREAMS {a}none# $", "XREAD BLOCK 0 STREAMS {a}none# {b}none# $ $"),
    ("SET {a}churn 1", "WAIT 1 10", "WAIT 9 0"),
    ("CLIENT SETNAME churn#", "AUTH churn# wrong", "CLIENT INFO", "MONITOR"),
)
SENTINEL_VISITS: Final = (
    ("SENTINEL MASTERS", f"SENTINEL REPLICAS {SERVICE}#", "INFO"),
    ("SUBSCRIBE churn#", "PSUBSCRIBE *", "PING"),
)


class ChurnWorkload(SyncWorkload):
    """A run in which routers, masters and sentinels get each visit ``repeats`` times per round."""

    def __init__(self, deployment: SyncDeployment, repeats: int) -> None:
        super().__init__(deployment)
        self._repeats = repeats

    async def _cause_faults(self, round: Round) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._churn)
            await super()._cause_faults(round)

    async def _churn(self) -> None:
        deployment = self._deployment
        limiter = trio.Semaphore(MAX_CONCURRENT_VISITS)

        async def visit_and_release(process: Process, requests: Sequence[str]) -> None:
            await _visit(self._platform, process, requests)
            limiter.release()

        servers = [*deployment.routers, *deployment.masters]
        targets = [(each, visit) for each in servers for visit in VISITS]
        targets += [(each, visit) for each in deployment.sentinels for visit in SENTINEL_VISITS]
        async with trio.open_nursery() as nursery:
            for process, visit in targets * self._repeats:
                self.counts["visits"] += 1
                requests = [each.replace("#", str(self.counts["visits"])) for each in visit]
                await limiter.acquire()
                nursery.start_soon(visit_and_release, process, requests)


async def _visit(platform: Platform, process: Process, requests: Sequence[str]) -> None:
    address = Address(process.host, platform.port)
    connection = AsyncConnection(platform.connector, address, Credentials(), platform.timeout)
    with contextlib.closing(connection), contextlib.suppress(Unreachable):
        for request in requests[:-1]:
            await connection.pipeline([request.split()])
        await connection.send(*requests[-1].split())
