"""Requests of every kind, and how each must end while a fault lasts.

The other clients of the workload accept any refusal, because they check that nothing wrong happens.
A probe must succeed within a bound, unless an :class:`Outage` gives a reason why it need not.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Request, encode_requests
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from tests.workload.deployment import TAGS, Deployment
from tests.workload.platform import Broken, Process

READ_SCRIPT: Final = "#!lua flags=no-writes\nreturn redis.call('MGET', unpack(KEYS))"
WRITE_SCRIPT: Final = "for _, key in ipairs(KEYS) do redis.call('INCRBY', key, 0) end return 1"
LARGE_KEY_COUNT: Final = 24  # for each hash tag
LARGE_VALUE: Final = bytes(32 * 1024)
QUIET_KEYS: Final = {b"{a}": b"{d}quiet", b"{b}": b"{f}quiet", b"{c}": b"{g}quiet"}
"""For each hash tag, a key on the same shard, in a slot that only probes use."""


@dataclass(frozen=True)
class Probe:
    """Requests that are sent to a server at once, and need the shards of the hash tags ``tags``."""

    server: Process
    requests: Sequence[Request]
    tags: Sequence[bytes] = ()
    is_quiet: bool = False  # it needs no key of another client
    is_write: bool = False
    read_tags: Sequence[bytes] = ()  # those of ``tags`` whose keys a write only reads

    def __str__(self) -> str:
        names = " ".join(dict.fromkeys(str(request[0]) for request in self.requests))
        use = f"{'writes' if self.is_write else 'reads'} {'quiet' if self.is_quiet else 'busy'}"
        return (
            f"{names} at {self.server.name} ({use} keys, {b''.join(self.tags).decode() or 'none'})"
        )

    def needs(self, tags: Collection[bytes]) -> bool:
        """Return whether it needs the shard of one of these hash tags."""
        return any(tag in tags for tag in self.tags)

    def writes(self, tags: Collection[bytes]) -> bool:
        """Return whether the probe writes a key with one of these hash tags."""
        return self.is_write and self.needs([tag for tag in tags if tag not in self.read_tags])


@dataclass(frozen=True)
class Outage:
    """What the guarantees let a fault take away, by the shards' hash tags. By default, nothing."""

    errors: Collection[str] = ()  # the first words of those that the fault explains
    down: Collection[bytes] = ()  # any request may get one of them
    stalled: Process | None = None  # so may any request to this server
    locked: Collection[bytes] = ()  # so may those for keys that were in use when it struck
    read_only: Collection[bytes] = ()  # writes must
    paused: Collection[bytes] = ()  # writes may wait until the remedy
    success_seconds: float = 2.0  # the bound for all other requests

    def may_refuse(self, probe: Probe) -> bool:
        """Return whether a probe may get one of the errors."""
        return (
            probe.needs(self.down)
            or probe.server is self.stalled
            or (probe.needs(self.locked) and not probe.is_quiet)
            or probe.writes(self.read_only)
        )

    def holds(self, probe: Probe) -> bool:
        """Return whether a probe may wait until the remedy."""
        return probe.writes(self.paused)

    def spares(self, probe: Probe) -> bool:
        """Return whether a probe must succeed within the bound."""
        return not (self.may_refuse(probe) or self.holds(probe))


def list_keyed(
    server: Process, tags: Sequence[bytes], counters: Sequence[bytes] = ()
) -> Iterator[Probe]:
    """Yield reads and writes of these counters, or else of quiet keys. None changes a value."""
    keys = counters or [QUIET_KEYS[tag] for tag in tags]
    make = partial(Probe, server, tags=tags, is_quiet=not counters)
    yield make([("MGET", *keys)])
    yield make([("MULTI",), *(("GET", key) for key in keys), ("EXEC",)])
    yield make([("EVAL", READ_SCRIPT, len(keys), *keys)])
    writes: list[Request] = [("INCRBY", key, 0) for key in keys]
    yield make([("MULTI",), *writes, ("EXEC",)] if len(keys) > 1 else writes, is_write=True)
    yield make([("EVAL", WRITE_SCRIPT, len(keys), *keys)], is_write=True)
    if len(tags) > 1 and not counters:
        mixed: list[Request] = [("MULTI",), ("GET", keys[0]), *writes[1:], ("EXEC",)]
        yield make(mixed, is_write=True, read_tags=tags[:1])


def list_keyless(server: Process, tags: Sequence[bytes]) -> Iterator[Probe]:
    """Yield requests that name no key, for a server that serves these hash tags."""
    yield Probe(server, [("INFO",)], is_quiet=True)
    yield Probe(server, [("DBSIZE",)], tags)
    yield Probe(server, [("SCAN", 0, "COUNT", 1000)], tags)


def make_large_write(router: Process) -> Probe:
    """Return an MSET on all shards that fills the buffers of a connection many times."""
    keys = [b"%blarge%d" % (tag, number) for number in range(LARGE_KEY_COUNT) for tag in TAGS]
    pairs = [word for key in keys for word in (key, LARGE_VALUE)]
    return Probe(router, [("MSET", *pairs)], TAGS, is_write=True)


class Prober:
    """Sends probes. One that may fail must end within ``error_seconds``.

    ``counts`` has how many have ended in each way.
    """

    def __init__(self, deployment: Deployment, error_seconds: float) -> None:
        self.counts: Counter[str] = Counter()
        self._deployment = deployment
        self._error_seconds = error_seconds

    async def check_all(self, probes: Sequence[Probe], outage: Outage) -> None:
        """Check probes at the same time, so that they share the routers' connections."""
        async with trio.open_nursery() as nursery:
            for probe in probes:
                nursery.start_soon(self.check, probe, outage)

    async def check(self, probe: Probe, outage: Outage) -> None:
        """Raise Broken unless a probe ends as the outage allows. A paused write has no bound."""
        may_fail, may_wait = outage.may_refuse(probe), outage.holds(probe)
        bound = self._error_seconds if may_fail else outage.success_seconds
        began = trio.current_time()
        with trio.move_on_after(math.inf if may_wait else bound) as scope:
            error = _find_error(await self._send(probe))
        if scope.cancelled_caught:
            raise Broken(f"{probe} has got no reply within {bound:.0f} s")
        result = f"{probe} has got {error or 'its reply'} after {trio.current_time() - began:.2f} s"
        self._deployment.platform.note("probe", result)
        if error is not None and not (may_fail and error.code in outage.errors):
            raise Broken(result)
        if error is None and probe.writes([*outage.down, *outage.read_only]):
            raise Broken(f"{result}, although its shard should refuse writes")
        self.counts[f"probes {error.code if error else 'paused' if may_wait else 'served'}"] += 1

    async def _send(self, probe: Probe) -> list[Reply]:
        deployment, platform = self._deployment, self._deployment.platform
        address = Address(probe.server.host, platform.port)
        connection = AsyncConnection(platform.connector, address, deployment.credentials, math.inf)
        try:
            with closing(connection):
                replies = await connection.exchange(encode_requests(probe.requests), 1)
                # A router closes the connection after it has refused MULTI.
                while len(replies) < len(probe.requests) and not _find_error(replies):
                    replies.append(await connection.read())
                return replies
        except Unreachable as error:
            raise Broken(f"{probe} has lost its connection: {error}") from None


def _find_error(reply: Reply) -> ErrorReply | None:
    if isinstance(reply, list):
        return next(filter(None, map(_find_error, reply)), None)
    return reply if isinstance(reply, ErrorReply) else None
