"""The world of the sentinels: masters with replicas, their sentinels, and all kinds of faults.

What must hold after each step:

- In an epoch, a master has at most one elected leader, and elections lead to at most one
  configuration (which server is the master).
- A sentinel votes once in an epoch for each master, even if it restarts. A vote for itself counts
  as soon as it asks others for theirs.
- The epochs that a sentinel publishes, its own and those of its configurations, never decrease, not
  even after a restart.
- The replica that is promoted is not worse than another reachable one by link, priority, offset and
  run ID, as the replicas have reported them to this sentinel.
- Each sentinel's state is consistent.

Within a few minutes after the last fault, all sentinels must agree on each master and its config
epoch, no sentinel may consider an instance as down, and all other servers must be replicas of that
master.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.sentinel.monitor.driver import InstanceRequest
from sentrio.sentinel.monitor.machine import CommandRefused
from sentrio.sentinel.monitor.state import (
    FAILOVER_IN_PROGRESS,
    FORCE_FAILOVER,
    PROMOTED,
    RECONF_SLAVES,
    S_DOWN,
    SEND_SLAVEOF_NOONE,
    Instance,
    Master,
    MonitoredCluster,
    ReplicaInstance,
)
from tests.simulation.monitoring_world import MonitoringWorld, Restartable
from tests.simulation.network import Route
from tests.simulation.schedule import Deed
from tests.simulation.served import PORT, Server
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.simulation.watching import Facts, Sentinel
from tests.workload.platform import Broken

TURBULENCE: Final = 60.0
CONVERGENCE: Final = 180.0
FRESHNESS: Final = 0.5
VALID: Final = 5.0


class SentinelWorld(MonitoringWorld):
    """One run, from one seed."""

    max_steps = 3_000_000

    def __init__(self, seed: int, trace: Trace, timeline: Timeline) -> None:
        super().__init__(seed, trace, timeline)
        self.network.latency = self.draw.choice([0.0005, 0.002, 0.02])
        self.disk_slowness = self.draw.choice([0.0005, 0.01, 0.05])
        self.down_after = self.draw.choice([1000, 1000, 3000, 5000])
        self.failover_timeout = self.draw.choice([3000, 10_000, 20_000])
        self.parallel_syncs = self.draw.choice([1, 1, 3])
        self.servers: dict[str, Server] = {}
        self.groups: dict[str, list[Server]] = {}
        self._moves = 0  # of sentinels to another address
        # By master and epoch.
        self.configurations: dict[tuple[str, int], str] = {}
        # Failovers without votes: another leader may have been elected in the same epoch.
        self.forced: set[tuple[str, int]] = set()
        # By sentinel and master: the epochs that it last published, its own and the
        # configuration's.
        self.epochs: dict[tuple[str, str], tuple[int, int]] = {}

    # Building.

    def configuration(self, sentinel: Sentinel) -> list[bytes]:
        """Return the config file of a new sentinel, as an operator writes it."""
        lines = [f"sentinel myid {sentinel.my_id}"]
        for name, servers in self.groups.items():
            lines += [
                f"sentinel monitor {name} {servers[0].ip} {PORT} {self.quorum}",
                f"sentinel down-after-milliseconds {name} {self.down_after}",
                f"sentinel failover-timeout {name} {self.failover_timeout}",
                f"sentinel parallel-syncs {name} {self.parallel_syncs}",
            ]
        return [line.encode() for line in lines]

    def build(self) -> None:
        """Start all processes, and wait until the sentinels know each other and all replicas."""
        draw = self.draw
        for i in range(draw.choice([1, 1, 2, 3])):
            name = f"group{i}"
            group: list[Server] = []
            for j in range(1 + draw.choice([1, 2, 2, 3])):
                ip = f"10.0.{i + 1}.{j + 1}"
                server = Server(self, ip, name, group[0].ip if group else "")
                self.servers[ip] = server
                group.append(server)
            # At least two servers can be promoted, since replicas with priority 0 cannot.
            for server in group[:2]:
                server.priority = server.priority or 100
            self.groups[name] = group
            for server in group:
                server.start()
        number = draw.choice([3, 3, 3, 4, 5, 5, 7])
        # Without turns, all sentinels ask for votes at once, as Redis's may.
        turn = draw.choice([100, 100, 0])
        self.quorum = draw.choice([2, number // 2 + 1, number // 2 + 1])
        for i in range(number):
            sentinel = Sentinel(self, f"10.0.0.{i + 1}")
            sentinel.timings.election_turn = turn
            self.sentinels.append(sentinel)
        for sentinel in self.sentinels:
            sentinel.start()
        self.run_until(15.0)
        for sentinel in self.sentinels:
            for name, group in self.groups.items():
                master = sentinel.machine.state.masters[name]
                if len(master.peers) != number - 1:
                    raise Broken(f"{sentinel.ip} does not know all other sentinels after 15 s")
                if len(master.replicas) != len(group) - 1:
                    raise Broken(f"{sentinel.ip} does not know all replicas after 15 s")
        self.trace.note("world", f"{number} sentinels, quorum {self.quorum}")

    # Invariants.

    def note_vote(self, sentinel: Sentinel, argv: list[bytes], reply: list[object]) -> None:
        """Check a sentinel's reply to another one. It is a vote if it names a leader."""
        leader, epoch = reply[1], reply[2]
        assert isinstance(leader, bytes)
        assert isinstance(epoch, int)
        if leader != b"*":
            for name, master in sentinel.machine.state.masters.items():
                if master.leader == leader.decode() and master.leader_epoch == epoch:
                    if master.address.ip == argv[2].decode():
                        self._vote(sentinel, name, epoch, leader.decode())

    def note_request(self, sentinel: Sentinel, request: InstanceRequest) -> None:
        """Check a sentinel's request if it publishes epochs or asks for votes."""
        instance = request.instance
        master = getattr(instance, "master", instance)
        assert isinstance(master, Master)
        if request.argv[0] == b"PUBLISH":
            fields = request.argv[2].decode().split(",")
            self._hear(sentinel, fields[4], int(fields[3]), int(fields[7]), fields[5])
        elif request.argv[0] == b"SENTINEL" and request.argv[5] != b"*":
            self._vote(sentinel, master.name, int(request.argv[4]), sentinel.my_id)

    def _hear(
        self, sentinel: Sentinel, name: str, epoch: int, config_epoch: int, master: str
    ) -> None:
        key = (sentinel.my_id, name)
        before = self.epochs.get(key, (0, 0))
        if epoch < before[0] or config_epoch < before[1]:
            raise Broken(f"{sentinel.ip} publishes {epoch}, {config_epoch} after {before}")
        self.epochs[key] = (epoch, config_epoch)
        failover = (name, config_epoch)
        if failover in self.leaders and failover not in self.forced:
            known = self.configurations.setdefault(failover, master)
            if known != master:
                raise Broken(
                    f"{sentinel.ip} has {master} in epoch {config_epoch} of {name}, others {known}"
                )

    def note_event(
        self, sentinel: Sentinel, event: str, subject: Instance | MonitoredCluster | None, text: str
    ) -> None:
        """Record an event that a sentinel reports, and check elections and selected replicas."""
        super().note_event(sentinel, event, subject, text)
        if event == "+elected-leader":
            assert isinstance(subject, Master)
            if subject.has(FORCE_FAILOVER):
                self.forced.add((subject.name, subject.failover_epoch))
            else:
                self._elect(sentinel, subject.name, subject.failover_epoch)
        elif event == "+selected-slave":
            assert isinstance(subject, ReplicaInstance)
            self._judge_choice(sentinel, subject)

    def _judge_choice(self, sentinel: Sentinel, chosen: ReplicaInstance) -> None:
        master = chosen.master
        best = self._rate(sentinel, chosen)
        if best is None:
            raise Broken(f"{sentinel.ip} chooses {chosen.name}, which is not eligible")
        for replica in master.replicas.values():
            rating = self._rate(sentinel, replica)
            if rating is None or rating >= best or not self._is_reachable(sentinel, replica):
                continue
            if replica.is_outdated and master.link.commands_open:
                continue  # the master may still answer
            raise Broken(f"{sentinel.ip} chooses {chosen.name} {best}, not {replica.name} {rating}")
        # Its last report must not be from before the master's failure if a newer one was possible.
        server = self.servers[chosen.address.ip]
        told = sentinel.facts[chosen.address.ip][0]
        age = (sentinel.machine.context.now - master.failover_state_since) / 1000
        lost = self.timeline.now - (sentinel.machine.context.now - master.s_down_since) / 1000
        if master.has(S_DOWN) and told < lost - 0.01 and age < FRESHNESS and not server.paused:
            raise Broken(f"{sentinel.ip} chooses {chosen.name} by an outdated report")

    def _rate(self, sentinel: Sentinel, replica: ReplicaInstance) -> tuple[int, int, str] | None:
        """Rate a replica by its own reports, the lower the better; None if it is not eligible."""
        entry = sentinel.facts.get(replica.address.ip)
        if entry is None:
            return None
        told, facts = entry
        master = replica.master
        validity = VALID if master.has(S_DOWN) else 30.0
        if self.timeline.now - told > validity * 1.01:
            return None
        if facts["role"] == "master" == master.role_reported and not master.has(S_DOWN):
            return None  # a former master, which lacks what has been written since
        priority = self._last(sentinel, replica, facts, "slave_priority")
        if priority == 0:
            return None
        down = int(facts.get("master_link_down_since_seconds", 0)) * 1000
        longest = 10 * self.down_after
        if master.has(S_DOWN):
            longest += sentinel.machine.context.now - master.s_down_since
            if master.role_reported == "slave":
                longest = down  # the master is a replica: this link may be down for any time
        if down > longest:
            return None
        offset = self._last(sentinel, replica, facts, "slave_repl_offset")
        return priority, -offset, facts["run_id"]

    def _last(self, sentinel: Sentinel, replica: ReplicaInstance, facts: Facts, name: str) -> int:
        """Return a field of the replica's last report, or else its last known value.

        A server that reports to be a master omits these fields.
        """
        if name in facts:
            return int(facts[name])
        return replica.priority if name == "slave_priority" else replica.offset

    def _is_reachable(self, sentinel: Sentinel, replica: ReplicaInstance) -> bool:
        """Return whether the replica can be reached now, and the sentinel must know that."""
        server = self.servers[replica.address.ip]
        link = replica.link
        return (
            server.alive
            and not server.paused
            and not self.network.is_cut(sentinel.ip, server.ip)
            and link.commands_open
            and not replica.has(S_DOWN)
            and sentinel.machine.context.now - link.last_available <= VALID * 1000
        )

    def check(self, sentinel: Sentinel) -> None:
        """Check what must hold after each step of a sentinel."""
        super().check(sentinel)
        machine = sentinel.machine
        if self._steps % 20:
            return
        for link, users in sentinel.links().items():
            if sorted(map(id, link.users)) != sorted(map(id, users)):
                raise Broken(f"{sentinel.ip} has the wrong users of the link to {link.address}")
        for master in machine.state.masters.values():
            promoted = master.promoted
            if promoted is not None and (
                master.replicas.get(promoted.name) is not promoted or not promoted.has(PROMOTED)
            ):
                raise Broken(f"{sentinel.ip} promotes an instance that is not a replica")
            busy = master.failover_state != 0
            if busy != master.has(FAILOVER_IN_PROGRESS):
                raise Broken(f"{sentinel.ip} has a failover state that contradicts its flags")
            if promoted is None and master.failover_state >= SEND_SLAVEOF_NOONE:
                raise Broken(f"{sentinel.ip} has no replica to promote")
            if master.failover_state == RECONF_SLAVES:
                if master.config_epoch < master.failover_epoch:
                    raise Broken(f"{sentinel.ip} promotes without an epoch")

    def note_role(self, server: Server, master: str) -> None:
        """Record that a server has become a replica of another one, or a master."""
        self.trace.note(server.ip, f"follows {master or 'nobody'}")
        self._count("changes of role")

    # Faults.

    def _pick_server(self) -> Server:
        return self.draw.choice(list(self.servers.values()))

    def _crash_server(self) -> str | None:
        server = self._pick_server()
        # Prefer masters, since their failure has consequences.
        if server.master and self.draw.random() < 0.5 and server.master in self.servers:
            server = self.servers[server.master]
        if not server.alive:
            return None
        power = self.draw.random() < 0.3
        server.crash(power=power)
        self._later(self.draw.choice([0.5, 5.0, 15.0]), lambda: self._revive(server))
        return f"{server.ip}{' without power' if power else ''}"

    def _revive(self, host: Restartable) -> None:
        if not host.alive and isinstance(host, Sentinel) and self.draw.random() < 0.1:
            self._move(host)
        super()._revive(host)

    def _move(self, sentinel: Sentinel) -> None:
        """Give a sentinel that restarts another address, as a new container has."""
        self._moves += 1
        self.trace.note(sentinel.ip, f"is 10.9.0.{self._moves} from now on")
        sentinel.ip = f"10.9.0.{self._moves}"

    def _crash_group(self) -> str | None:
        """Kill several servers of one master at once."""
        group = self.draw.choice(list(self.groups.values()))
        fallen = [server for server in group if server.alive and self.draw.random() < 0.6]
        for server in fallen:
            server.crash(power=False)
            self._later(8.0, partial(self._revive, server))
        return ", ".join(server.ip for server in fallen) or None

    def _crash_at_change(self) -> str | None:
        """Crash a sentinel before or after its next save, or after its next vote."""
        sentinel = self.draw.choice(self.sentinels)
        if not sentinel.alive:
            return None
        moment = self.draw.choice(["before", "after", "told", "told"])
        return self._plan_crash(sentinel, moment, self.draw.choice([0.1, 3.0]))

    def _pause(self) -> str | None:
        return self._pause_host(self.draw.choice(self._hosts()))

    def _cut(self) -> str | None:
        """Cut a group of hosts off from the others, in one direction or in both."""
        hosts = self._hosts()
        size = self.draw.choice([1, 1, 2, len(hosts) // 2])
        inside = self.draw.sample(hosts, size)
        kind = self.draw.choice(["from", "to", "from and to", "from and to"])
        cut: set[Route] = set()
        for one in hosts:
            for other in hosts:
                if (one in inside) != (other in inside):
                    if ("from" in kind and one in inside) or ("to" in kind and other in inside):
                        cut.add((one.ip, other.ip))
        self.network.block(cut, self.draw.expovariate(1 / self.draw.choice([1.0, 5.0, 12.0])))
        return f"{kind} {', '.join(sorted(host.ip for host in inside))}"

    def _stall(self) -> str | None:
        """Let a connection deliver nothing more in one direction, without informing its ends."""
        end = self.network.lose_one()
        return None if end is None else f"{end.host} > {end.peer.host}"

    def _jump(self) -> str | None:
        sentinel = self.draw.choice(self.sentinels)
        if not sentinel.alive or sentinel.paused:
            return None
        by = self.draw.choice([-3_600_000, -5000, -500, 500, 1500, 5000, 3_600_000])
        sentinel.jump(by)
        return f"{sentinel.ip} by {by} ms"

    def _make_busy(self) -> str | None:
        server = self._pick_server()
        server.busy = True
        life = server.life

        def end() -> None:
            if server.life == life:
                server.busy = False

        self._later(6.0, end)
        return server.ip

    def _force(self) -> str | None:
        """Send SENTINEL FAILOVER to one sentinel, or to two at the same time."""
        name = self.draw.choice(list(self.groups))
        told = []
        for sentinel in self.draw.sample(self.sentinels, self.draw.choice([1, 1, 2])):
            if sentinel.alive and not sentinel.paused:
                try:
                    sentinel.fail_over(name)
                    told.append(sentinel.ip)
                except CommandRefused as refused:
                    told.append(f"{sentinel.ip} ({refused})")
        return f"{name} by {' and '.join(told)}" if told else None

    def _forget(self) -> str | None:
        """Send SENTINEL RESET, if the quorum is more than half of all sentinels.

        The sentinel forgets the others, so a majority of those that it knows may be too few.
        """
        sentinel = self.draw.choice(self.sentinels)
        name = self.draw.choice(list(self.groups))
        if not sentinel.alive or sentinel.paused or self.quorum <= len(self.sentinels) // 2:
            return None
        sentinel.reset(name)
        return f"{sentinel.ip} {name}"

    def _meddle(self) -> str | None:
        """Make a server a replica of another one, or a master, without involving the sentinels."""
        group = self.draw.choice(list(self.groups.values()))
        server = self.draw.choice(group)
        if not server.alive:
            return None
        master = self.draw.choice(["", *(other.ip for other in group if other is not server)])
        server.follow(master)
        return f"{server.ip} {master or 'nobody'}"

    def _slow_down(self) -> str | None:
        slowness = self.draw.choice([0.0005, 0.002, 0.05])
        self.network.latency = slowness
        return f"{slowness * 1000} ms"

    # Running.

    def run(self) -> None:
        """Build, cause faults, and check that all sentinels agree in the end."""
        self.build()
        draw = self.draw
        deeds: list[Deed] = [
            ("kill", 6.0, self._crash_server),
            ("kill several", 1.5, self._crash_group),
            ("kill sentinel", 2.0, self._crash_sentinel),
            ("crash at a change", 3.0, self._crash_at_change),
            ("pause", 3.0, self._pause),
            ("cut", 4.0, self._cut),
            ("reset", 3.0, self._reset),
            ("stall", 2.0, self._stall),
            ("jump", draw.choice([0.0, 1.0]), self._jump),
            ("busy", 1.0, self._make_busy),
            ("force", draw.choice([0.0, 1.0]), self._force),
            ("forget", draw.choice([0.0, 0.5]), self._forget),
            ("meddle", draw.choice([0.0, 0.5]), self._meddle),
            ("slow down", 0.5, self._slow_down),
        ]
        self._inject_faults(deeds, draw.choice([1.0, 3.0, 8.0]), TURBULENCE)
        self._end_faults()
        self.counts["seconds to agree"] = self._await_agreement(CONVERGENCE, 5.0)
        self.counts["messages"] = self.network.delivered

    def _hosts(self) -> list[Server | Sentinel]:
        return [*self.servers.values(), *self.sentinels]

    def _end_faults(self) -> None:
        self.network.heal()
        self.network.latency = 0.002
        for host in self._hosts():
            host.paused = False
            if isinstance(host, Server):
                host.busy = False
            else:
                host.crash_at = ""
            self._revive(host)
        # By then, all that was planned during the turbulence is over, too.
        self.run_until(self.timeline.now + 30.0)
        for host in self._hosts():
            host.paused = False
            self._revive(host)
        self.network.heal()
        self.trace.note("world", "nothing fails any more")

    def find_disagreement(self) -> str:
        """Return why the sentinels or servers do not agree yet, or an empty string if they do."""
        for name, group in self.groups.items():
            first = self.sentinels[0].machine.state.masters[name]
            address = first.current_address.ip
            for sentinel in self.sentinels:
                master = sentinel.machine.state.masters[name]
                if master.current_address.ip != address:
                    return f"{sentinel.ip} has another master of {name}"
                if master.config_epoch != first.config_epoch:
                    return f"{sentinel.ip} has another epoch of {name}"
                if master.has(FAILOVER_IN_PROGRESS):
                    return f"{sentinel.ip} is failing over {name}"
                if sentinel.machine.context.tilt:
                    return f"{sentinel.ip} is in TILT"
                if len(master.peers) != len(self.sentinels) - 1:
                    return f"{sentinel.ip} does not know all other sentinels"
                for instance in master.instances():
                    if instance.has(S_DOWN):
                        return f"{instance.name} is down for {sentinel.ip}"
            for server in group:
                if server.ip == address:
                    if server.master:
                        return f"{server.ip} is not a master"
                elif server.master != address:
                    return f"{server.ip} follows {server.master or 'no master'}"
                elif not server.link_up:
                    return f"{server.ip} has no link to its master"
        return ""
