"""Clusters of processes that sentinels monitor, for tests."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from sentrio.node.protocol.slots import SLOTS
from sentrio.testing import scale_timeout
from tests.formations import LIMIT, OURS, REAL, Cluster, ClusterNode
from tests.replicas import wait_until
from tests.sentinels import Sentinel
from tests.servers import Server, sentinel_command
from tests.wire import Closed, Error, Reply

NAME: Final = "shop"
# Long enough for a busy machine, and for nodes that are not compiled.
DOWN_AFTER: Final = {REAL: round(scale_timeout(1000)), OURS: round(scale_timeout(2500))}
# The nodes do not fail over by themselves, but must soon reconnect to each other.
DIRECTIVES: Final = (
    *("--cluster-node-timeout", str(round(scale_timeout(1500)))),
    *("--cluster-replica-no-failover", "yes"),
)


def fields_of(reply: Reply) -> dict[str, Any]:
    """Convert a flat list of names and values to a dictionary, with all strings as str."""
    assert isinstance(reply, list), reply
    values = [plain(value) for value in reply]
    return dict(zip(values[::2], values[1::2], strict=True))


def plain(value: Reply) -> Any:
    """Convert a reply's strings to str, and its lists of names and values to dictionaries."""
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, list):
        items = [plain(item) for item in value]
        if len(items) % 2 == 0 and items and all(isinstance(item, str) for item in items[::2]):
            return dict(zip(items[::2], items[1::2], strict=True))
        return items
    return value


class Guarded:
    """A formed cluster and the sentinels that monitor it."""

    def __init__(self, cluster: Cluster, sentinels: Sequence[Sentinel]) -> None:
        self.cluster = cluster
        self.sentinels = list(sentinels)

    def ask(self, sentinel: Server, *words: str | int) -> Reply:
        """Send one request to a sentinel, assert that it succeeds, and return the reply."""
        with sentinel.connect() as client:
            reply = client(*words)
        assert not isinstance(reply, Error), (words, reply)
        return reply

    def describe(self, sentinel: Server) -> dict[str, Any]:
        """Return the reply to SENTINEL CLUSTER."""
        return fields_of(self.ask(sentinel, "SENTINEL", "CLUSTER", NAME))

    def shards(self, sentinel: Server) -> dict[str, Any]:
        """Return the shards that a sentinel reports, by name."""
        return {shard["name"]: shard for shard in self.describe(sentinel)["shards"]}

    def leaders(self, sentinel: Server) -> dict[str, int]:
        """Return the port of each shard's master, by the shard's name."""
        return {name: int(shard["master"]["port"]) for name, shard in self.shards(sentinel).items()}

    def wait(self, condition: Callable[[], object], what: str, limit: float = LIMIT) -> None:
        """Wait until the condition holds. On a timeout, add the logs to the error."""

        def holds() -> bool:
            with contextlib.suppress(OSError, Closed, KeyError, StopIteration):
                return bool(condition())
            return False

        try:
            wait_until(holds, what, limit)
        except TimeoutError as error:
            for sentinel in self.sentinels:
                error.add_note(f"--- {sentinel.name}: {sentinel.log[-5000:]}")
            for node in self.cluster.alive:
                error.add_note(f"--- {node.name}: {node.ask('CLUSTER', 'NODES')!r}")
            raise

    def is_whole(self) -> bool:
        """Return whether all slots are served, and all nodes and all sentinels agree."""
        cluster = self.cluster
        if not cluster.agree():
            return False
        masters = {node.port: node for node in cluster.alive if node.myself().slots}
        rows = [node.myself() for node in masters.values()]
        if sum(count_slots(row.slots) for row in rows) != SLOTS:
            return False
        for sentinel in self.sentinels:
            shards = self.shards(sentinel)
            if {int(shard["master"]["port"]) for shard in shards.values()} != masters.keys():
                return False
            for shard in shards.values():
                if "down" in shard["master"]["flags"]:
                    return False
                if int(shard["num-other-sentinels"]) != len(self.sentinels) - 1:
                    return False
        return len({tuple(sorted(self.leaders(s).items())) for s in self.sentinels}) == 1

    def await_whole(self) -> None:
        """Wait until :meth:`is_whole` is true."""
        self.wait(self.is_whole, "a whole cluster")

    def shard_of(self, node: ClusterNode) -> str:
        """Return the name of the shard whose master is this node."""
        return next(
            name for name, port in self.leaders(self.sentinels[0]).items() if port == node.port
        )

    def replica_of(self, node: ClusterNode) -> ClusterNode:
        """Return a running replica of this node."""
        me = node.id
        return next(other for other in self.cluster.alive if other.myself().master == me)


def count_slots(words: Sequence[str]) -> int:
    """Count the slots in a row of CLUSTER NODES."""
    total = 0
    for word in words:
        first, _, last = word.partition("-")
        total += int(last or first) - int(first) + 1
    return total


def guard(entry: ClusterNode, quorum: int, number: int) -> Sentinel:
    """Create a sentinel that monitors the cluster, without starting it."""
    statements = [
        f"monitor-cluster {NAME} 127.0.0.1 {entry.port} {quorum}",
        f"down-after-milliseconds {NAME} {DOWN_AFTER[entry.kind]}",
        f"failover-timeout {NAME} {round(scale_timeout(5000))}",
    ]
    return Sentinel(sentinel_command(), statements, name=f"sentinel-{number}")


@contextmanager
def guarded_cluster(
    kinds: Sequence[str],
    masters: int,
    replicas: dict[int, int],
    real: list[str] | None = None,
    sentinels: int = 3,
) -> Iterator[Guarded]:
    """Form a cluster, start its sentinels, and wait until all agree."""
    with Cluster(kinds, real, DIRECTIVES) as cluster, contextlib.ExitStack() as stack:
        cluster.form(masters, replicas)
        guards = [guard(cluster[0], sentinels // 2 + 1, n) for n in range(sentinels)]
        for sentinel in guards:
            stack.callback(sentinel.stop)
            sentinel.launch()
        for sentinel in guards:
            sentinel.await_ready()
        guarded = Guarded(cluster, guards)
        guarded.await_whole()
        yield guarded
