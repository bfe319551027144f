"""The event loop's interface to whatever holds replies until their data are committed."""

# Compiled by mypyc.
from __future__ import annotations

from sentrio.node.engine.session import Session


class Confirmer:
    """Decides whether replies that depend on the data may be sent, or must wait.

    The engine marks such replies (:mod:`sentrio.node.engine.reply_marks`).

    This is a base class, because calls through a Protocol are slow in compiled code.
    """

    def confirm(self, session: Session) -> None:
        """Clear the session's reply marks, and hold the replies if needed (``Promises.hold``)."""
        raise NotImplementedError
