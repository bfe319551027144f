"""What is compared: the programs, the two layouts, and the configuration that all share."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sentrio.cluster.operator.chaos.schedule import ClusterSize
from sentrio.testing import NODE, SENTINEL
from sentrio.testing.programs import Directives
from tests.support.deployments.servers import newest_command, valkey_command
from tests.tools.oracles import read_version

MONITORED: Final = "sentinels"
CLUSTER: Final = "cluster"
SIZES: Final = {MONITORED: ClusterSize(1, 2, 3), CLUSTER: ClusterSize(3, 1, 3)}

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
