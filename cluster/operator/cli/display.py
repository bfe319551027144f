"""Output for the operator: lines, tables, questions and progress.

With ``--json`` standard output has one JSON document at the end, and everything else is written to
standard error. Progress is a bar on a terminal, and otherwise a line every few seconds.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, TypeVar

import click
import trio
from rich import box
from rich.console import Console
from rich.progress import (
    BarColumn,
    Progress,
    ProgressColumn,
    Task,
    TextColumn,
    TimeRemainingColumn,
)
from rich.table import Table
from rich.text import Span, Text

from sentrio.cluster.operator.model.errors import Declined, Refused
from sentrio.cluster.operator.model.remedies import add_option
from sentrio.node.client.errors import WrongPassword
from sentrio.node.client.progress import PROGRESS_INTERVAL_SECONDS, format_seconds
from sentrio.node.system.escaping import escape_text

T = TypeVar("T")

PLAIN_WIDTH: Final = 200
"""The output width in columns when there is no terminal. It is wide enough that tables do not wrap.
"""


def escape_styled(text: Text) -> Text:
    """Return a text with its styles, but with all unprintable characters except newlines escaped.

    Rich and Textual pass escape sequences on to the terminal.
    """
    if text.plain.replace("\n", "").isprintable():
        return text

    def shift(offset: int) -> int:
        return len(escape_text(text.plain[:offset], keep="\n"))

    escaped = text.blank_copy(escape_text(text.plain, keep="\n"))
    escaped.spans = [Span(shift(start), shift(end), style) for start, end, style in text.spans]
    return escaped


class Display:
    """The operator's terminal output and prompts. ``yes`` skips all confirmations.

    ``folder_option`` is the --dir of this run, which the commands in warnings and errors repeat.
    """

    def __init__(self, as_json: bool = False, yes: bool = False, dry_run: bool = False) -> None:
        self.as_json = as_json
        self.yes = yes
        self.dry_run = dry_run
        self.folder_option = ""
        file = sys.stderr if as_json else sys.stdout
        self.terminal = file.isatty()
        self.console = Console(
            file=file, highlight=False, width=None if self.terminal else PLAIN_WIDTH
        )

    def print(self, text: Text) -> None:
        """Print a line that has styles."""
        self.console.print(escape_styled(text), soft_wrap=True)

    def say(self, text: str) -> None:
        """Print a line."""
        self.print(Text(text))

    def step(self, text: str) -> None:
        """Announce the next step."""
        self.print(Text(text, style="bold"))

    def good(self, text: str) -> None:
        """Report a success."""
        self.print(Text.assemble(("OK", "green"), "  ", text))

    def warn(self, text: str) -> None:
        """Print a warning."""
        text = add_option(text, self.folder_option)
        self.print(Text.assemble(("WARNING", "yellow"), "  ", text))

    def bad(self, text: str) -> None:
        """Report an error."""
        text = add_option(text, self.folder_option)
        self.print(Text.assemble(("ERROR", "red"), "  ", text))

    def table(
        self, columns: Sequence[str], rows: Sequence[Sequence[object]], title: str = ""
    ) -> None:
        """Print a table. Columns whose name ends in `#` hold numbers, and are aligned right."""
        table = Table(
            title=Text(escape_text(title), "bold") if title else None,
            title_justify="left",
            box=box.SIMPLE_HEAD if self.terminal else None,
            pad_edge=False,
        )
        for name in columns:
            number = name.endswith("#")
            table.add_column(
                name.removesuffix("#"),
                justify="right" if number else "left",
                no_wrap=number,
                overflow="fold",
            )
        for row in rows:
            table.add_row(*(escape_styled(Text(str(cell))) for cell in row))
        self.console.print(table)

    def emit(self, document: Any) -> None:
        """Print the JSON document of this run if ``--json`` is given."""
        if self.as_json:
            json.dump(document, sys.stdout, indent=2)
            sys.stdout.write("\n")
            sys.stdout.flush()

    def confirm(self, question: str) -> None:
        """Ask whether to continue. Raises Declined, or Refused if there is no answer."""
        if self.yes:
            return
        with _refuse_on_eof("The plan was not confirmed. Without a terminal, use --yes."):
            answer = click.confirm(escape_text(question, keep="\n"), err=self.as_json)
        if not answer:
            raise Declined("Not confirmed. Nothing was changed.")

    async def ask(
        self,
        question: str,
        read: Callable[[str], Awaitable[T]],
        instead: str,
        hidden: bool = False,
    ) -> T:
        """Prompt until ``read`` accepts an answer, and return its result.

        ``read`` rejects an answer by raising ValueError, Refused or WrongPassword. ``instead``
        names the option or variable that replaces the prompt. Raises Refused at the end of the
        input.
        """
        while True:
            with _refuse_on_eof(
                f"The question was not answered. Without a terminal, use {instead}."
            ):
                answer = click.prompt(question, hide_input=hidden, err=hidden or self.as_json)
            try:
                return await read(answer)
            except (ValueError, Refused, WrongPassword) as error:
                self.bad(str(error))

    @contextmanager
    def progress(self, what: str, slots: int, keys: int) -> Iterator[ProgressMeter]:
        """Show progress towards about ``keys`` keys and, if ``slots`` is not 0, that many slots."""
        if self.terminal and not self.as_json:
            bar = Progress(
                TextColumn("{task.description}", markup=False),
                BarColumn(),
                TextColumn("{task.fields[slots]}/{task.fields[of]} slots" if slots else ""),
                TextColumn("{task.completed:.0f}/{task.total:.0f} keys"),
                _Rate(),
                TimeRemainingColumn(),
                console=self.console,
            )
            with bar:
                task = bar.add_task(escape_text(what), total=max(keys, 1), slots=0, of=slots)
                meter = ProgressMeter(self, what, slots, keys, bar, task)
                yield meter
                total = max(keys, meter.keys_done, 1)
                bar.update(task, completed=total, total=total, slots=meter.slots_done)
        else:
            meter = ProgressMeter(self, what, slots, keys)
            yield meter
        meter.finish()


class EventDisplay(Display):
    """A display that passes each line of a `sentrio cluster` command to ``log``, without tables."""

    def __init__(self, log: Callable[[str], None]) -> None:
        super().__init__(yes=True)
        self.terminal = False
        self._log = log

    def say(self, text: str) -> None:
        self._log(text)

    step = good = say

    def warn(self, text: str) -> None:
        self._log(f"Warning: {text}")

    bad = warn

    def table(
        self, columns: Sequence[str], rows: Sequence[Sequence[object]], title: str = ""
    ) -> None:
        return None


@contextmanager
def _refuse_on_eof(text: str) -> Iterator[None]:
    """Raise Refused with ``text`` if the input ends at a prompt. Ctrl-C still interrupts."""
    try:
        yield
    except click.Abort as end:
        # Click raises Abort both for Ctrl-C and for the end of the input.
        if isinstance(end.__context__, KeyboardInterrupt):
            raise KeyboardInterrupt from None
        raise Refused(text) from None


class ProgressMeter:
    """Counts the slots and keys that have moved, and shows the progress."""

    def __init__(
        self,
        display: Display,
        what: str,
        slots: int,
        keys: int,
        bar: Progress | None = None,
        task: Any = None,
    ) -> None:
        self.keys_done = 0
        self.slots_done = 0
        self.seconds = 0.0
        self._display = display
        self._what = what
        self._slots = slots
        self._keys = keys
        self._bar = bar
        self._task = task
        self._begin = trio.current_time()
        self._printed_at = self._begin
        self._estimates: dict[str, int] = {}

    def add(self, keys: int = 0, slots: int = 0) -> None:
        """Add to the counts of moved keys and slots."""
        self.keys_done += keys
        self.slots_done += slots
        # Clients add and delete keys during the move, so the initial count is an estimate.
        self._keys = max(self._keys, self.keys_done)
        self._show()

    def estimate(self, source: str, keys: int) -> None:
        """Record about how many keys the node ``source`` has sent in its running migration.

        The estimate is shown in addition to the keys that :meth:`add` has counted.
        """
        self._estimates[source] = keys
        self._show()

    @property
    def _keys_shown(self) -> int:
        return min(self._keys, self.keys_done + sum(self._estimates.values()))

    def _show(self) -> None:
        if self._bar is not None:
            self._bar.update(
                self._task,
                completed=self._keys_shown,
                total=max(self._keys, 1),
                slots=self.slots_done,
            )
        elif trio.current_time() - self._printed_at >= PROGRESS_INTERVAL_SECONDS:
            self._printed_at = trio.current_time()
            self._display.say(self.describe())

    @property
    def fraction(self) -> float:
        """The fraction of the keys that have moved, or of the slots if there are no keys."""
        return (
            self._keys_shown / self._keys if self._keys else self.slots_done / max(self._slots, 1)
        )

    @property
    def rate(self) -> float:
        """Keys per second since the start."""
        seconds = trio.current_time() - self._begin
        return self._keys_shown / seconds if seconds > 0 else 0.0

    def describe(self) -> str:
        """Return the progress as one line."""
        slots = f"{self.slots_done}/{self._slots} slots, " if self._slots else ""
        line = f"{self._what}: {slots}{self._keys_shown}/{self._keys} keys, {self.rate:.0f} keys/s"
        if self.rate > 0 and self._keys > self._keys_shown:
            line += f", {format_seconds((self._keys - self._keys_shown) / self.rate)} left"
        return line

    def finish(self) -> None:
        """Print the totals."""
        self.seconds = trio.current_time() - self._begin
        slots = f"{self.slots_done} slots and " if self._slots else ""
        self._display.say(
            f"{self._what}: {slots}{self.keys_done} keys in "
            f"{format_seconds(self.seconds)} ({self.rate:.0f} keys/s)"
        )


class _Rate(ProgressColumn):
    """A progress column with the recent rate in keys per second."""

    def render(self, task: Task) -> Text:
        speed = task.finished_speed or task.speed
        return Text("" if speed is None else f"{speed:.0f} keys/s")
