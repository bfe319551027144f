"""A run of the workload: rounds of faults under load, each followed by checks.

After a round, the servers must recover by themselves. Then the clients rest, and:

- each replica has the same data as its master at the same offset;
- each node has the same data after it has replayed its append-only file;
- the journals are what the replies and `docs/reference/guarantees.md` promise (:mod:`.ledger`).
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import chain
from typing import ClassVar, Final

import trio

from tests.workload.clients import DONE, JOURNAL, LIBRARY, MEMBER_NAMES, MEMBERS, QUEUE, Client
from tests.workload.deployment import PERSISTENCE, TAGS, Cluster, Deployment, Monitored, NotYet
from tests.workload.faults import FAULTS, Fault, Round, draw_faults
from tests.workload.ledger import Ledger
from tests.workload.platform import Broken, Platform, Process, compare_data
from tests.workload.requests import Requests

ROUNDS: Final = (1, 1, 2)
"""A run has one of these numbers of rounds. Short runs try more configurations in the same time."""
LOADED_RECOVERY: Final = 1.0
"""For how many of the platform's timeouts the clients go on after the faults have ended."""
# Whether each client uses the router, if there is one, and its timeout in those of the platform.
CLIENTS: Final = ((False, 0.3), (False, 3.0), (True, 0.3), (True, 5.0))


def draw_deployment(
    platform: Platform, seed: int, kinds: Sequence[type[Deployment]] = (Cluster, Cluster, Monitored)
) -> Deployment:
    """Return a deployment that is not formed yet."""
    draw = random.Random(seed)
    kind = draw.choice(kinds)
    return kind(platform, draw, draw.choice(sorted(PERSISTENCE)))


