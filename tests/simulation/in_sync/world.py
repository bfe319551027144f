"""A shard under random faults, with clients, a failure detector and an operator.

Each seed draws its own deployment and its own subset of the faults, so that rare combinations are
not drowned by frequent ones. The failure detector is often wrong, which safety must not depend on.
When the faults end, the shard must recover. It gets an operator's help only if the files of a
member, or of most sentinels, are gone.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from itertools import count
from typing import Final

from sentrio.node.replication.sync.protocol.record import InSyncMember, Record
from tests.simulation.in_sync.checker import Request
from tests.simulation.in_sync.server import SHARD, SimulatedServer
from tests.simulation.in_sync.shard import Shard
from tests.simulation.in_sync.storage import ALWAYS, EVERY_SECOND, NO_AOF, Disk
from tests.simulation.in_sync.voter import Voter
from tests.simulation.machine_world import MachineWorld
from tests.simulation.schedule import Deed
from tests.simulation.timeline import Timeline
from tests.simulation.trace import Trace
from tests.workload.platform import Broken

FAULT_SECONDS: Final = 12.0
RECOVERY_TIMEOUT_SECONDS: Final = 40.0
MAX_NODES: Final = 4
MIN_VOTERS: Final = 3
MAX_VOTERS: Final = 5
POLICIES: Final = (
    (ALWAYS,),
    (ALWAYS,),
    (EVERY_SECOND,),
    (ALWAYS, EVERY_SECOND),
    (NO_AOF,),
    (ALWAYS, EVERY_SECOND, NO_AOF),
)
TOLERATED_RATES: Final = (1.0, 1.1)
EXCESSIVE_RATES: Final = (0.3, 1.0, 3.0)


class SyncWorld(MachineWorld):
    """One shard of two to four nodes, and three to five sentinels.

    ``faults`` names those to inject besides wrong promotions, in place of the seed's choice.
    """

    def __init__(
        self, seed: int, trace: Trace, timeline: Timeline, faults: Collection[str] = ()
    ) -> None:
        super().__init__(seed, trace, timeline)
        self._faults = faults
        draw = self.draw
        self.shard = shard = Shard(timeline, trace, draw)
        self.checker = checker = shard.checker
        self._policies = draw.choice(POLICIES)
        self._rates = EXCESSIVE_RATES if draw.random() < 0.15 else TOLERATED_RATES
        self._planned_share = draw.choice((0.0, 0.5, 0.9, 0.9))  # of the promotions
        self._promotion_delay = draw.choice((0.03, 0.06, 0.12))  # after a record, on average
        self._names = count(1)
        self._is_faulty = False
        self._probed_epoch = 0
        self._has_lost_voters = False
        self._backups: list[tuple[SimulatedServer, Disk]] = []  # and whose folder it was
        checker.allows_loss = self._policies != (ALWAYS,)
        checker.has_positions = NO_AOF not in self._policies
        checker.allows_stale_reads = self._rates is EXCESSIVE_RATES
        shard.replica_timeout = draw.choice((150, 400, 1_000, 1_000))
        shard.min_replicas = int(draw.random() < 0.1)
        shard.sync_seconds = draw.choice((0.0, 0.002, 0.3))
        shard.backlog_size = draw.choice((2, 1_000, 1_000))
        shard.transport.jitter_seconds = draw.choice((0.001,) * 4 + (0.005,) * 3 + (0.03,))
        shard.transport.disorder = draw.choice((0.0, 0.0, 0.02, 0.1))
        shard.on_record.append(self._plan_promotion)
        shard.on_promotion.append(self._announce)
        shard.on_reply.append(self._probe_former_masters)

    def run(self) -> None:
        draw = self.draw
        for _ in range(draw.choice((MIN_VOTERS,) * 7 + (MAX_VOTERS,))):
            self._add_voter()
        first = self._add_node("")
        for _ in range(draw.choice((1, 1, 1, 2, 2, 2, 3))):
            self._add_node(first.name)
        self._send_requests()
        self._detect_failures()
        self.run_until(draw.choice((0.0, 0.5, 0.5)))
        if draw.random() < 0.03:
            self._seed_replica_from_copy()
        self._is_faulty = True
        self._inject_faults(self._choose_deeds(), draw.choice((0.15, 0.3, 0.5)), FAULT_SECONDS)
        self._end_faults()
        self._await_recovery()
        if draw.random() < 0.05:
            self._lose_most_voters()
            self._await_recovery()
        for name, number in self.checker.counts.items():
            self._count(name, number)
        self._count("records", len(self.checker.records))

    def _choose_deeds(self) -> list[Deed]:
        optional: list[Deed] = [
            ("isolate", 3, self._isolate),
            ("partition", 3, self._partition),
            ("reset", 2, self._reset_link),
            ("pause", 3, self._pause),
            ("kill", 4, partial(self._stop_one, self._kill)),
            ("shut down", 3, partial(self._stop_one, self._shut_down)),
            ("power cut", 2, partial(self._stop_one, self._cut_power)),
            ("power cut of all", 1, partial(self._stop_all, self._cut_power)),
            ("shut down all", 0.5, partial(self._stop_all, self._shut_down)),
            ("follow wrongly", 3, self._follow_wrongly),
            ("kill sentinel", 2, self._kill_voter),
            ("hand over", 4, self._hand_over),
        ]
        rare: list[Deed] = [
            ("lose disk", 1, partial(self._stop_one, self._lose_disk)),
            ("fail syncs", 1.5, partial(self._fail_disk, "fails_syncs")),
            ("fail saves", 1.5, partial(self._fail_disk, "fails_saves")),
            ("fail sentinel's saves", 1, self._fail_voter_saves),
            ("replace sentinel", 1, self._replace_voter),
            ("add or remove sentinel", 1, self._change_voters),
            ("add or remove replica", 1, self._change_nodes),
            ("start backup", 1, self._start_backup),
            ("change appendfsync", 2, self._change_policy),
            ("diverge", 1, self._diverge),
            ("switch off", 0.5, self._switch_off),
            ("accept loss", 0.5, self._accept_loss),
            ("dismiss loss", 1, self._dismiss_loss),
        ]
        chosen = [deed for deed in optional if self.draw.random() < 0.5]
        chosen += [deed for deed in rare if self.draw.random() < 0.25]
        if self._faults:
            chosen = [(name, 5, act) for name, _, act in optional + rare if name in self._faults]
        return [("promote", 5, self._promote_wrongly), *chosen]

    # The deployment.

    def _list_running(self) -> list[SimulatedServer]:
        return [
            each for each in self.shard.servers.values() if each.is_alive and not each.is_paused
        ]

    def _pick(self) -> SimulatedServer | None:
        running = self._list_running()
        return self.draw.choice(running) if running else None

    def _find_master(self) -> SimulatedServer | None:
        """Return the running server that is the master in the newest record."""
        record = self.checker.record
        if record is None or record.master is None:
            return None
        found = [each for each in self._list_running() if each.machine.run == record.master.run]
        return found[0] if found and found[0].in_sync is not None else None

    def _add_node(self, master: str, disk: Disk | None = None) -> SimulatedServer:
        policy, rate = self.draw.choice(self._policies), self.draw.choice(self._rates)
        return self.shard.add_node(f"n{next(self._names)}", policy, master, disk, rate)

    def _add_voter(self) -> Voter:
        return self.shard.add_voter(f"s{next(self._names)}")

    def _draw_duration(self) -> float:
        return self.draw.expovariate(1 / self.draw.choice((0.02, 0.02, 0.1, 0.1, 0.7)))

    def _undo_later(self, action: Callable[[], None]) -> None:
        self.timeline.after(self._draw_duration(), action)

    # Clients. They send requests to every server that would execute them.

    def _send_requests(self) -> None:
        for server in self._list_running():
            server.execute(is_write=self.draw.random() < 0.6)
        self._later(0.12, self._send_requests)

    def _probe_former_masters(self, master: SimulatedServer, request: Request) -> None:
        """After a new master's first write, try the others at once: a lease may be left."""
        if request.write is not None and self._probed_epoch < self.checker.newest_epoch:
            self._probed_epoch = self.checker.newest_epoch
            for server in self._list_running():
                if server is not master:
                    self.timeline.after(0, partial(server.post, self._read_and_write, server))

    def _read_and_write(self, server: SimulatedServer) -> None:
        server.execute(is_write=False)
        server.execute(is_write=True)

    # The failure detector.

    def _announce(self, master: SimulatedServer) -> None:
        """Have most nodes follow a new master, some of them late."""
        self.timeline.after(0, partial(master.post, self._read_and_write, master))
        for server in self.shard.servers.values():
            if server is not master and self.draw.random() < 0.9:
                delay = self.draw.expovariate(1 / self.draw.choice((0.005, 0.005, 0.1)))
                self.timeline.after(delay, partial(self._redirect, server, master))

    def _redirect(self, server: SimulatedServer, master: SimulatedServer) -> None:
        if self._is_faulty:
            server.post(server.follow, master.name)

    def _detect_failures(self) -> None:
        """Do what sentinels do: replace a master that is down, and correct the other nodes."""
        self._later(0.25, self._detect_failures)
        running = self._list_running()
        for server in list(self.shard.servers.values()):
            if not server.is_alive and self.draw.random() < 0.2:
                self._restart(server)
        master = self._find_master()
        record = self.checker.record
        if master is not None:
            for server in running:
                if server is not master and not server.machine.is_fenced:
                    server.follow(master.name)
        elif record is None or not record.members:
            masters = [each for each in running if each.is_master()] or running
            if masters and not any(each.machine.is_fenced for each in running):
                masters[0].promote()
        elif not any(each.machine.is_fenced for each in running):
            fit = [each for each in running if each.machine.is_member and not each.is_master()]
            if fit:
                self.draw.choice(fit).promote()
            else:
                self._help()

    def _plan_promotion(self, record: Record) -> None:
        """Replace the master again soon, so that promotions meet changes of the members."""

        def promote() -> None:
            if self._is_faulty and self.checker.record is record:
                self.trace.note("world", f"promote {self._promote_wrongly()}")

        if len(record.members) > 1:
            self._later(self._promotion_delay, promote)

    def _promote_wrongly(self) -> str | None:
        """Ask one or two nodes to promote themselves, while the master has a fresh lease."""
        running = self._list_running()
        replicas = [each for each in running if each.in_sync is None]
        if self.draw.random() < 0.9:
            replicas = [each for each in replicas if each.machine.may_be_promoted]
        if not replicas:
            return None
        for server in running:
            server.execute(is_write=self.draw.random() < 0.5)
        chosen = self.draw.sample(replicas, min(len(replicas), self.draw.choice((1, 1, 1, 2))))
        for server in chosen:
            promote = partial(server.promote, is_planned=self.draw.random() < self._planned_share)
            self._later(0.005, partial(server.post, promote))
        return " ".join(each.name for each in chosen)

    def _follow_wrongly(self) -> str | None:
        server, target = self._pick(), self._pick()
        if server is None or target is None or server is target:
            return None
        server.follow(target.name)
        return f"{server.name} -> {target.name}"

    def _hand_over(self) -> str | None:
        master, target = self._find_master(), self._pick()
        if master is None or target is None or master is target:
            return None
        master.follow(target.name, is_handover=True)
        return f"{master.name} -> {target.name}"

    # The network.

    def _isolate(self) -> str:
        hosts = [*self.shard.servers, *self.shard.voters]
        names = [self.draw.choice([*self.shard.servers]), *self.draw.sample(hosts, 2)]
        names = names[: self.draw.choice((1, 1, 2, 3))]
        self.shard.isolate(*names)
        self._undo_later(self.shard.transport.heal)
        return " ".join(names)

    def _partition(self) -> str:
        """Cut some routes in one direction."""
        hosts = [*self.shard.servers, *self.shard.voters]
        sources = self.draw.sample(hosts, self.draw.randint(1, 3))
        targets = self.draw.sample(hosts, self.draw.randint(1, 4))
        self.shard.cut(sources, targets)
        self._undo_later(self.shard.transport.heal)
        return f"{sources} -> {targets}"

    def _reset_link(self) -> str | None:
        server = self._pick()
        if server is None or server.link is None:
            return None
        server.link.notify_replica()
        server.link.notify_master()
        return server.name

    # Processes and disks.

    def _pause(self) -> str | None:
        server = self._pick()
        if server is None:
            return None
        server.is_paused = True
        self._undo_later(server.resume)
        return server.name

    def _stop_one(self, stop: Callable[[SimulatedServer], None]) -> str | None:
        server = self._pick()
        if server is None:
            return None
        stop(server)
        self._undo_later(partial(self._restart, server))
        return server.name

    def _stop_all(self, stop: Callable[[SimulatedServer], None]) -> str:
        for server in self._list_running():
            stop(server)
            self._undo_later(partial(self._restart, server))
        for voter in self.shard.voters.values():
            if self.draw.random() < 0.7:
                voter.kill()
                self._undo_later(voter.start)
        return ""

    def _kill(self, server: SimulatedServer) -> None:
        server.kill()

    def _shut_down(self, server: SimulatedServer) -> None:
        server.shut_down(saves=self.draw.random() < 0.8)

    def _cut_power(self, server: SimulatedServer) -> None:
        server.kill(silence_seconds=self.draw.uniform(0, 2))
        server.disk.cut_power(self.draw)

    def _lose_disk(self, server: SimulatedServer) -> None:
        """Lose the whole folder, or only the data of a node that has said how much it has."""
        self._cut_power(server)
        state = server.disk.state
        server.node.disk = Disk.make_empty()
        if state is not None and state.min_offset and self.draw.random() < 0.5:
            server.node.disk.state = state
        if self.draw.random() < 0.3:
            server.node.master = ""

    def _restart(self, server: SimulatedServer) -> None:
        if self.shard.servers.get(server.name) is server and not server.is_alive:
            if self.draw.random() < 0.3:
                self._backups.append((server, server.node.disk.copy()))
            self.trace.note("world", f"start {server.name}")
            self.shard.start(server.node)

    def _fail_disk(self, fault: str) -> str | None:
        server = self._pick()
        if server is None:
            return None
        setattr(server.disk, fault, True)
        self._undo_later(partial(setattr, server.disk, fault, False))
        return server.name

    def _diverge(self) -> str | None:
        server = self._pick()
        if server is None:
            return None
        server.diverge()
        return server.name

    def _kill_voter(self) -> str:
        voter = self.draw.choice([*self.shard.voters.values()])
        voter.kill()
        self._undo_later(voter.start)
        return voter.name

    def _fail_voter_saves(self) -> str:
        voter = self.draw.choice([*self.shard.voters.values()])
        voter.fails_saves = True
        self._undo_later(partial(setattr, voter, "fails_saves", False))
        return voter.name

    # The operator, who follows docs/how-to/troubleshoot.md.

    def _has_all_voters(self) -> bool:
        """Return whether the last change of the sentinels is complete."""
        record, voters = self.checker.record, self.shard.voters.values()
        return (
            record is not None
            and sorted(record.voters) == sorted(voter.id for voter in voters)
            and all(voter.saved and voter.saved[SHARD].record == record for voter in voters)
        )

    def _replace_voter(self) -> str | None:
        if not self._has_all_voters():
            return None
        voter = self.draw.choice([*self.shard.voters.values()])
        voter.lose_disk()
        return voter.name

    def _change_voters(self) -> str | None:
        voters = self.shard.voters
        if not self._has_all_voters():
            return None
        if len(voters) > self.draw.randrange(MIN_VOTERS, MAX_VOTERS):
            voters.pop(self.draw.choice([*voters])).kill()
        else:
            self._add_voter()
        for server in self.shard.servers.values():
            server.node.sentinels = tuple(voters)
            self._later(0.1, partial(server.post, server.configure))
        return " ".join(voters)

    def _lose_most_voters(self) -> None:
        self.trace.note("world", "lose most sentinels")
        self._count("lose most sentinels")
        self._has_lost_voters = True
        for voter in [*self.shard.voters.values()][self.draw.randrange(2) :]:
            voter.lose_disk()

    def _change_nodes(self) -> str | None:
        servers = self.shard.servers
        server = self._pick()
        if server is None:
            return None
        if len(servers) <= self.draw.randrange(2, MAX_NODES):
            return f"+{self._add_node(server.name).name}"
        self._shut_down(server)
        del servers[server.name]
        return f"-{server.name}"

    def _seed_replica_from_copy(self) -> None:
        """Start a replica on a copy of a running node's folder, and wait until it has joined."""
        disorder, self.shard.transport.disorder = self.shard.transport.disorder, 0.0
        self._await_recovery()
        master, source = self._find_master(), self._pick()
        assert master is not None
        assert source is not None
        self.trace.note("world", f"copy {source.name}")
        self._count("copy")
        self._add_node(master.name, source.disk.copy())
        self._await_recovery()
        self.shard.transport.disorder = disorder

    def _start_backup(self) -> str | None:
        """Start another node on a folder as it was before some restart."""
        record = self.checker.record
        if not self._backups or len(self.shard.servers) >= MAX_NODES or record is None:
            return None
        source, disk = self._backups.pop(self.draw.randrange(len(self._backups)))
        # Until a later run has joined, nothing tells such a copy from a restart of the original.
        current = self.shard.servers.get(source.name, source)
        if current is source or not record.find((current.machine.run,)):
            return None
        return f"of {source.name} as {self._add_node(source.node.master, disk).name}"

    def _change_policy(self) -> str | None:
        server = self._pick()
        if server is None or server.node.policy == NO_AOF or server.disk.fails_saves:
            return None
        if server.disk.fails_syncs:
            return None  # with always, the process would exit
        self.checker.allows_loss = True
        if self.draw.random() < 0.5:
            self._cut_power(server)
            self._undo_later(partial(self._restart, server))
        server.node.policy = ALWAYS if server.node.policy == EVERY_SECOND else EVERY_SECOND
        server.post(server.configure)
        return f"{server.name} {server.node.policy}"

    def _switch_off(self) -> str:
        """Switch some or all nodes off, and on again, each in its own time."""
        self.checker.allows_switching_off = True
        servers = [*self.shard.servers.values()]
        chosen = self.draw.sample(servers, self.draw.choice((1, len(servers))))
        for server in chosen:
            off = self.draw.expovariate(1 / 0.05)
            self.timeline.after(off, partial(self._switch, server.name, False))
            self.timeline.after(
                off + self._draw_duration(), partial(self._switch, server.name, True)
            )
        return " ".join(each.name for each in chosen)

    def _switch(self, name: str, is_enabled: bool) -> None:
        server = self.shard.servers.get(name)
        if server is not None and not server.is_paused and (is_enabled or self._is_faulty):
            self.trace.note("world", f"switch {name} {'on' if is_enabled else 'off'}")
            server.node.is_enabled = is_enabled
            server.post(server.configure)

    def _accept_loss(self) -> str | None:
        server = self._pick()
        if server is None:
            return None
        server.accept_loss()
        return server.name

    def _dismiss_loss(self) -> str | None:
        master = self._find_master()
        if master is None:
            return None
        master.machine.dismiss_loss(master.now())
        master.settle()
        return master.name

    def _help(self) -> None:
        """Accept a loss, if the shard cannot go on without that."""
        record, running = self.checker.record, self._list_running()
        if record is None or len(running) < len(self.shard.servers):
            return
        if any(each.machine.request is not None for each in running):
            return
        if self._has_lost_voters:
            helped = self._find_master()
            if self._has_all_voters():
                return
        elif any(each.machine.is_member or each.machine.record != record for each in running):
            return
        elif any(self._is_gone(member) for member in record.members):
            helped = max(running, key=lambda server: len(server.data))
        else:
            return
        if helped is not None:
            self.trace.note("world", f"the operator helps {helped.name}")
            self._count("operator's help")
            helped.accept_loss()

    def _is_gone(self, member: InSyncMember) -> bool:
        """Return whether the files that a member ran on have been lost, or do not say so."""
        server = self.shard.servers.get(member.name)
        return server is None or member.run not in server.disk.runs

    # Recovery.

    def _end_faults(self) -> None:
        self.trace.note("world", "the faults end")
        self._is_faulty = False
        self.shard.transport.disorder = 0.0
        self.shard.transport.heal()
        for voter in self.shard.voters.values():
            voter.fails_saves = False
            voter.start()
        for server in list(self.shard.servers.values()):
            server.node.disk.fails_saves = server.node.disk.fails_syncs = False
            server.resume()
            self._restart(server)
            self._switch(server.name, True)

    def _await_recovery(self) -> None:
        self._await_agreement(RECOVERY_TIMEOUT_SECONDS, 0.25)
        writes = self.checker.counts["writes"]
        for _ in range(int(RECOVERY_TIMEOUT_SECONDS * 10)):
            if self.checker.counts["writes"] > writes:
                return
            self.run_until(self.timeline.now + 0.1)
        raise Broken("the master acknowledges no writes")

    def find_disagreement(self) -> str:
        master, record = self._find_master(), self.checker.record
        servers = self.shard.servers.values()
        if master is None or record is None or not master.is_open:
            return "there is no master"
        if not len(self.checker.list_running(record)) == len(record.members) == len(servers):
            return f"the members are {record.describe()}"
        if len({member.node for member in record.members}) < len(servers):
            return "two members have the same ID"
        if not self._has_all_voters():
            return f"the voters are {record.voters}"
        return ""
