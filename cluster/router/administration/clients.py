"""CLIENT LIST, KILL, UNBLOCK, PAUSE and UNPAUSE over the whole deployment.

These commands apply to the connections of applications: the clients of any router, and the cluster
clients of the nodes. The links of routers, replicas and sentinels are neither shown nor killed.
Client IDs are unique among all servers (:func:`.peers.find_id_base`), and are translated to a
node's own IDs in requests to that node.

A request from another router, which has sent HELLO with PROXY, applies only to this router's
clients. Servers that do not answer are left out.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from sentrio.cluster.router.administration.peers import Peers, find_id_base
from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.planning.scripts import ScriptPlans
from sentrio.cluster.router.sessions.blocking.wait_machine import GRACE_MS
from sentrio.cluster.router.sessions.broadcasting import Broadcasting
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.errors import NO_NODE
from sentrio.cluster.router.upstream.identity import ROUTER_LOGIN, Login
from sentrio.cluster.router.upstream.node import ServerInstance, UpstreamNode
from sentrio.cluster.router.workers.siblings import CLIENT_BITS
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.proxies import is_internal, is_internal_name
from sentrio.node.protocol.number import MAX_INTEGER
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, OK, Error, Reply, ReplyError, Verbatim
from sentrio.node.services.clients.commands import Clients
from sentrio.node.services.clients.filters import ClientFilter

if TYPE_CHECKING:
    from sentrio.node.client.address import Address
    from sentrio.node.client.codec import Reply as PlainReply
    from sentrio.node.client.connection import AsyncConnection
    from sentrio.node.engine.blocking import Wait
    from sentrio.node.engine.command import Command
    from sentrio.node.engine.session import Session

    # The coroutine that implements a subcommand. It raises ReplyError, or the ErrorReply of another
    # server.
    Operation = Callable[[Client, Command, list[bytes]], Awaitable[Reply]]
    NodeStep = Callable[[AsyncConnection, UpstreamNode, ServerInstance], Awaitable[PlainReply]]


class RouterClients(Clients):
    """The router's CLIENT command. It accepts any user name, since only nodes know the users."""

    def knows_user(self, name: bytes) -> bool:
        return True


class IdFilter:
    """The ID and NOT-ID filters of a validated CLIENT LIST or CLIENT KILL request.

    ``others`` has the words of all remaining options.
    """

    def __init__(self, argv: list[bytes]) -> None:
        self.wanted: set[int] | None = None
        self.others: list[bytes] = []
        self._unwanted: set[int] = set()
        args = ArgumentCursor(argv, 2)
        while args.remaining():
            option = args.take().upper()
            if option == b"ID":
                if self.wanted is None or argv[1].upper() == b"KILL":
                    self.wanted = set()
                self.wanted.update(args.take_integers())
            elif option == b"NOT-ID":
                self._unwanted.update(args.take_integers())
            else:
                self.others += (option, args.take())

    def accepts(self, client_id: int) -> bool:
        """Return whether a client ID passes the ID and NOT-ID filters."""
        return client_id not in self._unwanted and (self.wanted is None or client_id in self.wanted)


