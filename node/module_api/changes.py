"""Records what a module's command does to a value, for replicas, watchers and memory accounting.

A module changes Python objects in place, so the server cannot see what has changed. There are two
ways to replicate that:

- **By request**, if the command is declared deterministic and ends normally. This takes O(1).
- **By value**, otherwise. The value is saved and logged as a RESTORE. The key then gets the result
  of loading it again, so this server has exactly what its replicas have, whatever the module did.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from typing import Any

from mypy_extensions import mypyc_attr

from sentrio.node.engine.session import Session
from sentrio.node.keyspace.database import EVENT_MODULE
from sentrio.node.module_api.value_type import TypeMethods
from sentrio.node.rdb.module import SavedField
from sentrio.node.structures.module_value import ModuleJournal, ModuleValue


def keep_content(value: ModuleValue, methods: TypeMethods, saved: list[SavedField] | None) -> None:
    """Copy a value's content into its rollback journal, before the module changes it in place.

    Nothing is copied if the value has no journal, or if its type reverts its own edits. If the
    module may have changed the content already, pass the serialized old content as ``saved``.
    """
    journal = value.journal
    if isinstance(journal, ModuleJournal) and not journal.is_copy and not methods.reverts_edits:
        journal.keep_copy(methods.copy_content(value) if saved is None else methods.load(saved))


@mypyc_attr(acyclic=True, free_list_len=1)
class OpenValue:
    """A value that the running command may change in place.

    event       the keyspace event to emit for a change
    saved       the serialized content as the replicas have it; None if the replicas lack the key,
                or if it is not known what they have
    is_edited   the command has announced a change, through :meth:`Context.edit` or ``set``
    is_set      the command has stored the value, which is a change even if the content is equal
    """

    def __init__(self, key: bytes, value: ModuleValue, methods: TypeMethods, event: bytes) -> None:
        self.key = key
        self.value = value
        self.methods = methods
        self.event = event
        self.saved: list[SavedField] | None = None
        self.is_edited = False
        self.is_set = False
        # After a change has been logged, this holds one item: the content reloaded from `saved`.
        self._loaded: list[Any] = []

    def report(self, session: Session) -> None:
        """Report a change to the keyspace, even if the module's `measure` raises an exception."""
        try:
            self.methods.measure(self.value)
        finally:
            session.db.changed(self.key, self.value, EVENT_MODULE, self.event)

    def replicate(self, session: Session) -> None:
        """Log the value as a RESTORE and report the change, if the value has changed.

        If the module cannot save, load or measure the value, restore the content that the replicas
        have, and re-raise the exception.
        """
        methods, value = self.methods, self.value
        try:
            data = methods.save(value)
            if data == self.saved and not self.is_set:
                return
            # Prepare the key for a rollback here too, because the module may have changed the value
            # without announcing it through `Context.edit`.
            session.db.keep(self.key)
            keep_content(value, methods, self.saved)
            self._loaded = [methods.wrap(methods.load(data), value.limits).content]
            if session.engine.command_log.readers:
                deadline = session.db.deadline(self.key)
                session.propagate(methods.make_restore(self.key, value, deadline))
        except Exception:
            self._revert(session)
            raise
        self.saved = data
        self.is_set = False
        self.report(session)

    def _revert(self, session: Session) -> None:
        self._loaded = []
        self.is_set = False
        if self.saved is not None:
            try:
                self.value.content = self.methods.load(self.saved)
            except Exception:
                if session.engine.command_log.readers:
                    session.engine.fail_stop.stop(
                        "a module's change can be neither logged nor undone"
                    )
                raise
        elif session.db.delete(self.key):
            # Delete the new key, because a value that cannot be saved would fail every snapshot.
            session.propagate([b"DEL", self.key])
            session.db.changed(self.key, None, EVENT_MODULE, b"del")

    def close(self) -> None:
        """Replace the content by the reloaded copy from :meth:`replicate`, if there is one.

        The module has no reference to that copy, so it cannot change the value after the command.
        """
        if self._loaded:
            self.value.content = self._loaded.pop()

    def detach(self) -> None:
        """Replace the content by a copy from ``saved``, to which the module has no reference.

        The module's later changes then cannot reach the value, for example after a RENAME.
        """
        if self.saved is not None:
            self.value.content = self.methods.load(self.saved)
