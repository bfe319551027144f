"""How other parts of a server learn about changes of the data."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import TYPE_CHECKING

from mypy_extensions import mypyc_attr

if TYPE_CHECKING:
    from sentrio.node.keyspace.database import Database


class KeyspaceEvent:
    """An event of one class (EVENT_...). ``subkeys`` is empty unless an observer asks for them."""

    __slots__ = ("db", "key", "event_class", "name", "subkeys")

    def __init__(
        self, db: Database, key: bytes, event_class: int, name: bytes, subkeys: list[bytes]
    ) -> None:
        self.db = db
        self.key = key
        self.event_class = event_class
        self.name = name
        self.subkeys = subkeys


@mypyc_attr(allow_interpreted_subclasses=True)
class KeyspaceObserver:
    """Receives changes once registered with `Keyspace.observe`. Override the methods you need.

    Each method is called after the change, within the command that made it, and must not change the
    data. The two most frequent callbacks are made only if these attributes ask for them:

    observes_keys   call :meth:`key_changed` and its two variants
    event_classes   call :meth:`event_emitted` for these classes (the bits EVENT_...)

    Example::

        class ChangeCounter(KeyspaceObserver):
            count = 0

            def key_changed(self, db: Database, key: bytes) -> None:
                self.count += 1

        keyspace.observe(ChangeCounter(observes_keys=True))
    """

    __slots__ = ("observes_keys", "event_classes")

    def __init__(self, observes_keys: bool = False, event_classes: int = 0) -> None:
        self.observes_keys = observes_keys
        self.event_classes = event_classes

    def key_changed(self, db: Database, key: bytes) -> None:
        """Called when a key was created, changed or deleted, except by a flush, swap or load.

        Under an undo log, this is called at once, and again if the change is rolled back.
        """

    def key_changed_automatically(self, db: Database, key: bytes) -> None:
        """Called for an expiry or an eviction, which is not the running command's own change."""
        self.key_changed(db, key)

    def key_changed_quietly(self, db: Database, key: bytes) -> None:
        """Called for a change that WATCH and client-side caches ignore, as in a consumer group."""

    def event_emitted(self, event: KeyspaceEvent) -> None:
        """Called for a keyspace event, such as ``hset`` or ``expired``."""

    def deleted_automatically(self, db: Database, request: list[bytes]) -> None:
        """Called when keys or elements expired, were evicted, or were deleted with a moved slot.

        ``request`` is the command to propagate, such as ``DEL key``.
        """

    def flushed(self, databases: list[Database]) -> None:
        """Called when these databases were emptied, by a flush or in order to load other data."""

    def erased(self) -> None:
        """Called after :meth:`flushed` if all data were deleted for good, as by FLUSHALL."""

    def swapped(self, first: Database, second: Database) -> None:
        """Called when two databases have exchanged their data.

        Also called after the rollback of a flush. Then both arguments are the restored database.
        """

    def loaded(self) -> None:
        """Called when loading from a file or a master has ended, even if it failed midway."""
