"""Runs a router's request optimistically, assuming that this node has all the keys it will use.

A script, or a module's command without declared keys, finds its keys as it runs. Its writes are
therefore recorded in an undo log, and its messages are held back. If it reaches a key that another
shard owns or a transaction has locked, everything is rolled back. The reply is then DISTRIBUTED,
and the router runs the request again as a transaction over several shards.
"""

# Compiled by mypyc.
from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from sentrio.node.engine.proxies import DISTRIBUTED, note_refusal
from sentrio.node.engine.undo import UndoLog

if TYPE_CHECKING:
    from sentrio.node.engine.command import Command
    from sentrio.node.engine.engine import Engine
    from sentrio.node.engine.session import Session
    from sentrio.node.protocol.resp import Reply


class Tentative:
    """The state of a tentative run: a router's request that is rolled back at a foreign key.

    An engine has at most one such run at a time.

    - ``is_open``: a run is in progress, and can still be rolled back.
    - ``has_failed``: the run has needed a key that is not available on this node.
    - ``messages``: the PUBLISH and SPUBLISH requests that any undo log has held back.
    - ``count_subscribers``: returns the reply that such a request would get. The pub/sub component
      sets it.

    Example::

        engine.propagation.begin_unit()
        engine.tentative.begin(session)
        reply = run()  # sets `has_failed` at a foreign key, if `is_open`
        reply = engine.tentative.end(session, reply)
        engine.propagation.end_unit()
    """

    __slots__ = ("is_open", "has_failed", "messages", "count_subscribers", "_engine", "_undo")

    def __init__(self, engine: Engine) -> None:
        self.is_open = False
        self.has_failed = False
        self.messages: list[tuple[Command, list[bytes]]] = []
        self.count_subscribers: Callable[[list[bytes]], int] = len
        self._engine = engine
        self._undo = UndoLog(engine.keyspace)

    def begin(self, session: Session, has_digests: bool = False) -> None:
        """Begin a tentative run if the client is a router and the request might not finish here.

        That is the case if this node does not serve all keys, or with ``has_digests``: the request
        uses EVALSHA, and only the router may know the script.
        """
        cluster = self._engine.cluster
        if (
            session.is_proxy
            and cluster is not None
            and (has_digests or not cluster.serves_all_keys())
        ):
            self.is_open = True
            self._undo.resume()

    def end(self, session: Session, reply: Reply) -> Reply:
        """Commit the run, if there is one, and return ``reply``. Roll back a failed run instead."""
        if not self.is_open:
            return reply
        self.is_open = False
        if self.has_failed:
            self.has_failed = False
            self.messages = []
            self._engine.propagation.clear_unit()
            self._undo.roll_back()
            note_refusal(session, DISTRIBUTED)
            return DISTRIBUTED
        self._undo.commit()
        if self.messages:
            messages, self.messages = self.messages, []
            for command, argv in messages:
                command.handler(session, argv)
        return reply
