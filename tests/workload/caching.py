"""A client that caches keys behind a router, as libraries with client-side caching do."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import trio

from sentrio.node.client.codec import Reply, Word
from tests.workload.clients import Client, Disconnected, Link
from tests.workload.deployment import Deployment, NotYet
from tests.workload.ledger import Ledger
from tests.workload.requests import Requests

INTERVAL_SECONDS: Final = 0.4
READ_ALL: Final = "return redis.call('MGET', unpack(ARGV))"


class CachingClient(Client):
    """Reads each of its keys again only after an invalidation or a disconnection."""

    def __init__(
        self, deployment: Deployment, ledger: Ledger, requests: Requests, keys: Sequence[bytes]
    ) -> None:
        timeout = 10 * deployment.platform.timeout
        super().__init__("cache", deployment, ledger, requests, is_routed=True, timeout=timeout)
        self._keys = keys
        self._cache: dict[bytes, int] = {}

    async def keep_reading(self, stop: trio.Event) -> None:
        """Fill the cache until ``stop`` is set."""
        while not stop.is_set():
            await self._refresh()
            await trio.sleep(INTERVAL_SECONDS)

    async def check(self, counters: Mapping[bytes, int]) -> None:
        """Raise NotYet while a cached value differs from the one in a cluster at rest."""
        await self._refresh()
        if stale := {key: value for key, value in self._cache.items() if value != counters[key]}:
            raise NotYet(f"a client still caches {stale}")

    async def _refresh(self) -> None:
        with trio.move_on_after(self._timeout), suppress(Disconnected):
            is_new = not self._links
            link = await self._connect(b"")
            if is_new:
                await self._start_tracking(link)
            await self._call(link, "PING")
            if missing := [key for key in self._keys if key not in self._cache]:
                keys = self._draw.sample(missing, self._draw.randint(1, len(missing)))
                read = self._draw.choice([["MGET"], ["EVAL_RO", READ_ALL, "0"]])
                if isinstance(values := await self._call(link, *read, *keys), list):
                    self._cache |= {k: int(v or 0) for k, v in zip(keys, values, strict=True)}
            return
        self._cache = {}
        await self.close()

    async def _start_tracking(self, link: Link) -> None:
        mode = self._draw.choice([[], [], ["BCAST"]])
        has_resp3 = isinstance(await self._call(link, "HELLO", 3), dict)
        if not has_resp3 or await self._call(link, "CLIENT", "TRACKING", "ON", *mode) != b"OK":
            raise Disconnected

    async def _call(self, link: Link, *words: Word) -> Reply:
        await link.send([words])
        while isinstance(reply := await link.read(), list) and reply[0] == b"invalidate":
            for key in reply[1] or self._keys:
                self._cache.pop(key, None)
        return reply
