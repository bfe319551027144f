"""The command line of `sentrio migrate`.

Shell completion imports this module, so the implementation is imported only when it runs.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from sentrio.cluster.operator.backup import DEFAULT_STALL_TIMEOUT_SECONDS
from sentrio.cluster.operator.cli.options import (
    ADDRESS,
    F,
    add_options,
    common_options,
    confirmation_options,
    journal_option,
    skip_option,
    take_network,
)
from sentrio.help import CliCommand

if TYPE_CHECKING:
    from sentrio.cluster.operator.model.node_pool import NodePool
    from sentrio.node.client.address import Address

DEFAULT_MAX_PAUSE_SECONDS: Final = 10.0
SECONDS: Final = click.FloatRange(min=0, min_open=True)


def _source_options(function: F) -> F:
    options = [
        click.option("--source-user", default="", help="The user on the source."),
        click.option(
            "--source-password",
            default="",
            envvar="SENTRIO_SOURCE_AUTH",
            help="The source's password. It is safer to set SENTRIO_SOURCE_AUTH.",
        ),
        click.option("--source-tls", is_flag=True, help="Connect to the source with TLS."),
        click.option("--source-cacert", default="", metavar="FILE", help="Like --cacert."),
        click.option("--source-cert", default="", metavar="FILE", help="Like --cert."),
        click.option("--source-key", default="", metavar="FILE", help="Like --key."),
        click.option("--source-sni", default="", metavar="HOST", help="Like --sni."),
        click.option("--source-skip-name-check", is_flag=True, help="Like --skip-name-check."),
        click.option("--source-insecure", is_flag=True, help="Like --insecure."),
        click.option(
            "--source-master",
            default="",
            metavar="NAME",
            help="The master to migrate, if SOURCE is a sentinel that monitors several.",
        ),
        click.option(
            "--sentinel-password",
            default="",
            envvar="SENTRIO_SOURCE_SENTINEL_AUTH",
            help="The password of the source's sentinels, if they have their own. It is safer to "
            "set SENTRIO_SOURCE_SENTINEL_AUTH.",
        ),
    ]
    return add_options(function, options)


@click.command(
    cls=CliCommand,
    context_settings={"help_option_names": ["-h", "--help"]},
    exit_codes={
        0: "The migration is complete.",
        1: "The migration or its cutover has failed. The message says how to go on.",
        2: "The command line is wrong.",
        3: "SOURCE or TARGET cannot be reached, or refuses the password.",
        4: "The migration was refused.",
        5: "The plan was not confirmed, or the cutover was aborted.",
        130: "The command was interrupted by Ctrl-C.",
    },
    examples={
        "sentrio migrate 6379 7001 --dry-run": (
            "Report what cannot be carried over from the server on port 6379."
        ),
        "sentrio migrate 6379 7001 --no-follow --yes": "Copy its data once.",
        "sentrio migrate 6379 7001 --replace --yes --cutover --switch-command true": (
            "Copy, follow and cut over without questions. Put your own command in place of `true`."
        ),
    },
)
@click.argument("source", type=ADDRESS)
@click.argument("target", type=ADDRESS)
@click.option(
    "--replace",
    is_flag=True,
    help="Accept a target with data, and overwrite the keys and libraries that the source has.",
)
@click.option(
    "--follow/--no-follow",
    default=True,
    show_default=True,
    help="Follow the source's changes after the copy.",
)
@click.option(
    "--scan", is_flag=True, help="Use SCAN and keyspace notifications even if PSYNC is allowed."
)
@click.option("--verify-all", is_flag=True, help="Compare all keys instead of a sample.")
@click.option("--cutover", is_flag=True, help="Cut over as soon as the target is verified.")
@click.option(
    "--switch-command",
    default="",
    metavar="COMMAND",
    help="A shell command that moves the clients while the source is paused. Its success confirms "
    "the cutover.",
)
@click.option(
    "--max-pause",
    type=SECONDS,
    default=DEFAULT_MAX_PAUSE_SECONDS,
    show_default=True,
    metavar="SECONDS",
    help="Call the cutover off if the target has not caught up after this much of the pause.",
)
@click.option(
    "--stall-timeout",
    type=SECONDS,
    default=DEFAULT_STALL_TIMEOUT_SECONDS,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for a failover, a slot move or a busy server.",
)
@skip_option
@_source_options
@journal_option
@confirmation_options
@common_options
def migrate(source: Address, target: Address, folder: Path | None, **options: Any) -> None:
    """Move the data of a running Redis or Valkey deployment here, and cut over.

    SOURCE is a server, a sentinel or a cluster node, and its data is never changed. TARGET is a
    server, or a node or router of a cluster. Each is host:port, a port alone on this machine, or a
    redis:// or rediss:// URL. Options for login and TLS apply to TARGET, unless they say `source`.

    The command copies all databases, functions and search indexes, follows the changes, and
    verifies the copy. When you type `cutover`, it pauses the source's writes until you confirm that
    the clients have moved. It then disconnects the source's clients, and leaves the source fenced
    until you run the command that it prints.
    """
    from sentrio.cluster.operator.cli.run import CommandRunner
    from sentrio.cluster.operator.migrate import migrating
    from sentrio.cluster.operator.resharding import journal

    if not options["follow"] and any(
        options[n] for n in ("cutover", "switch_command", "verify_all")
    ):
        raise click.UsageError("--cutover, --switch-command and --verify-all need --follow.")
    source_pool = _open_source(source, options)
    runner = CommandRunner(options, target)
    source_pool.on_progress.append(runner.display.report)
    name = f"{source_pool.entry} {options['source_master']} {runner.pool.entry}"
    request = migrating.MigrationRequest(name, folder or journal.default_folder(), **options)

    async def work() -> dict[str, Any]:
        with closing(source_pool):
            return await migrating.migrate(source_pool, runner.pool, request, runner.display)

    runner(work)


def _open_source(source: Address, options: dict[str, Any]) -> NodePool:
    """Remove the source's login and TLS from ``options``, and return a pool that uses them."""
    from sentrio.cluster.operator.cli.entry import adopt_url
    from sentrio.cluster.operator.model.node_pool import NodePool
    from sentrio.node.client.address import LOOPBACK
    from sentrio.node.client.login import Credentials

    names = ["user", "password", "tls", "cacert", "cert", "key"]
    names += ["sni", "insecure", "skip_name_check"]
    access = {name: options.pop(f"source_{name}") for name in names}
    access |= {"cacertdir": "", "tls_ciphers": "", "tls_ciphersuites": ""}
    adopt_url(source, access)
    entry = source.on(LOOPBACK)
    credentials = Credentials(access["user"], access["password"])
    return NodePool(take_network(access, [entry]), entry, credentials, options["timeout"])
