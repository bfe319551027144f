"""Large values, flushes and expiry do not block the server for long, in processor time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import pytest

from sentrio.testing import ServerProcess, scale_timeout, wait_until
from tests.support.clients.wire import OK, Client, Error, Simple
from tests.support.deployments import metered

MEMBERS: Final = 1_000_000
KEYS: Final = 300_000
PER_COMMAND: Final = 500
AT_ONCE: Final = 20
# Milliseconds of processor time that one task may run. It needs about one; the rest allows for
# other processes that use the same caches.
MAX_RUN_MS: Final = 10.0
TIMEOUT_SECONDS: Final = 120.0

Maker = Callable[[int], list[bytes]]

# How to add the n-th element.
VALUES: Final[dict[str, tuple[bytes, Maker]]] = {
    "list": (b"RPUSH", lambda n: [b"item:%d" % n]),
    "set": (b"SADD", lambda n: [b"member:%d" % n]),
    "hash": (b"HSET", lambda n: [b"field:%d" % n, b"value:%d" % n]),
    "zset": (b"ZADD", lambda n: [b"%d" % n, b"member:%d" % n]),
}


@pytest.fixture(scope="module")
def server() -> Iterator[ServerProcess]:
    with metered.start("--enable-debug-command", "yes") as node:
        yield node


def make_value(client: Client, kind: str) -> None:
    command, words = VALUES[kind]
    requests = (
        [command, b"big", *[w for n in range(at, at + PER_COMMAND) for w in words(n)]]
        for at in range(0, MEMBERS, PER_COMMAND)
    )
    client.send_all(requests, AT_ONCE)


def pending(client: Client) -> bool:
    """Return whether there are objects that are still to be freed."""
    info = client("INFO", "memory")
    assert isinstance(info, bytes)
    return b"lazyfree_pending_objects:0\r\n" not in info


@pytest.mark.long_except("list")
@pytest.mark.parametrize("kind", VALUES)
def test_removing_a_million_element_value_does_not_stall(server: ServerProcess, kind: str) -> None:
    """It expires, is deleted, or is overwritten by SET or RENAME."""
    how = {
        "list": ["PEXPIRE big 1"],
        "set": ["SET other x", "RENAME other big"],
        "hash": ["SET big x"],
        "zset": ["DEL big"],
    }[kind]
    with Client(server, timeout=60.0) as client:
        assert client("FLUSHALL") == OK
        make_value(client, kind)
        metered.longest_run(client)
        for request in how:
            assert not isinstance(client(*request.split()), Error)
        wait_until(lambda: client("TYPE", "big") != Simple(kind.encode()), timeout=TIMEOUT_SECONDS)
        wait_until(lambda: not pending(client), timeout=TIMEOUT_SECONDS)
        longest, task = metered.longest_run(client)
        assert longest < scale_timeout(MAX_RUN_MS), task


@pytest.mark.long
def test_many_keys_are_flushed_and_expire(server: ServerProcess) -> None:
    with Client(server, timeout=60.0) as client:
        assert client("FLUSHALL") == OK
        assert client("CONFIG", "RESETSTAT") == OK
        assert client("DEBUG", "SET-ACTIVE-EXPIRE", 0) == OK
        strings = ([b"SET", b"key:%d" % n, b"v", b"PX", b"1"] for n in range(KEYS))
        client.send_all(strings, AT_ONCE)
        assert client("SWAPDB", 0, 1) == OK
        client.send_all(([b"SADD", b"key:%d" % n, b"a", b"b"] for n in range(KEYS)), AT_ONCE)
        metered.longest_run(client)

        assert client("FLUSHDB", "ASYNC") == OK
        wait_until(lambda: not pending(client), timeout=TIMEOUT_SECONDS)
        longest, task = metered.longest_run(client)
        assert longest < scale_timeout(MAX_RUN_MS), task

        assert client("SELECT", 1) == OK
        assert client("DEBUG", "SET-ACTIVE-EXPIRE", 1) == OK
        wait_until(lambda: client("DBSIZE") == 0, timeout=TIMEOUT_SECONDS)
        longest, task = metered.longest_run(client)
        assert longest < scale_timeout(MAX_RUN_MS), task
        info = client("INFO", "stats")
        assert isinstance(info, bytes)
        assert b"expired_keys:%d\r\n" % KEYS in info
