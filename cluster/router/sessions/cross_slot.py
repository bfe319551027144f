"""Decides whether one node can execute a request with several keys, or a transaction must."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from functools import partial

from sentrio.cluster.router.call import MULTI_SLOT, Call
from sentrio.cluster.router.client import Client
from sentrio.cluster.router.execution.coordination import Coordination
from sentrio.cluster.router.planning.keys import is_divisible
from sentrio.cluster.router.planning.planner import find_positions, is_script
from sentrio.cluster.router.planning.scripts import ScriptPlans
from sentrio.cluster.router.sessions.broadcasting import Broadcasting
from sentrio.cluster.router.upstream.request import Callback
from sentrio.node.engine.command import Command
from sentrio.node.engine.strategy import Strategy
from sentrio.node.protocol import traits
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, OK, Reply
from sentrio.node.protocol.slots import key_slot
from sentrio.node.services.keys.sort import find_patterns


def may_share(command: Command) -> bool:
    """Return whether a single-slot command is cheap enough to share a transaction with others.

    The router may execute a batch of requests as one distributed transaction.
    """
    return not is_script(command) and command.strategy not in (Strategy.MIGRATE, Strategy.SORT)


class CrossSlotRequests:
    """Routes commands with keys in several slots, scripts, and commands that need all shards."""

    def __init__(
        self,
        coordination: Coordination,
        scripts: ScriptPlans,
        broadcasting: Broadcasting,
    ) -> None:
        self.coordination = coordination
        self.scripts = scripts
        self.planner = scripts.planner
        self._dispatcher = coordination.dispatcher
        broadcasting.reply_filters |= {
            b"script|load": self._note_load,
            b"script|flush": self._note_flush,
            b"function|load": self._note_libraries,
            b"function|restore": self._note_libraries,
            b"function|flush": self._note_libraries,
            b"script|kill": partial(self._kill, False),
            b"function|kill": partial(self._kill, True),
        }

    def route(self, client: Client, call: Call) -> Reply:
        """Send a request to the node that has all its keys, or run it as a cross-shard transaction.

        If the node finds that the request needs another shard after all, the dispatcher falls back
        to such a transaction.
        """
        command = call.command
        slot = self.choose_slot(command, call.argv, call.slot)
        request = client.make_request(command, call.argv, slot)
        is_delegable = call.slot >= 0 and is_script(command)
        request.may_share = request.is_distributed or is_delegable or is_divisible(command)
        if command.traits & traits.RUNS_TEXT and not self.scripts.knows(call.argv[1]):
            request.receiver = Callback(partial(self._remember_script, call.argv[1]))
        client.send(request)
        return NO_REPLY

    def _remember_script(self, text: bytes, wire: bytes) -> None:
        if wire[0] != ERROR:
            self.scripts.remember(text)

    def route_barrier(self, client: Client, call: Call) -> Reply:
        """Route a command that all masters execute at one instant."""
        if client.try_fence(call):
            request = client.make_request(call.command, call.argv, MULTI_SLOT)
            request.may_share = False
            client.send(request)
        return NO_REPLY

    def choose_slot(self, command: Command, argv: list[bytes], slot: int) -> int:
        """Return a slot of the node that should execute a request, NO_SLOT, or MULTI_SLOT.

        ``slot`` is the slot of the request's declared keys, as ``find_slot`` returns it.
        """
        dispatcher = self._dispatcher
        if is_script(command):
            if self.scripts.has_used_other_shards(argv):
                return MULTI_SLOT
        elif command.strategy is Strategy.SORT and not dispatcher.slots.has_one_shard:
            if any(b"{" not in pattern.prefix for pattern in find_patterns(argv)):
                return MULTI_SLOT
        if slot != MULTI_SLOT or command.strategy is Strategy.MIGRATE:
            return slot
        positions = find_positions(command, argv)
        slot = key_slot(argv[positions[0]])
        if not dispatcher.slots.has_one_shard:
            owner = dispatcher.slots.owners[slot]
            for at in positions:
                if dispatcher.slots.owners[key_slot(argv[at])] is not owner:
                    return MULTI_SLOT
        return slot

    # Reply filters for broadcasts. They update the router's own script state only after the nodes
    # have replied, because that reply shows whether the user may run the command.

    def _note_load(self, argv: list[bytes], wire: bytes) -> bytes:
        if wire[0] != ERROR:
            self.scripts.remember(argv[2])
        return wire

    def _note_flush(self, argv: list[bytes], wire: bytes) -> bytes:
        if wire[0] != ERROR:
            self.scripts.forget_all()
        return wire

    def _note_libraries(self, argv: list[bytes], wire: bytes) -> bytes:
        if wire[0] != ERROR:
            self.scripts.reset_libraries()
        return wire

    def _kill(self, is_function: bool, argv: list[bytes], wire: bytes) -> bytes:
        """Kill a script that runs in the router itself, if the nodes have replied NOTBUSY.

        Unlike on a node, killing the script undoes its writes.
        """
        return OK.wire if wire.startswith(b"-NOTBUSY") and self.scripts.kill(is_function) else wire
