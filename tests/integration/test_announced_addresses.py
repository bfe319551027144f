"""Our nodes and Valkey's tell clients the same addresses. Redis's are not disturbed by them."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from typing import Final

import pytest

from sentrio.node.client.topology import parse_view
from sentrio.testing import ClusterNode, ServerProcess
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.support.clients.wire import Client, ask, call, render
from tests.support.deployments.clusters import OURS, REAL, make_cluster

ADDRESSES: Final = {
    "cluster-announce-client-ipv4": "192.0.2.1",
    "cluster-announce-client-ipv6": "2001:db8::1",
    "cluster-announce-client-port": "9001",
    "cluster-announce-client-tls-port": "9002",
    "cluster-announce-hostname": "node.example",
}
NETWORKS: Final = {"cluster-announce-for": "192.0.2.0/24 203.0.113.1 9003"}


def configure(node: ClusterNode, settings: dict[str, str]) -> None:
    for name, value in settings.items():
        call(node, "CONFIG", "SET", name, value)


def told(node: ClusterNode) -> list[str]:
    """Return the addresses in a node's replies."""
    rows = parse_view(call(node, "CLUSTER", "NODES")).lines.values()
    replies = [render(ask(node, "GET", key)) for key in ("a", "b", "c", "d")]
    shards = render(call(node, "CLUSTER", "SHARDS"))
    members = [part.partition("'role'")[0] for part in shards.split("['id'")[1:]]
    return [
        render(call(node, "CLUSTER", "SLOTS")),
        *sorted(members),
        *sorted(
            f"{row.id} {row.address}@{row.bus_port} {row.hostname} {row.fields}" for row in rows
        ),
        next(reply for reply in replies if "MOVED" in reply).split()[2].rpartition(":")[0],
    ]


def test_valkey_and_sentrio_answer_alike() -> None:
    with make_cluster([OURS, REAL], require_valkey()) as cluster:
        cluster.form(2)
        ours, valkey = cluster.nodes
        configure(ours, {**ADDRESSES, **NETWORKS})
        configure(valkey, ADDRESSES)
        for endpoint in ("ip", "hostname", "unknown-endpoint"):
            for node in cluster.nodes:
                configure(node, {"cluster-preferred-endpoint-type": endpoint})
            cluster.wait_until(
                lambda: (
                    " ".join(told(ours)).count("192.0.2.1:9001@") == 2
                    and told(ours) == told(valkey)
                ),
                f"the same answers for {endpoint}",
            )
        for node in cluster.nodes:
            configure(node, {name: "0" if "port" in name else "" for name in ADDRESSES})
        cluster.wait_until(
            lambda: "192.0.2.1" not in " ".join(told(ours)) and told(ours) == told(valkey)
        )


@pytest.mark.long
@pytest.mark.parametrize("require", [require_oracle, require_newest, require_valkey])
def test_other_servers_can_take_over_the_file(require: Callable[[], list[str]]) -> None:
    """They get none of our extensions, and start with a file of our node."""
    real = require()
    with make_cluster([OURS, REAL], real) as cluster:
        cluster.form(2)
        ours, other = cluster.nodes
        configure(ours, {**ADDRESSES, **NETWORKS})
        # Redis 7.0 says that it understands extensions only when it sends one.
        configure(other, {"cluster-announce-hostname": "other.example"})
        file = ours.folder / "nodes.conf"
        cluster.wait_until(lambda: "node.example" in render(call(other, "CLUSTER", "NODES")))
        cluster.wait_until(lambda: "203.0.113.1" in file.read_text())
        # Redis 7.0 does not know the extensions 1 to 3 of Redis 7.2 either.
        assert set(re.findall(r"nknown extension type (\d+)", other.log)) <= {"1", "2", "3"}
        ours.kill()
        with ServerProcess(real, "--cluster-enabled", "yes", name="successor") as successor:
            successor.kill()
            shutil.copy(file, successor.folder)
            successor.start()
            with Client(successor) as client:
                assert len(parse_view(client("CLUSTER", "NODES")).lines) == 2
