"""Routes SCAN, HSCAN, SSCAN and ZSCAN, whose cursors :mod:`..planning.cursors` translates."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sentrio.cluster.router.call import Call
from sentrio.cluster.router.client import Client, Handlers
from sentrio.cluster.router.encoded import read_items, read_text, write_items
from sentrio.cluster.router.planning.cursors import SCANS, ScanStep
from sentrio.cluster.router.upstream.dispatcher import Dispatcher
from sentrio.cluster.router.upstream.request import Callback
from sentrio.node.engine.command import Command
from sentrio.node.protocol.replies import ERROR
from sentrio.node.protocol.resp import NO_REPLY, Reply

DEFAULT_COUNT: Final = 10


class Scans:
    """The routing handler for SCAN, HSCAN, SSCAN and ZSCAN."""

    def __init__(self, handlers: Handlers, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        handlers |= dict.fromkeys(SCANS, self.scan)

    def scan(self, client: Client, call: Call) -> Reply:
        """Send one step of a scan to the node that its key or cursor selects."""
        is_global = call.command.name == b"scan"
        if is_global and not client.try_fence(call, call.argv[1] == b"0"):
            return NO_REPLY
        batch, index = client.add()
        self._send_step(client, call.command, call.argv, [], partial(batch.fulfill, index))
        return NO_REPLY

    def _send_step(
        self,
        client: Client,
        command: Command,
        argv: list[bytes],
        keys: list[bytes],
        reply: Callable[[bytes], None],
    ) -> None:
        """Send a scan request to one node, and continue at the next master if needed.

        ``keys`` are the encoded keys that earlier masters have returned for the same client
        request.
        """
        dispatcher = self._dispatcher
        step = ScanStep(dispatcher, command, argv)

        def take(wire: bytes) -> None:
            wire = step.rewrite_reply(wire, dispatcher.origin.run_id)
            if wire[0] != ERROR and (keys or step.has_next_master):
                cursor, elements = read_items(wire)
                found = keys + read_items(elements)
                # As on one server, a single call returns all keys if they are fewer than COUNT.
                if step.has_next_master and len(found) < _find_count(argv):
                    following = [argv[0], read_text(cursor), *argv[2:]]
                    self._send_step(client, command, following, found, reply)
                    return
                wire = write_items([cursor, write_items(found)])
            if step.needs_refresh:
                dispatcher.slots.refresh(lambda: reply(step.confirm(wire)))
            else:
                reply(wire)

        request = dispatcher.make(step.argv, step.slot, True, client)
        request.receiver = Callback(take)
        if step.importer is None:
            dispatcher.send(dispatcher.shared, request)
        else:
            request.pinned = True
            client.dispatcher.shared.open(step.importer).post(request)


def _find_count(argv: list[bytes]) -> int:
    """Return the COUNT of a valid SCAN."""
    options = dict(zip(map(bytes.lower, argv[2::2]), argv[3::2], strict=False))
    return int(options.get(b"count", DEFAULT_COUNT))
