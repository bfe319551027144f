"""What benchmarks find: measurements with their targets, in tables, and their JSON form."""

from __future__ import annotations

import json
import math
import shlex
import statistics
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final, Literal

from tests.support.checkout.installation import ROOT

PUBLISHED_RUN: Final = ROOT / "docs" / "performance.json"


@dataclass(frozen=True, slots=True)
class Target:
    """A bound on our figure: on its value, its ratio to the other figure, or their difference."""

    quantity: Literal["value", "ratio", "difference"]
    side: Literal["min", "max"]
    bound: float

    def describe(self, unit: str) -> str:
        """Return the target as text, for figures in ``unit``."""
        sign = "≥" if self.side == "min" else "≤"
        if self.quantity == "ratio":
            return f"{sign} {self.bound:g}×"
        plus = "+" if self.quantity == "difference" else ""
        return f"{sign} {plus}{format_quantity(self.bound, unit)}"


def max_value(bound: float) -> Target:
    """Return the target `ours <= bound`."""
    return Target("value", "max", bound)


def min_value(bound: float) -> Target:
    """Return the target `ours >= bound`."""
    return Target("value", "min", bound)


def max_ratio(bound: float) -> Target:
    """Return the target `ours / theirs <= bound`."""
    return Target("ratio", "max", bound)


def min_ratio(bound: float) -> Target:
    """Return the target `ours / theirs >= bound`."""
    return Target("ratio", "min", bound)


def max_difference(bound: float) -> Target:
    """Return the target `ours - theirs <= bound`."""
    return Target("difference", "max", bound)


@dataclass(frozen=True, slots=True)
class Measurement:
    """Our figure, the one that it is compared with, and a target. `inf` is a time without end."""

    name: str
    unit: str
    ours: float
    theirs: float | None = None
    target: Target | None = None

    @property
    def ratio(self) -> float:
        """Ours divided by theirs; NaN if theirs is missing or zero."""
        return self.ours / self.theirs if self.theirs else math.nan

    @property
    def is_missed(self) -> bool:
        """Whether there is a target that the figure does not meet."""
        if self.target is None:
            return False
        difference = math.nan if self.theirs is None else self.ours - self.theirs
        quantities = {"value": self.ours, "ratio": self.ratio, "difference": difference}
        found, bound = quantities[self.target.quantity], self.target.bound
        return not (found >= bound if self.target.side == "min" else found <= bound)

    def format_cells(self) -> list[str]:
        """Return the texts for the columns of :attr:`Table.headings`."""
        return [
            self.name,
            format_quantity(self.ours, self.unit),
            "" if self.theirs is None else format_quantity(self.theirs, self.unit),
            format_ratio(self.ratio) if 0 < self.ratio < math.inf else "",
            self.target.describe(self.unit) if self.target else "",
            "missed" if self.is_missed else "met" if self.target else "",
        ]


def average_rows(rows: Sequence[Measurement]) -> Measurement:
    """Return the geometric mean of measurements that have the same unit."""
    ours = statistics.geometric_mean(row.ours for row in rows)
    theirs = statistics.geometric_mean(row.theirs or math.nan for row in rows)
    return Measurement("geometric mean", rows[0].unit, ours, theirs)


@dataclass(frozen=True, slots=True)
class Table:
    """Measurements with distinct names. ``ours`` and ``theirs`` say what their figures are of."""

    title: str
    rows: Sequence[Measurement]
    ours: str = "Sentrio"
    theirs: str = "Redis"

    def __getitem__(self, name: str) -> Measurement:
        return {row.name: row for row in self.rows}[name]

    @property
    def headings(self) -> list[str]:
        """The headings of the columns."""
        return ["", self.ours, self.theirs, "Ratio", "Target", ""]


@dataclass(slots=True)
class Result:
    """One benchmark's options and tables, and the ``commit`` that it has measured on a ``date``.

    If it has failed, ``error`` says why.
    """

    name: str
    description: str
    options: dict[str, Any]
    tables: list[Table] = field(default_factory=list)
    seconds: int = 0
    error: str | None = None
    commit: str = ""
    date: str = ""

    def __getitem__(self, title: str) -> Table:
        return {table.title: table for table in self.tables}[title]

    @property
    def command(self) -> str:
        """The command line that repeats the benchmark."""
        words = ["./run", "bench", self.name]
        for name, value in self.options.items():
            for each in value if isinstance(value, list) else [value]:
                words += [f"--{name.replace('_', '-')}", str(each)]
        return shlex.join(words)

    def count_targets(self) -> tuple[int, int]:
        """Return how many targets were met, and how many were missed."""
        missed = [row.is_missed for table in self.tables for row in table.rows if row.target]
        return missed.count(False), missed.count(True)


@dataclass(slots=True)
class Run:
    """The results of one machine, with one version of each peer."""

    machine: dict[str, str]
    versions: dict[str, str]
    results: dict[str, Result] = field(default_factory=dict)

    def __iter__(self) -> Iterator[Result]:
        return iter(self.results.values())

    def save(self, path: Path) -> None:
        """Write the run as JSON."""
        text = json.dumps(_replace_infinity(asdict(self)), indent=1, ensure_ascii=False)
        path.write_text(text + "\n", encoding="utf-8")

    @classmethod
    def load(cls, path: Path) -> Run:
        """Read what :meth:`save` has written. Raises OSError."""
        fields = json.loads(path.read_text(encoding="utf-8"))
        results = {
            name: Result(**each | {"tables": list(map(_parse_table, each["tables"]))})
            for name, each in fields["results"].items()
        }
        return cls(**fields | {"results": results})


def _replace_infinity(value: object) -> object:
    """Return a copy with a string for each infinite number, which JSON cannot express."""
    if isinstance(value, dict):
        return {key: _replace_infinity(each) for key, each in value.items()}
    if isinstance(value, list):
        return list(map(_replace_infinity, value))
    return "Infinity" if value == math.inf else value


def _parse_table(fields: dict[str, Any]) -> Table:
    rows = [
        Measurement(
            row["name"],
            row["unit"],
            float(row["ours"]),
            None if row["theirs"] is None else float(row["theirs"]),
            row["target"] and Target(**row["target"]),
        )
        for row in fields["rows"]
    ]
    return Table(fields["title"], rows, fields["ours"], fields["theirs"])


def format_quantity(value: float, unit: str) -> str:
    """Return a figure with its unit, to about three significant digits.

    >>> format_quantity(6236.4, "ms"), format_quantity(2.345678, "µs"), format_quantity(0, "")
    ('6,236 ms', '2.35 µs', '0')
    """
    if value == math.inf:
        return "never"
    number = f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
    return f"{number}{unit}" if unit in ("", "%", "×", "/s") else f"{number} {unit}"


def format_ratio(ratio: float) -> str:
    """Return a ratio as text.

    >>> format_ratio(1.2), format_ratio(0.00261)
    ('1.20×', '0.0026×')
    """
    return f"{ratio:.2f}×" if ratio >= 0.1 else f"{ratio:.2g}×"
