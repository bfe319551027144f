"""The interface through which CLUSTER subcommands change either kind of cluster."""

from __future__ import annotations

from typing import Protocol

from sentrio.cluster.protocol.state import ClusterNode
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import NO_REPLY, Reply


class Authority(Protocol):
    """Carries out an operator's changes: on this node alone, or through the catalog.

    Sets of slots are bit masks. A method that returns a reply may block or postpone the client. It
    returns None if it has only changed this node's state, which the caller then saves. All methods
    may raise ReplyError.
    """

    def check_master(self) -> None:
        """Raise ReplyError if this node is a master that must not change its slots."""

    def check_meeting(self, session: Session) -> None:
        """Raise ReplyError if a client's CLUSTER MEET cannot serve its purpose."""

    def prepare(self, session: Session, *, gains_slots: bool = False) -> bool:
        """Return whether a change may begin. If not, the caller postpones the command."""

    def confirm_change(self, session: Session) -> None:
        """Hold the reply until a change of the open slots is as safe as a write."""

    def confirm_keys(self, session: Session, slot: int) -> None:
        """Hold a reply about a slot's keys until it is as reliable as a read."""

    def find_endangered_slots(self, slots: int, *, is_forced: bool) -> int:
        """Return those of these slots that cannot be taken from their shard without losing keys.

        ``is_forced`` is set for ADDSLOTS, with which tools cover the slots of a master that they
        cannot reach.
        """

    def may_be_last_copy(self, node: ClusterNode) -> bool:
        """Return whether forgetting a node would lose track of its shard's keys."""

    def find_busy_slots(self) -> int:
        """Return the slots that ADDSLOTS must refuse."""

    def add_slots(self, session: Session, argv: list[bytes], slots: int) -> Reply:
        """Assign unassigned slots to this node."""

    def delete_slots(self, session: Session, argv: list[bytes], slots: int) -> Reply:
        """Unassign slots."""

    def set_slot(self, session: Session, argv: list[bytes], slot: int, owner: ClusterNode) -> Reply:
        """Assign a slot to a master. The caller has checked that no keys are lost."""

    def forget(self, session: Session, argv: list[bytes], node: ClusterNode) -> Reply:
        """Remove another node from the cluster."""


def postpone(ctx: Session, argv: list[bytes]) -> Reply:
    """Postpone the running command, so that it runs again when postponed requests resume."""
    assert ctx.running is not None
    ctx.engine.blocking.postpone(ctx, ctx.running, argv)
    return NO_REPLY
