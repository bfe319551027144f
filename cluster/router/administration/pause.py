"""CLIENT PAUSE in a router, where only the nodes know which scripts are `no-writes`."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from sentrio.cluster.transactions.protocol.messages import (
    FIRST_REPLY,
    MAY_WRITE,
    RELEASE,
    TRY,
    add_step,
    make_request,
    split_response,
)
from sentrio.node.engine.command import READONLY, Command
from sentrio.node.engine.guards import STAGE_ROUTER_PAUSE
from sentrio.node.protocol import traits
from sentrio.node.services.clients.pause import Pause

if TYPE_CHECKING:
    from sentrio.cluster.router.upstream.dispatcher import Dispatcher
    from sentrio.node.server.server import Server


class RouterPause(Pause):
    """Holds a script during a pause of writes, until a master has said that it is `no-writes`."""

    def __init__(self, server: Server, dispatcher: Dispatcher) -> None:
        super().__init__(server, STAGE_ROUTER_PAUSE)
        self._dispatcher = dispatcher
        # Scripts are identified by a hash of the command and its first argument. The answers hold
        # only for one pause, since a function may be replaced afterwards.
        self._readers: set[int] = set()
        self._asked: set[tuple[int, int]] = set()  # each unanswered question's script and slot
        self.on_change.append(self._readers.clear)

    def _is_write(self, command: Command, argv: list[bytes]) -> bool:
        if not command.traits & traits.RUNS_SCRIPT or command.flags & READONLY:
            return super()._is_write(command, argv)
        script, dispatcher = hash((command.name, argv[1])), self._dispatcher
        if script in self._readers:
            return False
        request = make_request(b"paused", TRY, {}, RELEASE, [], False)
        add_step(request, MAY_WRITE, [command.name, argv[1], b"0"])
        for slot, _ in dispatcher.slots.masters():  # only some of them may have the script
            if (script, slot) not in self._asked:
                self._asked.add((script, slot))
                dispatcher.ask(dispatcher.shared, request, slot, partial(self._take, script, slot))
        return True

    def _take(self, script: int, slot: int, wire: bytes) -> None:
        self._asked.remove((script, slot))
        if script not in self._readers and split_response(wire)[FIRST_REPLY:] == [b":0\r\n"]:
            self._readers.add(script)
            self.engine.blocking.resume_postponed()
