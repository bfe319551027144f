"""How a module learns about changes of keys."""

from __future__ import annotations

from collections.abc import Callable

from sentrio.node.keyspace.database import EVENT_KEY_MISS, EVENT_MODULE, Database
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.keyspace.observer import KeyspaceEvent, KeyspaceObserver


class Observer:
    """The base class for a module's observers of key changes.

    Override the methods that you need, and pass an instance to :meth:`Server.observe`. The methods
    are called on masters and replicas, in the middle of the command that makes the change. They
    should therefore only record the change, and leave reading the key to a later command or timer.

    Example::

        class ChangedKeys(Observer):
            def __init__(self, server: Server) -> None:
                self.keys: set[bytes] = set()

            def key_changed(self, db: int, key: bytes) -> None:
                self.keys.add(key)

        server.observe(server.state(ChangedKeys))
    """

    def key_changed(self, db: int, key: bytes) -> None:
        """Called when a key's value or TTL was set, changed or removed, for whatever reason."""

    def key_event(self, db: int, key: bytes, event: bytes) -> None:
        """Called for a keyspace event, such as ``hset`` or ``expired``, published or not."""

    def database_replaced(self, db: int) -> None:
        """Called when any key may have changed: after a flush, SWAPDB, or loading."""


class ObserverAdapter(KeyspaceObserver):
    """Forwards keyspace changes to a module's observer.

    The observer's exceptions are passed to ``report``, since they must not abort the command.
    """

    def __init__(
        self, observer: Observer, keyspace: Keyspace, report: Callable[[BaseException], None]
    ) -> None:
        cls = type(observer)
        changes = (EVENT_KEY_MISS - 1) | EVENT_MODULE
        super().__init__(
            observes_keys=cls.key_changed is not Observer.key_changed,
            event_classes=0 if cls.key_event is Observer.key_event else changes,
        )
        self._observer = observer
        self._keyspace = keyspace
        self._report = report

    def _notify(self, method: Callable[..., None], *arguments: object) -> None:
        try:
            method(*arguments)
        except BaseException as error:
            self._report(error)

    def key_changed(self, db: Database, key: bytes) -> None:
        """Call :meth:`Observer.key_changed` with the database's number."""
        self._notify(self._observer.key_changed, db.index, key)

    def event_emitted(self, event: KeyspaceEvent) -> None:
        """Call :meth:`Observer.key_event` with the database's number."""
        self._notify(self._observer.key_event, event.db.index, event.key, event.name)

    def flushed(self, databases: list[Database]) -> None:
        """Call :meth:`Observer.database_replaced` for each flushed database."""
        for db in databases:
            self._notify(self._observer.database_replaced, db.index)

    def swapped(self, first: Database, second: Database) -> None:
        """Report both databases of SWAPDB as replaced."""
        self.flushed([first, second])

    def loaded(self) -> None:
        """Report all databases as replaced, after the server has loaded its data."""
        self.flushed(self._keyspace.databases)
