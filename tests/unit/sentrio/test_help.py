"""The help pages: whole sentences, and examples of every command."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import click
import pytest
from click.testing import CliRunner

from sentrio import command_line
from sentrio.help import CliCommand
from tests.support.checkout.pages import list_commands

COMMANDS = list_commands()
every_command = pytest.mark.parametrize("name", COMMANDS)


def list_sentences(command: CliCommand) -> list[str]:
    """Return all texts of a help page."""
    return [
        *(command.help or "").split("\n\n"),
        *(each.help or "" for each in command.params if isinstance(each, click.Option)),
        *command.examples.values(),
        *command.exit_codes.values(),
    ]


@every_command
def test_examples(name: str) -> None:
    command = COMMANDS[name]
    assert isinstance(command, CliCommand), "declare it with cls=sentrio.help.CliCommand"
    assert command.examples, f"{name} has no examples"
    if name != "sentrio":
        assert all(name in line for line in command.examples)


@every_command
def test_whole_sentences(name: str) -> None:
    command = COMMANDS[name]
    assert isinstance(command, CliCommand)
    for text in list_sentences(command):
        assert re.fullmatch(r"[A-Z`].*[.]", text.strip(), re.DOTALL), f"{name}: {text!r}"


@every_command
def test_the_page_fits_a_terminal(name: str) -> None:
    result = CliRunner().invoke(
        command_line.main, [*name.split()[1:], "--help"], prog_name="sentrio"
    )
    assert result.exit_code == 0
    assert result.output.startswith(f"Usage: {name} ")
    assert "\nExamples:\n" in result.output
    assert max(map(len, result.output.splitlines())) <= 80


def test_short_help_of_commands_that_are_imported_later() -> None:
    context = click.Context(command_line.main)
    for name in command_line.main.list_commands(context):
        listed = command_line.main.get_command(context, name)
        assert listed is not None
        assert listed.get_short_help_str() == COMMANDS[f"sentrio {name}"].get_short_help_str()


def test_completion_imports_little() -> None:
    """A shell waits for it after each press of the Tab key."""
    done = subprocess.run(
        [sys.executable, "-X", "importtime", "-m", "sentrio"],
        env={
            **os.environ,
            "_SENTRIO_COMPLETE": "bash_complete",
            "COMP_WORDS": "sentrio cluster reshard 7000 --sl",
            "COMP_CWORD": "4",
        },
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout == "plain,--slots\n"
    imported = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert "click" in imported
    assert imported & {"trio", "rich", "hiredis", "sentrio.programs"} == set()
