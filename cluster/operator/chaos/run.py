"""A chaos run: waits for a healthy cluster, injects faults under load, and collects the results."""

from __future__ import annotations

import math
import secrets
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from sentrio.cluster.operator.chaos.deployment import ChaosDeployment, ClusterDeployment
from sentrio.cluster.operator.chaos.health import SURVEY_TIMEOUT_SECONDS
from sentrio.cluster.operator.chaos.history import find_outages
from sentrio.cluster.operator.chaos.linearizability import analyse
from sentrio.cluster.operator.chaos.master_client import (
    IndeterminateOperation,
    NotExecuted,
    RouterClient,
)
from sentrio.cluster.operator.chaos.report import (
    ChaosReport,
    FaultRecord,
    Tolerance,
    list_unsupported,
)
from sentrio.cluster.operator.chaos.schedule import Fault, list_schedule
from sentrio.cluster.operator.chaos.target import ChaosTarget
from sentrio.cluster.operator.chaos.workload import Workload
from sentrio.cluster.operator.model.errors import Failed, Refused, ToolError
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import Connector

OPERATION_TIMEOUT_SECONDS: Final = 1.0
ROUTER_TIMEOUT_SECONDS: Final = 40.0
"""This outlasts the default `router-timeout`, for which a router holds requests in a failover."""
STARTED: Final = "Clients are running"
"""The log line that signals the start of the load. Programs that inject their own faults wait for
this line.
"""
BASELINE_SECONDS: Final = 2.0
"""Seconds of load before the first fault and after the last one."""


@dataclass(frozen=True, slots=True)
class ChaosSettings:
    """The options of a run. Timeouts and intervals are in seconds."""

    seed: int
    seconds: float
    is_time_limited: bool  # whether ``seconds`` ends the run, rather than the number of faults
    rate: float
    clients: int
    wait_replicas: int
    recovery_timeout: float
    tolerance: Tolerance
    keep: bool
    probe_interval: float = 0.05
    # How often half of the clients look up the masters. The other half look them up only after a
    # request has failed.
    refresh_interval: float = 0.5


