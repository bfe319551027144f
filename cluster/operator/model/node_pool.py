"""A pool of connections to a cluster's nodes, and queries that span all nodes."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

import click
import trio

from sentrio.cluster.operator.model.deadline import ProgressDeadline
from sentrio.cluster.operator.model.diagnosis import diagnose_views
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.guarantees import read_sync_report
from sentrio.cluster.operator.model.renewal import RenewingConnection, renew_credentials
from sentrio.cluster.operator.model.retries import TRANSIENT, classify
from sentrio.cluster.operator.model.slot_jobs import DIALECTS, REDIS, Dialect, SlotJob
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.node.client.address import Address, BoundAddress, NodeAddress, get_server_name
from sentrio.node.client.codec import Reply, Request, Word, finish_call
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import Disconnected, ErrorReply, StillLoading, Unreachable
from sentrio.node.client.info import count_keys, parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.client.progress import Work, list_work
from sentrio.node.client.topology import NodeLine, NotClusterNodes, View, parse_view
from sentrio.node.protocol.slots import SLOTS
from sentrio.node.system.network import Connector

POLL_INTERVAL_SECONDS: Final = 0.1
MIN_POLL_INTERVAL_SECONDS: Final = 0.01
"""The first interval when polling. It doubles up to POLL_INTERVAL_SECONDS."""
MAX_POLL_INTERVAL_SECONDS: Final = 2.0
STATS_BATCH_SLOTS: Final = 128
"""The number of slots per CLUSTER SLOT-STATS request. It is small because the request blocks the
node's other clients, and it must divide SLOTS.
"""
KEY_COUNT: Final = b"key-count"
FAILED_NODE_TIMEOUT_SECONDS: Final = 2.0
"""Seconds to wait for a node that other nodes report as failed."""
PROGRESS_TIMEOUT_SECONDS: Final = 120.0
"""Seconds that a node may start, load or copy its data without any sign of progress."""
MAX_REASONS: Final = 4
"""How many disagreements the error of a wait names."""
MAX_DISCONNECTIONS: Final = 3
"""How many times an idempotent request is retried after a disconnection. Outside a cluster, each of
the usual three sentinels may disconnect the clients of a server whose role it corrects.
"""


async def pause_polling(began: float, interval: float = POLL_INTERVAL_SECONDS) -> None:
    """Sleep between two surveys. ``began`` is the time at which the last survey started.

    The pause is as long as that survey took, so that polling leaves a large cluster time to
    converge. It is capped at MAX_POLL_INTERVAL_SECONDS, but is never shorter than ``interval``.
    """
    await trio.sleep(max(interval, min(trio.current_time() - began, MAX_POLL_INTERVAL_SECONDS)))


def _name_program() -> str:
    """Return the running command as a client name, such as `sentrio-cluster-check`."""
    words: list[str] = []
    context = click.get_current_context(silent=True)
    while context is not None:
        words.insert(0, context.command.name or "")
        context = context.parent
    # `sentrio-form` would be taken for the lock of `sentrio cluster form`.
    words = words if words[:1] == ["cluster"] else words[1:]
    return "-".join(["sentrio", *(words or ["tool"])])


class NodePool:
    """Pooled connections to the nodes of a cluster, which are discovered through one entry node.

    ``timeout`` (seconds) limits connecting and each reply. Tasks may use the pool concurrently:
    each request gets a connection of its own. After the first survey, another known node stands in
    for an entry node that has failed. During a long wait, the listeners in ``on_progress`` get
    lines that describe what the nodes are busy with.

    Example::

        pool = NodePool(SystemNetwork(), Address("127.0.0.1", 7000), Credentials(), 5.0)
        with closing(pool):
            topology = await pool.survey()
            sizes = await pool.broadcast(topology.masters(), [["DBSIZE"]])
    """

    def __init__(
        self,
        network: Connector,
        entry: Address,
        credentials: Credentials,
        timeout: float,
        max_reply_bytes: int = sys.maxsize,
    ) -> None:
        self.entry = entry
        self._credentials = credentials
        self.timeout = timeout
        self.on_progress: list[Callable[[str], None]] = []
        self._network = network
        self._max_reply_bytes = max_reply_bytes
        self._name = _name_program()
        self._known: list[Address] = []
        self._loading: list[Address] = []  # the nodes that were loading in the last survey
        self._ids: set[str] = set()  # all node IDs in the last survey, reachable or not
        self._idle: dict[tuple[Address, str, int], list[AsyncConnection]] = {}
        self._dialects: dict[str, Dialect | None] = {}  # results of find_dialect, by node ID

    @property
    def credentials(self) -> Credentials:
        """The login for new connections, updated after a change of the secret (:mod:`.renewal`)."""
        return renew_credentials(self._credentials)

    @credentials.setter
    def credentials(self, credentials: Credentials) -> None:
        self._credentials = credentials

    @asynccontextmanager
    async def connected(
        self, address: Address, database: int = 0
    ) -> AsyncIterator[AsyncConnection]:
        """Borrow a connection to a node's database, for the caller's exclusive use."""
        idle = self._idle.setdefault((address, get_server_name(address), database), [])
        connection = idle.pop() if idle else self.open(address, self.timeout, database)
        connection.close_if_stale()
        try:
            yield connection
        except Unreachable, trio.Cancelled:
            connection.close()
            raise
        else:
            idle.append(connection)

    def open(self, address: Address, timeout: float, database: int = 0) -> AsyncConnection:
        """Return a connection that the caller has to close."""
        return RenewingConnection(
            self._network,
            address,
            self._credentials,
            timeout,
            database,
            self._max_reply_bytes,
            name=self._name,
        )

    def open_anonymous(self, address: Address, timeout: float) -> AsyncConnection:
        """Like :meth:`open`, but never send the password to the server."""
        return AsyncConnection(self._network, address, Credentials(), timeout, name=self._name)

    def close(self) -> None:
        """Close all idle connections."""
        for idle in self._idle.values():
            for connection in idle:
                connection.close()
        self._idle.clear()

    async def call(self, address: Address, *words: Word) -> Reply:
        """Send one request to one node and return its reply. Raises ErrorReply, Unreachable."""
        (reply,) = await self.pipeline(address, [words])
        return finish_call(address, words, reply)

    async def send_repeatable(
        self, address: Address, requests: Sequence[Request], database: int = 0
    ) -> list[Reply]:
        """Like :meth:`pipeline`, but retry at once if the node closes the connection.

        The requests must be safe to repeat. A host that has restarted resets a pooled connection
        only when it is used, and the sentinels of a master outside a cluster close its connections
        at any moment.
        """
        key = (address, get_server_name(address), database)
        deadline = trio.current_time() + self.timeout
        for _ in range(MAX_DISCONNECTIONS):
            try:
                return await self.pipeline(address, requests, database)
            except Disconnected:
                if trio.current_time() >= deadline:
                    raise
            for connection in self._idle.pop(key, ()):
                connection.close()
        return await self.pipeline(address, requests, database)

    async def call_when_loaded(self, address: Address, *words: Word) -> Reply:
        """Like :meth:`call`, but retry while the node is loading its data.

        The request may be executed twice.
        """
        deadline = ProgressDeadline(PROGRESS_TIMEOUT_SECONDS, self)
        while True:
            try:
                (reply,) = await self.send_repeatable(address, [words])
                return finish_call(address, words, reply)
            except (ErrorReply, StillLoading) as error:
                is_loading = isinstance(error, StillLoading) or error.code == "LOADING"
                if not is_loading or await deadline.has_passed(address):
                    raise
            await trio.sleep(POLL_INTERVAL_SECONDS)

    async def survey_when_loaded(self) -> Topology:
        """Like :meth:`survey`, but retry while any node is loading its data."""
        deadline = ProgressDeadline(PROGRESS_TIMEOUT_SECONDS, self)
        while True:
            is_late = await deadline.has_passed()
            try:
                topology = await self.survey()
            except StillLoading:
                if is_late:
                    raise
            else:
                if is_late or not topology.loading:
                    return topology
            await trio.sleep(POLL_INTERVAL_SECONDS)

    async def pipeline(
        self, address: Address, requests: Iterable[Request], database: int = 0
    ) -> list[Reply]:
        """Send requests to one node and return the replies.

        Error replies are returned as values. Raises Unreachable.
        """
        async with self.connected(address, database) as connection:
            return await connection.pipeline(requests)

    async def broadcast(
        self, members: Iterable[Member], requests: Sequence[Request], database: int = 0
    ) -> dict[str, list[Reply] | Unreachable]:
        """Send the same requests to all ``members`` concurrently.

        Return each node's replies by node ID, or the Unreachable error in their place.
        """
        answers: dict[str, list[Reply] | Unreachable] = {}

        async def ask(member: Member) -> None:
            try:
                answers[member.id] = await self.pipeline(member.address, requests, database)
            except Unreachable as error:
                answers[member.id] = error

        async with trio.open_nursery() as nursery:
            for member in members:
                nursery.start_soon(ask, member)
        return answers

    async def fetch_link_states(self, topology: Topology) -> dict[str, str]:
        """Return the `master_link_status` of each reachable node by ID; "" for masters."""
        answers = await self.broadcast(topology.members.values(), [["INFO", "replication"]])
        return {
            node_id: parse_info(replies[0]).get("master_link_status", "")
            for node_id, replies in answers.items()
            if not isinstance(replies, Unreachable)
        }

    async def fetch_work(self, servers: Iterable[Address]) -> list[Work]:
        """Return the long-running work of ``servers``, or if there are none, of all known nodes.

        Servers that do not answer promptly are left out.
        """
        works: list[Work] = []

        async def ask(address: Address) -> None:
            with contextlib.suppress(ErrorReply, Unreachable):
                works.extend(list_work(str(address), parse_info(await self.call(address, "INFO"))))

        with trio.move_on_after(FAILED_NODE_TIMEOUT_SECONDS):
            async with trio.open_nursery() as nursery:
                for server in [*servers] or [*self._known, *self._loading] or [self.entry]:
                    # Drop the node ID, which a loading node may be unable to confirm.
                    nursery.start_soon(ask, Address(*server))
        return sorted(works)

    async def fetch_zones(self, members: Iterable[Member]) -> dict[str, str]:
        """Return the `availability-zone` of each reachable node that has one, by ID."""
        answers = await self.broadcast(members, [["INFO", "server"]])
        return {
            node_id: zone
            for node_id, replies in answers.items()
            if not isinstance(replies, Unreachable)
            and (zone := parse_info(replies[0]).get("availability_zone"))
        }

    async def inspect(self, address: Address, reply_timeout: float | None = None) -> Member:
        """Ask a node for its view of the cluster.

        ``reply_timeout`` (seconds) replaces the usual timeout. Raises Unreachable, or Refused if
        the server is not a cluster node.
        """
        requests: list[list[Word]] = [
            ["CLUSTER", "NODES"],
            ["CLUSTER", "INFO"],
            ["INFO", "keyspace"],
            ["INFO", "replication"],
        ]
        if reply_timeout is None:
            replies = await self.send_repeatable(address, requests)
        else:
            with contextlib.closing(self.open(address, reply_timeout)) as connection:
                replies = await connection.pipeline(requests)
        nodes, about, keyspace, replication = replies
        if isinstance(nodes, ErrorReply):
            if nodes.code == "LOADING":
                raise StillLoading(f"{address}: {nodes.text}")
            if nodes.code in ("BUSY", "NOAUTH", "NOPERM"):
                raise Unreachable(f"{address}: {nodes.text}")
            raise Refused(f"{address} is not a cluster node: {nodes.text}")
        try:
            view = parse_view(nodes)
        except NotClusterNodes as error:
            raise Refused(f"{address}: {error}") from None
        fields = parse_info(about) | parse_info(replication)
        return Member(
            NodeAddress(*address, view.own.id),
            view,
            keys=sum(count_keys(parse_info(keyspace)).values()),
            state=fields.get("cluster_state", "ok"),
            current_epoch=int(fields.get("cluster_current_epoch", 0)),
            failed_commands=int(fields.get("slave_failed_commands", 0)),
            is_link_down=fields.get("master_link_status") == "down",
            offset=int(fields.get("master_repl_offset", 0)),
            refuses_resync=fields.get("slave_refuses_resync") == "1",
            sync=read_sync_report(fields),
            catalog=fields.get("cluster_catalog_id", ""),
            standing=fields.get("cluster_catalog_standing", ""),
            catalog_slots=int(fields.get("cluster_catalog_slots", 0)),
        )

    async def survey(self) -> Topology:
        """Query every node that the entry node knows, and return the topology.

        Nodes that do not answer are listed in `Topology.absent`. Raises Unreachable if no node can
        serve as the entry, and Refused if the entry is not a cluster node.
        """
        entry = await self._inspect_entry()
        topology = Topology({entry.id: entry}, entry=entry.id)

        async def visit(line: NodeLine) -> None:
            try:
                if not line.is_usable:
                    raise Unreachable("its address is unknown")
                member = await self.inspect(
                    BoundAddress(*line.address, line.id),
                    FAILED_NODE_TIMEOUT_SECONDS if line.is_failing else None,
                )
                if member.id != line.id:
                    raise Unreachable(f"another node answers at {line.address}")
            except (Unreachable, Refused) as error:
                topology.absent[line.id] = line
                topology.reasons[line.id] = str(error)
                if isinstance(error, StillLoading):
                    topology.loading.add(line.id)
            else:
                topology.members[line.id] = member

        async with trio.open_nursery() as nursery:
            for node_id, line in entry.view.members().items():
                if node_id != entry.id:
                    nursery.start_soon(visit, line)
        self._known = [member.address for member in topology.members.values()]
        self._loading = [topology.absent[each].address for each in sorted(topology.loading)]
        self._ids = {*topology.members, *topology.absent}
        return topology

    async def _inspect_entry(self) -> Member:
        """Return the entry node's view.

        Fall back to another known node if the entry is unreachable or now belongs to another
        cluster.
        """
        try:
            entry = await self.inspect(self.entry)
            if self._ids and self._ids.isdisjoint(entry.view.members()):
                raise Unreachable(f"{self.entry}: a node of another cluster answers there")
            return entry
        except Unreachable as error:
            for address in self._known:
                with contextlib.suppress(Unreachable, Refused):
                    if address is not self.entry:
                        return await self.inspect(address)
            raise error from None

    async def wait_for(
        self, condition: Callable[[Topology], bool], what: str, limit: float = 30.0
    ) -> Topology:
        """Survey the cluster until the condition holds, and return the topology.

        ``what`` is the beginning of the error's text, which goes on to say what the nodes disagree
        about. Raises Failed after ``limit`` seconds without progress, and Unreachable if no node
        answers.
        """
        deadline = ProgressDeadline(limit, self)
        interval = MIN_POLL_INTERVAL_SECONDS
        while True:
            began = trio.current_time()
            topology = await self.survey()
            if condition(topology):
                return topology
            if await deadline.has_passed():
                reasons = [each.text for each in diagnose_views(topology)[:MAX_REASONS]]
                raise Failed(". ".join([f"{what} after {limit:g} s without progress", *reasons]))
            await pause_polling(began, interval)
            interval = min(2 * interval, POLL_INTERVAL_SECONDS)

    async def count_keys(
        self, members: Iterable[Member], slots: Iterable[int]
    ) -> dict[int, dict[str, int]]:
        """Count the keys of each of these slots on each of these nodes, in all databases.

        Return the counts above 0 by slot and node ID. Raises Failed, Unreachable.
        """
        wanted = sorted(slots)
        counts: dict[int, dict[str, int]] = {}
        if not wanted:
            return counts
        requests: list[list[Word]] = [["CLUSTER", "COUNTKEYSINSLOT", slot] for slot in wanted]
        for database, holders in (await self.find_databases(members)).items():
            for node_id, replies in (await self.broadcast(holders, requests, database)).items():
                if isinstance(replies, Unreachable):
                    raise replies
                for slot, count in zip(wanted, replies, strict=True):
                    if isinstance(count, ErrorReply):
                        raise Failed(f"CLUSTER COUNTKEYSINSLOT: {count.text}")
                    if count:
                        held = counts.setdefault(slot, {})
                        held[node_id] = held.get(node_id, 0) + count
        return counts

    async def count_own_keys(self, master: Member, slots: Collection[int]) -> dict[int, int]:
        """Count the keys of slots that this master owns, in all databases.

        Return the counts above 0 by slot. This uses CLUSTER SLOT-STATS if the node supports it, and
        otherwise one request per slot. Raises Failed, Unreachable.
        """
        wanted = set(slots)
        if not wanted:
            return {}
        firsts = sorted({slot - slot % STATS_BATCH_SLOTS for slot in wanted})
        replies = await self.pipeline(
            master.address,
            [
                ["CLUSTER", "SLOT-STATS", "SLOTSRANGE", first, first + STATS_BATCH_SLOTS - 1]
                for first in firsts
            ],
        )
        if any(isinstance(reply, ErrorReply) for reply in replies):
            counts = await self.count_keys([master], wanted)
            return {slot: sum(found.values()) for slot, found in counts.items()}
        return {
            slot: count
            for reply in replies
            for slot, stats in reply
            if slot in wanted and (count := stats[stats.index(KEY_COUNT) + 1])
        }

    async def count_foreign_keys(
        self, member: Member, slots: Collection[int], other: str
    ) -> dict[int, int]:
        """Count a node's keys in slots that it does not own. Return the nonzero counts by slot.

        Redis 8.4 and later hide such keys, except in importing slots. So if the node's total key
        count shows that some are hidden, the slots are briefly marked as importing from the node
        with the ID ``other``. Raises Failed, Unreachable.
        """
        counts = await self.count_keys([member], slots)
        foreign = {slot: found[member.id] for slot, found in counts.items()}
        if await self.find_dialect(member) is not REDIS:
            return foreign
        own = await self.count_keys([member], member.me.slot_set)
        if member.keys <= sum(found[member.id] for found in own.values()) + sum(foreign.values()):
            return foreign
        requests: list[list[Word]] = []
        for slot in slots:
            requests += [
                ["CLUSTER", "SETSLOT", slot, "IMPORTING", other],
                ["CLUSTER", "COUNTKEYSINSLOT", slot],
                ["CLUSTER", "SETSLOT", slot, "STABLE"],
            ]
        replies = await self.pipeline(member.address, requests)
        found = zip(slots, replies[1::3], strict=True)
        return {slot: count for slot, count in found if isinstance(count, int) and count}

    async def find_databases(self, members: Iterable[Member]) -> dict[int, list[Member]]:
        """Return the nodes that have keys in each database, by database number.

        Empty databases are omitted. Apart from Sentrio, only Valkey 9 and later support more than
        database 0 in cluster mode. Raises Failed, Unreachable.
        """
        known = {member.id: member for member in members}
        found: dict[int, list[Member]] = {}
        answers = await self.broadcast(known.values(), [["INFO", "keyspace"]])
        for node_id, replies in answers.items():
            if isinstance(replies, Unreachable):
                raise replies
            if isinstance(replies[0], ErrorReply):
                raise Failed(f"{known[node_id].address}: INFO: {replies[0].text}")
            for database in count_keys(parse_info(replies[0])):
                found.setdefault(database, []).append(known[node_id])
        return dict(sorted(found.items()))

    async def find_dialect(self, member: Member) -> Dialect | None:
        """Return the command set (:class:`Dialect`) that a node has for atomic slot migration.

        Raises Unreachable.
        """
        if member.id not in self._dialects:
            replies = await self.pipeline(member.address, [each.listing for each in DIALECTS])
            known = [
                dialect
                for dialect, reply in zip(DIALECTS, replies, strict=True)
                if not isinstance(reply, ErrorReply)
            ]
            if not known and any(classify(reply.text) == TRANSIENT for reply in replies):
                return None  # the node is busy, so do not cache the result
            self._dialects[member.id] = known[0] if known else None
        return self._dialects[member.id]

    async def list_jobs(self, member: Member) -> list[SlotJob]:
        """Return the atomic slot migrations that a node lists. Raises Unreachable."""
        dialect = await self.find_dialect(member)
        return dialect.parse(await self.call(member.address, *dialect.listing)) if dialect else []

    async def find_strays(self, topology: Topology) -> dict[int, dict[str, int]]:
        """Count the keys that masters have in slots they do not own, by slot and node ID.

        A master that has just lost slots may still be deleting their keys, so the count is repeated
        until it stops falling. Slots that are moving atomically, or have changed their owner since
        the survey, are left out, because a router may move slots at any time.
        """
        left = await self._count_strays(topology)
        while left:
            before = left
            await trio.sleep(POLL_INTERVAL_SECONDS)
            left = await self._count_strays(topology)
            if total_keys(left) >= total_keys(before):
                break
        if not left:
            return {}
        moving: set[int] = set()
        for master in topology.masters():
            moving.update(*(job.slots for job in await self.list_jobs(master) if job.is_active))
        then, now = topology.effective_owners(), (await self.survey()).effective_owners()
        return {
            slot: counts
            for slot, counts in left.items()
            if slot not in moving and then.get(slot) == now.get(slot)
        }

    async def _count_strays(self, topology: Topology) -> dict[int, dict[str, int]]:
        strays: dict[int, dict[str, int]] = {}
        owners = topology.effective_owners()
        for master in topology.masters():
            if not master.keys:
                continue
            foreign = [slot for slot in range(SLOTS) if owners.get(slot) != master.id]
            for slot, counts in (await self.count_keys([master], foreign)).items():
                strays.setdefault(slot, {}).update(counts)
        return strays


def total_keys(counts: Mapping[int, Mapping[str, int]]) -> int:
    """Return the sum of key counts that are grouped by slot and node ID."""
    return sum(sum(found.values()) for found in counts.values())


def is_stable(topology: Topology) -> bool:
    """Return whether all nodes agree on the owners of the slots, and no slot is migrating."""
    return topology.agreed() and not topology.open_slots()


def knows_all(view: View, ids: Iterable[str]) -> bool:
    """Return whether ``view`` lists all of these node IDs as cluster members."""
    known = view.members()
    return all(node_id in known for node_id in ids)
