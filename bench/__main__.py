"""The command line of the benchmarks: `./run bench --help`."""

from __future__ import annotations

import json
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click
from rich.console import Console

from bench.cluster import HEALING, PARTS, examine_cluster
from bench.cpu.comparison import METHOD as CPU_METHOD
from bench.cpu.comparison import examine_cpu
from bench.durability import examine_files, examine_logged_writes
from bench.failover import examine_failovers
from bench.fixtures import examine_fixtures
from bench.fragmentation import METHOD as FRAGMENTATION_METHOD
from bench.fragmentation import examine_fragmentation
from bench.idle import examine_idle
from bench.introspection import examine_introspection
from bench.light_load import KEYS_EACH
from bench.load import (
    NEWER_TARGETS,
    SETTINGS,
    WORKLOADS,
    compare,
    start_contenders,
)
from bench.machine import describe
from bench.memory import SHAPES, measure_empty_memory, measure_memory
from bench.one_server import examine_one_server
from bench.replication import examine_replicas, examine_replicated_writes
from bench.report import Report
from bench.resharding import KEY_BY_KEY, examine_resharding
from bench.router import examine_router
from bench.scripts import examine_scripts
from bench.sentinel import examine_sentinels
from bench.slow_reads import METHOD as SLOW_READ_METHOD
from bench.slow_reads import examine_slow_reads
from bench.stalls import DEFAULT_KEYS, examine
from bench.sync_replication import examine_sync_replication
from bench.tls import examine_tls
from bench.tracking import examine_tracking
from bench.types import examine_types
from sentrio.testing import ServerProcess
from tests.servers import (
    newest_command,
    node_command,
    oracle_command,
    oracle_sentinel_command,
    sentinel_command,
    valkey_command,
)

METHOD = (
    "`python -m bench` measures our node and redis-server with redis-benchmark, both without "
    "persistence. The servers take turns for {rounds} rounds of about {seconds:g} s each, with "
    "100,000 possible keys. Each round starts new processes and warms them up, because one process "
    "may be a fifth slower than the next for its whole lifetime. Within a round, the servers "
    "alternate about every 0.15 s (1 s with 500 clients), because the machine's speed varies, too. "
    "Figures are medians of the rounds. The ratio is "
    "ours / theirs. CPU is the server's processor time per request. Memory is the growth in "
    "resident memory of a new process."
)
DURABILITY_METHOD = (
    "`python -m bench --durability` measures our node and redis-server one after the other, with "
    "the append-only file or with snapshots. It measures the duration of BGSAVE and BGREWRITEAOF "
    "({rounds} times, medians), and takes the duration of loading from the servers' logs. During a "
    "BGSAVE while 8 clients send SETs, it measures the growth in proportional set size (PSS) of "
    "parent and child (median of {rounds} new processes), and the longest time that another "
    "client waits for a reply to PING. SET "
    "with the append-only file is measured with redis-benchmark in {rounds} rounds of about "
    "{seconds:g} s each, with new processes that are warmed up."
)

REPLICATION_METHOD = (
    "`python -m bench --replication` measures masters and replicas of both kinds in turns, without "
    "persistence: {rounds} rounds, each with new processes that are warmed up, medians. A full "
    "resync is timed from REPLICAOF until the link is up, with a new replica each time. The age of "
    "the data is that of what a client reads from a replica, while another one writes to its "
    "master. To measure "
    "how fast a replica applies SETs (100,000 possible keys), a scripted master sends them as fast "
    "as the replica reads, until it acknowledges the last one. A master with replicas is measured "
    "with redis-benchmark for about {seconds:g} s. All processes share the machine's cores. "
    "Replicas that yield run at nice 19: they get only what master and load leave, as if they had "
    "machines of their own. CPU is a server's processor time per write. The cost of a replica for "
    "its master is half of what two replicas add."
)

CLUSTER_METHOD = (
    "`python -m bench --cluster` measures clusters of our nodes and of Redis's in turns, without "
    "persistence. Requests: redis-benchmark sends them to a node that owns all slots, and to a "
    "node without cluster mode, in {rounds} rounds of about {seconds:g} s, with 100,000 possible "
    "keys and new processes that are warmed up; medians. Killed master: the time from "
    "SIGKILL until its replica accepts a write, tried every 5 ms, in a cluster of three masters. "
    "Idle nodes: the mean of all nodes in percent of one core, in a cluster of masters with "
    "default directives."
)

