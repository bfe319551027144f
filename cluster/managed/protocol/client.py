"""Decides when a node polls the sentinels for the catalog, and when it proposes changes."""

from __future__ import annotations

import sys
from typing import Final

from sentrio.catalog.contents import Batch, Changes
from sentrio.catalog.definitions import Definitions
from sentrio.catalog.follower import CatalogFollower
from sentrio.catalog.messages import CatalogResponse
from sentrio.catalog.topology import ShardEntry
from sentrio.cluster.managed.protocol.driver import ShardDriver
from sentrio.cluster.managed.protocol.planner import CatalogPlanner
from sentrio.cluster.managed.protocol.timing import ANSWER_TIMEOUT_MS
from sentrio.cluster.managed.protocol.view import CatalogView
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.state import random_name
from sentrio.node.replication.sync.protocol.timing import DECISION_TIMEOUT_MS, FAST_POLL_MS

# The intervals for polling all sentinels. IDLE is the normal one. ALERT applies while a node of
# this node's shard seems to be down, and FAST while a command or a change of this shard's slots
# waits for the catalog, or while the catalog lists this node as failed.
IDLE_POLL_MS: Final = 10_000
ALERT_POLL_MS: Final = ANSWER_TIMEOUT_MS
# While a node of another shard seems to be down, the nodes space their polls so that the whole
# cluster polls about once per this interval.
CLUSTER_POLL_MS: Final = 250
# For this long after a change of the sentinels' catalog of nodes and slots, further changes are
# considered likely.
SETTLING_MS: Final = IDLE_POLL_MS // 2
URGENT_MS: Final = 2 * FAST_POLL_MS  # how long `expedite` speeds up polling


