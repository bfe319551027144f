"""Routers and shards under faults. Any message may be lost, or overtaken by any other.

Checked: the history is strictly serializable, which includes all or nothing; waiting transactions
never form a cycle; and when the faults have ended, nothing stays behind and every slot is usable.
"""

from __future__ import annotations

import random
from collections import Counter
from graphlib import CycleError, TopologicalSorter
from typing import Final, TextIO

from sentrio.cluster.transactions.protocol.locks import share_a_lock
from sentrio.cluster.transactions.protocol.participant import RETENTION_MS
from tests.simulation.cross_slot.router import Router
from tests.simulation.cross_slot.shard import Shard
from tests.simulation.timeline import Action, Timeline
from tests.simulation.trace import Trace
from tests.workload.ledger import Outcome
from tests.workload.platform import Broken
from tests.workload.serializability import Transaction, find_serial_order

FAULT_SECONDS: Final = 20.0
RECOVERY_SECONDS: Final = 30.0  # for all attempts of a request, and for MAX_OPEN_MS
TICK_SECONDS: Final = 0.1
CLIENTS_PER_ROUTER: Final = 2


class CrossSlotWorld:
    """One run. ``owners`` has the shard of each slot."""

    def __init__(self, seed: int, echo: TextIO | None) -> None:
        self.draw = draw = random.Random(seed)
        self.timeline = Timeline()
        self.trace = Trace(self.timeline, echo)
        self.note = self.trace.note
        self.counts: Counter[str] = Counter()
        self.silent_links: set[int] = set()
        self.commit_times: dict[bytes, int] = {}  # by the ID of the attempt
        self.shards = [Shard(self, f"shard{number}") for number in range(draw.randint(2, 4))]
        self.owners = self.shards * draw.choice([2, 4])
        self._keys = [b"%d" % slot for slot in range(len(self.owners))]
        self._history: list[Transaction] = []
        self._routers: list[Router] = []
        self._loss_rate = draw.choice([0, 0.002, 0.02])
        self._delay_rate = draw.choice([0, 0.01, 0.05])
        for slot, shard in enumerate(self.owners):
            shard.write({slot: ()})
            shard.replicate()

    @classmethod
    def run_seed(cls, seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
        """Run one seed, and return the trace and the counts of events. Raises Broken."""
        world = cls(seed, echo)
        world.run()
        return world.trace, dict(world.counts)

    @property
    def now_ms(self) -> int:
        """The time."""
        return round(self.timeline.now * 1000)

    @property
    def clock(self) -> int:
        """The wall clock. It is slow, or its skew would stop late requests before the token."""
        return self.now_ms // 8 + 1

    @property
    def _has_faults(self) -> bool:
        return self.timeline.now < FAULT_SECONDS

    def send(self, deliver: Action) -> None:
        """Send a message."""
        draw = self.draw
        if not self._has_faults or draw.random() >= self._loss_rate:
            is_late = self._has_faults and draw.random() < self._delay_rate
            self.timeline.after(draw.uniform(0, 2.5 if is_late else 0.02), deliver)

    def run(self) -> None:
        """Raise Broken if a check fails."""
        for _ in range(self.draw.randint(1, 3)):
            self._start_router()
        self._pass_time(FAULT_SECONDS + RECOVERY_SECONDS)
        for shard in self.shards:
            participant = shard.participant
            decisions = [txid for txid, each in participant.outcomes.items() if each.is_needed]
            locks = participant.locks
            if left := [*participant.parts, *participant.prepared, *locks.held, *decisions]:
                raise Broken(f"{shard.name} is left with {left}")
        last = self._begin("multi", self._keys)
        self._start_router().submit(last, self._keys, lambda: None)
        self._pass_time(3)
        if last.outcome is not Outcome.ACKNOWLEDGED:
            raise Broken(f"{last} fails without any fault")
        self.timeline.advance(self.timeline.now + RETENTION_MS / 1000)
        self._pass_time(1)
        for shard in self.shards:
            shard.fail_over()
            if shard.participant.dump() or shard.participant.retained:
                raise Broken(f"the log of {shard.name} is left with {shard.participant.dump()!r}")
        lists = {key: self.owners[slot].lists[slot] for slot, key in enumerate(self._keys)}
        find_serial_order(self._history, lists)
        self.counts.update(f"transactions {each.outcome.value}" for each in self._history)

    def _pass_time(self, seconds: float) -> None:
        faults = (self._fail_over, self._kill_router, self._disconnect, self._move, self._push)
        for _ in range(round(seconds / TICK_SECONDS)):
            self.timeline.advance(self.timeline.now + TICK_SECONDS)
            if self._has_faults and self.draw.random() < 0.5:
                self.draw.choices(faults, (2, 1, 1, 3, 4))[0]()
            for shard in self.shards:
                shard.tick()
            self._check_deadlocks()

    def _check_deadlocks(self) -> None:
        graph: TopologicalSorter[bytes] = TopologicalSorter()
        for locks in (shard.participant.locks for shard in self.shards):
            queue = [(txid, waiter.locks) for txid, waiter in locks.waiting.items()]
            for at, (txid, wanted) in enumerate(queue):
                if not locks.waiting[txid].is_granted:
                    graph.add(txid, *(locks.find_holder(*lock) for lock in wanted.items()))
                    graph.add(
                        txid, *(name for name, its in queue[:at] if share_a_lock(its, wanted))
                    )
        try:
            graph.prepare()
        except CycleError as error:
            raise Broken(f"a deadlock: {error.args[1]}") from None

    # Clients.

    def _begin(self, source: str, appends: list[bytes]) -> Transaction:
        token = b"t%d" % len(self._history)
        self._history.append(Transaction(token, source, self.timeline.now, appends))
        return self._history[-1]

    def _start_router(self) -> Router:
        router = Router(self, self.counts["routers"] + 1)
        self.counts["routers"] += 1
        self._routers.append(router)

        def think() -> None:
            self.timeline.after(self.draw.uniform(0, 0.2), act)

        def act() -> None:
            draw = self.draw
            if self._has_faults and router.is_alive:
                keys = draw.sample(self._keys, draw.randint(2, 3))
                appends = draw.sample(keys, draw.randint(0, len(keys)))
                router.submit(self._begin(draw.choice(["multi", "script"]), appends), keys, think)

        for _ in range(CLIENTS_PER_ROUTER):
            think()
        return router

    def _push(self) -> None:
        """Write as a cluster client does."""
        key = self.draw.choice(self._keys)
        each, shard = self._begin("direct", [key]), self.owners[int(key)]
        length = shard.push(int(key), each.token)

        def acknowledge() -> None:
            each.outcome, each.answered_at = Outcome.ACKNOWLEDGED, self.timeline.now
            each.found = {key: length}

        if length >= 0:
            shard.hold(acknowledge)

    # Faults.

    def _fail_over(self) -> None:
        shard = self.draw.choice(self.shards)
        self.note("fault", f"{shard.name} fails over")
        self.counts["failovers"] += 1
        shard.fail_over()

    def _kill_router(self) -> None:
        """Kill a router. Each shard sees its connection close, or only its silence."""
        router = self._routers.pop(self.draw.randrange(len(self._routers)))
        self.note("fault", f"router {router.link} dies")
        router.is_alive = False
        self.timeline.after(1, lambda: self.silent_links.add(router.link))
        for shard in self.shards:
            if self.draw.random() < 0.7:
                shard.participant.disconnect(router.link)
        self._start_router()

    def _disconnect(self) -> None:
        shard, router = self.draw.choice(self.shards), self.draw.choice(self._routers)
        self.note("fault", f"{shard.name} loses its connection to router {router.link}")
        shard.participant.disconnect(router.link)

    def _move(self) -> None:
        slot = self.draw.randrange(len(self.owners))
        source, target = self.owners[slot], self.draw.choice(self.shards)
        if source is not target and source.may_give_away(slot):
            self.note("fault", f"slot {slot} moves from {source.name} to {target.name}")
            self.counts["moves"] += 1
            target.write({slot: source.lists[slot]})
            source.replicate()
            target.replicate()
            self.owners[slot] = target
            target.participant.note_new_slots()
