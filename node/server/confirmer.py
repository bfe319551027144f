"""The hub's interface to synchronous replication."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.engine.session import Session


class Confirmer:
    """Decides whether marked replies (:mod:`sentrio.node.engine.reply_marks`) may be sent.

    This base class confirms all replies. A server uses it unless replication installs a subclass.
    """

    def confirm(self, session: Session) -> None:
        """Remove the session's marks, and hold its replies if necessary (``Promises.hold``)."""
        session.marks.clear()
