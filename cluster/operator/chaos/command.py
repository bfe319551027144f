"""The command line of `sentrio chaos`.

Shell completion imports this module, so the modules that do the work are imported only when the
command runs.
"""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from sentrio.cluster.operator.chaos.schedule import KINDS, Fault, generate_schedule
from sentrio.cluster.operator.cli.options import (
    DEFAULT_FOLDER,
    auth_options,
    take_credentials,
    take_network,
    tls_options,
)
from sentrio.cluster.operator.cli.terminal import echo
from sentrio.cluster.operator.model.errors import (
    EXIT_DONE,
    EXIT_PROBLEMS,
    Refused,
    run_reporting_errors,
)
from sentrio.help import CliCommand
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.client.url import parse_address_or_url

if TYPE_CHECKING:
    from sentrio.cluster.operator.chaos.report import ChaosReport
    from sentrio.cluster.operator.chaos.target import ChaosTarget

MAX_SEED = 2**31 - 1


def parse_kinds(_context: click.Context, _option: click.Parameter, text: str) -> list[str]:
    """Parse a list of kinds such as `kill,stop`."""
    kinds = [word.strip() for word in text.split(",")]
    for kind in kinds:
        if kind not in KINDS:
            raise click.BadParameter(f"'{kind}' is not one of {', '.join(KINDS)}")
    return kinds


def parse_entries(_context: click.Context, _option: click.Parameter, text: str) -> list[Address]:
    """Parse a list of addresses such as `10.0.0.1:7000,10.0.0.2:7000`."""
    try:
        return [parse_address_or_url(word).on(LOOPBACK) for word in text.replace(",", " ").split()]
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


