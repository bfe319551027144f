"""What happens to the servers, and what the operator does to them.

A round has at most one *disruption*, since two failures in one shard may lose any data. Any
*operations* run at the same time. Each fault ends by itself, and tells the ledger what the
guarantees allow it to lose.
"""

from __future__ import annotations

import contextlib
import copy
import random
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final, Self

import trio

from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import parse_view
from sentrio.node.protocol.slots import SLOTS, key_slot
from tests.workload.clients import LIBRARY, Client
from tests.workload.deployment import (
    SETTINGS,
    TAGS,
    Cluster,
    Deployment,
    NotYet,
    Shard,
    extend_config,
)
from tests.workload.ledger import Ledger, Outcome
from tests.workload.platform import Broken, Process
from tests.workload.resharding import move_slot

AOF_FOLDER: Final = "appendonlydir"
SYNC_STATE_FILE: Final = "sync-state.json"
MARGIN: Final = 0.15
"""The part of the platform's timeout within which a server notices that a connection has ended."""

Fault = Callable[["Round"], Awaitable[None]]


class Round:
    """Faults that overlap. Most concern one ``shard``, so that they meet, and its ``victim``."""

    def __init__(
        self,
        deployment: Deployment,
        ledger: Ledger,
        client: Client,
        leaver: Client,
        names: Sequence[str],
    ) -> None:
        self.deployment = deployment
        self.ledger = ledger
        # For faults that are requests of applications.
        self.client = client
        self.leaver = leaver
        self.names = names
        self.platform = deployment.platform
        self.draw = draw = random.Random(deployment.draw.random())
        self.shard = deployment.homes[draw.choice(TAGS)]
        self.master = deployment.get_master(self.shard)
        self.victim = self.master if draw.random() < 0.75 else draw.choice(self.shard)
        self.failed: list[Shard] = []  # whose master may have been replaced without its consent
        self.moves: list[tuple[bytes, Shard]] = []  # hash tags, and where they were to go
        self.began_at = trio.current_time()
        self.stopped_at: dict[Process, float] = {}  # when each process was last killed or shut down
        self.accepted_losses: list[Shard] = []  # by the operator
        # What the operator does when all faults have ended.
        self.cleanups: list[Callable[[], Awaitable[object]]] = []

    def aim_at(self, victim: Process) -> Self:
        """Return this round with another victim. Both note what happens in the same places."""
        other = copy.copy(self)
        other.victim = victim
        other.shard = next(shard for shard in self.deployment.shards if victim in shard)
        return other

    async def run(self, faults: Mapping[str, Fault]) -> None:
        """Cause the round's faults, which are among these, and return when they have ended."""
        async with trio.open_nursery() as nursery:
            for name in self.names:
                nursery.start_soon(self._cause, name, faults[name])
        for clean_up in self.cleanups:
            await clean_up()

    async def _cause(self, name: str, fault: Fault) -> None:
        await trio.sleep(self.draw.uniform(0.1, 0.6))
        self.platform.note("fault", f"{name}: master {self.master.name}, victim {self.victim.name}")
        try:
            await fault(self)
        except NotYet as refusal:
            self.platform.note("fault", f"{name} has failed: {refusal}")

    def excuse_losses(self) -> None:
        """Tell the ledger what this round may have lost."""
        for shard in self.failed:
            self.ledger.excuse_unsafe(self.deployment.get_tags(shard))
        for tag, target in self.moves:
            if self.failed:
                self.ledger.excuse_unsafe([tag])
            if target in self.failed:
                # The new owner may have failed before its replica had received the keys.
                self.ledger.excuse_all([tag])

    async def wait(self, *timeouts: float) -> None:
        """Wait for about one of these multiples of the platform's timeout."""
        await trio.sleep(
            self.draw.choice(timeouts) * self.draw.uniform(1, 1.3) * self.platform.timeout
        )

    def note_hold(self, process: Process, begin: float, end: float) -> None:
        """Note that a server has held the shard's writes, unless another fault may interfere."""
        if len(self.names) == 1:
            end -= MARGIN * self.platform.timeout
            self.ledger.note_hold(self.deployment.get_tags(self.shard), process.host, begin, end)

    def crash(self, process: Process, *, power: bool) -> None:
        """Kill a process. With ``power``, cut the power of its host."""
        process.crash(power=power)
        self.stopped_at[process] = trio.current_time()

    async def shut_down(self, node: Process) -> None:
        """Send SHUTDOWN until the node has ended."""

        async def attempt() -> None:
            if node.is_running:
                await self.deployment.call(node, "SHUTDOWN")

        await self.deployment.insist(attempt)
        self.stopped_at[node] = trio.current_time()


