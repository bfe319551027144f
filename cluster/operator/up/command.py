"""The command lines of `sentrio up`, `sentrio restart` and `sentrio down`."""

from __future__ import annotations

import datetime as dt
import json
import shlex
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import click
import trio

from sentrio.cluster.operator.archive import DEFAULT_RETENTION, RETENTION_VARIABLE
from sentrio.cluster.operator.cli.options import DEFAULT_FOLDER, describe_folder
from sentrio.cluster.operator.cli.terminal import echo, is_interactive
from sentrio.cluster.operator.model.errors import (
    EXIT_DONE,
    EXPECTED_ERRORS,
    Refused,
    describe_error,
    find_failure,
    get_exit_code,
    run_reporting_errors,
)
from sentrio.cluster.operator.model.local.control import (
    EventCallback,
    NotRunning,
    ask,
    fetch_plan,
)
from sentrio.cluster.operator.model.local.folder import (
    RESIZING,
    FolderInUse,
    read_size,
    require_cluster,
)
from sentrio.cluster.operator.model.local.plan import (
    CONSOLE_PORT,
    DOWN_AFTER_MS,
    FIRST_PORT,
    ROUTER_PORT,
    SENTINELS,
)
from sentrio.cluster.operator.model.local.saved_options import (
    describe_changes,
    group_directives,
    merge_options,
    name_option,
    read_options,
)
from sentrio.cluster.operator.model.remedies import add_option
from sentrio.cluster.operator.up.ambient_password import check_ambient_password
from sentrio.cluster.operator.up.concealment import find_first_secret
from sentrio.cluster.operator.up.foreground import Foreground, await_result
from sentrio.cluster.operator.up.formats import check_format
from sentrio.cluster.operator.up.launch import launch
from sentrio.cluster.operator.up.options import (
    find_explicit,
    find_given,
    make_plan,
    parse_archive,
    parse_directives,
    parse_optional_port,
    parse_port,
    parse_retention,
)
from sentrio.cluster.operator.up.relocation import check_copy, move_options
from sentrio.cluster.operator.up.supervisor import NOT_READY
from sentrio.help import CliCommand
from sentrio.node.protocol.ports import MAX_PORT
from sentrio.node.server.title import set_title
from sentrio.node.system.compilation import explain_fallback


