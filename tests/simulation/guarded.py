"""The world of monitored clusters: nodes, the sentinels that monitor them, and all kinds of faults.

The nodes are those of the world of the cluster, with ``cluster-replica-no-failover``: only
operators and sentinels promote replicas. The sentinels are those of the world of the sentinels.

What must hold after each step:

- In an epoch of the sentinels, each master has one leader at most, and at most one replica is
  promoted to replace it. (SENTINEL FAILOVER is an operator's request, and needs no votes.)
- A sentinel votes once in an epoch for each master.
- No sentinel sends a replica a TAKEOVER of slots that, as far as the sentinel knows, belong to
  another master.
- Each node's state is consistent.

What must hold within a few minutes after the last fault:

- All nodes agree on the owner of each slot, which is running.
- Each slot whose move was acknowledged belongs to the target of the move, or to a node that was
  promoted in its place.
- All sentinels have the same names for the shards, and agree on their masters and epochs.

Then a majority of the masters is killed at once, for good. Each of them that has a replica is
replaced, and the cluster works again without them.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.cluster.member.description import describe_nodes
from sentrio.cluster.protocol.state import slot_bits
from sentrio.node.protocol.resp import Error, Reply
from sentrio.node.protocol.slots import SLOTS
from sentrio.sentinel.monitor.machine import CommandRefused, InstanceRequest
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    FORCE_FAILOVER,
    S_DOWN,
    Instance,
    Master,
    MonitoredCluster,
    ReplicaInstance,
)
from tests.simulation.bus_world import BusWorld
from tests.simulation.hosts import Host, Wire
from tests.simulation.monitoring_world import MonitoringWorld
from tests.simulation.network import both_ways
from tests.simulation.peer import FIRST_BUS_PORT, Peer, SimulatedLink
from tests.simulation.schedule import Deed
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.simulation.watching import Sentinel
from tests.workload.platform import Broken

TURBULENCE: Final = 60.0
CONVERGENCE: Final = 240.0
RECOVERY: Final = 120.0
BUS_DISTANCE: Final = 10_000
NAME: Final = "shop"


class Member(Host):
    """A node's port for clients, to which sentinels connect."""

    def __init__(self, world: GuardedWorld, peer: Peer) -> None:
        super().__init__(world.network, peer.ip, peer.port - BUS_DISTANCE)
        self.world = world
        self.peer = peer
        self.run_id = ""
        self.clients: dict[Wire, None] = {}
        self.subscribers: dict[Wire, None] = {}

    def start(self) -> None:
        """Start the node, with a new run ID."""
        self.boot()
        self.run_id = f"{self.world.draw.getrandbits(160):040x}"
        self.peer.start()

    def crash(self, *, power: bool) -> None:
        """Kill the node, or (``power``) cut the power of its host."""
        self.halt(power=power)
        self.clients.clear()
        self.subscribers.clear()
        self.peer.crash(lose_disk=False, power=power)

    # The interface of a host.

    def accept(self, wire: Wire) -> None:
        self.clients[wire] = None

    def disconnected(self, wire: Wire, reason: str) -> None:
        self.clients.pop(wire, None)
        self.subscribers.pop(wire, None)

    def take(self, wire: Wire, message: object) -> None:
        assert isinstance(message, list)
        if wire not in self.clients:
            return
        reply = self._execute(wire, [word.decode() for word in message])
        if wire not in self.subscribers:
            wire.send(reply)

    def _execute(self, wire: Wire, words: list[str]) -> Reply:
        match words[0].upper(), words[1:]:
            case "PING", _:
                return b"PONG"
            case "CLIENT", _:
                return b"OK"
            case "INFO", _:
                return self._inform()
            case "SUBSCRIBE", _:
                self.subscribers[wire] = None
                return b"OK"
            case "PUBLISH", [channel, payload]:
                self.world.publish(self, (channel.encode(), payload.encode()))
                return 0
            case "CLUSTER", ["NODES"]:
                return describe_nodes(self.peer.machine.state).encode()
            case "CLUSTER", ["MYSHARDID"]:
                if not self.world.has_shard_ids:
                    return Error(b"ERR unknown subcommand 'MYSHARDID'. Try CLUSTER HELP.")
                return self.peer.machine.myself.shard.encode()
            case "CLUSTER", ["FAILOVER", *how]:
                return self._fail_over(how == ["TAKEOVER"])
            case "CLUSTER", ["SETSLOT", slot, "NODE", name]:
                machine = self.peer.machine
                node = machine.state.find(name)
                assert node is not None
                machine.ownership.set_slot(int(slot), node, self.peer.now())
                self._settle()
                return b"OK"
            case _:
                raise AssertionError(f"unexpected command: {words}")

    def publish(self, message: tuple[bytes, bytes]) -> None:
        """Send a message to the clients that have subscribed at this node."""
        for subscriber in self.subscribers:
            subscriber.send(message)

    def _fail_over(self, takeover: bool) -> Reply:
        machine = self.peer.machine
        if machine.myself.is_master:
            return Error(b"ERR You should send CLUSTER FAILOVER to a replica")
        master = machine.myself.master
        if master is None:
            return Error(b"ERR I'm a replica but my master is unknown to me")
        machine.now = self.peer.now()
        if takeover:
            machine.manual_failover.reset()
            machine.ownership.bump_epoch()
            machine.ownership.take_over()
        elif master.failed or master.link is None or not master.link.open:
            return Error(b"ERR Master is down or failed, please use CLUSTER FAILOVER FORCE")
        else:
            machine.manual_failover.begin(self.peer.now(), force=False)
        self._settle()
        return b"OK"

    def _settle(self) -> None:
        """Save the state, as a node does before it replies to a client."""
        self.peer.save()
        self.peer.settle()

    def _inform(self) -> bytes:
        peer = self.peer
        lines = [f"run_id:{self.run_id}"]
        master = peer.machine.myself.master
        if peer.machine.myself.is_master or master is None:
            lines.append("role:master")
        else:
            silence = self.world.timeline.now - peer.heard_at
            up = peer.heard_at > 0 and silence < 1.0
            lines += [
                "role:slave",
                f"master_host:{master.ip}",
                f"master_port:{master.port}",
                f"master_link_status:{'up' if up else 'down'}",
                f"slave_repl_offset:{peer.offset}",
                "slave_priority:100",
                "replica_announced:1",
            ]
            if not up:
                lines.append(f"master_link_down_since_seconds:{int(silence)}")
        return ("\r\n".join(lines) + "\r\n").encode()


