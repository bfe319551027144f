"""Clients of several networks use one cluster. Its nodes have other addresses for each of them."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

import pytest
import redis.sentinel
from redis.cluster import RedisCluster

from sentrio.node.client.topology import parse_view
from sentrio.node.protocol.slots import key_slot
from sentrio.testing import (
    Cluster,
    ClusterNode,
    SentinelProcess,
    ServerProcess,
    scale_timeout,
    wait_until,
)
from sentrio.testing.group import SYNC_AT_ONCE
from tests.conftest import require_program
from tests.support.clients.wire import OK, Client, call
from tests.support.deployments.clusters import NODE_DIRECTIVES
from tests.support.deployments.replicas import wait_for_link
from tests.support.deployments.sentinels import NAME
from tests.support.deployments.servers import node_command, sentinel_command
from tests.support.machines.containers import CONTAINER, Programs, read_compose, read_settings
from tests.support.machines.hosts import Host, Network, find_obstacle, make_hosted_cluster

KEYS: Final = [f"key-{number}" for number in range(40)]


class Side:
    """A client on a host. It finds all nodes at ``entrance``, or without it at their own IPs."""

    def __init__(self, host: Host, cluster: Cluster, entrance: str = "") -> None:
        self.host = host
        self.places = {(entrance or node.ip, node.port) for node in cluster.nodes}
        self._entry = (entrance or cluster[1].ip, cluster[1].port)
        with host.inside():
            self.client: Any = RedisCluster(*self._entry, socket_timeout=scale_timeout(5))

    def write(self, key: str, value: str) -> bool:
        """Write a key. Return False if its master cannot be reached."""
        with self.host.inside():
            try:
                return bool(self.client.set(key, value))
            except Exception:
                return False

    def read(self, key: str) -> str | None:
        """Read a key."""
        with self.host.inside():
            value = self.client.get(key)
        return None if value is None else value.decode()

    def known(self) -> set[tuple[str, int]]:
        """Return the addresses of the nodes that the client knows."""
        return {(node.host, node.port) for node in self.client.get_nodes()}

    def run(self, *words: str) -> str:
        """Run a request with redis-cli, which follows redirections."""
        host, port = self._entry
        command = [require_program("redis-cli"), "-c", "-h", host, "-p", str(port), *words]
        done = subprocess.run(
            self.host.wrap(command),
            capture_output=True,
            text=True,
            timeout=scale_timeout(20),
            check=True,
        )
        return done.stdout.strip()


@pytest.fixture
def network() -> Iterator[Network]:
    obstacle = find_obstacle(translation=True)
    if obstacle:
        pytest.skip(obstacle)
    with Network(7) as network:
        yield network


@pytest.mark.long
def test_clients_of_all_networks_follow_slots_and_failovers(network: Network) -> None:
    """One client is inside. Two are outside, and the nodes see the address of only one of them."""
    *nodes, inside, first_gateway, second_gateway = network.hosts
    routed = network.add_outsider(first_gateway, "192.0.2.7", hidden=False)
    hidden = network.add_outsider(second_gateway, "198.51.100.7", hidden=True)
    with make_hosted_cluster(nodes) as cluster, ExitStack() as clients:
        cluster.form(3, {3: 0})
        for node, host in zip(cluster.nodes, nodes, strict=True):
            routes = []
            for outsider, seen in ((routed, "192.0.2.0/24"), (hidden, second_gateway.ip)):
                outsider.let_in(node.port, host)
                routes += [seen, outsider.entrance, str(node.port)]
            call(node, "CONFIG", "SET", "cluster-announce-for", " ".join(routes))

        cluster.wait_until(
            lambda: all(sees_all(each, each.entrance, cluster) for each in (routed, hidden))
        )
        sides = [Side(inside, cluster)]
        sides += [Side(outsider, cluster, outsider.entrance) for outsider in (routed, hidden)]
        for side in sides:
            clients.callback(side.client.close)
        check(sides, "first")

        # While a slot moves, its new keys are on the other node (ASK), and then all (MOVED).
        source, target = cluster[1], cluster[2]
        slot = next(slot for slot in map(slot_of, KEYS) if cluster.owner_of(slot) is source)
        call(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
        call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
        names = [key for key in KEYS if slot_of(key) == slot]
        # Operators are outside, too. The target's address there is of no use to the source.
        with routed.inside(), Client((routed.entrance, source.port)) as operator:
            place = (routed.entrance, target.port)
            assert operator("MIGRATE", *place, "", 0, 5000, "KEYS", *names) == OK
        check(sides, "while the slot moves")
        for node in (target, source):
            call(node, "CLUSTER", "SETSLOT", slot, "NODE", target.id)
        check(sides, "when it has moved")

        cluster[0].kill()
        cluster.wait_until(lambda: cluster[3].is_master, "a failover")
        check(sides, "after a failover")


class ContainerizedNode(ClusterNode):
    """A node that the container's script starts on a host, as in docker-compose.yml."""

    def __init__(self, host: Host) -> None:
        script = str(CONTAINER / "sentrio-container")
        super().__init__([script, "node"], *NODE_DIRECTIVES, *SYNC_AT_ONCE, name=host.name)
        host.admit(self)
        settings = read_compose(["docker-compose.yml"], read_settings())["services"]["node-1"]
        self._programs = Programs()
        self.variables = self._programs.environment(
            DATA=str(self.folder),
            OUTSIDE_ADDRESS=settings["environment"]["OUTSIDE_ADDRESS"],
            OPTIONS=f"--save 1000 1 {' '.join(self.directives)}",
        )

    def build_command(self) -> list[str]:
        return [*self.command, "--port", str(self.port)]


