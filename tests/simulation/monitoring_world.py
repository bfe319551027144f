"""The base of the worlds with sentinels: the rules of their elections, and their faults."""

from __future__ import annotations

from abc import abstractmethod
from typing import Protocol

from sentrio.sentinel.monitor.driver import InstanceRequest
from sentrio.sentinel.monitor.state import Instance, MonitoredCluster
from tests.simulation.hosts import Host
from tests.simulation.machine_world import MachineWorld
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.simulation.watching import Sentinel
from tests.workload.platform import Broken


class Restartable(Protocol):
    """A process that can be started again after a crash."""

    ip: str
    alive: bool

    def start(self) -> None: ...


class MonitoringWorld(MachineWorld):
    """A world with sentinels. Subclasses choose the name under which a master's votes count."""

    def __init__(self, seed: int, trace: Trace, timeline: Timeline) -> None:
        super().__init__(seed, trace, timeline)
        self.sentinels: list[Sentinel] = []
        self.quorum = 2
        self.votes: dict[tuple[str, str, int], str] = {}  # by sentinel, master and epoch
        self.leaders: dict[tuple[str, int], str] = {}  # by master and epoch

    # Called by the sentinels.

    @abstractmethod
    def configuration(self, sentinel: Sentinel) -> list[bytes]:
        """Return the config file of a new sentinel, as an operator writes it."""

    @abstractmethod
    def note_vote(self, sentinel: Sentinel, argv: list[bytes], reply: list[object]) -> None:
        """Check a sentinel's reply to another one. It is a vote if it names a leader."""

    @abstractmethod
    def note_request(self, sentinel: Sentinel, request: InstanceRequest) -> None:
        """Check a request that a sentinel sends."""

    def note_event(
        self, sentinel: Sentinel, event: str, subject: Instance | MonitoredCluster | None, text: str
    ) -> None:
        """Record an event that a sentinel reports."""
        self.trace.note(sentinel.ip, f"{event} {text}")
        self._count(event)

    def check(self, sentinel: Sentinel) -> None:
        """Check what must hold after each step of a sentinel."""
        self._step()
        machine = sentinel.machine
        if machine.deadline > machine.context.now + machine.timings.ping_period:
            raise Broken(f"{sentinel.ip} plans its next step too late")

    # Elections.

    def _vote(self, sentinel: Sentinel, name: str, epoch: int, leader: str) -> None:
        before = self.votes.setdefault((sentinel.my_id, name, epoch), leader)
        if before != leader:
            raise Broken(
                f"{sentinel.ip} votes for {leader[:8]} and {before[:8]} of {name} in epoch {epoch}"
            )

    def _elect(self, sentinel: Sentinel, name: str, epoch: int) -> None:
        before = self.leaders.setdefault((name, epoch), sentinel.my_id)
        if before != sentinel.my_id:
            raise Broken(f"{sentinel.my_id[:8]} and {before[:8]} lead {name} in epoch {epoch}")

    # Faults.

    def _revive(self, host: Restartable) -> None:
        if not host.alive:
            self.trace.note(host.ip, "comes back")
            host.start()

    def _crash_sentinel(self) -> str | None:
        sentinel = self.draw.choice(self.sentinels)
        if not sentinel.alive:
            return None
        sentinel.crash(power=self.draw.random() < 0.3)
        self._later(8.0, lambda: self._revive(sentinel))
        return sentinel.ip

    def _plan_crash(self, sentinel: Sentinel, moment: str, pause: float) -> str:
        """Let a sentinel crash at ``moment``, and restart it about ``pause`` seconds later."""
        sentinel.crash_at = moment
        life = sentinel.life

        def revive() -> None:
            if not sentinel.alive and sentinel.life == life:
                self._revive(sentinel)
            elif sentinel.lives(life) and sentinel.crash_at:
                self._later(pause, revive)

        self._later(pause, revive)
        return f"{sentinel.ip} {moment}"

    def _pause_host(self, host: Host) -> str | None:
        if not host.alive or host.paused:
            return None
        host.paused = True
        life = host.life

        def resume() -> None:
            if host.life == life:
                host.paused = False

        self._later(self.draw.choice([0.3, 1.5, 6.0]), resume)
        return host.ip
