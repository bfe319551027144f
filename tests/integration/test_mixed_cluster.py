"""Our nodes and redis-servers in one cluster, which agree on slots, messages and failures."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest
from click.testing import CliRunner

from sentrio.cluster.operator.admin.commands import cluster as tool
from sentrio.node.protocol.slots import find_ranges
from sentrio.testing import Cluster, ClusterNode, scale_timeout
from sentrio.testing.waiting import TIMEOUT
from tests.conftest import require_oracle
from tests.support.clients.wire import OK, PONG, Client, Error, Reply, ask, call, client_id, render
from tests.support.deployments.clusters import (
    NODE_TIMEOUT,
    OURS,
    REAL,
    ask_owner,
    connected,
    make_cluster,
)
from tests.support.deployments.servers import node_command


@pytest.fixture(scope="module")
def mixed() -> Iterator[Cluster]:
    """Masters: ours, redis-server, ours. The first has a redis-server replica, the second ours."""
    with make_cluster([OURS, REAL, OURS, OURS, REAL], require_oracle()) as cluster:
        yield cluster.form(3, {3: 1, 4: 0})


def free_slot(node: ClusterNode) -> int:
    """Return a slot of the node that has no keys."""
    for first, last in find_ranges(node.myself().slots):
        for slot in range(first, last + 1):
            if call(node, "CLUSTER", "COUNTKEYSINSLOT", slot) == 0:
                return slot
    raise LookupError


def key_in(slot: int, node: ClusterNode) -> str:
    """Return a key that belongs to the slot."""
    with Client(node) as client:
        requests = [[b"CLUSTER", b"KEYSLOT", b"k%d" % i] for i in range(200000)]
        for start in range(0, len(requests), 5000):
            replies = client.pipeline(requests[start : start + 5000])
            if slot in replies:
                return f"k{start + replies.index(slot)}"
    raise LookupError(slot)


def assign(cluster: Cluster, slot: int, source: ClusterNode, target: ClusterNode) -> None:
    """Assign a slot without keys to another master."""
    call(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
    call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
    call(target, "CLUSTER", "SETSLOT", slot, "NODE", target.id)
    call(source, "CLUSTER", "SETSLOT", slot, "NODE", target.id)


def without_offsets(reply: Reply) -> str:
    assert isinstance(reply, list)
    texts = sorted(
        "".join(sorted(re.split(r"(?=\['id')", re.sub(r"offset', \d+", "", render(shard)))))
        for shard in reply
    )
    return "\n".join(texts)


def test_all_nodes_report_the_same_topology(mixed: Cluster) -> None:
    mixed.wait_for_agreement()
    for what in ("SLOTS", "SHARDS"):
        mixed.wait_until(
            lambda what=what: (
                len({without_offsets(call(node, "CLUSTER", what)) for node in mixed.nodes}) == 1
            ),
            f"the same {what} everywhere",
        )
    for node in mixed.nodes:
        mixed.wait_until(
            lambda node=node: len(node.call("CLUSTER", "LINKS")) == 2 * 4,
            "a link in each direction to every other node",
        )
        with Client(node) as client:
            info = client("INFO", "clients", "memory", "cluster", "server")
            assert isinstance(info, bytes)
            assert b"cluster_connections:8" in info
            assert b"mem_cluster_links:" in info
            assert b"cluster_enabled:1" in info
            assert b"redis_mode:cluster" in info
            client("READONLY")
            number = client_id(client)
            listed = client("CLIENT", "LIST", "ID", number)
            assert isinstance(listed, bytes)
            assert b" flags=r " in listed
        assert node.cluster_info()["cluster_size"] == "3"


def test_messages_reach_all_nodes(mixed: Cluster) -> None:
    with connected(*mixed.nodes) as listeners:
        for listener in listeners:
            assert listener("SUBSCRIBE", "news")
        for node in mixed.nodes:
            text = node.name.encode()
            call(node, "PUBLISH", "news", text)
            for listener in listeners:
                assert listener.read() == [b"message", b"news", text]


def test_shard_messages_reach_the_shard(mixed: Cluster) -> None:
    for master, replica in ((mixed[0], mixed[4]), (mixed[1], mixed[3])):
        slot = free_slot(master)
        channel = key_in(slot, master).encode()
        with connected(master, replica) as listeners:
            for listener in listeners:
                assert listener("SSUBSCRIBE", channel) == [b"ssubscribe", channel, 1]
            for node in (master, replica):
                text = node.name.encode()
                assert call(node, "SPUBLISH", channel, text) == 1
                for listener in listeners:
                    assert listener.read() == [b"smessage", channel, text]


@pytest.mark.long
def test_slot_move_unsubscribes_and_redirects_waiting_clients(mixed: Cluster) -> None:
    """Shard subscriptions end, and blocked clients are redirected, on both kinds of node."""
    for source, target in ((mixed[0], mixed[1]), (mixed[1], mixed[2])):
        slot = free_slot(source)
        key = key_in(slot, source).encode()
        with connected(source, source, target) as (listener, waiter, other):
            assert listener("SSUBSCRIBE", key) == [b"ssubscribe", key, 1]
            waiter.send("BLPOP", key, 0)
            mixed.wait_until(
                lambda source=source: b"blocked_clients:1" in bytes_of(source), "the wait"
            )
            assign(mixed, slot, source, target)
            assert listener.read() == [b"sunsubscribe", key, 0]
            assert waiter.read() == Error(b"MOVED %d 127.0.0.1:%d" % (slot, target.port))
            assert other("SSUBSCRIBE", key) == [b"ssubscribe", key, 1]
    mixed.wait_for_agreement()


def bytes_of(node: ClusterNode) -> bytes:
    info = call(node, "INFO", "clients")
    assert isinstance(info, bytes)
    return info


@pytest.mark.parametrize(
    ("write", "kind", "is_foreseen"),
    [("HSETEX b EX 1000 FIELDS 1 f 1", "hash", True), ("XADD b IDMP p 1 * f 1", "stream", False)],
)
def test_keys_that_an_old_target_cannot_read_are_named(
    mixed: Cluster, tmp_path: Path, write: str, kind: str, is_foreseen: bool
) -> None:
    ours, old = mixed.nodes[:2]
    call(ours, *write.split())  # slot 3300
    words = ["reshard", f"127.0.0.1:{ours.port}", "--to", old.id, "--slots", "3300-3300", "--yes"]
    result = CliRunner().invoke(tool, words, env={"XDG_STATE_HOME": str(tmp_path)})
    is_open = "->-" in render(call(ours, "CLUSTER", "NODES"))
    for node in (ours, old):
        call(node, "CLUSTER", "SETSLOT", 3300, "STABLE")
    assert call(ours, "DEL", "b") == 1
    assert result.exit_code
    assert f"'b' ({kind})" in " ".join(result.output.split())
    assert is_open is not is_foreseen


@pytest.mark.long
def test_slots_move_under_load(mixed: Cluster) -> None:
    """A slot moves between both kinds of node while its counters are incremented: none is lost."""
    slot = free_slot(mixed[0])
    tag = key_in(slot, mixed[0])
    keys = [f"{{{tag}}}{i}" for i in range(60)]
    ended = threading.Event()
    counts = dict.fromkeys(keys, 0)
    failures: list[str] = []

    def count() -> None:
        clients = {node.port: Client(node) for node in mixed.nodes[:3]}
        port = mixed[0].port
        while not ended.is_set():
            for key in keys:
                reply = clients[port]("INCR", key)
                while isinstance(reply, Error):
                    word = reply.text.split()[0]
                    if word == b"MOVED":
                        port = int(reply.text.rpartition(b":")[2])
                        reply = clients[port]("INCR", key)
                    elif word == b"ASK":
                        asked = clients[int(reply.text.rpartition(b":")[2])]
                        asked("ASKING")
                        reply = asked("INCR", key)
                    elif word == b"TRYAGAIN":
                        reply = clients[port]("INCR", key)
                    else:
                        failures.append(repr(reply))
                        return
                counts[key] += 1
                if reply != counts[key]:
                    failures.append(f"{key}: {reply!r} instead of {counts[key]}")
                    return

    thread = threading.Thread(target=count, daemon=True)
    thread.start()
    try:
        path = [mixed[0], mixed[1], mixed[2], mixed[1], mixed[0]]
        for source, target in pairwise(path):
            call(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
            call(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
            while found := call(source, "CLUSTER", "GETKEYSINSLOT", slot, 7):
                assert isinstance(found, list)
                names = [name for name in found if isinstance(name, bytes)]
                call(source, *("MIGRATE", "127.0.0.1", target.port, "", 0, 5000, "KEYS"), *names)
            call(target, "CLUSTER", "SETSLOT", slot, "NODE", target.id)
            call(source, "CLUSTER", "SETSLOT", slot, "NODE", target.id)
    finally:
        ended.set()
        thread.join(scale_timeout(TIMEOUT))
    assert not failures
    mixed.wait_for_agreement()
    for key in keys:
        assert ask_owner(mixed, key, "GETDEL", key) == b"%d" % counts[key]


@pytest.mark.long
def test_keys_of_a_slot_that_was_taken_are_deleted(mixed: Cluster) -> None:
    """Another master claims the slot with a higher config epoch; the old owner deletes its keys."""
    # No other test moves these slots. Our node defends one that it has just imported from the
    # claimant, because it cannot tell a new claim from an old one.
    for loser, winner, slot in ((mixed[0], mixed[1], 5000), (mixed[1], mixed[0], 10000)):
        key = key_in(slot, loser)
        assert call(loser, "SET", key, "stranded") == OK
        call(winner, "CLUSTER", "SETSLOT", slot, "IMPORTING", loser.id)
        call(winner, "CLUSTER", "SETSLOT", slot, "NODE", winner.id)
        mixed.wait_until(
            lambda loser=loser, slot=slot: call(loser, "CLUSTER", "COUNTKEYSINSLOT", slot) == 0,
            "the keys' end",
        )
        assert ask(loser, "GET", key) == Error(b"MOVED %d 127.0.0.1:%d" % (slot, winner.port))
        if loser.is_ours:  # redis-server 7.0 does not replicate these deletions
            mixed.wait_until(
                lambda slot=slot: call(mixed[4], "CLUSTER", "COUNTKEYSINSLOT", slot) == 0,
                "the keys' end on the replica",
            )
    mixed.wait_for_agreement()


def test_link_over_the_sendbuf_limit_is_closed(mixed: Cluster) -> None:
    """A node that does not read its packets loses the link at `cluster-link-sendbuf-limit`."""
    call(mixed[0], "CONFIG", "SET", "cluster-link-sendbuf-limit", 2_000_000)
    mixed[1].pause()
    try:
        with Client(mixed[0]) as client:
            for _ in range(60):
                client("PUBLISH", "large", b"x" * 200_000)
        field = "total_cluster_links_buffer_limit_exceeded"
        mixed.wait_until(lambda: mixed[0].cluster_info()[field] != "0", "a link's end")
        assert "exceeded memory limit" in mixed[0].log
    finally:
        mixed[1].resume()
        call(mixed[0], "CONFIG", "SET", "cluster-link-sendbuf-limit", 0)
    mixed.wait_until(lambda: ask(mixed[1], "PING") == PONG, "an answer")
    mixed.wait_for_agreement()


@pytest.mark.parametrize("sender", [0, 1], ids=[OURS, REAL])
def test_cluster_links_reports_queued_output(mixed: Cluster, sender: int) -> None:
    """The link to a node that does not read grows, in our node and in a real one."""
    node, other = mixed[sender], mixed[2]
    name = other.id.encode()

    def waiting() -> dict[bytes, int]:
        """Return the allocated bytes of each link from the sender, by node."""
        reply = call(node, "CLUSTER", "LINKS")
        assert isinstance(reply, list)
        found = {}
        for link in reply:
            assert isinstance(link, list)
            _, direction, _, peer, *_, allocated, _, used = link
            assert isinstance(peer, bytes)
            assert isinstance(allocated, int)
            assert isinstance(used, int)
            assert used <= allocated
            if direction == b"to":
                found[peer] = allocated
        return found

    mixed.wait_until(lambda: len(waiting()) == 4, "all links")
    # After half of this time without an answer, the sender replaces the link by an empty one.
    call(node, "CONFIG", "SET", "cluster-node-timeout", 60_000)
    subscriber = Client(other)
    subscriber("SUBSCRIBE", "large")
    other.pause()
    try:
        with subscriber, Client(node) as client:
            # The system's buffers take the first 3 to 10 MB, and may take more at any time.
            size = 0
            for _ in range(60):
                client("PUBLISH", "large", b"x" * 500_000)
                if (size := waiting()[name]) > 4_000_000:
                    break
            assert 4_000_000 < size < 20_000_000
    finally:
        other.resume()
        call(node, "CONFIG", "SET", "cluster-node-timeout", NODE_TIMEOUT)
    mixed.wait_until(lambda: len(waiting()) == 4 and max(waiting().values()) < 1000, "empty links")
    mixed.wait_for_agreement()


@pytest.mark.long
def test_announced_hostnames_and_ports_reach_all_nodes(mixed: Cluster) -> None:
    # A 7.0 node supports host names, but announces that only when it has one itself.
    for node in mixed.nodes:
        call(node, "CONFIG", "SET", "cluster-announce-hostname", f"{node.name}.example")
    call(mixed[2], "CONFIG", "SET", "cluster-announce-human-nodename", "third")
    mixed.wait_until(
        lambda: all(
            row.hostname == f"{mixed.node_at(row.port).name}.example"
            for node in mixed.nodes
            for row in node.view().lines.values()
        ),
        "everybody's knowing the hosts",
    )
    port = mixed[2].port
    call(mixed[2], "CONFIG", "SET", "cluster-announce-port", 7777)
    for node in mixed.nodes:
        mixed.wait_until(
            lambda node=node: node.view().lines[mixed[2].id].port == 7777, "the announced port"
        )
    call(mixed[2], "CONFIG", "SET", "cluster-announce-port", 0)
    for node in mixed.nodes:
        mixed.wait_until(
            lambda node=node: node.view().lines[mixed[2].id].port == port, "the real port"
        )
    # For clients that connect through a TLS proxy. 7.0 does not report this port.
    for tls_port in (7443, 0):
        call(mixed[2], "CONFIG", "SET", "cluster-announce-tls-port", tls_port)
        for node in (mixed[0], mixed[3]):
            mixed.wait_until(
                lambda node=node, tls_port=tls_port: (
                    render(call(node, "CLUSTER", "SHARDS")).count(f"'tls-port', {tls_port}")
                    == (tls_port != 0)
                ),
                "the announced port with TLS",
            )
    for node in mixed.nodes:
        call(node, "CONFIG", "SET", "cluster-announce-hostname", "")
    # A 7.0 node without a host name announces nothing about host names.
    for node in (mixed[0], mixed[2], mixed[3]):
        mixed.wait_until(lambda node=node: b"node-1.example" not in rows_of(node), "namelessness")


def rows_of(node: ClusterNode) -> bytes:
    rows = call(node, "CLUSTER", "NODES")
    assert isinstance(rows, bytes)
    return rows


def test_a_node_is_forgotten_by_all_of_ours(mixed: Cluster) -> None:
    """CLUSTER FORGET spreads to nodes that support this (7.2); each 7.0 node needs the command."""
    guest = mixed.add(node_command())
    mixed.meet(guest)
    mixed.wait_for_members(6)
    name = guest.id
    guest.kill()
    mixed.nodes.remove(guest)
    guest.stop()
    call(mixed[0], "CLUSTER", "FORGET", name)
    for node in (mixed[0], mixed[2], mixed[3]):
        mixed.wait_until(lambda node=node: name not in node.view().lines, "forgetting")
    for node in (mixed[1], mixed[4]):
        call(node, "CLUSTER", "FORGET", name)
    for node in (mixed[0], mixed[2]):
        assert call(node, "CLUSTER", "FORGET", name) == OK
    mixed.wait_for_members(5)
    mixed.wait_for_agreement()
