"""WAITAOF waits until writes are on disk, on the master and on replicas."""

from __future__ import annotations

from sentrio.testing import wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import OK, Client, Error, info
from tests.support.deployments.replicas import follow, stopped

AT_ONCE = ("--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes")
LOGGED = (*AT_ONCE, "--appendonly", "yes", "--appendfsync", "everysec")
NO_LOG = Error(b"ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.")


def blocked(client: Client) -> bool:
    """Return whether a client is blocked."""
    return info(client, "clients")["blocked_clients"] == "1"


def test_waitaof_refuses_invalid_requests(start_node: StartServer) -> None:
    with Client(start_node(*AT_ONCE)) as client:
        assert client("WAITAOF", 1, 0, 0) == NO_LOG
        assert client("WAITAOF", 0, 0, 0) == [0, 0]
        assert client("WAITAOF", 0, 1, 10) == [0, 0]
        for argv, error in (
            ((2, 0, 0), b"ERR value is out of range, value must between 0 and 1"),
            ((-1, 0, 0), b"ERR value is out of range, value must between 0 and 1"),
            (("x", 0, 0), b"ERR value is not an integer or out of range"),
            ((0, -1, 0), b"ERR value is out of range, must be positive"),
            ((0, "x", 0), b"ERR value is out of range, must be positive"),
            ((0, 0, -1), b"ERR timeout is negative"),
            ((0, 0, "x"), b"ERR timeout is not an integer or out of range"),
        ):
            assert client("WAITAOF", *argv) == Error(error)
        client("REPLICAOF", "127.0.0.1", 1)
        assert client("WAITAOF", 0, 0, 0) == Error(
            b"ERR WAITAOF cannot be used with replica instances. Please also note that writes to "
            b"replicas are just local and are not propagated."
        )


def test_waitaof_waits_for_the_local_fsync(start_node: StartServer) -> None:
    node = start_node(*LOGGED)
    with Client(node) as client, Client(node) as other:
        assert client("WAITAOF", 1, 0, 0) == [1, 0]
        for n in range(3):
            client("SET", "key", n)
            assert client("WAITAOF", 1, 0, 0) == [1, 0]
        assert client("CONFIG", "SET", "appendfsync", "always") == OK
        for n in range(30):
            client("SET", "key", n)
            assert client("WAITAOF", 1, 0, 0) == [1, 0]
        client("MULTI")
        client("SET", "key", "in a transaction")
        client("WAITAOF", 1, 1, 0)
        assert client("EXEC") == [OK, [1, 0]]
        assert client("CONFIG", "SET", "appendfsync", "no") == OK
        client("SET", "key", "no")
        assert client("WAITAOF", 1, 0, 0) == [1, 0]
        # WAITAOF fails when the log is switched off.
        client("SET", "key", "off")
        client.send("WAITAOF", 1, 1, 0)
        wait_until(lambda: blocked(other))
        assert other("CONFIG", "SET", "appendonly", "no") == OK
        assert client.read() == NO_LOG
        # A new log counts as soon as its base file is complete.
        assert client("CONFIG", "SET", "appendonly", "yes", "appendfsync", "everysec") == OK
        assert client("WAITAOF", 1, 0, 0) == [1, 0]


def test_waitaof_waits_for_the_fsync_of_replicas(start_node: StartServer) -> None:
    master, replica, other = start_node(*AT_ONCE), start_node(*LOGGED), start_node(*AT_ONCE)
    with (
        Client(master) as upper,
        Client(master) as another,
        Client(replica) as lower,
        Client(other) as third,
    ):
        follow(lower, master)
        follow(third, master)
        for n in range(3):
            upper("SET", "key", n)
            assert upper("WAITAOF", 0, 1, 0) == [0, 1]
        assert upper("WAITAOF", 0, 2, 50) == [0, 1]
        assert lower("CONFIG", "SET", "appendfsync", "always") == OK
        for n in range(10):
            upper("SET", "key", n)
            assert upper("WAITAOF", 0, 1, 0) == [0, 1]
        with stopped(replica):
            upper("SET", "key", "unheard")
            assert upper("WAIT", 1, 0) == 1
            assert upper("WAITAOF", 0, 1, 50) == [0, 0]
            upper.send("WAITAOF", 0, 1, 0)
            wait_until(lambda: blocked(another))
        assert upper.read() == [0, 1]
        # A write that a replica has reported as synced survives a kill of the replica.
        upper("SET", "key", "safe")
        assert upper("WAITAOF", 0, 1, 0) == [0, 1]
        replica.kill()
        replica.start()
        with Client(replica) as lower_again:
            assert lower_again("GET", "key") == b"safe"
