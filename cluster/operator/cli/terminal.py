"""Plain output to the terminal, and whether it supports an interactive display."""

from __future__ import annotations

import os
import sys

import click

from sentrio.node.system.escaping import escape_text


def is_interactive() -> bool:
    """Return whether both input and output are a terminal, and not a dumb one."""
    is_dumb = os.environ.get("TERM", "dumb") == "dumb"
    return sys.stdin.isatty() and sys.stdout.isatty() and not is_dumb


def echo(text: str, err: bool = False) -> None:
    """Print lines that may have users' text, to standard error if ``err`` is true."""
    click.echo(escape_text(text, keep="\n"), err=err)
