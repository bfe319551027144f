"""`import`: moves keys from a server without cluster mode, by SCAN and MIGRATE on that server."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any, Final

import trio

from sentrio.cluster.operator.cli.display import Display, ProgressMeter
from sentrio.cluster.operator.deployment.errors import Failed, Refused
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.deployment.retries import (
    BUSY_KEY,
    TOPOLOGY_CHANGED,
    TRANSIENT,
    classify,
)
from sentrio.cluster.operator.deployment.topology import Topology
from sentrio.cluster.operator.tool.batches import KeyBatch, RoundSizer, take_round
from sentrio.cluster.operator.tool.data_types import Check, choose_checks
from sentrio.cluster.operator.tool.libraries import copy_libraries, read_libraries
from sentrio.cluster.operator.tool.membership import survey_healthy
from sentrio.cluster.operator.tool.move_options import MoveOptions
from sentrio.cluster.operator.tool.mover import format_key, measure_rtt
from sentrio.cluster.operator.tool.names import resolve_host
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.info import count_keys, parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.protocol.slots import key_slot
from sentrio.node.system.network import Connector

SCAN_COUNT: Final = 1000
RETRY_DELAY_SECONDS: Final = 0.5
"""Seconds before keys are tried again."""


async def import_keys(
    pool: NodePool,
    network: Connector,
    source: Address,
    credentials: Credentials,
    copy: bool,
    replace: bool,
    options: MoveOptions,
    display: Display,
) -> dict[str, Any]:
    """Move or copy all keys of the source into the same databases of the cluster.

    Most clusters have only database 0. Keys in other databases then stay behind, with a warning.
    Function libraries are copied to every master, before the keys. Keys that exist in the cluster,
    and libraries that exist there with different code, are reported and left alone on both sides.
    With ``replace``, the source's versions overwrite them. After an interruption, a second run
    imports the remaining keys; with ``copy`` it copies all of them again.

    Raises Failed, Refused, Unreachable.
    """
    topology = await survey_healthy(pool)
    source = Address(await resolve_host(source.host), source.port)
    connections = [AsyncConnection(network, source, credentials, pool.timeout)]
    try:
        counts = await _count_source_keys(connections[0])
        foreign = await _find_missing(pool, topology, counts)
        if foreign:
            display.warn(
                f"{sum(counts.pop(number) for number in foreign)} keys stay on {source}, since the "
                f"cluster does not have their databases ({', '.join(map(str, foreign))})"
            )
        by_database = [
            AsyncConnection(network, source, credentials, pool.timeout, database)
            for database in counts
        ]
        connections += by_database
        await _check_types(pool, topology, by_database)
        total = sum(counts.values())
        verb = "copied" if copy else "moved"
        display.say(f"{total} keys of {source} will be {verb} to {len(topology.masters())} masters")
        libraries = await read_libraries(connections[0])
        if libraries:
            display.say(f"{len(libraries)} function libraries will be copied to each of them")
        document: dict[str, Any] = {
            "source": str(source),
            "keys": total,
            "libraries": len(libraries),
            "done": not total and not libraries,
        }
        if display.dry_run or document["done"]:
            return document
        display.confirm("Import these keys?")
        conflicts = await copy_libraries(pool, topology, libraries, replace) if libraries else []
        with display.progress("Importing", 0, total) as meter:
            busy: list[bytes] = []
            for connection in by_database:
                work = _Import(pool, topology, connection, copy, replace, options, meter)
                await work.run()
                busy += work.busy
    finally:
        for connection in connections:
            connection.close()
    if busy or conflicts:
        problems = _list_conflicts("keys", busy) + _list_conflicts("function libraries", conflicts)
        raise Failed(f"{problems}To overwrite them, use --replace.")
    display.good(f"{meter.keys_done} keys were {verb}")
    return {**document, "done": True, "moved": meter.keys_done, "seconds": round(meter.seconds, 3)}


async def _check_types(
    pool: NodePool, topology: Topology, sources: Sequence[AsyncConnection]
) -> None:
    """Raise Refused if a master would get a key that it cannot read."""
    wanted: dict[Check, set[int]] = {}
    for master in topology.masters():
        async with pool.connected(master.address) as connection:
            checks = await choose_checks(connection)
        for check in checks if master.me.slots else ():
            wanted.setdefault(check, set()).update(master.me.slot_set)
    for check, slots in wanted.items():
        for source in sources:
            await check(source, slots)


def _list_conflicts(kind: str, names: Sequence[bytes]) -> str:
    if not names:
        return ""
    shown = ", ".join(map(format_key, names[:10]))
    more = f" and {len(names) - 10} more" if len(names) > 10 else ""
    return (
        f"{len(names)} {kind} already exist in the cluster and were not imported: {shown}{more}. "
    )


async def _count_source_keys(connection: AsyncConnection) -> dict[int, int]:
    """Return the source's number of keys by database. Raises Refused if it is a cluster node."""
    try:
        about = await connection.call("INFO", "cluster")
        keyspace = await connection.call("INFO", "keyspace")
    except ErrorReply as error:
        raise Unreachable(f"{connection.address}: {error.text}") from None
    if b"cluster_enabled:1" in about:
        raise Refused(
            f"{connection.address} is a cluster node. Keys can only be imported from a server "
            "without cluster mode."
        )
    return count_keys(parse_info(keyspace))


