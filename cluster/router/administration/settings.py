"""CONFIG SET and CONFIG GET for the directives that govern a router.

A router keeps nothing on disk, so it copies the directives of the scope CLUSTER from the masters:
before its first request, after each CONFIG SET through any router, and periodically in case it has
missed one. In order of priority, a value comes from:

1. CONFIG SET through a router.
2. The router's own configuration.
3. The nodes' configuration.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from sentrio.cluster.managed.sharing.scope import find_new_password
from sentrio.cluster.router.encoded import read_pairs, write_pairs, write_text
from sentrio.cluster.router.sessions.unsupported import find_refusal
from sentrio.cluster.router.upstream.discovery import REFRESH_INTERVAL_SECONDS, Discovery
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.config import Scope, SetError
from sentrio.node.config.directives import find_scope
from sentrio.node.config.syntax import decode
from sentrio.node.engine.proxies import is_internal
from sentrio.node.protocol import refusals
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import OK, Encoded, Reply, encode_error

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sentrio.cluster.router.administration.clients import ClusterClients
    from sentrio.cluster.router.administration.users import UserRouting
    from sentrio.cluster.router.call import Call
    from sentrio.cluster.router.client import Client, Handlers
    from sentrio.cluster.router.sessions.broadcasting import Broadcasting
    from sentrio.cluster.router.upstream.dispatcher import Dispatcher
    from sentrio.cluster.router.upstream.node import UpstreamNode
    from sentrio.cluster.router.workers.siblings import Siblings
    from sentrio.node.engine.command import Command
    from sentrio.node.services.clients.limits import ClientLimits

REQUEST: Final = ["CLUSTER", "SETTINGS", "ROUTERS"]
FIRST_RETRY_SECONDS: Final = 0.5


class NodeValue(NamedTuple):
    """A directive's value at a node. ``is_routed`` means that it was set through a router."""

    text: bytes
    is_routed: bool


class SettingsFollower:
    """Copies the directives of the scope CLUSTER from the masters to this process."""

    def __init__(self, dispatcher: Dispatcher, discovery: Discovery, limits: ClientLimits) -> None:
        self._config = dispatcher.engine.config
        self._log = dispatcher.engine.log
        self._slots = dispatcher.slots
        self._discovery = discovery
        self._limits = limits
        # Nodes turn protected mode off to admit each other, which must not open a router.
        self._own = {*self._config.loaded, "protected-mode"}
        self._copied: dict[str, NodeValue] = {}
        self._faults: dict[str, str] = {}  # why a copied value could not be applied
        self._lock = trio.Lock()  # keeps an older answer from replacing a newer one
        self._contacts: list[UpstreamNode] = []  # asked while the slot map has no live master
        discovery.on_first_contact.append(self._note_contact)

    async def _note_contact(self, node: UpstreamNode) -> None:
        self._contacts = [node]
        await self._copy(self._contacts)

    async def run(self) -> None:
        """Ask one master periodically, and all of them if it reports a change."""
        await self._discovery.known.wait()
        while True:
            await trio.sleep(REFRESH_INTERVAL_SECONDS if self._copied else FIRST_RETRY_SECONDS)
            masters = self._list_masters()
            if await self._ask(masters[:1]) != [self._copied]:
                await self._copy(masters)

    async def refresh(self, names: Sequence[str]) -> str:
        """Copy the directives now. Return why one of ``names`` is not in effect, or ""."""
        if self._contacts and not await self._copy(self._list_masters()):
            return "no master has reported its settings"
        return next(filter(None, map(self._faults.get, names)), "")

    def _list_masters(self) -> list[UpstreamNode]:
        masters = [node for _, node in self._slots.masters() if not node.is_failed]
        return [node for node in masters if not node.has_missed_probe] or masters or self._contacts

    async def _ask(self, nodes: list[UpstreamNode]) -> list[dict[str, NodeValue]]:
        answers: dict[UpstreamNode, dict[str, NodeValue]] = {}

        async def ask(node: UpstreamNode) -> None:
            with suppress(Unreachable):
                rows = await self._discovery.call_verified(node, REQUEST.copy)
                if isinstance(rows, list):
                    answers[node] = {
                        decode(name): NodeValue(text, bool(flag)) for name, text, flag in rows
                    }

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(ask, node)
        return [answers[node] for node in nodes if node in answers]

    async def _copy(self, nodes: list[UpstreamNode]) -> bool:
        """Apply the value that most nodes have, for each directive. Return if any has answered."""
        async with self._lock:
            answers = await self._ask(nodes)
            for name in answers[0] if answers else ():
                counts = Counter(answer[name] for answer in answers if name in answer)
                value, count = counts.most_common(1)[0]
                if name not in self._copied or count > counts[self._copied[name]]:
                    self._copied[name] = value
                    self._apply(name, value)
        return bool(answers)

    def _apply(self, name: str, value: NodeValue) -> None:
        self._faults.pop(name, None)
        if name == "maxmemory":
            self._limits.set_maxmemory(int(value.text))
        elif find_scope(name) is Scope.CLUSTER and (value.is_routed or name not in self._own):
            if self._config.formatted(name) == value.text:
                return
            try:
                self._config.set([(name, decode(value.text))])
            except SetError as error:
                self._faults[name] = str(error)
                self._log.warning(f"Cannot adopt the cluster's {name}: {error}")
            else:
                self._log.notice(f"Adopted the cluster's {name}: {decode(value.text)}")


