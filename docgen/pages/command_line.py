"""The command-line reference, from the same declarations as the help pages.

Options and exit codes that many commands share are described once. The examples are left to
`--help`.
"""

from __future__ import annotations

import inspect
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import click

from docgen.pages.markdown import format_table
from sentrio.help import CliCommand
from tests.support.checkout.pages import list_commands

NAME: Final = "reference/command-line.md"

_INTRODUCTION: Final = """\
# Command line

<!-- Written by `python -m docgen.pages` from the declarations of the commands. -->

This page lists every command and its options. Each command's `--help` has examples too. In a clone
of the repository, you can type `./run` in place of `sentrio`. [The tools](tools.md) explains how a
command finds your cluster.
"""

_MIN_SHARING_COMMANDS: Final = 5
_MIN_USUAL_SHARE: Final = 0.6  # of all commands, for an option that no section names
_PAGE: Final = re.compile(r"\bdocs/([\w/-]+\.md)")
_OPTION: Final = re.compile(r"`[^`]*`|(?<![\w-])(--[a-z][\w-]*)")
# What Click adds about the range of a number.
_RANGE: Final = re.compile(r"; [\d.<=]*x[<>=\d.]+(?=\])| \[[\d.<=]*x[<>=\d.]+\]")

type _Record = tuple[str, str]
"""An option as the help page spells it, and its meaning."""


def _mark_up(text: str) -> str:
    """Return a help text with its options as code, and its mentions of pages as links."""
    text = _OPTION.sub(lambda found: f"`{found[1]}`" if found[1] else found[0], text)
    return _PAGE.sub(r"[\g<0>](../\1)", text)


def _format_paragraph(paragraph: str) -> str:
    """Return a paragraph of help. Click keeps the lines of one that starts with a backspace."""
    if paragraph.startswith("\b"):
        return f"```text{paragraph[1:]}\n```"
    return _mark_up(paragraph)


def _make_context(name: str, command: CliCommand) -> click.Context:
    return click.Context(command, info_name=name, help_option_names=[])


def _list_records(name: str, command: CliCommand) -> list[_Record]:
    """Return a command's options. Its arguments are explained by its description."""
    context = _make_context(name, command)
    options = (each for each in command.params if isinstance(each, click.Option))
    return [record for each in options if (record := each.get_help_record(context))]


def _tabulate_options(records: Iterable[_Record]) -> str:
    rows = []
    for option, text in records:
        spelling = re.sub(r"(INTEGER|FLOAT)( RANGE)?$", "NUMBER", option)
        rows.append((f"`{spelling}`", _mark_up(_RANGE.sub("", " ".join(text.split())))))
    return format_table(("Option", "Meaning"), rows)


def _tabulate_codes(codes: Mapping[int, str]) -> str:
    rows = [(str(code), _mark_up(text)) for code, text in codes.items()]
    return format_table(("Exit code", "Meaning"), rows)


def _name_option(record: _Record) -> str:
    return f"`{re.findall(r'--[\w-]+', record[0])[0]}`"


def _describe(
    name: str, command: CliCommand, shared: Mapping[_Record, bool], usual_codes: Mapping[int, str]
) -> Iterator[str]:
    """Yield the blocks of a command's section. ``shared`` says if an option is a usual one."""
    arguments = command.collect_usage_pieces(_make_context(name, command))[1:]
    yield f"{'#' * min(3, max(2, len(name.split())))} {name}"
    if arguments:
        yield f"Arguments: `{' '.join(arguments)}`"
    yield from map(_format_paragraph, inspect.cleandoc(command.help or "").split("\n\n"))
    records = _list_records(name, command)
    if own := [each for each in records if each not in shared]:
        yield _tabulate_options(own)
    if others := [_name_option(each) for each in records if each in shared and not shared[each]]:
        yield f"[Shared options](#shared-options): {', '.join(others)}."
    if codes := dict(sorted(command.exit_codes.items() - usual_codes.items())):
        yield _tabulate_codes(codes)


def write() -> str:
    """Return the whole page."""
    commands = {
        name: command
        for name, command in list_commands().items()
        if isinstance(command, CliCommand) and not command.hidden
    }
    counts = Counter(each for item in commands.items() for each in _list_records(*item))
    shared = {
        record: count > len(commands) * _MIN_USUAL_SHARE
        for record, count in counts.items()
        if count >= _MIN_SHARING_COMMANDS
    }
    usual_codes = commands["sentrio cluster check"].exit_codes
    blocks = [
        _INTRODUCTION,
        "## Shared options",
        "The commands that connect to servers take these options, with a few exceptions:",
        _tabulate_options(each for each in shared if shared[each]),
        "A command's section names those of the following options that it takes:",
        _tabulate_options(each for each in shared if not shared[each]),
        "## Exit codes",
        "These are the codes of `sentrio cluster`. Other commands list the codes that differ.",
        _tabulate_codes(usual_codes),
    ]
    for name, command in commands.items():
        blocks += _describe(name, command, shared, usual_codes)
    return "\n\n".join(block.rstrip("\n") for block in blocks) + "\n"
