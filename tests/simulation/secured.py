"""Two shards, a sentinel and a router that all have the secret, for scenarios about users."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Final

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word, parse_pairs
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import Credentials
from tests.simulation.routed import Scene
from tests.simulation.sparse_bus import await_catalog
from tests.simulation.two_shards import TwoShards, run_scenario
from tests.workload.deployment import extend_config
from tests.workload.platform import Process

SECRET: Final = "the-secret"
ALL: Final = ("~*", "&*", "+@all")
ACL_FILE: Final = "users.acl"


class SecuredScene(Scene):
    """A :class:`Scene` whose clients can log in."""

    @property
    def servers(self) -> list[Process]:
        return [*self.cluster.nodes, self.cluster.sentinel, self.router]

    def open(self, server: Process, user: str = "", password: str = "") -> AsyncConnection:
        """Return a connection that logs in when it opens."""
        platform = self.cluster.platform
        address = Address(server.host, platform.port)
        return AsyncConnection(platform.connector, address, Credentials(user, password), 60)

    async def send(self, server: Process, *words: Word, password: str = SECRET) -> Reply:
        """Return the reply to a request of the default user or the operator, even an error."""
        with closing(self.open(server, "default", password)) as connection:
            return (await connection.pipeline([words]))[0]

    async def try_login(self, server: Process, user: str, password: str) -> str:
        """Return "OK", or the code of the error."""
        reply = await self.send(server, "AUTH", user, password, password="")
        return reply.code if isinstance(reply, ErrorReply) else "OK"

    async def list_admitting(self, user: str, password: str) -> list[Process]:
        """Return the running servers at which a login works."""
        running = [server for server in self.servers if server.is_running]
        return [each for each in running if await self.try_login(each, user, password) == "OK"]

    async def describe_users(self, node: Process | None = None) -> dict[str, Reply]:
        """Return the fields of CLUSTER USERS."""
        return parse_pairs(await self.cluster.order(node or self.master, "CLUSTER", "USERS"))

    async def restart_nodes(self, *lines: str) -> None:
        """Restart the nodes one by one, with further lines in their config files."""
        for node in self.cluster.nodes:
            extend_config(node, lines)
            node.crash(power=False)
            node.start()
            await self.cluster.settle()
        await await_catalog(self.cluster)

    def write_acl_file(self, *lines: str, nodes: list[Process] | None = None) -> None:
        """Replace the ACL file of these nodes, or of all."""
        for node in nodes or self.cluster.nodes:
            write_acl_file(node, *lines)


def write_acl_file(node: Process, *lines: str) -> None:
    files, folder = node.open_disk()
    descriptor = files.append(f"{folder}/{ACL_FILE}")
    files.truncate(descriptor, 0)
    files.write_all(descriptor, "".join(f"user {line}\n" for line in lines).encode())
    files.fsync(descriptor)
    files.close(descriptor)
    files.sync_folder(folder)


async def is_closed(connection: AsyncConnection) -> bool:
    """Return whether the server has closed a connection that was open."""
    assert connection.is_open
    try:
        await connection.pipeline([("PING",)])
    except Unreachable:
        return True
    return False


def play(
    scenario: Callable[[SecuredScene], Awaitable[None]],
    *lines: str,
    password: str = "",
    secret: str = SECRET,
) -> None:
    """Run a scenario. A ``password`` beside the ``secret`` turns on `protected-control`."""

    async def prepare(cluster: TwoShards) -> None:
        await await_catalog(cluster)
        login = [f"masterauth {password}"] if password and not secret else []
        scene = SecuredScene(cluster, "router-timeout 8000", *login)
        scene.router.start()
        await cluster.order(scene.router, "DBSIZE")
        await trio.sleep(0.1)  # for the router to announce itself
        await scenario(scene)

    run_scenario(prepare, *lines, secret=secret, password=password)
