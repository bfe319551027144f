"""The extension point for components that add their own work to a shard's transactions."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.transactions.protocol.state import TransactionPart
from sentrio.node.keyspace.database import Database


class PartObserver:
    """Follows each part from its first step to its end. Add it to ``Workspace.observers``.

    ``request`` is the position of a step's request in its batch. The observer sees the
    transaction's time. Until the steps have ended, it may add changes or raise StepRefused.
    """

    def before_step(
        self, part: TransactionPart, request: int, kind: bytes, words: list[bytes]
    ) -> None:
        """Note the next step."""
        raise NotImplementedError

    def after_step(
        self, part: TransactionPart, db: Database, words: list[bytes], replies: list[bytes]
    ) -> None:
        """Note that a step has run. Its reply, if any, ends ``replies`` and may be replaced."""
        raise NotImplementedError

    def end_steps(self, part: TransactionPart) -> None:
        """Note that a part is about to be prepared, or to be committed without that."""
        raise NotImplementedError

    def inherit(self, part: TransactionPart) -> None:
        """Note a part that was prepared before this node became the master."""
        raise NotImplementedError

    def delays_commit(self, part: TransactionPart) -> bool:
        """Return whether an inherited part should stay prepared for a moment longer."""
        raise NotImplementedError

    def pass_boundary(self, part: TransactionPart, at: int) -> None:
        """Note that the commit has applied the changes up to the BOUNDARY at index ``at``."""
        raise NotImplementedError

    def commit(self, part: TransactionPart) -> None:
        """Note a commit. Whatever this method logs is logged atomically with the changes."""
        raise NotImplementedError

    def discard(self, part: TransactionPart) -> None:
        """Note that a part has been aborted, or that its outcome is up to another master."""
        raise NotImplementedError