RESHARD_METHOD = (
    "`python -m bench --reshard` measures how fast slots move with their keys, without "
    "persistence. Keys and values have a dozen bytes each, and a slot has {each} keys. {keys:,} "
    "keys move whole, and {few:,} key by key, which is what Redis 7.0 does. Our nodes, Redis's and "
    "Valkey's take turns for {rounds} rounds. Each time, all keys move from one master to another, "
    "while a client reads and writes them with pauses of 2 ms and follows redirections. Keys per "
    "second are medians, and include the start of a tool. The longest wait is that of the slowest "
    "request in all rounds. Another client pings an idle redis-server meanwhile, and its longest "
    "wait is the delay that the machine itself causes. The column `Redis` has the figures of the "
    "second one that a row names. All processes share the machine's cores."
)

STALL_METHOD = (
    "`python -m bench --stalls` fills our node with keys and sends each command 2,000 times, one "
    "request at a time. The slowest call counts, as measured by the client. A stall is the longest "
    "time that another client waits for a reply to PING meanwhile. The last column has the longest "
    "such time at an idle redis-server during the same measurement: the delay that the machine "
    "itself causes."
)

SENTINEL_METHOD = (
    "`python -m bench --sentinels` compares three of our sentinels with three of Redis's, which "
    "monitor a master with two replicas of their kind, with equal settings and in turns. Then "
    "three of our sentinels monitor a cluster of three masters with a replica each, compared with "
    "a Redis Cluster that elects new masters itself, with a node timeout of the same length. One "
    "client writes all the time, at about 400 writes/s, and tries all servers in turn while none "
    "accepts a write. It counts the acknowledged writes that are missing afterwards. Times are "
    "from SIGKILL to the first accepted write, tried every 5 ms."
)

FAILOVER_METHOD = (
    "`python -m bench --kills` kills masters with SIGKILL, ours and those of Redis 8 in turns. "
    "`down-after-milliseconds` and the cluster's node timeout are 5 s, and all nodes have "
    "append-only files. Ours replicate synchronously, under three of our sentinels. Redis has "
    "three of its own sentinels, or is a cluster that elects new masters itself. A client writes "
    "to each master, at up to 400 writes/s. After the kill it tries again every 5 ms: outside a "
    "cluster at the address that a sentinel names, and otherwise at the shard's nodes. Times are "
    "from just before the signal to the first acknowledged write, on all shards that were hit. A "
    "cluster that has not recovered after 20 s counts as down for good. Last, a plain client "
    "sends INCR through our router, in front of each cluster, and never sends a request again."
)

SCRIPT_METHOD = (
    "`python -m bench --scripts` measures scripts of our node and redis-server with "
    "redis-benchmark, in {rounds} rounds of about {seconds:g} s each, with new processes that are "
    "warmed up; medians. The documents have 100 objects and 10 kB. A first EVAL compiles the "
    "script: each request has another one of 50 kB."
)

TRACKING_METHOD = (
    "`python -m bench --tracking` measures client-side caching: 50 clients send CLIENT TRACKING ON "
    "and then read 10,000 keys each, drawn from 100,000, which the server has to remember. Our "
    "node and redis-server take turns in {rounds} rounds, with redis-benchmark and new processes "
    "that are warmed up; medians."
)

TLS_METHOD = (
    "`python -m bench --tls` measures our node and redis-server with redis-benchmark over TLS 1.3, "
    "with the same certificates (ECDSA, P-256), in {rounds} rounds of about {seconds:g} s each, "
    "with new processes that are warmed up; medians. Clients present certificates. New "
    "connections: each has a full handshake, one PING, and is closed."
)

SYNC_METHOD = (
    "`python -m bench --sync` measures a master with one in-sync replica and three sentinels, "
    "without append-only files, in {rounds} rounds of about {seconds:g} s each; medians. The rows "
    "`with it and without` alternate `sync-replication` on the same processes, under "
    "redis-benchmark. The rows with WAIT compare it with a master and a replica of the other "
    "server, to which a client in Python sends `WAIT 1 0` for each SET. All processes "
    "share the machine's cores."
)

ROUTER_METHOD = (
    "`python -m bench --router` measures a router in front of a node that owns all slots, beside "
    "the same node without it, with redis-benchmark, in {rounds} rounds of about {seconds:g} s "
    "each, within which the two alternate about every 0.15 s; medians. `Redis` stands for the node "
    "here. All processes share the machine's cores, so on two cores redis-benchmark, the router "
    "and the node compete for them. In the last table, each shard has a replica in sync and "
    "append-only files, and processor times are means. twemproxy is Debian's nutcracker, in front "
    "of the same master. For MULTI and MGET, the two sides alternate once a round. A router splits "
    "MGET if it lacks the right to coordinate transactions."
)

