"""Arbitrary packets on the bus neither stop a node nor make its configuration file unreadable."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Final, TypeVar

import pytest

from sentrio.cluster.member.bus import BusLink
from sentrio.cluster.member.config_file import format_state, parse_state
from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.message import GossipEntry, Malformed, Packet, decode, encode
from sentrio.cluster.protocol.state import MASTER, REPLICA, ClusterLink, ClusterNode, slot_bitmap
from sentrio.node.engine.component import find_component
from sentrio.node.replication.replication import Replication
from tests.support.engine.cluster_node import LocalNode

PACKETS: Final = 500
PAUSES: Final = (0, 0, 0, 10, 100, 100, 3000, 20_000)
# Valid and invalid values.
NAMES: Final = (("c" * 40, "d" * 40, "e" * 40), ("", "x", "a b", "a\nvars", "-" * 40, "\n" * 40))
HOSTS: Final = (("", "10.0.0.7", "::1", "n.example"), ("a..b", ".", "a b", "a,b", "a\n", "[::1]"))
WORDS: Final = (("", "n.example"), ("a b", "a,b=c", "\n", "\x1f", "=", "x" * 300))
NUMBERS: Final = ((0, 1, 2, 3, 7, 2**31), (2**32 - 1, 2**63 - 1, 2**63, 2**64 - 1))
PORTS: Final = (0, 1, 7000, 65535)
T = TypeVar("T")


class RandomSender:
    """Sends random packets with valid and invalid values to a node."""

    def __init__(self, seed: int, node: LocalNode) -> None:
        self.draw = random.Random(seed)
        self.state = node.state
        self.machine = node.cluster.machine
        self.links: list[ClusterLink] = []

    def open_link(self, node: ClusterNode) -> BusLink:
        """Open a link without a connection. Looking up the address must not raise UnicodeError."""
        node.ip.encode("idna")
        link = BusLink(node, False, self.machine.now)
        self.links.append(link)
        return link

    def pick(self, choices: tuple[tuple[T, ...], tuple[T, ...]]) -> T:
        """Draw a valid value, or rarely an invalid one."""
        return self.draw.choice(choices[self.draw.random() < 0.03])

    def name(self) -> str:
        known = [node.name for node in self.state.nodes.values()]
        return self.draw.choice([*known, self.pick(NAMES)])

    def wide_name(self) -> str:
        """Draw a name and pad it, for a field that the encoder does not pad."""
        return self.name().ljust(message.NAME_LENGTH, "\0")

    def slots(self) -> bytes:
        first = self.draw.randrange(16384)
        last = self.draw.choice([first, 16383])
        return self.draw.choice([message.NO_SLOTS, slot_bitmap((2 << last) - (1 << first))])

    def flags(self) -> int:
        return self.draw.choice([MASTER, REPLICA, self.draw.randrange(65536)])

    def entry(self) -> GossipEntry:
        ping, pong = (self.pick(NUMBERS) & 0xFFFFFFFF for _ in range(2))
        port, bus_port, tls_port = (self.draw.choice(PORTS) for _ in range(3))
        host = self.pick(HOSTS)
        return GossipEntry(self.name(), ping, pong, host, port, bus_port, self.flags(), tls_port)

    def packet(self) -> bytes:
        draw = self.draw
        packet = Packet(draw.choice([message.PING, message.PONG, draw.randrange(11)]), self.name())
        packet.port, packet.bus_port, packet.tls_port = (draw.choice(PORTS) for _ in range(3))
        packet.current_epoch, packet.config_epoch = self.pick(NUMBERS), self.pick(NUMBERS)
        packet.offset, packet.subject_epoch = self.pick(NUMBERS), self.pick(NUMBERS)
        packet.slots, packet.subject_slots = self.slots(), self.slots()
        packet.master = draw.choice(["", self.name()])
        packet.ip = self.pick(HOSTS)
        packet.flags = self.flags()
        packet.mflags = draw.randrange(8)
        packet.subject = self.wide_name()
        if packet.is_ping:
            packet.gossip = [self.entry() for _ in range(draw.randrange(4))]
            packet.hostname, packet.human_name = self.pick(WORDS), self.pick(WORDS)
            packet.shard = draw.choice([None, self.wide_name()])
            if draw.random() < 0.03:
                packet.forgotten = [(self.name(), self.pick(NUMBERS))]
        data = bytearray(encode(packet))
        if draw.random() < 0.1:
            data[draw.randrange(8, len(data))] = draw.randrange(256)
        return bytes(data)

    def link(self) -> ClusterLink:
        """Draw an existing link, or open a new inbound one."""
        if self.draw.random() < 0.2 or not self.links:
            link: ClusterLink = BusLink(None, True, self.machine.now)
            link.peer, link.local = "10.0.0.8", "10.0.0.9"
            self.links.append(link)
        else:
            link = self.draw.choice(self.links)
        if not link.open:
            self.machine.link_opened(link, self.machine.now)
        return link


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LocalNode]:
    local = LocalNode(tmp_path)
    yield local
    local.close()


@pytest.mark.long_except("0", "1")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_random_packets_keep_the_cluster_state_valid(
    seed: int, node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    sender = RandomSender(seed, node)
    machine, state = sender.machine, sender.state
    monkeypatch.setattr(node.cluster.bus, "open", sender.open_link)
    monkeypatch.setattr(node.cluster.bus, "close", sender.links.remove)
    replication = find_component(node.engine.components, Replication)
    now = node.cluster.now()
    received = 0
    for step in range(PACKETS):
        try:
            packet = decode(sender.packet())
        except Malformed:
            continue
        received += 1
        machine.receive(sender.link(), packet, now)
        machine.settle(now)
        now += sender.draw.choice(PAUSES)
        machine.tick(now)
        machine.settle(now)
        assert state.myself.is_replica == replication.is_replica
        if step % 20 == 0:
            state.check()
            again = parse_state(format_state(state), now)
            assert again.myself.name == state.myself.name
    assert received > PACKETS // 2
