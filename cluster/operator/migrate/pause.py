"""Pauses the writes of the source for a cutover, and proves that the pause has held.

CLIENT PAUSE can end unnoticed: by its timeout, by CLIENT UNPAUSE or by a restart. So each master is
sent a *canary*, a PUBLISH that changes no data and that the pause holds back like any write. As
long as the master lists the canary's connection as blocked, the pause has not been interrupted.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import trio

from sentrio.cluster.operator.backup.attempts import gather
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.migrate.source import Source
from sentrio.cluster.operator.model.errors import Failed
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Request, raise_if_error
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable

HOLD_SECONDS: Final = 100 * 365 * 24 * 3600
"""How long the source's write pause lasts after the clients were told to move. The pause outlives
this process, and only the operator may end it.
"""
POLL_INTERVAL_SECONDS: Final = 0.005
CANARY: Final = ("PUBLISH", "sentrio:migrate", "The pause has ended.")


class PauseBroken(Failed):
    """The pause has not held, so a master of the source may have accepted writes."""


class SourcePause:
    """A write pause of the source's masters.

    The methods can raise PauseBroken, Unavailable, ErrorReply and Unreachable.
    """

    def __init__(self, source: Source, masters: Sequence[ShardMaster]) -> None:
        self._source = source
        self._pool = source.pool
        self.masters = masters
        self._canaries: list[AsyncConnection] = []
        # For each master, the client ID of the connection whose blocked PUBLISH proves that the
        # pause still holds.
        self._ids: dict[Address, int] = {}
        self._replicas: list[Address] = []  # the replicas that `hold` has paused

    async def begin(self, seconds: float) -> list[ShardMaster]:
        """Pause the writes of all masters for ``seconds``, and return the masters' final state.

        Each master is then sent a *canary*: a PUBLISH that stays blocked while the pause lasts.
        """

        async def pause(master: ShardMaster) -> None:
            canary = self._pool.open(master.address, self._pool.timeout)
            self._canaries.append(canary)
            self._ids[master.address] = await canary.call("CLIENT", "ID")
            await canary.call(*_make_pause(seconds))
            await canary.send(*CANARY)
            with trio.move_on_after(self._pool.timeout):
                while not await self._is_canary_blocked(master):  # noqa: ASYNC110
                    await trio.sleep(POLL_INTERVAL_SECONDS)
                return
            raise PauseBroken(
                f"{master.name} does not hold back PUBLISH, which proves the pause. The user needs "
                f"that command and the channel {CANARY[1]}"
            )

        await gather(pause, self.masters)
        # The transactions across shards that have begun still commit or abort during the pause.
        while True:
            masters = await self._source.find_masters()
            if not any(int(each.info.get("cluster_transactions_writing", 0)) for each in masters):
                return masters
            await trio.sleep(POLL_INTERVAL_SECONDS)

    async def hold(self) -> None:
        """Extend the pause to HOLD_SECONDS. Pause the replicas too, in case of a failover."""
        masters = [master.address for master in self.masters]
        self._replicas = [each for each in self._source.addresses if each not in masters]
        request = _make_pause(HOLD_SECONDS)
        await gather(lambda address: self._pool.call(address, *request), masters)
        await gather(lambda address: self._try(address, request), self._replicas)

    async def check(self) -> None:
        """Raise PauseBroken unless the same masters have been paused ever since :meth:`begin`."""
        # Look for a failover first, because a master that has died says nothing about its canary.
        before = [(master.history, master.slots) for master in self.masters]
        if [(each.history, each.slots) for each in await self._source.find_masters()] != before:
            raise PauseBroken("The source has failed over or moved slots during the pause")
        for master in self.masters:
            if not await self._is_canary_blocked(master):
                raise PauseBroken(f"The pause of {master.name} has ended early")

    async def unblock_sentinels(self) -> None:
        """Disconnect the sentinels that the pause blocks, so that they do not start a failover.

        The pause holds back a sentinel's hello message, and with it all later PINGs on that
        connection. A new connection begins with a PING.
        """

        async def unblock(address: Address) -> None:
            with suppress(ErrorReply, Unreachable):
                listing = await self._pool.call(address, "CLIENT", "LIST", "TYPE", "normal")
                for line in listing.splitlines():
                    if b" name=sentinel-" in line and b"b" in (fields := _parse(line))[b"flags"]:
                        await self._pool.call(address, "CLIENT", "KILL", "ID", fields[b"id"])

        if not self.masters[0].member:
            await gather(unblock, [self.masters[0].address, *self._replicas])

    async def end(self) -> list[Address]:
        """End the pause. Return the servers that may still be paused because a request failed."""
        self.close()
        addresses = [*(master.address for master in self.masters), *self._replicas]
        done = await gather(lambda address: self._try(address, ["CLIENT", "UNPAUSE"]), addresses)
        return [address for address, is_done in zip(addresses, done, strict=True) if not is_done]

    def close(self) -> None:
        """Close the connections that monitor the pause. This does not end the pause."""
        for canary in self._canaries:
            canary.close()

    async def _is_canary_blocked(self, master: ShardMaster) -> bool:
        request: Request = ["CLIENT", "LIST", "ID", self._ids[master.address]]
        (reply,) = await self._pool.send_repeatable(master.address, [request])
        return b"b" in _parse(raise_if_error(reply)).get(b"flags", b"")

    async def _try(self, address: Address, request: Request) -> bool:
        """Send a request, and return whether it has succeeded."""
        with suppress(ErrorReply, Unreachable):
            raise_if_error(*await self._pool.send_repeatable(address, [request]))
            return True
        return False


def _parse(line: bytes) -> dict[bytes, bytes]:
    """Return the fields of a line of CLIENT LIST."""
    return dict(word.partition(b"=")[::2] for word in line.split())


def _make_pause(seconds: float) -> Request:
    return ["CLIENT", "PAUSE", math.ceil(seconds * 1000), "WRITE"]
