"""Malformed packets, and packets of unknown nodes, on the cluster bus: the node keeps running."""

from __future__ import annotations

import contextlib
import random
import socket
from collections.abc import Iterator

import pytest

from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.message import GossipEntry, Packet, encode
from sentrio.testing import Cluster, ClusterNode, scale_timeout
from sentrio.testing.cluster import summarize_topology
from tests.support.clients.wire import Client, call
from tests.support.deployments.clusters import OURS, make_cluster

ROUNDS = 40
PACKETS = 60


@pytest.fixture
def pair() -> Iterator[Cluster]:
    with make_cluster([OURS, OURS]) as cluster:
        yield cluster.form(2)


def send(node: ClusterNode, data: bytes) -> None:
    """Send bytes to a node's bus port, and read until the node disconnects or sends no more."""
    with socket.create_connection(("127.0.0.1", node.bus_port), 10) as line:
        line.settimeout(0.02)
        with contextlib.suppress(OSError):
            line.sendall(data)
            line.shutdown(socket.SHUT_WR)
            while line.recv(65536):
                pass


def make_packets(sender: str, other: str) -> list[bytes]:
    """Return a packet of each type, as the node ``sender`` would send it."""
    found: list[bytes] = []
    for kind in range(11):
        packet = Packet(kind, sender)
        packet.port = packet.bus_port = 1
        packet.flags = 1
        packet.subject = other
        packet.channel = b"channel"
        packet.message = b"a message"
        if packet.is_ping:
            packet.gossip = [GossipEntry(other, 1, 2, "127.0.0.1", 1, 2, 1, 0)] * 3
            packet.hostname = "host.example"
            packet.human_name = "name"
            packet.shard = "0" * 40
            packet.forgotten = [("1" * 40, 60)]
        found.append(encode(packet))
    return found


def mutate(draw: random.Random, data: bytes) -> bytes:
    """Replace, cut off or append random bytes, and mostly correct the packet's length."""
    changed = bytearray(data)
    for _ in range(draw.choice([1, 1, 2, 5, 50])):
        # Prefer the header and the end to the bitmap of slots between them.
        at = draw.choice([draw.randrange(128), draw.randrange(len(data)), -draw.randrange(1, 200)])
        with contextlib.suppress(IndexError):
            changed[at] = draw.choice([0, 1, 255, draw.randrange(256)])
    match draw.randrange(6):
        case 0:
            del changed[draw.randrange(len(changed)) :]
        case 1:
            changed += draw.randbytes(draw.choice([1, 8, 104, 500]))
    if draw.random() < 0.8:
        changed[:4] = message.SIGNATURE
        changed[4:8] = len(changed).to_bytes(4, "big")
    return bytes(changed)


def assert_alive(node: ClusterNode) -> None:
    assert node.is_running
    assert call(node, "CLUSTER", "SHARDS")
    assert "Traceback" not in node.log


def test_random_bytes(pair: Cluster) -> None:
    draw = random.Random(1)
    for _ in range(ROUNDS):
        data = draw.randbytes(draw.choice([1, 7, 8, 100, 2256, 70000]))
        if draw.random() < 0.5:
            data = message.SIGNATURE + data
        send(pair[0], data)
    pair.wait_for_agreement()
    assert len(pair[0].view().lines) == 2
    assert "Bad message length or signature received from Cluster bus." in pair[0].log
    assert_alive(pair[0])


def test_packets_of_an_unknown_node(pair: Cluster) -> None:
    """They do not change what a node knows of its cluster."""
    draw = random.Random(2)
    before = summarize_topology(pair[0].view())
    packets = make_packets("e" * 40, pair[1].id)
    del packets[message.MEET]  # which is accepted from unknown nodes
    for _ in range(ROUNDS):
        batch = [mutate(draw, draw.choice(packets)) for _ in range(PACKETS)]
        send(pair[0], b"".join(data for data in batch if data[10:12] != b"\0\2"))
    pair.wait_for_agreement()
    facts = summarize_topology(pair[0].view())
    assert facts == before
    assert_alive(pair[0])


@pytest.mark.long
def test_little_is_buffered_for_an_unknown_peer(pair: Cluster) -> None:
    """Its long message is discarded as it arrives, and it is cut off if it reads no pongs."""
    node = pair[0]
    packets = make_packets("e" * 40, pair[1].id)
    long = Packet(message.PUBLISH, "e" * 40)
    long.channel, long.message = b"channel", bytes(30_000_000)
    data = encode(long)
    with socket.create_connection(("127.0.0.1", node.bus_port), scale_timeout(20)) as line:
        line.sendall(data[:100_000])
        pair.wait_until(lambda: measure_links(node) >= 100_000, "the count of the buffer")
        line.sendall(data[100_000:-1])
        assert measure_links(node) < 1_000_000
        line.sendall(data[-1:] + packets[message.PING])
        assert line.recv(4) == message.SIGNATURE
        with contextlib.suppress(ConnectionError):
            line.sendall(packets[message.PING] * 20_000)
    pair.wait_until(lambda: "exceeded memory limit" in node.log, "the end of the link")


def test_long_messages_of_members_arrive(pair: Cluster) -> None:
    with Client(pair[1]) as subscriber:
        subscriber("SUBSCRIBE", "channel")
        call(pair[0], "PUBLISH", "channel", b"x" * 1_000_000)
        assert subscriber.read() == [b"message", b"channel", b"x" * 1_000_000]


def measure_links(node: ClusterNode) -> int:
    return int(node.info("memory")["mem_cluster_links"])
