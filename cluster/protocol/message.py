"""The packets of the cluster bus: Redis's binary protocol, version 1 (``cluster.h``).

A packet is a header of 2,256 bytes, the same for all types, and a body that depends on the type.
All numbers are big-endian. Texts of fixed width are padded with zero bytes. Sentrio's pings have
its protocol version in the last two of the header's 30 unused bytes.

- PING, PONG, MEET: ``count`` gossip entries of 104 bytes, then ``extensions`` extensions. An
  extension begins with 8 bytes that hold its length (a multiple of 8 that includes them) and its
  type.
  Valkey has extension types for the address that a node announces to clients. Our own type also
  carries per-network addresses. It is sent only to nodes that set :data:`MFLAG_ADDRESSES`, because
  other servers log each extension of an unknown type.
- FAIL: the name of the node that has failed.
- PUBLISH, PUBLISHSHARD: two lengths, the channel, the message.
- UPDATE: a config epoch, a node's name, and the node's slots.
- FAILOVER_AUTH_REQUEST, FAILOVER_AUTH_ACK, MFSTART: an empty body.
- MODULE: a module's ID, the length and type of its payload, and the payload. Our nodes exchange
  their subscriptions (:mod:`.interest`) under an ID of their own, and ignore other modules.

:func:`decode` is strict: the length in the header must match the content, names must be valid, and
the sender's address must be one that can be looked up. It skips extensions of unknown types. It
also skips gossip entries and extensions whose texts the cluster configuration file could not hold,
rather than rejecting the packet, because a correct node may be relaying bad data.
"""

# Compiled by mypyc.
from __future__ import annotations

import struct
from typing import Final, NamedTuple

from sentrio.node.protocol.slots import SLOTS

SIGNATURE: Final = b"RCmb"
VERSION: Final = 1

PING: Final = 0
PONG: Final = 1
MEET: Final = 2
FAIL: Final = 3
PUBLISH: Final = 4
FAILOVER_AUTH_REQUEST: Final = 5
FAILOVER_AUTH_ACK: Final = 6
UPDATE: Final = 7
MFSTART: Final = 8
MODULE: Final = 9
PUBLISHSHARD: Final = 10

# The types' names in CLUSTER INFO.
TYPE_NAMES: Final = (
    *("ping", "pong", "meet", "fail", "publish", "auth-req", "auth-ack", "update", "mfstart"),
    *("module", "publishshard"),
)

# Flags of a packet (``mflags``).
MFLAG_PAUSED: Final = 1 << 0  # the sender has paused its clients for a manual failover
MFLAG_FORCEACK: Final = 1 << 1  # a forced election: vote even if the master is up
MFLAG_EXT_DATA: Final = 1 << 2  # the sender understands extensions
MFLAG_SCANNED: Final = 1 << 19  # a cluster client has just scanned the sender (Sentrio only)
MFLAG_SHARD_SUBSCRIBED: Final = 1 << 20  # the sender has shard subscribers (Sentrio only)
MFLAG_MANAGED: Final = 1 << 21  # the sender is a managed node (Sentrio only)
MFLAG_INTEREST: Final = 1 << 22  # the sender understands PAYLOAD_INTEREST (Sentrio only)
MFLAG_ADDRESSES: Final = 1 << 23  # the sender understands EXTENSION_ADDRESSES (Sentrio only)

EXTENSION_HOSTNAME: Final = 0
EXTENSION_HUMAN_NAME: Final = 1
EXTENSION_FORGOTTEN: Final = 2
EXTENSION_SHARD: Final = 3
EXTENSION_IPV4: Final = 4
EXTENSION_IPV6: Final = 5
EXTENSION_PORT: Final = 6
EXTENSION_TLS_PORT: Final = 7
EXTENSION_ADDRESSES: Final = 0x5E17  # the sender's ClientAddresses, as text
EXTENSION_CATALOG: Final = 0x5E19  # a `Publication`, sent like EXTENSION_ADDRESSES
EXTENSION_MODULES: Final = 0x5E1A  # `ClusterNode.module_features`, sent like EXTENSION_ADDRESSES

MODULE_ID: Final = b"Sentrio\0"
PAYLOAD_INTEREST: Final = 1