@click.command(
    cls=CliCommand,
    examples={
        "sentrio chaos --dry-run": "Show which faults a run would inject.",
        "sentrio chaos --seed 7 --kinds kill,stop --seconds 300": (
            "Kill and stop nodes of `sentrio up` for five minutes."
        ),
        "sentrio chaos --compose": "Do so with the cluster of the compose file.",
    },
    exit_codes={
        0: "No anomalies beyond those allowed, and the cluster is healthy.",
        1: "Something was lost, duplicated or stale, or the cluster did not recover.",
        2: "The command line is wrong.",
        3: "No node can be reached.",
        4: "There is no cluster, or it was not healthy before the first fault.",
    },
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    default=DEFAULT_FOLDER,
    show_default=True,
    help="The folder of a running `sentrio up`.",
)
@click.option(
    "--compose",
    is_flag=True,
    help="Use the cluster of the compose file instead. Needs the `docker` command.",
)
@click.option(
    "--project", default="", metavar="NAME", help="The compose project, if there are several."
)
@click.option(
    "--observe",
    "entries",
    callback=parse_entries,
    default="",
    metavar="HOST:PORT,...",
    help="Inject no faults. Check the cluster behind these nodes or routers until standard input "
    "ends.",
)
@click.option(
    "--router",
    "routers",
    callback=parse_entries,
    default="",
    metavar="HOST:PORT",
    help="The router or load balancer for half of the clients. By default, the cluster's router.",
)
@click.option(
    "--seed",
    type=click.IntRange(0, MAX_SEED),
    default=1,
    show_default=True,
    help="The seed of the schedule. The same seed gives the same schedule.",
)
@click.option(
    "--seconds",
    type=click.FloatRange(min=5),
    default=60.0,
    show_default=True,
    help="How long to run. All faults end within this time.",
)
@click.option(
    "--faults",
    "count",
    type=click.IntRange(min=1),
    default=None,
    help="Run until this many faults are done, instead of a fixed time.",
)
@click.option(
    "--pause",
    type=click.FloatRange(min=0),
    default=3.0,
    show_default=True,
    metavar="SECONDS",
    help="The minimum pause between faults. The maximum is twice that.",
)
@click.option(
    "--length",
    type=(click.FloatRange(min=0), click.FloatRange(min=0)),
    default=(2.0, 8.0),
    show_default=True,
    metavar="MIN MAX",
    help="The minimum and maximum duration of a fault, in seconds.",
)
@click.option(
    "--kinds",
    callback=parse_kinds,
    default=",".join(KINDS),
    show_default=True,
    help="The kinds of faults.",
)
@click.option("--dry-run", is_flag=True, help="Show the schedule without doing anything.")
@click.option(
    "--rate",
    type=click.FloatRange(min=1),
    default=200.0,
    show_default=True,
    help="Operations per second of all clients together.",
)
@click.option(
    "--clients",
    type=click.IntRange(min=1),
    default=12,
    show_default=True,
    help="The number of clients at the nodes, and again at the router. Each shard gets at least "
    "one.",
)
@click.option(
    "--wait-replicas",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    metavar="N",
    help="Count a write as acknowledged only when this many replicas have it (WAIT).",
)
@click.option(
    "--allow-lost",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    metavar="N",
    help="The number of acknowledged writes that may be lost, with asynchronous replication.",
)
@click.option(
    "--allow-stale",
    type=click.IntRange(min=0),
    default=0,
    show_default=True,
    metavar="N",
    help="The number of reads that may be stale, or see a write that is rolled back.",
)
@click.option(
    "--recovery-timeout",
    type=click.FloatRange(min=1),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="How long a recovery may make no progress, before each fault and at the end.",
)
@click.option("--keep", is_flag=True, help="Do not delete the test's keys (chaos:...).")
@auth_options
@click.option("--json", "is_json", is_flag=True, help="Print one JSON document to standard output.")
@click.option(
    "--svg",
    type=click.Path(path_type=Path, dir_okay=False),
    default=None,
    metavar="FILE",
    help="Draw a timeline of the run to this file.",
)
@tls_options
@click.pass_context
def chaos(
    context: click.Context,
    /,
    folder: Path,
    compose: bool,
    project: str,
    entries: list[Address],
    routers: list[Address],
    seed: int,
    seconds: float,
    count: int | None,
    pause: float,
    length: tuple[float, float],
    kinds: list[str],
    dry_run: bool,
    rate: float,
    clients: int,
    wait_replicas: int,
    allow_lost: int,
    allow_stale: int,
    recovery_timeout: float,
    keep: bool,
    is_json: bool,
    svg: Path | None,
    **access: Any,
) -> None:
    """Inject faults into a running cluster, and check that its clients lose nothing.

    Nodes and sentinels are killed, stopped and cut off according to a random schedule. Every
    reply is recorded, and the history is checked for lost, duplicated and stale operations. Clients
    of the router and clients of the nodes are reported separately.
    """
    import trio

    from sentrio.cluster.operator.chaos import (
        containers,
        external,
        processes,
        report,
        run,
    )
    from sentrio.cluster.operator.cli.entry import adopt_url
    from sentrio.cluster.operator.model.local import certificates, control

    if length[0] > length[1]:
        raise click.UsageError("--length: MIN must not be greater than MAX.")
    if entries and (compose or dry_run):
        raise click.UsageError("--observe injects no faults. Leave out --compose and --dry-run.")
    if len(routers) > 1:
        raise click.UsageError("--router takes one address.")
    settings = run.ChaosSettings(
        seed=seed,
        seconds=seconds,
        is_time_limited=count is None,
        rate=rate,
        clients=clients,
        wait_replicas=wait_replicas,
        recovery_timeout=recovery_timeout,
        tolerance=report.Tolerance(allow_lost, allow_stale),
        keep=keep,
    )

    if entries:
        adopt_url(entries[0], access)
    given = take_network(dict(access), entries)
    credentials = take_credentials(dict(access))

    def log(text: str) -> None:
        echo(text, err=is_json)

    async def observe() -> int:
        target = external.ExternalTarget(entries)
        await target.find(given, credentials, recovery_timeout)
        router = routers[0] if routers else target.router
        chaos = run.Chaos(target, settings, [], {}, given, credentials, log, router=router)
        return show(await chaos.run(external.wait_for_end_of_input), is_json, svg)

    async def work() -> int:
        target: containers.ComposeTarget | processes.LocalTarget
        if compose:
            target = containers.ComposeTarget(project)
            await target.find()
        else:
            target = processes.LocalTarget(folder)
        reasons = await target.find_unsupported(kinds)
        unsupported: dict[str, str] = {kind: reasons[kind] for kind in KINDS if kind in reasons}
        faults = generate_schedule(
            seed,
            target.size,
            [kind for kind in kinds if kind not in unsupported],
            seconds=seconds,
            count=count or 0,
            pause=pause,
            length=length,
        )
        for line in run.format_plan(faults, unsupported):
            log(line)
        if dry_run:
            if is_json:
                click.echo(json.dumps(describe_plan(seed, target, unsupported, faults)))
            return EXIT_DONE
        if not faults:
            raise Refused(
                "The schedule has no faults: none of the kinds is possible here, or --seconds is "
                "too short"
            )
        network, login = given, credentials
        if isinstance(target, containers.ComposeTarget):
            router = target.router
        else:
            router, plan = await target.find_router(), await control.fetch_plan(folder)
            login = plan.credentials if credentials.is_anonymous else credentials
            if plan.tls and not access["tls"]:
                network = certificates.open_local_network(folder, True)
        router = routers[0] if routers else router
        chaos = run.Chaos(target, settings, faults, unsupported, network, login, log, router=router)
        return show(await chaos.run(), is_json, svg)

    main = observe if entries else work
    context.exit(
        run_reporting_errors(lambda: trio.run(main), lambda text: click.echo(text, err=True))
    )


def describe_plan(
    seed: int, target: ChaosTarget, unsupported: dict[str, str], faults: list[Fault]
) -> dict[str, object]:
    """Return the schedule for `--json`."""
    return {
        "seed": seed,
        "topology": asdict(target.size),
        "impossible": unsupported,
        "faults": [fault.as_json() for fault in faults],
    }


def show(result: ChaosReport, is_json: bool, svg: Path | None) -> int:
    """Print the report, draw the timeline if ``svg`` is given, and return the exit code."""
    from sentrio.cluster.operator.chaos import report, timeline
    from sentrio.node.disk.replacement import replace_file

    if svg is not None:
        replace_file(str(svg), timeline.draw(result).encode(), 0o644)  # a report, without data
    if is_json:
        click.echo(json.dumps(report.as_json(result)))
    else:
        echo("\n".join(["", *report.format_report(result)]))
    return EXIT_PROBLEMS if result.problems() else EXIT_DONE
