"""The replica's state machines against a real redis-server as the master."""

from __future__ import annotations

import pytest

from sentrio.node.protocol.resp import encode_request
from sentrio.node.replication.handshake import Continue, FullResync
from tests.conftest import StartServer
from tests.support.clients.replica_link import Link
from tests.support.clients.wire import Client


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_a_full_and_a_partial_synchronization(start_oracle: StartServer, diskless: str) -> None:
    oracle = start_oracle("--repl-diskless-sync", diskless, "--repl-diskless-sync-delay", "0")
    with Client(oracle) as client:
        client("SET", "before", "1" * 1000)
        link = Link(oracle.address)
        outcome = link.handshake.outcome
        assert isinstance(outcome, FullResync)
        snapshot = link.fetch()
        assert snapshot.startswith(b"REDIS0")
        assert b"before" in snapshot
        client("SET", "meanwhile", "2")
        change = encode_request([b"SET", b"meanwhile", b"2"])
        stream = link.read_until(change, outcome.offset)
        position = outcome.offset + len(stream)
        link.sock.close()

        client("SET", "away", "3")
        again = Link(oracle.address, outcome.id, position)
        assert again.handshake.outcome == Continue(outcome.id)
        assert again.read_until(encode_request([b"SET", b"away", b"3"]), position)
        again.sock.close()

        elsewhere = Link(oracle.address, b"f" * 40, position)
        assert isinstance(elsewhere.handshake.outcome, FullResync)
        elsewhere.sock.close()
