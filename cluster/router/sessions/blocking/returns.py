"""Has the nodes put back what they have popped for clients that have left, and counts the outcomes.

The node decides whether that is still right (:mod:`sentrio.node.engine.pop_journal`). The request
is a write like any other, so it is executed at most once.
"""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.cluster.managed.waits.messages import RETURN
from sentrio.cluster.router.encoded import read_items, read_text
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.identity import ROUTER, ROUTER_LOGIN, Identity
from sentrio.cluster.router.upstream.request import Callback
from sentrio.node.engine.blocking import Wait
from sentrio.node.protocol.slots import key_slot

WARNING_INTERVAL_NS: Final = 1_000_000_000
RETURNED: Final = b":1\r\n"


class Returns:
    """``returned`` counts the pops that were undone, and ``lost`` the replies that may be lost."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.returned = 0
        self.lost = 0
        self.unanswered = 0
        self._dispatcher = dispatcher
        self._next_warning_ns = 0

    def send(self, wait: Wait, db: int, served_id: int, wire: bytes) -> None:
        """Ask to undo the pop with the encoded reply ``wire``, which the client must not get."""
        dispatcher = self._dispatcher
        words = _flatten(wire)
        argv = [*RETURN, words[0], b"%d" % served_id, *words[1:]]
        request = dispatcher.make(argv, key_slot(words[0]), False)
        request.identity = Identity(ROUTER_LOGIN, 3, db) if db else ROUTER
        request.receiver = Callback(partial(self._count, wait))
        self.unanswered += 1
        dispatcher.send(dispatcher.shared, request)

    def _count(self, wait: Wait, wire: bytes) -> None:
        self.unanswered -= 1
        if wire == RETURNED:
            self.returned += 1
        else:
            self.count_loss(wait)

    def count_loss(self, wait: Wait) -> None:
        """Count a write that was executed for a client that had left, and log one a second."""
        engine = self._dispatcher.engine
        self.lost += 1
        if engine.ended_ns >= self._next_warning_ns:
            self._next_warning_ns = engine.ended_ns + WARNING_INTERVAL_NS
            address = wait.session.socket.address.decode(errors="replace")
            engine.log.warning(
                f"The client at {address} left before the reply to its "
                f"{wait.command.name.upper().decode()}, which could not be undone ({self.lost} so "
                "far). BLMOVE and XREADGROUP keep their elements on the server."
            )


def _flatten(wire: bytes) -> list[bytes]:
    if not wire.startswith(b"*"):
        return [read_text(wire)]
    return [word for item in read_items(wire) for word in _flatten(item)]
