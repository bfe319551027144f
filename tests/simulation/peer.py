"""A node of a simulated cluster: the real state machine, and a simulated server around it.

The data are only a count of writes and the name of the history that they belong to. This is enough
to compare replicas. A replica catches up with its master while the two can reach each other.
"""

from __future__ import annotations

import random
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.cluster.member.commands.topology import TopologyEncoder
from sentrio.cluster.member.config_file import format_state, parse_state
from sentrio.cluster.plain.machine import PlainMachine
from sentrio.cluster.protocol.driver import ClusterDriver, Settings
from sentrio.cluster.protocol.message import FAILOVER_AUTH_ACK, decode
from sentrio.cluster.protocol.slot_moves import SlotMigrationDriver
from sentrio.cluster.protocol.state import (
    MASTER,
    MYSELF,
    ClusterLink,
    ClusterNode,
    State,
    random_name,
)
from sentrio.node.engine.component import MAX_IDLE_SECONDS
from sentrio.node.protocol.client_addresses import UNIFORM
from tests.simulation.hosts import Host, Wire
from tests.simulation.timeline import Planned

if TYPE_CHECKING:
    from tests.simulation.bus_world import BusWorld

TICK: Final = 0.1
EPOCH_MS: Final = 1_700_000_000_000
FIRST_BUS_PORT: Final = 20_000
LATE_DUPLICATE: Final = 5
"""How many times as long as a packet its duplicate travels."""


class SimulatedLink(ClusterLink):
    """A link of the cluster bus, and its connection."""

    def __init__(self, wire: Wire, node: ClusterNode | None, now: int) -> None:
        super().__init__(node, wire.inbound, now)
        self.wire = wire
        self.local = wire.end.host
        self.peer = wire.end.peer.host