NAME_LENGTH: Final = 40
NO_NAME: Final = bytes(NAME_LENGTH)
BITMAP_SIZE: Final = SLOTS // 8
NO_SLOTS: Final = bytes(BITMAP_SIZE)

_HEADER: Final = struct.Struct(">4sIHHHHQQQ40s2048s40s46sH28xHHHHB3s")
_GOSSIP: Final = struct.Struct(">40sII46sHHHH2x")
_EXTENSION: Final = struct.Struct(">IHxx")
_FORGOTTEN: Final = struct.Struct(">40sQ")
_PUBLICATION: Final = struct.Struct(">40sQQ")
_PORT: Final = struct.Struct(">H6x")
_LENGTHS: Final = struct.Struct(">II")
_MODULE: Final = struct.Struct(">8sIB")
_UPDATE: Final = struct.Struct(">Q40s2048s")

HEADER_SIZE: Final = _HEADER.size
# The largest epoch or offset that is accepted. Larger values fit into a packet's 64 bits, but
# incrementing such an epoch could overflow.
MAX_EPOCH_OR_OFFSET: Final = (1 << 63) - 1
PREFIX_SIZE: Final = 8  # signature and total length
# A link that announces a longer packet is closed. The limit is this high to leave room for large
# Pub/Sub messages.
MAX_PACKET_BYTES: Final = 1 << 30


_LETTERS: Final = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
# The characters of IP addresses and host names.
_ADDRESS_BYTES: Final = _LETTERS + b".:-_%"
_PRINTABLE_BYTES: Final = bytes(range(33, 127))
# The characters that a field of the cluster configuration file can hold.
_WORD_BYTES: Final = _PRINTABLE_BYTES.replace(b",", b"")

# Host, port, bus port, port with TLS.
Address = tuple[str, int, int, int]


class Malformed(ValueError):
    """The data is not a valid packet of this protocol. The exception's message says why."""


class Publication(NamedTuple):
    """What a ping says about the sender's catalog and promotion, in a managed cluster.

    catalog         the ID of the sender's catalog, or ""
    epoch           the epoch of the sender's copy of the catalog
    master_epoch    the epoch of the shard's record that promoted the sender; 0 if not a master
    """

    catalog: str
    epoch: int
    master_epoch: int


class GossipEntry:
    """A gossip entry: what the sender knows of another node. Times are in Unix seconds."""

    __slots__ = (
        "name",
        "ping_sent",
        "pong_received",
        "ip",
        "port",
        "bus_port",
        "flags",
        "tls_port",
    )

    def __init__(
        self,
        name: str,
        ping_sent: int,
        pong_received: int,
        ip: str,
        port: int,
        bus_port: int,
        flags: int,
        tls_port: int,
    ) -> None:
        self.name = name
        self.ping_sent = ping_sent
        self.pong_received = pong_received
        self.ip = ip
        self.port = port
        self.bus_port = bus_port
        self.flags = flags
        self.tls_port = tls_port

    @property
    def address(self) -> Address:
        return (self.ip, self.port, self.bus_port, self.tls_port)