TYPE_METHOD = (
    "`python -m bench --types` measures commands on streams, places, sketches and bitmaps, and on "
    "fields of hashes that expire. Our node takes turns with the newest redis-server, and with "
    "Redis 7.0 where that has the command, in {rounds} rounds of about {seconds:g} s each, with "
    "redis-benchmark and new processes that are warmed up; medians. XREADGROUP and XACK handle one "
    "entry each and are counted together, the place of GEOSEARCH has 62 points within 10 km among "
    "10,000, and HSETEX and HGETEX set the expiry of a field. Memory is the growth in resident "
    "memory of a new process, beside the newest redis-server."
)

INTROSPECTION_METHOD = (
    "`python -m bench --introspection` measures the commands that report on a server, such as "
    "INFO. It sends one request at a time and reads the server's processor time, so a figure is "
    "the whole cost of a call, including reading the request and sending the reply. Our node and "
    "redis-server take turns in {rounds} rounds with new processes; figures are medians. All other "
    "clients are idle. A cluster has two masters, whose ranges of slots alternate. Commands that "
    "Redis 7.0 lacks are compared with the most similar one. Our node needs a tenth less time with "
    "a Python that was built with profile-guided optimization, such as those of Debian and the "
    "official images."
)

IDLE_METHOD = (
    "`python -m bench --idle` runs a cluster of three masters with a replica each, as `sentrio up` "
    "starts it, with three sentinels and without clients, and reads how much processor time all "
    "processes use in a minute, including the one that has started them. Then it does the same "
    "with redis-server and redis-sentinel. All nodes have an append-only file. Starts are medians "
    "of nine single nodes, until a PING is answered."
)

FIXTURE_METHOD = (
    "`python -m bench --fixtures` starts the servers of `sentrio.testing` in new processes, "
    "including all imports, {rounds} times, and empties them 50 times, as between tests; medians."
)

