"""A list widget with one selected line.

It redraws only the lines that have changed. Textual's DataTable redraws all of them, which would
dominate the CPU time of an idle view.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

from rich.text import Text
from textual.binding import Binding, BindingType
from textual.events import Click, Resize
from textual.geometry import Size
from textual.scroll_view import ScrollView
from textual.strip import Strip


class SelectionList(ScrollView, can_focus=True):
    """A list of lines, each identified by a key. ``chosen`` is the selected line's key.

    The selected key is highlighted, and the selection follows it when lines are reordered.
    """

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("up", "move(-1)", show=False),
        Binding("down", "move(1)", show=False),
        Binding("pageup", "move(-10)", show=False),
        Binding("pagedown", "move(10)", show=False),
        Binding("home", "move(-1000000)", show=False),
        Binding("end", "move(1000000)", show=False),
    ]

    def __init__(self, id: str) -> None:
        super().__init__(id=id)
        self.chosen = ""
        self._lines: dict[str, Text] = {}
        self._strips: list[Strip] = []

    def show(self, lines: Mapping[str, Text]) -> None:
        """Replace all lines. The text of each line must contain its key."""
        old = self._lines
        self._lines = dict(lines)
        if self.chosen not in self._lines:
            self.chosen = next(iter(self._lines), "")
        if list(old) == list(self._lines):
            for place, (key, line) in enumerate(lines.items()):
                if differs(old[key], line):
                    self._draw(place)
        else:
            self._strips = [self._paint(key) for key in self._lines]
            width = max((line.cell_len for line in lines.values()), default=0)
            self.virtual_size = Size(width, len(lines))
            self.styles.height = len(lines)
            self._follow()
            self.refresh()

    def _draw(self, place: int) -> None:
        self._strips[place] = self._paint(list(self._lines)[place])
        self.refresh_line(place)

    def _paint(self, key: str) -> Strip:
        line = self._lines[key]
        if key == self.chosen:
            line = line.copy()
            start = line.plain.index(key)
            line.stylize("reverse", start, start + len(key))
        return Strip(line.render(self.app.console), line.cell_len)

    def render_line(self, y: int) -> Strip:
        place = y + self.scroll_offset.y
        if place >= len(self._strips):
            return Strip.blank(self.size.width, self.rich_style)
        return self._strips[place].apply_style(self.rich_style).adjust_cell_length(self.size.width)

    def action_move(self, distance: int) -> None:
        """Move the selection by ``distance`` lines; upwards if it is negative."""
        if self._lines:
            self._choose(list(self._lines).index(self.chosen) + distance)

    def on_click(self, event: Click) -> None:
        """Choose the line under the pointer."""
        self._choose(event.y + self.scroll_offset.y)

    def _choose(self, place: int) -> None:
        keys = list(self._lines)
        before = keys.index(self.chosen)
        place = max(0, min(len(keys) - 1, place))
        self.chosen = keys[place]
        self._draw(before)
        self._draw(place)
        self._follow()

    def on_resize(self, _: Resize) -> None:
        self._follow()

    def _follow(self) -> None:
        """Scroll until the chosen line is visible."""
        place = list(self._lines).index(self.chosen) if self._lines else 0
        top, height = self.scroll_offset.y, self.size.height
        if place < top or height == 0:
            self.scroll_to(y=place, animate=False)
        elif place >= top + height:
            self.scroll_to(y=place - height + 1, animate=False)


def differs(old: Text, new: Text) -> bool:
    """Return whether two texts or their colours differ. Rich compares only the texts."""
    return old.plain != new.plain or old.spans != new.spans or old.style != new.style