# Disruptions.


async def kill(round: Round, damage: Callable[[Round], None] | None = None) -> None:
    """Kill a node, and start it again: at once, or when it has been replaced."""
    victim = round.victim
    power = round.draw.random() < 0.3
    round.failed.append(round.shard)
    round.crash(victim, power=power)
    await round.wait(0, 0.3, 3)
    deployment = round.deployment
    if damage is not None and not await deployment.is_only_member(victim):
        damage(round)
    victim.start()


def _list_data(node: Process) -> list[str]:
    """Return the paths of a node's snapshot and append-only files."""
    files, folder = node.open_disk()
    paths = [f"{folder}/{name}" for name in files.list_folder(folder) if name.endswith(".rdb")]
    if files.is_folder(logs := f"{folder}/{AOF_FOLDER}"):
        paths += [f"{logs}/{name}" for name in files.list_folder(logs)]
    return paths


def _shorten_log(round: Round) -> None:
    """Cut off the end of the newest append-only file. A snapshot is outdated anyway.

    The node must not notice that, as with files from a backup. :mod:`.damage` has the other case.
    """
    files, _ = round.victim.open_disk()
    for path in _list_data(round.victim):
        if path.endswith(".synced"):
            files.remove(path)
    logs = [path for path in _list_data(round.victim) if path.endswith(".incr.aof")]
    if logs:
        descriptor = files.edit(max(logs, key=lambda path: (len(path), path)))
        files.truncate(descriptor, round.draw.randint(0, files.size_of(descriptor)))
        files.close(descriptor)


def _remove_data(round: Round) -> None:
    files, _ = round.victim.open_disk()
    for path in _list_data(round.victim):
        files.remove(path)


def remove_files(round: Round) -> None:
    """Remove the victim's data, and its identity under synchronous replication."""
    _remove_data(round)
    files, folder = round.victim.open_disk()
    if SYNC_STATE_FILE in files.list_folder(folder):
        files.remove(f"{folder}/{SYNC_STATE_FILE}")


def _remove_identity(round: Round) -> None:
    remove_files(round)
    files, folder = round.victim.open_disk()
    for name in files.list_folder(folder):
        if name.startswith("nodes.conf"):
            files.remove(f"{folder}/{name}")


async def _restart_shortened(round: Round) -> None:
    await kill(round, _shorten_log)


async def _restart_empty(round: Round) -> None:
    await kill(round, _remove_data)


async def _replace(round: Round) -> None:
    """Let a node of a cluster return with a new ID, and add it to its shard as a replica."""
    cluster, victim = round.deployment, round.victim
    assert isinstance(cluster, Cluster)
    old = await cluster.identify(victim)
    await kill(round, _remove_identity)
    if await cluster.identify(victim) == old:
        return  # it had the only copy, and has kept it

    async def find_successor() -> Process:
        for node in round.shard:
            if node is not victim and (await cluster.call(node, "ROLE"))[0] == b"master":
                return node
        raise NotYet(f"no node has replaced {victim.name}")

    await cluster.insist(find_successor)
    for node in cluster.nodes:
        if node is not victim:
            with contextlib.suppress(NotYet):  # another node may have told it already
                await cluster.call(node, "CLUSTER", "FORGET", old)
            await cluster.meet(victim, node)

    async def replicate() -> None:
        name = await cluster.identify(await find_successor())
        await cluster.call(victim, "CLUSTER", "REPLICATE", name)

    await cluster.insist(replicate)