# Servers that --against names, newer than the one of the system.
RIVALS: Final = {"redis-8": newest_command, "valkey-9": valkey_command}
# What is measured beside them, unless --command and --setting name something else. All the others
# would take an hour.
RIVAL_COMMANDS: Final = (
    "SET",
    "GET",
    "LPUSH",
    "ZADD",
    "LRANGE_100",
    "SET of 64 kB",
    "GET of 64 kB",
)
RIVAL_SETTINGS: Final = ("50 clients", "1 client")


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--server", help="Command that starts our node.  [default: this Python's sentrio node]"
)
@click.option(
    "--oracle", help="Command that starts the server to compare with.  [default: redis-server]"
)
@click.option(
    "--against",
    "rivals",
    multiple=True,
    type=click.Choice(sorted(RIVALS)),
    help="Compare with this server instead, found by NEWEST_REDIS_SERVER and VALKEY_SERVER. May be "
    "repeated.",
)
@click.option(
    "--rounds", type=click.IntRange(1), help="Rounds of each figure.  [default: 3; --against: 5]"
)
@click.option("--seconds", default=2.5, show_default=True, help="Approximate length of a round.")
@click.option(
    "--command", "commands", multiple=True, help="Measure only this command. May be repeated."
)
@click.option(
    "--setting",
    "settings",
    multiple=True,
    help="Measure only settings whose name contains this. May be repeated.",
)
@click.option("--quick", is_flag=True, help="Measure one short round, with a tenth of the keys.")
@click.option("--speed/--no-speed", default=True, show_default=True)
@click.option("--memory/--no-memory", default=True, show_default=True)
@click.option(
    "--durability/--no-durability",
    default=None,
    help="Also measure snapshots and the append-only file, and writes to it. --against includes "
    "all but the writes.",
)
@click.option(
    "--replication/--no-replication",
    default=None,
    help="Also measure replicas, and writes to a master that has some. --against includes all but "
    "the writes.",
)
@click.option(
    "--cpu",
    is_flag=True,
    help="Also measure processor time per request, beside Redis 8 and Valkey.",
)
@click.option("--cluster", is_flag=True, help="Also measure cluster mode.")
@click.option("--reshard", is_flag=True, help="Also measure how fast slots move.")
@click.option("--sentinels", is_flag=True, help="Also measure failovers by sentinels.")
@click.option(
    "--kills",
    is_flag=True,
    help="Also measure failovers of killed masters with synchronous replication, beside Redis 8.",
)
@click.option(
    "--failovers", default=10, show_default=True, help="Failovers for each kind of sentinel."
)
@click.option(
    "--part",
    "cluster_parts",
    multiple=True,
    type=click.Choice((*PARTS, HEALING)),
    help="Measure only this part of cluster mode. May be repeated. healing needs root.",
)
@click.option(
    "--introspection",
    is_flag=True,
    help="Also measure commands that report on a server, such as INFO.",
)
@click.option("--scripts", is_flag=True, help="Also measure scripts.")
@click.option("--tracking", is_flag=True, help="Also measure client-side caching.")
@click.option("--slow-reads", is_flag=True, help="Also measure reads such as KEYS, beside Redis 8.")
@click.option("--tls", is_flag=True, help="Also measure clients with TLS.")
@click.option("--sync", is_flag=True, help="Also measure synchronous replication.")
@click.option("--router", is_flag=True, help="Also measure requests through a router.")
@click.option(
    "--types", "data_types", is_flag=True, help="Also measure streams and other newer data types."
)
@click.option(
    "--newest",
    help="Redis 8, for --types, --kills and --slow-reads.  [default: NEWEST_REDIS_SERVER's]",
)
@click.option(
    "--fragmentation", is_flag=True, help="Also measure how memory comes back, beside Redis 8."
)
@click.option("--idle", is_flag=True, help="Also measure servers that have nothing to do.")
@click.option("--fixtures", is_flag=True, help="Also measure the fixtures for tests.")
@click.option(
    "--stalls", is_flag=True, help="Also look for pauses with ten million keys (our node only)."
)
@click.option(
    "--keys",
    default=DEFAULT_KEYS,
    show_default=True,
    help="Number of keys for --stalls and --slow-reads.",
)
@click.option(
    "--json", "json_file", type=click.Path(path_type=Path), help="Write the figures to this file."
)
@click.option(
    "--markdown",
    "markdown_file",
    type=click.Path(path_type=Path),
    help="Write a Markdown page to this file.",
)
def main(
    server: str | None,
    oracle: str | None,
    rivals: tuple[str, ...],
    rounds: int | None,
    seconds: float,
    commands: tuple[str, ...],
    settings: tuple[str, ...],
    quick: bool,
    speed: bool,
    memory: bool,
    durability: bool | None,
    replication: bool | None,
    cpu: bool,
    cluster: bool,
    reshard: bool,
    sentinels: bool,
    kills: bool,
    failovers: int,
    cluster_parts: tuple[str, ...],
    introspection: bool,
    scripts: bool,
    tracking: bool,
    slow_reads: bool,
    tls: bool,
    sync: bool,
    router: bool,
    data_types: bool,
    newest: str | None,
    fragmentation: bool,
    idle: bool,
    fixtures: bool,
    stalls: bool,
    keys: int,
    json_file: Path | None,
    markdown_file: Path | None,
) -> None:
    """Compare our node with redis-server."""
    ServerProcess.forks = False  # forks would share memory, and skip most of their start
    ours = shlex.split(server) if server else node_command()
    peers = _find_peers(oracle, rivals)
    if rivals:
        commands, settings = commands or RIVAL_COMMANDS, settings or RIVAL_SETTINGS
    rounds = rounds or (5 if rivals else 3)
    if quick:
        rounds, seconds, keys = 1, 0.3, keys // 10
    _check_commands(commands)
    console = Console(width=None if Console().is_terminal else 140)
    progress = Console(stderr=True)
    has_files = bool(rivals) if durability is None else durability
    has_replicas = bool(rivals) if replication is None else replication
    chapters = (
        ("Benchmarks", METHOD, speed or memory),
        ("Processor time per request", CPU_METHOD, cpu),
        ("Benchmarks of durability", DURABILITY_METHOD, has_files),
        ("Benchmarks of replication", REPLICATION_METHOD, has_replicas),
        ("Benchmarks of cluster mode", CLUSTER_METHOD, cluster),
        ("Benchmarks of moving slots", RESHARD_METHOD, reshard),
        ("Benchmarks of sentinels", SENTINEL_METHOD, sentinels),
        ("Benchmarks of failovers", FAILOVER_METHOD, kills),
        ("Benchmarks of introspection", INTROSPECTION_METHOD, introspection),
        ("Benchmarks of scripts", SCRIPT_METHOD, scripts),
        ("Benchmarks of client-side caching", TRACKING_METHOD, tracking),
        ("Benchmarks of slow reads", SLOW_READ_METHOD, slow_reads),
        ("Benchmarks of TLS", TLS_METHOD, tls),
        ("Benchmarks of synchronous replication", SYNC_METHOD, sync),
        ("Benchmarks of the router", ROUTER_METHOD, router),
        ("Benchmarks of newer data types", TYPE_METHOD, data_types),
        ("Benchmarks of fragmentation", FRAGMENTATION_METHOD, fragmentation),
        ("Benchmarks of idle servers", IDLE_METHOD, idle),
        ("Benchmarks of fixtures", FIXTURE_METHOD, fixtures),
        ("Pauses with many keys", STALL_METHOD, stalls),
    )
    titles = [title for title, _, wanted in chapters if wanted]
    methods = [text for _, text, wanted in chapters if wanted]
    moved = 100_000 if quick else 1_000_000
    method = "\n\n".join(methods).format(
        rounds=rounds, seconds=seconds, keys=moved, few=moved // KEY_BY_KEY, each=KEYS_EACH
    )
    needs_newest = cpu or data_types or kills or slow_reads or fragmentation
    newer = _require_newest(newest) if needs_newest else None
    valkey = _require_valkey() if cpu or reshard else None

    def examine_beside(theirs: list[str]) -> Report:
        """Measure our node and one peer."""
        others = [theirs]
        if newer is not None:
            others.insert(0, newer)
        if valkey is not None:
            others.append(valkey)
        title = titles[0] if len(titles) == 1 else "Benchmarks"
        machine = describe(ours, *others)
        report = Report(title, machine, method)
        if rivals:
            report.peer, _, version, *_ = machine["theirs"].split()
            report.title = f"Beside {report.peer} {version.removeprefix('v=')}"
        if speed:
            _measure_speed(
                report, progress, ours, theirs, rounds, seconds, commands, settings, bool(rivals)
            )
        if memory:
            count = 100_000 if quick else 1_000_000
            for shape in SHAPES:
                progress.print(f"memory: {count:,} × {shape.name}")
                report.weights.append(measure_memory(ours, theirs, shape, count, rounds))
            report.idle.append(measure_empty_memory(ours, theirs, rounds))
        if cpu and newer is not None and valkey is not None:
            report.cpu = examine_cpu((ours, newer, valkey), rounds, progress.print)
        if has_files:
            progress.print("durability")
            report.durability = examine_files(ours, theirs, moved, rounds)
        if has_replicas:
            progress.print("replication")
            report.replication = examine_replicas(ours, theirs, moved, rounds)
        _measure_writes(
            report, ours, theirs, moved, rounds, seconds, bool(durability), bool(replication)
        )
        if cluster:
            progress.print("cluster mode")
            parts = cluster_parts or PARTS
            report.cluster, found = examine_cluster(ours, theirs, rounds, seconds, parts)
            report.comparisons += found
        if reshard and valkey is not None:
            report.cluster += examine_resharding(
                (ours, theirs, valkey), moved, rounds, progress.print
            )
        if sentinels:
            progress.print("sentinels")
            watchers = sentinel_command(), _require_sentinel()
            report.sentinels = examine_sentinels(
                (ours, theirs), watchers, 1 if quick else failovers
            )
        if kills and newer is not None:
            report.sentinels += examine_failovers(
                (ours, newer), sentinel_command(), 1 if quick else failovers, progress.print
            )
        if introspection:
            progress.print("introspection")
            report.introspection = examine_introspection(ours, theirs, rounds, seconds)
        if scripts:
            report.comparisons += examine_scripts(ours, theirs, rounds, seconds, progress.print)
        if tracking:
            report.comparisons += examine_tracking(ours, theirs, rounds, progress.print)
        report.slow_reads = (
            examine_slow_reads(ours, newer, keys, rounds, progress.print)
            if slow_reads and newer
            else []
        )
        if tls:
            report.comparisons += examine_tls(ours, theirs, rounds, seconds, progress.print)
        if sync:
            report.sync = examine_sync_replication(ours, theirs, rounds, seconds, progress.print)
        if router:
            found, duels = examine_router(ours, rounds, seconds, progress.print)
            report.comparisons += found
            report.cluster += duels
            report.one_server = examine_one_server(ours, rounds, seconds, progress.print)
        if data_types and newer is not None:
            count = 100_000 if quick else 1_000_000
            found, weights = examine_types(
                ours, newer, theirs, count, rounds, seconds, progress.print
            )
            report.comparisons += found
            report.weights += weights
        if fragmentation and newer is not None:
            report.memory_limits, report.fragmentation = examine_fragmentation(
                ours, newer, (20 if quick else 200) << 20, progress.print
            )
        if idle:
            progress.print("idle servers")
            report.idle += examine_idle((ours, theirs), _require_sentinel(), 5 if quick else 60)
        if fixtures:
            progress.print("fixtures")
            report.fixtures = examine_fixtures(rounds)
        if stalls:
            progress.print(f"pauses with {keys:,} keys")
            report.findings += examine(ours, theirs, keys)
        report.print(console)
        return report

    reports = [examine_beside(each) for each in peers]
    _write_files(reports, method, json_file, markdown_file)