class Packet:
    """A packet. Fields that its type does not have keep their defaults."""

    __slots__ = (
        "type",
        "port",
        "bus_port",
        "tls_port",
        "current_epoch",
        "config_epoch",
        "offset",
        "sender",
        "slots",
        "master",
        "ip",
        "flags",
        "down",
        "mflags",
        "protocol_version",
        "gossip",
        "hostname",
        "human_name",
        "shard",
        "client_addresses",
        "module_features",
        "for_valkey",
        "forgotten",
        "publication",
        "subject",
        "channel",
        "message",
        "payload_type",
        "subject_epoch",
        "subject_slots",
    )

    def __init__(self, type: int, sender: str) -> None:
        self.type = type

        # The header, which describes the sender.
        self.sender = sender  # the sender's name
        self.port = 0
        self.bus_port = 0
        self.tls_port = 0  # the client port with TLS; `port` is the one without
        self.current_epoch = 0
        self.config_epoch = 0  # a replica sends its master's config epoch
        self.offset = 0  # the sender's replication offset in bytes
        # The slots of the sender, or of its master: a bitmap of 2,048 bytes, lowest bit first.
        self.slots = NO_SLOTS
        self.master = ""  # the name of the sender's master; "" if the sender is a master
        self.ip = ""  # "": the receiver uses the address that it sees
        self.flags = 0  # as in `ClusterNode.flags`
        self.down = False  # whether the sender considers the cluster to be down
        self.mflags = 0  # a set of MFLAG_... bits
        self.protocol_version = 0  # Sentrio's, in a ping; see `sender_version`

        # The body of PING, PONG and MEET.
        self.gossip: list[GossipEntry] = []
        # Extensions of PING, PONG and MEET. None: the packet lacks that extension.
        self.hostname: str | None = None
        self.human_name: str | None = None
        self.shard: str | None = None
        # The text of the sender's ClientAddresses. decode() does not validate it.
        self.client_addresses = ""
        self.module_features = ""
        # Send `client_addresses` in Valkey's extensions, which cannot hold per-network addresses.
        self.for_valkey = False
        # For each removed node, its name and how many seconds to ignore gossip about it.
        self.forgotten: list[tuple[str, int]] = []
        self.publication: Publication | None = None

        # The body of FAIL and UPDATE: the name of the node that the packet is about. UPDATE also
        # has that node's config epoch and slots.
        self.subject = ""
        self.subject_epoch = 0
        self.subject_slots = NO_SLOTS

        # The body of PUBLISH and PUBLISHSHARD. A MODULE packet puts its payload in `message`, which
        # stays empty if the module ID is not Sentrio's.
        self.channel = b""
        self.message = b""
        self.payload_type = 0  # the type of a MODULE packet's payload

    def swap_ports(self) -> None:
        """Swap the plain and TLS ports. With `tls-cluster`, they are swapped on the wire."""
        self.port, self.tls_port = self.tls_port, self.port
        for entry in self.gossip:
            entry.port, entry.tls_port = entry.tls_port, entry.port

    @property
    def is_ping(self) -> bool:
        """Whether this packet is a PING, PONG or MEET, the types that carry gossip."""
        return self.type <= MEET

    @property
    def sender_version(self) -> int | None:
        """The sender's protocol version if this is a ping of a Sentrio node, and otherwise None."""
        return self.protocol_version if self.is_ping and self.mflags & MFLAG_ADDRESSES else None


def encode(packet: Packet) -> bytes:
    """Return the wire format of a packet.

    >>> data = encode(Packet(PING, "a" * 40))
    >>> data[:4], len(data)
    (b'RCmb', 2256)
    >>> decode(data).type == PING
    True
    """
    count = 0
    extensions: list[bytes] = []
    mflags = packet.mflags
    if packet.is_ping:
        count = len(packet.gossip)
        extensions = _encode_extensions(packet)
        if extensions:
            mflags |= MFLAG_EXT_DATA
        body = b"".join([*map(_encode_gossip, packet.gossip), *extensions])
    elif packet.type == FAIL:
        body = packet.subject.encode()
    elif packet.type in (PUBLISH, PUBLISHSHARD):
        lengths = _LENGTHS.pack(len(packet.channel), len(packet.message))
        body = lengths + packet.channel + packet.message
        count = 1
    elif packet.type == UPDATE:
        body = _UPDATE.pack(packet.subject_epoch, packet.subject.encode(), packet.subject_slots)
    elif packet.type == MODULE and packet.message:
        body = _MODULE.pack(MODULE_ID, len(packet.message), packet.payload_type) + packet.message
    else:
        body = b""
    return (
        _HEADER.pack(
            SIGNATURE,
            HEADER_SIZE + len(body),
            VERSION,
            packet.port,
            packet.type,
            count,
            packet.current_epoch,
            packet.config_epoch,
            packet.offset,
            packet.sender.encode(),
            packet.slots,
            packet.master.encode(),
            packet.ip.encode(),
            len(extensions),
            packet.protocol_version,
            packet.tls_port,
            packet.bus_port,
            packet.flags,
            int(packet.down),
            mflags.to_bytes(3, "little"),
        )
        + body
    )


def _encode_gossip(entry: GossipEntry) -> bytes:
    return _GOSSIP.pack(
        entry.name.encode(),
        entry.ping_sent,
        entry.pong_received,
        entry.ip.encode(),
        entry.port,
        entry.bus_port,
        entry.flags,
        entry.tls_port,
    )


