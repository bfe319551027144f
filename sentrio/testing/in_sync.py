"""Configures synchronous replication in a group, and checks that in-sync sets are complete."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from sentrio.node.client.codec import Reply, raise_if_error
from sentrio.node.client.info import parse_info
from sentrio.testing.errors import NotHealthy
from sentrio.testing.process import ServerProcess


class SyncInfo:
    """A node's synchronous replication status, parsed from its reply to INFO replication."""

    def __init__(self, node: ServerProcess, info: Reply) -> None:
        self.node = node
        self.fields = parse_info(raise_if_error(info))
        self.takes_part = "sync_epoch" in self.fields

    @property
    def is_eligible(self) -> bool:
        """Whether the node should be in the in-sync set.

        A node with an injected fault, such as a delay or a full disk, may leave the set.
        """
        return self.fields.get("sync_eligible") == "1" and not self.node.outages


def make_directives(
    sentinels: Sequence[ServerProcess], service: str, password: str
) -> Mapping[str, str]:
    """Return the directives that make a node store its in-sync set on these sentinels."""
    return {
        "sync-sentinels": " ".join(f"{sentinel.ip}:{sentinel.port}" for sentinel in sentinels),
        "sync-master-name": service,
        "sync-sentinel-pass": password,
        "sync-replication": "yes",
    }


def check_in_sync(
    master: SyncInfo, replicas: Sequence[SyncInfo], sentinels: Sequence[ServerProcess]
) -> list[ServerProcess]:
    """Check that a master is serving and its in-sync set is complete. Raises NotHealthy.

    Return the eligible replicas, all of which must be in the set. ``sentinels`` lists all sentinels
    of the group. If all Sentrio sentinels are available, all of them must store the set. If no
    majority of them is available, the set cannot change, so nothing is checked.
    """
    voters = [sentinel for sentinel in sentinels if sentinel.is_ours]
    available = sum(sentinel.is_available and not sentinel.outages for sentinel in voters)
    if not master.takes_part or master.node.outages or 2 * available <= len(voters):
        return []
    name, fields = master.node.name, master.fields
    if fields["sync_state"] not in ("serving", "read-only"):
        raise NotHealthy(f"{name} has the sync_state {fields['sync_state']}")
    if available == len(voters) and int(fields["sync_sentinels_ok"]) < available:
        raise NotHealthy(f"Only {fields['sync_sentinels_ok']} sentinels store the set of {name}")
    eligible = [replica for replica in replicas if replica.is_eligible]
    for replica in eligible:
        is_current = replica.fields["sync_epoch"] == fields["sync_epoch"]
        if not is_current or replica.fields["sync_member"] != "1":
            raise NotHealthy(f"{replica.node.name} is not in the in-sync set of {name}")
    return [replica.node for replica in eligible]