async def _restart(round: Round) -> None:
    """Shut a node down and start it again, which loses nothing."""
    await round.shut_down(round.victim)
    await round.wait(0, 0.3, 3)
    round.victim.start()


async def _freeze(round: Round) -> None:
    round.failed.append(round.shard)
    round.victim.freeze(True)
    await round.wait(0.3, 3)
    round.victim.freeze(False)


async def _partition(round: Round) -> None:
    """Cut a node off from the other servers. Clients may still reach it."""
    deployment = round.deployment
    round.failed.append(round.shard)
    others = [each.host for each in (*deployment.nodes, *deployment.helpers)]
    round.ledger.was_bus_cut = isinstance(deployment, Cluster)
    began = trio.current_time()
    round.platform.isolate(round.victim.host, others, from_clients=round.draw.random() < 0.5)
    await round.wait(0.3, 3, 4)
    # A master of a cluster stops after its timeout. Others need `min-replicas-to-write`, which
    # compares whole seconds, once a second.
    if isinstance(deployment, Cluster):
        round.ledger.check_refused(round.victim.host, began + 2 * round.platform.timeout)
    elif deployment.min_replicas:
        round.ledger.check_refused(round.victim.host, began + deployment.max_lag + 2)
    round.platform.heal()


async def _fill_disk(round: Round) -> None:
    """Let a node's disk be full for a while. Start the node again if it has exited."""
    victim = round.victim
    victim.fill_disk(True)
    await round.wait(0.5, 2)
    victim.fill_disk(False)
    await round.wait(MARGIN)
    if not victim.is_running:
        round.failed.append(round.shard)
        round.stopped_at[victim] = trio.current_time()
        victim.start()
    elif round.deployment.persistence == "everysec":
        # After three failures, the next automatic rewrite waits for a minute.
        await round.deployment.call(victim, "BGREWRITEAOF")


async def _black_out(round: Round) -> None:
    """Cut the power of all nodes at once."""
    round.failed += round.deployment.shards
    for node in round.deployment.nodes:
        round.crash(node, power=True)
    for node in round.draw.sample(round.deployment.nodes, len(round.deployment.nodes)):
        await round.wait(0, 0.2)
        node.start()


async def _swap_addresses(round: Round) -> None:
    """Restart two nodes, each at the other's address. No shard loses its last copy meanwhile."""
    deployment, one = round.deployment, round.victim
    other = round.draw.choice(
        [node for shard in deployment.shards if shard is not round.shard for node in shard]
        or [node for node in round.shard if node is not one]
    )
    round.failed += deployment.shards
    round.crash(one, power=False)
    round.crash(other, power=False)
    one.host, other.host = other.host, one.host
    await round.wait(0, 0.3, 3)
    one.start()
    other.start()


async def _reuse_address(round: Round) -> None:
    """While a node is down, let a server of another deployment have its address."""
    deployment, victim = round.deployment, round.victim
    round.failed.append(round.shard)
    foreign = deployment.create("foreign", "node", deployment.node_lines)
    # At the master's address, the clients would take the foreign keys for their own.
    has_keys = not isinstance(deployment, Cluster) and victim is not round.master
    if has_keys:
        extend_config(foreign, ["appendonly yes", "min-replicas-to-write 0"])
        foreign.start()
        await deployment.order(foreign, "SET", "foreign", 1)
        await round.shut_down(foreign)
    round.crash(victim, power=False)
    victim.host, foreign.host = foreign.host, victim.host
    foreign.start()
    if isinstance(deployment, Cluster):
        await deployment.order(foreign, "CLUSTER", "ADDSLOTSRANGE", 0, SLOTS - 1)
    await round.wait(4)
    if isinstance(deployment, Cluster) and await deployment.order(foreign, "DBSIZE"):
        raise Broken(f"a node of another cluster has received keys at {foreign.host}")
    if has_keys and not await deployment.order(foreign, "EXISTS", "foreign"):
        raise Broken(f"the sentinels have emptied a foreign server at {foreign.host}")
    foreign.crash(power=False)
    victim.host = foreign.host
    victim.start()


