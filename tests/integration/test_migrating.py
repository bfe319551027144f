"""The steps of docs/how-to/migrating.md, from Redis to Sentrio and back, while a client writes."""

from __future__ import annotations

import random
import time

import pytest

from sentrio.testing import ServerProcess, wait_until
from tests.conftest import StartServer
from tests.support.clients.background import Background
from tests.support.clients.wire import Client, Closed, Error, info
from tests.support.deployments.replicas import Traffic, wait_for_equality, wait_for_link

MIN_WRITES = 200


class Writer(Background):
    """A client that switches to the other server when it cannot write.

    Its writes show whether one was lost or executed twice: it adds unique members to a set, and
    increments a counter, which must never return the same value again.
    """

    def __init__(self, servers: list[ServerProcess]) -> None:
        super().__init__()
        self._servers = servers
        self._random = random.Random(1)
        self.written: list[int] = []
        self.counts: list[int] = []
        self.uncertain: set[int] = set()
        self.moves = 0
        self.longest = 0.0  # seconds between two successful writes
        self.unexpected: list[object] = []

    def await_more(self) -> None:
        """Wait until at least ``MIN_WRITES`` more members have been written."""
        before = len(self.written)
        wait_until(lambda: len(self.written) >= before + MIN_WRITES, "writes", 60)

    def run(self) -> None:
        place = 0
        client: Client | None = None
        number = 0
        done = time.monotonic()
        while not self.stopping.is_set():
            try:
                if client is None:
                    client = Client(self._servers[place], timeout=30)
                number += 1
                reply = client("SADD", "members", number)
                if reply == 1:
                    self.written.append(number)
                    now = time.monotonic()
                    self.longest = max(self.longest, now - done)
                    done = now
                    count = client("INCR", "counter")
                    if isinstance(count, int):
                        self.counts.append(count)
                        continue
                    reply = count
                if not isinstance(reply, Error) or not reply.text.startswith(
                    (b"READONLY", b"LOADING", b"MASTERDOWN", b"UNBLOCKED")
                ):
                    self.unexpected.append(reply)
            except (OSError, Closed):
                # The write may have been executed.
                self.uncertain.add(number)
            if client is not None:
                client.close()
                client = None
            place = (place + 1) % len(self._servers)
            self.moves += 1

    def check(self, client: Client) -> None:
        """Check that the server has all acknowledged writes, and executed none of them twice."""
        members = client("SMEMBERS", "members")
        assert isinstance(members, list)
        found = {int(member) for member in members if isinstance(member, bytes)}
        assert set(self.written) <= found
        assert found - set(self.written) <= self.uncertain
        assert self.counts == sorted(set(self.counts))
        assert not self.unexpected


@pytest.fixture
def pair(start_oracle: StartServer, start_node: StartServer) -> tuple[ServerProcess, ServerProcess]:
    """A redis-server with data of all types, and an empty node."""
    quick = ("--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes")
    redis, sentrio = start_oracle(*quick), start_node(*quick)
    with Client(redis) as client:
        client("SELECT", 3)
        Traffic(client, 7).run(2000)
    return redis, sentrio


def hand_over(old: ServerProcess, new: ServerProcess) -> None:
    """Do the two steps of the page: replicate, then FAILOVER."""
    with Client(old) as master, Client(new) as replica:
        if info(replica, "replication")["role"] == "master":
            assert not isinstance(replica("REPLICAOF", "127.0.0.1", old.port), Error)
        wait_for_link(replica)
        wait_until(
            lambda: f"port={new.port},state=online" in str(info(master, "replication")),
            "a replica that is online",
        )
        assert not isinstance(master("FAILOVER", "TO", "127.0.0.1", new.port), Error)
        wait_until(lambda: info(replica, "replication")["role"] == "master", "the new master")
        wait_for_link(master)


def test_there_and_back_while_somebody_writes(pair: tuple[ServerProcess, ServerProcess]) -> None:
    redis, sentrio = pair
    with Writer([redis, sentrio]) as writer:
        writer.await_more()
        hand_over(redis, sentrio)
        writer.await_more()
        moves = writer.moves
        hand_over(sentrio, redis)
        writer.await_more()
        assert writer.moves > moves > 0
    with Client(redis) as client, Client(sentrio) as other:
        wait_for_equality(client, other)  # keys may expire meanwhile
        writer.check(client)
        # The client has noticed no more than a pause.
        assert writer.longest < 10
        # Only the first replication needed a full resync.
        assert info(client, "stats")["sync_full"] == "1"
        assert info(other, "stats")["sync_full"] == "0"
