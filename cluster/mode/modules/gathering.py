"""Calls a shard function until the results cover each key exactly once.

The coordinator names the slots that a node is to answer for, and the node says for which it has.
The others are asked for again, wherever they are by then. No result is discarded, so a query also
ends while slots move all the time.

A slot that moves key by key is answered by its source first, which lists the keys that it has.
All others are at the target by then, which answers without the listed ones.
"""

from __future__ import annotations

from sentrio.cluster.machine.state import ClusterNode, State, slot_bits
from sentrio.cluster.mode.modules.agreement import Agreement
from sentrio.cluster.mode.modules.links import Links
from sentrio.cluster.mode.modules.messages import (
    CALL,
    OUTDATED,
    READING,
    WRITING,
    ShardAnswer,
    ShardRequest,
    parse_answer,
)
from sentrio.cluster.mode.modules.retries import Retries, Unavailable
from sentrio.node.module_api.metadata import INITIAL
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.protocol.slots import ALL_SLOTS, iterate_slots


class Gathering:
    """One call of `Context.gather`, at the node that has got the command."""

    def __init__(
        self,
        state: State,
        links: Links,
        agreement: Agreement,
        request: ShardRequest,
        is_write: bool,
    ) -> None:
        self._state = state
        self._links = links
        self._agreement = agreement
        self._request = request
        self._command = (*(WRITING if is_write else READING), CALL)
        self._pending = ALL_SLOTS
        self._results: list[tuple[int, bytes]] = []  # each after its lowest slot, as a bit
        self._whole: set[str] = set()  # the shards whose one result stands for any slots
        self._targets: dict[int, str] = {}  # by slot: the node that the last round has referred to
        self._answered: dict[int, list[bytes]] = {}  # by slot: the keys that its sources had

    async def run(self, retries: Retries) -> list[bytes]:
        """Return the results, in the order of their slots. Raises ReplyError."""
        while self._pending:
            try:
                await self._run_round()
            except Unavailable as failure:
                await retries.wait(failure)
        return [result for _, result in sorted(self._results)]

    async def _run_round(self) -> None:
        """Ask for all pending slots. Raises Unavailable if any are left."""
        outcomes = await self._links.call_all(self._make_requests())
        failures: dict[ClusterNode, Unavailable] = {}
        for node, outcome in outcomes.items():
            if isinstance(outcome, Unavailable):
                failures[node] = outcome
            else:
                self._take(node, parse_answer(outcome))
        if outdated := [node for node, each in failures.items() if str(each).endswith(OUTDATED)]:
            await self._update(outdated)
        for failure in failures.values():
            raise failure
        if self._pending:
            raise Unavailable(f"slot {next(iterate_slots(self._pending))} is not served")

    async def _update(self, outdated: list[ClusterNode]) -> None:
        """Give nodes the metadata. An update that cannot be completed must not stop all reads."""
        try:
            newest = await self._agreement.reconcile([*self._agreement.list_masters(), *outdated])
        except ReplyError:  # a master refuses writes
            newest = INITIAL
        # A revision that no master has was never committed.
        self._request = self._request._replace(version=min(self._request.version, newest.version))

    def _make_requests(self) -> dict[ClusterNode, list[bytes]]:
        asking: dict[ClusterNode, int] = {}
        for slot, name in self._targets.items():
            if (target := self._state.find(name)) is not None:
                asking[target] = asking.get(target, 0) | 1 << slot
        self._targets = {}  # if a target does not answer, the owner is asked again
        at_owners = self._pending & ~sum(asking.values())
        requests = {}
        for node in self._state.masters():
            slots = slot_bits(node.slots) & at_owners | asking.get(node, 0)
            if node.shard in self._whole:
                self._pending &= ~slots
            elif slots:
                requests[node] = self._make_request(slots, asking.get(node, 0))
        return requests

    def _make_request(self, slots: int, asking: int) -> list[bytes]:
        lists = [keys for slot, keys in self._answered.items() if slots >> slot & 1]
        answered = tuple(key for keys in lists for key in keys)
        request = self._request._replace(slots=slots, asking=asking, answered=answered)
        return [*self._command, request.encode()]

    def _take(self, node: ClusterNode, answer: ShardAnswer) -> None:
        if not answer.slots:
            return
        self._results.append((answer.slots & -answer.slots, answer.result))
        self._pending &= ~answer.slots
        if answer.is_whole:
            self._whole.add(node.shard)
        for slot, target, keys in answer.referrals:
            self._pending |= 1 << slot
            self._targets[slot] = target
            self._answered.setdefault(slot, []).extend(keys)
