"""Shows a replay as a timeline for the terminal, and as sequence diagrams on its page."""

from __future__ import annotations

import itertools
import re
import textwrap
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from tests.simulation.replays.wiretap import Message
from tests.support.checkout.installation import ROOT

PAGE: Final = ROOT / "docs/internals/replays.md"
# Mermaid spreads the participants to fit the labels, and the page then shrinks the whole diagram.
MAX_LABEL_COLUMNS: Final = 26
MAX_MESSAGE_COLUMNS: Final = 160
LAYOUT: Final = '%%{init: {"sequence": {"width": 90, "actorMargin": 25, "diagramMarginX": 10}}}%%'
MERMAID_BLOCK: Final = re.compile(r"```mermaid\n.*?```", re.DOTALL)


class Arrow(NamedTuple):
    """A message as a diagram shows it, without the details that differ between runs."""

    source: str
    target: str
    label: str

    @classmethod
    def parse(cls, text: str) -> Arrow:
        """Parse ``source -> target: label``."""
        route, label = text.split(": ", 1)
        source, target = route.split(" -> ")
        return cls(source, target, label)


class Note(NamedTuple):
    """A fault, or a remark on what a participant does."""

    who: str
    text: str


@dataclass
class Diagram:
    """A part of a replay: its notes, its arrows with their real messages, and its passed checks."""

    title: str
    participants: list[str]
    start_seconds: float
    steps: list[Note | tuple[Arrow, Message]] = field(default_factory=list)
    checks: list[str] = field(default_factory=list)

    def format_timeline(self) -> str:
        """Return the real messages, numbered as in the sequence diagram."""
        lines = [self.title, "=" * len(self.title)]
        numbers = itertools.count(1)
        for step in self.steps:
            if isinstance(step, Note):
                lines.append(f"{step.who:>22} {step.text}")
            else:
                lines.append(f"{next(numbers):2} {format_message(step[1], self.start_seconds)}")
        return "\n".join([*lines, *(f"Checked: {each}." for each in self.checks), ""])

    def format_mermaid(self) -> str:
        """Return the sequence diagram as a block of Markdown."""
        lines = ["autonumber", *(f"participant {name}" for name in self.participants)]
        for step in self.steps:
            if isinstance(step, Note):
                lines.append(f"Note over {step.who}: {_wrap(step.text)}")
            else:
                arrow, message = step
                symbol, remark = ("--x", " (lost)") if message.is_lost else ("->>", "")
                label = _wrap(arrow.label + remark)
                if arrow.source == arrow.target:
                    label += "<br>#160;"  # the number of a loop would cover the label's last line
                lines.append(f"{arrow.source}{symbol}{arrow.target}: {label}")
        body = textwrap.indent("\n".join(lines), "    ")
        return f"```mermaid\n{LAYOUT}\nsequenceDiagram\n{body}\n```"


def _wrap(label: str) -> str:
    return "<br>".join(textwrap.wrap(label, MAX_LABEL_COLUMNS, break_on_hyphens=False))


def format_message(message: Message, start_seconds: float) -> str:
    """Return a line of a timeline that begins at this virtual time."""
    elapsed_ms = 1000 * (message.seconds - start_seconds)
    text = textwrap.shorten(message.text, MAX_MESSAGE_COLUMNS, placeholder=" …")
    return f"{elapsed_ms:7.1f} ms {message.source:>8} {message.symbol} {message.target:8} {text}"


def update_page(text: str, name: str, diagrams: list[Diagram]) -> str:
    """Return the page with the Mermaid blocks of this scenario's section replaced.

    Raises ValueError if the section is missing, or has another number of blocks.
    """
    sections = text.split("\n## ")
    (section,) = (each for each in sections if f"./run replay {name}\n" in each)
    first, *rest = MERMAID_BLOCK.split(section)
    pairs = zip(diagrams, rest, strict=True)
    updated = first + "".join(diagram.format_mermaid() + prose for diagram, prose in pairs)
    return text.replace(section, updated)
