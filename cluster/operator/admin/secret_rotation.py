"""`password add --secret` and `password retire --secret`: change the cluster secret everywhere.

`add` takes all servers through the stages ADD and USE, and `retire` takes them to RETIRE
(:mod:`sentrio.node.config.credentials`). Each run asks every server for its stage and the new
value, so an interrupted run needs no cleanup.

The command refuses to run while a server is down. Otherwise the other servers would log in to it
with a value that it does not know, or it would come back with a retired value.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sentrio.cluster.operator.admin.old_logins import NAME, show_old_logins
from sentrio.cluster.operator.admin.password_files import (
    NEW_VARIABLE,
    CredentialFiles,
    PasswordRequest,
    choose_value,
    find_files,
)
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import fetch_routers, is_router_expected
from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable, WrongPassword
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.config.credentials import ADD, RETIRE, SECRET, STAGES, USE, hash_value

ADD_COMMAND: Final = "`sentrio cluster password add --secret`"
RETIRE_COMMAND: Final = "`sentrio cluster password retire --secret`"
EFFECTS: Final = {
    ADD: "accept the new cluster secret",
    USE: "log in to each other with the new cluster secret",
    RETIRE: "refuse every cluster secret but the new one",
}


@dataclass(slots=True)
class _SecretHolder:
    """A server, and the state of the last change of its cluster secret.

    ``stage`` is how far that change has come (one of STAGES), and ``value`` is its new secret.
    ``hashes`` has the hashes of the server's current and former values. Only nodes report
    ``value`` and ``hashes``. A sentinel or router is instead asked to check the values that the
    nodes reported, and its ``value`` stays empty if none matches.
    """

    role: str
    connection: AsyncConnection
    stage: str
    value: str
    hashes: set[str]

    def has_reached(self, stage: str, new: str) -> bool:
        return self.value == new and STAGES.index(self.stage) >= STAGES.index(stage)


async def change_secret(
    pool: NodePool, request: PasswordRequest, display: Display
) -> dict[str, Any]:
    """Add or retire a secret. Return the result for `--json`, without the value.

    Raises Declined, Failed, Refused, Unreachable.
    """
    with contextlib.ExitStack() as connections:
        return await _Rotation(pool, request, display, connections).run()


class _Rotation:
    """One run of `password add` or `password retire`.

    It keeps one connection to each server, which stays open when it retires the old secret.
    """

    def __init__(
        self,
        pool: NodePool,
        request: PasswordRequest,
        display: Display,
        connections: contextlib.ExitStack,
    ) -> None:
        self._pool = pool
        self._request = request
        self._display = display
        self._connections = connections
        self._servers: list[_SecretHolder] = []
        self._settings: dict[str, str] = {}  # the first node's replies to CONFIG GET

    async def run(self) -> dict[str, Any]:
        request, display = self._request, self._display
        await self._survey()
        files = self._find_own_files()
        new = self._choose_retained() if request.is_retiring else self._choose_new(files)
        stages = STAGES if request.is_retiring else STAGES[:-1]
        due = {s: [each for each in self._servers if not each.has_reached(s, new)] for s in stages}
        outdated = [each for each in files if each.secret != new]
        for stage, servers in due.items():
            if servers:
                display.say(f"{_count(servers)} will {EFFECTS[stage]}")
        for each in outdated:
            display.say(f"The files in {each.folder} will get the new secret")
        is_changing = any(due.values()) or bool(outdated)
        document: dict[str, Any] = {"kind": SECRET, "changed": is_changing and not display.dry_run}
        if request.is_retiring:
            addresses = [each.connection.address for each in self._servers]
            kept = hash_value(new)
            document["clients"] = await show_old_logins(
                self._pool, addresses, SECRET, kept, display
            )
        if display.dry_run:
            return document
        if is_changing:
            display.confirm("Change the secret?")
        for stage, servers in due.items():
            for server in servers:
                await server.connection.call("CREDENTIALS", SECRET, stage, new)
            if servers:
                display.good(f"All servers {EFFECTS[stage]}")
        for each in outdated:
            each.replace_secret(new)
        if request.is_retiring and any(each.has_hosts for each in files):
            await self._rewrite_configs()
        self._report(files)
        return document

    # Finding all servers, and how far each has come in changing the secret.

    async def _survey(self) -> None:
        """Connect to all servers. Raises Refused, Unreachable."""
        topology = await self._pool.survey()
        if topology.absent:
            raise self._refuse_missing(
                "; ".join(topology.reasons.values()), "remove it with `sentrio cluster del-node`"
            )
        nodes = [member.address for member in topology.members.values()]
        for node in nodes:
            await self._add_server("node", node)
        names = ("requirepass", "cluster-secret", "cluster-previous-secret", "sync-sentinels")
        first = self._servers[0].connection
        self._settings = parse_pairs(await first.call("CONFIG", "GET", *names))
        if topology.is_managed:
            await self._add_sentinels()
            await self._add_routers(nodes)

    def _refuse_missing(self, reason: str, removal: str) -> Refused:
        return Refused(
            f"The secret cannot be changed until all servers answer: {reason}. Start that "
            f"server, or if it is gone for good, {removal}. For a host of `sentrio deploy`, use "
            "`sentrio deploy --replace` instead."
        )

    async def _add_server(self, role: str, address: Address) -> AsyncConnection:
        """Connect to a server, and record how far it has come in changing the secret.

        Raises Refused, Unreachable.
        """
        connection = await self._log_in(address)
        try:
            fields = parse_pairs(await connection.call("CREDENTIALS", SECRET))
        except ErrorReply as error:
            if error.code == "ERR":
                raise Refused(
                    f"The {role} {address} lacks the command CREDENTIALS. If it is "
                    f"Redis or Valkey, change the secret by hand."
                ) from None
            raise Refused(f"The {role} {address} refuses: {error.text}") from None
        hashes = {digest.decode() for digest in fields["hashes"]}
        server = _SecretHolder(role, connection, fields["stage"], fields["value"], hashes)
        if server.stage and not server.value:
            for value in self._list_values():
                if await connection.call("CREDENTIALS", SECRET, "CHECK", value):
                    server.value = value
        self._servers.append(server)
        return connection

    def _list_values(self) -> list[str]:
        return list(dict.fromkeys(server.value for server in self._servers if server.value))

    async def _log_in(self, address: Address) -> AsyncConnection:
        """Return an authenticated connection. Raises Unreachable.

        If the operator's password is refused, try the new secrets that other servers
        have reported, since a recently added server may know only the new value.
        """
        pool = self._pool
        # With an explicit user name, AUTH also succeeds on a sentinel without a password.
        own = pool.credentials._replace(user=pool.credentials.user or "default")
        logins = [own, *(Credentials(secret=value) for value in self._list_values())]
        connection = pool.open_anonymous(address, pool.timeout)
        self._connections.callback(connection.close)
        while True:
            connection.credentials = logins.pop(0)
            try:
                await connection.connect()
            except WrongPassword:
                if not logins:
                    raise
            else:
                await connection.call("CLIENT", "SETNAME", NAME)
                return connection

    async def _add_sentinels(self) -> None:
        """Add the sentinels in the first node's `sync-sentinels`, and all their peers."""
        waiting = [parse_address(word) for word in self._settings["sync-sentinels"].split()]
        peers: dict[str, Address] = {}  # by ID, since a sentinel may have several addresses
        added: set[str] = set()
        while waiting:
            address = waiting.pop()
            try:
                connection = await self._add_server("sentinel", address)
                added.add((await connection.call("SENTINEL", "MYID")).decode())
                peers |= await self._list_peers(connection)
            except Unreachable as error:
                removal = "remove it from sync-sentinels, and send the others SENTINEL RESET *"
                raise self._refuse_missing(str(error), removal) from None
            if not waiting and (others := sorted(peers.keys() - added)):
                added.add(others[0])
                waiting.append(peers[others[0]])

    async def _list_peers(self, sentinel: AsyncConnection) -> dict[str, Address]:
        """Return a sentinel's peers by ID. Raises Refused if it monitors other deployments."""
        clusters = [parse_pairs(row)["name"] for row in await sentinel.call("SENTINEL", "CLUSTERS")]
        listed = map(parse_pairs, await sentinel.call("SENTINEL", "MASTERS"))
        masters = [row["name"] for row in listed if "router" not in row["flags"].split(",")]
        if len(clusters) != 1 or not all(name.startswith(f"{clusters[0]}/") for name in masters):
            raise Refused(
                f"The sentinel {sentinel.address} does not monitor this cluster alone, and could "
                f"lose access to other servers. Change the secret by hand."
            )
        rows = await sentinel.call("SENTINEL", "SENTINELS", masters[0]) if masters else []
        return {
            peer["runid"]: Address(peer["ip"], int(peer["port"])) for peer in map(parse_pairs, rows)
        }

    async def _add_routers(self, nodes: Sequence[Address]) -> None:
        routers = await fetch_routers(self._pool, nodes)
        if not routers:
            # A restarted node has lost the routers' addresses, but knows if there was a router.
            replies = [await self._pool.call(node, "INFO", "health") for node in nodes]
            if any(is_router_expected(parse_info(reply)) for reply in replies):
                reason = "no router has connected since the nodes started"
                raise self._refuse_missing(reason, "send each node CLUSTER ROUTERS FORGET")
        for router in routers:
            try:
                await self._add_server("router", router.address)
            except Unreachable as error:
                removal = f"send each node CLUSTER ROUTERS FORGET {router.address}"
                raise self._refuse_missing(str(error), removal) from None

    def _find_own_files(self) -> list[CredentialFiles]:
        """Return the folders that hold a current or former secret of this cluster.

        Raises Refused.
        """
        known = {digest for server in self._servers for digest in server.hashes}
        own = []
        for each in find_files(self._request.folders):
            if hash_value(each.secret) in known:
                own.append(each)
            else:
                self._display.warn(
                    f"{each.folder} stays as it is, since this cluster never had its secret."
                )
        return own

    # Choosing the new secret.

    def _find_pending(self) -> str:
        """Return the new secret of an unfinished change, or "". Raises Refused."""
        pending = {each.value for each in self._servers if each.stage in (ADD, USE)}
        if (len(pending) > 1 or "" in pending) and not self._request.new:
            raise Refused(
                f"The servers have been given different values. Set {NEW_VARIABLE} to the one to "
                f"keep, and run {ADD_COMMAND}."
            )
        return pending.pop() if len(pending) == 1 else ""

    def _choose_new(self, files: Sequence[CredentialFiles]) -> str:
        """Return the secret to add. Raises Refused."""
        given, pending = self._request.new, self._find_pending()
        if pending and given not in ("", pending):
            raise Refused(
                f"Another secret has been added, and its predecessor is still valid. Finish "
                f"that change first: run {ADD_COMMAND} without {NEW_VARIABLE}, and "
                f"then {RETIRE_COMMAND}."
            )
        if pending:
            return pending
        new = choose_value(given, bool(files), "cluster secret")
        if not self._settings.get("cluster-secret"):
            raise Refused("The nodes have no cluster secret to change. Set `cluster-secret` first.")
        if new in self._settings.values():
            raise Refused(
                f"{NEW_VARIABLE} is in use as the password or the secret. Choose another."
            )
        return new

    def _choose_retained(self) -> str:
        """Return the secret that stays valid after `retire`. Raises Refused."""
        pending = self._find_pending()
        values = Counter(
            server.value
            for server in self._servers
            if server.role == "node"
            and server.stage in (USE, RETIRE)
            and pending in ("", server.value)
        )
        if not values:
            raise Refused(f"No new secret has been added. Run {ADD_COMMAND} first.")
        return values.most_common(1)[0][0]

    # Final steps, after the secret has been changed on all servers.

    async def _rewrite_configs(self) -> None:
        """Run CONFIG REWRITE on all nodes, to remove the old secret from their files.

        A node that loses its data would otherwise start with the retired value from its config
        file.
        """
        for server in self._servers:
            if server.role == "node":
                try:
                    await server.connection.call("CONFIG", "REWRITE")
                except ErrorReply as error:
                    self._display.warn(
                        f"The config file of {server.connection.address} keeps the retired "
                        f"secret, which the node ignores: {error.text}"
                    )

    def _report(self, files: Sequence[CredentialFiles]) -> None:
        display = self._display
        if self._request.is_retiring:
            display.good("Only the new secret is valid, and no client is logged in with another.")
            return
        for each in files:
            display.say(f"The new secret is in {each.readable}")
        display.step(
            "Both values are valid now. Give the new one to all operators and their programs, "
            f"and then run {RETIRE_COMMAND}."
        )


def _count(servers: Sequence[_SecretHolder]) -> str:
    """Return a phrase such as `6 nodes, 3 sentinels, 1 router`."""
    counts = Counter(server.role for server in servers)
    return ", ".join(f"{count} {role}{'s' * (count > 1)}" for role, count in counts.items())
