"""The command-line reference, from the same declarations as the help pages."""

from __future__ import annotations

import inspect
import re
from typing import Final

import click

from docgen.pages.markdown import format_table
from sentrio.help import CliCommand
from tests.support.checkout.pages import list_commands

NAME: Final = "reference/command-line.md"

_INTRODUCTION: Final = """\
# Command line

<!-- Written by `python -m docgen.pages` from the declarations of the commands. -->

This page has the same content as each command's `--help`. In a clone of the repository, you can
type `./run` in place of `sentrio`.
"""

_PAGE: Final = re.compile(r"\bdocs/([\w/-]+\.md)")
_OPTION: Final = re.compile(r"`[^`]*`|(?<![\w-])(--[a-z][\w-]*)")


def _mark_up(text: str) -> str:
    """Return a help text with its options as code, and its mentions of pages as links."""
    text = _OPTION.sub(lambda found: f"`{found[1]}`" if found[1] else found[0], text)
    return _PAGE.sub(r"[\g<0>](../\1)", text)


def _format_paragraph(paragraph: str) -> str:
    """Return a paragraph of help. Click keeps the lines of one that starts with a backspace."""
    if paragraph.startswith("\b"):
        return f"```text{paragraph[1:]}\n```"
    return _mark_up(paragraph)


def _describe(name: str, command: CliCommand) -> list[str]:
    """Return the blocks of a command's section."""
    context = click.Context(command, info_name=name, help_option_names=[])
    usage = " ".join([name, *command.collect_usage_pieces(context)])
    blocks = [
        f"{'#' * max(2, len(name.split()))} {name}",
        f"```text\n{usage}\n```",
        *map(_format_paragraph, inspect.cleandoc(command.help or "").split("\n\n")),
    ]
    if records := [record for each in command.params if (record := each.get_help_record(context))]:
        rows = [(f"`{option}`", _mark_up(" ".join(text.split()))) for option, text in records]
        blocks.append(format_table(("Option", "Meaning"), rows))
    # Not `sh`: the tests run those blocks, and they already run the examples of help pages.
    examples = "\n\n".join(f"# {text}\n{line}" for line, text in command.examples.items())
    blocks.append(f"```bash\n{examples}\n```")
    if command.exit_codes:
        rows = [(str(code), _mark_up(text)) for code, text in command.exit_codes.items()]
        blocks.append(format_table(("Exit code", "Meaning"), rows))
    return blocks


def write() -> str:
    """Return the whole page."""
    blocks = [_INTRODUCTION]
    for name, command in list_commands().items():
        if isinstance(command, CliCommand) and not command.hidden:
            blocks += _describe(name, command)
    return "\n\n".join(block.rstrip("\n") for block in blocks) + "\n"
