"""The base class of components, the parts that a server is composed of.

A component implements one feature (pub/sub, persistence, replication, cluster mode …). It provides
the engine with commands, sections of INFO, periodic work and, if necessary, a task. The engine
depends on no particular component.

Configuration directives are declared elsewhere (:func:`sentrio.node.config.make_config`), because
the configuration is read before the components are created.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar, Final, TypeVar

if TYPE_CHECKING:
    from sentrio.node.engine.command import Group
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.information import Section
    from sentrio.node.engine.session import Session


C = TypeVar("C", bound="Component")

# The longest sleep of an idle server. `Component.idle_time` returns it if the periodic work has a
# resolution of seconds.
MAX_IDLE_SECONDS: Final = 1.0
# What `Component.idle_time` returns if only a request can make the periodic work urgent. A server
# that gets nothing but heartbeats ticks such a component only this often.
SLOW_TICK_SECONDS: Final = 5 * MAX_IDLE_SECONDS


class Component:
    """The base class of a server's features. Every hook is optional.

    A component's life cycle:

    1. The code that assembles the server constructs it, passing in the components that it depends
       on. The constructor registers callbacks, such as ``config.on_change`` listeners.
    2. The engine installs the commands of :meth:`groups`, bound to the component.
    3. :meth:`installed` is called once all components have been installed.
    4. While the server runs, :meth:`run` is a task and :meth:`tick` is called periodically.

    Hooks are called in the order of installation, on the thread that executes commands. All but
    :meth:`run` are synchronous and block every client while they run.

    Example::

        GROUP = Group("server")

        class Visits(Component):
            def __init__(self, server: Server) -> None:
                super().__init__(server.engine)
                self._count = 0

            def groups(self) -> Sequence[Group]:
                return (GROUP,)

            def sections(self) -> Sequence[Section]:
                return (Section("Stats", lambda: [("visits", self._count)]),)

            @GROUP.command("visit", 1, "fast", since="1.0.0", summary="Counts a visit.")
            def visit(self, ctx: Session, argv: list[bytes]) -> Reply:
                self._count += 1
                return self._count
    """

    follows_load: ClassVar[bool] = False
    """Whether ordinary requests cause periodic work, so that a busy server ticks it regardless.

    That happens about three times a second, and ``hz`` times under heavy load.
    """

    def __init__(self, engine: Engine) -> None:
        self.engine = engine

    def groups(self) -> Sequence[Group]:
        """Return the groups of commands whose handlers are methods of this component."""
        return ()

    def installed(self) -> None:
        """Called when all components and their commands have been installed."""

    def sections(self) -> Sequence[Section]:
        """Return the component's sections of INFO."""
        return ()

    def tick(self, now_ns: int) -> None:
        """Do periodic work, as in Redis's ``serverCron``. ``now_ns`` is the monotonic time.

        Called ``hz`` times a second, or less often if :meth:`idle_time` allows. It should return
        within a millisecond. An exception is logged and does not end the server. While a script is
        suspended (:mod:`.suspension`), the call is deferred and :meth:`keep_alive` runs instead.
        """

    def keep_alive(self, now_ns: int) -> None:
        """Do the part of :meth:`tick` that cannot wait for a suspended script, such as pings.

        It must neither read nor change the data.
        """

    def idle_time(self) -> float:
        """Return for how many seconds :meth:`tick` may be skipped if no request arrives.

        0 means that it must be called ``hz`` times a second. A result below a second must count
        down to 0. The server asks before each tick, and ticks the components without due work only
        once a second. If none has any, the server sleeps until one does, and asks again after each
        batch of requests other than heartbeats. So this must be cheap.
        """
        return 0.0

    def reset_statistics(self) -> None:
        """Reset the component's counters (CONFIG RESETSTAT)."""

    def session_closed(self, session: Session) -> None:
        """Called when a client has disconnected."""

    def session_reset(self, session: Session) -> None:
        """Restore the client's state to that of a new connection (RESET)."""

    async def run(self) -> None:
        """Run the component's background task, if it has one. It is cancelled at shutdown.

        An exception ends the server. Whenever the task resumes from an ``await``, a long script may
        be suspended mid-run (:mod:`.suspension`). So the task must await ``wait_for_script`` before
        it accesses the data.
        """


def has_periodic_work(component: Component) -> bool:
    """Return whether the component implements :meth:`Component.tick`."""
    return type(component).tick is not Component.tick


def find_component(components: Sequence[Component], kind: type[C]) -> C:
    """Return the first component of class ``kind``. Raises LookupError.

    Use this only from outside a fully assembled server. A component gets the components that it
    depends on as constructor arguments.
    """
    for component in components:
        if isinstance(component, kind):
            return component
    raise LookupError(kind.__name__)
