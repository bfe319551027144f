"""Targets of fault injection: a node, a sentinel, a shard, or all servers of a fixture."""

from __future__ import annotations

import abc
from collections.abc import Sequence
from typing import TYPE_CHECKING

from sentrio.testing.outages import ClockShift, Cut, Delay, Freeze, FullDisk, Kill, Outage
from sentrio.testing.waiting import TIMEOUT

if TYPE_CHECKING:
    from sentrio.testing.process import ServerProcess


class FaultTarget(abc.ABC):
    """One or several servers into which a test can inject faults.

    Each fault lasts for a `with` block, or for an `async with` block in trio and asyncio. Leaving
    the block waits until all servers work together again, and raises NotHealthy if they do not.
    """

    @property
    @abc.abstractmethod
    def members(self) -> Sequence[ServerProcess]:
        """The servers that a fault of this target affects."""

    @abc.abstractmethod
    def wait_until_healthy(self, timeout: float = TIMEOUT) -> None:
        """Wait until all servers work together. Raises NotHealthy after ``timeout`` seconds."""

    def killed(self) -> Outage:
        """Kill the servers with SIGKILL, and start them again when the block ends.

        A fixture's servers keep their data, because they use append-only files.

        Example::

            with cluster.master_of("order:1").killed():
                client.set("order:1", "paid")  # succeeds after the failover
        """
        return Kill(self)

    def paused(self) -> Outage:
        """Suspend the servers (SIGSTOP). They keep their connections, but do not answer.

        Entering the block raises Unsupported for an embedded node.

        Example::

            with server.paused(), pytest.raises(redis.TimeoutError):
                server.client(socket_timeout=0.1).ping()
        """
        return Freeze(self)

    def cut_off(self, *others: FaultTarget) -> Outage:
        """Partition these servers from ``others``; by default, from all other servers and clients.

        Connections remain open and silent, as when a cable is pulled. These servers still reach
        each other. Raises Unsupported for servers that are not behind a proxy.

        Example::

            with cluster.masters[0].cut_off():
                cluster.wait_until_healthy()  # a replica has been promoted
        """
        return Cut(self, others)

    def slowed(self, milliseconds: float, *others: FaultTarget) -> Outage:
        """Add ``milliseconds`` to each round trip between these servers and ``others``.

        By default, all other servers and all clients are affected. Raises Unsupported for servers
        that are not behind a proxy.

        Example::

            with server.slowed(200):
                client.ping()  # takes at least 200 ms
        """
        return Delay(self, others, milliseconds)

    def full_disk(self) -> Outage:
        """Make all file writes fail, as on a full disk.

        A redis-server or valkey-server supports this fault only on Linux. On other systems,
        entering the block raises Unsupported.

        Example::

            with server.full_disk():
                ...  # writes to the append-only file fail
        """
        return FullDisk(self)

    def clock_shifted(self, seconds: float) -> Outage:
        """Shift the servers' wall clocks forward by ``seconds``, or back if negative.

        The servers are restarted when the fault begins and ends, except for Sentrio servers in a
        fixture. A redis-server or valkey-server needs libfaketime; without it, entering the block
        raises Unsupported.

        Example::

            client.set("session", "abc", ex=60)
            with server.clock_shifted(120):
                assert client.get("session") is None
        """
        return ClockShift(self, seconds)
