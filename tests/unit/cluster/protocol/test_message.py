"""The packets of the cluster bus: encoded packets are decoded, and anything else is refused."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sentrio.cluster.protocol import message
from sentrio.cluster.protocol.message import (
    GossipEntry,
    Malformed,
    Packet,
    PacketSplitter,
    decode,
    encode,
)

names = st.text("0123456789abcdef", min_size=40, max_size=40)
hosts = st.text("abc:0123456789", max_size=45) | st.just("node-1.example") | st.just("10.0.0.1")
ports = st.integers(0, 65535)
epochs = st.integers(0, message.MAX_EPOCH_OR_OFFSET)
bitmaps = st.integers(0, 1000).map(lambda seed: random.Random(seed).randbytes(2048))


@st.composite
def packets(draw: st.DrawFn) -> Packet:
    """Draw any packet that a node may send."""
    kinds = [kind for kind in range(11) if kind != message.MODULE]
    packet = Packet(draw(st.sampled_from(kinds)), draw(names))
    packet.port, packet.bus_port, packet.tls_port = draw(ports), draw(ports), draw(ports)
    packet.current_epoch, packet.config_epoch = draw(epochs), draw(epochs)
    packet.offset = draw(epochs)
    packet.slots = draw(st.sampled_from([message.NO_SLOTS, bytes([255]) * 2048]) | bitmaps)
    packet.master = draw(st.just("") | names)
    packet.ip = draw(hosts)
    packet.flags = draw(ports)
    packet.down = draw(st.booleans())
    packet.mflags = draw(st.sampled_from([0, message.MFLAG_PAUSED, message.MFLAG_FORCEACK]))
    if packet.is_ping:
        seconds = st.integers(0, 2**32 - 1)
        entries = st.builds(GossipEntry, names, seconds, seconds, hosts, ports, ports, ports, ports)
        packet.gossip = draw(st.lists(entries, max_size=5))
        texts = st.none() | st.text("abcdef.-", min_size=1, max_size=60)
        packet.hostname, packet.human_name = draw(texts), draw(texts)
        packet.shard = draw(st.none() | names)
        packet.forgotten = draw(st.lists(st.tuples(names, epochs), max_size=2))
        packet.client_addresses = draw(st.text("abcdef.-,;=/:", max_size=60))
    elif packet.type in (message.PUBLISH, message.PUBLISHSHARD):
        packet.channel, packet.message = draw(st.binary(max_size=50)), draw(st.binary(max_size=50))
    elif packet.type == message.FAIL:
        packet.subject = draw(names)
    elif packet.type == message.UPDATE:
        packet.subject, packet.subject_epoch = draw(names), draw(epochs)
        packet.subject_slots = draw(bitmaps)
    return packet


def attributes(kind: type) -> list[str]:
    """Return the names of a class's attributes, compiled or not."""
    return list(getattr(kind, "__mypyc_attrs__", None) or kind.__dict__["__slots__"])


def fields(packet: Packet) -> dict[str, object]:
    """Return all fields of a packet, without the flag for extensions."""
    found = {name: getattr(packet, name) for name in attributes(Packet)}
    found["gossip"] = [
        [getattr(entry, name) for name in attributes(GossipEntry)] for entry in packet.gossip
    ]
    found["mflags"] = packet.mflags & ~message.MFLAG_EXT_DATA
    return found


@given(packets())
def test_packets_round_trip(packet: Packet) -> None:
    wire = encode(packet)
    assert int.from_bytes(wire[4:8], "big") == len(wire)
    assert fields(decode(wire)) == fields(packet)


@given(packets(), st.data())
def test_damaged_packets_are_refused_or_harmless(packet: Packet, data: st.DataObject) -> None:
    wire = bytearray(encode(packet))
    for _ in range(data.draw(st.integers(1, 4))):
        at = data.draw(st.integers(0, len(wire) - 1))
        wire[at] = data.draw(st.integers(0, 255))
    cut = data.draw(st.integers(0, len(wire)))
    for damaged in (bytes(wire), bytes(wire[:cut]), bytes(wire) + b"\0" * (cut % 9)):
        try:
            decode(damaged)
        except Malformed:
            continue


