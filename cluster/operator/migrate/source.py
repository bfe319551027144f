"""Finds the masters of a migration's source, and reads from them without ever writing."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Final, NamedTuple

from sentrio.cluster.operator.backup.attempts import Unavailable
from sentrio.cluster.operator.backup.libraries import read_libraries
from sentrio.cluster.operator.backup.servers import Servers, ShardMaster
from sentrio.cluster.operator.backup.verification import TYPES
from sentrio.cluster.operator.cli.replies import format_key
from sentrio.cluster.operator.migrate.changes import NO_SUCH_KEY, REPLAYABLE_MODULES
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.routers import find_entry
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Request, raise_if_error
from sentrio.node.client.errors import ErrorReply, Unreachable, WrongPassword
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.format import RdbError, UnsupportedValue
from sentrio.node.rdb.payload import DumpError, load
from sentrio.node.rdb.reader import RdbRecord
from sentrio.node.structures.collection import Limits

SCAN_COUNT: Final = 1000
FETCH_KEYS: Final = 100
"""How many values are requested, and so held in memory, at once."""
DUMP_TIMEOUT_SECONDS: Final = 60.0
"""How much longer than usual a server may take to serialize large values."""


class Fetched(NamedTuple):
    """A key as read at a replication offset. ``record`` is None if the key does not exist."""

    key: bytes
    record: RdbRecord | None
    offset: int


class Source:
    """The deployment to migrate: a single server, a master with sentinels, or a cluster.

    The methods can raise Unavailable, Unreachable and ErrorReply.
    """

    def __init__(self, pool: NodePool, servers: Servers, sentinels: _Sentinels | None) -> None:
        self.pool = pool
        self._servers = servers
        self._sentinels = sentinels
        # The masters that `find_masters` last returned, keyed by the bitmask of their slots.
        self._masters: dict[int, ShardMaster] = {}

    @classmethod
    async def connect(cls, pool: NodePool, name: str, sentinel_password: str) -> Source:
        """Detect the kind of deployment at the pool's entry address, and return the source.

        If the entry is a sentinel, ``name`` selects one of its masters. Can also raise Refused.
        """
        sentinels = None
        try:
            sentinels = await _Sentinels.find(pool, name, sentinel_password)
            pool.entry = await (sentinels.ask() if sentinels else find_entry(pool, [pool.entry]))
            servers = await Servers.connect(pool)
        except WrongPassword as error:
            remedy = "Set SENTRIO_SOURCE_AUTH to the source's password"
            if sentinels is None:  # a server tells its kind only after the login
                remedy += ", and SENTRIO_SOURCE_SENTINEL_AUTH if it is a sentinel with its own"
            raise Unreachable(f"{str(error).rstrip('.')}. {remedy}.") from None
        if "kvrocks_version" in servers.entry.info:
            raise Refused(
                f"{pool.entry} runs {servers.entry.product}, which `sentrio migrate` cannot copy "
                'exactly: its DUMP turns strings such as "02134" into "2134". Stop its writers, '
                "and copy the keys with a client that reads them by type, as GET and HGETALL do."
            )
        if servers.entry.is_replica and not servers.is_cluster:
            info = servers.entry.info
            raise Refused(
                f"{pool.entry} is a replica, whose writes cannot be paused. Name its master, "
                f"{info.get('master_host')}:{info.get('master_port')}."
            )
        return cls(pool, servers, sentinels)

    @property
    def addresses(self) -> list[Address]:
        """The addresses of the masters and replicas that :meth:`find_masters` last found."""
        return self._servers.reachable

    @property
    def absent(self) -> list[str]:
        """The names of the cluster nodes that did not answer :meth:`find_masters`."""
        return self._servers.absent

    async def find_masters(self) -> list[ShardMaster]:
        """Return the masters that have slots, ordered by slot. Can also raise Failed."""
        if self._sentinels and not self._servers.is_cluster:
            # Ask the sentinels, because after a failover the former master may still report itself
            # as a master for some time.
            self.pool.entry = await self._sentinels.ask()
            self._servers = await Servers.connect(self.pool)
        masters = [master for master in await self._servers.find_masters() if master.slots]
        for master in masters:
            if master.is_replica:
                raise Unavailable(f"{master.name} is no longer a master")
            _check_successor(self._masters.get(master.slots, master), master)
        self._masters = {master.slots: master for master in masters}
        return masters

    async def read_libraries(self, masters: Sequence[ShardMaster]) -> dict[bytes, bytes]:
        """Return the code of the function libraries by name.

        If the masters have different versions of a library, the first master's version is used.
        """
        libraries: dict[bytes, bytes] = {}
        for master in reversed(masters):
            async with self.pool.connected(master.address) as connection:
                libraries |= await read_libraries(connection)
        return libraries

    async def list_single_key_commands(self, master: ShardMaster) -> frozenset[bytes]:
        """Return the replayable commands whose only key is their first argument, in upper case."""
        return frozenset(
            name.upper()
            for name, _, flags, first, last, *_ in await self.pool.call(master.address, "COMMAND")
            if first == last == 1 and b"movablekeys" not in flags
            if master.is_sentrio
            or b"module" not in flags
            or name.upper().startswith(REPLAYABLE_MODULES)
        )

    async def list_module_writes(self, master: ShardMaster) -> list[str]:
        """Return the commands of modules that write keys, in lower case."""
        return [
            name.decode().lower()
            for name, _, flags, first, *_ in await self.pool.call(master.address, "COMMAND")
            if first and b"module" in flags and b"write" in flags
        ]

    async def allows_psync(self, master: ShardMaster) -> bool:
        """Return whether the user may run PSYNC.

        The probe is a PSYNC with an invalid offset, so the master does not fork for a snapshot.
        """
        with closing(self.pool.open(master.address, self.pool.timeout)) as connection:
            await connection.send("PSYNC", "?", "probe")
            reply = await connection.read()
        return isinstance(reply, ErrorReply) and "not an integer" in reply.text

    async def scan(
        self, address: Address, database: int, cursor: bytes
    ) -> tuple[bytes, list[bytes]]:
        """Send one SCAN, and return the next cursor and the keys."""
        request: Request = ["SCAN", cursor, "COUNT", SCAN_COUNT]
        (reply,) = await self.pool.pipeline(address, [request], database)
        cursor, keys = raise_if_error(reply)
        return cursor, keys

    async def fetch(
        self, master: ShardMaster, database: int, keys: Sequence[bytes], with_offset: bool
    ) -> list[Fetched]:
        """Read keys with their expiry times. Raises Failed for a value that Sentrio cannot read.

        With ``with_offset``, the replication offset is read in the same transaction as the keys.
        """
        groups: dict[int, list[bytes]] = {}
        for key in keys:
            groups.setdefault(key_slot(key) if master.member else 0, []).append(key)
        requests: list[Request] = []
        for group in groups.values():
            reads = [[name, key] for key in group for name in (b"DUMP", b"PEXPIRETIME")]
            requests += [["MULTI"], *reads, *[["ROLE"]] * with_offset, ["EXEC"]]
        async with self.pool.connected(master.address, database) as connection:
            replies = await connection.pipeline(requests, DUMP_TIMEOUT_SECONDS)
        if any(isinstance(reply, ErrorReply) and reply.code == "OOM" for reply in replies):
            return await self._fetch_without_multi(master, database, keys, with_offset)
        results = [reply for reply in map(raise_if_error, replies) if isinstance(reply, list)]
        fetched = []
        for group, result in zip(groups.values(), results, strict=True):
            offset = _read_offset(master, result.pop()) if with_offset else 0
            for key, payload, deadline in zip(group, result[::2], result[1::2], strict=True):
                fetched.append(Fetched(key, decode(database, key, payload, deadline), offset))
        return fetched

    async def _fetch_without_multi(
        self, master: ShardMaster, database: int, keys: Sequence[bytes], with_offset: bool
    ) -> list[Fetched]:
        """Read keys from a server at its `maxmemory`, which queues nothing in a transaction.

        A key was read at an offset if the server reports that offset both before and after. That
        is the rule, since a server executes all requests that have arrived together in one go.
        """
        fetched: dict[bytes, Fetched] = {}
        role: list[Request] = [["ROLE"]] if with_offset else []
        while rest := [key for key in keys if key not in fetched]:
            requests = [r for k in rest for r in (*role, [b"DUMP", k], [b"PEXPIRETIME", k], *role)]
            async with self.pool.connected(master.address, database) as connection:
                replies = iter(await connection.pipeline(requests, DUMP_TIMEOUT_SECONDS))
            for key in rest:
                offset = _read_offset(master, next(replies)) if with_offset else 0
                record = decode(database, key, next(replies), next(replies))
                if not with_offset or offset == _read_offset(master, next(replies)):
                    fetched[key] = Fetched(key, record, offset)
            if fetched.keys().isdisjoint(rest):
                raise Unavailable(f"{master.name} is full, and changed while a key was read")
        return list(fetched.values())


def _read_offset(master: ShardMaster, reply: Reply) -> int:
    """Return the replication offset in a reply to ROLE. Raises ErrorReply and Unavailable."""
    role, offset = raise_if_error(reply)[:2]
    if role != b"master":
        raise Unavailable(f"{master.name} is no longer a master")
    return int(offset)


def decode(database: int, key: bytes, payload: Reply, deadline: Reply) -> RdbRecord | None:
    """Build a key's record from the replies to DUMP and PEXPIRETIME.

    Returns None if the key does not exist. Raises ErrorReply and Failed.
    """
    if raise_if_error(payload) is None or deadline == NO_SUCH_KEY:
        return None
    try:
        value = load(TYPES.codecs, payload, Limits())
    except UnsupportedValue as error:
        raise Failed(f"Sentrio cannot read the key {format_key(key)}. {error.message}.") from None
    except (DumpError, RdbError) as error:
        raise Failed(
            f"Sentrio cannot read the key {format_key(key)}: {error}. Delete or convert it, and "
            "run the command again."
        ) from None
    return RdbRecord(database, key, value, None if raise_if_error(deadline) < 0 else deadline, 0, 0)


def is_resharding(masters: Sequence[ShardMaster]) -> bool:
    """Return whether any of these masters has a slot in the MIGRATING or IMPORTING state."""
    lines = [master.member.me for master in masters if master.member]
    return any(line.migrating or line.importing for line in lines)


def _check_successor(former: ShardMaster, master: ShardMaster) -> None:
    """Raise Failed if a restarted or replaced master has lost most of its keys.

    Otherwise the migration would start over and delete the keys on the target, which may be the
    only copies left.
    """
    if former.info.get("run_id") != master.info.get("run_id") and master.keys < former.keys // 2:
        raise Failed(
            f"{master.name} has restarted or replaced a master, and has only {master.keys} of its "
            f"{former.keys} keys. The target keeps its copy. To replace that copy by what the "
            "source has now, run the command again."
        )


class _Sentinels:
    """The sentinels of one master."""

    def __init__(self, pool: NodePool, credentials: Credentials, name: str) -> None:
        self._pool = pool
        self._credentials = credentials
        self._name = name
        self._addresses = [pool.entry]

    @classmethod
    async def find(cls, pool: NodePool, name: str, password: str) -> _Sentinels | None:
        """Return the sentinels, or None if the pool's entry address is not a sentinel.

        Raises Refused and Unreachable.
        """
        sentinels = cls(pool, Credentials(), name)
        (reply,) = await sentinels._send(pool.entry, [["INFO", "sentinel"]])
        if isinstance(reply, ErrorReply):
            sentinels._credentials = Credentials("", password) if password else pool.credentials
            (reply,) = await sentinels._send(pool.entry, [["INFO", "sentinel"]])
        if "sentinel_masters" not in parse_info(reply):
            return None
        (rows,) = await sentinels._send(pool.entry, [["SENTINEL", "MASTERS"]])
        masters = map(_pair, raise_if_error(rows))
        names = [each[b"name"].decode() for each in masters if b"router" not in each[b"flags"]]
        sentinels._name = name or (names[0] if len(names) == 1 else "")
        if sentinels._name not in names:
            raise Refused(
                f"The sentinel {pool.entry} monitors {', '.join(names) or 'nothing'}. Choose one "
                "of its masters with --source-master."
            )
        return sentinels

    async def ask(self) -> Address:
        """Return the master's address, according to the first sentinel that answers."""
        requests = [
            ["SENTINEL", each, self._name] for each in ("GET-MASTER-ADDR-BY-NAME", "SENTINELS")
        ]
        for address in self._addresses:
            try:
                master, peers = await self._send(address, requests)
            except Unreachable:
                continue
            if isinstance(master, list) and isinstance(peers, list):
                rows = map(_pair, peers)
                others = [Address(row[b"ip"].decode(), int(row[b"port"])) for row in rows]
                self._addresses = list(dict.fromkeys([address, *self._addresses, *others]))
                return Address(master[0].decode(), int(master[1]))
        raise Unavailable(f"No sentinel names the master {self._name}")

    async def _send(self, address: Address, requests: Sequence[Request]) -> list[Reply]:
        with closing(self._pool.open(address, self._pool.timeout)) as connection:
            connection.credentials = self._credentials
            return await connection.pipeline(requests)


def _pair(row: list[bytes]) -> dict[bytes, bytes]:
    return dict(zip(row[::2], row[1::2], strict=True))