class Peer(Host, ClusterDriver):
    """One node. ``port`` identifies it in the world, even if it restarts."""

    def __init__(self, world: BusWorld, port: int) -> None:
        super().__init__(world.network, f"10.0.0.{port % 250 + 1}", port)
        self.world = world
        self.draw = random.Random(f"{world.seed} {port}")
        self.settings = Settings()
        self.links: dict[Wire, SimulatedLink] = {}
        self.disk = b""
        self.client_addresses = UNIFORM  # what its configuration announces to clients
        self.skew = self.draw.uniform(-2000, 2000)  # of its clock from the world's, in milliseconds
        self.drift = self.draw.uniform(0.999, 1.001)
        self.offset = 0
        self.history = ""
        self.followed: ClusterNode | None = None
        self.heard_at = 0.0
        self.paused_until = 0.0
        self.machine: PlainMachine
        self.topology: TopologyEncoder
        self._serial = 0  # number of the last save that was begun, in all lives
        self._unsaved = 0  # the same, or 0 when that save is complete
        self._written = 0  # number of the save whose content is on the disk
        self._held: list[tuple[int, SimulatedLink, bytes]] = []
        self._idling = False
        self._planned = Planned(0.0, self.save)

    @property
    def migration_driver(self) -> SlotMigrationDriver:
        """A driver that does nothing: without data, the node moves no slots."""
        return SlotMigrationDriver()

    @property
    def name(self) -> str:
        return self.machine.myself.name

    def now(self) -> int:
        """Return its own time, in Unix milliseconds."""
        return int(EPOCH_MS + self.skew + self.world.timeline.now * 1000 * self.drift)

    # Lives.

    def start(self) -> None:
        """Start with the state on the disk."""
        self.boot()
        self.followed = None
        self.paused_until = 0.0
        self._unsaved = 0
        self._held.clear()
        if self.disk:
            state = parse_state(self.disk, self.now())
        else:
            state = State(ClusterNode(random_name(self.draw), MYSELF | MASTER, self.now()))
            state.myself.shard = random_name(self.draw)
        myself = state.myself
        myself.ip = self.ip
        myself.port = self.port - 10_000
        myself.bus_port = self.port
        state.set_client_addresses(myself, self.client_addresses)
        self.machine = PlainMachine(state, self.settings, self, self.migration_driver, self.draw)
        self.topology = TopologyEncoder(state, self.replication_offset)
        self.save()
        if myself.master is not None:
            self.follow(myself.master)
        self._plan_tick(self.draw.random() * TICK)

    def crash(self, lose_disk: bool, *, power: bool = False) -> None:
        """End the process. What is not on the disk is lost, and with ``lose_disk`` everything."""
        self.halt(power=power)
        self.links.clear()
        self._held.clear()
        if lose_disk:
            self.disk = b""
            self.offset = 0
            self.history = ""

    def save(self) -> None:
        """Write the machine's state to the disk at once."""
        self.machine.unsaved = False
        self._serial += 1
        self._written = self._serial
        self.disk = format_state(self.machine.state)

    # Events.

    def _tick(self, life: int) -> None:
        if not self.lives(life):
            return
        self._replicate()
        self.machine.tick(self.now())
        self.settle()
        # Like the server, idle longer if there is nothing to do, until something happens.
        rest = min(self.machine.idle_time(self.now()) / 1000, MAX_IDLE_SECONDS)
        self._idling = rest > TICK
        self._plan_tick(max(TICK, rest) * self.draw.uniform(0.95, 1.3))

    def _plan_tick(self, delay: float) -> None:
        life = self.life
        self._planned.cancel()
        self._planned = self.world.timeline.after(delay, lambda: self._tick(life))

    def accept(self, wire: Wire) -> None:
        self.links[wire] = SimulatedLink(wire, None, self.now())
        self.connected(wire)

    def connected(self, wire: Wire) -> None:
        self.machine.link_opened(self.links[wire], self.now())
        self.settle()

    def disconnected(self, wire: Wire, reason: str) -> None:
        self.machine.link_lost(self.links.pop(wire), self.now())
        self.settle()

    def take(self, wire: Wire, message: object) -> None:
        assert isinstance(message, bytes)
        self.machine.receive(self.links[wire], decode(message), self.now())
        self.settle()

    def settle(self) -> None:
        """Do what the server does after each event."""
        self.machine.settle(self.now())
        self._hold_unsaved()
        if self._idling and self.machine.idle_time(self.now()) < TICK * 1000:
            self._idling = False
            self._plan_tick(TICK)
        self.world.check_peer(self)

    def _hold_unsaved(self) -> None:
        """Begin to save. Nothing is sent until the save is complete."""
        if not self.machine.unsaved:
            return
        self.machine.unsaved = False
        self._serial += 1
        number = self._unsaved = self._serial
        content = format_state(self.machine.state)
        life = self.life
        delay = self.draw.expovariate(1 / self.world.disk_slowness)
        self.world.timeline.after(delay, lambda: self._saved(life, number, content))

    def _saved(self, life: int, number: int, content: bytes) -> None:
        if not self.lives(life):
            return
        # Saves may complete out of order. The newest content stays.
        if number > self._written:
            self._written = number
            self.disk = content
        kept = []
        for entry in self._held:
            if entry[0] <= number:
                self._post(entry[1], entry[2])
            else:
                kept.append(entry)
        self._held = kept
        if number == self._unsaved:
            self._unsaved = 0

    # Replication.

    def _replicate(self) -> None:
        """Simulate a tenth of a second of writes, or of catching up with the master."""
        myself = self.machine.myself
        world = self.world
        if myself.is_master:
            if (
                myself.slot_count
                and self.machine.state.up
                and world.timeline.now > self.paused_until
            ):
                self.offset += self.draw.randrange(0, 50)
            return
        master = self.followed
        source = world.find(master.name) if master is not None else None
        if source is None or not source.alive or self.network.is_cut(self.ip, source.ip):
            return
        self.heard_at = world.timeline.now
        if source.history != self.history:
            self.history = source.history
            self.offset = source.offset if self.draw.random() < 0.3 else 0
        behind = max(0, source.offset - self.offset)
        self.offset += min(behind, self.draw.randrange(0, 200))

    # The machine's outside.

    def open_link(self, node: ClusterNode) -> ClusterLink:
        wire = self.dial(node.ip, node.bus_port)
        link = self.links[wire] = SimulatedLink(wire, node, self.now())
        return link

    def send(self, link: ClusterLink, data: bytes) -> None:
        assert isinstance(link, SimulatedLink)
        self._hold_unsaved()
        if data[12:14] == bytes((0, FAILOVER_AUTH_ACK)):
            self.world.note_peer_vote(self, link)
        if self._unsaved:
            self._held.append((self._unsaved, link, data))
        else:
            self._post(link, data)

    def _post(self, link: SimulatedLink, data: bytes) -> None:
        """Send a packet. Some arrive again later, with a state that is outdated by then."""
        link.wire.send(data)
        if self.draw.random() < self.world.duplication:
            delay = self.draw.expovariate(1 / (LATE_DUPLICATE * self.network.latency))
            self.world.timeline.after(delay, partial(link.wire.send, data))

    def close_link(self, link: ClusterLink) -> None:
        assert isinstance(link, SimulatedLink)
        self.links.pop(link.wire, None)
        link.wire.close()

    def follow(self, master: ClusterNode) -> None:
        self.followed = master

    def promote(self) -> None:
        if self.followed is not None:
            self.world.note_promotion(self, self.followed.name)
        self.followed = None
        self.history = random_name(self.draw)

    def is_following(self, master: ClusterNode) -> bool:
        return self.followed is not None

    def replication_offset(self) -> int:
        return self.offset

    def replication_silence(self) -> int:
        return int((self.world.timeline.now - self.heard_at) * 1000)

    def pause_writes(self, until: int) -> None:
        self.paused_until = self.world.timeline.now + (until - self.now()) / 1000

    def resume_writes(self) -> None:
        self.paused_until = 0.0

    def find_nonempty_slots(self, slots: int) -> int:
        return 0

    def delete_keys(self, slots: int) -> None:
        return None

    def deliver(self, channel: bytes, message: bytes, sharded: bool) -> None:
        return None

    def log(self, level: str, text: str) -> None:
        if level in ("notice", "warning"):
            self.world.trace.note(str(self.port), text)
