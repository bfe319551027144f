"""The exit codes of the operator's programs, and the exceptions that lead to them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sentrio.node.client.errors import Unreachable
from sentrio.node.system.escaping import escape_text

EXIT_DONE: Final = 0
EXIT_PROBLEMS: Final = 1
"""The cluster has problems, or the work was interrupted (a second run continues it)."""
# The exit code 2 means wrong usage, and comes from click.
EXIT_UNREACHABLE: Final = 3
"""No node can be used: connection refused, timed out, or authentication failed."""
EXIT_REFUSED: Final = 4
"""The request is impossible or dangerous. Nothing was changed."""
EXIT_DECLINED: Final = 5
"""The operator did not confirm the plan."""
EXIT_DOWN: Final = 6
"""`sentrio status` found that some keys cannot be read or written."""
EXIT_INTERRUPTED: Final = 130
"""The program was interrupted by Ctrl-C. Shells use the same code."""


class ToolError(Exception):
    """An expected error that ends the program. Its message is shown to the operator."""

    exit_code = EXIT_PROBLEMS


class Failed(ToolError):
    """The work stopped before it was complete."""


class Refused(ToolError):
    """The request was refused before anything was changed."""

    exit_code = EXIT_REFUSED


class Declined(ToolError):
    """The operator did not confirm the plan."""

    exit_code = EXIT_DECLINED


EXPECTED_ERRORS: Final = (ToolError, Unreachable)
"""The errors that end a program with a message for the operator, instead of a traceback."""


def get_exit_code(error: ToolError | Unreachable) -> int:
    """Return the code with which a program exits after one of the expected errors."""
    return error.exit_code if isinstance(error, ToolError) else EXIT_UNREACHABLE


def describe_error(error: ToolError | Unreachable) -> dict[str, object]:
    """Return one of the expected errors as a JSON document."""
    return {"error": str(error), "exit_code": get_exit_code(error)}


def find_failure(error: BaseException) -> BaseException:
    """Return the most important error in an exception group, or ``error`` if it is no group.

    An interrupt comes first, then unexpected errors, then expected ones.
    """
    while isinstance(error, BaseExceptionGroup):
        found = [find_failure(inner) for inner in error.exceptions]
        ranked: list[BaseException] = []
        ranked += [inner for inner in found if isinstance(inner, KeyboardInterrupt)]
        ranked += [inner for inner in found if not isinstance(inner, EXPECTED_ERRORS)]
        error = (ranked or found)[0]
    return error


def run_reporting_errors(work: Callable[[], int], log: Callable[[str], None]) -> int:
    """Do a program's work and return its exit code. ``log`` prints an expected error."""
    try:
        return work()
    except BaseException as raised:
        error = find_failure(raised)
        if not isinstance(error, EXPECTED_ERRORS):
            raise error from None
        log(escape_text(f"Error: {error}", keep="\n"))
        return get_exit_code(error)
