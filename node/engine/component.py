"""The base class of components, the parts that a server is composed of.

A component implements one feature (pub/sub, persistence, replication, cluster mode …). It provides
the engine with commands, sections of INFO, periodic work and, if necessary, a task. The engine
depends on no particular component.

Configuration directives are declared elsewhere (:func:`sentrio.node.config.make_config`), because
the configuration is read before the components are created.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, TypeVar

if TYPE_CHECKING:
    from sentrio.node.engine.command import Group
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.information import Section
    from sentrio.node.engine.session import Session


C = TypeVar("C", bound="Component")

# The longest idle time in seconds. It suits components whose periodic work has a resolution of
# seconds, or depends only on what requests change.
MAX_IDLE_SECONDS: Final = 1.0


class Component:
    """Base of all components. Every hook is optional."""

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
        """Do periodic work. Called ``hz`` times a second; must take less than a millisecond.

        It is deferred while a script is suspended (:mod:`.suspension`).
        """

    def keep_alive(self, now_ns: int) -> None:
        """Do the part of :meth:`tick` that cannot wait for a suspended script, such as pings.

        It must neither read nor change the data.
        """

    def idle_time(self) -> float:
        """Return for how many seconds :meth:`tick` may be skipped if no request arrives.

        0 means that it must be called ``hz`` times a second. An idle server spends most of its
        processor time on being woken. So while there are few requests, it asks all components after
        each tick and each request.
        """
        return 0.0

    def reset_statistics(self) -> None:
        """Reset the component's counters (CONFIG RESETSTAT)."""

    def session_closed(self, session: Session) -> None:
        """Called when a client has disconnected."""

    def session_reset(self, session: Session) -> None:
        """Restore the client's state to that of a new connection (RESET)."""

    async def run(self) -> None:
        """Run the component's task, if it has one. It is cancelled at shutdown."""


def has_periodic_work(component: Component) -> bool:
    """Return whether the component implements :meth:`Component.tick`."""
    return type(component).tick is not Component.tick


def find_component(components: Sequence[Component], kind: type[C]) -> C:
    """Return the first component of class ``kind``. Raises LookupError.

    This is for code that is given a finished server. Components get each other as arguments.
    """
    for component in components:
        if isinstance(component, kind):
            return component
    raise LookupError(kind.__name__)
