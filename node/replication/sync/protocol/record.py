"""What the sentinels store about a shard."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

# Why a promotion may lose writes.
ACCEPTED: Final = "an operator has accepted their loss"
ALL_CRASHED: Final = "all members had restarted uncleanly"


def describe_loss(offset: int, epoch: int, cause: str) -> str:
    """Return a record's ``loss``. It includes the epoch, so that no two losses are equal."""
    return f"writes after offset {offset} may be lost in epoch {epoch}: {cause}"


@dataclass(frozen=True, slots=True)
class InSyncMember:
    """A member of an in-sync set: one run of a node.

    ``node`` identifies the node's files, and stays the same across restarts. ``run`` is new with
    each start. ``name`` is the node's address. Safety never depends on the name.
    """

    node: str
    run: str
    name: str = field(compare=False)


@dataclass(frozen=True, slots=True)
class Record:
    """A shard's master and in-sync set in one epoch.

    shard          the shard's name
    epoch          1 for the first record, and one more with each change
    master_epoch   the epoch in which the master was promoted
    members        the in-sync set, beginning with the master. Empty once synchronous replication
                   has been switched off. Any master may then start a new set.
    voters         the IDs of the sentinels of which a majority decides on the next record
    loss           describes the writes that a promotion may have lost; "" if there are none,
                   or if an operator has dismissed the report
    """

    shard: str
    epoch: int
    master_epoch: int
    members: tuple[InSyncMember, ...]
    voters: tuple[str, ...]
    loss: str = ""

    @property
    def master(self) -> InSyncMember | None:
        """The master, or None if the in-sync set is empty."""
        return self.members[0] if self.members else None

    @property
    def is_promotion(self) -> bool:
        """Whether this record promotes its master, rather than only updating an earlier record."""
        return self.epoch == self.master_epoch

    def has_new_loss(self, previous: Record | None) -> bool:
        """Return whether this record reports a loss that its predecessor does not."""
        return bool(self.loss) and (previous is None or self.loss != previous.loss)

    def validate(self) -> None:
        """Raise ValueError unless a node could have proposed this record."""
        if not 0 < self.master_epoch <= self.epoch:
            raise ValueError("a record's 'master_epoch' is not between 1 and its 'epoch'")
        nodes, runs = {each.node for each in self.members}, {each.run for each in self.members}
        if not len(nodes) == len(runs) == len(self.members):
            raise ValueError("a record lists a member twice")

    def find(self, runs: Collection[str]) -> InSyncMember | None:
        """Return the member of the in-sync set whose run ID is in ``runs``, or None."""
        for member in self.members:
            if member.run in runs:
                return member
        return None

    def find_node(self, node: str) -> InSyncMember | None:
        """Return the in-sync set's member with this node ID, or None. There is at most one."""
        return next((member for member in self.members if member.node == node), None)

    def describe(self) -> str:
        """Return the names of the in-sync set's members, separated by commas.

        >>> first = InSyncMember("n1", "r1", "10.0.0.1:6379")
        >>> second = InSyncMember("n2", "r2", "10.0.0.2:6379")
        >>> Record("cache", 2, 1, (first, second), ("s1", "s2", "s3")).describe()
        '10.0.0.1:6379,10.0.0.2:6379'
        """
        return ",".join(member.name for member in self.members)
