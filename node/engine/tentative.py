"""Runs a router's request optimistically, assuming that this node has all the keys it will use.

A script, or a module's command without declared keys, finds its keys as it runs. Its writes are
therefore recorded in an undo log, and its messages are held back. If it reaches a key that another
shard owns or a transaction has locked, everything is rolled back. The reply is then DISTRIBUTED,
and the router runs the request again as a transaction over several shards.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.engine.proxies import DISTRIBUTED, note_refusal
from sentrio.node.keyspace.undo_records import UndoLog
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import ReplyError

if TYPE_CHECKING:
    from sentrio.node.engine.command import Command
    from sentrio.node.engine.propagation import Propagation
    from sentrio.node.engine.session import Session
    from sentrio.node.keyspace.keyspace import Keyspace
    from sentrio.node.keyspace.observer import KeyspaceEvent
    from sentrio.node.protocol.resp import Reply

HELD_MESSAGE_BYTES: Final = 300  # what a held message takes besides its channel and its text


class Tentative:
    """A router's request that is rolled back if it needs a key that is unavailable on this node.

    An engine has at most one such tentative run at a time.

    - ``is_open``: a run is in progress, and can still be rolled back.
    - ``has_failed``: the run has needed a key that is not available on this node.
    - ``messages``: the PUBLISH and SPUBLISH requests that are held back while an undo log is
      active, whether it is this run's or another. Each comes with the keyspace events before it.

    Example::

        engine.propagation.begin_unit()
        engine.tentative.begin(session)
        reply = run()  # sets `has_failed` at a foreign key, if `is_open`
        reply = engine.tentative.end(session, reply)
        engine.propagation.end_unit()
    """

    __slots__ = (
        "is_open",
        "has_failed",
        "messages",
        "_held_bytes",
        "_propagation",
        "_keyspace",
        "_undo",
    )

    def __init__(self, keyspace: Keyspace, propagation: Propagation) -> None:
        self.is_open = False
        self.has_failed = False
        self.messages: list[tuple[list[KeyspaceEvent], Command, list[bytes]]] = []
        self._held_bytes = 0  # of `messages`, unless that is empty
        self._propagation = propagation
        self._keyspace = keyspace
        self._undo = UndoLog(keyspace)

    def begin(self, session: Session, has_digests: bool = False) -> None:
        """Start an undo log if the client is a router and the request might not finish here.

        The request might not finish here if this node does not serve all keys, or if
        ``has_digests`` is true: the request uses EVALSHA, and the script may be unknown here.
        """
        cluster = session.engine.cluster
        if (
            session.is_proxy
            and cluster is not None
            and (has_digests or not cluster.serves_all_keys())
        ):
            self.is_open = True
            self._undo.resume()

    def hold(self, session: Session, undo_log: UndoLog, argv: list[bytes]) -> None:
        """Hold back the message that a session publishes. Raises ReplyError if too much is held."""
        assert session.running is not None
        size = HELD_MESSAGE_BYTES + len(argv[1]) + len(argv[2])
        if self.messages:
            previous = self.messages[-1][2][2]
            if argv[2] == previous:
                # A script often sends one text to many channels, and Lua copies it for each call.
                argv, size = [argv[0], argv[1], previous], size - len(previous)
            size += self._held_bytes
            if 0 < session.engine.output_limits.find_link_limit() <= size:
                raise ReplyError(refusals.TOO_MUCH_PUBLISHED)
        self._held_bytes = size
        self.messages.append((undo_log.take_events(), session.running, argv))

    def end(self, session: Session, reply: Reply) -> Reply:
        """Commit the changes since :meth:`begin`, and return ``reply``.

        If the request has needed a key that is unavailable on this node, roll the changes back
        instead, and return DISTRIBUTED.
        """
        if not self.is_open:
            return reply
        self.is_open = False
        try:
            return self._conclude(session, reply)
        except Exception:
            session.engine.fail_stop.stop("a request is neither committed nor rolled back")
            raise

    def _conclude(self, session: Session, reply: Reply) -> Reply:
        if self.has_failed:
            self.has_failed = False
            self.messages = []
            self._propagation.clear_unit()
            self._undo.roll_back()
            note_refusal(session, DISTRIBUTED)
            return DISTRIBUTED
        if self.messages:
            self._commit_with_messages(session)
        else:
            self._undo.commit()
        return reply

    def _commit_with_messages(self, session: Session) -> None:
        messages, self.messages = self.messages, []
        later = self._undo.take_events()
        self._undo.commit()
        messages.reverse()
        while messages:
            # Each message is freed as soon as its receivers have their copies.
            earlier, command, argv = messages.pop()
            for event in earlier:
                self._keyspace.deliver(event)
            command.handler(session, argv)
        for event in later:
            self._keyspace.deliver(event)