class GuardedWorld(BusWorld, MonitoringWorld):
    """One run, from one seed."""

    def __init__(self, seed: int, trace: Trace, timeline: Timeline) -> None:
        super().__init__(seed, trace, timeline)
        self.network.latency = self.draw.choice([0.001, 0.01, 0.03])
        self.disk_slowness = self.draw.choice([0.0005, 0.01, 0.05])
        self.down_after = self.draw.choice([1000, 1000, 3000])
        self.failover_timeout = self.draw.choice([5000, 10_000, 20_000])
        self.node_timeout = self.draw.choice([1000, 2000, 5000])
        self.has_shard_ids = self.draw.random() < 0.5
        self.members: list[Member] = []
        self._lost_for_good: list[Member] = []
        self.chosen: dict[tuple[str, int], str] = {}

    # Building.

    def configuration(self, sentinel: Sentinel) -> list[bytes]:
        """Return the config file of a new sentinel, as an operator writes it."""
        entry = self.draw.choice(self.members)
        lines = [
            f"sentinel myid {sentinel.my_id}",
            f"sentinel monitor-cluster {NAME} {entry.ip} {entry.port} {self.quorum}",
            f"sentinel down-after-milliseconds {NAME} {self.down_after}",
            f"sentinel failover-timeout {NAME} {self.failover_timeout}",
        ]
        return [line.encode() for line in lines]

    def build(self) -> None:
        """Form a cluster, and wait until the sentinels know it."""
        draw = self.draw
        shards, replicas = draw.choice([(1, 1), (1, 2), (2, 1), (3, 1), (3, 1), (3, 2), (4, 1)])
        for i in range(shards * (replicas + 1)):
            peer = Peer(self, FIRST_BUS_PORT + i)
            peer.settings.node_timeout = self.node_timeout
            peer.settings.replica_no_failover = True
            member = Member(self, peer)
            self.peers.append(peer)
            self.members.append(member)
            member.start()
        self._form_cluster(shards)
        self.run_until(35.0)
        number = draw.choice([3, 3, 3, 5])
        self.quorum = draw.choice([2, number // 2 + 1])
        for i in range(number):
            sentinel = Sentinel(self, f"10.0.9.{i + 1}")
            self.sentinels.append(sentinel)
        for sentinel in self.sentinels:
            sentinel.start()
        self.run_until(50.0)
        reason = self.find_disagreement()
        if reason:
            raise Broken(f"before the first fault: {reason}")
        self.trace.note("world", f"{shards} masters, {replicas} replicas each, {number} sentinels")

    def publish(self, member: Member, message: tuple[bytes, bytes]) -> None:
        """Deliver a message at all nodes that the bus reaches."""
        for other in self.members:
            if other is member:
                other.publish(message)
            elif other.alive and not self.network.is_cut(member.ip, other.ip):
                delay = self.draw.expovariate(1 / self.network.latency)
                self.timeline.after(delay, partial(other.publish, message))

    # Invariants.

    def check_peer(self, peer: Peer) -> None:
        self._step()
        if self._steps % 200 == 0:
            peer.machine.state.check()

    def note_peer_vote(self, peer: Peer, link: SimulatedLink) -> None:
        """Ignore the nodes' own votes, which are only for manual failovers."""

    def note_vote(self, sentinel: Sentinel, argv: list[bytes], reply: list[object]) -> None:
        """Check a sentinel's reply to another one. It is a vote if it names a leader."""
        leader, epoch = reply[1], reply[2]
        assert isinstance(leader, bytes)
        assert isinstance(epoch, int)
        for master in sentinel.machine.state.masters.values():
            address = master.address
            if (address.ip, address.port) == (argv[2].decode(), int(argv[3])):
                if leader != b"*" and (master.leader, master.leader_epoch) == (
                    leader.decode(),
                    epoch,
                ):
                    self._vote(sentinel, master.node_id, epoch, leader.decode())

    def note_request(self, sentinel: Sentinel, request: InstanceRequest) -> None:
        """Check a sentinel's request if it asks for votes or promotes a replica."""
        words = [word.upper() for word in request.argv[:2]]
        if words == [b"CLUSTER", b"FAILOVER"]:
            replica = request.instance
            assert isinstance(replica, ReplicaInstance)
            master = replica.master
            self._count("told to take over")
            if request.argv[-1].upper() == b"TAKEOVER":
                self._judge_takeover(sentinel, replica)
            if master.has(FORCE_FAILOVER):
                return  # an operator requested it, so there were no votes
            key = (master.node_id, master.failover_epoch)
            before = self.chosen.setdefault(key, replica.node_id)
            if before != replica.node_id:
                raise Broken(f"two replicas are to replace {master.name} in epoch {key[1]}")
        elif words[0] == b"SENTINEL" and request.argv[5] != b"*":
            master = getattr(request.instance, "master", None)  # type: ignore[assignment]
            assert isinstance(master, Master)
            self._vote(sentinel, master.node_id, int(request.argv[4]), sentinel.my_id)

    def _judge_takeover(self, sentinel: Sentinel, replica: ReplicaInstance) -> None:
        """Check that the replica would take no slots that now belong to another master.

        What counts is what the sentinel knows.
        """
        cluster = replica.master.cluster
        assert cluster is not None
        state = self._peer(replica.node_id).machine.state
        old = state.myself.master
        if old is None:
            return
        taken = slot_bits(old.slots)
        for node_id, view in cluster.views.items():
            own = view.own
            if node_id != old.name and own.is_master and own.epoch > old.config_epoch:
                if own.slots & taken:
                    raise Broken(f"{sentinel.ip} lets {replica.name} take slots of {node_id[:8]}")

    def note_event(
        self, sentinel: Sentinel, event: str, subject: Instance | MonitoredCluster | None, text: str
    ) -> None:
        """Record an event that a sentinel reports, and check that an epoch has one leader."""
        super().note_event(sentinel, event, subject, text)
        if event == "+elected-leader" and isinstance(subject, Master):
            if not subject.has(FORCE_FAILOVER):
                self._elect(sentinel, subject.node_id, subject.failover_epoch)

    # Faults.

    def _owners(self) -> list[Member]:
        return [m for m in self.members if m.alive and m.peer.machine.myself.slot_count]

    def _crash(self) -> str | None:
        member = self.draw.choice(self._owners() or self.members)
        if self.draw.random() < 0.3:
            member = self.draw.choice(self.members)
        if not member.alive:
            return None
        member.crash(power=self.draw.random() < 0.3)
        self._later(self.draw.choice([1.0, 10.0, 20.0]), lambda: self._revive(member))
        return str(member.port)

    def _crash_several(self) -> str | None:
        """Kill several masters at once."""
        fallen = [m for m in self._owners() if self.draw.random() < 0.7]
        for member in fallen:
            member.crash(power=False)
            self._later(15.0, partial(self._revive, member))
        return ", ".join(str(member.port) for member in fallen) or None

    def _crash_at_save(self) -> str | None:
        sentinel = self.draw.choice(self.sentinels)
        if not sentinel.alive:
            return None
        return self._plan_crash(sentinel, self.draw.choice(["before", "after"]), 3.0)

    def _pause(self) -> str | None:
        return self._pause_host(self.draw.choice(self.sentinels))

    def _cut(self) -> str | None:
        """Cut a group of hosts off from the others, in both directions."""
        hosts = [host.ip for host in (*self.members, *self.sentinels)]
        inside = self.draw.sample(hosts, self.draw.choice([1, 1, 2, len(hosts) // 2]))
        routes = both_ways(inside, [host for host in hosts if host not in inside])
        self.network.block(routes, self.draw.expovariate(1 / self.draw.choice([1.0, 5.0, 12.0])))
        return ", ".join(sorted(inside))

    def _cut_bus(self) -> str | None:
        """Cut a node off from some others on the bus, but not from its clients."""
        member = self.draw.choice(self.members)
        others = [other for other in self.members if other is not member]
        missed = self.draw.sample(others, self.draw.randrange(1, len(others) + 1))
        routes = both_ways([member.ip], [other.ip for other in missed])
        self.network.block(routes, self.draw.expovariate(1 / self.draw.choice([1.0, 5.0])))
        return f"{member.port} from {', '.join(str(other.port) for other in missed)}"

    # Operators.

    def _hand_over(self) -> str | None:
        """Send CLUSTER FAILOVER to a replica, without involving the sentinels."""
        member = self.draw.choice(self.members)
        machine = member.peer.machine
        if not member.alive or not machine.myself.is_replica or machine.myself.master is None:
            return None
        how = self.draw.choice(["", "", "FORCE", "TAKEOVER"])
        if how == "TAKEOVER":
            machine.now = member.peer.now()
            machine.manual_failover.reset()
            machine.ownership.bump_epoch()
            machine.ownership.take_over()
            # TAKEOVER may take back slots that were moved away, which operators have to know.
            self._forget_moves(member.peer.name)
        else:
            machine.manual_failover.begin(member.peer.now(), force=how == "FORCE")
        member.peer.save()
        member.peer.settle()
        return f"{member.port} {how}".rstrip()

    def _forget_moves(self, name: str) -> None:
        taken = {s for s, o in enumerate(self._peer(name).machine.state.owners) if o is not None}
        for slot in list(self.moves):
            if slot in taken and self.moves[slot] != name:
                owner = self._peer(name).machine.state.owners[slot]
                if owner is not None and owner.name == name:
                    del self.moves[slot]

    def _peer(self, name: str) -> Peer:
        return next(m.peer for m in self.members if m.peer.name == name)

    def _force(self) -> str | None:
        """Send SENTINEL FAILOVER to a sentinel."""
        sentinel = self.draw.choice(self.sentinels)
        names = list(sentinel.machine.state.masters) if sentinel.alive else []
        if not names or sentinel.paused:
            return None
        name = self.draw.choice(names)
        try:
            sentinel.fail_over(name)
        except CommandRefused as refused:
            return f"{sentinel.ip} {name}: {refused}"
        return f"{sentinel.ip} {name}"

    def _move_slot(self) -> str | None:
        return self._move_to_any(self.draw.randrange(SLOTS), self._masters())

    def _can_acknowledge(self) -> bool:
        return all(peer.alive for peer in self.peers)

    def _surprise(self) -> str | None:
        """Move a slot from or to a master while its replica is cut off, then kill the master."""
        replicas = [
            member
            for member in self.members
            if member.alive and member.peer.machine.myself.master is not None
        ]
        if not replicas:
            return None
        replica = self.draw.choice(replicas)
        old = replica.peer.machine.myself.master
        assert old is not None
        source = next((m for m in self._owners() if m.peer.name == old.name), None)
        targets = [member for member in self._owners() if member is not source]
        if source is None or not targets or not source.peer.machine.state.up:
            return None
        lost = source
        target = self.draw.choice(targets)
        if self.draw.random() < 0.5:
            source, target = target, source
        node = source.peer.machine.state.find(target.peer.name)
        slots = source.peer.machine.myself.slots
        slot = next((slot for slot in range(SLOTS) if slots[slot >> 3] >> (slot & 7) & 1), None)
        if node is None or slot is None or not node.is_master:
            return None
        routes = both_ways([replica.ip], [other.ip for other in self.members])
        self.network.block(routes, self.draw.expovariate(1 / 4.0))
        self.moves.pop(slot, None)
        source.peer.machine.state.migrating[slot] = node
        self._assign_slot(target.peer, slot)
        source.peer.machine.ownership.set_slot(slot, node, source.peer.now())
        source.peer.save()
        source.peer.settle()
        self._later(0.5, partial(self._end, lost))
        return f"{replica.port}: {slot} from {source.port} to {target.port}"

    def _end(self, member: Member) -> None:
        if member.alive:
            member.crash(power=False)
            self._later(10.0, partial(self._revive, member))

    # Running.

    def run(self) -> None:
        """Build, cause faults, wait until all agree, and then kill a majority of the masters."""
        self.build()
        draw = self.draw
        deeds: list[Deed] = [
            ("kill", 5.0, self._crash),
            ("kill several", 2.0, self._crash_several),
            ("kill sentinel", 2.0, self._crash_sentinel),
            ("crash at save", 1.0, self._crash_at_save),
            ("pause", 1.0, self._pause),
            ("cut", draw.choice([0.0, 3.0]), self._cut),
            ("cut bus", draw.choice([0.0, 5.0]), self._cut_bus),
            ("reset", 3.0, self._reset),
            ("hand over", draw.choice([0.0, 1.0]), self._hand_over),
            ("force", draw.choice([0.0, 1.0]), self._force),
            ("move", 12.0, self._move_slot),
            ("surprise", draw.choice([2.0, 8.0]), self._surprise),
        ]
        self._inject_faults(deeds, draw.choice([1.0, 3.0, 8.0]), TURBULENCE)
        self._end_faults()
        self.counts["seconds to agree"] = self._await_agreement(CONVERGENCE, 1.0)
        reason = self._find_lost_move()
        if reason:
            raise Broken(reason)
        self._lose_majority()
        self.counts["messages"] = self.network.delivered

    def _end_faults(self) -> None:
        for _ in range(2):
            self.network.heal()
            for member in self.members:
                self._revive(member)
            for sentinel in self.sentinels:
                sentinel.paused = False
                sentinel.crash_at = ""
                self._revive(sentinel)
            # By then, all that was planned during the turbulence is over, too.
            self.run_until(self.timeline.now + 15.0)
        self.trace.note("world", "nothing fails any more")

    def _lose_majority(self) -> None:
        """Kill more than half of the masters for good, and wait until they are replaced.

        Only masters with a replica are killed.
        """
        self.run_until(self.timeline.now + 30.0)  # until the replicas have all data
        owners = self._owners()
        served = {
            member.peer.machine.myself.master.name
            for member in self.members
            if member.alive and member.peer.machine.myself.master is not None
        }
        able = [member for member in owners if member.peer.name in served]
        fallen = able[: max(len(owners) // 2 + 1, 1)]
        self.trace.note("world", f"{', '.join(str(m.port) for m in fallen)} go for good")
        for member in fallen:
            member.crash(power=self.draw.random() < 0.5)
        self._lost_for_good = fallen
        self.counts["seconds without a majority"] = self._await_agreement(RECOVERY, 1.0)

    def find_disagreement(self) -> str:
        """Return why the cluster does not work yet, or an empty string if it does."""
        members = [member for member in self.members if member not in self._lost_for_good]
        names = {member.peer.name: member for member in members}
        reference: list[str] | None = None
        for member in members:
            state = member.peer.machine.state
            owners = ["" if owner is None else owner.name for owner in state.owners]
            if reference is None:
                reference = owners
            if owners != reference:
                slot = next(i for i in range(SLOTS) if owners[i] != reference[i])
                return f"{member.port} and {members[0].port} disagree on slot {slot}"
            if not state.up:
                return f"the cluster is down for {member.port}"
        assert reference is not None
        masters = {names[name].port for name in set(reference) if name in names}
        for name in set(reference):
            if name not in names:
                return f"the owner of some slots is {name[:8] or 'missing'}, not an expected node"
            if not names[name].peer.machine.myself.is_master:
                return f"{names[name].port} has slots, but is not a master"
        return self._find_disagreement_of_sentinels(members, masters)

    def _find_disagreement_of_sentinels(self, members: list[Member], masters: set[int]) -> str:
        reference: dict[str, tuple[int, int]] | None = None
        for sentinel in self.sentinels:
            machine = sentinel.machine
            state = machine.state
            if machine.tilt:
                return f"{sentinel.ip} is in TILT"
            view = {
                name: (master.current_address.port, master.config_epoch)
                for name, master in state.masters.items()
            }
            if {port for port, _ in view.values()} != masters:
                return f"{sentinel.ip} reports {sorted(view.values())}, not {sorted(masters)}"
            if reference is None:
                reference = view
            if view != reference:
                return f"{sentinel.ip} reports {view}, not {reference}"
            for master in state.masters.values():
                if master.has(FAILOVER_IN_PROGRESS):
                    return f"{sentinel.ip} is failing over {master.name}"
                if len(master.peers) != len(self.sentinels) - 1:
                    return f"{sentinel.ip} does not know all other sentinels"
                for instance in master.instances():
                    there = any(m.port == instance.address.port for m in members)
                    if instance.has(S_DOWN) and (there or instance is master):
                        return f"{instance.name} is down for {sentinel.ip}"
            known = {i.address.port for m in state.masters.values() for i in m.instances()}
            for member in members:
                machine_of_member = member.peer.machine
                belongs = machine_of_member.myself.slot_count or not (
                    machine_of_member.myself.is_master
                )
                if belongs and member.port not in known:
                    return f"{sentinel.ip} does not know {member.port}"
        return ""
