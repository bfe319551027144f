"""The command line of `sentrio top`."""

from __future__ import annotations

import json
import math
import shutil
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click
import trio

from sentrio.cluster.operator.cli.options import ADDRESS, common_options
from sentrio.cluster.operator.cli.run import CommandRunner
from sentrio.cluster.operator.cli.terminal import is_interactive
from sentrio.cluster.operator.deployment.errors import (
    EXIT_DONE,
    EXPECTED_ERRORS,
    run_reporting_errors,
)
from sentrio.cluster.operator.deployment.local.folder import DEFAULT_FOLDER, read_size
from sentrio.cluster.operator.deployment.local.plan import FIRST_PORT
from sentrio.cluster.operator.top.observer import DeploymentObserver
from sentrio.cluster.operator.top.survey import CONNECTING, NodeStatus, Survey
from sentrio.cluster.operator.top.table import format_lines
from sentrio.help import CliCommand
from sentrio.node.client.address import LOOPBACK, Address
from sentrio.node.protocol.slots import find_ranges

if TYPE_CHECKING:
    from sentrio.cluster.operator.top.app import Top

PLAIN_WIDTH: Final = 120
"""Columns without a terminal, unless the variable COLUMNS is set."""
SENTINEL_DISCOVERY_TIMEOUT_SECONDS: Final = 3.0
"""Seconds until all sentinels must have announced themselves. They do it every two seconds."""


@click.command(
    cls=CliCommand,
    examples={
        "sentrio top 7000": "Show the cluster that has a node on port 7000 of this machine.",
        "sentrio top 10.0.0.1:26379": "Show the masters that a sentinel monitors.",
        "sentrio top 7000 --json": "Print the state once, for scripts.",
    },
    exit_codes={
        0: "The view was closed, or the state was printed.",
        2: "The command line is wrong.",
        3: "ENTRY cannot be reached, or refuses the password.",
        4: "ENTRY is a sentinel that does not monitor any master.",
    },
)
@click.argument("entry", type=ADDRESS, required=False)
@common_options
def top(entry: Address | None, **options: Any) -> None:
    """Show the live state of a cluster, or of a master with its replicas.

    ENTRY is any node or sentinel, as host:port. A port alone means this machine. The default is
    the first node of `sentrio up`. Without a terminal, the state is printed once.
    """
    run = CommandRunner(options, entry or find_local_entry())

    async def enter() -> DeploymentObserver:
        await run.log_in()
        pool = run.pool
        observer = DeploymentObserver(run.network, [pool.entry], pool.credentials, pool.timeout)
        await observer.enter()
        return observer

    def work() -> int:
        as_json = run.display.as_json
        observer = trio.run(enter)
        if as_json or not is_interactive():
            survey = trio.run(observe_once, observer)
            click.echo(format_json(survey) if as_json else format_plain(survey))
            return EXIT_DONE
        # Imported late, because Textual is slow to import.
        from sentrio.cluster.operator.top.app import Top, run_app

        return run_app(Top(partial(observe, observer)))

    click.get_current_context().exit(run_reporting_errors(work, partial(click.echo, err=True)))


def find_local_entry() -> Address:
    """Return the first node of the cluster that `sentrio up` keeps in the working directory."""
    try:
        port = read_size(DEFAULT_FOLDER).get("port", FIRST_PORT)
    except EXPECTED_ERRORS as error:
        raise click.UsageError(f"{error} Name a node: sentrio top HOST:PORT") from None
    return Address(LOOPBACK, port)


async def observe(observer: DeploymentObserver, app: Top) -> int:
    """Show the observer's surveys until the view is closed."""
    await app.observe(observer)
    return EXIT_DONE


async def observe_once(observer: DeploymentObserver) -> Survey:
    """Return the first survey that has all nodes, and all sentinels if they answer in time."""
    with trio.CancelScope() as scope:

        def examine(survey: Survey) -> None:
            states = [sentinel.state for sentinel in survey.sentinels]
            is_complete = len(states) >= observer.sentinels and CONNECTING not in states
            if is_complete and (observer.has_loaded_history or not states):
                scope.cancel()
            elif scope.deadline == math.inf:
                scope.deadline = trio.current_time() + SENTINEL_DISCOVERY_TIMEOUT_SECONDS

        await observer.run(examine)
    return observer.survey


def format_plain(survey: Survey) -> str:
    """Return the survey as plain text."""
    width = shutil.get_terminal_size((PLAIN_WIDTH, 0)).columns
    return "\n".join(line.plain.rstrip() for line in format_lines(survey, width))


def format_json(survey: Survey) -> str:
    """Return the survey as a JSON document."""
    document = {
        "cluster": survey.is_cluster,
        "state": survey.verdict[0],
        "nodes": [_describe(node) for node in survey.all()],
        "warnings": list(survey.warnings),
        "failovers": [
            {**asdict(failover), "at": failover.at.isoformat()} for failover in survey.failovers
        ],
    }
    return json.dumps(document, indent=2)


def _describe(node: NodeStatus) -> dict[str, Any]:
    return {
        **asdict(node),
        "address": str(node.address),
        "role": node.role.value,
        "master": None if node.master is None else str(node.master),
        "slots": find_ranges(node.slots),
        "level": node.level.name.lower(),
    }
