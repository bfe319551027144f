"""One run: waits for a healthy cluster, injects faults under load, and collects the results."""

from __future__ import annotations

import secrets
import signal
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from sentrio.cluster.operator.chaos.health import HealthChecker, locate
from sentrio.cluster.operator.chaos.history import analyse, find_outages
from sentrio.cluster.operator.chaos.report import (
    ChaosReport,
    FaultRecord,
    Tolerance,
    list_unsupported,
)
from sentrio.cluster.operator.chaos.schedule import Fault, list_schedule
from sentrio.cluster.operator.chaos.shard_client import NotExecuted, OutcomeUnknown, ShardClient
from sentrio.cluster.operator.chaos.target import ChaosTarget
from sentrio.cluster.operator.chaos.workload import Workload
from sentrio.cluster.operator.deployment.errors import (
    Failed,
    Refused,
    ToolError,
)
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.deployment.topology import Topology
from sentrio.node.client.address import Address
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import Connector

OPERATION_TIMEOUT_SECONDS: Final = 1.0
PROBE_TIMEOUT_SECONDS: Final = 0.5
VIEW_TIMEOUT_SECONDS: Final = 1.0
SURVEY_TIMEOUT_SECONDS: Final = 3.0
BASELINE_SECONDS: Final = 2.0
"""Seconds of load before the first fault and after the last one."""


@dataclass(frozen=True, slots=True)
class ChaosSettings:
    """The options of a run. ``recovery_timeout`` is in seconds."""

    seed: int
    seconds: float
    is_time_limited: bool  # whether ``seconds`` ends the run, rather than the number of faults
    rate: float
    clients: int
    wait_replicas: int
    recovery_timeout: float
    tolerance: Tolerance
    keep: bool


class Chaos:
    """One run of faults against a target. ``log`` prints a line of progress."""

    def __init__(
        self,
        target: ChaosTarget,
        settings: ChaosSettings,
        faults: Sequence[Fault],
        unsupported: dict[str, str],
        network: Connector,
        credentials: Credentials,
        log: Callable[[str], None],
    ) -> None:
        self._target = target
        self._settings = settings
        self._faults = faults
        self._unsupported = unsupported
        self._log = log
        limits = (
            SURVEY_TIMEOUT_SECONDS,
            OPERATION_TIMEOUT_SECONDS,
            PROBE_TIMEOUT_SECONDS,
            VIEW_TIMEOUT_SECONDS,
        )
        self._pools = [NodePool(network, target.entries[0], credentials, limit) for limit in limits]
        self._health = HealthChecker(self._pools[0], target.size, target.entries, target.sentinels)
        self._events: list[FaultRecord] = []
        self._slots: Sequence[int] = ()
        self._start = 0.0

    async def run(self) -> ChaosReport:
        """Carry out the faults and return the report.

        Raises Refused if the cluster was not healthy before the first fault, and other ToolErrors.
        """
        try:
            return await self._run()
        finally:
            for pool in self._pools:
                pool.close()
            with trio.CancelScope(shield=True):
                await self._target.close()

    async def _run(self) -> ChaosReport:
        settings, target = self._settings, self._target
        try:
            topology = await self._health.await_healthy(settings.recovery_timeout)
        except Failed as error:
            raise Refused(f"No fault was injected: {error}") from None
        _, operating, probing, looking = self._pools
        client = ShardClient(operating, topology, VIEW_TIMEOUT_SECONDS)
        prober = ShardClient(probing, topology, VIEW_TIMEOUT_SECONDS)
        watcher = ShardClient(looking, topology, VIEW_TIMEOUT_SECONDS)
        if len(client.tags) < target.size.shards:
            raise Refused(
                f"The cluster has only {len(client.tags)} masters with slots instead of "
                f"{target.size.shards}. Run `sentrio cluster check`."
            )
        self._slots = client.slots
        self._start = trio.current_time()
        workload = Workload(
            client,
            prober,
            secrets.token_hex(4),
            seed=settings.seed,
            clients=settings.clients,
            rate=settings.rate,
            replicas=settings.wait_replicas,
            start=self._start,
        )
        work = trio.CancelScope()
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async with trio.open_nursery() as outer:
                outer.start_soon(self._handle_signals, signals, work, outer.cancel_scope)
                async with trio.open_nursery() as nursery:
                    for one in (client, prober, watcher):
                        nursery.start_soon(one.follow, self._start)
                    nursery.start_soon(workload.work)
                    with work:
                        await self._inject(topology)
                    final_problem = await self._await_recovery()
                    await trio.sleep(BASELINE_SECONDS)
                    seconds = workload.now()
                    nursery.cancel_scope.cancel()
                await client.refresh(self._start)
                await watcher.refresh(self._start)
                try:
                    await workload.collect()
                    if not settings.keep:
                        await workload.remove()
                except (NotExecuted, OutcomeUnknown) as error:
                    raise Failed(f"The final data cannot be read: {error}") from None
                outer.cancel_scope.cancel()
        workload.history.failovers = watcher.failovers
        return ChaosReport(
            seed=settings.seed,
            size=target.size,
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
            findings=analyse(workload.history),
            tolerance=settings.tolerance,
            final_problem=final_problem,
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
        """Wait until the cluster is healthy. Return the remaining problem, or an empty text."""
        try:
            await self._health.await_healthy(self._settings.recovery_timeout)
        except Failed as error:
            return f"at the end, {error}"
        return ""

    async def _inject(self, topology: Topology) -> None:
        """Carry out the faults one after the other, each on a healthy cluster."""
        late = 0.0
        await trio.sleep(BASELINE_SECONDS)
        for fault in self._faults:
            await trio.sleep_until(self._start + fault.start + late)
            event = FaultRecord(fault)
            try:
                topology = await self._health.await_healthy(self._settings.recovery_timeout)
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
            await self._run_fault(event, topology)
            self._log(str(event))
        if self._settings.is_time_limited:
            await trio.sleep_until(self._start + self._settings.seconds)

    async def _run_fault(self, event: FaultRecord, topology: Topology) -> None:
        """Begin one fault and always end it, even if the run is interrupted."""
        fault = event.fault
        affected: list[Address] = []
        try:
            event.begun = self._now()
            for place in fault.places:
                try:
                    who = locate(place, topology, self._slots, self._target.sentinels)
                    await self._target.begin(fault.kind, who.port)
                except (ToolError, Unreachable, ProcessLookupError) as error:
                    event.problem = f"{place}: {error}"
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
                        await self._target.end(fault.kind, who.port)
                    except (ToolError, OSError) as error:
                        event.problem = f"the fault could not be ended: {error}"
            if affected:
                event.ended = self._now()


def format_plan(faults: Sequence[Fault], unsupported: dict[str, str]) -> list[str]:
    """Return lines with the schedule, and with the kinds of faults that are not possible."""
    return [*list_unsupported(unsupported), *list_schedule(faults)]