async def _find_missing(pool: NodePool, topology: Topology, databases: Iterable[int]) -> list[int]:
    """Return the ``databases`` that at least one master of the cluster does not have."""
    missing = []
    for database in databases:
        requests: list[list[Word]] = [["SELECT", database], ["SELECT", 0]]
        answers = await pool.broadcast(topology.masters(), requests if database else [])
        for replies in answers.values():
            if isinstance(replies, Unreachable):
                raise replies
            if replies and isinstance(replies[0], ErrorReply):
                missing.append(database)
                break
    return missing


class _Import:
    """One pass over all keys of one database of the source.

    ``busy`` are the keys that already exist in the cluster.
    """

    def __init__(
        self,
        pool: NodePool,
        topology: Topology,
        connection: AsyncConnection,
        copy: bool,
        replace: bool,
        options: MoveOptions,
        meter: ProgressMeter,
    ) -> None:
        self.busy: list[bytes] = []
        self._pool = pool
        self._connection = connection
        self._words: list[Word] = []
        if copy:
            self._words.append("COPY")
        if replace:
            self._words.append("REPLACE")
        self._words += pool.credentials.migrate_words()
        self._options = options
        self._meter = meter
        self._sizer = RoundSizer(options.max_keys)
        self._owners: dict[int, Address] = {}
        self._update_owners(topology)

    def _update_owners(self, topology: Topology) -> None:
        self._owners = {
            slot: master.address for master in topology.masters() for slot in master.me.slot_set
        }

    async def run(self) -> None:
        """Import all keys. Raises Failed, Unreachable."""
        cursor = b"0"
        while True:
            try:
                cursor, keys = await self._connection.call("SCAN", cursor, "COUNT", SCAN_COUNT)
            except ErrorReply as error:
                raise Failed(f"{self._connection.address}: SCAN: {error.text}") from None
            await self._send(list(dict.fromkeys(keys)))
            if cursor == b"0":
                return

    async def _send(self, keys: Sequence[bytes]) -> None:
        deadline = math.inf  # from the first failure, as in `Backoff`
        left = list(keys)
        while left:
            sizes = await self._connection.pipeline(["MEMORY", "USAGE", key] for key in left)
            known = {
                key: size for key, size in zip(left, sizes, strict=True) if isinstance(size, int)
            }
            by_place: dict[Address, list[bytes]] = {}
            for key in left:
                place = self._owners.get(key_slot(key))
                if place is None:
                    raise Failed(
                        f"The slot of the key {format_key(key)} has no reachable master. Run "
                        "`sentrio cluster check`."
                    )
                by_place.setdefault(place, []).append(key)
            left = []
            reason = ""
            for place, found in by_place.items():
                waiting = [KeyBatch(0, tuple(found))]
                while waiting:
                    batch = take_round(
                        waiting, known, self._sizer.count, self._options.round_bytes
                    )[0]
                    again, why = await self._migrate(place, batch.keys)
                    left += again
                    reason = why or reason
            if left and reason:
                deadline = min(deadline, trio.current_time() + self._options.stall_timeout)
                if trio.current_time() > deadline:
                    raise Failed(reason)
                await trio.sleep(RETRY_DELAY_SECONDS)
                self._update_owners(await self._pool.survey())

    async def _migrate(
        self, place: Address, keys: tuple[bytes, ...], *, alone: bool = False
    ) -> tuple[list[bytes], str]:
        """Send one MIGRATE. Return the keys to try again, and the reason if that needs a pause.

        ``alone``: there is one key, and it is a conflict if it exists in the cluster.
        """
        timeout = self._options.timeout
        words: list[Word] = ["MIGRATE", place.host, place.port, "", self._connection.database]
        begin = trio.current_time()
        reply = (
            await self._connection.pipeline(
                [[*words, timeout, *self._words, "KEYS", *keys]],
                extra_timeout=timeout / 1000 + 1,
            )
        )[0]
        seconds = trio.current_time() - begin
        if seconds > self._sizer.limit:
            self._sizer.record_rtt(await measure_rtt(self._pool, self._connection, place))
        self._sizer.record_round(len(keys), seconds)
        if not isinstance(reply, ErrorReply):
            self._meter.add(keys=len(keys) if reply == b"OK" else 0)
            return [], ""
        kind = classify(reply.text)
        if kind == BUSY_KEY:
            # MIGRATE has still imported the keys that did not exist in the cluster.
            if alone:
                self.busy.append(keys[0])
                return [], ""
            return await self._one_by_one(place, keys)
        if kind in (TRANSIENT, TOPOLOGY_CHANGED):
            return list(keys), f"{self._connection.address}: MIGRATE: {reply.text}"
        raise Failed(f"{self._connection.address}: MIGRATE: {reply.text}")

    async def _one_by_one(self, place: Address, keys: tuple[bytes, ...]) -> tuple[list[bytes], str]:
        again: list[bytes] = []
        reason = ""
        if "COPY" in self._words:
            # Keys copied before, by the failed MIGRATE or an earlier run, are not conflicts.
            dumps: list[list[Word]] = [["DUMP", key] for key in keys]
            there = await self._pool.pipeline(place, dumps, self._connection.database)
            here = await self._connection.pipeline(dumps)
            differ = []
            for key, a, b in zip(keys, there, here, strict=True):
                if a == b and isinstance(a, bytes):
                    self._meter.add(keys=1)
                else:
                    differ.append(key)
            keys = tuple(differ)
        for key in keys:
            more, why = await self._migrate(place, (key,), alone=True)
            again += more
            reason = why or reason
        return again, reason
