"""Steps that the chaos tests share: conditions to wait for, and what INFO counts."""

from __future__ import annotations

from sentrio.testing import ProxiedPort, ServerProcess, wait_until
from tests.support.clients.wire import OK, Client, Simple, info
from tests.support.deployments.replicas import wait_for_link


def follow(replica: ServerProcess, master: ServerProcess | ProxiedPort) -> None:
    """Make a server a replica of the master, directly or through a proxy, without waiting."""
    with Client(replica) as client:
        reply = client("REPLICAOF", "127.0.0.1", master.port)
        assert reply == OK or (isinstance(reply, Simple) and reply.text.startswith(b"OK")), reply


def await_link(*replicas: ServerProcess) -> None:
    """Wait until all replicas are connected to their masters."""
    for replica in replicas:
        with Client(replica) as client:
            wait_for_link(client)


def await_progress(entries: list[int], count: int) -> None:
    """Wait until a writer has added ``count`` entries to the list."""
    wanted = len(entries) + count
    wait_until(lambda: len(entries) >= wanted, "entries")


def online(master: Client) -> int:
    """Return how many replicas the master reports as online."""
    fields = info(master, "replication")
    return sum(
        "state=online" in value for name, value in fields.items() if name.startswith("slave")
    )


def stat(client: Client, name: str) -> int:
    """Return a number from the section `stats` of INFO."""
    return int(info(client, "stats")[name])