def folder_option(help: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return the option that names a cluster's folder."""
    return click.option(
        "--dir",
        "folder",
        type=click.Path(path_type=Path, file_okay=False),
        default=DEFAULT_FOLDER,
        show_default=True,
        help=help,
    )


@click.command(
    cls=CliCommand,
    context_settings={"ignore_unknown_options": True},
    examples={
        "sentrio up": "Run three masters with a replica each, and three sentinels.",
        "sentrio up --shards 1 --port auto --maxmemory 1gb": (
            "Run a single master and its replica on free ports, and set a directive on both."
        ),
        "sentrio up --wait --json": (
            "Start the cluster in the background, and print where everything is when it is ready."
        ),
        "sentrio up --wait --shards 4": "Add a fourth shard to the cluster, and move slots to it.",
        "sentrio up --start 7002": "Start the node on port 7002 again, after it was killed.",
    },
    exit_codes={
        0: "The cluster was stopped by Ctrl-C or `sentrio down`, is ready (with --wait), or "
        "has been resized.",
        1: "A node did not start, all nodes exited, or the cluster is not ready.",
        2: "The command line is wrong.",
        4: "The cluster is already running, a port is in use, or the folder cannot be resumed "
        "with these options or by this build.",
    },
)
@click.option(
    "--shards",
    type=click.IntRange(min=1),
    default=3,
    show_default=True,
    help="The number of masters. An existing cluster is resized, whether it is running or not.",
)
@click.option(
    "--replicas",
    type=click.IntRange(min=0),
    default=1,
    show_default=True,
    help="The number of replicas of each master.",
)
@click.option(
    "--port",
    callback=parse_port,
    default=str(FIRST_PORT),
    show_default=True,
    metavar="PORT|auto",
    help="The first node's port. The other nodes use the next ones, and the cluster bus uses the "
    "ports 10000 above. `auto` looks for free ports.",
)
@click.option(
    "--metrics-port",
    type=click.IntRange(min=0, max=MAX_PORT),
    default=0,
    metavar="PORT",
    help="The port on which the first node serves metrics for Prometheus. The other nodes use the "
    "next ones, followed by the router, the sentinels and the console.",
)
@click.option(
    "--router",
    callback=parse_optional_port,
    default="auto",
    show_default=True,
    metavar="PORT|auto|no",
    help="The port at which the whole cluster looks like one server, for clients that know nothing "
    f"of clusters. `auto` takes {ROUTER_PORT}, or the next free one.",
)
@click.option(
    "--console",
    callback=parse_optional_port,
    default="auto",
    show_default=True,
    metavar="PORT|auto|no",
    help=f"The port of the console for the browser. `auto` takes {CONSOLE_PORT}, or the next free "
    "one.",
)
@click.option(
    "--archive",
    callback=parse_archive,
    default="",
    metavar="DEST",
    help="Archive all writes in this folder or at this s3:// URL, so that `sentrio cluster restore "
    "--to` can go back to any second.",
)
@click.option(
    "--retention",
    callback=parse_retention,
    default=DEFAULT_RETENTION,
    show_default=True,
    envvar=RETENTION_VARIABLE,
    show_envvar=True,
    metavar="DURATION",
    help="How far back the archive reaches: a number and s, m, h or d.",
)
@folder_option("The folder for the nodes' data. If it has a cluster, that cluster is resumed.")
@click.option(
    "--sentinels",
    type=click.IntRange(min=1),
    default=SENTINELS,
    show_default=True,
    help="The number of sentinels that monitor the cluster, on the ports 20000 above. It is "
    "fixed when the cluster is created.",
)
@click.option(
    "--down-after",
    type=click.IntRange(min=1),
    default=DOWN_AFTER_MS,
    show_default=True,
    metavar="MS",
    help="How long a node may be silent before the sentinels report it as down.",
)
@click.option(
    "--restart",
    is_flag=True,
    help="Start every process again that dies, after a delay that grows from 1 to 30 s if it keeps "
    "dying. Without this option, only the archiver is started again.",
)
@click.option(
    "--tls",
    is_flag=True,
    help="Encrypt everything with TLS. Certificates are generated in the `tls` folder next to the "
    "nodes' data.",
)
@click.option(
    "--user",
    default="",
    help="The user that operators log in as, in place of the default user. Define it in a file: "
    "--aclfile FILE.",
)
@click.option(
    "-a",
    "--password",
    "secret",
    default="",
    envvar="SENTRIO_AUTH",
    help="The password of the default user and of --user. A changed one replaces the old one. "
    "It is safer to set SENTRIO_AUTH.",
)
@click.option(
    "--unset",
    multiple=True,
    metavar="NAME",
    help="Drop an option or directive that the folder remembers, such as `password`, `tls` or "
    "`maxmemory`. Can be repeated.",
)
@click.option(
    "--wait",
    is_flag=True,
    help="Return when the cluster is ready, and leave it running in the background. `sentrio down` "
    "stops it.",
)
@click.option(
    "--json",
    "is_json",
    is_flag=True,
    help="Print where everything is, as one JSON document. If the cluster is already running, do "
    "nothing else.",
)
@click.option(
    "--url",
    is_flag=True,
    help="Print the URL of the running cluster's router, without a password, and do nothing else.",
)
@click.option(
    "--start",
    default="",
    metavar="PORT|all",
    help="In a running cluster, start a server that was killed, or all processes that have ended.",
)
@click.option(
    "--background-job",
    default="",
    hidden=True,
    help="A command that runs beside a cluster in the foreground. Only `./run` uses it.",
)
@click.argument("directives", nargs=-1, type=click.UNPROCESSED, callback=parse_directives)
@click.pass_context
def up(
    context: click.Context,
    /,
    folder: Path,
    wait: bool,
    is_json: bool,
    url: bool,
    start: str,
    unset: tuple[str, ...],
    background_job: str,
    **options: Any,
) -> None:
    """Run a whole cluster on this machine until Ctrl-C.

    All other options are directives for the servers: `sentrio up --maxmemory 1gb`. The folder
    remembers options and directives until they are given again, or named with --unset.
    """
    if url:
        report = partial(click.echo, err=True)
        context.exit(run_reporting_errors(partial(trio.run, print_url, folder), report))
    given = find_given(context, options)
    if "secret" in given or find_first_secret(options["directives"]) is not None:
        # The supervisor is forked from this process, and would show its command line, too.
        set_title(f"sentrio up{describe_folder(folder)}")
    if unset:
        given["unset"] = unset
    printed: list[object] = []

    def log(event: str) -> None:
        """Print an event with the time of day."""
        if wait and event.startswith(NOT_READY):
            return  # the command's error gives the reason
        event = add_option(event, describe_folder(folder))
        echo(f"{dt.datetime.now().astimezone():%H:%M:%S} {event}", err=is_json)

    def show(document: object) -> None:
        """Print the result for `--json`, unless a result has already been printed."""
        if is_json and not printed:
            printed.append(document)
            click.echo(json.dumps(document, indent=2))

    def work() -> None:
        if start:
            trio.run(restart_exited, folder, start, log)
            if wait or is_json:
                show(trio.run(query_running, folder, given, wait, log))
            return
        check_format(folder)
        saved = move_options(folder, read_options(folder))
        check_start = partial(check_ambient_password, folder, saved, dict(options))
        explicit = find_explicit(context, folder, options)
        merged = merge_options(saved, explicit, unset)
        options.update({"secret": "", **merged})
        plan = make_plan(context, folder, options, given)
        check_copy(folder, plan, explicit)
        if warning := explain_fallback():
            click.echo(f"{warning}\n", err=True)
        try:
            pid, connected, plan = launch(
                plan, folder, "ready" if wait else "follow", merged, unset, check_start
            )
        except FolderInUse:
            size = read_size(folder)
            if "shards" in given and (given["shards"] != size.get("shards") or RESIZING in size):
                show(trio.run(resize_running, folder, given, log))
                return
            if not wait and not is_json:
                uses = describe_next_steps(folder)
                raise Refused(f"The cluster in {folder} is already running. {uses}") from None
            show(trio.run(query_running, folder, given, wait, log))
            return
        for line in describe_changes(saved, merged):
            log(line)
        if wait:
            document = trio.run(await_result, pid, connected, log)
            log(f"It runs in the background. {describe_next_steps(folder)}")
            show(document)
            return
        job = shlex.split(background_job)
        foreground = Foreground(pid, connected, plan, folder, log, show, job)
        if is_interactive() and not is_json:
            foreground.show_table()
        else:
            foreground.print_events()

    try:
        work()
    except BaseException as raised:
        error = find_failure(raised)
        if not isinstance(error, EXPECTED_ERRORS):
            raise error from None
        log(f"Error: {error}")
        show(describe_error(error))
        context.exit(get_exit_code(error))


@click.command(
    cls=CliCommand,
    examples={
        "sentrio down": "Stop the cluster whose data is in the folder sentrio-cluster.",
        "sentrio down --dir /srv/test": "Stop the cluster whose data is in another folder.",
    },
    exit_codes={
        0: "The cluster has stopped, or was not running.",
        1: "Its supervisor has failed.",
        2: "The command line is wrong.",
        4: "The folder has no cluster.",
    },
)
@folder_option("The folder of the cluster.")
@click.pass_context
def down(context: click.Context, folder: Path) -> None:
    """Stop the cluster that `sentrio up` runs, in the background or in a terminal.

    Its data is kept, and `sentrio up` resumes it.
    """

    def work() -> int:
        require_cluster(folder)
        try:
            trio.run(partial(ask, folder, "down", log=echo))
        except NotRunning as error:
            echo(str(error))
        return EXIT_DONE

    context.exit(run_reporting_errors(work, partial(click.echo, err=True)))


@click.command(
    cls=CliCommand,
    examples={
        "sentrio restart": "Restart the cluster whose data is in the folder sentrio-cluster."
    },
    exit_codes={
        0: "All processes have been restarted, and the cluster is ready.",
        1: "The cluster did not become ready after a step, so no further step was taken.",
        2: "The command line is wrong.",
        4: "The cluster is not running or not ready, or is already being resized or restarted.",
    },
)
@folder_option("The folder of the cluster.")
@click.pass_context
def restart(context: click.Context, folder: Path) -> None:
    """Restart the cluster that `sentrio up` runs, one server at a time, while it serves.

    Each master hands its role to a replica first, and clients that reconnect get no error. The
    servers read their included files again, and run the code that is installed now.
    """

    def work() -> int:
        require_cluster(folder)
        trio.run(partial(ask, folder, "restart-in-turn", log=echo))
        return EXIT_DONE

    context.exit(run_reporting_errors(work, partial(click.echo, err=True)))


async def print_url(folder: Path) -> int:
    """Print the URL of a running cluster's router, and return the exit code. Raises ToolError."""
    require_cluster(folder)
    plan = await fetch_plan(folder)
    if not plan.router:
        raise Refused(f"The cluster in {folder} has no router. Restart it with --router auto.")
    click.echo(plan.make_url(plan.router))
    return EXIT_DONE


async def restart_exited(folder: Path, name: str, log: EventCallback) -> None:
    """Start processes of a running cluster that have ended. Raises ToolError."""
    require_cluster(folder)
    if not await ask(folder, "start", name, "wait", log=log):
        log("All processes are running" if name == "all" else f"{name} is already running")


async def resize_running(folder: Path, given: Mapping[str, Any], log: EventCallback) -> Any:
    """Give a running cluster the number of shards in ``given``, and return its status.

    ``given`` has the options from the command line. Raises ToolError, including when the cluster's
    other options differ from them.
    """
    await compare_options(folder, {name: given[name] for name in given if name != "shards"})
    return await ask(folder, "resize", str(given["shards"]), log=log)


async def compare_options(folder: Path, given: Mapping[str, Any]) -> None:
    """Raise Refused if a running cluster's options differ from ``given``."""
    running = await ask(folder, "options")
    for name, value in given.items():
        if name == "directives":
            is_same = group_directives(value).items() <= group_directives(running[name]).items()
        else:
            is_same = running.get(name) == value
        if not is_same:
            option = {"directives": name, "unset": "options"}.get(name, f"--{name_option(name)}")
            raise Refused(
                f"The cluster in {folder} is running with other {option}. To change them, stop it "
                f"with `sentrio down{describe_folder(folder)}` first."
            )


async def query_running(
    folder: Path, given: Mapping[str, Any], wait: bool, log: EventCallback
) -> Any:
    """Return the status of a running cluster. With ``wait``, first wait until it is ready.

    Raises ToolError, including when the cluster's options differ from ``given``.
    """
    await compare_options(folder, given)
    if not wait:
        return await ask(folder, "status")
    document = await ask(folder, "ready", log=log)
    plan = await fetch_plan(folder)
    first, *others = plan.describe_connections(Path(document["folder"]))
    for line in (f"The cluster is ready. {first}", *others):
        log(line)
    log(f"For a prompt: sentrio cli{describe_folder(folder)}")
    if document["console"]:
        log(f"In a browser: {document['console']}")
    for conflict in plan.port_conflicts:
        log(f"Warning: {conflict}")
    log(describe_next_steps(folder))
    return document


def describe_next_steps(folder: Path) -> str:
    """Return a hint with the commands that view and stop a running cluster."""
    option = describe_folder(folder)
    return f"To see it: sentrio top{option}. To stop it: sentrio down{option}"