def _write_files(
    reports: Sequence[Report], method: str, json_file: Path | None, markdown_file: Path | None
) -> None:
    if json_file:
        found = [report.as_dict() for report in reports]
        json_file.write_text(json.dumps(found if len(found) > 1 else found[0], indent=2) + "\n")
    if markdown_file:
        page = [reports[0].markdown()]
        if len(reports) > 1:
            page = [f"# Benchmarks beside other servers\n\n{method}\n"]
            page += [report.markdown(is_chapter=True) for report in reports]
        markdown_file.write_text("\n".join(page))


def _check_commands(commands: Sequence[str]) -> None:
    """Raise ClickException unless each command has a benchmark."""
    unknown = {name.upper() for name in commands} - {each.name.upper() for each in WORKLOADS}
    if unknown:
        raise click.ClickException(f"There is no benchmark for {', '.join(sorted(unknown))}.")


def _find_peers(oracle: str | None, rivals: Sequence[str]) -> list[list[str]]:
    """Return the commands of the servers to compare with. Raises ClickException."""
    if oracle:
        return [shlex.split(oracle)]
    found = [RIVALS[name]() for name in rivals] or [oracle_command()]
    if None in found:
        raise click.ClickException(
            "The server to compare with was not found. Install redis-server (Debian: apt-get "
            "install redis-server), or name a newer one in NEWEST_REDIS_SERVER or VALKEY_SERVER."
        )
    return [command for command in found if command is not None]