class ClusterClients:
    """Routes the subcommands of CLIENT that concern other clients. ``start`` spawns a task."""

    def __init__(
        self,
        handlers: Handlers,
        dispatcher: Dispatcher,
        peers: Peers,
        broadcasting: Broadcasting,
        scripts: ScriptPlans,
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._dispatcher = dispatcher
        self._engine = dispatcher.engine
        self._peers = peers
        self._broadcasting = broadcasting
        self._scripts = scripts
        self._start = start
        for name, operation in (
            (b"client|list", self._list),
            (b"client|kill", self._kill),
            (b"client|unblock", self._unblock),
        ):
            handlers[name] = partial(self.begin, operation)
        handlers[b"script|flush"] = self._flush_scripts

    def begin(self, operation: Operation, client: Client, call: Call) -> Reply:
        """Block the client until ``operation`` has returned its reply."""
        if client.count:
            return client.wait_for_replies(call)
        self._start(partial(self._run, operation, client, client.block(call)))
        return NO_REPLY

    async def _run(self, operation: Operation, client: Client, wait: Wait) -> None:
        try:
            reply = await operation(client, wait.command, wait.argv)
        except ReplyError as error:
            reply = Error(error.text)
        except ErrorReply as error:
            reply = Error(error.text.encode())
        except Exception as bug:
            reply = self._engine.report_bug(wait.command, bug)
        if client.session.blocked is wait:
            self._engine.blocking.finish(wait, reply)

    # The subcommands. Each first executes or parses the request on this router, which reports any
    # errors in it.

    async def _list(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        session = client.session
        # The caller is blocked while this coroutine runs. Hide that, because CLIENT LIST on a
        # single server would not show its own caller as blocked.
        wait, session.blocked = session.blocked, None
        try:
            own = command.handler(session, argv)
        finally:
            session.blocked = wait
        assert isinstance(own, Verbatim)
        texts = [line for line in own.text.splitlines(True) if is_application(parse_line(line))]
        ids = IdFilter(argv)

        async def list_node(
            connection: AsyncConnection, _: UpstreamNode, process: ServerInstance
        ) -> bytes:
            text = await connection.call("CLIENT", "LIST", *ids.others)
            found = _select_lines(text, process, ids).values()
            return b"".join(b"id=%d %b\n" % (id_, line.partition(b" ")[2]) for id_, line in found)

        if self._concerns_others(ids.wanted):
            texts += await self._ask_nodes(client, self._list_nodes(client), list_node)
            texts += await self._ask_routers(client, argv)
        return Verbatim(b"".join(texts))

    async def _kill(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        session = client.session
        is_old_form = len(argv) == 3
        if is_old_form:
            argv = [*argv[:2], b"ADDR", argv[2], b"SKIPME", b"no"]
        own = ClientFilter(session, argv, True, lambda _: True)
        ids = IdFilter(argv)

        async def kill_at_node(
            connection: AsyncConnection, node: UpstreamNode, process: ServerInstance
        ) -> PlainReply:
            found = _select_lines(await self._peers.list_clients(node), process, ids)
            # If no client matches, send an unused ID, so that the node still validates the other
            # options.
            numbers = list(found) or [MAX_INTEGER]
            return await connection.call("CLIENT", "KILL", "ID", *numbers, *ids.others)

        count = 0
        if self._concerns_others(ids.wanted):
            count += sum(await self._ask_nodes(client, self._list_nodes(client), kill_at_node))
            count += sum(await self._ask_routers(client, argv))
        for victim in own.choose(list(self._engine.sessions.values())):
            if not is_internal(victim):
                count += 1
                _disconnect(victim, victim is session)
        if is_old_form and not count:
            raise ReplyError(b"ERR No such client")
        return OK if is_old_form else count

    async def _unblock(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        reply = command.handler(client.session, argv)
        wanted = int(argv[2])
        target = self._engine.sessions.get(wanted)
        if reply and target is not None and target.blocked is not None:
            assert isinstance(target.promises, Client)
            return await _await_unblocking(target.promises)

        async def unblock_at_node(
            connection: AsyncConnection, _: UpstreamNode, process: ServerInstance
        ) -> PlainReply:
            number = wanted - find_id_base(process.run_id)
            if number >> CLIENT_BITS:
                return 0
            return await connection.call(*argv[:2], number, *argv[3:])

        if not self._concerns_others({wanted}):
            return reply
        counts = await self._ask_nodes(client, self._list_nodes(client), unblock_at_node)
        return sum(counts) or sum(await self._ask_routers(client, argv))

    async def pause(self, client: Client, command: Command, argv: list[bytes]) -> Reply:
        """Handle CLIENT PAUSE and UNPAUSE on all routers and nodes.

        Masters pause only writes, even for PAUSE ALL. A fully paused master would not answer its
        sentinels, and they would fail it over.
        """
        request = argv
        if len(argv) > 2 and [w.upper() for w in argv[3:]] in ([], [b"ALL"]):
            request = [*argv[:3], b"WRITE"]
        masters = {target for _, target in self._dispatcher.slots.masters()}
        nodes = [
            node
            for node in self._dispatcher.slots.list_nodes()
            if node in masters or len(argv) == 2
        ]
        # Ask the nodes before the routers, because the nodes check the client's rights and the
        # arguments.
        replies = await self._ask_nodes(client, nodes, lambda link, *_: link.call(*request))
        if not replies:
            raise ReplyError(NO_NODE)
        if not client.session.is_proxy:
            await self._ask(client.login, argv, await self._peers.find_routers())
        return command.handler(client.session, argv)

    def flush_scripts_elsewhere(self, client: Client, argv: list[bytes], wire: bytes) -> None:
        """Repeat SCRIPT FLUSH at the other routers, since each caches scripts for EVALSHA."""

        async def repeat() -> None:
            with suppress(ErrorReply):
                # The workers of the client's own router have flushed before it got its reply.
                if client.session.is_proxy:
                    await self._ask_routers(client, argv)
                else:
                    await self._ask(client.login, argv, await self._peers.find_routers())

        if wire[0] != ERROR:
            self._start(repeat)

    def _flush_scripts(self, client: Client, call: Call) -> Reply:
        if not client.session.is_proxy:
            return self._broadcasting.broadcast(client, call)
        # A peer router sent this, and has flushed the nodes itself.
        self.flush_scripts_elsewhere(client, call.argv, OK.wire)
        self._scripts.forget_all()
        return OK

    # Sending requests to the nodes and the other routers.

    async def tell_routers(self, argv: list[bytes]) -> None:
        """Send a request to the other routers, with this router's rights. Raises ErrorReply."""
        await self._ask(ROUTER_LOGIN, argv, await self._peers.find_routers())

    def _list_nodes(self, client: Client) -> list[UpstreamNode]:
        return [] if client.session.is_proxy else self._dispatcher.slots.list_nodes()

    def _concerns_others(self, ids: set[int] | None) -> bool:
        return ids is None or any(n >> CLIENT_BITS > 0 and not self._peers.is_own(n) for n in ids)

    async def _ask_nodes(
        self, client: Client, nodes: list[UpstreamNode], step: NodeStep
    ) -> list[PlainReply]:
        """Run ``step`` on a connection to each node, and return the results. Raises ErrorReply."""

        async def ask(node: UpstreamNode, process: ServerInstance) -> PlainReply:
            with closing(await self._peers.connect_to_node(client, node)) as connection:
                return await step(connection, node, process)

        found = await self._peers.identify(nodes)
        return await self._gather([partial(ask, *each) for each in found.items()])

    async def _ask_routers(self, client: Client, argv: list[bytes]) -> list[PlainReply]:
        """Return the other routers' and workers' replies to a request. Raises ErrorReply."""
        return await self._ask(client.login, argv, await self._peers.find_peers(client))

    async def _ask(
        self, login: Login, argv: list[bytes], addresses: list[Address]
    ) -> list[PlainReply]:
        async def ask(address: Address) -> PlainReply:
            connection = await self._peers.connect_to_router(login, address)
            if connection is None:
                return None
            with closing(connection):
                return await connection.call(*argv)

        return await self._gather([partial(ask, each) for each in addresses])

    async def _gather(self, calls: list[Callable[[], Awaitable[PlainReply]]]) -> list[PlainReply]:
        results: list[PlainReply] = [None] * len(calls)

        async def run(number: int) -> None:
            try:
                results[number] = await calls[number]()
            except ErrorReply as error:
                results[number] = error
            except Unreachable as error:
                self._engine.log.verbose(f"CLIENT leaves out a server: {error}")

        async with trio.open_nursery() as nursery:
            for number in range(len(calls)):
                nursery.start_soon(run, number)
        return _raise_first([result for result in results if result is not None])


def parse_line(line: bytes) -> dict[bytes, bytes]:
    """Return the fields of a line of CLIENT LIST."""
    return dict(field.partition(b"=")[::2] for field in line.split())


def is_application(fields: dict[bytes, bytes]) -> bool:
    """Return whether a CLIENT LIST line is not a router, replica, master or sentinel."""
    return not is_internal_name(fields[b"name"]) and set(b"MS").isdisjoint(fields[b"flags"])


def _select_lines(
    text: bytes, process: ServerInstance, ids: IdFilter
) -> dict[int, tuple[int, bytes]]:
    """Pick the application clients that pass ``ids`` from a node's CLIENT LIST.

    Returns the deployment-wide ID and the line of each client, keyed by its ID on the node.
    """
    base = find_id_base(process.run_id)
    found = {}
    for line in text.splitlines():
        fields = parse_line(line)
        number = int(fields[b"id"])
        unique = base + number
        if is_application(fields) and ids.accepts(unique):
            found[number] = unique, line
    return found


def _raise_first(replies: list[PlainReply]) -> list[PlainReply]:
    for reply in replies:
        if isinstance(reply, ErrorReply):
            raise reply
    return replies


async def _await_unblocking(client: Client) -> int:
    """Return the reply to CLIENT UNBLOCK: 0 if the client's node has served it first, else 1."""
    sender, receiver = trio.open_memory_channel[bool](1)
    client.on_wait_end.append(sender.send_nowait)
    client.dispatcher.flush()
    with trio.move_on_after(GRACE_MS / 1000):
        return int(await receiver.receive())
    return 1


def _disconnect(session: Session, gets_reply: bool) -> None:
    if gets_reply:
        session.closing = True
    elif session.close is not None:
        session.close()
