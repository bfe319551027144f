"""Job queues behind the routers, whose workers time out, leave and reconnect.

Each acknowledged job is delivered once, is still queued, was already on its way when its worker
left, or is counted by a router that could not put it back. A worker leaves by closing its sending
side. A router cannot tell that from a full close, but the worker can still read what it is sent.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from math import inf
from typing import Final

import trio

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.errors import ErrorReply
from tests.workload.clients import REFUSALS, Client, Disconnected, Link
from tests.workload.deployment import Deployment
from tests.workload.ledger import Ledger
from tests.workload.platform import Broken, Process
from tests.workload.requests import Requests

MAX_STAY_SECONDS: Final = 0.3  # how long a worker waits before it leaves
REPLY_TIMEOUTS: Final = 5.0  # in those of the platform


class Jobs:
    """The queues of one round, and what has become of their jobs."""

    def __init__(self, number: int) -> None:
        self.queues = [b"%b:%d" % (name, number) for name in (b"{b}high", b"{b}low", b"{c}mail")]
        self.counter = b"{a}enqueued:%d" % number
        self.acknowledged: set[bytes] = set()
        self.delivered: list[bytes] = []
        self.on_their_way: list[bytes] = []
        self.unknown_pops = 0  # each has got no reply or UNCONFIRMED, and may have taken a job
        self.departures = 0  # the pops that have ended without a job after their worker had left

    def check(self, queued: Collection[bytes], abandoned: int | None) -> None:
        """Raise Broken unless every job is accounted for.

        ``abandoned`` is the routers' count for this round, or None if one of them has restarted.
        """
        doubts = self.unknown_pops + min(self.departures, inf if abandoned is None else abandoned)
        found = Counter([*self.delivered, *self.on_their_way, *queued])
        if doubled := [job for job, count in found.items() if count > 1]:
            raise Broken(f"the jobs {doubled} exist twice")
        if len(lost := sorted(self.acknowledged - found.keys())) > doubts:
            raise Broken(f"the jobs {lost} are lost, with {doubts} pops in doubt")


class JobClient(Client):
    """A producer and worker, which uses one router."""

    def __init__(
        self,
        name: str,
        deployment: Deployment,
        ledger: Ledger,
        requests: Requests,
        jobs: Jobs,
        router: Process,
    ) -> None:
        timeout = REPLY_TIMEOUTS * deployment.platform.timeout
        super().__init__(name, deployment, ledger, requests, is_routed=True, timeout=timeout)
        self._router = router
        self._jobs = jobs
        self._pushed: list[bytes] = []
        # There are more pops than jobs, so that most pops have to wait.
        self._actions = {self._enqueue: 1, self._work: 6, self._work_and_leave: 2}

    async def _enqueue(self, link: Link, tag: bytes) -> None:
        await self._push(link, self._draw.choice(self._jobs.queues))

    async def _push(self, link: Link, queue: bytes) -> None:
        jobs = [b"%b.%d" % (self.name.encode(), len(self._pushed) + at) for at in range(2)]
        self._pushed += jobs
        first, second = (("LPUSH", queue, job) for job in jobs)
        count = ("INCR", self._jobs.counter)
        # Each pipeline comes with the positions of the replies that acknowledge its jobs.
        choices: list[tuple[list[Sequence[Word]], list[int]]] = [
            ([first], [0]),
            ([("MULTI",), count, first, ("EXEC",)], [3]),
            ([count, first, count, second, count], [1, 3]),
        ]
        pipeline, positions = self._draw.choice(choices)
        await link.send(pipeline)
        replies = [await self._read(link) for _ in pipeline]
        for job, at in zip(jobs, positions, strict=False):
            if not isinstance(replies[at], ErrorReply):
                self._jobs.acknowledged.add(job)

    async def _work(self, link: Link, tag: bytes) -> None:
        await self._send_pop(link, self._draw.choice(["0.02", "0.3"]))
        self._jobs.delivered += self._take_job(await self._read(link))

    async def _work_and_leave(self, link: Link, tag: bytes) -> None:
        queues = await self._send_pop(link, "0")
        with trio.move_on_after(self._draw.uniform(0, MAX_STAY_SECONDS)):
            self._jobs.delivered += self._take_job(await link.read())
            return
        await link.end_output()
        del self._links[link.host]
        earlier, has_left = len(self._pushed), False

        async def reconnect(successor: Link, tag: bytes) -> None:
            nonlocal has_left
            await successor.send([("PING",)])
            await self._read(successor)
            # The new connection may have overtaken the end of the old one.
            has_left = self._deployment.platform.has_delivered_eof(link.stream)
            await self._push(successor, self._draw.choice(queues))

        async with link.stream:
            await self._attempt(reconnect, tag)
            with suppress(Disconnected):
                reply = await self._read(link)
                self._jobs.departures += reply is None
                for job in self._take_job(reply):
                    if has_left and job in self._pushed[earlier:]:
                        raise Broken(f"{job!r} has gone to {link.name}, which had left before")
                    self._jobs.on_their_way.append(job)

    async def _send_pop(self, link: Link, seconds: str) -> list[bytes]:
        queues = self._draw.sample(self._jobs.queues, self._draw.randint(1, 2))
        self._jobs.unknown_pops += 1
        await link.send([(self._draw.choice(["BLPOP", "BRPOP"]), *queues, seconds)])
        return queues

    def _take_job(self, reply: Reply) -> list[bytes]:
        if not isinstance(reply, ErrorReply) or str(reply).startswith(REFUSALS):
            self._jobs.unknown_pops -= 1
        return reply[1:] if isinstance(reply, list) else []

    async def _read(self, link: Link) -> Reply:
        with trio.move_on_after(self._timeout):
            return await link.read()
        raise Disconnected
