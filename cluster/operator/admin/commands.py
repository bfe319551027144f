"""The command line of `sentrio cluster`.

Shell completion imports this module, so each command imports its implementation only when it runs.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from sentrio.cluster.operator.admin.options import (
    SLOTS,
    WEIGHT,
    archive_options,
    backup_options,
    migration_options,
    parse_key,
    sentinel_option,
    stall_timeout_option,
    take_move_options,
)
from sentrio.cluster.operator.admin.password_commands import password
from sentrio.cluster.operator.archive import (
    DEFAULT_FOLLOW_PAUSE_SECONDS,
    DEFAULT_FOLLOW_TIMEOUT_SECONDS,
    DEFAULT_RETENTION,
    RETENTION_VARIABLE,
)
from sentrio.cluster.operator.backup import DEFAULT_MAX_PAUSE_SECONDS
from sentrio.cluster.operator.cli.options import (
    ADDRESS,
    EntryCommand,
    ParsedType,
    common_options,
    confirmation_options,
    journal_option,
    json_option,
    skip_option,
)
from sentrio.cluster.operator.model.ranges import parse_ranges
from sentrio.cluster.operator.resharding.move_options import OWNER, REPORT, STRAY
from sentrio.help import CliGroup

if TYPE_CHECKING:
    from sentrio.cluster.operator.cli.run import CommandRunner
    from sentrio.node.client.address import Address

EXIT_CODES = {
    0: "The command succeeded, or there was nothing to do.",
    1: "The cluster has problems, or the work was interrupted: the same command continues it.",
    2: "The command line is wrong.",
    3: "The entry node cannot be reached, or refuses the password.",
    4: "The command was refused. Nothing was changed.",
    5: "The plan was not confirmed.",
    130: "The command was interrupted by Ctrl-C.",
}

RISKS = (
    "placement",
    "no-failover",
    "coverage",
    "persistence",
    "password",
    "settings",
    "modules",
    "timeouts",
    "certificate",
    "scrub",
)
"""The kinds of risk that `check --ignore` accepts, as defined in `model/risks.py`. They are
repeated here because that module is too slow to import for shell completion.
"""


class _Commands(CliGroup):
    command_class = EntryCommand


def start_run(options: dict[str, Any], entry: Address | None) -> CommandRunner:
    """Return the runner for a command, removing the common options from ``options``."""
    from sentrio.cluster.operator.cli.run import CommandRunner

    return CommandRunner(options, entry)


@click.group(
    cls=_Commands,
    context_settings={"help_option_names": ["-h", "--help"]},
    examples={
        "sentrio cluster check 7001": "Check the cluster of the node on port 7001 of this machine.",
        "sentrio cluster nodes 10.0.0.1:7000": "Show all nodes of the cluster of another machine.",
        "sentrio cluster reshard --help": "Show the options of a command, and examples.",
    },
)
def cluster() -> None:
    """Create, inspect, repair and reshape a cluster of Sentrio or Redis nodes.

    ENTRY is any node or router of the cluster: host:port, a port alone on this machine, or a
    redis:// or rediss:// URL. It defaults to SENTRIO_URL, or else to the cluster that `sentrio up`
    runs here. Other nodes are named by an ID, the beginning of an ID, host:port, or a port alone on
    the host of ENTRY.
    """


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster create 7001 7002 7003 7004 7005 7006 --replicas 1": (
            "Form three masters with a replica each from six nodes on this machine."
        ),
        "sentrio cluster create 10.0.0.1:7000 10.0.0.2:7000 10.0.0.3:7000": (
            "Form three masters from nodes on three machines."
        ),
    },
)
@click.argument("nodes", type=ADDRESS, nargs=-1, required=True)
@click.option(
    "--replicas",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    help="Replicas of each master. They are kept off their master's host if possible.",
)
@confirmation_options
@common_options
def create(nodes: tuple[Address, ...], replicas: int, **options: Any) -> None:
    """Form a cluster of empty nodes.

    If an earlier run was interrupted, this completes the cluster.
    """
    from sentrio.cluster.operator.admin import membership

    runner = start_run(options, nodes[0])
    places = [runner.place(node) for node in nodes]
    runner(lambda: membership.create(runner.pool, places, replicas, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster form 7001 7002 7003 7004 7005 7006 --replicas 1": (
            "Make sure that these six nodes are three masters with a replica each."
        ),
    },
)
@click.argument("nodes", type=ADDRESS, nargs=-1, required=True)
@click.option(
    "--replicas",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    help="Replicas of each master. They are placed in other zones or on other hosts if possible.",
)
@click.option(
    "--prune",
    is_flag=True,
    help="Remove the members that are not listed, after moving their slots and roles away.",
)
@click.option(
    "--sentinel",
    "sentinels",
    type=ADDRESS,
    multiple=True,
    metavar="HOST:PORT",
    help="Make these the sentinels of a managed cluster, in place of all "
    "others. Repeat it for each. They must accept the nodes' login.",
)
@click.option(
    "--wait",
    type=click.FloatRange(min=0),
    default=0.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for nodes that have not started yet.",
)
@click.option(
    "--replace-password",
    is_flag=True,
    help="Retire the old password if the nodes have been started with another one.",
)
@migration_options
@confirmation_options
@common_options
def form(
    nodes: tuple[Address, ...],
    replicas: int,
    prune: bool,
    sentinels: tuple[Address, ...],
    wait: float,
    replace_password: bool,
    **options: Any,
) -> None:
    """Make one cluster of these nodes, whatever state they are in.

    This creates the cluster, adds new nodes and moves slots to them, or replaces nodes that have
    lost their data. It is safe to run whenever a host starts, and on several hosts at once.
    Like `users --apply`, it then applies changes of the nodes' configured users and password.
    """
    from sentrio.cluster.operator.admin import forming
    from sentrio.cluster.operator.admin.users import REPLACE, apply_declaration
    from sentrio.cluster.operator.resharding import journal

    moves = take_move_options(options, REPORT)
    runner = start_run(options, nodes[0])
    # The first node may not be up yet, so skip the runner's search for an entry node that answers.
    runner.entries.clear()
    places = [runner.place(node) for node in nodes]
    voters = [runner.place(sentinel) for sentinel in sentinels]
    request = forming.FormRequest(places, replicas, journal.default_folder(), prune, wait, voters)

    async def work() -> tuple[dict[str, Any], bool]:
        document, is_complete = await forming.form(runner.pool, request, moves, runner.display)
        if document["state"] != "created":  # a new cluster has its nodes' users
            await apply_declaration(runner.pool, runner.display, REPLACE * replace_password)
        return document, is_complete

    runner(work)


@cluster.command(
    cls=EntryCommand,
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster users 7001": "Show how the users differ from the nodes' configuration.",
        "sentrio cluster users 7001 --apply": "Apply an edit of the nodes' ACL file.",
    },
)
@click.argument("entry", type=ADDRESS)
@click.option(
    "--apply",
    "applies",
    is_flag=True,
    help="Apply the users whose lines have changed, and add a changed password to the old one.",
)
@click.option(
    "--restore",
    "restores",
    is_flag=True,
    help="Also bring back the configured users and passwords that a command has revoked.",
)
@confirmation_options
@common_options
def users(entry: Address | None, applies: bool, restores: bool, **options: Any) -> None:
    """Compare a managed cluster's users with the nodes' ACL file and `requirepass`.

    A node that starts with another configuration changes no user. `sentrio up`, `deploy`, Compose
    and the Helm chart apply the change once all nodes have it.
    """
    from sentrio.cluster.operator.admin.users import manage_users

    runner = start_run(options, entry)
    runner(lambda: manage_users(runner.pool, applies, restores, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster recover 7001": "Go on with sentinels that have lost their files.",
        "sentrio cluster recover 7001 --sentinel 26379 --accept-loss": (
            "Go on with the one sentinel and the nodes that are left."
        ),
    },
)
@click.argument("entry", type=ADDRESS)
@click.option(
    "--sentinel",
    "sentinels",
    type=ADDRESS,
    multiple=True,
    metavar="HOST:PORT",
    help="Make these the cluster's sentinels, in place of those in sync-sentinels. Repeat it for "
    "each. The others must never run again.",
)
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Go on without the nodes that do not answer, and lose any writes that only they have.",
)
@confirmation_options
@common_options
def recover(
    entry: Address | None, sentinels: tuple[Address, ...], accept_loss: bool, **options: Any
) -> None:
    """Recover a cluster that has lost most of its sentinels.

    This rewrites the sentinels' catalog from the shards' logs, and makes the node with the newest
    data the master of each shard. Nothing is lost if the masters still serve.
    """
    from sentrio.cluster.operator.admin import recovery

    runner = start_run(options, entry)
    voters = [runner.place(sentinel) for sentinel in sentinels]
    runner(lambda: recovery.recover(runner.pool, voters, accept_loss, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster check 7001": "Check the cluster of the node on port 7001.",
        "sentrio cluster check 7001 --sentinel 27001": "Also check how a sentinel sees it.",
    },
)
@click.argument("entry", type=ADDRESS)
@click.option(
    "--stray-keys/--no-stray-keys",
    default=True,
    show_default=True,
    help="Also look for keys on nodes that do not own their slot.",
)
@click.option("--strict", is_flag=True, help="Treat warnings as problems.")
@click.option(
    "--ignore",
    type=click.Choice(RISKS),
    multiple=True,
    metavar="RISK",
    help=f"Do not warn about this kind of risk: {', '.join(RISKS)}. Can be repeated.",
)
@sentinel_option
@common_options
def check(
    entry: Address | None,
    stray_keys: bool,
    strict: bool,
    ignore: tuple[str, ...],
    sentinel: Address | None,
    **options: Any,
) -> None:
    """Check the cluster for problems. The exit code is 1 if there are any.

    It also warns of what will hurt later: copies on one host, no persistence, no password, settings
    that differ, timeouts that do not fit together, and certificates that are about to expire.
    """
    from sentrio.cluster.operator.admin import inspection

    runner = start_run(options, entry)
    monitor = runner.place(sentinel) if sentinel else None
    request = inspection.CheckRequest(stray_keys, strict, ignore, monitor)
    runner(lambda: inspection.check(runner.pool, runner.create_observer(), request, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster fix 7001 --dry-run": "Show the repairs without carrying them out.",
        "sentrio cluster fix 7001": "Show the repairs, and carry them out if you agree.",
    },
)
@click.argument("entry", type=ADDRESS)
@click.option(
    "--fix-with-unreachable-masters",
    is_flag=True,
    help="Assign the slots of unreachable masters to other masters. This loses their keys.",
)
@click.option(
    "--accept-loss",
    type=ParsedType("slots", parse_ranges),
    help="Serve these slots, such as 0-99,200, without the keys that the restored folder of a "
    "removed node may have. `sentrio status` names them.",
)
@click.option(
    "--conflicts",
    type=click.Choice([REPORT, STRAY, OWNER]),
    default=REPORT,
    show_default=True,
    help="Which copy to keep if a key has different values on its slot's owner and on another "
    "node. `report` changes neither.",
)
@click.option("--replace", is_flag=True, help="The same as --conflicts stray.")
@migration_options
@confirmation_options
@common_options
def fix(
    entry: Address | None,
    fix_with_unreachable_masters: bool,
    accept_loss: list[int] | None,
    conflicts: str,
    replace: bool,
    **options: Any,
) -> None:
    """Repair slots, stray keys and disagreement."""
    from sentrio.cluster.operator.resharding import fixing

    moves = take_move_options(options, STRAY if replace else conflicts)
    runner = start_run(options, entry)
    runner(
        lambda: fixing.fix(
            runner.pool, moves, fix_with_unreachable_masters, runner.display, accept_loss or ()
        )
    )


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster info 7001": "Show the keys, slots and replicas of each master.",
    },
)
@click.argument("entry", type=ADDRESS)
@sentinel_option
@common_options
def info(entry: Address | None, sentinel: Address | None, **options: Any) -> None:
    """Show the keys, slots and replicas of each master."""
    from sentrio.cluster.operator.admin import inspection

    runner = start_run(options, entry)
    monitor = runner.place(sentinel) if sentinel else None
    runner(lambda: inspection.show_info(runner.pool, monitor, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster nodes 7001": "Show all nodes of the cluster.",
        "sentrio cluster nodes 7001 --json": "Print them as a JSON document.",
    },
)
@click.argument("entry", type=ADDRESS)
@common_options
def nodes(entry: Address | None, **options: Any) -> None:
    """Show all nodes: role, keys, slots, master, epoch and ID."""
    from sentrio.cluster.operator.admin import inspection

    runner = start_run(options, entry)
    runner(lambda: inspection.list_nodes(runner.pool, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster memory 7001": "Show which prefixes and keys take the most memory.",
        "sentrio cluster memory 7001 --top 50 --json": "List more of them, for a program.",
    },
)
@click.argument("entry", type=ADDRESS)
@click.option(
    "--db",
    "database",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    metavar="NUMBER",
    help="The database to measure.",
)
@click.option(
    "--top",
    type=click.IntRange(1, 1000),
    default=15,
    show_default=True,
    metavar="COUNT",
    help="How many prefixes and keys to show.",
)
@stall_timeout_option
@common_options
def memory(
    entry: Address | None, database: int, top: int, stall_timeout: float, **options: Any
) -> None:
    """Show memory by prefix, and the biggest keys.

    It visits every key in small batches, rests between them, and carries on after a restart or a
    failover. A prefix ends with the first colon. ENTRY may also be a standalone server.
    """
    from sentrio.cluster.operator.admin import key_usage

    runner = start_run(options, entry)
    scan = key_usage.KeyScan(database, stall_timeout)
    runner(lambda: key_usage.report_memory(runner.pool, scan, top, runner.display))


@cluster.command(
    "add-node",
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster add-node 7007 7001": "Add the node on port 7007 as a master.",
        "sentrio cluster add-node 7008 7001 --replica": "Add a replica where there are fewest.",
        "sentrio cluster add-node 7009 7001 --master-id 7002": "Add a replica of this master.",
    },
)
@click.argument("new", type=ADDRESS)
@click.argument("entry", type=ADDRESS)
@click.option(
    "--replica", is_flag=True, help="Add it as a replica of the master with the fewest replicas."
)
@click.option("--master-id", default="", metavar="NODE", help="Add it as a replica of this master.")
@confirmation_options
@common_options
def add_node(
    new: Address, entry: Address | None, replica: bool, master_id: str, **options: Any
) -> None:
    """Add the empty node NEW to the cluster of ENTRY."""
    from sentrio.cluster.operator.admin import membership

    runner = start_run(options, entry)
    place = runner.place(new)
    runner(lambda: membership.add_node(runner.pool, place, replica, master_id, runner.display))


@cluster.command(
    "del-node",
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster del-node 7001 7009": "Remove the node on port 7009.",
        "sentrio cluster del-node 7001 7002 --drain": "Move its slots to other masters first.",
    },
)
@click.argument("entry", type=ADDRESS)
@click.argument("node")
@click.option("--drain", is_flag=True, help="First move its slots to the other masters.")
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Remove it even if it may have the only copy of a shard's keys, which are then lost.",
)
@migration_options
@confirmation_options
@common_options
def del_node(
    entry: Address | None, node: str, drain: bool, accept_loss: bool, **options: Any
) -> None:
    """Remove a node from the cluster. If it has no slots, it need not answer."""
    from sentrio.cluster.operator.admin import membership

    moves = take_move_options(options, REPORT)
    runner = start_run(options, entry)
    runner(
        lambda: membership.del_node(
            runner.pool, node, drain, moves, runner.display, accepts_loss=accept_loss
        )
    )


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster reshard 7001 --to 7007 --slots 1000 --from all": (
            "Move 1000 slots to the master on port 7007, some from each other master."
        ),
        "sentrio cluster reshard 7001 --to 7003 --slots 0-99,200": "Move these 101 slots.",
    },
)
@click.argument("entry", type=ADDRESS)
@click.option(
    "--from",
    "sources",
    default="",
    metavar="NODES",
    help="The masters that lose slots, separated by commas, or all.",
)
@click.option("--to", "target", default="", metavar="NODE", help="The master that gets the slots.")
@click.option(
    "--slots",
    type=SLOTS,
    metavar="NUMBER|RANGES",
    help="How many slots to move, or which ones (0-99,200).",
)
@click.option("--replace", is_flag=True, help="Overwrite keys that the target already has.")
@click.option(
    "--new-plan", is_flag=True, help="Make a new plan, even if a reshard was interrupted."
)
@journal_option
@migration_options
@confirmation_options
@common_options
def reshard(
    entry: Address | None,
    sources: str,
    target: str,
    slots: int | tuple[int, ...] | None,
    replace: bool,
    new_plan: bool,
    folder: Path | None,
    **options: Any,
) -> None:
    """Move slots to one master.

    If a reshard with the same options was interrupted, this continues it. It refuses a target that
    lacks the memory for the slots.
    """
    from sentrio.cluster.operator.resharding import journal, reshaping

    moves = take_move_options(options, STRAY if replace else REPORT)
    request = reshaping.ReshardRequest(
        sources=sources,
        target=target,
        count=slots if isinstance(slots, int) else None,
        slots=slots if isinstance(slots, tuple) else (),
        journal=folder or journal.default_folder(),
        new_plan=new_plan,
    )
    runner = start_run(options, entry)
    runner(lambda: reshaping.reshard(runner.pool, request, moves, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster rebalance 7001 --use-empty-masters": "Give all masters the same share.",
        "sentrio cluster rebalance 7001 --weight 7003=2": "Give one of them twice as many slots.",
        "sentrio cluster rebalance 7001 --weight 7007=0": "Empty a master.",
        "sentrio cluster rebalance 7001 --by memory": "Relieve a master that is nearly full.",
        "sentrio cluster rebalance 7001 --by load --dry-run": (
            "Measure the load of the slots, and show which ones should move."
        ),
    },
)
@click.argument("entry", type=ADDRESS)
@click.option(
    "--weight",
    "weights",
    type=WEIGHT,
    metavar="NODE=WEIGHT",
    multiple=True,
    help="The master's share of the slots, relative to the others (default 1). 0 empties it. "
    "Can be repeated.",
)
@click.option(
    "--by",
    type=click.Choice(["slots", "memory", "load", "keys", "cpu", "traffic"]),
    default="slots",
    show_default=True,
    help="The metric to balance. `load` is the mean of keys, processor time and traffic, as "
    "far as all masters measure them (CLUSTER SLOT-STATS).",
)
@click.option(
    "--measure",
    type=click.FloatRange(min=0, min_open=True),
    default=5.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to measure processor time and traffic.",
)
@click.option(
    "--threshold",
    type=click.FloatRange(min=0),
    default=None,
    show_default="2, or 10 by load",
    metavar="PERCENT",
    help="Do nothing if every master is this close to its target.",
)
@click.option("--use-empty-masters", is_flag=True, help="Also give slots to masters without any.")
@click.option("--simulate", is_flag=True, help="The same as --dry-run.")
@click.option("--replace", is_flag=True, help="Overwrite keys that a target already has.")
@migration_options
@confirmation_options
@common_options
def rebalance(
    entry: Address | None,
    weights: tuple[tuple[str, float], ...],
    by: str,
    measure: float,
    threshold: float | None,
    use_empty_masters: bool,
    simulate: bool,
    replace: bool,
    **options: Any,
) -> None:
    """Move slots until all shares match the weights.

    With --by, masters share the data or the load instead of the slots. No slot moves to a master
    that lacks the memory for it.
    """
    from sentrio.cluster.operator.resharding import reshaping

    moves = take_move_options(options, STRAY if replace else REPORT)
    options["dry_run"] = options["dry_run"] or simulate
    runner = start_run(options, entry)
    request = reshaping.RebalanceRequest(dict(weights), threshold, use_empty_masters, by, measure)
    runner(lambda: reshaping.rebalance(runner.pool, request, moves, runner.display))


@cluster.command(
    "set-timeout",
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster set-timeout 7001 5000": "Report nodes as failed after five seconds.",
    },
)
@click.argument("entry", type=ADDRESS)
@click.argument("milliseconds", type=int)
@click.option("--dry-run", is_flag=True, help="Show which nodes would change.")
@common_options
def set_timeout(entry: Address | None, milliseconds: int, **options: Any) -> None:
    """Set cluster-node-timeout on all nodes."""
    from sentrio.cluster.operator.admin import inspection

    runner = start_run(options, entry)
    runner(lambda: inspection.set_timeout(runner.pool, milliseconds, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster failover 7001 7004": "Promote the replica on port 7004.",
        "sentrio cluster failover 7005 --force": "Promote ENTRY, even if its master is down.",
        "sentrio cluster failover 7001 --balance": "Spread the masters over the hosts again.",
    },
)
@click.argument("entry", type=ADDRESS)
@click.argument("replica", default="")
@click.option("--force", is_flag=True, help="Fail over even if the master does not answer.")
@click.option(
    "--takeover", is_flag=True, help="Fail over even if the majority of masters does not answer."
)
@click.option(
    "--balance",
    is_flag=True,
    help="Promote as many replicas as it takes to spread the masters evenly over the hosts and "
    "zones.",
)
@click.option(
    "--evacuate",
    default="",
    metavar="IP",
    help="Hand over all masters of this host, so that it can be stopped. This is refused if a "
    "shard or the sentinels' majority depends on the host.",
)
@click.option(
    "--wait",
    type=click.FloatRange(min=0),
    default=30.0,
    show_default=True,
    metavar="SECONDS",
    help="Give up after this time without progress.",
)
@confirmation_options
@common_options
def failover(
    entry: Address | None,
    replica: str,
    force: bool,
    takeover: bool,
    balance: bool,
    evacuate: str,
    wait: float,
    **options: Any,
) -> None:
    """Promote REPLICA to master, in place of its current master.

    Without REPLICA, ENTRY itself is promoted.
    """
    from sentrio.cluster.operator.admin import membership

    if force + takeover + balance + bool(evacuate) > 1:
        raise click.UsageError("--force, --takeover, --balance and --evacuate cannot be combined.")
    if (balance or evacuate) and replica:
        option = "--balance" if balance else "--evacuate"
        raise click.UsageError(f"{option} chooses the replicas itself. Leave out REPLICA.")
    if entry is None and not (replica or balance or evacuate):
        raise click.UsageError("Name the replica to promote, or use --balance.")
    how = "FORCE" if force else "TAKEOVER" if takeover else ""
    runner = start_run(options, entry)
    if balance:
        runner(lambda: membership.balance_masters(runner.pool, wait, runner.display))
    elif evacuate:
        runner(lambda: membership.evacuate_host(runner.pool, evacuate, wait, runner.display))
    else:
        name = replica or str(runner.pool.entry)
        runner(lambda: membership.fail_over(runner.pool, name, how, wait, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster call 7001 CONFIG SET maxmemory 1gb": "Change a directive on all nodes.",
        "sentrio cluster call --only-masters 7001 DBSIZE": "Count the keys of each master.",
    },
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
)
@click.option("--only-masters", is_flag=True, help="Send it only to masters.")
@click.option("--only-replicas", is_flag=True, help="Send it only to replicas.")
@click.option("--dry-run", is_flag=True, help="Show the nodes without sending the command.")
@common_options
@click.argument("entry", type=ADDRESS)
@click.argument("words", nargs=-1, required=True, type=click.UNPROCESSED)
def call(
    entry: Address | None,
    words: tuple[str, ...],
    only_masters: bool,
    only_replicas: bool,
    **options: Any,
) -> None:
    """Send a command to all nodes.

    Options must come before ENTRY.
    """
    from sentrio.cluster.operator.admin import inspection

    if only_masters and only_replicas:
        raise click.UsageError("--only-masters and --only-replicas cannot be combined.")
    only = "masters" if only_masters else "replicas" if only_replicas else ""
    runner = start_run(options, entry)
    runner(lambda: inspection.call_all(runner.pool, words, only, runner.display))


@cluster.command(
    "backup",
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster backup 7001 backup": "Save all data to the new folder `backup`.",
        "sentrio cluster backup 7001 --follow archive --retention 30d": (
            "Archive continuously, so that any second of the last 30 days can be restored."
        ),
    },
)
@click.argument("entry", type=ADDRESS)
@click.argument("destination", metavar="DEST", type=click.Path(file_okay=False))
@click.option(
    "--follow",
    is_flag=True,
    help="Keep running, and archive snapshots and all writes for `restore --to`. DEST may then "
    "be an s3:// URL.",
)
@click.option(
    "--retention",
    default=DEFAULT_RETENTION,
    show_default=True,
    envvar=RETENTION_VARIABLE,
    show_envvar=True,
    metavar="DURATION",
    help="With --follow, how far back the archive reaches: a number and s, m, h or d.",
)
@click.option(
    "--max-pause",
    type=click.FloatRange(min=0, min_open=True, max=10),
    metavar="SECONDS",
    help="How long writes may be paused at a time. If that is not enough, they continue, and the "
    f"backup tries again. The default is {DEFAULT_MAX_PAUSE_SECONDS:g}, or "
    f"{DEFAULT_FOLLOW_PAUSE_SECONDS:g} with --follow.",
)
@click.option(
    "--allow-unsupported",
    is_flag=True,
    help="Succeed even if the source has data that Sentrio could not restore.",
)
@backup_options
@click.option("--dry-run", is_flag=True, help="Show the files without writing them.")
@common_options
def backup_(
    entry: Address | None,
    destination: str,
    follow: bool,
    retention: str,
    max_pause: float | None,
    allow_unsupported: bool,
    users: bool,
    stall_timeout: float,
    **options: Any,
) -> None:
    """Save a cluster or a single server to the folder DEST.

    The backup has the keys and functions of all shards as of one instant, the users, and a manifest
    with checksums.
    """
    if follow:
        _follow(entry, destination, retention, max_pause or DEFAULT_FOLLOW_PAUSE_SECONDS, options)
        return
    from sentrio.cluster.operator.backup import saving

    source = click.get_current_context().get_parameter_source("retention")
    if "://" in destination or source is ParameterSource.COMMANDLINE:
        raise click.UsageError("A URL and --retention need --follow.")
    pause = max_pause or DEFAULT_MAX_PAUSE_SECONDS
    request = saving.BackupRequest(
        Path(destination), users, pause, stall_timeout, allow_unsupported
    )
    runner = start_run(options, entry)
    runner(lambda: saving.back_up(runner.pool, request, runner.display))


def _follow(
    entry: Address | None, location: str, retention: str, max_pause: float, options: dict[str, Any]
) -> None:
    from sentrio.cluster.operator.archive import archiver, times

    if options["dry_run"]:
        raise click.UsageError("--follow and --dry-run cannot be combined.")
    try:
        request = archiver.FollowRequest(location, times.parse_duration(retention), max_pause)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--retention") from None
    if click.get_current_context().get_parameter_source("timeout") is ParameterSource.DEFAULT:
        options["timeout"] = DEFAULT_FOLLOW_TIMEOUT_SECONDS
    runner = start_run(options, entry)
    runner(lambda: archiver.follow(runner.pool, request, runner.display))


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster restore --verify backup": "Check the backup in the folder `backup`.",
        "sentrio cluster restore 7001 backup --flush --yes": "Replace all data by that backup.",
        "sentrio cluster restore 7001 backup/shard-1.rdb --replace --yes": (
            "Add the keys of one RDB file to the existing ones."
        ),
        "sentrio cluster restore 7001 archive --to latest --match 'cart:*' --replace": (
            "Bring back only the carts, as of the newest second in an archive."
        ),
    },
)
@click.argument("words", metavar="[ENTRY] PATH...", type=click.Path(), nargs=-1, required=True)
@click.option("--verify", is_flag=True, help="Only check the backup. ENTRY is not needed.")
@click.option(
    "--replace",
    is_flag=True,
    help="Accept a target with data, and overwrite the keys and libraries that the backup has.",
)
@click.option("--flush", is_flag=True, help="First delete all keys and libraries of the target.")
@click.option(
    "--to",
    metavar="TIME",
    help="Restore this time from the archive at PATH, a folder or an s3:// URL. Write it like "
    "2030-01-31T12:00:00Z (local time without a zone), like '5m ago', as Unix seconds, or as "
    "`latest`.",
)
@click.option(
    "--match",
    metavar="PATTERN",
    help="Restore only the keys that match this glob-style pattern, and no functions, indexes or "
    "users.",
)
@click.option(
    "--only",
    "only_key",
    metavar="KEY",
    help="Restore only this key. From an archive, only its shard is rebuilt.",
)
@click.option(
    "--db",
    "database",
    type=click.IntRange(min=0),
    metavar="NUMBER",
    help="With --to, and --match or --only, restore the keys of this database only.",
)
@click.option(
    "--restore-user",
    "revived_users",
    multiple=True,
    metavar="NAME",
    help="Create this user even if it may have been deleted since the backup. Can be repeated.",
)
@archive_options
@skip_option
@backup_options
@journal_option
@confirmation_options
@common_options
def restore(
    words: tuple[str, ...],
    verify: bool,
    replace: bool,
    flush: bool,
    to: str | None,
    match: str | None,
    only_key: str | None,
    database: int | None,
    revived_users: tuple[str, ...],
    quoted_input: bool,
    modules: tuple[str, ...],
    skip_unsupported: bool,
    users: bool,
    stall_timeout: float,
    folder: Path | None,
    **options: Any,
) -> None:
    """Load a backup into a cluster or a single server.

    PATH is the folder of a backup, an RDB file of Sentrio, Redis or Valkey, or a folder of such
    files. With --to, it is an archive of `backup --follow`. All of it is verified before anything
    is written. The target may have any number of shards. If the restore of a backup was
    interrupted, this continues it.
    """
    from sentrio.cluster.operator.archive import times
    from sentrio.cluster.operator.archive.selection import KeySelection, escape_key
    from sentrio.cluster.operator.backup import restoring
    from sentrio.cluster.operator.cli.run import make_display, run_command
    from sentrio.cluster.operator.resharding import journal

    if replace and flush:
        raise click.UsageError("--replace and --flush cannot be combined.")
    if match is not None and only_key is not None:
        raise click.UsageError("--match and --only cannot be combined.")
    pattern = None if match is None else parse_key(match, quoted_input)
    if only_key is not None:
        pattern = escape_key(parse_key(only_key, quoted_input))
    if flush and pattern is not None:
        raise click.UsageError("--flush would also delete the keys that --match or --only omits.")
    if database is not None and (to is None or pattern is None):
        raise click.UsageError("--db needs --to, and --match or --only.")
    if revived_users and (to is not None or pattern is not None or not users):
        raise click.UsageError("--to, --match, --only and --no-users restore no users.")
    revived = frozenset(parse_key(name, quoted_input) for name in revived_users)
    # A number is always ENTRY, even if such a path exists, because a node's folder is often named
    # after its port.
    has_entry = len(words) > 1 and (words[0].isdecimal() or not Path(words[0]).exists())
    entry = ADDRESS(words[0]) if has_entry else None
    sources = words[has_entry:]
    if to is None and (modules or any("://" in source for source in sources)):
        raise click.UsageError("A URL and --loadmodule need --to.")
    if to is not None and len(sources) > 1:
        raise click.UsageError("--to takes one archive.")
    text, occurrence = times.split_occurrence(to or times.LATEST)
    time = _parse_time(text)
    selection = None if pattern is None else KeySelection(pattern, database)
    runner = None if verify else start_run(options, entry)
    display = runner.display if runner else make_display(options)

    async def load(paths: list[Path]) -> dict[str, Any]:
        if runner is None:
            return await restoring.verify_only(paths, display, pattern)
        state = folder or journal.default_folder()
        request = restoring.RestoreRequest(
            paths, replace, flush, users, stall_timeout, state, pattern, skip_unsupported, revived
        )
        return await restoring.restore(runner.pool, request, display)

    async def work() -> dict[str, Any]:
        if to is None:
            return await load([Path(source) for source in sources])
        from sentrio.cluster.operator.archive.recovery import rebuild_backup

        rebuilding = rebuild_backup(
            sources[0], time, occurrence, modules, skip_unsupported, selection, display
        )
        async with rebuilding as (backup, skipped):
            document = await load([backup])
        return {**document, "unsupported": [*skipped, *document["unsupported"]]}

    if runner is None:
        run_command(work, display)
    else:
        runner(work)


def _parse_time(text: str) -> int | None:
    from sentrio.cluster.operator.archive import times

    try:
        return times.parse_time(text, times.read_clock())
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--to") from None


@cluster.command(
    exit_codes=EXIT_CODES,
    examples={
        "sentrio cluster history archive": "Show the times that the folder `archive` covers.",
        "sentrio cluster history archive cart:1": "Show when a key was changed or deleted.",
    },
)
@click.argument("location", metavar="ARCHIVE", type=click.Path(file_okay=False))
@click.argument("key", required=False)
@click.option(
    "--to",
    default="latest",
    show_default=True,
    metavar="TIME",
    help="Look for changes up to this time, which is written as for `restore`.",
)
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    default=20,
    show_default=True,
    metavar="COUNT",
    help="Show this many of the newest changes.",
)
@archive_options
@json_option
def history(
    location: str,
    key: str | None,
    to: str,
    limit: int,
    quoted_input: bool,
    modules: tuple[str, ...],
    **options: Any,
) -> None:
    """Show the times that an archive covers, and when KEY was changed or deleted.

    ARCHIVE is the folder or s3:// URL of `backup --follow`. No server is needed. The search covers
    all databases, and goes back six hours at a time until it finds a change.
    """
    from sentrio.cluster.operator.archive.history import HistoryRequest, show_history
    from sentrio.cluster.operator.cli.run import make_display, run_command

    name = None if key is None else parse_key(key, quoted_input)
    request = HistoryRequest(location, name, _parse_time(to), limit, modules)
    display = make_display(options)
    run_command(lambda: show_history(request, display), display)


cluster.add_command(password)
