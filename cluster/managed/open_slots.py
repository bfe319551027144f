"""Finishes the key-by-key slot migrations that transactions are waiting for.

While a slot's keys are on two nodes, the slot cannot be locked, and a router's request for several
of its keys may not be served. The tool that began the migration may have died. So once such a
request has waited for `cluster-open-slot-timeout`, the source takes the remaining steps itself
(:mod:`sentrio.cluster.managed.protocol.open_slots`). Each step is idempotent, so it does no harm if
the tool is merely slow and repeats it, and a replica that replaces either node can start over.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.managed.protocol.open_slots import MoveStep, Obstacle, choose_step, find_target
from sentrio.cluster.member.slot_moves.dialer import MigrationDialer, Rejected
from sentrio.cluster.member.slot_moves.other_databases import make_migrate
from sentrio.cluster.transactions.protocol.locks import SLOT_MASK, WHOLE_SHARD, Locks
from sentrio.node.client.codec import Word, encode_requests
from sentrio.node.client.errors import ErrorReply
from sentrio.node.client.topology import NotClusterNodes, parse_view
from sentrio.node.engine.component import SLOW_TICK_SECONDS
from sentrio.node.protocol.resp import Error, Reply, encode_error
from sentrio.node.replication.sync.confirmation import await_commit
from sentrio.node.server.tasks import TaskComponent
from sentrio.node.server.waiting import wait_for_script

if TYPE_CHECKING:
    from sentrio.cluster.managed.context import ManagedContext
    from sentrio.cluster.protocol.state import ClusterNode
    from sentrio.node.key_transfer.component import KeyTransfers
    from sentrio.node.keyspace.database import Database
    from sentrio.node.server.server import Server

RETRY_SECONDS: Final = 0.5


class OpenSlots(TaskComponent):
    """Tracks the migrating slots that transactions wait for, and finishes their migrations."""

    def __init__(
        self, server: Server, cluster: ManagedContext, key_transfers: KeyTransfers
    ) -> None:
        super().__init__(server.engine)
        self._server = server
        self._cluster = cluster
        self._key_transfers = key_transfers
        self._dialer = MigrationDialer(server, cluster.state)
        self._wanted_at_ns: dict[int, int] = {}  # when a transaction first asked for each slot
        self._busy_shards: set[str] = set()  # the target shards for which a task is running
        self._warnings: dict[int, str] = {}  # the last warning logged for each slot
        cluster.redirector.on_split.append(self._note_wanted)

    def note_request(self, locks: Locks) -> bytes:
        """Note the migrating slots that keep a transaction from taking these locks.

        Return the encoded error for the transaction's client in case the wait lasts too long, or
        b"" if no such slot is involved.
        """
        migrating = self._cluster.state.migrating
        slots = [lock & SLOT_MASK for lock in locks if lock & SLOT_MASK in migrating]
        if WHOLE_SHARD in locks:
            slots += [slot for slot, target in migrating.items() if not target.slot_count]
        for slot in slots:
            self._note_wanted(slot)
        return self._explain(slots[0]) if slots else b""

    def _explain(self, slot: int) -> bytes:
        target = self._cluster.state.migrating[slot]
        reason = self._warnings.get(slot, "The migration has not ended within router-timeout")
        text = (
            f"CLUSTERDOWN Slot {slot} is open for a migration to node {target.name}, which may "
            f"have some of its keys, so the request was not executed. {reason}. Start that node if "
            "it is down, and run `sentrio cluster fix`."
        )
        return encode_error(text.encode())

    def _note_wanted(self, slot: int) -> None:
        if slot in self._cluster.state.migrating and slot not in self._wanted_at_ns:
            self._wanted_at_ns[slot] = self.engine.ended_ns
            self._server.end_idling()

    def tick(self, now_ns: int) -> None:
        if not self._wanted_at_ns:
            return
        migrating = self._cluster.state.migrating
        timeout_ns = self.engine.config.integer("cluster-open-slot-timeout") * 1_000_000
        due: dict[str, list[int]] = {}
        for slot, wanted_at_ns in list(self._wanted_at_ns.items()):
            if slot not in migrating or not timeout_ns:
                del self._wanted_at_ns[slot]
                self._warnings.pop(slot, None)
            elif now_ns - wanted_at_ns >= timeout_ns:
                due.setdefault(migrating[slot].shard, []).append(slot)
        for shard in sorted(due.keys() - self._busy_shards):
            if self.spawn(self._finish_all, shard, due[shard]):
                self._busy_shards.add(shard)

    def idle_time(self) -> float:
        return 0.0 if self._wanted_at_ns else SLOW_TICK_SECONDS

    async def _finish_all(self, shard: str, slots: list[int]) -> None:
        for slot in slots:
            try:
                await self._finish(slot)
            except (Obstacle, Rejected, NotClusterNodes) as error:
                self._warn(slot, str(error).rstrip("."))
        await trio.sleep(RETRY_SECONDS)
        self._busy_shards.remove(shard)

    def _warn(self, slot: int, reason: str) -> None:
        if slot in self._cluster.state.migrating and self._warnings.get(slot) != reason:
            self._warnings[slot] = reason
            self._server.log.warning(
                f"Transactions wait for slot {slot}, whose migration cannot be finished yet. "
                f"{reason}. If this lasts, run `sentrio cluster fix`."
            )

    async def _finish(self, slot: int) -> None:
        """Carry out the rest of a slot's key-by-key migration, until the target owns the slot.

        Raises Obstacle, Rejected and NotClusterNodes.
        """
        cluster = self._cluster
        while True:
            await wait_for_script(self.engine)
            target = self._follow_target(slot)
            view = parse_view(await self._call(target, "NODES"))
            await self._check_move(slot, target)
            step = choose_step(cluster.state.myself, slot, cluster.contents.count([slot]) > 0, view)
            if step is None:
                return
            if step is MoveStep.IMPORT:
                await self._call(target, "SETSLOT", slot, "IMPORTING", cluster.state.myself.name)
            elif step is MoveStep.SEND_KEYS:
                await self._send_keys(slot, target)
            else:
                await self._assign(slot, target)
                return

    def _follow_target(self, slot: int) -> ClusterNode:
        """Point the slot's migration at the current master of the target shard, and return it."""
        cluster = self._cluster
        self._check_source(slot)
        target = find_target(cluster.state, slot)
        if target is not cluster.state.migrating[slot]:
            cluster.state.migrating[slot] = target
            cluster.machine.save()
            cluster.settle()
        return target

    def _check_source(self, slot: int) -> None:
        machine = self._cluster.machine
        state = machine.state
        if slot not in state.migrating or state.owners[slot] is not state.myself:
            raise Obstacle("The slot is no longer migrating")
        if machine.health.may_lack_data:
            raise Obstacle("This node has restarted, and its replicas may have more keys")
        if not state.up or machine.shard.is_frozen or not self.engine.keyspace.expiring:
            raise Obstacle("This node may not change its data now")

    async def _check_move(self, slot: int, target: ClusterNode) -> None:
        """Raise Obstacle if the migration or this node's state changed while the task waited."""
        await wait_for_script(self.engine)
        self._check_source(slot)
        if self._cluster.state.migrating[slot] is not target:
            raise Obstacle("The slot has another target now")

    async def _call(self, target: ClusterNode, *words: Word) -> object:
        reply = await self._dialer.call(target, encode_requests([("CLUSTER", *words)]), "target")
        if isinstance(reply, ErrorReply):
            raise Obstacle(
                f"The target has refused CLUSTER {words[0]!s} from masteruser: {reply.text}"
            )
        return reply

    async def _send_keys(self, slot: int, target: ClusterNode) -> None:
        """Send the slot's keys in all databases. Raises Obstacle unless their number drops."""
        count = self._cluster.contents.count([slot])
        for db, keys in self._cluster.contents.batches([slot]):
            # Skip keys that another MIGRATE is already sending, such as that of a resharding tool
            # or the retry of an interrupted one.
            await self._migrate(
                db, [key for key in keys if not self._key_transfers.is_key_migrating(key)], target
            )
            await self._check_move(slot, target)
        if self._cluster.contents.count([slot]) >= count:
            raise Obstacle("Another MIGRATE of its keys has not ended")

    async def _migrate(self, db: Database, keys: list[bytes], target: ClusterNode) -> None:
        config = self.engine.config
        words = make_migrate(config, target, db.index, config.integer("cluster-node-timeout"))
        replies: list[Reply] = []
        ended = trio.Event()

        def note_end(reply: Reply) -> None:
            replies.append(reply)
            ended.set()

        self.engine.refresh()
        # Use REPLACE: clients see this node's value as long as it has the key, so any copy at the
        # target is stale.
        has_begun = self._key_transfers.move(db, [*words, b"REPLACE", b"KEYS", *keys], note_end)
        self.engine.propagation.settle_background()  # log the deletion of any expired keys
        if has_begun:
            await ended.wait()
            if type(reply := replies[0]) is Error:
                raise Obstacle("MIGRATE has failed: " + reply.text.decode(errors="replace"))

    async def _assign(self, slot: int, target: ClusterNode) -> None:
        cluster = self._cluster
        # Wait until the keys' deletions are committed, so that no replica that could be promoted
        # still has them. A master that has been replaced cannot commit, and so stops here.
        if not cluster.machine.shard.is_serving or not await await_commit(cluster.sync):
            raise Obstacle("This node is no longer the master of its shard")
        await self._check_move(slot, target)
        if cluster.contents.count([slot]):
            # This happens if an operator has ended the migration and started it again.
            raise Obstacle("The slot has got new keys")
        cluster.redirector.finished_slots.add(slot)
        await self._call(target, "SETSLOT", slot, "NODE", target.name)
        self._server.log.notice(
            f"Finished the migration of slot {slot} to {target.name}, because transactions were "
            "waiting for it"
        )
