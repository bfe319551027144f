"""Requests with which a test takes the place of a router in a transaction across shards."""

from __future__ import annotations

from typing import Any

from sentrio.cluster.transactions.protocol import messages
from sentrio.node.protocol.slots import key_slot
from tests.support.clients.wire import Client


def make_prepare(master: Client, txid: bytes, write: list[bytes], other_key: bytes) -> list[bytes]:
    """Return the request that prepares a write. The other participant has ``other_key``."""
    response: Any = master(
        *messages.make_request(txid, messages.MORE, {}, messages.KEEP, [], False)
    )
    slots = [key_slot(write[1]), key_slot(other_key)]
    request = messages.make_request(
        txid, messages.TRY, {slots[0]: True}, messages.PREPARE, slots, True
    )
    messages.add_step(request, messages.TOKEN, [b"%d" % response[1]])
    messages.add_step(request, messages.CONTEXT, [b"0", b"2"])
    messages.add_step(request, messages.WRITE, write)
    return request


def commit_alone(master: Client, txid: bytes, write: list[bytes], other_key: bytes) -> None:
    """Prepare and commit a write, without telling the participant that has ``other_key``."""
    commit = messages.make_request(
        txid, messages.MORE, {}, messages.COMMIT, [key_slot(write[1])], True
    )
    for request in (make_prepare(master, txid, write, other_key), commit):
        assert "DONE" in repr(master(*request))