class Chaos:
    """One run of faults against a target. ``log`` prints a line of progress.

    Half of the clients look up the masters at short intervals. The other half stay with a master
    until a request fails, as most client libraries do, and so test what a deposed master still
    answers. If ``second_network`` is given, this second half connects through it, from the other
    side of any partition. With a ``router``, further clients send their requests there.
    """

    def __init__(
        self,
        target: ChaosTarget,
        settings: ChaosSettings,
        faults: Sequence[Fault],
        unsupported: dict[str, str],
        network: Connector,
        credentials: Credentials,
        log: Callable[[str], None],
        *,
        router: Address | None = None,
        second_network: Connector | None = None,
        make_deployment: Callable[[NodePool, ChaosTarget], ChaosDeployment] = ClusterDeployment,
    ) -> None:
        self._target = target
        self._settings = settings
        self._faults = faults
        self._unsupported = unsupported
        self._log = log
        entry = target.entries[0]
        self._survey_pool = NodePool(network, entry, credentials, SURVEY_TIMEOUT_SECONDS)
        self._survey_pool.on_progress.append(log)
        self._client_pools = [
            NodePool(each, entry, credentials, OPERATION_TIMEOUT_SECONDS)
            for each in (network, second_network or network)
        ]
        self._router = router
        self._router_pool = NodePool(network, entry, credentials, ROUTER_TIMEOUT_SECONDS)
        self._deployment = make_deployment(self._survey_pool, target)
        self._events: list[FaultRecord] = []
        self._start = 0.0

    async def run(self, until: Callable[[], Awaitable[None]] | None = None) -> ChaosReport:
        """Inject the faults under load, and return the report.

        If ``until`` is given, it is awaited in place of injecting faults. Raises Refused if the
        cluster was not healthy before the first fault, and another ToolError if the run fails
        later.
        """
        try:
            return await self._run(until or self._inject)
        finally:
            for pool in (self._survey_pool, self._router_pool, *self._client_pools):
                pool.close()
            with trio.CancelScope(shield=True):
                await self._target.close()

    async def _run(self, disturb: Callable[[], Awaitable[None]]) -> ChaosReport:
        settings, target = self._settings, self._target
        try:
            await self._deployment.await_healthy(settings.recovery_timeout)
        except Failed as error:
            raise Refused(f"No fault was injected: {error}") from None
        is_synchronous = self._deployment.is_synchronous
        watcher, lazy = map(self._deployment.make_client, self._client_pools)
        routed = RouterClient(self._router_pool, lazy.tags, self._router) if self._router else None
        self._start = trio.current_time()
        workload = Workload(
            [watcher, lazy],
            secrets.token_hex(4),
            seed=settings.seed,
            clients=settings.clients,
            rate=settings.rate,
            probe_interval=settings.probe_interval,
            replicas=settings.wait_replicas,
            start=self._start,
            router=routed,
        )
        work = trio.CancelScope()
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async with trio.open_nursery() as outer:
                outer.start_soon(self._handle_signals, signals, work, outer.cancel_scope)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(watcher.follow, self._start, settings.refresh_interval)
                    nursery.start_soon(lazy.follow, self._start, math.inf)
                    nursery.start_soon(workload.work)
                    with work:
                        await trio.sleep(BASELINE_SECONDS)
                        self._log(STARTED)
                        await disturb()
                    final_problem = await self._await_recovery()
                    await trio.sleep(BASELINE_SECONDS)
                    seconds = workload.now()
                    nursery.cancel_scope.cancel()
                await watcher.refresh(self._start)
                try:
                    await workload.collect()
                    if not settings.keep:
                        await workload.remove()
                except (NotExecuted, IndeterminateOperation) as error:
                    raise Failed(f"The final data cannot be read: {error}") from None
                outer.cancel_scope.cancel()
        return ChaosReport(
            seed=settings.seed,
            size=target.size,
            is_synchronous=is_synchronous,
            wait_replicas=settings.wait_replicas,
            unsupported=self._unsupported,
            seconds=seconds,
            planned=len(self._faults),
            events=self._events,
            failovers=watcher.failovers,
            outages={
                shard: find_outages(probes, 0.0, seconds)
                for shard, probes in enumerate(workload.probes)
            },
            load=workload.load.seconds(),
            direct=workload.direct,
            routed=workload.routed if routed else None,
            findings=analyse(workload.history),
            tolerance=settings.tolerance,
            final_problem=final_problem,
            probes=workload.probes,
        )

    async def _handle_signals(
        self, signals: AsyncIterator[int], work: trio.CancelScope, everything: trio.CancelScope
    ) -> None:
        """Stop the faults at the first signal, and the whole run at the second."""
        async for number in signals:
            if work.cancel_called:
                everything.cancel()
                raise KeyboardInterrupt
            self._log(f"{signal.Signals(number).name}: no more faults")
            work.cancel()

    def _now(self) -> float:
        return trio.current_time() - self._start

    async def _await_recovery(self) -> str:
        """Wait until the cluster is healthy. Return the remaining problem, or "" if none."""
        try:
            await self._deployment.await_healthy(self._settings.recovery_timeout)
        except Failed as error:
            return f"at the end, {error}"
        return ""

    async def _inject(self) -> None:
        """Carry out the faults one after the other, each on a healthy cluster."""
        late = 0.0
        for fault in self._faults:
            await trio.sleep_until(self._start + fault.start + late)
            event = FaultRecord(fault)
            try:
                await self._deployment.await_healthy(self._settings.recovery_timeout)
            except Failed as error:
                event.problem = str(error)
            late = max(late, self._now() - fault.start)
            if (
                self._settings.is_time_limited
                and self._now() + fault.length > self._settings.seconds
            ):
                self._log(
                    f"Time is up: stopping before fault {fault.number} of {len(self._faults)}"
                )
                return
            self._events.append(event)
            await self._run_fault(event)
            self._log(str(event))
        if self._settings.is_time_limited:
            await trio.sleep_until(self._start + self._settings.seconds)

    async def _run_fault(self, event: FaultRecord) -> None:
        """Begin one fault and always end it, even if the run is interrupted."""
        fault = event.fault
        affected: list[Address] = []
        try:
            event.begun = self._now()
            for place in fault.places:
                try:
                    who = self._deployment.locate(place)
                    await self._target.begin(fault.kind, who)
                except (ToolError, Unreachable) as error:
                    event.problem = "; ".join(filter(None, [event.problem, f"{place}: {error}"]))
                else:
                    affected.append(who)
                    event.who.append(str(who))
            if not affected:
                event.begun = None
                return
            await trio.sleep(fault.length)
        finally:
            with trio.CancelScope(shield=True):
                for who in affected:
                    try:
                        await self._target.end(fault.kind, who)
                    except (ToolError, OSError) as error:
                        event.problem = f"the fault could not be ended: {error}"
            if affected:
                event.ended = self._now()


def format_plan(faults: Sequence[Fault], unsupported: dict[str, str]) -> list[str]:
    """Return lines that list the unsupported kinds of faults, and then the schedule."""
    return [*list_unsupported(unsupported), *list_schedule(faults)]