def _encode_extensions(packet: Packet) -> list[bytes]:
    found: list[bytes] = []
    if packet.hostname is not None:
        found.append(_extension(EXTENSION_HOSTNAME, packet.hostname.encode() + b"\0"))
    if packet.human_name is not None:
        found.append(_extension(EXTENSION_HUMAN_NAME, packet.human_name.encode() + b"\0"))
    for name, seconds in packet.forgotten:
        found.append(_extension(EXTENSION_FORGOTTEN, _FORGOTTEN.pack(name.encode(), seconds)))
    if packet.shard is not None:
        found.append(_extension(EXTENSION_SHARD, packet.shard.encode()))
    if packet.publication is not None:
        catalog, epoch, master_epoch = packet.publication
        data = _PUBLICATION.pack(catalog.encode(), epoch, master_epoch)
        found.append(_extension(EXTENSION_CATALOG, data))
    if packet.module_features:
        found.append(_extension(EXTENSION_MODULES, packet.module_features.encode() + b"\0"))
    if packet.for_valkey:
        found += _encode_for_valkey(packet.client_addresses)
    elif packet.client_addresses:
        found.append(_extension(EXTENSION_ADDRESSES, packet.client_addresses.encode() + b"\0"))
    return found


def _encode_for_valkey(client_addresses: str) -> list[bytes]:
    """Encode the parts of ``client_addresses`` that Valkey supports as Valkey's extensions."""
    found: list[bytes] = []
    for part in client_addresses.split(";"):
        name, _, value = part.partition("=")
        if name == "ipv4" or name == "ipv6":
            number = EXTENSION_IPV4 if name == "ipv4" else EXTENSION_IPV6
            found.append(_extension(number, value.encode() + b"\0"))
        elif name == "port" or name == "tls-port":
            number = EXTENSION_PORT if name == "port" else EXTENSION_TLS_PORT
            found.append(_extension(number, _PORT.pack(int(value))))
    return found


def _extension(type: int, data: bytes) -> bytes:
    padded = data + bytes(-len(data) % 8)
    return _EXTENSION.pack(_EXTENSION.size + len(padded), type) + padded


def decode(data: bytes) -> Packet:
    """Decode exactly one complete packet. Raises Malformed if it is invalid or truncated."""
    if len(data) < HEADER_SIZE:
        raise Malformed("shorter than a header")
    (
        signature,
        length,
        version,
        port,
        kind,
        count,
        current_epoch,
        config_epoch,
        offset,
        sender,
        slots,
        master,
        ip,
        extensions,
        protocol_version,
        tls_port,
        bus_port,
        flags,
        down,
        mflags,
    ) = _HEADER.unpack_from(data)
    if signature != SIGNATURE:
        raise Malformed("wrong signature")
    if length != len(data):
        raise Malformed("not of the length in its header")
    if version != VERSION:
        raise Malformed(f"unsupported protocol version {version}")
    if max(current_epoch, config_epoch, offset) > MAX_EPOCH_OR_OFFSET:
        raise Malformed("epoch or offset too large")
    packet = Packet(kind, _name(sender))
    packet.port = port
    packet.bus_port = bus_port
    packet.tls_port = tls_port
    packet.current_epoch = current_epoch
    packet.config_epoch = config_epoch
    packet.offset = offset
    packet.slots = slots
    packet.master = "" if master == NO_NAME else _name(master)
    host = _address(ip)
    if host is None:
        raise Malformed("invalid address")
    packet.ip = host
    packet.flags = flags
    packet.protocol_version = protocol_version
    packet.down = down != 0
    packet.mflags = int.from_bytes(mflags, "little")
    if kind <= MEET:
        _decode_ping(packet, data, count, extensions if packet.mflags & MFLAG_EXT_DATA else 0)
    elif kind == FAIL:
        _expect(data, NAME_LENGTH)
        packet.subject = _name(data[HEADER_SIZE:])
    elif kind in (PUBLISH, PUBLISHSHARD):
        _decode_message(packet, data)
    elif kind == UPDATE:
        _expect(data, _UPDATE.size)
        epoch, name, packet.subject_slots = _UPDATE.unpack_from(data, HEADER_SIZE)
        if epoch > MAX_EPOCH_OR_OFFSET:
            raise Malformed("epoch too large")
        packet.subject_epoch = epoch
        packet.subject = _name(name)
    elif kind in (FAILOVER_AUTH_REQUEST, FAILOVER_AUTH_ACK, MFSTART):
        _expect(data, 0)
    elif kind != MODULE:
        raise Malformed(f"unknown type {kind}")
    elif data.startswith(MODULE_ID, HEADER_SIZE) and len(data) >= HEADER_SIZE + _MODULE.size:
        packet.payload_type = _MODULE.unpack_from(data, HEADER_SIZE)[2]
        packet.message = data[HEADER_SIZE + _MODULE.size :]
    return packet


