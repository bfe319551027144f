"""Grants, revokes, deletes and recreates users through routers and nodes, and tries their logins.

Each password is used only once, so a model knows whether it must work, must not, or may.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.codec import Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import Credentials
from tests.workload.deployment import Deployment, NotYet
from tests.workload.platform import Broken, Process

INTERVAL_SECONDS: Final = 1.0  # the mean
NAMES: Final = ("ann", "bob", "eve")
# This user is also in every node's config file, so a restart could bring back its first password.
CONFIGURED_NAME, CONFIGURED_PASSWORD = NAMES[0], "configured"
RIGHTS: Final = ("~*", "+ping", "+get")
# Under these faults a server is either reachable or restarts, so it never has outdated users.
PROMPT_FAULTS: Final = frozenset(
    {
        *("kill", "restart", "restart all", "cut all power", "cut shard power", "black out"),
        *("kill routers", "drain routers", "fail over", "force failover", "move whole", "reshard"),
        *("long script", "pause", "save", "half close", "replace library", "limit memory"),
    }
)


class Accounts:
    """The model of the users. ``changes`` counts the acknowledged changes."""

    def __init__(self, cluster: Deployment) -> None:
        self.changes = 0
        self._cluster = cluster
        self._draw = random.Random(hash(cluster.draw.getstate()[1]))
        self._numbers = itertools.count()
        # The passwords that each user may have. A name is in `_certain` if it has that only one.
        self._possible: dict[str, set[str]] = {name: set() for name in NAMES}
        self._possible[CONFIGURED_NAME].add(CONFIGURED_PASSWORD)
        self._certain = {CONFIGURED_NAME}
        self._revoked: list[tuple[str, str]] = []  # names and passwords
        self._connections: dict[str, list[AsyncConnection]] = {name: [] for name in NAMES}
        self._doomed: list[AsyncConnection] = []  # those of deleted users
        cluster.node_lines.append(f"user {CONFIGURED_NAME} on >{CONFIGURED_PASSWORD} +ping")

    def _list_servers(self) -> list[Process]:
        return [*self._cluster.nodes, *self._cluster.helpers]

    def _connect(self, server: Process, name: str, password: str) -> AsyncConnection:
        platform = self._cluster.platform
        address = Address(server.host, platform.port)
        return AsyncConnection(
            platform.connector, address, Credentials(name, password), platform.timeout
        )

    async def _admits(self, server: Process, name: str, password: str) -> bool:
        with closing(self._connect(server, name, password)) as connection, suppress(Unreachable):
            await connection.connect()
            return True
        return False

    async def run(self, faults: Sequence[str]) -> None:
        """Make changes until cancelled. Raises Broken if one is acknowledged, but not in effect."""
        draw, cluster = self._draw, self._cluster
        while True:
            await trio.sleep(draw.expovariate(1 / INTERVAL_SECONDS))
            name = draw.choice(NAMES)
            await self._keep_connection(name)
            count = len(self._revoked)
            with suppress(NotYet):
                await self._change(
                    draw.choice([*cluster.routers, draw.choice(cluster.nodes)]), name
                )
                self.changes += 1
                if PROMPT_FAULTS.issuperset(faults):
                    # The last ones include any that a restart could bring back.
                    await self._check_revoked([*self._revoked[:1], *self._revoked[count:]], Broken)

    async def _keep_connection(self, name: str) -> None:
        """Log in somewhere, and stay connected."""
        for password in self._possible[name] if name in self._certain else ():
            connection = self._connect(self._draw.choice(self._list_servers()), name, password)
            self._connections[name].append(connection)
            with suppress(Unreachable):
                await connection.connect()

    async def _change(self, server: Process, name: str) -> None:
        """Replace a user's password, remove it, or delete the user. Raises NotYet."""
        kind = self._draw.choice(["grant", "grant", "revoke", "delete"])
        new = {f"password-{next(self._numbers)}"} if kind == "grant" else set()
        words: list[Word] = [
            "SETUSER",
            name,
            "on",
            "resetpass",
            *(f">{each}" for each in new),
            *RIGHTS,
        ]
        self._certain.discard(name)
        self._possible[name] |= new
        await self._cluster.call(server, "ACL", *(["DELUSER", name] if kind == "delete" else words))
        # A change without a reply may still be pending, but it cannot win after a later one.
        self._revoked += [(name, each) for each in sorted(self._possible[name] - new)]
        self._possible[name] = new
        self._certain.add(name)
        if kind == "delete":
            self._doomed += self._connections[name]
            self._connections[name] = []

    async def _check_revoked(
        self, logins: Sequence[tuple[str, str]], error: type[Exception]
    ) -> None:
        async def check(server: Process) -> None:
            for name, password in logins:
                if await self._admits(server, name, password):
                    admitted.append(f"{server.name} admits {name} with the revoked {password}")

        admitted: list[str] = []
        async with trio.open_nursery() as nursery:
            for server in self._list_servers():
                nursery.start_soon(check, server)
        if admitted:
            raise error(admitted[0])

    async def check(self) -> None:
        """Raise NotYet unless each server admits the granted passwords, and no revoked one."""
        await self._check_revoked([*self._revoked[:1], *self._revoked[-len(NAMES) :]], NotYet)
        for name in sorted(self._certain):
            for password, server in itertools.product(self._possible[name], self._list_servers()):
                if not await self._admits(server, name, password):
                    raise NotYet(f"{server.name} refuses {name} with the granted {password}")
        for connection in self._doomed:
            with suppress(Unreachable):
                reply = await connection.pipeline([("PING",)]) if connection.is_open else None
                if reply is not None:
                    state = "refused" if isinstance(reply[0], ErrorReply) else "served"
                    raise NotYet(f"a deleted user is still {state} at {connection.address}")
        self._doomed = []
