"""Applies a command that changes a router's own state in all its processes, before the reply.

The worker that has the client checks its rights. A process that does not answer in time applies the
change when it goes on.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from sentrio.cluster.router.administration.reports import merge_acl_log
from sentrio.cluster.router.administration.rotation import RouterRotation
from sentrio.node.engine.component import find_component
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import OK, Reply, ReplyError, encode
from sentrio.node.services.clients.pause import PAUSE_NONE, Pause

if TYPE_CHECKING:
    from sentrio.cluster.router.administration.clients import ClusterClients
    from sentrio.cluster.router.administration.worker_totals import WorkerTotals
    from sentrio.cluster.router.client import Client, Handlers
    from sentrio.cluster.router.sessions.broadcasting import Broadcasting
    from sentrio.cluster.router.workers.siblings import Siblings
    from sentrio.node.config.credentials import CredentialChange
    from sentrio.node.engine.command import Command
    from sentrio.node.services.access.log import AclLog


class WorkerState:
    """Shares pauses, credentials, the ACL log, and the effects of all broadcasts' reply filters."""

    def __init__(
        self,
        handlers: Handlers,
        siblings: Siblings,
        broadcasting: Broadcasting,
        clients: ClusterClients,
        acl_log: AclLog,
        totals: WorkerTotals,
    ) -> None:
        self._siblings = siblings
        self._engine = siblings.engine
        self._filters = broadcasting.reply_filters
        self._clients = clients
        self._acl_log = acl_log
        self._totals = totals
        broadcasting.relays[b"config|resetstat"] = self._reset_statistics
        for name in {*self._filters, b"acl|log"} - {b"config|resetstat"}:
            broadcasting.relays[name] = partial(self._relay, name)
        handlers[b"client|pause"] = partial(clients.begin, self._share_pause)
        handlers[b"client|unpause"] = handlers[b"client|pause"]
        handlers[b"credentials"] = partial(clients.begin, self._share_credentials)
        siblings.procedures |= {
            "filter_reply": self._filter_reply,
            "set_pause": self._set_pause,
            "adopt_credentials": self._adopt_credentials,
            "list_missed_calls": self._list_missed_calls,
        }

    def _list_missed_calls(self) -> list[tuple[str, tuple[object, ...]]]:
        """Return the calls that bring a new worker up to date. It reads the credentials file."""
        pause = find_component(self._engine.components, Pause)
        return [("set_pause", (pause.mode, pause.until))]

    async def _relay(self, name: bytes, client: Client, argv: list[bytes], wire: bytes) -> bytes:
        """Pass a reply through one process after another, so SCRIPT KILL ends only one script."""
        call = "filter_reply", name, client.session.protocol, argv
        for number in range(self._siblings.table.max_workers + 1):
            if number in self._siblings.list_others():
                wire = await self._siblings.call(number, *call, wire) or wire
        return wire

    async def _reset_statistics(self, client: Client, argv: list[bytes], wire: bytes) -> bytes:
        await self._totals.gather()  # so that no earlier command is reported after the reset
        return await self._relay(b"config|resetstat", client, argv, wire)

    def _filter_reply(self, name: bytes, protocol: int, argv: list[bytes], wire: bytes) -> bytes:
        if name != b"acl|log":
            return self._filters[name](argv, wire)
        if wire[0] == ERROR:
            return wire
        own = self._acl_log.execute(self._engine.keyspace.now, argv)
        return merge_acl_log(argv, [wire, encode(own, protocol)])

    async def _share_pause(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        reply = await self._clients.pause(client, command, argv)
        pause = find_component(self._engine.components, Pause)
        await self._siblings.call_all("set_pause", pause.mode, pause.until)
        return reply

    def _set_pause(self, mode: int, until: int) -> None:
        pause = find_component(self._engine.components, Pause)
        if mode == PAUSE_NONE:
            pause.end()
        else:
            pause.begin(mode, until)

    async def _share_credentials(
        self, client: Client, command: Command, argv: list[bytes]
    ) -> Reply:
        reply = command.handler(client.session, argv)
        if reply is OK:
            change = find_component(self._engine.components, RouterRotation).get_change()
            if not all((await self._siblings.call_all("adopt_credentials", change)).values()):
                raise ReplyError(refusals.WORKER_SILENT)
        return reply

    def _adopt_credentials(self, change: CredentialChange) -> bool:
        find_component(self._engine.components, RouterRotation).adopt(change)
        return True