def _expect(data: bytes, size: int) -> None:
    if len(data) != HEADER_SIZE + size:
        raise Malformed("wrong length of the body for its type")


def _decode_ping(packet: Packet, data: bytes, count: int, extensions: int) -> None:
    at = HEADER_SIZE
    if at + count * _GOSSIP.size > len(data):
        raise Malformed("fewer gossip entries than in its header")
    for _ in range(count):
        name, ping, pong, ip, port, bus_port, flags, tls_port = _GOSSIP.unpack_from(data, at)
        at += _GOSSIP.size
        host = _address(ip)
        if host is not None:
            packet.gossip.append(
                GossipEntry(_name(name), ping, pong, host, port, bus_port, flags, tls_port)
            )
    for _ in range(extensions):
        if at + _EXTENSION.size > len(data):
            raise Malformed("fewer extensions than in its header")
        length, kind = _EXTENSION.unpack_from(data, at)
        if length < _EXTENSION.size or length % 8 or at + length > len(data):
            raise Malformed("invalid length of an extension")
        _decode_extension(packet, kind, data[at + _EXTENSION.size : at + length])
        at += length
    if at != len(data):
        raise Malformed("data after the last extension")


def _decode_extension(packet: Packet, type: int, data: bytes) -> None:
    if type == EXTENSION_HOSTNAME:
        packet.hostname = _word(data, _WORD_BYTES)
    elif type == EXTENSION_HUMAN_NAME:
        packet.human_name = _word(data, _WORD_BYTES)
    elif type == EXTENSION_FORGOTTEN:
        if len(data) < _FORGOTTEN.size:
            raise Malformed("truncated extension about a forgotten node")
        name, seconds = _FORGOTTEN.unpack_from(data)
        packet.forgotten.append((_name(name), seconds))
    elif type == EXTENSION_SHARD:
        if len(data) < NAME_LENGTH:
            raise Malformed("truncated extension about the shard")
        packet.shard = _name(data[:NAME_LENGTH])
    elif type == EXTENSION_ADDRESSES:
        packet.client_addresses = _word(data, _PRINTABLE_BYTES) or ""
    elif type == EXTENSION_MODULES:
        packet.module_features = _word(data, _PRINTABLE_BYTES) or ""
    elif type == EXTENSION_CATALOG:
        if len(data) < _PUBLICATION.size:
            raise Malformed("truncated extension about the catalog")
        catalog, epoch, master_epoch = _PUBLICATION.unpack_from(data)
        name = "" if catalog == NO_NAME else _name(catalog)
        packet.publication = Publication(name, epoch, master_epoch)
    elif type == EXTENSION_IPV4:
        # Redis 8 uses this extension type for a secret of 40 hexadecimal digits, so accept only the
        # characters of an IPv4 address.
        _add_address(packet, "ipv4", _word(data, b"0123456789."))
    elif type == EXTENSION_IPV6:
        _add_address(packet, "ipv6", _word(data, _ADDRESS_BYTES))
    elif type == EXTENSION_PORT:
        _add_address(packet, "port", str(int.from_bytes(data[:2], "big")))
    elif type == EXTENSION_TLS_PORT:
        _add_address(packet, "tls-port", str(int.from_bytes(data[:2], "big")))


def _add_address(packet: Packet, name: str, value: str | None) -> None:
    """Append ``name=value`` to the packet's client addresses, unless the value is None or empty."""
    if value:
        before = f"{packet.client_addresses};" if packet.client_addresses else ""
        packet.client_addresses = f"{before}{name}={value}"


