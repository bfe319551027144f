"""The command line of `sentrio cluster password`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from sentrio.cluster.operator.cli.options import (
    ADDRESS,
    EntryCommand,
    F,
    add_options,
    common_options,
    confirmation_options,
)
from sentrio.help import CliGroup

if TYPE_CHECKING:
    from sentrio.node.client.address import Address


def _password_options(function: F) -> F:
    options = [
        click.argument("entry", type=ADDRESS),
        click.option("--secret", is_flag=True, help="Change the cluster secret instead."),
        click.option(
            "--deployment",
            type=click.Path(path_type=Path, file_okay=False, exists=True),
            help="The folder of `sentrio deploy` to update, if it is not sentrio-deployment.",
        ),
    ]
    return add_options(confirmation_options(common_options(function)), options)


@click.group(
    cls=CliGroup,
    examples={"sentrio cluster password add --help": "Show how to begin a change."},
)
def password() -> None:
    """Change the password or the cluster secret in two steps, while clients are served."""


@password.command(
    cls=EntryCommand,
    examples={
        "sentrio cluster password add --secret --dry-run": "Show the plan for the cluster secret.",
        "sentrio cluster password add": "Add the password in SENTRIO_NEW_PASSWORD.",
    },
)
@_password_options
def add(entry: Address | None, **options: Any) -> None:
    """Make all nodes, sentinels and routers accept a new password beside the old one.

    The new value is that of the variable SENTRIO_NEW_PASSWORD: 16 to 512 letters, digits or any of
    `._~-`. Without it, one is generated and stored in the folder of `sentrio deploy`, or for
    --secret also in that of `sentrio up`.
    """
    _change(entry, False, options)


@password.command(
    cls=EntryCommand,
    examples={
        "sentrio cluster password retire": "Leave only the password that was added last.",
    },
)
@_password_options
def retire(entry: Address | None, **options: Any) -> None:
    """Make all servers refuse every password but the one that was added last.

    It first shows the clients that have logged in with another one, and then disconnects them.
    With --dry-run, it only shows them.
    """
    _change(entry, True, options)


def _change(entry: Address | None, is_retiring: bool, options: dict[str, Any]) -> None:
    # Imported late, because shell completion imports this module and must stay fast.
    from sentrio.cluster.operator.admin.password_files import NEW_VARIABLE, PasswordRequest
    from sentrio.cluster.operator.admin.passwords import change_password
    from sentrio.cluster.operator.admin.secret_rotation import change_secret
    from sentrio.cluster.operator.cli.run import CommandRunner

    change = change_secret if options.pop("secret") else change_password
    request = PasswordRequest(
        is_retiring,
        "" if is_retiring else os.environ.get(NEW_VARIABLE, ""),
        [options.pop("deployment") or Path("sentrio-deployment"), options["up_folder"]],
    )
    runner = CommandRunner(options, entry)
    runner(lambda: change(runner.pool, request, runner.display))
