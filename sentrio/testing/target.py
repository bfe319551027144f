"""What can be made to fail: a node, a sentinel, a shard, or all servers of a fixture."""

from __future__ import annotations

import abc
from collections.abc import Sequence
from typing import TYPE_CHECKING

from sentrio.testing.outages import ClockShift, Cut, Delay, FullDisk, Kill, Outage, Suspension
from sentrio.testing.waiting import TIMEOUT

if TYPE_CHECKING:
    from sentrio.testing.process import ServerProcess


class FaultTarget(abc.ABC):
    """One or several servers, with the faults that tests can cause.

    Each fault lasts as long as a `with` block, or in trio and asyncio an `async with` block. At the
    end, the block waits until all servers work together again.
    """

    @property
    @abc.abstractmethod
    def members(self) -> Sequence[ServerProcess]:
        """The servers that a fault of this target concerns."""

    @abc.abstractmethod
    def wait_until_whole(self, timeout: float = TIMEOUT) -> None:
        """Wait until all servers work together again. Raises NotWhole after ``timeout`` seconds."""

    def killed(self) -> Outage:
        """Kill the servers (SIGKILL), and start them again at the end.

        Those of a fixture keep their data, which is in an append-only file.
        """
        return Kill(self)

    def paused(self) -> Outage:
        """Suspend the servers (SIGSTOP). They keep their connections, but do not answer."""
        return Suspension(self)

    def cut_off(self, *others: FaultTarget) -> Outage:
        """Let no bytes pass between these servers and ``others``; by default, all other servers and
        all clients.

        Connections remain open and silent, as when a cable is pulled. These servers still reach
        each other. Raises Unsupported for servers that are not behind a proxy.
        """
        return Cut(self, others)

    def slowed(self, milliseconds: float, *others: FaultTarget) -> Outage:
        """Let each request between these servers and ``others`` take longer; by default, all other
        servers and all clients.
        """
        return Delay(self, others, milliseconds)

    def full_disk(self) -> Outage:
        """Let all writes to files fail, as on a full disk.

        With a redis-server or valkey-server, this needs Linux.
        """
        return FullDisk(self)

    def clock_shifted(self, seconds: float) -> Outage:
        """Let the servers' clocks be fast, or slow if ``seconds`` is negative.

        Servers are restarted for this, except ours in a fixture. A redis-server or valkey-server
        needs libfaketime.
        """
        return ClockShift(self, seconds)