@pytest.mark.parametrize(
    ("damage", "why"),
    [
        (lambda wire: b"RCmc" + wire[4:], "signature"),
        (lambda wire: wire + b"\0", "length in its header"),
        (lambda wire: wire[:9] + b"\2" + wire[10:], "version 2"),
        (lambda wire: wire[:13] + b"\x63" + wire[14:], "unknown type"),
        (lambda wire: wire[:15] + b"\1" + wire[16:], "fewer gossip"),
        (lambda wire: wire[:100], "shorter"),
    ],
)
def test_malformed_packet_is_rejected_with_a_reason(damage: object, why: str) -> None:
    assert callable(damage)
    with pytest.raises(Malformed, match=why):
        decode(damage(encode(Packet(message.PING, "a" * 40))))


def test_addresses_for_clients_in_valkeys_extensions() -> None:
    """The numbers and forms are those of packets of Valkey 9.1.2."""
    packet = Packet(message.PING, "a" * 40)
    simple = "ipv4=1.2.3.4;ipv6=::5;port=1111;tls-port=2222"
    packet.client_addresses = f"{simple};for=10.0.0.0/8,host,7000"
    packet.for_valkey = True
    wire = encode(packet)
    assert wire.endswith(
        b"\0\0\0\x10\0\4\0\x001.2.3.4\0"
        b"\0\0\0\x10\0\5\0\0::5\0\0\0\0\0"
        b"\0\0\0\x10\0\6\0\0\4W\0\0\0\0\0\0"
        b"\0\0\0\x10\0\7\0\0\x08\xae\0\0\0\0\0\0"
    )
    assert decode(wire).client_addresses == simple


def test_the_secret_of_redis_8_is_no_address() -> None:
    """Redis 8 uses the number of Valkey's extension for IPv4 addresses."""
    packet = Packet(message.PING, "a" * 40)
    packet.shard = "5e" * 20
    wire = bytearray(encode(packet))
    wire[-44:-42] = b"\0\4"  # the extension's type
    assert decode(bytes(wire)).client_addresses == ""


def test_unknown_extensions_are_left_out() -> None:
    packet = Packet(message.PING, "a" * 40)
    packet.hostname = "node.example"
    wire = bytearray(encode(packet))
    extension = len(wire) - 24
    assert wire[extension : extension + 4] == (24).to_bytes(4, "big")
    wire[extension + 5] = 77
    assert decode(bytes(wire)).hostname is None


@given(st.integers(0, 1000), st.data())
def test_splitter_reassembles_fragmented_packets(seed: int, data: st.DataObject) -> None:
    sent = [Packet(message.PONG, "a" * 40) for _ in range(seed % 4 + 1)]
    for packet in sent[::2]:
        packet.hostname = "node.example"
    stream = b"".join(map(encode, sent))
    splitter = PacketSplitter()
    found: list[bytes] = []
    while stream:
        size = data.draw(st.integers(300, 4000))
        found += splitter.feed(stream[:size])
        stream = stream[size:]
    assert found == list(map(encode, sent))
    assert splitter.size == 0


@pytest.mark.parametrize(
    "stream", [b"GET / HTTP/1.1\r\n\r\n", b"RCmb\0\0\0\1", b"RCmb\xff\xff\xff\xff"]
)
def test_splitter_rejects_a_foreign_protocol(stream: bytes) -> None:
    with pytest.raises(Malformed):
        PacketSplitter().feed(stream)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        *(("ip", host) for host in ("a..b", ".a", "a b", "a,b", "a\n", "[::1]")),
        *(("sender", name) for name in ("", "a" * 39, "a" * 39 + " ", "a" * 39 + "\n")),
        *(("master", name) for name in ("a" * 39, "a" * 39 + ",")),
        ("current_epoch", 1 << 63),
        ("config_epoch", (1 << 64) - 1),
    ],
)
def test_packet_with_an_unstorable_field_is_rejected(field: str, value: object) -> None:
    packet = Packet(message.MEET, "a" * 40)
    setattr(packet, field, value)
    with pytest.raises(Malformed):
        decode(encode(packet))


def test_invalid_hostnames_and_gossip_entries_are_dropped() -> None:
    packet = Packet(message.PING, "a" * 40)
    hosts = ("10.0.0.1", "a..b", "a b", "node.example")
    packet.gossip = [GossipEntry("b" * 40, 0, 0, host, 1, 2, 1, 0) for host in hosts]
    packet.hostname, packet.human_name, packet.shard = "a b", "eve,x", "c" * 40
    found = decode(encode(packet))
    assert [entry.ip for entry in found.gossip] == ["10.0.0.1", "node.example"]
    assert (found.hostname, found.human_name, found.shard) == (None, None, "c" * 40)
