"""A million keys expire, and requests are still served without long delays."""

from __future__ import annotations

import time

import pytest

from sentrio.testing import scale_timeout
from tests.conftest import StartServer
from tests.support.clients.wire import OK, Client, encode

KEYS = 1_000_000
PER_BATCH = 5_000
# Seconds. A pass of the active expiry may take a quarter of a tick, which is 25 ms at hz 10; the
# rest allows for a busy machine. A pass over all keys at once would take seconds.
MAX_WAIT_SECONDS = 0.5
TIMEOUT_SECONDS = 120.0


def database_size(client: Client) -> int:
    """Return the number of keys that DBSIZE reports."""
    reply = client("DBSIZE")
    assert isinstance(reply, int)
    return reply


@pytest.mark.long
def test_a_million_keys_expire_with_bounded_waits(start_node: StartServer) -> None:
    node = start_node("--enable-debug-command", "yes")
    with Client(node, timeout=60.0) as client:
        # Without active expiry, all keys are still in memory after they have expired.
        assert client("DEBUG", "SET-ACTIVE-EXPIRE", 0) == OK
        for start in range(0, KEYS, PER_BATCH):
            client.send_raw(
                b"".join(
                    encode([b"SET", b"key:%d" % n, b"v", b"PX", b"1"])
                    for n in range(start, start + PER_BATCH)
                )
            )
            for _ in range(PER_BATCH):
                assert client.read() == OK
        assert database_size(client) == KEYS
        assert client("DEBUG", "SET-ACTIVE-EXPIRE", 1) == OK
        longest = 0.0
        deadline = time.monotonic() + scale_timeout(TIMEOUT_SECONDS)
        left = KEYS
        while left and time.monotonic() < deadline:
            asked = time.monotonic()
            left = database_size(client)
            longest = max(longest, time.monotonic() - asked)
        assert left == 0, f"{left} keys are left after {TIMEOUT_SECONDS:.0f} s"
        assert longest < scale_timeout(MAX_WAIT_SECONDS), f"a request took {longest * 1e3:.0f} ms"
        info = client("INFO", "stats")
        assert isinstance(info, bytes)
        assert b"expired_keys:%d" % KEYS in info
