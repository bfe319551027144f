"""The interactive view: a table of the nodes, the last failovers, and the events."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Awaitable, Callable, Sequence
from typing import ClassVar, Final, TypeVar

from rich.text import Text
from rich.traceback import Traceback
from textual.app import App, ComposeResult
from textual.binding import Binding, BindingType
from textual.events import Resize
from textual.widget import Widget
from textual.widgets import Footer, Static

from sentrio.cluster.operator.cli.display import escape_styled
from sentrio.cluster.operator.model.errors import (
    EXPECTED_ERRORS,
    ToolError,
)
from sentrio.cluster.operator.observer.actions import (
    Caller,
    Listing,
    PendingAction,
    plan_failover,
    read_clients,
    read_slow_log,
)
from sentrio.cluster.operator.observer.observer import DeploymentObserver
from sentrio.cluster.operator.observer.owner import ProcessOwner
from sentrio.cluster.operator.observer.survey import LogEvent, NodeStatus, Severity, Survey
from sentrio.cluster.operator.top.appearance import STYLESHEET
from sentrio.cluster.operator.top.driver import TolerantDriver
from sentrio.cluster.operator.top.guest import TrioGuest
from sentrio.cluster.operator.top.panels import Confirmation, ListingPage
from sentrio.cluster.operator.top.selection_list import SelectionList, differs
from sentrio.cluster.operator.top.table import (
    choose_columns,
    draw_failover,
    draw_header,
    draw_latency,
    draw_problem,
    draw_row,
    draw_title,
    format_address,
)
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.system.escaping import escape_text

W = TypeVar("W", bound=Widget)

FAILOVERS_SHOWN: Final = 3
MAIN_SCREEN_ACTIONS: Final = ("fail_over", "slow_log", "clients", "kill", "restart", "leave")
"""The actions that are available only on the main screen, the table of nodes."""
SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
MARGIN: Final = 1


class Top(App[int]):
    """The Textual app of `sentrio top`. It shows the servers' state until ``work`` returns.

    ``work`` is a trio function that runs alongside the display. It receives the app, and calls
    :meth:`observe`, or :meth:`show` and :meth:`show_event`. If it raises, the error is stored in
    ``failure``. ``on_leave`` is called when the operator quits; by default, it cancels ``work``.
    ``notices`` stay on the screen, unlike events.
    """

    TITLE = "sentrio top"
    ENABLE_COMMAND_PALETTE = False
    CSS = STYLESHEET
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("f", "fail_over", "fail over"),
        Binding("s", "slow_log", "slow log"),
        Binding("c", "clients", "clients"),
        Binding("k", "kill", "kill"),
        Binding("r", "restart", "restart"),
    ]

    def __init__(
        self,
        work: Callable[[Top], Awaitable[int]],
        owner: ProcessOwner | None = None,
        on_leave: Callable[[], None] | None = None,
        notices: Sequence[str] = (),
    ) -> None:
        super().__init__(driver_class=TolerantDriver, ansi_color=True)
        self.theme = "ansi-dark"
        # If ``owner`` runs the servers (`sentrio up`), quitting the view also stops the servers.
        self.bind("q", "leave", description="stop" if owner else "quit")
        self.animation_level = "none"
        self._on_leave = on_leave or self._cancel
        self.survey = Survey(())
        self.failure: BaseException | None = None
        self._work = work
        self._owner = owner
        self._notices = notices
        self._guest: TrioGuest | None = None
        self._observer: DeploymentObserver | None = None
        self._events: list[LogEvent] = []
        self._width = 80
        self._drawn: dict[str, Text] = {}

    def _fatal_error(self) -> None:
        # Textual's own report shows the local variables, and some of those have the secret.
        self.panic(Traceback())

    def compose(self) -> ComposeResult:
        yield Static(id="title")
        yield Static(id="latency")
        yield Static(id="header")
        yield SelectionList(id="nodes")
        yield Static(id="problem")
        yield Static(id="notes")
        yield Static(id="notices")
        yield Static(id="failovers")
        yield Static(id="events")
        yield Footer(show_command_palette=False, compact=True)

    def on_mount(self) -> None:
        loop = asyncio.get_running_loop()
        for number in SIGNALS:
            loop.add_signal_handler(number, self.action_leave)
        self._guest = TrioGuest(lambda: self._work(self))
        self.run_worker(self._follow(self._guest), exit_on_error=False)

    async def on_unmount(self) -> None:
        """Cancel ``work`` if it is still running when the app exits."""
        if self._guest is not None:
            self._guest.cancel()
            with contextlib.suppress(BaseException):
                await self._guest.wait()

    async def _follow(self, guest: TrioGuest) -> None:
        """Exit the app when the trio function that ``guest`` runs has ended."""
        try:
            self.exit(await guest.wait())
        except BaseException as error:
            self.failure = error
            self.exit(1)

    # The methods that the ``work`` function calls.

    async def observe(self, observer: DeploymentObserver) -> None:
        """Poll the servers through ``observer`` and show their state and events, until cancelled.

        The failover, slow log and clients actions also use ``observer`` to reach the nodes.
        """
        self._observer = observer
        await observer.run(self.show, self.show_event)

    def show(self, survey: Survey) -> None:
        """Show the state of all servers from one round of polling."""
        self.survey = survey
        self._draw()

    def show_event(self, event: LogEvent) -> None:
        """Add an event to the top of the event list."""
        self._events.insert(0, event)
        del self._events[self.size.height :]
        self._draw_events()

    # Drawing

    def _first(self, selector: str, kind: type[W]) -> W:
        """Return a widget of the main screen, even if another screen covers it."""
        return self.screen_stack[0].query_one(selector, kind)

    def on_resize(self, event: Resize) -> None:
        """Redraw for the width in the event, since `App.size` has not been updated yet."""
        self._width = event.size.width
        self._draw()
        self._draw_events()

    def _draw(self) -> None:
        width = self._width - 2 * MARGIN
        columns = choose_columns(self.survey, width)
        self._put("header", draw_header(columns))
        rows = {format_address(node): draw_row(columns, node) for node in self.survey.all()}
        self._first("#nodes", SelectionList).show(rows)
        is_known = bool(self.survey.nodes)
        self._put("title", draw_title(self.survey, width) if is_known else Text("Starting", "bold"))
        self._put("latency", Text("\n").join(draw_latency(self.survey)))
        self._put("problem", draw_problem(self.survey))
        self._put("notes", Text("\n".join(self.survey.notes), "dim"))
        self._put("notices", Text("\n".join(self._notices), "yellow"))
        lines = [draw_failover(failover) for failover in self.survey.failovers[:FAILOVERS_SHOWN]]
        self._put("failovers", Text("\n").join([Text("failovers", "dim"), *lines] if lines else []))

    def _draw_events(self) -> None:
        lines = []
        for event in self._events:
            line = Text(f"{event.at:%H:%M:%S}  ", "dim", end="")
            line.append(event.text, "not dim red" if event.level is Severity.BAD else "not dim")
            lines.append(line)
        self._put("events", Text("\n").join([Text("events", "dim"), *lines] if lines else []))

    def _put(self, name: str, text: Text) -> None:
        """Replace the text of a widget if it differs."""
        old = self._drawn.get(name)
        if old is None or differs(old, text):
            self._drawn[name] = text
            widget = self._first(f"#{name}", Static)
            widget.update(escape_styled(text))
            widget.set_class(bool(text), "-used")

    # Keyboard actions

    def find_chosen(self) -> NodeStatus | None:
        """Return the node or sentinel that is selected in the table."""
        chosen = self._first("#nodes", SelectionList).chosen
        return next((node for node in self.survey.all() if format_address(node) == chosen), None)

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        """Enable only the key bindings that apply to the current screen."""
        if action in MAIN_SCREEN_ACTIONS and len(self.screen_stack) > 1:
            return False
        if action in ("kill", "restart"):
            return self._owner is not None
        return True

    def action_leave(self) -> None:
        """Quit by calling the constructor's ``on_leave``. The app exits once its ``work`` ends."""
        self._on_leave()

    async def action_quit(self) -> None:
        """Handle Ctrl-Q like the `q` key."""
        self.action_leave()

    def action_help_quit(self) -> None:
        """Handle Ctrl-C like the `q` key."""
        self.action_leave()

    def _cancel(self) -> None:
        if self._guest is not None:
            self._guest.cancel()

    async def action_fail_over(self) -> None:
        """Ask for confirmation, and then fail over the selected node's shard."""
        chosen = self.find_chosen()
        if chosen is not None and self._observer is not None:
            try:
                self._confirm(plan_failover(self._observer, chosen))
            except EXPECTED_ERRORS as error:
                self.notify(escape_text(str(error)), severity="warning", markup=False)

    def _confirm(self, plan: PendingAction) -> None:
        def execute(answer: bool | None) -> None:
            if answer:
                self.run_worker(self._call(plan.execute))

        self.push_screen(Confirmation(plan.question, plan.warning), execute)

    async def _call(self, work: Callable[[], Awaitable[object]]) -> None:
        """Run a trio function, and show its error as a notification."""
        assert self._guest is not None
        try:
            await self._guest.call(work)
        except (ToolError, Unreachable, ErrorReply) as error:
            self.notify(escape_text(str(error)), severity="error", markup=False)

    def action_slow_log(self) -> None:
        """Show the slow log of the chosen node."""
        self._open(read_slow_log)

    def action_clients(self) -> None:
        """Show the clients of the chosen node."""
        self._open(read_clients)

    def _open(self, read: Callable[[Caller, Address], Awaitable[Listing]]) -> None:
        chosen, observer, guest = self.find_chosen(), self._observer, self._guest
        if chosen is not None and observer is not None and guest is not None:
            address = chosen.address
            self.push_screen(ListingPage(lambda: guest.call(read, observer.call, address)))

    def action_kill(self) -> None:
        """Ask for confirmation, and then kill the selected process."""
        chosen, owner = self.find_chosen(), self._owner
        if chosen is not None and owner is not None:
            address = chosen.address
            self._confirm(PendingAction(f"Kill {address}?", lambda: owner.kill(address)))

    def action_restart(self) -> None:
        """Start the chosen process again."""
        chosen, owner = self.find_chosen(), self._owner
        if chosen is not None and owner is not None:
            address = chosen.address
            self.run_worker(self._call(lambda: owner.start(address)))


def run_app(app: Top) -> int:
    """Run the app, and return the result of its ``work`` function, or re-raise its error."""
    code = app.run()
    if app.failure is not None:
        raise app.failure
    return code or 0
