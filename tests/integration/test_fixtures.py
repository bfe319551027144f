"""Shared servers are empty and running for each test, whatever an earlier test did to them."""

from __future__ import annotations

import pytest

from tests.conftest import StartServer, share
from tests.support.clients.wire import OK, Client


def test_a_shared_server_that_ends_fails_one_test_only(start_node: StartServer) -> None:
    server = start_node()
    with Client(server) as client:
        assert client("SET", "key", "of another test") == OK
    use = share(server)
    with Client(next(use)) as client:
        assert client("DBSIZE") == 0
    server.kill()
    with pytest.raises(AssertionError, match="ended with -9"):
        next(use)
    for again in share(server):
        with Client(again) as client:
            assert client("DBSIZE") == 0