# Operations, which must lose nothing.


async def _fail_over(round: Round) -> None:
    await round.deployment.fail_over(round.shard, round.master)
    await round.wait(0.5)


async def _move_whole(round: Round) -> None:
    """Move a slot with all its keys. Sometimes cancel that, or move it back at once."""
    cluster = round.deployment
    assert isinstance(cluster, Cluster)
    tag = round.draw.choice(TAGS)
    slot = key_slot(tag)
    shards = sorted(cluster.shards, key=lambda shard: shard is not cluster.homes[tag])
    source, target = (cluster.get_master(shard) for shard in shards)
    for _ in range(round.draw.choice([1, 2, 3])):
        name = await cluster.call(target, "CLUSTER", "MYID")
        round.moves.append((tag, shards[1]))
        if DISRUPTIONS.keys() & round.names and not cluster.is_synchronous:
            round.ledger.endangered.add(tag)
        await cluster.call(
            source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", name
        )
        await round.wait(0.02, 0.2, 0.4)
        if round.draw.random() < 0.2:
            await cluster.call(source, "CLUSTER", "CANCELSLOTMIGRATIONS")
        source, target = target, source
        shards.reverse()


async def _reshard(round: Round) -> None:
    """Let the tool move a slot, usually key by key."""
    cluster = round.deployment
    assert isinstance(cluster, Cluster)
    tag = round.draw.choice(TAGS)
    (target,) = (shard for shard in cluster.shards if shard is not cluster.homes[tag])
    round.moves.append((tag, target))
    await move_slot(cluster, key_slot(tag), target, key_by_key=round.draw.random() < 0.8)


async def _half_close(round: Round) -> None:
    """Let clients close their sending side. They get all replies, unless they are held for long."""
    for _ in range(5):
        writes = await round.leaver.write_and_leave(round.draw.choice(TAGS))
        unanswered = [write for write in writes if write.outcome is Outcome.UNKNOWN]
        if unanswered and BRIEF_WAITS.issuperset(round.names):
            raise Broken(f"{unanswered[0]} was dropped because its client's input had ended")
        await round.wait(0.05)


async def _pause(round: Round) -> None:
    """Pause writes for longer than some clients wait."""
    deployment, master = round.deployment, round.master
    began = trio.current_time()
    await deployment.call(master, "CLIENT", "PAUSE", deployment.timeout_ms, "WRITE")
    paused_at = trio.current_time()
    await round.wait(1)
    round.note_hold(master, paused_at, began + round.platform.timeout)


async def _interrupt_service(round: Round) -> None:
    """Let a master refuse all requests with CLUSTERDOWN, for several short moments."""
    cluster, master = round.deployment, round.master
    slot = 1 if round.shard is cluster.shards[0] else SLOTS - 1  # of no hash tag
    await cluster.order(master, "CONFIG", "SET", "cluster-require-full-coverage", "yes")

    async def change(subcommand: str) -> None:
        try:
            await cluster.call(master, "CLUSTER", subcommand, slot)
        except NotYet as reason:
            # An earlier attempt may have succeeded although its reply was late.
            if f"Slot {slot} is already" not in str(reason):
                raise

    for _ in range(16):
        await cluster.insist(partial(change, "DELSLOTS"))
        await round.wait(0, 0, 0.1)
        await cluster.insist(partial(change, "ADDSLOTS"))
        await round.wait(0.02)


async def _run_long_script(round: Round) -> None:
    tag = round.draw.choice(round.deployment.get_tags(round.shard))
    await round.client.run_script(tag, 0.25)