def _decode_message(packet: Packet, data: bytes) -> None:
    if len(data) < HEADER_SIZE + _LENGTHS.size:
        raise Malformed("truncated message")
    channel, message = _LENGTHS.unpack_from(data, HEADER_SIZE)
    _expect(data, _LENGTHS.size + channel + message)
    middle = HEADER_SIZE + _LENGTHS.size + channel
    packet.channel = data[middle - channel : middle]
    packet.message = data[middle:]


def _name(data: bytes) -> str:
    """Decode the name of a node or a shard. Raises Malformed."""
    if not data.isalnum():
        raise Malformed("invalid name of a node or shard")
    return data.decode("ascii")


def _word(data: bytes, allowed: bytes) -> str | None:
    """Decode ``data`` up to its first zero byte. Return None if a byte is not in ``allowed``."""
    text = data.partition(b"\0")[0]
    return None if text.translate(None, allowed) else text.decode("ascii")


def _address(data: bytes) -> str | None:
    """Decode an IP address or host name, which may be empty. Return None if it is invalid."""
    text = _word(data, _ADDRESS_BYTES)
    if text is not None and (text.startswith(".") or ".." in text):
        return None  # looking up a name with an empty label would raise an error
    return text


class PacketSplitter:
    """Splits the byte stream of a link into packets of at most ``MAX_PACKET_BYTES``.

    >>> data = encode(Packet(PING, "a" * 40))
    >>> splitter = PacketSplitter()
    >>> splitter.feed(data[:100])
    []
    >>> splitter.feed(data[100:] + data) == [data, data]
    True
    """

    __slots__ = ("_chunks", "_size", "_wanted", "_bytes_to_skip")

    def __init__(self) -> None:
        self._chunks: list[bytes] = []  # received data of an incomplete packet
        self._size = 0  # bytes in `_chunks`
        self._wanted = PREFIX_SIZE  # bytes needed before parsing can continue
        self._bytes_to_skip = 0  # the outstanding bytes of a discarded packet

    def feed(self, data: bytes) -> list[bytes]:
        """Add received data, and return the packets that it completes, still encoded.

        Raises Malformed if the stream is not of this protocol. It must not be fed after that.
        """
        if self._bytes_to_skip:
            count = min(self._bytes_to_skip, len(data))
            self._bytes_to_skip -= count
            data = data[count:]
            if not data:
                return []
        self._chunks.append(data)
        self._size += len(data)
        if self._size < self._wanted:
            return []
        buffer = b"".join(self._chunks)
        packets: list[bytes] = []
        at = 0
        while True:
            rest = len(buffer) - at
            self._wanted = PREFIX_SIZE
            if rest < PREFIX_SIZE:
                break
            length = int.from_bytes(buffer[at + 4 : at + 8], "big")
            if (
                not buffer.startswith(SIGNATURE, at)
                or not HEADER_SIZE <= length <= MAX_PACKET_BYTES
            ):
                raise Malformed("Bad message length or signature received from Cluster bus.")
            self._wanted = length
            if rest < length:
                break
            packets.append(buffer[at : at + length])
            at += length
        self._chunks = [buffer[at:]]
        self._size = len(buffer) - at
        return packets

    def starts_with(self, prefix: bytes) -> bool:
        """Return whether the buffered data begin with ``prefix``."""
        return b"".join(self._chunks).startswith(prefix)

    def peek_sender(self) -> str:
        """Return the sender of the incomplete packet. The packet's header must have arrived."""
        header = b""
        for part in self._chunks:
            header += part[:HEADER_SIZE]
            if len(header) >= HEADER_SIZE:
                break
        name: bytes = _HEADER.unpack_from(header)[9]
        return name.decode("latin-1")

    def skip(self) -> None:
        """Discard the buffered part of the incomplete packet, and the rest as it arrives."""
        self._bytes_to_skip = self._wanted - self._size
        self._chunks = []
        self._size = 0
        self._wanted = PREFIX_SIZE

    @property
    def size(self) -> int:
        """The number of buffered bytes of the incomplete packet."""
        return self._size
