"""A node's machine in a cluster of simulated nodes, in virtual time.

Nodes are named by a letter. ``m`` is the machine's own node. ``Stage("abm", x="a")`` is a cluster
of the masters a, b and m, which share the slots and have the config epochs 1, 2 and 3, and of x, a
replica of a. The simulated nodes accept connections and answer pings. The test sends all their
other packets with :meth:`Stage.hear`. Time passes only in :meth:`Stage.run`.
"""

from __future__ import annotations

import re
from random import Random
from typing import Final, NamedTuple

from sentrio.cluster.member.config_file import format_state, parse_state
from sentrio.cluster.plain.machine import PlainMachine
from sentrio.cluster.protocol.driver import ClusterDriver, Settings
from sentrio.cluster.protocol.machine import TICKS_PER_SECOND
from sentrio.cluster.protocol.message import (
    FAIL,
    FAILOVER_AUTH_ACK,
    MEET,
    NAME_LENGTH,
    PING,
    PONG,
    GossipEntry,
    Packet,
    decode,
    encode,
)
from sentrio.cluster.protocol.slot_moves import SlotMigrationDriver
from sentrio.cluster.protocol.state import (
    MASTER,
    PFAIL,
    REPLICA,
    ClusterLink,
    ClusterNode,
    State,
    slot_bitmap,
    slot_bits,
)
from sentrio.node.protocol.slots import SLOTS, iterate_slots

ME: Final = "m"
START: Final = 1_700_000_000_000
TICK: Final = 1000 // TICKS_PER_SECOND
TIMEOUT: Final = 1_000  # cluster-node-timeout
PORT: Final = 7000
BUS_PORT: Final = 17000
OWN_IP: Final = "10.0.0.200"


def full_name(letter: str) -> str:
    """Return the name that a node has on the bus."""
    return letter * NAME_LENGTH


def list_lasting(content: bytes) -> list[list[str]]:
    """Return what a file says about nodes, but for what a restarted node soon learns again."""
    rows = [line.split() for line in content.decode().splitlines()[:-1]]
    return [
        [name, address, re.sub(r",fail\?|,nofailover", "", flags), master, epoch, *slots]
        for name, address, flags, master, _, _, epoch, _, *slots in rows
    ]


class Sent(NamedTuple):
    """A packet that the machine has sent, and the content of its file at that moment."""

    at: int
    to: str
    packet: Packet
    disk: bytes


class Fake:
    """A simulated node: what it reports about itself."""

    def __init__(self, letter: str, ip: str) -> None:
        self.letter = letter
        self.ip = ip
        self.master = ""  # the letter of its master, if it is a replica
        self.slots = 0  # as bits
        self.epoch = 0  # its config epoch
        self.current_epoch = 0
        self.offset = 0
        self.flags = 0  # other than its role
        self.reachable = True
        self.responsive = True
        self.link: ClusterLink | None = None  # the connection that it has opened to the machine


