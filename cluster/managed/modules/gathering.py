"""Calls a shard function on the masters until the results cover each key exactly once.

The coordinator tells each node which slots to answer for, and the node reports which of them it has
covered. The remaining slots are requested again from whichever node has them by then. No result is
discarded, so a query finishes even if slots move all the time.

If a slot is migrating key by key, its source answers first, and lists the keys that it still has.
All other keys are at the target by then. The target then answers for the slot, leaving out the
listed keys.
"""

from __future__ import annotations

from sentrio.cluster.managed.modules.agreement import Agreement
from sentrio.cluster.managed.modules.links import Links
from sentrio.cluster.managed.modules.messages import (
    CALL,
    OUTDATED,
    READING,
    WRITING,
    ShardAnswer,
    ShardRequest,
    parse_answer,
)
from sentrio.cluster.managed.modules.retries import Retries, ShardUnavailable
from sentrio.cluster.protocol.state import ClusterNode, State, slot_bits
from sentrio.node.module_api.metadata import INITIAL
from sentrio.node.protocol.resp import ReplyError
from sentrio.node.protocol.slots import ALL_SLOTS, iterate_slots


class Gathering:
    """One call of `Context.gather`, which runs a module's function on all shards.

    It runs on the node that received the client's command.
    """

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
        # (sort key, result) pairs. The sort key is the bit of the lowest slot that the result
        # covers.
        self._results: list[tuple[int, bytes]] = []
        # The shards whose result does not depend on the requested slots (`ShardAnswer.is_whole`).
        # They are not called again.
        self._whole: set[str] = set()
        # For each migrating slot, the target that the source named in the last round.
        self._targets: dict[int, str] = {}
        # For each migrating slot, the keys that its sources have already answered for.
        self._answered: dict[int, list[bytes]] = {}

    async def run(self, retries: Retries) -> list[bytes]:
        """Return the results, in the order of their slots. Raises ReplyError."""
        while self._pending:
            try:
                await self._run_round()
            except ShardUnavailable as failure:
                await retries.wait(failure)
        return [result for _, result in sorted(self._results)]

    async def _run_round(self) -> None:
        """Call the masters of all pending slots. Raises ShardUnavailable if any slots remain."""
        replies, failures = await self._links.call_all(self._make_requests())
        for node, reply in replies.items():
            self._take(node, parse_answer(reply))
        if outdated := [node for node, reason in failures.items() if reason.endswith(OUTDATED)]:
            await self._update(outdated)
        for reason in failures.values():
            raise ShardUnavailable(reason)
        if self._pending:
            raise ShardUnavailable(f"slot {next(iterate_slots(self._pending))} is not served")

    async def _update(self, outdated: list[ClusterNode]) -> None:
        """Bring the metadata of the ``outdated`` nodes up to date.

        If a master refuses the update, the request stops requiring that version of the metadata.
        Otherwise every read would fail for as long as that master refuses writes.
        """
        try:
            newest = await self._agreement.reconcile([*self._agreement.list_masters(), *outdated])
        except ReplyError:  # a master refuses writes
            newest = INITIAL
        # If no master has the required revision of the metadata, that revision was never committed.
        # Require only the newest one that exists.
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
