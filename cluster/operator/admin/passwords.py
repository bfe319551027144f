"""`password add` and `password retire`: change the password or the cluster secret everywhere.

`add` takes all servers through the stages ADD and USE, and `retire` takes them to RETIRE
(:mod:`sentrio.node.config.credentials`). Each run asks every server for its stage and the new
value, so an interrupted run needs no cleanup.

The command refuses to run while a server is down. Otherwise the other servers would log in to it
with a value that it does not know, or it would come back with a retired value.
"""

from __future__ import annotations

import contextlib
import re
import secrets
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from sentrio.cluster.operator.admin.password_files import CredentialFiles, find_files
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import RouterReport, fetch_routers
from sentrio.node.client.address import Address, parse_address
from sentrio.node.client.codec import parse_pairs
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable, WrongPassword
from sentrio.node.client.login import Credentials
from sentrio.node.config.credentials import ADD, PASSWORD, RETIRE, SECRET, STAGES, USE, hash_value
from sentrio.node.config.logins import SECRET_DIRECTIVES

NEW_VARIABLE: Final = "SENTRIO_NEW_PASSWORD"
VALID_VALUE: Final = re.compile(r"[A-Za-z0-9._~-]{16,512}")
"""The allowed passwords and secrets. They need no quoting in URLs, shells or files."""
GENERATED_BYTES: Final = 32
NOUNS: Final = {PASSWORD: "password", SECRET: "cluster secret"}
EFFECTS: Final = {
    ADD: "accept the new {}",
    USE: "log in to each other with the new {}",
    RETIRE: "refuse every {} but the new one",
}


@dataclass(frozen=True, slots=True)
class PasswordRequest:
    """The options of `password add` and `password retire`. ``kind`` is PASSWORD or SECRET.

    ``new`` is the value of the environment variable NEW_VARIABLE. ``folders`` are the places to
    look for the files of `sentrio deploy` and `sentrio up`.
    """

    kind: str
    is_retiring: bool
    new: str
    folders: Sequence[Path]