class ConfigRouting:
    """Routes CONFIG SET and GET. The nodes check the user's rights and the values."""

    def __init__(
        self,
        handlers: Handlers,
        dispatcher: Dispatcher,
        broadcasting: Broadcasting,
        follower: SettingsFollower,
        users: UserRouting,
        clients: ClusterClients,
        siblings: Siblings | None,
    ) -> None:
        self._config = dispatcher.engine.config
        self._broadcasting = broadcasting
        self._follower = follower
        self._users = users
        self._clients = clients
        self._siblings = siblings
        handlers[b"config|set"] = self._route_set
        broadcasting.relays[b"config|get"] = self._insert_own_values
        broadcasting.relays[b"config|set"] = self._complete_set
        if siblings is not None:
            siblings.procedures["refresh_settings"] = follower.refresh

    async def _insert_own_values(self, client: Client, argv: list[bytes], wire: bytes) -> bytes:
        if wire[0] == ERROR:
            return wire
        pairs = read_pairs(wire)
        for word in pairs:
            if find_scope(name := decode(word).lower()).governs_routers:
                pairs[word] = write_text(self._config.formatted(name), b"$")
        return write_pairs(pairs, wire)

    def _route_set(self, client: Client, call: Call) -> Reply:
        if is_internal(client.session):
            return self._clients.begin(self._answer_router, client, call)
        if find_new_password(call.argv) is not None:
            return find_refusal(call.command, call.argv) or self._clients.begin(
                self._set_password, client, call
            )
        return self._broadcasting.broadcast(client, call)

    async def _set_password(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        await self._users.change(client, command, argv)
        return Encoded(await self._complete_set(client, argv, OK.wire))

    async def _answer_router(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Copy what another router has set. The values come from the nodes, not from ``argv``."""
        await self._refresh_processes(self._select(argv))
        return OK

    async def _complete_set(self, client: Client, argv: list[bytes], wire: bytes) -> bytes:
        """Apply a change that the nodes have accepted in all processes of all routers."""
        if wire[0] == ERROR:
            return wire
        if not (names := self._select(argv)):
            return wire
        fault = await self._refresh_processes(names)
        # A router that refuses the connection, because it is full, catches up by itself.
        with suppress(ErrorReply):
            await self._clients.tell_routers([*argv[:2], names[0].encode(), b""])
        return encode_error(refusals.SETTING_NOT_ADOPTED % fault.encode()) if fault else wire

    def _select(self, argv: list[bytes]) -> list[str]:
        """Return the names of the directives in a CONFIG SET that routers copy."""
        found = filter(None, (self._config.find(decode(name)) for name in argv[2::2]))
        return [each.name for each in found if each.scope is Scope.CLUSTER]

    async def _refresh_processes(self, names: list[str]) -> str:
        faults = [await self._follower.refresh(names)]
        if self._siblings is not None:
            faults += (await self._siblings.call_all("refresh_settings", names)).values()
        return next(filter(None, faults), "")
