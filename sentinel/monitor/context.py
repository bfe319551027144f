"""What all parts of a sentinel's state machine share: its state, the time and the driver."""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Sequence
from random import Random

from sentrio.sentinel.monitor.driver import Driver, InstanceRequest, ReplyHandler
from sentrio.sentinel.monitor.in_sync import has_in_sync_set
from sentrio.sentinel.monitor.state import (
    Instance,
    InstanceAddress,
    Master,
    MonitoredCluster,
    Peer,
    ReplicaInstance,
    SentinelState,
    is_ip,
)
from sentrio.sentinel.monitor.timing import TICK_MS, Timings


class MonitorContext:
    """A sentinel's state and time, and the means to send requests, emit events and plan ticks.

    It makes no decisions, and knows none of the parts that do. All times are milliseconds.
    """

    def __init__(
        self, state: SentinelState, timings: Timings, driver: Driver, random: Random
    ) -> None:
        self.state = state
        self.timings = timings
        self.driver = driver
        self.random = random
        self.now = 0  # the time of the last event
        self.deadline = 0  # when the next tick is due
        self._planned = 0  # like ``deadline``, but ignoring the ticks that `check_at` requested
        # Set by every change that must survive a crash. The driver clears this flag before it
        # formats the state for the config file.
        self.unsaved = False
        self.tilt = False
        self.tilt_since = 0  # when TILT last began; valid while ``tilt`` is set
        # Set when an event comes more than STALL_THRESHOLD_MS after the deadline, and cleared by
        # the next tick that is on time. After a stall, replies may be waiting that the caller has
        # not passed on yet, so a missing reply does not mean that an instance is down.
        self.stalled = False
        self.steady = False  # all instances were healthy at the last tick
        # SENTINEL SIMULATE-FAILURE: crash at these points of a failover that this sentinel leads.
        self.crash_after_election = False
        self.crash_after_promotion = False

    # State that must survive a crash.

    def save(self) -> None:
        """Mark the state as unsaved: it has changed in a way that must survive a crash."""
        self.unsaved = True

    def learn_epoch(self, master: Master, epoch: int) -> None:
        """Adopt another sentinel's epoch if it is greater than the current one."""
        if epoch > self.state.current_epoch:
            self.state.current_epoch = epoch
            self.save()
            self.emit_raw_event("warning", "+new-epoch", master, f"{epoch}")

    # TILT.

    def is_tilted(self, master: Master) -> bool:
        """Return whether TILT forbids acting on a master and its replicas."""
        return self.tilt and not has_in_sync_set(master)

    def enter_tilt(self) -> None:
        """Enter TILT or extend it, unless all masters have an in-sync set."""
        masters = self.state.masters.values()
        if (masters or self.state.clusters) and all(map(has_in_sync_set, masters)):
            return
        self.tilt = True
        self.tilt_since = self.now
        self.driver.emit_event("warning", "+tilt", None, "#tilt mode entered")

    # The time of the next tick.

    @property
    def early_send_ms(self) -> int:
        """How many milliseconds early a periodic request may be sent, to avoid an extra wakeup."""
        period = self.timings.ping_period
        return period * 3 // 4 if self.steady and self.now % period < TICK_MS else 0

    def reset_deadline(self, when: int) -> None:
        """Plan the next tick for ``when``, discarding all earlier requests for a tick."""
        self.deadline = self._planned = when

    def wake(self) -> None:
        """Request a tick at once."""
        self._plan(self.now)

    def wake_soon(self) -> None:
        """Request a tick within ``TICK_MS``."""
        self._plan(self.now + TICK_MS)

    def wake_at(self, when: int) -> None:
        """Request a tick no later than ``when``."""
        self._plan(max(when, self.now + 1))

    def _plan(self, when: int) -> None:
        self._planned = min(self._planned, when)
        self.deadline = min(self.deadline, when)

    def check_at(self, when: int) -> None:
        """Request a tick no later than ``when``, unless all PINGs have been answered by then."""
        self.deadline = min(self.deadline, max(when, self.now + 1))

    def end_checks(self) -> None:
        """Cancel the ticks that :meth:`check_at` requested, if no PING is awaiting a reply."""
        if self.deadline < self._planned and not any(
            instance.link.ping_sent
            for master in self.state.masters.values()
            for instance in master.instances()
        ):
            self.deadline = self._planned

    # The log and events.

    def log(self, level: str, text: str) -> None:
        """Write a line to the log that is not an event."""
        self.driver.log(level, text)

    def emit_event(self, level: str, event: str, instance: Instance, more: str = "") -> None:
        """Emit an event whose payload names the instance as Redis does, followed by ``more``."""
        show = self.state.announced_host
        address = instance.address
        text = f"{instance.kind} {instance.name} {show(address)} {address.port}"
        self.wake_soon()
        if isinstance(instance, ReplicaInstance | Peer):
            master = instance.master
            text += f" @ {master.name} {show(master.address)} {master.address.port}"
        self.driver.emit_event(level, event, instance, text + more)

    def emit_raw_event(
        self, level: str, event: str, subject: Instance | MonitoredCluster, text: str
    ) -> None:
        """Emit an event whose payload is ``text`` alone."""
        self.wake_soon()
        self.driver.emit_event(level, event, subject, text)

    # Requests.

    def command(self, instance: Instance, name: str) -> bytes:
        """Return the command name after rename-command (``sentinelInstanceMapCommand``)."""
        if isinstance(instance, Peer):
            return name.encode()
        return instance.options.renamed_commands.get(name, name).encode()

    def send(self, request: InstanceRequest) -> None:
        """Send a request of any kind. Its instance's command connection must be open."""
        link = request.instance.link
        link.pending += 1
        self.driver.send(link, request)

    def request(
        self,
        instance: Instance,
        argv: Sequence[bytes],
        on_reply: ReplyHandler | None = None,
        *,
        is_urgent: bool = False,
    ) -> None:
        """Send a command, and pass its reply to ``on_reply``."""
        self.send(InstanceRequest(instance, argv, on_reply, is_urgent=is_urgent))

    def ask(
        self,
        instance: Instance,
        argv: Sequence[bytes],
        on_reply: ReplyHandler,
        *,
        is_urgent: bool = False,
    ) -> None:
        """Send a request. After its reply, advance the master's failure detection and failover.

        The reply is ignored if the instance no longer uses the link by the time it arrives.
        """
        self.send(InstanceRequest(instance, argv, on_reply, is_urgent=is_urgent, kind="question"))

    # Addresses.

    def resolve(self, host: str) -> str:
        """Return the IP of a host; "" if it is unknown, or if host names are not to be resolved."""
        if is_ip(host):
            return host
        return self.driver.resolve(host) if self.state.resolve_hostnames else ""

    def locate(self, host: str, port: int) -> InstanceAddress | None:
        """Make an address of a host and port that another process has reported.

        Return None if the host is a name and names are not to be resolved.
        """
        ip = self.resolve(host)
        if not ip and not self.state.resolve_hostnames:
            return None
        return InstanceAddress(host, port, ip)

    def is_host(self, address: InstanceAddress, host: str) -> bool:
        """Return whether an address is on that host (``sentinelAddrEqualsHostname``)."""
        if not host:
            return False
        ip = self.resolve(host)
        if ip and ip == address.ip:
            return True
        return host.lower() == address.host.lower()

    def follows(self, replica: ReplicaInstance, instance: Instance) -> bool:
        """Return whether a replica reports that instance as its master."""
        return replica.master_port == instance.address.port and self.is_host(
            instance.address, replica.master_host
        )
