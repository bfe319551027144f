"""The options that several commands of `sentrio cluster` have, and the notation of their values."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from sentrio.cluster.operator.deployment.encryption import encrypted
from sentrio.cluster.operator.tool.batches import MOST_KEYS, ROUND_BYTES
from sentrio.cluster.operator.tool.move_options import PATIENCE, MoveOptions
from sentrio.node.system.deferral import Deferred

if TYPE_CHECKING:
    from sentrio.cluster.operator.deployment import ranges as view
    from sentrio.node.client import connection
    from sentrio.node.client.connection import Address
else:
    connection = Deferred("sentrio.node.client.connection")
    view = Deferred("sentrio.cluster.operator.deployment.ranges")

F = TypeVar("F", bound=Callable[..., Any])


class Notation(click.ParamType):  # type: ignore[type-arg]  # not generic before click 8.5
    """A type of values that ``read`` parses. It raises ValueError for typing errors."""

    def __init__(self, name: str, read: Callable[[str], Any]) -> None:
        self.name = name
        self._read = read

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the parsed value, or the text itself while a shell completes a command line."""
        if ctx is not None and ctx.resilient_parsing:
            return value
        try:
            return self._read(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


def read_address(text: str) -> Address:
    """Parse `host:port` or a port alone. Raises ValueError."""
    return connection.parse_address(text)


def read_slots(text: str) -> int | tuple[int, ...]:
    """Parse a number of slots, or a list of slots such as `0-99,200`. Raises ValueError."""
    if text == "0":
        raise ValueError("The number of slots must be at least 1.")
    return int(text) if text.isdecimal() else tuple(view.parse_ranges(text))


def read_weight(text: str) -> tuple[str, float]:
    """Parse `node=weight`. Raises ValueError."""
    node, _, weight = text.rpartition("=")
    try:
        number = float(weight)
    except ValueError:
        number = -1.0
    if not node or not 0 <= number < float("inf"):
        raise ValueError(f"'{text}' is not of the form node=weight.")
    return node, number


ADDRESS: Final = Notation("address", read_address)
SLOTS: Final = Notation("slots", read_slots)
WEIGHT: Final = Notation("weight", read_weight)


def common(function: F) -> F:
    """Add the options that all commands have."""
    options = [
        click.option("--user", default="", help="The user to authenticate as."),
        click.option(
            "-a",
            "--password",
            default="",
            envvar=["SENTRIO_AUTH", "REDISCLI_AUTH"],
            help="The nodes' password. It is safer to set SENTRIO_AUTH or REDISCLI_AUTH.",
        ),
        click.option("--askpass", is_flag=True, help="Ask for the password."),
        click.option(
            "--timeout",
            type=click.FloatRange(min=0, min_open=True),
            default=5.0,
            show_default=True,
            metavar="SECONDS",
            help="How long to wait for a node's answer.",
        ),
        click.option(
            "--json", "as_json", is_flag=True, help="Print one JSON document to standard output."
        ),
    ]
    function = encrypted(function)
    for option in reversed(options):
        function = option(function)
    return function


def with_sentinel(function: F) -> F:
    """Add the option of commands that can also ask a sentinel."""
    return click.option(
        "--sentinel",
        type=ADDRESS,
        default=None,
        metavar="HOST:PORT",
        help="Also show how this sentinel sees the cluster that it monitors.",
    )(function)


def changing(function: F) -> F:
    """Add the options of commands that change the cluster."""
    options = [
        click.option("--yes", is_flag=True, help="Carry out the plan without asking."),
        click.option("--dry-run", is_flag=True, help="Show the plan without carrying it out."),
    ]
    for option in reversed(options):
        function = option(function)
    return function


def moving(function: F) -> F:
    """Add the options of commands that move keys."""
    options = [
        click.option(
            "--migrate-timeout",
            type=click.IntRange(min=1),
            default=60000,
            show_default=True,
            metavar="MS",
            help="The timeout of each MIGRATE.",
        ),
        click.option(
            "--pipeline",
            type=click.IntRange(min=1),
            default=MOST_KEYS,
            show_default=True,
            metavar="KEYS",
            help="The most keys to move at once. Fewer are moved if that takes long.",
        ),
        click.option(
            "--round-bytes",
            type=click.IntRange(min=1),
            default=ROUND_BYTES,
            show_default=True,
            metavar="BYTES",
            help="About the most bytes to move at once. A larger key is moved alone.",
        ),
        click.option(
            "--patience",
            type=click.FloatRange(min=0, min_open=True),
            default=PATIENCE,
            show_default=True,
            metavar="SECONDS",
            help="Give up after this time without progress.",
        ),
        click.option(
            "--key-by-key",
            is_flag=True,
            help="Move the slots key by key, even if the nodes can move them whole.",
        ),
    ]
    for option in reversed(options):
        function = option(function)
    return function


def take_move_options(options: dict[str, Any], conflicts: str) -> MoveOptions:
    """Remove the options about moving keys from ``options``, and return them."""
    return MoveOptions(
        timeout=options.pop("migrate_timeout"),
        most_keys=options.pop("pipeline"),
        round_bytes=options.pop("round_bytes"),
        patience=options.pop("patience"),
        conflicts=conflicts,
        key_by_key=options.pop("key_by_key"),
    )
