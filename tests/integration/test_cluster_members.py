"""Special cases of clusters with nodes of both kinds.

A node behind a NAT, human-readable node names, keys found in slots of other nodes, full links, the
node timeout, and replica migration. The tests share one cluster and run in the order of the file.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sentrio.node.client.topology import NodeLine
from sentrio.testing import Cluster, ClusterNode, ProxiedPort
from tests.conftest import require_oracle
from tests.support.clients.wire import OK, Error, ask, call
from tests.support.deployments.clusters import (
    NODE_TIMEOUT,
    OURS,
    REAL,
    ask_owner,
    connected,
    make_cluster,
    run_tool,
)

KEYS = {0: "bar", 1: "foo"}  # by the index of the master: slots 5061 and 12182
# Stands for the outer address of a NAT.
OUTSIDE = "127.0.0.2"
# More than the kernel buffers for a node that does not read.
FLOOD = 60 * [b"x" * 200_000]


@pytest.fixture(scope="module")
def mixed() -> Iterator[Cluster]:
    """Two masters with slots, redis-server and ours; three without: ours, redis-server, ours."""
    with make_cluster([REAL, OURS, OURS, REAL, OURS], require_oracle()) as cluster:
        while cluster[2].id > cluster[3].id:
            # Of two replicas, the one with the smaller ID migrates; here it has to be ours.
            assert call(cluster[2], "CLUSTER", "RESET", "HARD") == OK
        yield cluster.form(2)


def format_address(line: NodeLine) -> str:
    return f"{line.address}@{line.bus_port}"


@pytest.mark.long
def test_a_node_behind_a_nat(mixed: Cluster) -> None:
    """All nodes use the address that it announces, not the one that its connections come from."""
    guest = mixed.add(mixed[1].command)
    with (
        ProxiedPort(guest.port, host=OUTSIDE) as clients,
        ProxiedPort(guest.bus_port, host=OUTSIDE) as bus,
    ):
        announced: dict[str, str | int] = {
            "ip": OUTSIDE,
            "port": clients.port,
            "bus-port": bus.port,
        }
        for what, value in announced.items():
            call(guest, "CONFIG", "SET", f"cluster-announce-{what}", value)
        call(mixed[0], "CLUSTER", "MEET", OUTSIDE, clients.port, bus.port)
        mixed.wait_for_members(len(mixed.nodes))
        name = guest.id
        address = f"{OUTSIDE}:{clients.port}@{bus.port}"
        for node in mixed.nodes:
            mixed.wait_until(
                lambda node=node: (
                    format_address(row := node.view().lines[name]) == address and row.is_connected
                ),
                f"the announced address on {node.name}",
            )
        assert bus.count().connections
        # Redirections and replicas use the announced address, too.
        slot, key = 5061, KEYS[0]
        call(guest, "CLUSTER", "SETSLOT", slot, "IMPORTING", mixed[0].id)
        call(guest, "CLUSTER", "SETSLOT", slot, "NODE", name)
        moved = Error(f"MOVED {slot} {OUTSIDE}:{clients.port}".encode())
        for node in mixed.nodes[:-1]:
            mixed.wait_until(lambda node=node: ask(node, "GET", key) == moved, "a redirection")
        for node in (mixed[2], mixed[3]):
            call(node, "CLUSTER", "REPLICATE", name)
        for node in (mixed[2], mixed[3]):
            node.wait_until_synchronized()
        assert clients.count().connections
        # Take the slot and the replicas away from it again, in this order: replicas that become
        # masters collide with the config epoch of their former master, whose next one would win
        # the slot back.
        call(guest, "CLUSTER", "SETSLOT", slot, "MIGRATING", mixed[0].id)
        call(mixed[0], "CLUSTER", "SETSLOT", slot, "IMPORTING", name)
        call(mixed[0], "CLUSTER", "SETSLOT", slot, "NODE", mixed[0].id)
        mixed.wait_until(lambda: guest.myself().slots == 0, "the slot's return")
        for node in (mixed[2], mixed[3]):
            call(node, "CLUSTER", "RESET")
        # Without an announcement, all nodes, itself included, use the address of its connections.
        for what in announced:
            call(guest, "CONFIG", "SET", f"cluster-announce-{what}", 0 if "port" in what else "")
        address = f"127.0.0.1:{guest.port}@{guest.bus_port}"
        for node in (mixed[0], mixed[1], guest):
            mixed.wait_until(
                lambda node=node: format_address(node.view().lines[name]) == address,
                f"the real address on {node.name}",
            )
    guest.kill()
    mixed.nodes.remove(guest)
    guest.stop()
    for node in mixed.nodes:
        ask(node, "CLUSTER", "FORGET", name)
    for node in (mixed[2], mixed[3]):
        mixed.meet(node)
    mixed.wait_for_members(len(mixed.nodes))
    for node in (mixed[2], mixed[3]):
        # The other nodes recorded its master's config epoch for it, and accept no smaller one.
        call(node, "CLUSTER", "BUMPEPOCH")
    mixed.wait_for_agreement()


@pytest.mark.long
def test_human_nodename_is_gossiped_and_saved(mixed: Cluster) -> None:
    """7.2 sends human-readable names to nodes that support them, and stores them in nodes.conf."""
    call(mixed[1], "CONFIG", "SET", "cluster-announce-human-nodename", "the-second")

    def is_noted(node: ClusterNode, text: str) -> bool:
        lines = (node.folder / "nodes.conf").read_text().splitlines()
        (line,) = (line for line in lines if line.startswith(mixed[1].id))
        return text in line

    for node in (mixed[1], mixed[2], mixed[4]):
        mixed.wait_until(lambda node=node: is_noted(node, ",nodename=the-second,"), "the name")
    # The 7.0 nodes are not affected, and CLUSTER NODES does not show the name.
    assert not any(b"the-second" in _nodes(node) for node in mixed.nodes)
    mixed[2].restart()
    assert is_noted(mixed[2], ",nodename=the-second,")
    call(mixed[1], "CONFIG", "SET", "cluster-announce-human-nodename", "")
    for node in (mixed[1], mixed[2], mixed[4]):
        mixed.wait_until(lambda node=node: not is_noted(node, "nodename="), "namelessness")
    mixed.wait_for_agreement()


def _nodes(node: ClusterNode) -> bytes:
    text = call(node, "CLUSTER", "NODES")
    assert isinstance(text, bytes)
    return text


@pytest.mark.long_except("ours")
@pytest.mark.parametrize("index", [0, 1], ids=["real", "ours"])
def test_startup_marks_foreign_slots_with_keys_as_importing(mixed: Cluster, index: int) -> None:
    """The node marks the slot as importing, so clients can read the keys after ASKING."""
    holder, owner = mixed[index], mixed[1 - index]
    key = KEYS[index]
    slot = call(holder, "CLUSTER", "KEYSLOT", key)
    assert isinstance(slot, int)
    assert call(holder, "SET", key, "old") == OK
    assert call(holder, "SAVE") == OK
    assert call(holder, "DEL", key) == 1
    call(owner, "CLUSTER", "SETSLOT", slot, "IMPORTING", holder.id)
    call(owner, "CLUSTER", "SETSLOT", slot, "NODE", owner.id)
    mixed.wait_for_agreement()
    call(holder, "CLUSTER", "SAVECONFIG")
    holder.kill()
    holder.start()
    text = f"I have keys for slot {slot}, but the slot is assigned to another node. "
    assert text + "Setting it to importing state." in holder.log
    assert (holder.myself().importing, holder.myself().migrating) == ({slot: owner.id}, {})
    mixed.wait_for_agreement()
    with connected(holder) as (client,):
        assert client("GET", key) == Error(f"MOVED {slot} 127.0.0.1:{owner.port}".encode())
        assert client("ASKING") == OK
        assert client("GET", key) == b"old"
    # When the slot is assigned to the node again, it still has the keys.
    call(holder, "CLUSTER", "SETSLOT", slot, "NODE", holder.id)
    (holder.folder / "dump.rdb").unlink()
    mixed.wait_for_agreement()
    assert ask_owner(mixed, key, "GETDEL", key) == b"old"


@pytest.mark.parametrize("index", [0, 1], ids=["real", "ours"])
def test_memory_stats_counts_cluster_link_buffers(mixed: Cluster, index: int) -> None:
    """`cluster.links` in MEMORY STATS includes the output queued for a node that does not read."""
    sender, sleeper = mixed[index], mixed[4]

    def held() -> int:
        stats = call(sender, "MEMORY", "STATS")
        assert isinstance(stats, list)
        value = stats[stats.index(b"cluster.links") + 1]
        assert isinstance(value, int)
        return value

    mixed.wait_until(lambda: held() < 1_000_000, "empty links")
    sleeper.pause()
    try:
        with connected(sender) as (client,):
            for text in FLOOD:
                client("PUBLISH", "flood", text)
        mixed.wait_until(lambda: held() > 1_000_000, "links that hold much")
    finally:
        sleeper.resume()
    mixed.wait_until(lambda: held() < 1_000_000, "what was held being taken")
    mixed.wait_for_agreement()


@pytest.mark.parametrize("index", [0, 1], ids=["real", "ours"])
def test_links_that_are_cut_are_opened_again(mixed: Cluster, index: int) -> None:
    node, other = mixed[index], mixed[4]

    def links() -> dict[object, object]:
        """Return when the links were opened, by direction."""
        found: dict[object, object] = {}
        rows = call(node, "CLUSTER", "LINKS")
        assert isinstance(rows, list)
        for row in rows:
            assert isinstance(row, list)
            if row[3] == other.id.encode():
                found[row[1]] = row[5]
        return found

    mixed.wait_until(lambda: len(links()) == 2, "both links")
    before = links()
    assert call(node, "DEBUG", "CLUSTERLINK", "KILL", "all", other.id) == OK
    mixed.wait_until(
        lambda: len(links()) == 2 and not set(links().values()) & set(before.values()), "new links"
    )
    mixed.wait_for_agreement()


@pytest.mark.long
def test_set_timeout_reaches_sentrio_and_redis_nodes(mixed: Cluster) -> None:
    """``sentrio cluster set-timeout`` sets it, and reports a node that does not answer."""
    entry = f"127.0.0.1:{mixed[0].port}"
    name = mixed[4].id
    mixed[4].kill()
    outcome = run_tool("set-timeout", entry, "2500", "--json")
    assert outcome.code == 1
    assert list(outcome.document["failed"]) == [name]
    mixed[4].start()
    mixed.wait_for_agreement()
    assert run_tool("set-timeout", entry, "2000", "--dry-run").code == 0
    found = [_time_out(node) for node in mixed.nodes]
    assert found == [2500, 2500, 2500, 2500, NODE_TIMEOUT]
    assert run_tool("set-timeout", entry, str(NODE_TIMEOUT)).code == 0
    assert [_time_out(node) for node in mixed.nodes] == [NODE_TIMEOUT] * 5


def _time_out(node: ClusterNode) -> int:
    reply = call(node, "CONFIG", "GET", "cluster-node-timeout")
    assert isinstance(reply, list)
    assert isinstance(reply[1], bytes)
    return int(reply[1])
