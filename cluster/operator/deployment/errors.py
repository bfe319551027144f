"""The tool's exit codes, and the exceptions that lead to them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

EXIT_DONE: Final = 0
EXIT_PROBLEMS: Final = 1
"""The cluster has problems, or the work was interrupted (a second run continues it)."""
EXIT_USAGE: Final = 2
"""Wrong usage, as reported by click."""
EXIT_UNREACHABLE: Final = 3
"""No node can be used: connection refused, timed out, or authentication failed."""
EXIT_REFUSED: Final = 4
"""The request is impossible or dangerous. Nothing was changed."""
EXIT_DECLINED: Final = 5
"""The operator did not confirm the plan."""
EXIT_INTERRUPTED: Final = 130
"""Ctrl-C; the same code as in shells."""


class ToolError(Exception):
    """Ends the program; its text is for the operator."""

    exit_code = EXIT_PROBLEMS


class Failed(ToolError):
    """The work stopped before it was complete."""


class Unreachable(ToolError):
    """A node does not answer, or refuses the connection."""

    exit_code = EXIT_UNREACHABLE


class StillLoading(Unreachable):
    """A node is loading its data, as a replica does in a full resync."""


class WrongPassword(Unreachable):
    """A node does not accept the password."""


class Refused(ToolError):
    """The request was refused before anything was changed."""

    exit_code = EXIT_REFUSED


class Declined(ToolError):
    """The operator did not confirm the plan."""

    exit_code = EXIT_DECLINED


def find_failure(error: BaseException) -> BaseException:
    """Return the most important error of the exception groups that nurseries raise.

    An interrupt comes first, then unexpected errors, then ToolErrors.
    """
    while isinstance(error, BaseExceptionGroup):
        found = [find_failure(inner) for inner in error.exceptions]
        ranked: list[BaseException] = []
        ranked += [inner for inner in found if isinstance(inner, KeyboardInterrupt)]
        ranked += [inner for inner in found if not isinstance(inner, ToolError)]
        error = (ranked or found)[0]
    return error


def run_to_end(work: Callable[[], int], tell: Callable[[str], None]) -> int:
    """Do a program's work and return its exit code. A ToolError is printed by ``tell``."""
    try:
        return work()
    except BaseException as raised:
        error = find_failure(raised)
        if not isinstance(error, ToolError):
            raise error from None
        tell(f"Error: {error}")
        return error.exit_code
