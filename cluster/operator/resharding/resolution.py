"""Ends the transactions that wait for a lost shard, in place of their coordinators.

**A lost shard counts as prepared,** since a client may have had its reply. So a transaction aborts
only if a survivor lacks it and none has committed it. No survivor forgets a commit while another is
prepared, so a run that follows an interrupted one finds the same outcome.

All outcomes must be durable before the lost slots get new owners. Those would answer that the
transaction is absent, and a survivor that was still prepared would then abort it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed
from sentrio.cluster.operator.model.lost_shards import check_still_lost
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.topology import Member, Topology
from sentrio.cluster.transactions.protocol.messages import (
    COMMIT,
    IS_ABSENT,
    IS_ELSEWHERE,
    IS_PREPARED,
    MORE,
    RELEASE,
    make_request,
)
from sentrio.node.client.codec import Reply, Word, finish_call
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import check_version
from sentrio.node.protocol.peer_version import GREETING


@dataclass(slots=True)
class InDoubtTransaction:
    """A prepared transaction of which a participant has no master."""

    txid: bytes
    slots: list[int]  # one of each participant
    prepared: dict[int, Member] = field(default_factory=dict)  # masters, by their slot in `slots`
    writes: list[str] = field(default_factory=list)  # the first few on each of those masters

    def __str__(self) -> str:
        names = ", ".join(master.name for master in self.prepared.values())
        writes = f", which includes {', '.join(map(repr, self.writes))}" if self.writes else ""
        return f"transaction {self.txid.decode()} on {names}{writes}"

    def as_json(self, outcome: str = "in doubt") -> dict[str, Any]:
        """Return the transaction for `--json`."""
        nodes = [master.id for master in self.prepared.values()]
        return {"id": self.txid.decode(), "outcome": outcome, "nodes": nodes, "writes": self.writes}


async def find_in_doubt(pool: NodePool, topology: Topology) -> list[InDoubtTransaction]:
    """Return the transactions that wait for slots without a master. Raises Failed.

    The end of any other transaction with such a slot is durable by then.
    """
    lost = topology.uncovered()
    if not lost or not topology.is_managed:
        return []
    found: dict[bytes, InDoubtTransaction] = {}
    for master in [each for each in topology.masters() if each.me.slots]:
        for txid, slots, writes in await _call(pool, master, "CLUSTER", "TRANSACTION_LIST"):
            if not lost.isdisjoint(slots):
                transaction = found.setdefault(txid, InDoubtTransaction(txid, slots))
                transaction.prepared[slots[0]] = master
                transaction.writes += [each.decode(errors="backslashreplace") for each in writes]
    return list(found.values())


async def resolve_in_doubt(
    pool: NodePool, topology: Topology, display: Display
) -> list[dict[str, Any]]:
    """End the transactions of :func:`find_in_doubt`, and return their outcomes for `--json`.

    Raises Failed, Refused, Unreachable.
    """
    resolved = []
    while transactions := await find_in_doubt(pool, topology):
        await check_still_lost(pool, topology)  # A shard that is back knows the outcome.
        for transaction in transactions:
            must_commit = await _must_commit(pool, topology, transaction)
            await _end(pool, transaction, COMMIT if must_commit else RELEASE)
            outcome = "committed" if must_commit else "aborted"
            display.say(f"{outcome.capitalize()} the {transaction}")
            resolved.append(transaction.as_json(outcome))
    return resolved


async def _must_commit(pool: NodePool, topology: Topology, transaction: InDoubtTransaction) -> bool:
    """Return False only if a survivor lacks the transaction, and none has committed it."""
    states = set()
    for master in topology.masters():
        for slot in sorted(master.me.slot_set.intersection(transaction.slots)):
            question = ("CLUSTER", "TRANSACTION_STATUS", slot, transaction.txid)
            (state,) = await _call(pool, master, *question)
            if state.decode() == IS_ELSEWHERE:
                raise Failed(f"{master.name} cannot answer for slot {slot}. See `sentrio status`.")
            states.add(state.decode())
    return states - {IS_PREPARED} != {IS_ABSENT}


async def _end(pool: NodePool, transaction: InDoubtTransaction, ending: bytes) -> None:
    for slot, master in transaction.prepared.items():
        request = make_request(transaction.txid, MORE, {}, ending, [slot], is_logged=True)
        status, *_ = await _call(pool, master, *request)
        # A shard that has just aborted the transaction by itself no longer knows it.
        if status != b"DONE" and (ending, status) != (RELEASE, b"LOST"):
            raise Failed(
                f"{master.name} has answered {status.decode()} to the {ending.decode()} of the "
                f"{transaction}. Run this command again, and then check its keys."
            )


async def _call(pool: NodePool, master: Member, *words: Word) -> Reply:
    try:
        # These requests are part of the nodes' own protocol.
        answer, reply = await pool.pipeline(master.address, [GREETING, words])
        check_version(master.address, answer)
        return finish_call(master.address, words, reply)
    except (ErrorReply, Unreachable) as error:
        raise Failed(
            f"The transactions of {master.name} cannot be resolved ({error}). No slot was "
            "assigned. Run this command again once that is repaired."
        ) from None
