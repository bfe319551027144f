"""A cluster node in the test's own process, and keys that it serves or redirects."""

from __future__ import annotations

from pathlib import Path

from sentrio.cluster.member.component import ClusterMode
from sentrio.cluster.protocol.state import MASTER, ClusterNode
from sentrio.node.engine.component import find_component
from sentrio.node.protocol.slots import key_slot
from tests.support.clients.wire import Error
from tests.support.engine.inprocess import LocalServer

OTHER = "b" * 40
AGAIN = Error(b"TRYAGAIN Multiple keys request during rehashing of slot")


class LocalNode(LocalServer):
    """A master that owns the slots below 8192, and knows another one that owns the others."""

    def __init__(self, folder: Path, *directives: str) -> None:
        path = str(folder / "nodes.conf")
        super().__init__("--cluster-enabled", "yes", "--cluster-config-file", path, *directives)
        self.cluster = find_component(self.engine.components, ClusterMode)
        state = self.state = self.cluster.state
        other = self.other = ClusterNode(OTHER, MASTER, self.cluster.now())
        other.ip, other.port, other.bus_port, other.hostname = (
            "10.0.0.2",
            7002,
            17002,
            "two.example",
        )
        state.add(other)
        for slot in range(16384):
            state.assign(slot, state.myself if slot < 8192 else other)
        state.up = True

    def close(self) -> None:
        self.cluster.file.close()
        super().close()


def key(low: bool, tag: int = 0) -> str:
    """Return a key in a slot below 8192, or in one above."""
    names = (f"key{i}" for i in range(1000))
    return [name for name in names if (key_slot(name.encode()) < 8192) == low][tag]


MINE, MINE_TOO, THEIRS = key(True), key(True, 1), key(False)


def moved(name: str, host: str = "10.0.0.2") -> Error:
    return Error(b"MOVED %d %b:7002" % (key_slot(name.encode()), host.encode()))
