"""The extension point for components that add their own work to a shard's transactions."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from sentrio.cluster.transactions.protocol.state import TransactionPart


class PartObserver:
    """Follows each part from its first step to its end. Add it to ``Workspace.observers``.

    ``request`` is the position of a step's request in its batch. Until the steps have ended, the
    observer sees the transaction's time, and may add changes or raise StepRefused.
    """

    def before_step(
        self, part: TransactionPart, request: int, kind: bytes, words: list[bytes], is_derived: bool
    ) -> None:
        """Note the next step. ``is_derived`` means that it is the router's, and not a client's."""
        raise NotImplementedError

    def after_step(self, part: TransactionPart, request: int) -> None:
        """Note that a step has run."""
        raise NotImplementedError

    def end_steps(self, part: TransactionPart) -> None:
        """Note that a part is about to be prepared, or to be committed without that."""
        raise NotImplementedError

    def commit(self, part: TransactionPart) -> None:
        """Note a commit. Whatever this method logs is logged atomically with the changes."""
        raise NotImplementedError

    def discard(self, part: TransactionPart, is_aborted: bool) -> None:
        """Note that a part has been aborted, or else that its outcome is up to another master."""
        raise NotImplementedError