class Workload:
    """One run. ``counts`` has how often each kind of event has happened."""

    faults: ClassVar[Mapping[str, Fault]] = FAULTS
    think_seconds: ClassVar[float] = 0.04  # the mean time between two actions of a client

    def __init__(self, deployment: Deployment) -> None:
        self.counts: Counter[str] = Counter()
        self._deployment = deployment
        self._platform = deployment.platform
        self._ledger = Ledger()
        self._requests = Requests(
            random.Random(deployment.draw.random()),
            avoids_negative_zero=self._platform.compares_digests,
        )

    async def run(self, plan: Sequence[Sequence[str]] = ()) -> None:
        """Run rounds with the faults that ``plan`` names, or with random ones. Raises Broken."""
        deployment = self._deployment
        self._platform.note("operator", str(deployment))
        await deployment.form()
        await deployment.insist(deployment.check_health)
        await deployment.insist(deployment.check_protection)
        for master in deployment.masters:
            await deployment.order(master, "FUNCTION", "LOAD", LIBRARY)
        await self._check()
        clients = [self._make_client(f"c{i + 1}", *each) for i, each in enumerate(CLIENTS)]
        listener = self._make_client("listener", deployment.draw.random() < 0.5, 0.5)
        application = self._make_client("app", True, 5.0)
        leaver = self._make_client("leaver", deployment.draw.random() < 0.5, 5.0)
        try:
            await application.restart_scan()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(listener.listen)
                for names in plan or self._draw_plan():
                    self.counts.update(["rounds", *names])
                    faults = Round(deployment, self._ledger, application, leaver, names)
                    await self._run_round(faults, clients)
                nursery.cancel_scope.cancel()
        finally:
            for client in (*clients, listener, application, leaver):
                await client.close()
        self.counts["replies"] = sum(client.replies for client in clients)
        self.counts.update(f"writes {write.outcome.value}" for write in self._ledger.writes)

    def _draw_plan(self) -> list[list[str]]:
        deployment = self._deployment
        return [draw_faults(deployment) for _ in range(deployment.draw.choice(ROUNDS))]

    def _make_client(self, name: str, is_routed: bool, timeouts: float) -> Client:
        timeout = timeouts * self._platform.timeout
        return Client(
            name,
            self._deployment,
            self._ledger,
            self._requests,
            is_routed=is_routed,
            timeout=timeout,
        )

    async def _run_round(self, round: Round, clients: Sequence[Client]) -> None:
        draw = self._deployment.draw
        rest = trio.Event()

        async def work(client: Client) -> None:
            while not rest.is_set():
                await client.act()
                await trio.sleep(draw.expovariate(1 / self.think_seconds))

        async with trio.open_nursery() as nursery:
            for client in clients:
                nursery.start_soon(work, client)
            await self._cause_faults(round)
            await round.wait(LOADED_RECOVERY / 3, LOADED_RECOVERY)
            rest.set()
        await self._review(round)
        self._ledger.check_scans()
        await self._check()
        await round.client.restart_scan()

    async def _cause_faults(self, round: Round) -> None:
        await round.run(self.faults)

    # Checks.

    async def _review(self, round: Round) -> None:
        """Tell the ledger what a round may have lost. Raises Broken."""
        round.excuse_losses()
        self._ledger.check_confirmed(round.began_at)

    async def _check(self) -> None:
        deployment = self._deployment
        journals = await deployment.insist(self._read_journals)
        self._platform.note("operator", "the servers have recovered")
        self._check_journals(journals)
        if deployment.persistence in ("everysec", "always"):
            node = deployment.draw.choice(deployment.draw.choice(deployment.shards))
            await deployment.insist(partial(self._compare_log, node))

    def _check_journals(self, journals: dict[bytes, list[bytes]]) -> None:
        for journal, tokens in journals.items():
            self._ledger.check(journal, tokens)

    async def _read_journals(self) -> dict[bytes, list[bytes]]:
        """Return the journals when the servers have recovered, and all replicas have them."""
        deployment = self._deployment
        await deployment.check_health()
        await self._resume_logs()
        journals: dict[bytes, list[bytes]] = {}
        for tag, shard in deployment.homes.items():
            master = deployment.get_master(shard)
            *_, (journal, done, queue, _) = await deployment.ask(
                master,
                ("CONFIG", "SET", "maxmemory", 0),  # a fault may have failed to lift its limit
                ("MULTI",),
                *(("LRANGE", tag + name, 0, -1) for name in (JOURNAL, DONE, QUEUE)),
                ("SADD", tag + MEMBERS, *sorted(MEMBER_NAMES)) if tag == TAGS[0] else ("PING",),
                ("EXEC",),
            )
            journals |= {tag + JOURNAL: journal, tag + QUEUE: done + queue}
        for shard, master in zip(deployment.shards, deployment.masters, strict=True):
            if not await deployment.call(master, "FUNCTION", "LIST"):
                raise Broken(f"{master.name} has lost its function library")
            await self._compare_replicas(master, [node for node in shard if node is not master])
        return journals

    async def _resume_logs(self) -> None:
        """Switch an append-only file on again if a fault has failed to. Raises NotYet then."""
        deployment = self._deployment
        if deployment.persistence != "everysec":
            return
        for node in chain.from_iterable(deployment.shards):
            if deployment.reports[node]["aof_enabled"] == "0":
                await deployment.call(node, "CONFIG", "SET", "appendonly", "yes")
                raise NotYet(f"{node.name} is creating its append-only file")

    async def _compare_replicas(self, master: Process, replicas: Sequence[Process]) -> None:
        """Raise Broken if a replica differs from its master, and NotYet if it lags behind."""
        for replica in replicas:
            ours = await master.read_contents()
            theirs = await replica.read_contents()
            if ours[:2] != theirs[:2]:
                raise NotYet(f"{master.name} is at {ours[:2]}, {replica.name} at {theirs[:2]}")
            what = f"{master.name} and its replica {replica.name} differ at offset {ours.offset}"
            compare_data(what, ours.data, theirs.data)
            self.counts["replicas compared"] += 1

    async def _compare_log(self, node: Process) -> None:
        """Raise Broken if a node's append-only file has other data than its memory."""
        before = await node.read_contents()
        await self._deployment.call(node, "DEBUG", "LOADAOF")
        after = await node.read_contents()
        if before[:2] != after[:2] and before.data != after.data:
            raise NotYet(f"{node.name} goes on writing")  # keys expire
        compare_data(f"{node.name} and its append-only file differ", before.data, after.data)
        self.counts["logs replayed"] += 1