@dataclass(slots=True)
class _PasswordHolder:
    """A server, and the state of the last change of its password or cluster secret.

    ``stage`` is how far that change has come (one of STAGES), and ``value`` is its new password or
    secret. ``hashes`` has the hashes of the server's current and former values. Only nodes report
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


async def change_password(
    pool: NodePool, request: PasswordRequest, display: Display
) -> dict[str, Any]:
    """Add or retire a password or secret. Return the result for `--json`, without the value.

    Raises Declined, Failed, Refused, Unreachable.
    """
    with contextlib.ExitStack() as connections:
        return await _Rotation(pool, request, display, connections).run()


class _Rotation:
    """One run of `password add` or `password retire`.

    It keeps one connection to each server. The connections stay logged in even after the old
    password or secret is retired.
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
        self._noun = NOUNS[request.kind]
        self._command = (
            "`sentrio cluster password {}" + " --secret" * (request.kind == SECRET) + "`"
        )
        self._servers: list[_PasswordHolder] = []
        self._settings: dict[str, str] = {}  # the first node's replies to CONFIG GET

    async def run(self) -> dict[str, Any]:
        request, display = self._request, self._display
        await self._survey()
        files = self._find_own_files()
        new = self._choose_retained() if request.is_retiring else self._choose_new(files)
        stages = STAGES if request.is_retiring else STAGES[:-1]
        due = {s: [each for each in self._servers if not each.has_reached(s, new)] for s in stages}
        outdated = [each for each in files if each.value != new]
        for stage, servers in due.items():
            if servers:
                display.say(f"{_count(servers)} will {EFFECTS[stage].format(self._noun)}")
        for each in outdated:
            display.say(f"The files in {each.folder} will get the new {self._noun}")
        is_changing = any(due.values()) or bool(outdated)
        document = {"kind": request.kind, "changed": is_changing and not display.dry_run}
        if display.dry_run:
            return document
        if is_changing:
            display.confirm(f"Change the {self._noun}?")
        for stage, servers in due.items():
            for server in servers:
                await server.connection.call("CREDENTIALS", request.kind, stage, new)
            if servers:
                display.good(f"All servers {EFFECTS[stage].format(self._noun)}")
        if request.kind == PASSWORD and self._settings["sync-sentinels"]:
            await self._update_catalog()
        for each in outdated:
            each.replace_value(new)
        if request.is_retiring and any(each.has_hosts for each in files):
            await self._rewrite_configs()
        self._report(files)
        return document

    # Finding all servers, and how far each has come in changing the password or secret.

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
        names = ("requirepass", *SECRET_DIRECTIVES, "sync-sentinels")
        first = self._servers[0].connection
        self._settings = parse_pairs(await first.call("CONFIG", "GET", *names))
        if topology.is_managed:
            await self._add_sentinels()
            await self._add_routers(nodes)

    def _refuse_missing(self, reason: str, removal: str) -> Refused:
        return Refused(
            f"The {self._noun} cannot be changed until all servers answer: {reason}. Start that "
            f"server, or if it is gone for good, {removal}. For a host of `sentrio deploy`, use "
            "`sentrio deploy --replace` instead."
        )

    async def _add_server(self, role: str, address: Address) -> AsyncConnection:
        """Connect to a server, and record how far it has come in changing the password or secret.

        Raises Refused, Unreachable.
        """
        connection = await self._log_in(address)
        try:
            fields = parse_pairs(await connection.call("CREDENTIALS", self._request.kind))
        except ErrorReply as error:
            if error.code == "ERR":
                raise Refused(
                    f"The {role} {address} lacks the command CREDENTIALS. If it is "
                    f"Redis or Valkey, change the {self._noun} by hand."
                ) from None
            raise Refused(f"The {role} {address} refuses: {error.text}") from None
        hashes = {digest.decode() for digest in fields["hashes"]}
        server = _PasswordHolder(role, connection, fields["stage"], fields["value"], hashes)
        if server.stage and not server.value:
            for value in self._list_values():
                if await connection.call("CREDENTIALS", self._request.kind, "CHECK", value):
                    server.value = value
        self._servers.append(server)
        return connection

    def _list_values(self) -> list[str]:
        return list(dict.fromkeys(server.value for server in self._servers if server.value))

    async def _log_in(self, address: Address) -> AsyncConnection:
        """Return an authenticated connection. Raises Unreachable.

        If the operator's password is refused, try the new passwords or secrets that other servers
        have reported, since a recently added server may know only the new value.
        """
        pool = self._pool
        logins = [pool.credentials, *(Credentials("", value) for value in self._list_values())]
        connection = pool.open_anonymous(address, pool.timeout)
        self._connections.callback(connection.close)
        while True:
            user, password = logins.pop(0)
            # With an explicit user name, AUTH also succeeds on a sentinel without a password.
            connection.credentials = Credentials(user or "default", password)
            try:
                await connection.connect()
            except WrongPassword:
                if not logins:
                    raise
            else:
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
                f"lose access to other servers. Change the {self._noun} by hand."
            )
        rows = await sentinel.call("SENTINEL", "SENTINELS", masters[0]) if masters else []
        return {
            peer["runid"]: Address(peer["ip"], int(peer["port"])) for peer in map(parse_pairs, rows)
        }

    async def _add_routers(self, nodes: Sequence[Address]) -> None:
        # Use the longest list, because a node that has just started knows no routers yet.
        lists = [await fetch_routers(self._pool, [node]) or [] for node in nodes]
        routers: list[RouterReport] = max(lists, key=len)
        # With `protected-control`, a router leaves password checks to the nodes and logs in with
        # the cluster secret. So an unreachable router does not prevent a password change.
        is_optional = (
            self._request.kind == PASSWORD and self._settings["protected-control"] == "yes"
        )
        for router in routers:
            try:
                await self._add_server("router", router.address)
            except Unreachable as error:
                if not is_optional:
                    removal = f"send each node CLUSTER ROUTERS FORGET {router.address}"
                    raise self._refuse_missing(str(error), removal) from None

    def _find_own_files(self) -> list[CredentialFiles]:
        """Return the folders that hold a current or former credential of this cluster.

        Raises Refused.
        """
        known = {digest for server in self._servers for digest in server.hashes}
        own = []
        for each in find_files(self._request.folders, self._request.kind):
            if hash_value(each.value) in known:
                own.append(each)
            else:
                self._display.warn(
                    f"{each.folder} stays as it is, since this cluster never had its {self._noun}."
                )
        return own

    # Choosing the new password or secret.

    def _find_pending(self) -> str:
        """Return the new password or secret of an unfinished change, or "". Raises Refused."""
        pending = {each.value for each in self._servers if each.stage in (ADD, USE)}
        if (len(pending) > 1 or "" in pending) and not self._request.new:
            raise Refused(
                f"The servers have been given different values. Set {NEW_VARIABLE} to the one to "
                f"keep, and run {self._command.format('add')}."
            )
        return pending.pop() if len(pending) == 1 else ""

    def _choose_new(self, files: Sequence[CredentialFiles]) -> str:
        """Return the password or secret to add. Raises Refused."""
        given, pending = self._request.new, self._find_pending()
        if pending and given not in ("", pending):
            raise Refused(
                f"Another {self._noun} has been added, and its predecessor is still valid. Finish "
                f"that change first: run {self._command.format('add')} without {NEW_VARIABLE}, and "
                f"then {self._command.format('retire')}."
            )
        if pending:
            return pending
        if not given and not files:
            raise Refused(
                f"Set {NEW_VARIABLE} to the new {self._noun}, or name the folder of `sentrio "
                "deploy` with --deployment, so that a generated one can be stored there."
            )
        new = given or secrets.token_hex(GENERATED_BYTES)
        self._check(new)
        return new

    def _check(self, new: str) -> None:
        """Raise Refused unless it is safe to change the password or secret to ``new``."""
        password, secret = self._settings["requirepass"], self._settings.get("cluster-secret", "")
        if not VALID_VALUE.fullmatch(new):
            raise Refused(
                f"{NEW_VARIABLE} must have 16 to 512 letters, digits or any of `._~-`. Try the "
                "output of `openssl rand -hex 32`."
            )
        directive = "cluster-secret" if self._request.kind == SECRET else "requirepass"
        if not self._settings.get(directive):
            raise Refused(f"The nodes have no {self._noun} to change. Set `{directive}` first.")
        if self._request.kind == PASSWORD and password == secret:
            raise Refused(
                "The password is also the cluster secret, as which it would stay valid. Change the "
                "secret first, with --secret."
            )
        previous = self._settings.get("cluster-previous-secret", "")
        if self._request.kind == PASSWORD and password == previous:
            raise Refused(
                "The password is also the previous cluster secret, as which it would stay valid. "
                "Run `sentrio cluster password retire --secret` first."
            )
        if new in (password, secret, previous):
            raise Refused(
                f"{NEW_VARIABLE} is in use as the password or the secret. Choose another."
            )

    def _choose_retained(self) -> str:
        """Return the password or secret that stays valid after `retire`. Raises Refused."""
        pending = self._find_pending()
        values = Counter(
            server.value
            for server in self._servers
            if server.role == "node"
            and server.stage in (USE, RETIRE)
            and pending in ("", server.value)
        )
        if not values:
            raise Refused(
                f"No new {self._noun} has been added. Run {self._command.format('add')} first."
            )
        return values.most_common(1)[0][0]

    # Final steps, after the password or secret has been changed on all servers.

    async def _update_catalog(self) -> None:
        """Update the passwords in the catalog, the cluster-wide settings that nodes load at start.

        This concerns only the settings that were changed through a router.
        """
        node = self._servers[0].connection
        shared = {(row[0], row[1]) for row in await node.call("CLUSTER", "SETTINGS")}
        # Set `requirepass` only when retiring, because setting it removes all other passwords.
        names = ["masterauth", *(["requirepass"] if self._request.is_retiring else [])]
        # Act as a router, since only a router's changes are stored in the sentinels' catalog.
        await node.call("HELLO", 2, "PROXY")
        for name in names:
            if (b"directive", name.encode()) in shared:
                await node.call("CONFIG", "SET", *await node.call("CONFIG", "GET", name))
        if (b"user", b"default") in shared:
            await node.call("ACL", "SETUSER", "default")

    async def _rewrite_configs(self) -> None:
        """Run CONFIG REWRITE on all nodes, to remove the old password or secret from their files.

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
                        f"{self._noun}, which the node ignores: {error.text}"
                    )

    def _report(self, files: Sequence[CredentialFiles]) -> None:
        display = self._display
        if self._request.is_retiring:
            display.good(f"Only the new {self._noun} is valid. Logged-in clients keep working.")
            return
        for each in files:
            display.say(f"The new {self._noun} is in {each.readable}")
        users = "applications" if self._request.kind == PASSWORD else "operators and their programs"
        display.step(
            f"Both values are valid now. Give the new one to all {users}, and then run "
            f"{self._command.format('retire')}."
        )


def _count(servers: Sequence[_PasswordHolder]) -> str:
    """Return a phrase such as `6 nodes, 3 sentinels, 1 router`."""
    counts = Counter(server.role for server in servers)
    return ", ".join(f"{count} {role}{'s' * (count > 1)}" for role, count in counts.items())
