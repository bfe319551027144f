"""The command lines of the documentation and of the help pages, and a sandbox in which they run.

The sandbox has a network, processes, mounts, `/etc` and `/var/lib` of its own. In its network,
every address that begins with 10 belongs to this machine.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import click

from sentrio import command_line
from sentrio.cluster.operator.cli.options import DEFAULT_FOLDER
from sentrio.help import CliCommand
from sentrio.testing import scale_timeout
from tests.support.checkout.installation import ROOT

PAGES: Final = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
PRODUCTION_GUIDE: Final = ROOT / "docs/how-to/production.md"
"""Its commands need several hosts, so `tests/production/` runs them."""
KUBERNETES_GUIDE: Final = ROOT / "docs" / "how-to" / "kubernetes.md"
PRELUDE: Final = Path(__file__).with_name("sandbox.sh")
APART: Final = ("unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child")
LIMIT: Final = 480.0

_PARTS: Final = re.compile(r"^#+ ([^\n]*)$|^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
# A README that is tested elsewhere installs the program: here it is installed already.
_INSTALLATION: Final = re.compile(r"\b(pip|pipx|uv|venv|activate|brew|apt|apt-get)\b|^\./run")
_RUN: Final = re.compile(
    r"^\./run(?! (test|check|docs|replay|bench|sanitize|fuzz|install|mutants|removals)\b)"
)

_NUMBER: Final = re.compile("(?:[0-9a-f]{8,}|[0-9]+)")
_PROMPT: Final = re.compile(r"[\d.]+:\d+> ")


@dataclass(frozen=True)
class CommandLine:
    """A command as written, and what the page shows as its output, if anything."""

    page: str
    heading: str
    number: int  # of its first line in the page
    text: str
    output: str = ""

    def __str__(self) -> str:
        return f"{self.page}:{self.number}: {self.text}"


def list_command_lines(page: Path) -> list[CommandLine]:
    """Return the commands of a page's `sh` and `console` blocks, without installations."""
    found: list[CommandLine] = []
    heading = ""
    text = page.read_text(encoding="utf-8")
    name = str(page.relative_to(ROOT))
    for part in _PARTS.finditer(text):
        if part[1]:
            heading = part[1]
            continue
        first = text.count("\n", 0, part.start()) + 2
        lines = textwrap.dedent(part[3]).splitlines()
        if part[2] == "sh":
            commands = _split_script(lines)
        elif part[2] == "console":
            commands = _split_session(lines)
        else:
            continue
        for number, command, output in commands:
            if _PROMPT.match(output):  # test_getting_started.py compares what the prompt answers
                output = ""
            # The script installs the program, and runs it or the tests.
            command = _RUN.sub("sentrio", re.sub(r"^\./run(?= *(#|$))", "./run up", command))
            kept = [
                each
                for each in command.split(" && ")
                if not _INSTALLATION.search(each.partition("  # ")[0])
            ]
            if kept:
                line = CommandLine(name, heading, first + number, " && ".join(kept), output)
                found.append(line)
    return found


def _split_script(lines: Sequence[str]) -> list[tuple[int, str, str]]:
    """Return the commands of a script: each ends where a shell would run it."""
    commands = []
    begun: list[str] = []
    for number, line in enumerate(lines):
        begun.append(line)
        text = "\n".join(begun)
        if (
            line.endswith("\\")
            or subprocess.run(
                ["bash", "-n"], input=text, text=True, capture_output=True, check=False
            ).returncode
        ):
            continue
        if text.strip():
            commands.append((number + 1 - len(begun), text, ""))
        begun = []
    assert not begun, f"incomplete command: {begun}"
    return commands


def _split_session(lines: Sequence[str]) -> list[tuple[int, str, str]]:
    """Return the commands after `$`, with their output."""
    commands: list[tuple[int, str, str]] = []
    for number, line in enumerate(lines):
        if line.startswith("$ "):
            commands.append((number, line[2:], ""))
        else:
            first, command, output = commands.pop()
            if command.endswith("\\") and not output:
                commands.append((first, f"{command}\n{line}", ""))
            else:
                commands.append((first, command, f"{output}{line}\n"))
    return commands


def list_commands() -> dict[str, click.Command]:
    """Return all commands of the program, by their words: `sentrio cluster check`."""
    context = click.Context(command_line.main, info_name="sentrio")
    found: dict[str, click.Command] = {"sentrio": command_line.main}
    for name in command_line.main.list_commands(context):
        _, command, _ = command_line.main.resolve_command(context, [name])
        assert command is not None
        found[f"sentrio {name}"] = command
        if isinstance(command, click.Group):
            found |= _list_subcommands(f"sentrio {name}", command)
    return found