async def _configure(round: Round) -> None:
    """Change settings and rewrite the config file, with which the node starts from then on."""
    draw, node = round.draw, round.draw.choice(round.shard)
    for name in draw.sample(sorted(SETTINGS), 3):
        await round.deployment.call(node, "CONFIG", "SET", name, draw.choice(SETTINGS[name]))
    if round.deployment.persistence == "everysec" and draw.random() < 0.5:
        switch = [("CONFIG", "SET", "appendonly", value) for value in ("no", "yes")]
        await round.deployment.ask(node, *switch)
    await round.deployment.call(node, "CONFIG", "REWRITE")


async def _change_secret(round: Round) -> None:
    """Close the bus, change its secret or open it, in passes over the nodes."""
    cluster = round.deployment
    assert isinstance(cluster, Cluster)
    old, new = cluster.secret, f"secret-{round.draw.getrandbits(32)}"
    if old and round.draw.random() < 0.2:
        new = ""
    round.ledger.was_bus_cut = True  # the last pass replaces the links
    both = [(old, new, "no"), (new, old, "no")] if old and new else [(old or new, "", "yes")]
    for secret, previous, optional in (*both, (new, "", "no")):
        change = ["CONFIG", "SET", "cluster-secret", secret, "cluster-previous-secret", previous]
        change += ["cluster-secret-optional", optional]
        for node in round.draw.sample(cluster.nodes, len(cluster.nodes)):
            await cluster.insist(partial(cluster.ask, node, change, ("CONFIG", "REWRITE")))
            await round.wait(0, 0, 0.1)
    cluster.secret = new
    cluster.node_lines.append(f'cluster-secret "{new}"')


async def _intrude(round: Round) -> None:
    """Let a node without the secret try to join a closed cluster, and be invited to it."""
    cluster = round.deployment
    assert isinstance(cluster, Cluster)
    if not cluster.secret:
        return
    secret = round.draw.choice(['""', "guess", "guess\ncluster-secret-optional yes"])
    lines = [f"cluster-secret {secret}"]
    if cluster.is_secured:
        lines += ["protected-control no", f"requirepass {cluster.secret}"]  # for the operator
    intruder = cluster.create_node(*lines)
    intruder.start()
    await cluster.meet(intruder, round.victim)
    await cluster.meet(round.master, intruder)
    await round.wait(0.5)
    view = parse_view(await cluster.order(intruder, "CLUSTER", "NODES"))
    if len(view.members()) > 1:
        raise Broken(f"{intruder.name} has learned of other nodes without the secret")
    intruder.crash(power=False)


async def _limit_memory(round: Round) -> None:
    """Let a master evict keys, and refuse writes when it has no more to evict."""
    deployment, master = round.deployment, round.master
    used = int(parse_info(await deployment.call(master, "INFO", "memory"))["used_memory"])
    limit = round.draw.choice([1, used - 1000, used + 1000])
    await deployment.call(master, "CONFIG", "SET", "maxmemory", limit)
    await round.wait(0.2, 0.5)
    while True:
        try:
            await deployment.call(master, "CONFIG", "SET", "maxmemory", 0)
            return
        except NotYet as reason:
            if " BUSY " not in str(reason):  # a long script must not make the limit permanent
                raise
        await round.wait(0.05)


async def _save(round: Round) -> None:
    command = round.draw.choice(["BGSAVE", "BGREWRITEAOF"])
    node = round.draw.choice(round.shard)
    # A pass of defragmentation meets the child. In the simulation, it moves all data.
    await round.deployment.call(node, "MEMORY", "PURGE")
    await round.deployment.call(node, command)


async def _disconnect(round: Round) -> None:
    kind = round.draw.choice(["normal", "replica", "pubsub"])
    await round.deployment.call(round.master, "CLIENT", "KILL", "TYPE", kind)


async def _replace_library(round: Round) -> None:
    text = LIBRARY + b" -- %d" % round.draw.randrange(1000)
    await round.deployment.call(round.master, "FUNCTION", "LOAD", "REPLACE", text)


