"""The world of gray failures: machines that are slow, paused, half-connected or on a sick disk.

The workload and all its checks of safety run as in :mod:`.everything`. In addition, each fault
lasts until the shard has passed the **liveness check**: while a majority of the sentinels and one
good copy can reach each other, a client's writes succeed again within the fault's bound, without an
operator. Some faults also limit the number of failovers, and forbid errors behind the router.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import AsyncIterator
from contextlib import closing
from functools import partial
from itertools import pairwise
from typing import ClassVar, Final, TextIO

import trio

from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.client.login import Credentials
from tests.simulation.everything import Simulation, run_workload
from tests.simulation.process import Process
from tests.simulation.trace import Trace
from tests.workload.deployment import SERVICE, NotYet
from tests.workload.faults import Fault, Round
from tests.workload.platform import Broken, Platform
from tests.workload.platform import Process as AnyProcess
from tests.workload.sync_deployment import SyncCluster, SyncMonitored
from tests.workload.sync_rounds import SyncWorkload

# In seconds.
DOWN_AFTER: Final = 2.0
BUSY_TIMEOUT: Final = 6.0
FAILOVER: Final = 1.5  # from the detection of a failure until a client's next write has succeeded
SILENT_FAILOVER: Final = DOWN_AFTER + 1.0 + FAILOVER  # a sentinel sends PING once a second
REPLICA_TIMEOUT: Final = 1.0
WRITE_INTERVAL: Final = 0.05
MAX_USUAL_GAP: Final = 0.25  # between two writes while a shard serves
DISK_STALL: Final = 8.0
MAX_LOSS: Final = 2.0 + MAX_USUAL_GAP
FLAPPING: Final = 60.0
MIN_SERVING_SHARE: Final = 0.9


class Writer:
    """Increments a key of the round's shard, through the router if there is one.

    ``served`` has the times of its successes.
    """

    def __init__(self, round: Round) -> None:
        self.served = [trio.current_time()]
        self.errors: list[str] = []
        self._has_served = trio.Event()
        self._round = round
        self._tag = round.deployment.get_tags(round.shard)[0]

    async def connect(self, wait_seconds: float) -> closing[AsyncConnection]:
        """Return a connection to the router, or to the master that a sentinel names."""
        deployment = self._round.deployment
        router = deployment.router
        host = router.host if router else await deployment.locate(self._tag, self._round.draw)
        address = Address(host, deployment.platform.port)
        return closing(
            AsyncConnection(deployment.platform.connector, address, Credentials(), wait_seconds)
        )

    async def send(self, command: str, name: str, *words: Word) -> Reply:
        """Send one request for a key of the shard, and return its reply or its error."""
        head: tuple[Word, ...] = (command, *words, self._tag + name.encode())
        with await self.connect(60.0) as connection:
            return (await connection.pipeline([head]))[0]

    async def run(self) -> None:
        """Write until cancelled. Raises Broken if the router loses or repeats a write."""
        is_routed = self._round.deployment.router is not None
        while True:
            try:
                with await self.connect(60.0 if is_routed else 0.5) as connection:
                    await self._write(connection)
            except (NotYet, Unreachable, ErrorReply) as error:
                self.errors.append(str(error))
            await trio.sleep(WRITE_INTERVAL)

    async def _write(self, connection: AsyncConnection) -> None:
        last = None
        while True:
            count = await connection.call("INCR", self._tag + b"liveness")
            # A write that has failed or timed out may still be executed later.
            if last is not None and count != last + 1 and not self.errors:
                raise Broken(f"INCR has returned {count} after {last}")
            last = count
            self.served.append(trio.current_time())
            self._has_served.set()
            await trio.sleep(WRITE_INTERVAL)

    async def await_service(self) -> None:
        """Wait for a write that is sent from now on."""
        for _ in range(2):
            self._has_served = trio.Event()
            await self._has_served.wait()

    def list_gaps(self) -> list[float]:
        """Return the seconds between each two successes, and since the last."""
        return [end - begin for begin, end in pairwise([*self.served, trio.current_time()])]


@contextlib.asynccontextmanager
async def expect_service(
    round: Round, max_outage: float, max_failovers: int, *, allows_errors: bool = False
) -> AsyncIterator[Writer]:
    """Check liveness from the start of the block until the shard serves after it. Raises Broken."""
    counts = _get_simulation(round).masters.counts
    before = counts["failovers"]
    writer = Writer(round)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writer.run)
        await writer.await_service()
        yield writer
        with trio.move_on_after(max_outage + 1):
            await writer.await_service()
        nursery.cancel_scope.cancel()
    if (outage := max(writer.list_gaps())) > max_outage:
        raise Broken(f"the shard has not served for {outage:.1f} s, more than {max_outage:.1f} s")
    if (failovers := counts["failovers"] - before) > max_failovers:
        raise Broken(f"there have been {failovers} failovers, more than {max_failovers}")
    if writer.errors and round.deployment.router is not None and not allows_errors:
        raise Broken(f"a client of the router has got {writer.errors[0]}")


def _get_simulation(round: Round) -> Simulation:
    assert isinstance(round.platform, Simulation)
    return round.platform


def _simulated(process: AnyProcess) -> Process:
    assert isinstance(process, Process)
    return process


def _draw_replica(round: Round) -> AnyProcess:
    return round.draw.choice([node for node in round.shard if node is not round.master])


# Sentinels.


async def _kill_master(round: Round) -> None:
    async with expect_service(round, FAILOVER, 1):
        round.crash(round.master, power=False)
    round.master.start()


async def _pause_sentinels(round: Round) -> None:
    paused = round.draw.sample(round.deployment.sentinels, round.draw.choice([2, 3]))
    counts = _get_simulation(round).masters.counts
    before = counts["failovers"]
    for is_frozen, seconds in ((True, round.draw.uniform(2.5, 8)), (False, round.draw.random())):
        for sentinel in paused:
            sentinel.freeze(is_frozen)
        await trio.sleep(seconds)
    if counts["failovers"] != before:
        raise Broken("a pause of the sentinels has caused a failover")
    await _kill_master(round)


async def _step_clocks(round: Round) -> None:
    for process in round.deployment.helpers:
        _simulated(process).clock.step(round.draw.choice([-3600, -5, 5, 3600]))
    await trio.sleep(round.draw.uniform(0, 2))
    await _kill_master(round)


# Replicas.


async def _flap_replica(round: Round) -> None:
    replica = _draw_replica(round)
    paused, running = round.draw.choice([(1.6, 0.4), (1.3, 3.0), (0.8, 0.2), (0.5, 0.3), (4, 1)])
    end = trio.current_time() + FLAPPING
    async with expect_service(round, REPLICA_TIMEOUT + 1, 0) as writer:
        while trio.current_time() < end:
            for is_frozen, seconds in ((True, paused), (False, running)):
                replica.freeze(is_frozen)
                await trio.sleep(seconds)
    gaps = writer.list_gaps()
    share = 1 - sum(gap for gap in gaps if gap > MAX_USUAL_GAP) / sum(gaps)
    if len(round.shard) > 2 and share < MIN_SERVING_SHARE:
        raise Broken(f"with one sick replica of two, the shard has served {share:.0%} of the time")


# Disks.


async def _fill_disk(round: Round, *, of_master: bool) -> None:
    node = round.master if of_master else _draw_replica(round)
    async with expect_service(round, FAILOVER, int(of_master)):
        node.fill_disk(True)
        await trio.sleep(4)
    node.fill_disk(False)


async def _stall_disk(round: Round, *, of_master: bool) -> None:
    node = _simulated(round.master if of_master else _draw_replica(round))
    blocks_writes = round.deployment.persistence == "always" or round.draw.random() < 0.3
    max_outage = SILENT_FAILOVER if blocks_writes else FAILOVER
    async with expect_service(round, max_outage if of_master else REPLICA_TIMEOUT + 1, of_master):
        node.stall_disk(10, blocks_writes=blocks_writes)
        await trio.sleep(7)
    if of_master and not _get_simulation(round).masters.counts["failovers"]:
        raise Broken(f"{node.name} has kept its role on a stalled disk")


async def _stall_replica(round: Round) -> None:
    """Stall a replica's disk, or all of the shard's. Writes must then stop in time, and resume."""
    if round.deployment.persistence != "everysec" or round.draw.random() < 0.5:
        await _stall_disk(round, of_master=False)
        return
    async with expect_service(round, DISK_STALL + FAILOVER, 1, allows_errors=True) as writer:
        began = trio.current_time()
        for node in round.shard:
            _simulated(node).stall_disk(DISK_STALL, blocks_writes=False)
        await trio.sleep(DISK_STALL - 1)
        if (span := writer.served[-1] - began) > MAX_LOSS:
            raise Broken(f"writes were acknowledged for {span:.1f} s without any fsync")


# Masters.


async def _block_master(round: Round) -> None:
    """Let the master reach everyone, but nobody reach it. Open connections may go on working."""
    simulation, master = _get_simulation(round), round.master
    round.ledger.was_bus_cut = round.deployment.router is not None
    async with expect_service(round, SILENT_FAILOVER + 1, 1):
        spares_sentinels = round.draw.random() < 0.5
        if spares_sentinels or round.draw.random() < 0.5:
            for peer in (*round.deployment.nodes, *round.deployment.routers):
                simulation.reset(master.host, peer.host)
        spared = round.deployment.sentinels if spares_sentinels else []
        simulation.block_ports(master.host, [sentinel.host for sentinel in spared])
    simulation.heal()


async def _send_long_request(round: Round) -> None:
    """The master and then its replicas are busy for longer than the sentinels wait for a PING."""
    seconds = round.draw.uniform(DOWN_AFTER + 1, BUSY_TIMEOUT - 1)
    command, state = round.draw.choice(
        [("INCR", "runnable"), ("INCR", "sleeping"), ("GET", "runnable")]
    )
    if round.deployment.router is None:
        state = "runnable"  # only a module's command may sleep for a client without a router
    async with expect_service(round, 2 * seconds + 1, 0) as writer:
        reply = await writer.send(command, f"hold:{state}:{seconds:.1f}")
    if isinstance(reply, ErrorReply):
        raise Broken(f"a long request has got {reply.text}")


async def _send_long_script(round: Round) -> None:
    seconds = DOWN_AFTER + 2
    script = f"for i = 1, {seconds / round.platform.call_seconds} do redis.call('PING') end"
    await round.deployment.order(round.master, "CONFIG", "SET", "busy-reply-threshold", 500)
    async with expect_service(round, seconds + 2, 0, allows_errors=True) as writer:
        reply = await writer.send(
            "EVAL", "script", f"{script} return redis.call('INCR', KEYS[1])", 1
        )
    await round.deployment.order(round.master, "CONFIG", "SET", "busy-reply-threshold", 5000)
    if isinstance(reply, ErrorReply):
        raise Broken(f"a long script has got {reply.text}")


async def _send_poison(round: Round, state: str) -> None:
    """Send a request that would stop every master, in a loop or in a deadlock."""
    max_outage = SILENT_FAILOVER + 1 + (0 if state == "blocked" else BUSY_TIMEOUT)
    command = round.draw.choice(["INCR", "GET"])
    async with expect_service(round, max_outage, 1) as writer:
        try:
            reply = await writer.send(command, f"hold:{state}:{max_outage + 2:.1f}")
        except Unreachable:
            reply = None
    is_refused = isinstance(reply, ErrorReply) and "sync-busy-timeout" in reply.text
    if round.deployment.router is not None and not is_refused:
        raise Broken(f"a request that has stopped its master has got {reply!r}")


async def _stop_busy_master(round: Round) -> None:
    async with expect_service(round, 1 + SILENT_FAILOVER, 1):
        _simulated(round.master).hold_up(BUSY_TIMEOUT, "runnable")
        await trio.sleep(1)
        round.master.freeze(True)
    round.master.freeze(False)


async def _starve(round: Round) -> None:
    """Let all servers of a host wait for the processor, often for longer than any timeout."""
    deployment, draw = round.deployment, round.draw
    processes = [_simulated(each) for each in (*deployment.nodes, *deployment.sentinels)]
    async with expect_service(round, 15.0, 1, allows_errors=True):
        for _ in range(6):
            seconds = draw.uniform(1, DOWN_AFTER + 2)
            for process in processes:
                process.starve(seconds * draw.choice([0.1, 1]))
            await trio.sleep(seconds + draw.uniform(0.2, 1))


FAULTS: Final[dict[str, Fault]] = {
    "pause sentinels": _pause_sentinels,
    "step clocks": _step_clocks,
    "flapping replica": _flap_replica,
    "full master": partial(_fill_disk, of_master=True),
    "full replica": partial(_fill_disk, of_master=False),
    "stalled master": partial(_stall_disk, of_master=True),
    "stalled replica": _stall_replica,
    "unreachable master": _block_master,
    "long request": _send_long_request,
    "long script": _send_long_script,
    "endless request": partial(_send_poison, state="runnable"),
    "deadlock": partial(_send_poison, state="blocked"),
    "stop busy master": _stop_busy_master,
    "starvation": _starve,
}


class GrayWorkload(SyncWorkload):
    """One run with one fault. Successive seeds take the faults in turn, with and without router."""

    faults: ClassVar[dict[str, Fault]] = FAULTS
    may_leave_unconfirmed = frozenset(FAULTS)
    think_seconds = 0.4

    def __init__(self, platform: Platform, seed: int) -> None:
        draw = random.Random(seed)
        turn, number = divmod(seed, len(FAULTS))
        self._fault = list(FAULTS)[number]
        kind = SyncCluster if turn % 2 else SyncMonitored
        deployment = kind(platform, draw, draw.choice(("always", "always", "everysec")))
        # Each of these could demand an error, or stop the shard for another shard's sake.
        deployment.min_sync_replicas = deployment.min_replicas = 0
        deployment.node_lines += ["min-replicas-to-write 0", "busy-reply-threshold 5000"]
        deployment.node_lines.append(f"sync-busy-timeout {BUSY_TIMEOUT * 1000:.0f}")
        if self._fault == "flapping replica" and draw.random() < 0.7:
            deployment.replica_count = 2
        super().__init__(deployment)

    def _draw_plan(self) -> list[list[str]]:
        return [[self._fault]]

    async def _cause_faults(self, round: Round) -> None:
        deployment = self._deployment
        for sentinel in deployment.sentinels:
            option = ("down-after-milliseconds", int(DOWN_AFTER * 1000))
            await deployment.order(sentinel, "SENTINEL", "SET", SERVICE, *option)
        for node in deployment.nodes if deployment.router else ():
            words = ("cluster-require-full-coverage", "no", "cluster-node-timeout", 5000)
            await deployment.order(node, "CONFIG", "SET", *words)
        await super()._cause_faults(round)


def run_gray(seed: int, echo: TextIO | None) -> tuple[Trace, dict[str, int]]:
    """Run one seed, and return the trace and the counts of events. Raises Broken."""
    return run_workload(seed, echo, lambda on: GrayWorkload(on, seed))
