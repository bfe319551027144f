"""What is compared: the programs, the layouts, their faults, and the shared configuration."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sentrio.cluster.operator.chaos.schedule import KILL, PARTITION, STOP, ClusterSize
from sentrio.testing import NODE, SENTINEL
from sentrio.testing.programs import Directives
from tests.partitions.shapes import BRIDGE, INBOUND, NO_PEERS, OUTBOUND, REJECT, SHAPES
from tests.support.deployments.servers import newest_command, valkey_command
from tests.tools.oracles import read_version

MONITORED: Final = "sentinels"
CLUSTER: Final = "cluster"
HOSTS: Final = "hosts"
"""The cluster that `sentrio deploy` installs. In the others, each server has its own host."""
SIZES: Final = {
    HOSTS: ClusterSize(3, 1, 3),
    MONITORED: ClusterSize(1, 2, 3),
    CLUSTER: ClusterSize(3, 1, 3),
}

POWER_CUT: Final = "power-cut"
LOST_HOST: Final = "lost-host"
BLACKOUT: Final = "blackout"
HOST_FAULTS: Final = {
    KILL: "A master is killed",
    LOST_HOST: "A host is lost, and returns with an empty disk",
    POWER_CUT: "One host loses power",
    BLACKOUT: "All hosts lose power",
    STOP: "A host is frozen",
    PARTITION: "A host and half of the clients are cut off",
    REJECT: "The same, by a firewall that resets connections",
    BRIDGE: "The same, but one other host reaches both sides",
    NO_PEERS: "A host reaches only the clients",
    INBOUND: "A host gets no packets from the other hosts",
    OUTBOUND: "A host's packets reach no other host",
}
SERVER_FAULTS: Final = (KILL, STOP, KILL, STOP, *SHAPES)
"""The faults of the other layouts. Kills and pauses are drawn twice as often."""

DOWN_AFTER_MS: Final = 2000
"""Both `down-after-milliseconds` and `cluster-node-timeout`."""
FAILOVER_TIMEOUT_MS: Final = 10_000
NODE_DIRECTIVES: Final[Directives] = {"appendonly": True, "appendfsync": "everysec", "save": ""}
CLUSTER_DIRECTIVES: Final[Directives] = {
    "cluster-node-timeout": DOWN_AFTER_MS,
    "cluster-allow-replica-migration": False,
}


@dataclass(frozen=True, slots=True)
class System:
    """The programs of a product. Ours replicates synchronously, and has sentinels in clusters."""

    name: str
    node: tuple[str, ...]
    sentinel: tuple[str, ...]

    @property
    def is_ours(self) -> bool:
        return self.node == NODE


OURS: Final = System("Sentrio", NODE, SENTINEL)


def find_systems() -> dict[str, System]:
    """Return those of `sentrio`, `redis` and `valkey` that this machine has."""
    found = {"sentrio": OURS}
    for name, command in (("redis", newest_command()), ("valkey", valkey_command())):
        if command:
            version = ".".join(map(str, read_version(command[0])))
            found[name] = System(f"{name.capitalize()} {version}", (*command,), (*command,))
    return found