async def _kill_helper(round: Round) -> None:
    if not round.deployment.helpers:
        raise NotYet("a plain cluster has neither routers nor sentinels")
    helper = round.draw.choice(round.deployment.helpers)
    helper.crash(power=False)
    await round.wait(0, 0.5)
    helper.start()


DISRUPTIONS: Final[dict[str, Fault]] = {
    "kill": kill,
    "restart shortened": _restart_shortened,
    "restart empty": _restart_empty,
    "replace": _replace,
    "restart": _restart,
    "freeze": _freeze,
    "partition": _partition,
    "fill disk": _fill_disk,
    "black out": _black_out,
    "swap addresses": _swap_addresses,
    "reuse address": _reuse_address,
}
OPERATIONS: Final[dict[str, Fault]] = {
    "fail over": _fail_over,
    "move whole": _move_whole,
    "reshard": _reshard,
    "half close": _half_close,
    "long script": _run_long_script,
    "pause": _pause,
    "interrupt service": _interrupt_service,
    "configure": _configure,
    "change secret": _change_secret,
    "intrude": _intrude,
    "limit memory": _limit_memory,
    "save": _save,
    "disconnect": _disconnect,
    "replace library": _replace_library,
    "kill helper": _kill_helper,
}
FAULTS: Final = DISRUPTIONS | OPERATIONS
FREQUENT: Final = frozenset({"fail over", "move whole", "long script"})
NEED_CLUSTER: Final = frozenset(
    {"replace", "move whole", "reshard", "interrupt service", "change secret", "intrude"}
)
# Faults that make requests wait only briefly, and end no connection.
BRIEF_WAITS: Final = frozenset(
    {"half close", "long script", "move whole", "reshard", "configure", "save", "replace library"}
)
# Faults that do not happen together.
CONFLICTS: Final[dict[str, set[str]]] = {
    # It takes several steps at one master. If that changes, the cluster needs a repair.
    "interrupt service": {*DISRUPTIONS, "fail over", "move whole", "reshard"},
    # If a master fails, a key may be on both sides, and only the operator can choose one.
    "reshard": {*DISRUPTIONS, "move whole"} - {"restart"},
    # The operator must find each node at its address. While the secret is optional, anyone joins.
    "change secret": {"swap addresses", "reuse address", "intrude"},
}


def find_impossible(deployment: Deployment) -> set[str]:
    """Return the faults that a deployment cannot have, or need not survive."""
    impossible: set[str] = set() if isinstance(deployment, Cluster) else set(NEED_CLUSTER)
    if deployment.persistence != "always":
        impossible.add("black out")
    # With one shard, this kills the master and its replica, so only a log can keep the writes.
    if deployment.persistence in ("none", "snapshots") and not isinstance(deployment, Cluster):
        impossible.add("swap addresses")
    return impossible


def draw_faults(deployment: Deployment) -> list[str]:
    """Return the names of faults that can make a round."""
    draw = deployment.draw
    impossible = find_impossible(deployment)
    names: list[str] = []
    if draw.random() < 0.5:
        names.append(draw.choice([name for name in DISRUPTIONS if name not in impossible]))
    return add_operations(names, [n for n in OPERATIONS if n not in impossible], CONFLICTS, draw)


def add_operations(
    first: Sequence[str],
    operations: Collection[str],
    conflicts: Mapping[str, set[str]],
    draw: random.Random,
) -> list[str]:
    """Return the ``first`` faults of a round, and some operations that may happen with them."""
    names = list(first)
    for _ in range(draw.choice([0, 1, 2, 3] if names else [1, 2, 4])):
        excluded = set(names)
        for name, others in conflicts.items():
            if name in names:
                excluded |= others
            elif others.intersection(names):
                excluded.add(name)
        possible = [name for name in operations if name not in excluded]
        names += draw.choices(possible, [3 if name in FREQUENT else 1 for name in possible])
    return names