def _require_newest(named: str | None) -> list[str]:
    """Return the command of Redis 8. Raises ClickException."""
    command = shlex.split(named) if named else newest_command()
    if command is None:
        raise click.ClickException(
            "--types and --kills need a Redis 8 server: name it with --newest."
        )
    return command


def _require_valkey() -> list[str]:
    """Return the command of Valkey 9. Raises ClickException."""
    command = valkey_command()
    if command is None:
        raise click.ClickException("--cpu and --reshard need Valkey 9: name it in VALKEY_SERVER.")
    return command


def _require_sentinel() -> list[str]:
    """Return the command of Redis's sentinel. Raises ClickException."""
    command = oracle_sentinel_command()
    if command is None:
        raise click.ClickException(
            "redis-sentinel not found. Install it (Debian: apt-get install redis-sentinel)."
        )
    return command


def _measure_speed(
    report: Report,
    progress: Console,
    ours: list[str],
    theirs: list[str],
    rounds: int,
    seconds: float,
    commands: tuple[str, ...],
    settings: tuple[str, ...],
    beside_newer: bool,
) -> None:
    wanted = {name.upper() for name in commands}
    with start_contenders(ours, theirs) as contenders:
        for setting in SETTINGS:
            if settings and not any(text in setting.name for text in settings):
                continue
            if beside_newer:
                setting = setting.with_name(setting.name, NEWER_TARGETS[setting.name])
            for workload in WORKLOADS:
                if wanted and workload.name.upper() not in wanted:
                    continue
                if workload.settings is not None and setting.name not in workload.settings:
                    continue
                slices = setting.count_slices(seconds)
                found = compare(*contenders, workload, setting, rounds, seconds, slices)
                report.comparisons.append(found)
                progress.print(f"{setting.name}, {workload.name}: {found.ratio:.2f}")


def _measure_writes(
    report: Report,
    ours: list[str],
    theirs: list[str],
    keys: int,
    rounds: int,
    seconds: float,
    logged: bool,
    replicated: bool,
) -> None:
    """Measure writes to servers with the append-only file, and to masters with replicas."""
    if logged:
        report.comparisons += examine_logged_writes(ours, theirs, rounds, seconds)
    if replicated:
        duels, found = examine_replicated_writes(ours, theirs, keys, rounds, seconds)
        report.replication += duels
        report.comparisons += found


if __name__ == "__main__":
    main(prog_name="./run bench")
