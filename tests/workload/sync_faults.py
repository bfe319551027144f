"""The faults of deployments with synchronous replication: all of :mod:`.faults`, and more.

Here failures may overlap, since none may lose a write. A round still has at most one disruption,
but that may hit several nodes, and the sentinels may fail at the same time.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from sentrio.cluster.protocol.colocation import SUSPENSION_FIELD
from sentrio.node.client.info import parse_info
from sentrio.node.client.topology import parse_view
from sentrio.node.config.credentials import STAGES
from sentrio.node.protocol.slots import key_slot
from tests.workload import faults
from tests.workload.deployment import (
    ENDS_OF_MOVES,
    TAGS,
    Cluster,
    NotYet,
    Shard,
    extend_config,
    read_fields,
)
from tests.workload.faults import Fault, Round, add_operations, kill, remove_files
from tests.workload.platform import CONFIG_FILE, Broken, Process
from tests.workload.resharding import move_slot
from tests.workload.sync_deployment import SyncDeployment, SyncMonitored

POLL_SECONDS: Final = 0.1
MAX_FAILOVER_TIMEOUTS: Final = 3
"""For how many of the platform's timeouts a series attacks a master that is not replaced."""
MAX_SHARD_SIZE: Final = 4
INTERRUPTED_MOVES: Final = 4
COLOCATION_SECONDS: Final = 6.0  # in which a router should begin to move hot slots
KILLS: Final = 10
ROUTER_KILLS: Final = 3
ROUTER_DRAINS: Final = 2
MAX_LOCK_TIMEOUTS: Final = 2
"""For how many of the platform's timeouts the locks of a dead router may remain."""

Repair = Callable[[], object]
Attack = Callable[[Round], Awaitable[Repair]]
"""Begins a failure of the round's victim, and returns the function that ends it."""


def _get_deployment(round: Round) -> SyncDeployment:
    assert isinstance(round.deployment, SyncDeployment)
    return round.deployment


def _list_others(round: Round) -> list[Process]:
    return [node for node in round.shard if node is not round.victim]


# Attacks.


async def _crash(round: Round) -> Repair:
    round.crash(round.victim, power=False)
    return round.victim.start


async def _cut_power(round: Round) -> Repair:
    round.crash(round.victim, power=True)
    return round.victim.start


async def _shut_down(round: Round) -> Repair:
    await round.shut_down(round.victim)
    return round.victim.start


async def _suspend(round: Round) -> Repair:
    round.victim.freeze(True)
    return partial(round.victim.freeze, False)


def _list_peers(round: Round) -> list[str]:
    """Return the hosts of the other nodes and the sentinels, of which a fault will cut some off."""
    deployment = round.deployment
    round.ledger.was_bus_cut = isinstance(deployment, Cluster)
    servers = (*deployment.nodes, *deployment.sentinels)
    return [server.host for server in servers if server is not round.victim]


async def _isolate(round: Round) -> Repair:
    round.platform.isolate(round.victim.host, _list_peers(round), from_clients=False)
    return round.platform.heal


async def _cut_one_way(round: Round) -> Repair:
    sides = [[round.victim.host], _list_peers(round)]
    round.draw.shuffle(sides)
    round.platform.cut(*sides)
    return round.platform.heal


async def _block_ports(round: Round) -> Repair:
    round.ledger.was_bus_cut = isinstance(round.deployment, Cluster)
    round.platform.block_ports(round.victim.host)
    return round.platform.heal