@pytest.mark.long
def test_published_ports_and_containers(network: Network) -> None:
    """Clients on the machine use its loopback address, and containers each other's addresses."""
    *containers, other, machine = network.hosts
    for host in network.hosts[:-1]:
        host.route_through(machine)
    cluster = Cluster.of([])
    cluster.nodes += map(ContainerizedNode, containers[:4])
    with cluster, ExitStack() as clients:
        cluster.form(3, {3: 0})
        for node, container in zip(cluster.nodes, containers, strict=False):
            machine.publish(node.port, container)
        cluster.wait_until(lambda: sees_all(machine, "127.0.0.1", cluster))
        sides = [Side(other, cluster), Side(machine, cluster, "127.0.0.1")]
        sides.append(Side(containers[0], cluster))
        for side in sides:
            clients.callback(side.client.close)
        check(sides, "first")
        cluster[0].kill()
        cluster.wait_until(lambda: cluster[3].is_master, "a failover")
        check(sides, "after a failover")


@pytest.mark.long
def test_sentinels_name_addresses_of_the_clients_network(network: Network) -> None:
    """The ports are the same on both sides."""
    *hosts, gateway = network.hosts
    outsider = network.add_outsider(gateway, "198.51.100.7", hidden=True)
    with ExitStack() as stack:
        first, second = ServerProcess(node_command()), ServerProcess(node_command())
        for server, host in zip((first, second), hosts, strict=False):
            host.admit(server)
            stack.enter_context(server)
            outsider.let_in(server.port, host)
        with Client(second) as client:
            assert client("REPLICAOF", hosts[0].ip, first.port) == OK
            wait_for_link(client)
        statements = [
            f"monitor {NAME} {hosts[0].ip} {first.port} 1",
            f"down-after-milliseconds {NAME} {round(scale_timeout(1000))}",
            f"announce-for {gateway.ip} * * {outsider.entrance} *",
        ]
        sentinel = SentinelProcess(sentinel_command(), statements)
        hosts[2].admit(sentinel)
        stack.enter_context(sentinel)
        outsider.let_in(sentinel.port, hosts[2])
        stack.enter_context(outsider.inside())
        entry = (outsider.entrance, sentinel.port)
        finder: Any = redis.sentinel.Sentinel([entry], socket_timeout=scale_timeout(5))
        wait_until(lambda: finder.discover_slaves(NAME) == [(entry[0], second.port)], "a replica")
        assert finder.discover_master(NAME) == (entry[0], first.port)
        listener = stack.enter_context(Client(entry, timeout=scale_timeout(60)))
        listener("SUBSCRIBE", "+switch-master")
        first.kill()
        places = f"{entry[0]} {first.port} {entry[0]} {second.port}"
        assert listener.read() == [b"message", b"+switch-master", f"{NAME} {places}".encode()]
        assert finder.master_for(NAME).set("key", "value")


def sees_all(host: Host, entrance: str, cluster: Cluster) -> bool:
    """Return whether all nodes tell a host the addresses at ``entrance``, which it can reach."""
    seen: set[tuple[str, int]] = set()
    for node in cluster.nodes:
        with host.inside(), Client((entrance, node.port)) as client:
            rows = parse_view(client("CLUSTER", "NODES")).lines.values()
        seen |= {(row.host, row.port) for row in rows}
    return seen == {(entrance, node.port) for node in cluster.nodes}


def slot_of(key: str) -> int:
    return key_slot(key.encode())


def check(sides: list[Side], what: str) -> None:
    """Let each client write all keys, and the others read them."""
    for writer in sides:
        value = f"{what} {writer.host.name}"
        for key in KEYS:
            wait_until(partial(writer.write, key, value), f"{value}: {key}")
        for reader in sides:
            assert [reader.read(key) for key in KEYS] == [value] * len(KEYS)
            assert reader.known() <= reader.places
            assert reader.run("GET", KEYS[0]) == value
            assert reader.run("GET", KEYS[1]) == value
