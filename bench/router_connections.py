"""How many connections to the nodes a router needs for clients that keep state."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Final

from bench.benchmark import SizeOption, benchmark
from bench.cost.deployments import Deployment, start_sentrio
from bench.crowd import SPARE_FILES, allow_files
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio
from sentrio.testing import wait_until
from tests.support.clients.wire import Client, info

FEW_CLIENTS: Final = 50
REQUESTS: Final = ("SUBSCRIBE channel:%d", "WATCH cart:%d", "BLPOP queue:%d 0")


@benchmark(
    SizeOption("--clients", 5000, 100, "The number of clients."),
    SizeOption("--shards", 3, 1, "The number of shards."),
)
def run(servers: Servers, clients: int, shards: int) -> Iterator[Table]:
    """Node connections for clients of which a third each subscribe, watch and block.

    Each client has its own channel or key. The operating system counts the connections.
    """
    allow_files(clients + SPARE_FILES)
    with start_sentrio(servers.ours, shards) as cluster, ExitStack() as stack:
        few = add_clients(cluster, stack, range(FEW_CLIENTS))
        many = add_clients(cluster, stack, range(FEW_CLIENTS, clients))
    row = Measurement("node connections", "", many, few, max_ratio(1))
    title = "Clients that subscribe, watch or block"
    yield Table(title, [row], f"{clients:,} clients", f"{FEW_CLIENTS} clients")


def add_clients(cluster: Deployment, stack: ExitStack, numbers: range) -> int:
    """Connect more clients, and return how many connections the router then has to all nodes."""
    observer = stack.enter_context(Client(cluster.address))
    blocked = int(info(observer, "clients")["blocked_clients"])
    for number in numbers:
        words = (REQUESTS[number % len(REQUESTS)] % number).split()
        client = stack.enter_context(Client(cluster.address))
        client.send(*words)
        if words[0] == "BLPOP":
            blocked += 1
        else:
            client.read()
    wait_until(lambda: int(info(observer, "clients")["blocked_clients"]) == blocked)
    return cluster.count_router_connections()