def _list_subcommands(words: str, group: click.Group) -> dict[str, click.Command]:
    found: dict[str, click.Command] = {}
    for name, command in group.commands.items():
        found[f"{words} {name}"] = command
        if isinstance(command, click.Group):
            found |= _list_subcommands(f"{words} {name}", command)
    return found


def list_examples() -> list[CommandLine]:
    """Return the examples of all help pages. The name of such a page is `sentrio up --help`."""
    return [
        CommandLine(f"{name} --help", name, number, text)
        for name, command in list_commands().items()
        if isinstance(command, CliCommand)
        for number, text in enumerate(command.examples, start=1)
    ]


def write_program(folder: Path) -> str:
    """Write `sentrio` and `python` for the program under test. Return a PATH that finds them."""
    program = folder / "bin" / "sentrio"
    program.parent.mkdir(parents=True)
    program.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -P -m sentrio "$@"\n')
    python = program.with_name("python")
    python.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} "$@"\n')
    for path in (program, python):
        path.chmod(0o755)
    return f"{program.parent}:{os.environ['PATH']}"


def find_obstacle() -> str:
    """Return why there can be no sandbox here, or an empty string."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "the sandbox takes Linux and root"
    try:
        done = subprocess.run(
            [*APART, "ip", "link", "set", "lo", "up"], capture_output=True, text=True, check=False
        )
    except FileNotFoundError:
        return "needs unshare (util-linux)"
    return f"no namespaces, or no iproute2: {done.stderr}" if done.returncode else ""


def run_in_sandbox(
    steps: Sequence[CommandLine | str], folder: Path, limit: float = LIMIT
) -> list[str]:
    """Run commands one after the other, in one shell, and return what went wrong.

    Texts between them prepare what the following commands assume. ``folder`` becomes the working
    directory, with the files of the checkout in it.
    """
    results = folder / "results"
    work = folder / "work"
    results.mkdir(parents=True)
    work.mkdir()
    for path in ROOT.iterdir():
        # The steps must not reach the cluster that a developer has started in the checkout.
        if not path.name.startswith(".") and path.name != DEFAULT_FOLDER.name:
            (work / path.name).symlink_to(path)
    script = [f"RESULTS={shlex.quote(str(results))}", f". {shlex.quote(str(PRELUDE))}"]
    for number, step in enumerate(steps):
        text = step if isinstance(step, str) else step.text
        if isinstance(step, CommandLine) and step.output and text.startswith("cat "):
            # The page shows a file that the reader writes.
            script.append(f"printf %s {shlex.quote(step.output)} > {text.removeprefix('cat ')}")
        script.append(f"step {number} {shlex.quote(text)}")
    # A command that does not end in time has no exit code.
    with contextlib.suppress(subprocess.TimeoutExpired):
        subprocess.run(
            [*APART, "bash", "-c", "\n".join(script)],
            cwd=work,
            env={**os.environ, "PATH": write_program(folder), "HOME": str(folder)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=False,
            timeout=scale_timeout(limit),
        )
    problems = []
    for number, step in enumerate(steps):
        code, printed = results / f"{number}.code", results / f"{number}"
        output = printed.read_text(errors="replace") if printed.exists() else ""
        ended = code.read_text().strip() if code.exists() else "none, it did not end"
        if ended != "0":
            problems.append(f"{step}\nexit code: {ended}\n{output[-3000:]}")
        elif isinstance(step, CommandLine) and step.output and not matches(step.output, output):
            problems.append(f"{step}\nprints:\n{output}\ninstead of:\n{step.output}")
        if not code.exists():
            break
    return problems


def matches(shown: str, printed: str) -> bool:
    """Return whether a command has printed what its page shows.

    Numbers, IDs and the width of columns may differ. A line `...` stands for any lines. A slow
    machine may also print the progress of a node's start.
    """
    pattern = ""
    for line in shown.splitlines():
        if line == "...":
            pattern += r"(?:.*\n)*"
        else:
            words = [_NUMBER.sub(_NUMBER.pattern, re.escape(word)) for word in line.split()]
            pattern += r" *" + r" +".join(words) + r" *\n"
    quiet = re.sub(r"(?m)^.* is (loading|receiving|writing|catching up)\b.*: \d.*\n", "", printed)
    return any(re.fullmatch(pattern, text) for text in (printed, quiet))


def change(line: CommandLine, old: str, new: str) -> CommandLine:
    """Return the command with another text in it. What it prints may end at the first `...`."""
    shown, dots, _ = line.output.partition("...\n")
    return replace(line, text=line.text.replace(old, new), output=shown + dots)
