"""The layout of all help pages: a description, the options, examples, and the exit codes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from sentrio.node.protocol.redaction import redact_urls


class CliCommand(click.Command):
    """A command whose help page has examples.

    ``examples`` maps each command line to a description of what it does. ``exit_codes`` maps each
    exit code to its meaning. All descriptions are whole sentences.
    """

    def __init__(
        self,
        *args: Any,
        examples: Mapping[str, str],
        exit_codes: Mapping[int, str] | None = None,
        **options: Any,
    ) -> None:
        super().__init__(*args, **options)
        self.examples = examples
        self.exit_codes = exit_codes or {}

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments. An error that repeats one of them lacks its URL's password."""
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            # Callers depend on the class of the error, so it is changed instead of replaced.
            error.message = redact_urls(error.message)  # type: ignore[misc]
            raise

    def get_short_help_str(self, limit: int = 45) -> str:
        """Return the first paragraph of the help text, however long it is."""
        return self.short_help or " ".join((self.help or "").partition("\n\n")[0].split())

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the examples and the exit codes."""
        with formatter.section("Examples"):
            for line, meaning in self.examples.items():
                # A command line is not wrapped, so that it can be copied.
                formatter.write(f"{'':{formatter.current_indent}}{line}\n")
                with formatter.indentation(), formatter.indentation():
                    formatter.write_text(meaning)
        if self.exit_codes:
            with formatter.section("Exit codes"):
                formatter.write_dl([(str(code), text) for code, text in self.exit_codes.items()])


class CliGroup(CliCommand, click.Group):
    """A command with subcommands, all of which use the help layout of :class:`CliCommand`."""

    command_class = CliCommand
