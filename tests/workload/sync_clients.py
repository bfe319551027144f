"""Clients that also note what they read, for deployments with synchronous replication."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.errors import ErrorReply
from tests.workload.clients import DONE, JOURNAL, QUEUE, STREAM, Client, Disconnected, Link, push
from tests.workload.deployment import Deployment
from tests.workload.ledger import Ledger
from tests.workload.observations import Observation, Observations
from tests.workload.requests import Requests

GROUP: Final = b"group"  # of STREAM. Its consumers acknowledge nothing.
MARK: Final = b"mark:"  # and a token: a key whose event shows that the token has been appended
READ_SCRIPT: Final = b"return {redis.call('LLEN', KEYS[1]), redis.call('LINDEX', KEYS[1], -1)}"


class SyncClient(Client):
    """A client that adds what masters have shown it to ``observations``."""

    def __init__(
        self,
        name: str,
        deployment: Deployment,
        ledger: Ledger,
        requests: Requests,
        observations: Observations,
        *,
        is_routed: bool,
        timeout: float,
    ) -> None:
        super().__init__(name, deployment, ledger, requests, is_routed=is_routed, timeout=timeout)
        self._observations = observations
        self._actions |= {
            self._read: 4,
            self._write_with_event: 3,
            self._add_entry: 2,
            self._read_group: 2,
            self._produce: 2,
            self._consume: 2,
        }

    async def read(self, tag: bytes) -> None:
        """Read a journal. A client that does nothing else stays with a deposed master longest."""
        await self._attempt(partial(self._read, command="EVAL_RO"), tag)  # EVAL may be paused

    async def listen_to_events(self, tag: bytes) -> None:
        """Note the keyspace events of a master's own writes, until the connection fails."""
        await self._attempt(self._listen_to_events, tag)
        await self.close()

    def _describe(self, link: Link, request: str) -> str:
        return f"{request} (sent to {link.host} over {link.name})"

    async def _check_role(self, link: Link, tag: bytes) -> None:
        """Raise Disconnected if a replica would answer reads.

        Only in a cluster do replicas redirect reads. Elsewhere a new connection first asks for the
        role. From then on, the server must close the connection rather than answer as a replica.
        """
        if self._deployment.router is None and not link.has_met_master:
            pipeline = [("MULTI",), ("ROLE",), ("LLEN", tag + JOURNAL), ("EXEC",)]
            *_, reply = await self._exchange(link, tag, pipeline)
            if not isinstance(reply, list) or reply[0][0] != b"master":
                raise Disconnected
            link.has_met_master = True

    async def _read(self, link: Link, tag: bytes, command: str = "EVAL") -> None:
        """Read a journal in one of several ways. ``command`` runs a script."""
        await self._check_role(link, tag)
        journal = tag + JOURNAL
        length: Sequence[Word] = ("LLEN", journal)
        last: Sequence[Word] = ("LINDEX", journal, -1)
        pipelines: list[list[Sequence[Word]]] = [
            [length],
            [last],
            [("MULTI",), length, last, ("EXEC",)],
            [(command, READ_SCRIPT, 1, journal)],
        ]
        if self._deployment.platform.offloads_reads:
            pipelines += [[("LRANGE", journal, -1, -1)] for _ in range(4)]
        pipeline = self._draw.choice(pipelines)
        sent_at = trio.current_time()
        *_, reply = await self._exchange(link, tag, pipeline)
        if isinstance(reply, ErrorReply):
            return
        found: list[Reply] = reply if reply and isinstance(reply, list) else [reply or 0]
        self._observations.reads.append(
            Observation(
                journal,
                self._describe(link, str(pipeline[-1][0])),
                sent_at,
                trio.current_time(),
                found[0] if isinstance(found[0], int) else None,
                found[-1] if isinstance(found[-1], bytes) else None,
            )
        )

    async def _write_with_event(self, link: Link, tag: bytes) -> None:
        write = self._begin(link, tag + JOURNAL)
        mark = tag + MARK + write.tokens[0]
        pipeline = [("MULTI",), ("SET", mark, ""), ("DEL", mark), push(write, 0), ("EXEC",)]
        await self._exchange(link, tag, pipeline, {4: write})

    async def _listen_to_events(self, link: Link, tag: bytes) -> None:
        (reply,) = await self._exchange(link, tag, [("LLEN", tag + JOURNAL)])
        if isinstance(reply, ErrorReply):
            return
        await self._exchange(link, tag, [("PSUBSCRIBE", b"__keyspace@0__:*" + MARK + b"*")])
        while True:
            message = None
            with trio.move_on_after(self._timeout):
                message = await link.read()
            if not isinstance(message, list):
                raise Disconnected
            token = message[2].rpartition(MARK)[2]
            write = self._ledger.find_write(token)
            if self._router is None and write.host != link.host:
                continue  # the server may have got it as a replica
            source = self._describe(link, "an event")
            # It says what has happened since the write was sent, not what is current.
            event = Observation(
                write.journal, source, write.sent_at, trio.current_time(), None, token
            )
            self._observations.reads.append(event)

    async def _add_entry(self, link: Link, tag: bytes) -> None:
        write = self._begin(link, tag + STREAM)
        request = ("XADD", write.journal, "*", "token", write.tokens[0])
        await self._exchange(link, tag, [request], {0: write})

    async def _read_group(self, link: Link, tag: bytes) -> None:
        request: list[Word] = ["XREADGROUP", "GROUP", GROUP, self.name, "COUNT", 2]
        request += [*self._draw.choice([(), ("BLOCK", 100)]), "STREAMS", tag + STREAM, ">"]
        sent_at = trio.current_time()
        (reply,) = await self._exchange(link, tag, [request])
        if isinstance(reply, list):
            for _, (_, token) in reply[0][1]:
                self._note_delivery(link, "XREADGROUP", tag + STREAM, sent_at, token)

    async def _consume(self, link: Link, tag: bytes) -> None:
        sent_at = trio.current_time()
        request = ("BLMOVE", tag + QUEUE, tag + DONE, "LEFT", "RIGHT", "0.1")
        (reply,) = await self._exchange(link, tag, [request])
        if isinstance(reply, bytes):
            self._note_delivery(link, "BLMOVE", tag + QUEUE, sent_at, reply)

    def _note_delivery(
        self, link: Link, request: str, journal: bytes, sent_at: float, token: bytes
    ) -> None:
        source = self._describe(link, request)
        delivery = Observation(journal, source, sent_at, trio.current_time(), None, token)
        self._observations.deliveries.append(delivery)
