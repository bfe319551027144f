"""When a managed node changes its master by itself.

A node follows the newest master of its shard. Once the shard has lost all its slots, its nodes
follow the master that took the last one. A member of the in-sync set leaves only when the slot
table has no slots, since it may have the only copy of their keys.
"""

from __future__ import annotations

from functools import partial

from sentrio.cluster.managed.protocol.driver import Membership
from sentrio.cluster.managed.protocol.shard import OwnShard
from sentrio.cluster.protocol.core import MachineCore
from sentrio.cluster.protocol.slot_moves import SlotMoves
from sentrio.cluster.protocol.state import FAIL, PFAIL, ClusterNode, slot_bits


class ShardRoles:
    """Decides which master this node follows."""

    def __init__(self, machine: MachineCore, shard: OwnShard, moves: SlotMoves) -> None:
        self._machine = machine
        self._state = machine.state
        self._shard = shard
        self._driver = shard.driver
        self._moves = moves
        # This replica's master if it has no slots and is unreachable, and when that was noticed.
        self._lost_master: ClusterNode | None = None
        self._lost_at = 0
        self._is_confirming = False
        self._rival_epoch = -1  # a config epoch that this master has to exceed

    @property
    def is_bound(self) -> bool:
        """Whether the shard may need this node's data, so the node must not join another shard."""
        if self._driver.membership() in (Membership.NONE, Membership.OUTSIDE):
            return False
        if self._moves.driver.is_loading():
            return True
        table = self._shard.table
        return table is not None and table.has_slots and table.shard == self._driver.shard_id()

    @property
    def may_migrate(self) -> bool:
        """Whether replica migration may move this replica to an orphaned master."""
        return not self.is_bound or self._driver.is_redundant()

    def begin(self) -> None:
        """Note that the sentinels have made this node the master."""
        self._is_confirming = False
        self._rival_epoch = -1

    def review(self) -> None:
        """Change roles if needed. Called after each event."""
        membership = self._driver.membership()
        if membership is Membership.NONE:
            self._shard.next_master = None
        elif self._shard.is_serving:
            self._review_master()
        elif membership is not Membership.MASTER:
            self._review_follower()

    def _find_newest_sibling(self) -> ClusterNode | None:
        shards = (self._state.myself.shard, self._driver.shard_id() or None)
        others = [node for node in self._state.others() if node.shard in shards and node.is_master]
        return max(others, key=lambda node: node.config_epoch, default=None)

    def _review_master(self) -> None:
        machine = self._machine
        rival = self._find_newest_sibling()
        if rival is not None and rival.config_epoch >= machine.myself.config_epoch:
            # The shard has two masters, so one of them has been deposed. A deposed master cannot
            # commit, so if this node has been unable to commit for several seconds and the rival is
            # reachable, follow the rival.
            if self._driver.is_stalled() and not rival.flags & (PFAIL | FAIL):
                machine.replicate(rival, machine.now)
                return
            if rival.config_epoch > self._rival_epoch:
                self._rival_epoch = rival.config_epoch
                self._driver.poll_record()
            # A lease can outlast the successor's promotion, so `confirm` may still succeed. A new
            # config epoch would then draw the replicas away from the successor.
            if self._shard.is_successor(rival) and not rival.flags & (PFAIL | FAIL):
                return
        # Become a replica of the slots' new owner only after that owner has claimed them on the
        # bus. Otherwise the other nodes would see this master demoted, and mark the slots as
        # unassigned.
        owner = self._shard.next_master if self._check_next_master() else None
        is_announced = owner is not None and not slot_bits(owner.slots) & ~slot_bits(
            owner.claims or b""
        )
        must_leave = is_announced and not self.is_bound
        if not self._is_confirming and (
            must_leave or self._rival_epoch >= machine.myself.config_epoch
        ):
            self._is_confirming = True
            self._driver.confirm(partial(self._act_as_master, must_leave))

    def _act_as_master(self, must_leave: bool) -> None:
        machine = self._machine
        self._is_confirming = False
        if self._rival_epoch >= machine.myself.config_epoch:
            machine.take_epoch()
            machine.schedule_pong_broadcast()
        if must_leave and self._check_next_master() and not self.is_bound:
            self._join_next_master()

    def _review_follower(self) -> None:
        machine = self._machine
        myself = machine.myself
        head = myself.master or myself
        newest = self._find_newest_sibling()
        is_alive = newest is not None and not newest.flags & (PFAIL | FAIL)
        if newest is not None and is_alive and newest is not head:
            if newest.config_epoch > head.config_epoch or not head.is_master:
                machine.log("notice", f"The shard has a new master. Replicating {newest.name}")
                machine.replicate(newest, machine.now)
                return
        if head.master is not None and not self._shard.is_sibling(head.master):
            self._shard.next_master = head.master
        if self._check_next_master() and not self.is_bound:
            self._join_next_master()

    def _check_next_master(self) -> bool:
        """Return whether there is still a reason to follow the master of another shard."""
        myself = self._state.myself
        node = self._shard.next_master
        head = myself.master or myself
        is_known = node is not None and node.is_master and node.name in self._state.nodes
        if not is_known or node is head or head.slot_count:
            self._shard.next_master = None
        return self._shard.next_master is not None

    def _join_next_master(self) -> None:
        machine = self._machine
        master, self._shard.next_master = self._shard.next_master, None
        if master is not None and not (self._shard.is_serving and self._moves.any_in_progress):
            machine.log("notice", f"The shard has no slots left. Replicating {master.name}")
            machine.replicate(master, machine.now)

    def advance(self) -> None:
        """Request a promotion if the master is unreachable and has no slots. Called in each tick.

        The sentinels monitor only shards with slots, so they start no failover here. But a shard
        that is importing its first slot has data, and so needs a failover.
        """
        machine = self._machine
        master = machine.myself.master
        if (
            master is None
            or master.slot_count
            or not self._shard.is_active
            or not (master.is_master or self.is_bound)
            or (machine.driver.is_connected_to_master() and not master.flags & (PFAIL | FAIL))
        ):
            self._lost_master = None
        elif master is not self._lost_master:
            self._lost_master, self._lost_at = master, machine.now
        elif machine.now - self._lost_at > machine.settings.node_timeout:
            self._driver.request_promotion(False)