class Stage(ClusterDriver):
    """The machine's outside. The machine has been in the cluster for a few seconds."""

    def __init__(self, masters: str, **replicas: str) -> None:
        self.now = START
        self.settings = Settings()
        self.settings.node_timeout = TIMEOUT
        self.fakes: dict[str, Fake] = {}
        self.sent: list[Sent] = []
        self.actions: list[str] = []  # calls of the machine to the server
        self.logged: list[str] = []
        self.connected: list[str] = []  # the addresses that links were opened to
        self.closed: list[str] = []  # the letters of the nodes whose links were closed
        self.following = ""  # the address of the replicated master
        self.receives_stream = False  # from that address, whatever happens to the bus
        self.offset = 0
        self.silence = 0  # milliseconds since the master last sent data
        self.busy = False  # a script is suspended
        self.is_ahead = False  # the master has restarted without this replica's data
        self.is_diverged = False  # commands of the master have failed here
        self.is_empty = False  # this replica has no data of its shard
        self.is_linked = True  # the replication link is up
        self.is_withholding = False  # this master has restarted without a replica's data
        self.keys: set[int] = set()  # slots that have keys here
        self._ends: dict[ClusterLink, Fake] = {}
        self._opening: list[ClusterLink] = []
        self._pongs: list[ClusterLink] = []
        self.disk = self._form(masters, replicas)
        self.machine: PlainMachine
        self.restart()
        self.run(4_000)
        assert self.machine.state.up
        self.forget_past()

    def _form(self, masters: str, replicas: dict[str, str]) -> bytes:
        """Create the simulated nodes, and return the machine's file."""
        lines: list[str] = []
        for i, letter in enumerate(masters):
            first, end = (SLOTS * n // len(masters) for n in (i, i + 1))
            if letter != ME:
                fake = self.add(letter)
                fake.slots = (1 << end) - (1 << first)
                fake.epoch = i + 1
            lines.append(f"{self._identify(letter)} - 0 0 {i + 1} connected {first}-{end - 1}")
        for letter, master in replicas.items():
            if letter != ME:
                self.add(letter).master = master
            lines.append(f"{self._identify(letter, master)} {full_name(master)} 0 0 0 connected")
        for fake in self.fakes.values():
            fake.current_epoch = len(masters)
        lines.append(f"vars currentEpoch {len(masters)} lastVoteEpoch 0")
        return "\n".join(lines).encode()

    def _identify(self, letter: str, master: str = "") -> str:
        """Return a node's name, address and flags as they are in the file."""
        ip = OWN_IP if letter == ME else self.fakes[letter].ip
        shard = full_name(master or letter)
        flags = ("myself," if letter == ME else "") + ("slave" if master else "master")
        return f"{full_name(letter)} {ip}:{PORT}@{BUS_PORT},,shard-id={shard} {flags}"

    def restart(self) -> None:
        """Start the machine from its file, after a crash if it was running."""
        self._ends.clear()
        self._opening.clear()
        self._pongs.clear()
        for fake in self.fakes.values():
            fake.link = None
        state = parse_state(self.disk, self.now)
        self.disk = format_state(state)
        self.machine = PlainMachine(state, self.settings, self, SlotMigrationDriver(), Random(1))
        if state.myself.master is not None:
            self.follow(state.myself.master)

    # The simulated nodes.

    def add(self, letter: str) -> Fake:
        """Start a node that the machine does not know."""
        fake = self.fakes[letter] = Fake(letter, f"10.0.0.{len(self.fakes) + 1}")
        return fake

    def stop(self, *letters: str) -> None:
        """Make nodes unreachable: they neither accept connections nor answer."""
        self.freeze(*letters)
        for letter in letters:
            self.fakes[letter].reachable = False

    def freeze(self, *letters: str) -> None:
        """Make nodes accept connections without answering."""
        for letter in letters:
            self.fakes[letter].responsive = False

    def resume(self, *letters: str) -> None:
        """Make stopped or frozen nodes work again."""
        for letter in letters:
            self.fakes[letter].reachable = self.fakes[letter].responsive = True

    def move(self, letter: str, ip: str) -> None:
        """Restart a node at another address."""
        fake = self.fakes[letter]
        for link in [link for link, end in self._ends.items() if end is fake]:
            del self._ends[link]
            self.machine.link_lost(link, self.now)
        fake.ip = ip
        fake.link = None

    # Packets to the machine.

    def hear(self, sender: str, type: int = PING, /, **fields: object) -> None:
        """Deliver a packet from a node. ``fields`` replace the values that the node would send."""
        fake = self.fakes[sender]
        if fake.link is None:
            link = fake.link = ClusterLink(None, True, self.now)
            link.peer, link.local = fake.ip, OWN_IP
            self._ends[link] = fake
            self.machine.link_opened(link, self.now)
        self._deliver(fake.link, self._compose(fake, type, fields))
        self.settle()
        self._check_file()

    def _compose(self, fake: Fake, type: int, fields: dict[str, object]) -> Packet:
        packet = Packet(type, full_name(fake.letter))
        packet.port, packet.bus_port = PORT, BUS_PORT
        packet.master = full_name(fake.master)
        packet.flags = fake.flags | (REPLICA if fake.master else MASTER)
        packet.shard = full_name(fake.master or fake.letter)
        packet.current_epoch = fake.current_epoch
        packet.offset = fake.offset
        if fake.master == ME:
            packet.slots = self.machine.myself.slots
            packet.config_epoch = self.machine.myself.config_epoch
        else:
            head = self.fakes[fake.master or fake.letter]
            packet.slots = slot_bitmap(head.slots)
            packet.config_epoch = head.epoch
        for field, value in fields.items():
            setattr(packet, field, value)
        return packet

    def _deliver(self, link: ClusterLink, packet: Packet) -> None:
        self.machine.receive(link, decode(encode(packet)), self.now)

    def describe(self, about: str, flags: int = MASTER, age: int = 0) -> GossipEntry:
        """Return a gossip entry about a node whose last pong was received ``age`` seconds ago."""
        ip = self.fakes[about].ip if about != ME else OWN_IP
        pong = self.now // 1000 - age
        return GossipEntry(full_name(about), 0, pong, ip, PORT, BUS_PORT, flags, 0)

    def introduce(self, letter: str) -> None:
        """Start a master without slots, which the machine learns of by gossip."""
        self.add(letter)
        witness = next(iter(self.fakes))
        self.hear(witness, gossip=[self.describe(letter)])
        self.run(TICK)

    def report(self, sender: str, about: str, *, fails: bool = True) -> None:
        """Deliver gossip in which a node reports another one as failing, or as reachable."""
        self.hear(sender, gossip=[self.describe(about, MASTER | (PFAIL if fails else 0))])

    def fail(self, letter: str, witness: str) -> None:
        """Stop a node, and deliver another node's FAIL message about it."""
        self.stop(letter)
        self.hear(witness, FAIL, subject=full_name(letter))

    def vote(self, *voters: str) -> None:
        """Deliver votes for the machine's node."""
        for voter in voters:
            self.hear(voter, FAILOVER_AUTH_ACK)

    def unassign(self, slot: int) -> None:
        """CLUSTER DELSLOTS on the machine's node."""
        self.machine.state.unassign(slot)
        self.machine.save()
        self.machine.recheck_state()

    # Time.

    def run(self, duration: int) -> None:
        """Let ``duration`` milliseconds pass."""
        end = self.now + duration
        while self.now < end:
            self.now = min(end, self.now + TICK)
            self.machine.tick(self.now)
            self.settle()
        self._check_file()

    def run_until_sent(self, type: int, limit: int = 20_000) -> int:
        """Let time pass until a packet of that type is sent. Return how long that took."""
        start = self.now
        while not any(sent.packet.type == type for sent in self.sent):
            assert self.now < start + limit, self.logged
            self.run(TICK)
        return self.now - start

    def settle(self) -> None:
        """Do what the server does after each event, and let the simulated nodes answer."""
        self.machine.settle(self.now)
        while True:
            opened = [link for link in self._opening if self._find_end(link) is not None]
            pongs, self._pongs = self._pongs, []
            if not opened and not pongs:
                break
            for link in opened:
                fake = self._find_end(link)
                if link in self._opening and fake is not None:
                    self._opening.remove(link)
                    self._ends[link] = fake
                    self.machine.link_opened(link, self.now)
            for link in pongs:
                if link in self._ends:
                    self._deliver(link, self._compose(self._ends[link], PONG, {}))
            self.machine.settle(self.now)
        self._save()

    def _find_end(self, link: ClusterLink) -> Fake | None:
        """Return the node that accepts the connection, if there is one."""
        node = link.node
        assert node is not None
        for fake in self.fakes.values():
            if fake.ip == node.ip and fake.reachable:
                return fake
        return None

    def _save(self) -> None:
        if self.machine.unsaved:
            self.machine.unsaved = False
            self.disk = format_state(self.machine.state)

    def _check_file(self) -> None:
        """Assert that the machine has had saved what must survive a crash."""
        assert list_lasting(self.disk) == list_lasting(format_state(self.machine.state))

    # The outside of the machine.

    def open_link(self, node: ClusterNode) -> ClusterLink:
        link = ClusterLink(node, False, self.now)
        self._opening.append(link)
        self.connected.append(node.ip)
        return link

    def send(self, link: ClusterLink, data: bytes) -> None:
        self._save()
        fake = self._ends[link]
        packet = decode(data)
        self.sent.append(Sent(self.now, fake.letter, packet, self.disk))
        if fake.responsive:
            fake.current_epoch = max(fake.current_epoch, packet.current_epoch)
            if packet.type in (PING, MEET):
                self._pongs.append(link)

    def close_link(self, link: ClusterLink) -> None:
        if link in self._opening:
            self._opening.remove(link)
        fake = self._ends.pop(link, None)
        if fake is not None:
            self.closed.append(fake.letter)
            if fake.link is link:
                fake.link = None

    def follow(self, master: ClusterNode) -> None:
        self.following = master.ip
        self.actions.append(f"follow {master.name[0]}")

    def promote(self) -> None:
        self.following = ""
        self.actions.append("promote")

    def is_following(self, master: ClusterNode) -> bool:
        return self.following != "" and (self.receives_stream or self.following == master.ip)

    def replication_offset(self) -> int:
        return self.offset

    def replication_silence(self) -> int:
        return self.silence

    def is_busy(self) -> bool:
        return self.busy

    def is_ahead_of_master(self) -> bool:
        return self.is_ahead

    def has_diverged(self) -> bool:
        return self.is_diverged

    def lacks_data(self) -> bool:
        return self.is_empty

    def is_connected_to_master(self) -> bool:
        return self.is_linked

    def is_withholding_data(self) -> bool:
        return self.is_withholding

    def pause_writes(self, until: int) -> None:
        self.actions.append(f"pause for {until - self.now}")

    def resume_writes(self) -> None:
        self.actions.append("resume")

    def find_nonempty_slots(self, slots: int) -> int:
        return sum(1 << slot for slot in self.keys) & slots

    def delete_keys(self, slots: int) -> None:
        self.actions += [f"delete {slot}" for slot in iterate_slots(slots)]

    def deliver(self, channel: bytes, message: bytes, sharded: bool) -> None:
        self.actions.append(f"deliver {message.decode()}")

    def log(self, level: str, text: str) -> None:
        self.logged.append(text)

    # Inspection.

    def saved(self) -> State:
        """Return the state in the machine's file."""
        return parse_state(self.disk, self.now)

    def forget_past(self) -> None:
        """Clear the records of what the machine has done."""
        for record in (self.sent, self.actions, self.logged, self.connected, self.closed):
            record.clear()

    def packets(self, type: int, to: str = "") -> list[Packet]:
        """Return the packets of a type that were sent, to one node or to all."""
        return [
            sent.packet for sent in self.sent if sent.packet.type == type and to in ("", sent.to)
        ]

    def receivers(self, type: int) -> str:
        """Return the letters of the nodes that packets of a type were sent to, in order."""
        return "".join(sorted(sent.to for sent in self.sent if sent.packet.type == type))

    def node(self, letter: str) -> ClusterNode:
        """Return the machine's record of a node."""
        return self.machine.state.nodes[full_name(letter)]

    def knows(self, letter: str) -> bool:
        """Return whether the machine knows a node's name."""
        return full_name(letter) in self.machine.state.nodes

    def slots(self, letter: str) -> int:
        """Return a node's slots in the machine's view, as bits."""
        return slot_bits(self.node(letter).slots)

    def owner(self, slot: int) -> str:
        """Return the letter of a slot's owner, or an empty string."""
        owner = self.machine.state.owners[slot]
        return "" if owner is None else owner.name[0]
