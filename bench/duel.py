"""A figure of both servers side by side."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Duel:
    """A figure of both servers, with an optional limit.

    ``limit`` applies to ours / theirs; with ``absolute`` to ours alone, and with ``added`` to ours
    - theirs. It is the highest allowed value, or with ``least`` the lowest.
    """

    name: str
    unit: str
    ours: float
    theirs: float
    limit: float | None = None
    absolute: bool = False
    least: bool = False
    added: bool = False

    @property
    def ratio(self) -> float:
        """Ours divided by theirs."""
        return self.ours / self.theirs if self.theirs else float("inf")

    @property
    def reached(self) -> bool | None:
        """True if the figure is within the limit, None if there is no limit."""
        if self.limit is None:
            return None
        found = self.ratio
        if self.absolute:
            found = self.ours
        elif self.added:
            found = self.ours - self.theirs
        return found >= self.limit if self.least else found <= self.limit

    @property
    def condition(self) -> str:
        """The limit as text, or an empty string."""
        if self.limit is None:
            return ""
        sign = "≥" if self.least else "≤"
        if self.absolute:
            return f"{sign} {self.limit:,.0f} {self.unit}"
        if self.added:
            return f"{sign} Redis + {self.limit:g} {self.unit}"
        digits = 2 if self.least or round(self.limit, 1) != self.limit else 1
        return f"{sign} {self.limit:.{digits}f}"

    def as_dict(self) -> dict[str, Any]:
        """Return the figure for JSON."""
        return {**asdict(self), "ratio": self.ratio, "reached": self.reached}
