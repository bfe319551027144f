"""The event loop's interface to synchronous replication."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.engine.session import Session


class Confirmer:
    """Decides whether replies that depend on the data may be sent, or must wait for replicas.

    The engine marks such replies (:mod:`sentrio.node.engine.reply_marks`).

    This base class confirms all replies. A server uses it unless replication installs a subclass.
    """

    def confirm(self, session: Session) -> None:
        """Clear the session's reply marks. A subclass may hold the replies (``Promises.hold``)."""
        session.marks.clear()