async def _cut_partly(round: Round) -> Repair:
    """Cut a node off from the sentinels, from the other nodes, or from any of both."""
    draw, peers = round.draw, _list_peers(round)
    sentinels = [sentinel.host for sentinel in round.deployment.sentinels]
    nodes = [host for host in peers if host not in sentinels]
    hosts = draw.choice([sentinels, nodes, draw.sample(peers, len(peers) // 2 + 1)])
    round.platform.isolate(round.victim.host, hosts, from_clients=False)
    return round.platform.heal


async def _depose(round: Round) -> Repair:
    await _get_deployment(round).force_failover(round.draw.choice(_list_others(round)))
    return lambda: None


async def _hand_over(round: Round) -> Repair:
    await round.deployment.fail_over(round.shard, round.victim)
    return lambda: None


SILENCES: Final = (_cut_power, _suspend, _isolate, _cut_one_way, _cut_partly)
QUICK_ATTACKS: Final = (_crash, _crash, _crash, _shut_down, _depose, _depose, _hand_over)
"""Attacks after which no timeout must pass. Time is what a simulation costs."""


# Disruptions.


async def _attack(attack: Attack, round: Round) -> None:
    repair = await attack(round)
    await round.wait(0.3, 2, 4)
    repair()


async def _force_failover(round: Round) -> None:
    await _attack(_depose, round.aim_at(round.master))


async def _isolate_master(round: Round) -> None:
    """Leave the master alone with its clients, until it has been replaced.

    Often it pauses writes. Its reads then wait for no write, and depend on the lease alone.
    """
    deployment = round.deployment
    if round.draw.random() < 0.5:
        milliseconds = MAX_FAILOVER_TIMEOUTS * deployment.timeout_ms
        await deployment.call(round.master, "CLIENT", "PAUSE", milliseconds, "WRITE")
        await round.wait(0.1)
    repair = await _isolate(round.aim_at(round.master))
    await round.wait(MAX_FAILOVER_TIMEOUTS)
    repair()


async def _run_series(quick_count: int, round: Round) -> None:
    """Attack one master after another, each as soon as a replica is in sync with it."""
    attacks = round.draw.choices(QUICK_ATTACKS, k=quick_count)
    attacks += round.draw.choices(SILENCES, k=2 + quick_count // 20)
    round.draw.shuffle(attacks)
    for attack in attacks:
        await trio.sleep(round.draw.uniform(0.5, 2) * POLL_SECONDS)
        await _replace_master(attack, round.aim_at(await _wait_for_master(round, round.shard)))


async def kill_masters(round: Round) -> None:
    """Kill one master after another."""
    for _ in range(KILLS):
        await trio.sleep(round.draw.uniform(0.5, 2) * POLL_SECONDS)
        master = await _wait_for_master(round, round.shard)
        await _replace_master(_crash_with_writes_in_flight, round.aim_at(master))


async def kill_during_colocation(round: Round) -> None:
    """Leave the cluster alone until a router moves hot slots, and then kill masters."""
    cluster = round.deployment
    assert isinstance(cluster, Cluster)

    async def watch(source: Process) -> None:
        await wait_for_move(cluster, source)
        nursery.cancel_scope.cancel()

    with trio.move_on_after(COLOCATION_SECONDS):
        async with trio.open_nursery() as nursery:
            for master in cluster.masters:
                nursery.start_soon(watch, master)
    for master in cluster.masters:
        with contextlib.suppress(NotYet):
            about = parse_info(await cluster.call(master, "CLUSTER", "INFO"))
            if reasons := about[SUSPENSION_FIELD]:
                raise Broken(f"the workload has suspended colocation on {master.name}: {reasons}")
    await kill_masters(round)


async def _crash_with_writes_in_flight(round: Round) -> Repair:
    """Let unanswered writes pile up, and kill the master before or after its replicas get them."""
    replicas = _list_others(round)
    for replica in replicas:
        replica.freeze(True)
    await trio.sleep(POLL_SECONDS)
    round.victim.freeze(True)
    for replica in replicas:
        replica.freeze(False)
    await round.wait(0, 0.02, 0.02)
    repair = await _crash(round)
    round.victim.freeze(False)
    return repair


async def _interrupt_moves(round: Round) -> None:
    """Move a slot back and forth. Each time, attack the source or the target meanwhile."""
    cluster, draw = round.deployment, round.draw
    assert isinstance(cluster, Cluster)
    tag = draw.choice(TAGS)
    slot = key_slot(tag)
    shards = sorted(cluster.shards, key=lambda shard: shard is not cluster.homes[tag])
    for _ in range(INTERRUPTED_MOVES):
        masters = [await _wait_for_master(round, shard) for shard in shards]
        round.moves.append((tag, shards[1]))
        async with trio.open_nursery() as nursery:
            is_by_key = draw.random() < 0.5
            nursery.start_soon(partial(move_slot, cluster, slot, shards[1], key_by_key=is_by_key))
            with trio.move_on_after(MAX_FAILOVER_TIMEOUTS * round.platform.timeout):
                await wait_for_move(cluster, masters[0])
            await round.wait(0, 0.005, 0.02, 0.06)
            attack = draw.choice([*QUICK_ATTACKS, draw.choice(SILENCES)])
            await _replace_master(attack, round.aim_at(draw.choice(masters)))
        shards.reverse()


async def wait_for_move(cluster: Cluster, source: Process) -> None:
    """Return when a master has begun to move a slot."""
    with contextlib.suppress(NotYet):
        while True:
            requests = ("CLUSTER", "NODES"), ("CLUSTER", "GETSLOTMIGRATIONS")
            text, moves = await cluster.ask(source, *requests)
            states = {read_fields(move)["state"] for move in moves}
            if parse_view(text).own.migrating or states.difference(ENDS_OF_MOVES):
                return
            await trio.sleep(POLL_SECONDS / 10)


async def _wait_for_master(round: Round, shard: Shard) -> Process:
    """Return a shard's master, once a replica is in sync with it."""
    deployment = _get_deployment(round)
    master: Process = await deployment.insist(partial(deployment.find_serving_master, shard, 1))
    return master


async def _replace_master(attack: Attack, round: Round) -> None:
    """Attack the victim, which is a master, until another node has replaced it."""
    round.platform.note("fault", f"{attack.__name__.strip('_')}: {round.victim.name}")
    with contextlib.suppress(NotYet):
        repair = await attack(round)
        await _wait_for_successor(round)
        await round.wait(0, 0, 0.2)  # clients may now reach two masters
        repair()


async def _wait_for_successor(round: Round) -> None:
    with trio.move_on_after(MAX_FAILOVER_TIMEOUTS * round.platform.timeout):
        while True:
            await trio.sleep(POLL_SECONDS)
            with contextlib.suppress(NotYet):
                await _get_deployment(round).find_serving_master(_list_others(round))
                return


async def _overlap(round: Round) -> None:
    """Let each node of a shard fail in its own way, at about the same time."""

    async def fail(node: Process) -> None:
        await round.wait(0, 0.05, 0.3, 1.2)
        attack = round.draw.choice([_crash, _crash, _shut_down, *SILENCES])
        round.platform.note("fault", f"{attack.__name__.strip('_')}: {node.name}")
        await _attack(attack, round.aim_at(node))

    async with trio.open_nursery() as nursery:
        for node in round.draw.sample(round.shard, round.draw.randint(2, len(round.shard))):
            nursery.start_soon(fail, node)


async def _lose_disk(round: Round) -> None:
    await kill(round, remove_files)


async def _lose_last_member(round: Round) -> None:
    """Let the only member lose its files. The shard must wait until the loss is accepted."""
    deployment = _get_deployment(round)
    aimed = round.aim_at(round.master)
    replicas = _list_others(aimed)
    for replica in replicas:
        round.crash(replica, power=False)

    async def check_alone() -> None:
        if (await deployment.read_report(round.master))["sync_replicas"] != "0":
            raise NotYet(f"{round.master.name} has not removed its replicas")

    await deployment.insist(check_alone)
    await round.wait(0.3)
    round.crash(round.master, power=False)
    remove_files(aimed)
    for node in round.shard:
        node.start()
    await round.wait(2, 5)
    with contextlib.suppress(NotYet):
        node = await deployment.find_serving_master(round.shard)
        raise Broken(f"{node.name} has become the master, although the only member is lost")
    round.accepted_losses.append(round.shard)
    await deployment.order(round.draw.choice(replicas), "FAILOVER", "ACCEPT-LOSS")


async def _start_all(round: Round, processes: list[Process]) -> None:
    for process in round.draw.sample(processes, len(processes)):
        await round.wait(0, 0, 0.3)
        process.start()


async def _cut_all_power(round: Round) -> None:
    processes = [*round.deployment.nodes, *round.deployment.helpers]
    for process in processes:
        round.crash(process, power=True)
    await _start_all(round, processes)


async def _cut_shard_power(round: Round) -> None:
    processes = list(round.shard)
    for process in processes:
        round.crash(process, power=True)
    await round.wait(0, 0.5, 2)
    await _start_all(round, processes)


async def _restart_all(round: Round) -> None:
    """Shut all servers down, at once or one after another, and start them again."""
    processes = [*round.deployment.nodes, *round.deployment.helpers]
    is_at_once = round.draw.random() < 0.5
    async with trio.open_nursery() as nursery:
        for process in round.draw.sample(processes, len(processes)):
            if process in round.deployment.routers:
                round.crash(process, power=False)  # it has no state
            elif is_at_once:
                nursery.start_soon(round.shut_down, process)
            else:
                await round.shut_down(process)
    await _start_all(round, processes)


async def _remove_replica(round: Round) -> None:
    """End a replica for good. If the shard needs it, add another first."""
    deployment = _get_deployment(round)
    node = round.draw.choice(_list_others(round.aim_at(round.master)))
    if len(round.shard) - 1 <= max(1, deployment.min_sync_replicas):
        await _add_replica(round)
    name = await deployment.identify(node) if isinstance(deployment, Cluster) else ""
    round.crash(node, power=False)

    async def forget() -> None:
        round.shard.remove(node)
        deployment.nodes.remove(node)
        for other in deployment.nodes if name else ():
            with contextlib.suppress(NotYet):  # another node may have told it already
                await deployment.call(other, "CLUSTER", "FORGET", name)
        await _reset_sentinels(round)

    round.cleanups.append(forget)


async def _reset_sentinels(round: Round) -> None:
    """Let the sentinels forget the servers that are gone, once they know the right masters."""
    deployment = round.deployment
    for shard in deployment.shards:
        await deployment.insist(partial(deployment.find_master, shard))
    for sentinel in deployment.sentinels:
        await deployment.order(sentinel, "SENTINEL", "RESET", "*")


# Operations, which must cause no UNCONFIRMED.


async def _add_replica(round: Round) -> None:
    if len(round.shard) == MAX_SHARD_SIZE:
        raise NotYet("the shard has enough replicas")
    deployment = _get_deployment(round)
    node = await deployment.start_replica(round.shard)
    round.shard.append(node)

    async def correct() -> None:
        """Name the right master: sentinels never learn of a replica that has missed it."""
        master = await deployment.find_serving_master(round.shard)
        if master is not node:
            await deployment.call(node, "REPLICAOF", master.host, round.platform.port)

    if not isinstance(deployment, Cluster):
        round.cleanups.append(partial(deployment.insist, correct))


async def _stop_sentinels(round: Round) -> None:
    """Take most or all sentinels down for a while."""
    sentinels = round.deployment.sentinels
    stopped = round.draw.sample(sentinels, len(sentinels) - round.draw.choice([0, 0, 1]))
    for sentinel in stopped:
        round.crash(sentinel, power=round.draw.random() < 0.5)
    await round.wait(1, 3, 5)
    await _start_all(round, stopped)


async def _kill_routers(round: Round) -> None:
    """Kill routers in the middle of transactions. Unless more fails, their locks must go soon."""
    cluster, draw = round.deployment, round.draw
    assert isinstance(cluster, Cluster)
    for _ in range(ROUTER_KILLS):
        await round.wait(0.5)
        with trio.move_on_after(round.platform.timeout), contextlib.suppress(NotYet):
            while True:
                await cluster.check_no_transactions(cluster.masters, "prepared")
        routers = draw.choice([cluster.routers, [draw.choice(cluster.routers)]])
        for router in routers:
            round.crash(router, power=draw.random() < 0.5)
        if len(round.names) == 1 and routers == cluster.routers:
            await trio.sleep(MAX_LOCK_TIMEOUTS * round.platform.timeout)
            for master in cluster.masters:
                # A master that runs a slow script answers only afterwards.
                report = parse_info(await cluster.order(master, "INFO", "cluster"))
                if any(report[f"cluster_transactions_{s}"] != "0" for s in ("open", "prepared")):
                    raise Broken(f"the locks of a dead router remain on {master.name}")
        await _start_all(round, routers)


async def _drain_routers(round: Round) -> None:
    """Stop routers in an orderly way. Unless more fails, they answer all that they execute."""
    cluster = round.deployment
    for _ in range(ROUTER_DRAINS):
        await round.wait(0.5)
        router = round.draw.choice(cluster.routers)
        await cluster.order(router, "PING")
        began = trio.current_time()
        router.terminate()
        while router.is_running:  # noqa: ASYNC110 processes have no events for tests
            await trio.sleep(POLL_SECONDS)
        round.stopped_at[router] = trio.current_time()
        if len(round.names) == 1:
            round.ledger.note_drain(router.host, began)
        await _start_all(round, [router])


def _start_new_sentinel(round: Round, sentinel: Process) -> None:
    """Start a sentinel without a config file, with an address that may be outdated."""
    deployment = round.deployment
    seed = deployment.voter if isinstance(deployment, Cluster) else round.master
    deployment.start_sentinel(sentinel, seed)


async def _lose_sentinel_disk(round: Round) -> None:
    sentinel = round.draw.choice(round.deployment.sentinels)
    round.crash(sentinel, power=False)
    files, folder = sentinel.open_disk()
    files.remove(f"{folder}/{CONFIG_FILE}")
    await round.wait(0, 1)
    _start_new_sentinel(round, sentinel)


async def _change_password(round: Round) -> None:
    """Add a password for the applications and remove the old one, while clients stay logged in."""
    cluster = round.deployment
    new = f"password-{round.draw.getrandbits(32)}"
    await cluster.order(round.draw.choice(cluster.routers), "ACL", "SETUSER", "default", f">{new}")
    cluster.password = new
    await round.wait(0, 0.1)
    await cluster.order(round.draw.choice(cluster.nodes), "CONFIG", "SET", "requirepass", new)


async def _change_secret(round: Round) -> None:
    """Take all servers through the stages of a new secret."""
    deployment = round.deployment
    new = f"secret-{round.draw.getrandbits(32)}"
    servers = [*deployment.nodes, *deployment.helpers]
    round.ledger.was_bus_cut = True  # the last stage replaces the links
    for stage in STAGES:
        for server in round.draw.sample(servers, len(servers)):
            await deployment.order(server, "CREDENTIALS", "SECRET", stage, new)
            await round.wait(0, 0, 0.1)
        deployment.secret = new
    deployment.node_lines.append(f"cluster-secret {new}")
    for node in deployment.nodes:
        await deployment.order(node, "CONFIG", "REWRITE")  # for those that lose their disks later


async def _set_everywhere(round: Round, nodes: list[Process], settings: dict[str, str]) -> None:
    """Change the settings of one node after another, and of their config files."""
    deployment = round.deployment
    request = ["CONFIG", "SET", *(word for pair in settings.items() for word in pair)]
    for node in nodes:
        await deployment.insist(partial(deployment.ask, node, request, ("CONFIG", "REWRITE")))
        await round.wait(0, 0.1, 0.3)


def _list_replicas_first(round: Round) -> list[Process]:
    deployment = round.deployment
    return sorted(deployment.nodes, key=lambda node: node in deployment.masters)


async def _change_sentinels(round: Round) -> None:
    """Add a fourth sentinel, or remove one of four."""
    deployment = _get_deployment(round)
    sentinels = deployment.sentinels
    leaver = sentinels.pop(round.draw.randrange(len(sentinels))) if len(sentinels) > 3 else None
    if leaver is None:
        _start_new_sentinel(round, deployment.add_sentinel())
    settings = {"sync-sentinels": deployment.list_sync_settings()["sync-sentinels"]}
    await _set_everywhere(round, _list_replicas_first(round), settings)
    if leaver is None:
        return

    async def check_voters() -> None:
        for node in deployment.nodes:
            if (await deployment.read_report(node)).get("sync_sentinels") != str(len(sentinels)):
                raise NotYet(f"{node.name} still counts on {leaver.name}")

    async def remove() -> None:
        await deployment.insist(check_voters)
        round.crash(leaver, power=False)
        deployment.helpers.remove(leaver)
        await round.wait(0.2)  # its last hello arrives
        await _reset_sentinels(round)

    round.cleanups.append(remove)


async def _switch_on(round: Round) -> None:
    """Switch synchronous replication on, one node at a time. If it is on, switch it off first."""
    deployment = _get_deployment(round)
    nodes = _list_replicas_first(round)
    is_automatic = isinstance(deployment, SyncMonitored) and deployment.is_left_to_sentinels
    if is_automatic and not deployment.is_switched_on:
        await deployment.insist(partial(deployment.find_serving_master, nodes, len(nodes) - 1))
        settings = deployment.list_sync_settings()
        tuning = {name: settings[name] for name in ("sync-replica-timeout", "min-sync-replicas")}
        await _set_everywhere(round, nodes, tuning)
        deployment.is_switched_on = True
        return
    if deployment.is_switched_on:
        await _set_everywhere(round, nodes[::-1], {"sync-replication": "no"})
    for node in nodes:
        if node in deployment.masters or round.draw.random() < 0.5:
            await _set_everywhere(round, [node], deployment.list_sync_settings())
        else:
            await round.shut_down(node)
            extend_config(node, deployment.list_sync_lines())
            node.start()
            await deployment.order(node, "PING")
    deployment.is_switched_on = True


DISRUPTIONS: Final[dict[str, Fault]] = faults.DISRUPTIONS | {
    "series": partial(_run_series, 3),
    "long series": partial(_run_series, 40),
    "interrupt moves": _interrupt_moves,
    "overlap": _overlap,
    "isolate master": _isolate_master,
    "one-way partition": partial(_attack, _cut_one_way),
    "partial partition": partial(_attack, _cut_partly),
    "blocked ports": partial(_attack, _block_ports),
    "force failover": _force_failover,
    "lose disk": _lose_disk,
    "lose last member": _lose_last_member,
    "cut all power": _cut_all_power,
    "restart all": _restart_all,
    "remove replica": _remove_replica,
    "cut shard power": _cut_shard_power,
}
OPERATIONS: Final[dict[str, Fault]] = faults.OPERATIONS | {
    "add replica": _add_replica,
    "change password": _change_password,
    "change secret": _change_secret,
    "kill routers": _kill_routers,
    "stop sentinels": _stop_sentinels,
    "lose sentinel disk": _lose_sentinel_disk,
    "change sentinels": _change_sentinels,
    "switch on": _switch_on,
}
FAULTS: Final = DISRUPTIONS | OPERATIONS | {"drain routers": _drain_routers}
WEIGHTS: Final = {
    "series": 4,
    "long series": 0,
    "cut shard power": 0,
    "overlap": 5,
    "isolate master": 2,
    "interrupt moves": 4,
}
"""How much more often than others these disruptions are drawn."""
MAY_LEAVE_UNCONFIRMED: Final = frozenset({*DISRUPTIONS, "disconnect", "switch on"})

# Faults that stop and start sentinels, and those that do so with nodes other than the shard's.
_OF_SENTINELS: Final = {"kill helper", "stop sentinels", "lose sentinel disk", "change sentinels"}
_OF_ALL: Final = {"cut all power", "cut shard power", "restart all"}
_NEW_MASTERS: Final = {*DISRUPTIONS, "fail over"}
CONFLICTS: Final[dict[str, set[str]]] = {
    **dict.fromkeys(_OF_SENTINELS, _OF_SENTINELS | _OF_ALL),
    # A new sentinel needs an address at which the master is found sooner or later.
    "reuse address": {"lose sentinel disk", "change sentinels"},
    "kill routers": {"kill helper", *_OF_ALL},
    "interrupt service": {*_NEW_MASTERS, "move whole", "reshard", "switch on"},
    # The tool needs all nodes that the cluster knows, and one move at a time.
    "reshard": {"move whole", "switch on", "remove replica", "lose last member", "long series"},
    "interrupt moves": {"move whole", "reshard"},
    # The operator needs every server where it is, with the record on its disk.
    "change secret": {"swap addresses", "reuse address", "add replica", "remove replica", "intrude"}
    | {"change sentinels", "lose sentinel disk", "lose disk", "lose last member", "replace"}
    | {"restart empty", "series", "long series", "overlap", "switch on"},
    "change password": {"swap addresses", "reuse address", "remove replica", "lose last member"},
    # The operator names a master to the new node, and reaches all nodes where they are.
    "add replica": {*_OF_ALL, "black out", "remove replica", "replace", "change sentinels"}
    | {"swap addresses", "reuse address", "lose last member"},
    # Until it is on everywhere, a failover may lose writes.
    "switch on": {*_NEW_MASTERS, *_OF_SENTINELS, "add replica", "configure", "move whole"},
    # The node that these destroy is to stay a replica, or a master.
    "remove replica": {"fail over", "change sentinels", "disconnect", "stop sentinels"},
    "lose last member": {"fail over", "move whole", "stop sentinels"},
}


def find_impossible(deployment: SyncDeployment) -> set[str]:
    """Return the faults that a deployment cannot have."""
    impossible = set() if deployment.is_secured else {"change secret"}
    if isinstance(deployment, Cluster):
        return {*impossible, "switch on", *([] if deployment.password else ["change password"])}
    of_clusters = {"change password", "interrupt moves", "kill routers", "drain routers"}
    return impossible | of_clusters | (faults.NEED_CLUSTER - {"change secret"})


def draw_faults(deployment: SyncDeployment, first: str = "") -> list[str]:
    """Return the names of faults that can make a round, which has ``first`` if that is given."""
    draw = deployment.draw
    impossible = find_impossible(deployment)
    names = [first] if first else []
    if not first and draw.random() < 0.85:
        possible = [name for name in DISRUPTIONS if name not in impossible]
        names = draw.choices(possible, [WEIGHTS.get(name, 1) for name in possible])
    return add_operations(names, [n for n in OPERATIONS if n not in impossible], CONFLICTS, draw)
