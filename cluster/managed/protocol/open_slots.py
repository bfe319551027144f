"""Decides how the source continues a key-by-key slot move, based on what the target reports.

The source only ever finishes a move. Cancelling is not safe: the resharding tool may still be
running, and would go on to move keys or to assign the slot while the source serves the slot as its
own.
"""

from __future__ import annotations

from enum import Enum, auto

from sentrio.cluster.protocol.state import ClusterNode, State
from sentrio.node.client.topology import View


class MoveStep(Enum):
    """The next step of a move. The steps and their order are the same as in a resharding tool."""

    IMPORT = auto()  # SETSLOT IMPORTING on the target
    SEND_KEYS = auto()  # MIGRATE
    ASSIGN = auto()  # SETSLOT NODE on the target; the catalog then informs all other nodes


class Obstacle(Exception):
    """A move cannot continue now. The exception's message says why."""


def find_target(state: State, slot: int) -> ClusterNode:
    """Return the current master of the shard that a slot is migrating to. Raises Obstacle."""
    named = state.migrating[slot]
    if named.is_master and not named.failed and named.has_address:
        return named
    masters = [node for node in state.masters() if node.shard == named.shard]
    target = max(masters, key=lambda node: node.config_epoch, default=None)
    if target is None or target is state.myself or target.failed or not target.has_address:
        raise Obstacle(f"The shard of the target {named.name} has no master")
    return target


def choose_step(myself: ClusterNode, slot: int, has_keys: bool, view: View) -> MoveStep | None:
    """Return the next step, or None if the target has taken the slot. Raises Obstacle.

    ``view`` is the target's view of the cluster. ``has_keys`` says whether the source still has
    keys in the slot.
    """
    target = view.own
    owner = view.owner(slot)
    if owner == target.id:
        return None
    if not target.is_master:
        raise Obstacle("The target has become a replica")
    if owner != myself.name:
        # A failover may have replaced this node without its knowledge.
        raise Obstacle("The target does not take this node for the slot's owner")
    if target.importing.get(slot) != myself.name:
        return MoveStep.IMPORT
    if has_keys:
        return MoveStep.SEND_KEYS
    # The target must know this node's config epoch, so that it claims the slot with a greater one.
    # Otherwise a Redis target would give the slot back and delete the moved keys. Also wait while
    # the two epochs are equal, because either master may be about to bump its epoch.
    epoch = myself.config_epoch
    if epoch and (view.lines[myself.name].epoch < epoch or target.epoch == epoch):
        raise Obstacle("The target has not learned this node's config epoch")
    return MoveStep.ASSIGN
