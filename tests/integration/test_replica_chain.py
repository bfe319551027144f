"""Chains of replicas of both kinds of server, which need no full resync after a promotion."""

from __future__ import annotations

import pytest

from sentrio.testing import wait_until
from tests.conftest import StartServer
from tests.support.clients.wire import OK, Client, info
from tests.support.deployments.replicas import Traffic, follow, wait_for_equality, wait_for_link

DEBUG = ("--enable-debug-command", "yes")
QUICK = (*DEBUG, "--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1")


def wait_for_replica(master: Client) -> None:
    """Wait until the master reports its first replica as online."""
    wait_until(lambda: "state=online" in info(master, "replication").get("slave0", ""))


@pytest.mark.long_except("chain2")
@pytest.mark.parametrize(
    "chain", [("redis", "ours", "redis"), ("redis", "ours", "ours"), ("ours", "ours", "redis")]
)
def test_stream_reaches_the_end_of_a_replica_chain(
    start_oracle: StartServer, start_node: StartServer, chain: tuple[str, str, str]
) -> None:
    servers = [(start_oracle if kind == "redis" else start_node)(*QUICK) for kind in chain]
    first, middle, last = (Client(server) for server in servers)
    Traffic(first, 21).run(500)
    follow(middle, servers[0])
    follow(last, servers[1])
    traffic = Traffic(first, 22)
    traffic.run(1000)
    wait_for_equality(first, middle, last)
    # The middle server resumes the stream at its offset, and the last one keeps its link.
    for _ in range(3):
        first("CLIENT", "KILL", "TYPE", "replica")
        traffic.run(300)
        wait_for_replica(first)
    wait_for_equality(first, middle, last)
    assert info(middle, "stats")["sync_full"] == "1"
    assert info(middle, "replication")["connected_slaves"] == "1"
    for _ in range(3):
        middle("CLIENT", "KILL", "TYPE", "replica")
        traffic.run(300)
        wait_for_replica(middle)
    wait_for_equality(first, middle, last)
    assert info(middle, "stats")["sync_full"] == "1"
    assert info(middle, "stats")["sync_partial_ok"] == "3"
    for client in (first, middle, last):
        client.close()


@pytest.mark.parametrize("kind", ["redis", "ours"])
def test_promoted_replica_accepts_partial_resyncs(
    start_oracle: StartServer, start_node: StartServer, kind: str
) -> None:
    """One of three servers with the same data is promoted: the others need no full resync."""
    master = start_oracle(*QUICK, "--repl-ping-replica-period", "1000")
    heir = start_node(*QUICK)
    other = (start_oracle if kind == "redis" else start_node)(*QUICK)
    with Client(master) as old, Client(heir) as new, Client(other) as third:
        follow(new, master)
        follow(third, master)
        Traffic(old, 31).run(300)
        old("CLIENT", "PAUSE", 1_000_000, "WRITE")  # also pauses expiry
        wait_for_equality(old, new, third)
        assert new("REPLICAOF", "NO", "ONE") == OK
        Traffic(new, 32).run(300)
        follow(third, heir)
        assert old("REPLICAOF", "127.0.0.1", heir.port) == OK
        assert old("CLIENT", "UNPAUSE") == OK
        wait_for_link(old)
        Traffic(new, 33).run(300)
        wait_for_equality(new, third, old)
        stats = info(new, "stats")
        assert (stats["sync_full"], stats["sync_partial_ok"]) == ("0", "2")


def test_sub_replica_retries_after_nomasterlink(
    start_oracle: StartServer, start_node: StartServer
) -> None:
    """It is refused with NOMASTERLINK, and tries again until its master is promoted."""
    master, middle, last = start_oracle(*QUICK), start_node(*QUICK), start_node(*QUICK)
    with Client(middle) as ours, Client(last) as end:
        follow(ours, master)
        master.stop()
        wait_until(lambda: info(ours, "replication")["master_link_status"] == "down")
        end("REPLICAOF", "127.0.0.1", middle.port)
        wait_until(lambda: "NOMASTERLINK" in last.log)
        assert ours("REPLICAOF", "NO", "ONE") == OK
        wait_for_link(end)
        ours("SET", "key", "value")
        wait_for_equality(ours, end)


@pytest.mark.parametrize("kind", ["redis", "ours"])
def test_restarted_master_accepts_a_partial_resync(
    start_oracle: StartServer, start_node: StartServer, kind: str
) -> None:
    """Its snapshot has the replication ID and the offset, so a partial resync is enough.

    Keys that expired before the restart are deleted on the replica, too, which only hid them.
    """
    master = start_node(*QUICK, "--save", "3600", "1", "--appendonly", "no")
    replica = (start_oracle if kind == "redis" else start_node)(*QUICK)
    with Client(replica) as lower:
        with Client(master) as upper:
            follow(lower, master)
            Traffic(upper, 71).run(300)
            upper("DEBUG", "SET-ACTIVE-EXPIRE", 0)
            upper("SELECT", 5)
            upper("SET", "expiring", "value", "PX", 100)
            lower("SELECT", 5)
            wait_for_equality(upper, lower)
            wait_until(lambda: lower("EXISTS", "expiring") == 0)
            wait_for_equality(upper, lower)
        master.restart()
        with Client(master) as upper:
            wait_for_link(lower)
            wait_for_equality(upper, lower)
            Traffic(upper, 72).run(300)
            wait_for_equality(upper, lower)
            stats = info(upper, "stats")
            assert (stats["sync_full"], stats["sync_partial_ok"]) == ("0", "1")
