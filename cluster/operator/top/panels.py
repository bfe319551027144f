"""The secondary screens of `sentrio top`: a confirmation dialog, and a table about one node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import ClassVar

from rich.table import Table
from rich.text import Text
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import VerticalScroll
from textual.screen import ModalScreen, Screen
from textual.widgets import Footer, Static

from sentrio.cluster.operator.cli.display import escape_styled
from sentrio.cluster.operator.model.errors import (
    ToolError,
)
from sentrio.cluster.operator.observer.actions import Listing
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.system.escaping import escape_text


class Confirmation(ModalScreen[bool]):
    """A question that is answered with `y` or `n`."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("y", "dismiss(True)", "yes"),
        Binding("n,escape,q", "dismiss(False)", "no"),
    ]

    def __init__(self, question: str, warning: str = "") -> None:
        super().__init__()
        self._question = question
        self._warning = warning

    def compose(self) -> ComposeResult:
        text = Text(self._question, "bold")
        if self._warning:
            text.append(f"\n{self._warning}", "not bold yellow")
        text.append("\n\ny", "bold")
        text.append(" yes   ", "not bold")
        text.append("n", "bold")
        text.append(" no", "not bold")
        yield Static(escape_styled(text))


class ListingPage(Screen[None]):
    """A table about one node. It is fetched when the page opens, and refreshed with `u`."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("u", "update", "update"),
        Binding("escape,q", "dismiss", "back", key_display="q"),
    ]

    def __init__(self, read: Callable[[], Awaitable[Listing]]) -> None:
        super().__init__()
        self._read = read

    def compose(self) -> ComposeResult:
        yield Static(id="title")
        with VerticalScroll():
            yield Static(id="listing")
        yield Footer(show_command_palette=False, compact=True)

    def on_mount(self) -> None:
        self.run_worker(self.action_update())

    async def action_update(self) -> None:
        """Fetch the table from the node, and show it."""
        listing = self.query_one("#listing", Static)
        try:
            found = await self._read()
        except (ToolError, Unreachable, ErrorReply) as error:
            listing.update(Text(escape_text(str(error)), "red"))
        else:
            self.query_one("#title", Static).update(Text(escape_text(found.title), "bold"))
            listing.update(draw_listing(found) if found.rows else found.remark)


def draw_listing(listing: Listing) -> Table:
    """Return the table. On a narrow terminal, the last column is cut."""
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="dim")
    for name in listing.columns:
        is_last = name == listing.columns[-1]
        table.add_column(
            name.removesuffix("#"),
            justify="right" if name.endswith("#") else "left",
            no_wrap=True,
            ratio=1 if is_last else None,
            overflow="ellipsis",
        )
    for row in listing.rows:
        table.add_row(*(Text(escape_text(cell)) for cell in row))
    return table