class CatalogClient:
    """One node's client of the catalog. ``follower`` is None while it knows of no catalog."""

    def __init__(
        self, machine: MachineCore, driver: ShardDriver, view: CatalogView, planner: CatalogPlanner
    ) -> None:
        self.view = view
        self.planner = planner
        self.definitions = Definitions()
        self.follower: CatalogFollower | None = None
        self.layout: dict[str, ShardEntry] | None = None  # of a pending CLUSTER BOOTSTRAP
        self._first_users: Changes = {}  # what a catalog gets if this node has no copy of it
        self.deadline = sys.maxsize  # when the next tick is needed
        self.users_epoch = 0  # an epoch that has the current users, or 0 if there are none
        self._machine = machine
        self._state = machine.state
        self._driver = driver
        self._planned: tuple[object, ...] = ()  # the inputs from which `_plan` last worked
        self._wanted: Batch | None = None  # the catalog changes that `_plan` last produced
        self._poll_interval = ALERT_POLL_MS
        self._urgent_until = 0
        self._layout_at = 0
        self._changed_at = 0  # when this node's copy of the catalog last changed

    @property
    def epoch(self) -> int:
        """The epoch of this node's copy of the catalog, or 0."""
        return self.view.epoch

    @property
    def has_quorum(self) -> bool:
        """Whether a majority of the sentinels has answered within ``DECISION_TIMEOUT_MS``."""
        since = self._machine.now - DECISION_TIMEOUT_MS
        return self.follower is not None and self.follower.has_quorum(since)

    @property
    def is_behind(self) -> bool:
        """Whether this node is fetching an epoch that has been announced."""
        return self.follower is not None and self.follower.is_behind(self._machine.now)

    @property
    def is_unannounced(self) -> bool:
        """Whether this node has yet to tell the other nodes of a change that it has proposed."""
        return self.follower is not None and self.follower.is_unannounced

    @property
    def is_open(self) -> bool:
        """Whether any sentinel allows reading and changing the catalog without a password."""
        return self.follower is not None and self.follower.is_open

    @property
    def is_idle(self) -> bool:
        """Whether the sentinels answer, and no change of the catalog is expected."""
        return self._poll_interval == IDLE_POLL_MS

    def expedite(self) -> None:
        """Poll the sentinels more often for a while, because a client is waiting."""
        self._urgent_until = self._machine.now + URGENT_MS

    # Creating, joining and leaving a cluster.

    def bootstrap(self, shards: dict[str, ShardEntry], users: Changes) -> None:
        """Have a new or lost catalog written, with these shards.

        It gets ``users`` if this node has no copy of it, and all sentinels have the cluster secret.
        ``layout`` becomes None once the catalog has a majority, or after ``DECISION_TIMEOUT_MS``.
        """
        self._state.catalog = self._state.catalog or random_name(self._machine.random)
        self._machine.save()
        self.layout, self._first_users = shards, users
        self._layout_at = self._machine.now

    def leave(self) -> None:
        """Forget the catalog, because this node leaves the cluster."""
        self.definitions.clear()
        self.users_epoch = 0
        self.follower = self.layout = None
        self.deadline = sys.maxsize
        self._state.catalog = ""
        self.view.clear()
        self.planner.removals.clear()

    def note_epoch(self, id: str, epoch: int) -> None:
        """Note that a sentinel or another node has reached ``epoch`` in the catalog ``id``."""
        if self.follower is not None and id == self.follower.id:
            self.follower.note_epoch(epoch, self._machine.now)

    def replan(self) -> None:
        """Recompute what to propose, because this node's role or addresses have changed."""
        self._planned = ()

    def note_meeting(self) -> None:
        """Note a CLUSTER MEET to or from this node, which lets a removed node rejoin."""
        self.planner.is_invited = True
        self._planned = ()

    # Communication with the sentinels.

    def receive(self, sentinel: str, response: CatalogResponse, now: int) -> None:
        """Process the response of the sentinel at this address."""
        machine = self._machine
        machine.now = now
        follower = self.follower
        if follower is None:
            return
        self._planned = ()
        epoch = follower.catalog.epoch
        changes = follower.receive(sentinel, response, now)
        if follower.catalog.epoch == epoch:
            return
        self._changed_at = now
        self.definitions.apply(changes)
        names = self.view.apply(changes, follower.catalog.epoch)
        for name in self.planner.removals.keys() & self.view.topology.removed.keys():
            del self.planner.removals[name]
        if epoch and machine.myself.name in names:
            self.planner.is_invited = False
        machine.recheck_state()
        self.advance()

    def advance(self) -> None:
        """Decide whether the sentinels answer, and how often to poll them."""
        if self.follower is None:
            return
        machine = self._machine
        myself = machine.myself
        topology = self.view.topology
        since = self.follower.unanswered_since
        is_answered = not since or machine.now - since < ANSWER_TIMEOUT_MS
        is_current = is_answered and self.epoch > 0
        if is_current != self.view.is_current:
            self.view.is_current = is_current
            machine.recheck_state()
        interval = IDLE_POLL_MS if is_current else ALERT_POLL_MS
        # The sentinels announce new epochs only to nodes that they already know and whose shard has
        # slots. Other nodes have to poll more often.
        is_new = machine.now - self._changed_at < SETTLING_MS
        if self.view.is_sparse and (is_new or not (myself.master or myself).slot_count):
            interval = min(interval, SETTLING_MS // 2)
        if myself.name in topology.failed:
            interval = FAST_POLL_MS if is_answered else ALERT_POLL_MS
        if self.users_epoch and self.follower.list_lagging(self.users_epoch):
            # A sentinel that returns accepts revoked logins until a node has polled it.
            interval = min(interval, max(ALERT_POLL_MS, len(topology.nodes) * CLUSTER_POLL_MS))
        for node in self._state.others():
            if (
                node.ping_sent
                and node.name in topology.nodes
                and not node.failed
                and (node.suspect or not (node.link and node.link.open))
            ):
                nodes = 0 if node.shard == myself.shard else len(topology.nodes)
                interval = min(interval, max(ALERT_POLL_MS, nodes * CLUSTER_POLL_MS))
        self._poll_interval = interval

    def review(self, is_urgent: bool) -> None:
        """Propose pending changes, and send the requests that are due. Called after each event.

        ``is_urgent`` means that this master's slots wait for the catalog.
        """
        machine = self._machine
        name = self._state.catalog
        if not name:
            return
        if self.follower is None:
            send = self._driver.send_to_sentinel
            self.follower = CatalogFollower(name, machine.myself.name, send, machine.random)
        follower = self.follower
        assert follower.id == name, "a node changes its cluster without a reset"
        follower.sentinels = self._driver.list_sentinels()
        is_urgent |= machine.now < self._urgent_until or self.layout is not None
        follower.contenders = len(self._state.nodes)
        follower.is_importing = bool(self._state.importing)
        wanted = self._plan(follower, is_urgent or bool(self.planner.removals))
        follower.advance(wanted, FAST_POLL_MS if is_urgent else self._poll_interval, machine.now)
        self.deadline = follower.deadline
        if follower.must_announce:
            follower.must_announce = False
            machine.schedule_pong_broadcast()

    def _plan(self, follower: CatalogFollower, is_urgent: bool) -> Batch | None:
        """Return the batch of catalog changes to propose, if there is one."""
        machine = self._machine
        planner = self.planner
        catalog = follower.catalog
        if self.layout is not None:
            is_overdue = machine.now - self._layout_at > DECISION_TIMEOUT_MS
            if not (follower.has_quorum(self._layout_at) or is_overdue):
                users = self._first_users if follower.has_secret and not catalog.epoch else {}
                return follower.draft_bootstrap(self.layout, len(self._state.nodes) == 1, users)
            self.layout = None
        if not catalog.epoch or (self.view.is_removed and not planner.is_invited):
            return None
        if follower.own_proposal is not None:
            return follower.own_proposal
        myself = machine.myself
        inputs = (myself.slots, myself.config_epoch, myself.master, myself.ip)
        if (*inputs, self.definitions.generation) != self._planned or is_urgent:
            self._planned = (*inputs, self.definitions.generation)
            follower.report = planner.report()
            draft = planner.plan(follower, follower.report)
            voters = planner.find_voters(follower)
            self._wanted = None
            changes = self.definitions.list_changes()
            if changes or draft.list_changes() or voters != catalog.voters:
                planner.add_reports(draft, follower)
                self._wanted = catalog.draft(draft.list_changes() | changes, voters)
        return self._wanted
