"""A directive that a module has declared."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Generic, TypeVar

from sentrio.node.config import Bool, ConfigError, Directive, Enum, Integer, Text

S = TypeVar("S", bool, int, str)


class Setting(Generic[S]):
    """A directive that :meth:`Module.directive` has declared.

    Pass it to :meth:`Server.get` to read the current value.
    """

    def __init__(self, name: str, default: S) -> None:
        self.name = name
        self.default: S = default


def make_directive(
    name: str,
    default: object,
    summary: str,
    minimum: int,
    maximum: int,
    choices: Sequence[str],
    check: Callable[[str], None] | None,
) -> Directive:
    """Create a directive of the same type as its default. Raises TypeError and ValueError."""
    if isinstance(default, bool):
        return Bool(name, default, summary)
    if isinstance(default, int):
        if not minimum <= default <= maximum:
            raise ValueError(f"The default of {name} must be between {minimum} and {maximum}")
        return Integer(name, default, minimum, maximum, summary)
    if not isinstance(default, str):
        raise TypeError(f"The default of {name} must be a bool, an int or a str")
    if not choices:
        return Text(name, default, summary, check=check and partial(_run_check, check))
    if default not in choices:
        raise ValueError(f"The default of {name} must be one of its choices")
    return Enum(name, default, tuple(choices), summary)


def _run_check(check: Callable[[str], None], text: str) -> None:
    try:
        check(text)
    except ValueError as error:
        raise ConfigError(str(error)) from None
