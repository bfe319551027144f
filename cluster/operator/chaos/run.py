"""The sequence of one run: wait for a healthy cluster, inject faults under load, collect the
results.
"""

from __future__ import annotations

import secrets
import signal
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from sentrio.cluster.operator.chaos.follower import Denied, Follower, Unanswered
from sentrio.cluster.operator.chaos.history import analyse, find_outages
from sentrio.cluster.operator.chaos.lookout import Lookout, locate
from sentrio.cluster.operator.chaos.report import Allowance, Event, Report, list_impossible
from sentrio.cluster.operator.chaos.schedule import Fault, list_schedule
from sentrio.cluster.operator.chaos.target import Target
from sentrio.cluster.operator.chaos.workload import Workload
from sentrio.cluster.operator.deployment.errors import (
    Failed,
    Refused,
    ToolError,
)
from sentrio.cluster.operator.deployment.fleet import Fleet
from sentrio.cluster.operator.deployment.topology import Topology
from sentrio.node.client.address import Address
from sentrio.node.client.errors import Unreachable
from sentrio.node.client.login import Credentials
from sentrio.node.system.network import Connector

OPERATION_LIMIT: Final = 1.0
PROBE_LIMIT: Final = 0.5
LOOK_LIMIT: Final = 1.0
SURVEY_LIMIT: Final = 3.0
CALM: Final = 2.0
"""Seconds of load before the first fault and after the last one."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The options of a run. ``patience`` is how many seconds the cluster may take to recover."""

    seed: int
    seconds: float
    limited: bool  # whether ``seconds`` ends the run, rather than the number of faults
    rate: float
    clients: int
    wait_replicas: int
    patience: float
    allowance: Allowance
    keep: bool


class Chaos:
    """One run of faults against a target. ``tell`` prints a line."""

    def __init__(
        self,
        target: Target,
        settings: Settings,
        faults: Sequence[Fault],
        impossible: dict[str, str],
        network: Connector,
        credentials: Credentials,
        tell: Callable[[str], None],
    ) -> None:
        self._target = target
        self._settings = settings
        self._faults = faults
        self._impossible = impossible
        self._tell = tell
        limits = (SURVEY_LIMIT, OPERATION_LIMIT, PROBE_LIMIT, LOOK_LIMIT)
        self._fleets = [Fleet(network, target.entries[0], credentials, limit) for limit in limits]
        self._lookout = Lookout(self._fleets[0], target.size, target.entries, target.sentinels)
        self._events: list[Event] = []
        self._slots: Sequence[int] = ()
        self._start = 0.0

    async def run(self) -> Report:
        """Carry out the faults and return the report.

        Raises Refused if the cluster was not healthy before the first fault, and other ToolErrors.
        """
        try:
            return await self._run()
        finally:
            for fleet in self._fleets:
                fleet.close()
            with trio.CancelScope(shield=True):
                await self._target.close()

    async def _run(self) -> Report:
        settings, target = self._settings, self._target
        try:
            topology = await self._lookout.await_whole(settings.patience)
        except Failed as error:
            raise Refused(f"No fault was injected: {error}") from None
        _, operating, probing, looking = self._fleets
        follower = Follower(operating, topology, LOOK_LIMIT)
        prober = Follower(probing, topology, LOOK_LIMIT)
        watcher = Follower(looking, topology, LOOK_LIMIT)
        if len(follower.tags) < target.size.shards:
            raise Refused(
                f"The cluster has only {len(follower.tags)} masters with slots instead of "
                f"{target.size.shards}. Run `sentrio cluster check`."
            )
        self._slots = follower.slots
        self._start = trio.current_time()
        workload = Workload(
            follower,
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
                outer.start_soon(self._heed, signals, work, outer.cancel_scope)
                async with trio.open_nursery() as nursery:
                    for one in (follower, prober, watcher):
                        nursery.start_soon(one.follow, self._start)
                    nursery.start_soon(workload.work)
                    with work:
                        await self._inject(topology)
                    broken = await self._settle()
                    await trio.sleep(CALM)
                    seconds = workload.now()
                    nursery.cancel_scope.cancel()
                await follower.refresh(self._start)
                await watcher.refresh(self._start)
                try:
                    await workload.collect()
                    if not settings.keep:
                        await workload.remove()
                except (Denied, Unanswered) as error:
                    raise Failed(f"The final data cannot be read: {error}") from None
                outer.cancel_scope.cancel()
        workload.history.failovers = watcher.failovers
        return Report(
            seed=settings.seed,
            size=target.size,
            wait_replicas=settings.wait_replicas,
            impossible=self._impossible,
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
            allowance=settings.allowance,
            broken=broken,
        )

    async def _heed(
        self, signals: AsyncIterator[int], work: trio.CancelScope, everything: trio.CancelScope
    ) -> None:
        """Stop the faults at the first signal, and the whole run at the second."""
        async for number in signals:
            if work.cancel_called:
                everything.cancel()
                raise KeyboardInterrupt
            self._tell(f"{signal.Signals(number).name}: no more faults")
            work.cancel()

    def _now(self) -> float:
        return trio.current_time() - self._start

    async def _settle(self) -> str:
        """Wait until the cluster is healthy. Return the remaining problem, or an empty text."""
        try:
            await self._lookout.await_whole(self._settings.patience)
        except Failed as error:
            return f"at the end, {error}"
        return ""

    async def _inject(self, topology: Topology) -> None:
        """Carry out the faults one after the other, each on a healthy cluster."""
        late = 0.0
        await trio.sleep(CALM)
        for fault in self._faults:
            await trio.sleep_until(self._start + fault.start + late)
            event = Event(fault)
            try:
                topology = await self._lookout.await_whole(self._settings.patience)
            except Failed as error:
                event.trouble = str(error)
            late = max(late, self._now() - fault.start)
            if self._settings.limited and self._now() + fault.length > self._settings.seconds:
                self._tell(
                    f"Time is up: stopping before fault {fault.number} of {len(self._faults)}"
                )
                return
            self._events.append(event)
            await self._do(event, topology)
            self._tell(str(event))
        if self._settings.limited:
            await trio.sleep_until(self._start + self._settings.seconds)

    async def _do(self, event: Event, topology: Topology) -> None:
        """Begin one fault and always end it, even if the run is interrupted."""
        fault = event.fault
        harmed: list[Address] = []
        try:
            event.begun = self._now()
            for place in fault.places:
                try:
                    who = locate(place, topology, self._slots, self._target.sentinels)
                    await self._target.begin(fault.kind, who.port)
                except (ToolError, Unreachable, ProcessLookupError) as error:
                    event.trouble = f"{place}: {error}"
                else:
                    harmed.append(who)
                    event.who.append(str(who))
            if not harmed:
                event.begun = None
                return
            await trio.sleep(fault.length)
        finally:
            with trio.CancelScope(shield=True):
                for who in harmed:
                    try:
                        await self._target.end(fault.kind, who.port)
                    except (ToolError, OSError) as error:
                        event.trouble = f"the fault could not be ended: {error}"
            if harmed:
                event.ended = self._now()


def announce(faults: Sequence[Fault], impossible: dict[str, str]) -> list[str]:
    """Return lines with the schedule, and with the kinds of faults that are not possible."""
    return [*list_impossible(impossible), *list_schedule(faults)]
