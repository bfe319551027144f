"""A Redis Cluster with the shape of `sentrio up`, as a side of the comparison."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import psutil

from bench.cost.deployments import SHORT_WARM_UP_SECONDS, TIMEOUT_SECONDS, Deployment
from bench.cost.operation import Data
from bench.exchanges import Address
from bench.launched import run_plain
from sentrio.node.protocol.slots import key_slot
from sentrio.testing.ports import HOST
from tests.support.clients.wire import Client

MIN_MASTERS: Final = 3


class SlotMap:
    """The masters of a cluster and their slots, as the node at ``address`` reports them."""

    def __init__(self, address: Address) -> None:
        with Client(address) as client:
            ranges: Any = client("CLUSTER", "SLOTS")
        ports = sorted({master[1] for _, _, master, *_ in ranges})
        self.masters: list[Address] = [(HOST, port) for port in ports]
        self._owners = {
            slot: ports.index(master[1])
            for first, last, master, *_ in ranges
            for slot in range(first, last + 1)
        }

    def find_master(self, key: bytes) -> int:
        """Return the position in ``masters`` of the master of a key or channel."""
        return self._owners[key_slot(key)]


class RedisCluster(Deployment):
    """Nodes without a router. ``nodes`` has the port of each, by its process ID."""

    def __init__(self, nodes: Mapping[int, int]) -> None:
        port = next(iter(nodes.values()))
        self.slot_map = SlotMap((HOST, port))
        name = f"Redis Cluster of {len(self.slot_map.masters)}"
        super().__init__(name, port, list(nodes), nodes)

    def store(self, data: Iterable[Data], at_once: int = 50) -> None:
        """Send each request to the master of its first argument. Raises RuntimeError."""
        shares = defaultdict(list)
        for each in data:
            for request in each.generate():
                shares[self.slot_map.find_master(request[1])].append(request)
        for master, requests in shares.items():
            with Client(self.slot_map.masters[master], timeout=TIMEOUT_SECONDS) as client:
                client.send_all(requests, at_once)

    def limit_warm_up(self, seconds: float) -> float:
        """Return how long to warm up. No slots move, so that is short."""
        return min(seconds, SHORT_WARM_UP_SECONDS)

    def _list_processes(self) -> list[psutil.Process]:
        # Asking each node for its children would scan all processes once per node.
        found = psutil.process_iter(["ppid"])
        return [each for each in found if self._nodes.keys() & {each.pid, each.info["ppid"]}]


@contextmanager
def start_redis_cluster(command: list[str], shards: int) -> Iterator[RedisCluster]:
    """Run at least MIN_MASTERS masters with a replica each, all with append-only files."""
    with run_plain(command, shards, "--save", "") as cluster:
        cluster.wait_until_healthy()
        yield RedisCluster({each.pid: each.port for each in cluster.nodes})
